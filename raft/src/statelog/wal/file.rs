//! One file of the write-ahead log; `docs/on-disk.md` has the format.
//!
//! The file is preallocated and reused, so that a sync changes no metadata. A checkpoint gives it a new random salt, which seeds the
//! checksums: that invalidates the old frames, and no payload in them can pose as a new one.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::UnsyncedWrite;
use crate::disk::{self, DiskFile, Io, OpenMode, is_no_space};

const MAGIC: [u8; 8] = *b"IMwal\0\0\x01";
/// The header has a block to itself, which appends never rewrite.
const FIRST_FRAME_POS: u64 = 4096;
pub(super) const MIN_FILE_BYTES: u64 = 2 * FIRST_FRAME_POS;
/// The length of a frame's header: its checksum and its body length.
const FRAME_HEADER_LEN: usize = 12;

/// The writes that share one sync.
pub(super) struct Frame(Vec<u8>);

impl Frame {
    pub fn new() -> Self {
        Self(vec![0; FRAME_HEADER_LEN])
    }

    pub fn len(&self) -> u64 {
        self.0.len() as u64
    }

    /// Adds a write to the frame. Returns `None` if its path is not inside the data directory `data`, or is not UTF-8.
    pub fn push(&mut self, data: &Path, write: &UnsyncedWrite) -> Option<()> {
        let path = write.path.strip_prefix(data).ok()?.to_str()?;
        let length: usize = write.parts.iter().map(Bytes::len).sum();
        self.0.reserve(8 + 4 + path.len() + 4 + length);
        self.0.put_u64_le(write.pos);
        self.0.put_u32_le(path.len() as u32);
        self.0.put_slice(path.as_bytes());
        self.0.put_u32_le(length as u32);
        write.parts.iter().for_each(|part| self.0.put_slice(part));
        Some(())
    }

    fn finish_with_checksum(&mut self, salt: u64) -> &[u8] {
        let (mut header, body) = self.0.split_at_mut(FRAME_HEADER_LEN);
        header.put_u64_le(xxh3_64_with_seed(body, salt));
        header.put_u32_le(body.len() as u32);
        &self.0
    }
}

/// Calls `each` with the path, position and bytes of every write before the first invalid frame.
pub(super) fn decode(mut file: Bytes, mut each: impl FnMut(&str, u64, Bytes)) -> Option<()> {
    fn take_length_prefixed(from: &mut Bytes) -> Option<Bytes> {
        let len = from.try_get_u32_le().ok()? as usize;
        (len <= from.len()).then(|| from.split_to(len))
    }
    let salt = file.strip_prefix(&MAGIC)?.try_get_u64_le().ok()?;
    file.advance(file.len().min(FIRST_FRAME_POS as usize));
    loop {
        let checksum = file.try_get_u64_le().ok()?;
        let mut body = take_length_prefixed(&mut file)
            .filter(|body| xxh3_64_with_seed(body, salt) == checksum)?;
        while let Ok(pos) = body.try_get_u64_le() {
            let path = take_length_prefixed(&mut body)?;
            each(
                str::from_utf8(&path).ok()?,
                pos,
                take_length_prefixed(&mut body)?,
            );
        }
    }
}

pub(super) struct WalFile {
    path: PathBuf,
    /// `None` until the first checkpoint creates it.
    file: Option<Arc<dyn DiskFile>>,
    salt: u64,
    free_range: std::ops::Range<u64>,
    /// The file has only zeros from here. Between `free_range.start` and this are frames from before the last checkpoint.
    written_end: u64,
    /// The segments that have writes in this file, by Raft group and path. A checkpoint must sync them.
    unsynced_segments: BTreeMap<(u64, Arc<Path>), Weak<dyn DiskFile>>,
    /// The file is full or has failed, and takes no append until a checkpoint succeeds.
    pub needs_checkpoint: bool,
    /// Never cleared, because a sync that succeeds after a failed one does not prove that the data is on disk.
    pub has_failed: bool,
}

impl WalFile {
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            salt: 0,
            free_range: 0..0,
            written_end: 0,
            unsynced_segments: BTreeMap::new(),
            needs_checkpoint: false,
            has_failed: false,
        }
    }

    pub fn has_writes_of(&self, group: u64) -> bool {
        let first = self
            .unsynced_segments
            .range((group, Path::new("").into())..)
            .next();
        first.is_some_and(|((of, _), _)| *of == group)
    }

    /// Writes and syncs a frame. Returns false if this file or the disk is full, or the file is not created yet.
    pub fn append(&mut self, frame: &mut Frame, writes: &[UnsyncedWrite]) -> io::Result<bool> {
        let end = self.free_range.start + frame.len();
        let Some(file) = self.file.as_ref().filter(|_| end <= self.free_range.end) else {
            return Ok(false);
        };
        self.unsynced_segments.extend(
            writes
                .iter()
                .map(|write| ((write.group, Arc::clone(&write.path)), write.file.clone())),
        );
        self.written_end = self.written_end.max(end);
        match file.write_all_at(
            &[frame.finish_with_checksum(self.salt)],
            self.free_range.start,
        ) {
            Err(error) if is_no_space(&error) => return Ok(false),
            written => written?,
        }
        self.free_range.start = end;
        if !crate::planted::Bug::AckBeforeSync.is_planted() {
            file.sync_data()?;
        }
        Ok(true)
    }

    /// Overwrites the frames that a checkpoint has invalidated. A replay reads none of them, so a crash here is harmless.
    pub fn zero_old_frames(&mut self) -> io::Result<()> {
        let old = self.free_range.start..self.written_end;
        let Some(file) = self.file.as_ref().filter(|_| !old.is_empty()) else {
            return Ok(());
        };
        disk::write_zeros(file.as_ref(), old.clone())?;
        file.sync_data()?;
        self.written_end = old.start;
        Ok(())
    }

    /// Syncs the segments that have writes in this file, then empties it. If the disk is full, the file is deleted and stays
    /// unused until the next start.
    pub fn checkpoint(&mut self, io: &Io, bytes: u64, salt: u64) -> io::Result<()> {
        let disk = io.disk.as_ref();
        for ((_, path), written) in &self.unsynced_segments {
            // Prefer the writer's handle: it still reports a failed write, and follows a file that was moved.
            let reopen = || disk.open(path.as_ref(), OpenMode::Write);
            match written.upgrade().map_or_else(reopen, Ok) {
                // The segment was deleted by a trim, or with its replica.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => file?.sync_data()?,
            }
        }
        if self.has_failed || io.has_failed() {
            return Err(io::Error::other("the disk has failed"));
        }
        match self.reset(io, bytes, salt) {
            Err(error) if is_no_space(&error) => {
                tracing::warn!(%error, "no disk space for the write-ahead log");
                (self.file, self.needs_checkpoint) = (None, true);
                disk::remove_if_there(disk, &self.path)?;
                disk.sync_dir(disk::parent(&self.path)?)?;
            }
            reset => reset?,
        }
        self.unsynced_segments.clear();
        Ok(())
    }

    fn reset(&mut self, io: &Io, bytes: u64, salt: u64) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = io.disk.open(&self.path, OpenMode::Truncate)?;
                disk::extend_with_zeros(file.as_ref(), bytes)?;
                io.disk.sync_dir(disk::parent(&self.path)?)?;
                self.file.insert(file)
            }
        };
        file.write_all_at(&[&MAGIC, &salt.to_le_bytes()], 0)?;
        file.sync_data()?;
        (self.salt, self.free_range, self.needs_checkpoint) = (salt, FIRST_FRAME_POS..bytes, false);
        Ok(())
    }
}
