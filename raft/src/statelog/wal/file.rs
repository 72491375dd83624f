//! One file of the write-ahead log.
//!
//! The file is preallocated and reused, so that a sync changes no metadata. A checkpoint gives it a new random salt, which seeds the
//! checksums: that invalidates the old frames, and no payload in them can pose as a new one.
//!
//! Appends bypass the page cache, in whole blocks. A frame's first block thus repeats the end of the one before, as a page would.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use super::frame::{Frame, HEADER_LEN, end_marker};
use super::header::{self, FIRST_FRAME_POS, HEADER_BYTES};
use super::{MAX_SYNCED_TOGETHER, UnsyncedWrite, sync_together};
use crate::disk::{self, BLOCK_BYTES, Disk, DiskFile, Io, OpenMode, WriteBehind, is_no_space};
use crate::planted::Bug;

pub(super) const MIN_FILE_BYTES: u64 = 2 * FIRST_FRAME_POS;
/// An erasure joins writes that are this close, since a device counts operations.
const MAX_ZEROED_GAP: u64 = 64 << 10;
/// A checkpoint aims to give the device this many bytes at a time, since the syncs that producers wait for queue behind them.
const CHECKPOINT_STEP: u64 = 2 << 20;
/// A growing file is synced after this many bytes, so that other syncs never queue behind more.
const GROWTH_STEP: u64 = 8 << 20;

/// Where a Raft group's write lies in the file.
struct Place {
    group: u64,
    start: u32,
    end: u32,
}

pub(super) struct WalFile {
    path: PathBuf,
    /// `None` until the first checkpoint creates it.
    file: Option<Arc<dyn DiskFile>>,
    /// The handle for appends.
    direct: Option<Arc<dyn DiskFile>>,
    /// The bytes before `free_range` in its first block, which the next append writes again.
    last_block: Vec<u8>,
    salt: u64,
    free_range: Range<u64>,
    /// What compression has saved since the last checkpoint. It counts as used, so that it lengthens no replay.
    saved_bytes: u64,
    /// The writes since the last checkpoint.
    places: Vec<Place>,
    /// The writes before it that were neither zeroed nor, at that time, overwritten.
    old_places: Vec<Place>,
    /// The segments that have writes in this file, by Raft group and path. A checkpoint must sync them.
    unsynced_segments: BTreeMap<(u64, Arc<Path>), Weak<WriteBehind>>,
    /// The file is full or has failed, and takes no append until a checkpoint succeeds.
    pub needs_checkpoint: bool,
    lacks_space: bool,
    /// Never cleared, because a sync that succeeds after a failed one does not prove that the data is on disk.
    pub has_failed: bool,
}

impl WalFile {
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            direct: None,
            last_block: Vec::new(),
            salt: 0,
            free_range: 0..0,
            saved_bytes: 0,
            places: Vec::new(),
            old_places: Vec::new(),
            unsynced_segments: BTreeMap::new(),
            needs_checkpoint: false,
            lacks_space: false,
            has_failed: false,
        }
    }

    /// 0 until the file is created.
    pub fn len(&self) -> u64 {
        self.free_range.end
    }

    /// Lets the next append try the file again, if a full disk has put it out of use.
    pub fn retry_after_full_disk(&mut self) {
        if std::mem::take(&mut self.lacks_space) && !self.has_failed {
            self.needs_checkpoint = false;
        }
    }

    /// Writes and syncs a frame. Returns false if this file or the disk is full, or the file is not created yet.
    pub fn append(&mut self, frame: &mut Frame, writes: &[UnsyncedWrite]) -> io::Result<bool> {
        let saved_bytes = self.saved_bytes + frame.plain_len() - frame.len();
        let start = self.free_range.start;
        let trailer = frame.finish(self.salt, start);
        let end = start + frame.len() + trailer.len() as u64;
        let blocks_end = (end + HEADER_LEN as u64).next_multiple_of(BLOCK_BYTES as u64);
        let fits = blocks_end + saved_bytes <= self.free_range.end;
        let Some(file) = self.direct.as_ref().filter(|_| fits) else {
            return Ok(false);
        };
        self.unsynced_segments.extend(writes.iter().map(|write| {
            (
                (write.group, Arc::clone(&write.path)),
                Arc::downgrade(&write.file),
            )
        }));
        let in_file = |at: u64| u32::try_from(start + at).expect("the file is below 4 GiB");
        self.places
            .extend(frame.writes.iter().map(|(group, bytes)| Place {
                group: *group,
                start: in_file(bytes.start),
                end: in_file(bytes.end),
            }));
        let marker = end_marker(self.salt, end);
        let padding = &[0; BLOCK_BYTES][..(blocks_end - end) as usize - HEADER_LEN];
        let parts = [&self.last_block, frame.bytes(), &trailer, &marker, padding];
        match file.write_all_at(&parts, start - self.last_block.len() as u64) {
            Err(error) if is_no_space(&error) => return Ok(false),
            written => written?,
        }
        self.last_block = last_bytes(&parts[..3], end as usize % BLOCK_BYTES);
        (self.free_range.start, self.saved_bytes) = (end, saved_bytes);
        if !Bug::AckBeforeSync.is_planted() {
            file.sync_data()?;
        }
        Ok(true)
    }

    /// The position after the end marker.
    fn live_end(&self) -> u64 {
        self.free_range.start + HEADER_LEN as u64
    }

    fn forget_overwritten(&mut self) {
        let live_end = self.live_end();
        self.old_places
            .retain(|place| u64::from(place.end) > live_end);
    }

    /// Overwrites these Raft groups' writes in the frames that a checkpoint has invalidated. A replay reads none of those, so a
    /// crash here is harmless.
    pub fn zero_old_writes(&mut self, groups: &BTreeSet<u64>) -> io::Result<()> {
        self.forget_overwritten();
        let live_end = self.live_end();
        let doomed = self
            .old_places
            .iter()
            .filter(|place| groups.contains(&place.group));
        let mut ranges = Vec::from_iter(
            doomed.map(|place| live_end.max(place.start.into())..u64::from(place.end)),
        );
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, range| {
            let is_close = next.start <= range.end + MAX_ZEROED_GAP;
            if is_close {
                range.end = range.end.max(next.end);
            }
            is_close
        });
        let Some(file) = self.file.as_ref().filter(|_| !ranges.is_empty()) else {
            return Ok(());
        };
        for range in &ranges {
            disk::write_zeros(file.as_ref(), range.clone())?;
        }
        file.sync_data()?;
        self.old_places.retain(|place| {
            let start = live_end.max(place.start.into());
            let before = &ranges[..ranges.partition_point(|range| range.start <= start)];
            before
                .last()
                .is_none_or(|range| range.end < place.end.into())
        });
        Ok(())
    }

    /// Completes and syncs the segments that have writes in this file, then empties it and grows it to `bytes`.
    ///
    /// A full disk puts the file out of use for now. If a segment lacks space, the file keeps its frames and this returns false. If
    /// the file itself does, it is cut back to its header.
    pub fn checkpoint(&mut self, io: &Io, bytes: u64, salt: u64) -> io::Result<bool> {
        let mut is_full = false;
        let complete = |((_, path), written): (&(u64, Arc<Path>), &Weak<WriteBehind>)| {
            // Prefer the writer's handle: it may hold bytes, reports a failed write, and follows a file that was moved.
            let Some(file) = written.upgrade() else {
                return match io.disk.open(path, OpenMode::Write) {
                    // The segment was deleted by a trim, or with its replica.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                    file => Some(file),
                };
            };
            let flushed = file.flush();
            is_full = flushed.as_ref().is_err_and(is_no_space);
            Some(flushed.map(|()| file.plain_file()))
        };
        let segments = self.unsynced_segments.iter().filter_map(complete);
        let written = self.free_range.start + self.saved_bytes;
        if !Bug::CheckpointSkipsSegments.is_planted()
            && let Err(error) =
                sync_together(segments, per_step(self.unsynced_segments.len(), written))
        {
            // A write may be repeated, unlike a sync.
            if !is_full {
                return Err(error);
            }
            (self.needs_checkpoint, self.lacks_space) = (true, true);
            return Ok(false);
        }
        if self.has_failed || io.has_failed() {
            return Err(io::Error::other("the disk has failed"));
        }
        match self.reset(io, bytes, salt) {
            Err(error) if is_no_space(&error) => {
                tracing::warn!(%error, "no disk space for the write-ahead log");
                (self.needs_checkpoint, self.lacks_space) = (true, true);
                (self.direct, self.free_range) = (None, 0..0);
                self.places.clear();
                self.old_places.clear();
                if let Some(file) = self.file.take() {
                    drop_frames(file.as_ref())?;
                }
            }
            reset => reset?,
        }
        self.unsynced_segments.clear();
        Ok(true)
    }

    fn reset(&mut self, io: &Io, bytes: u64, salt: u64) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = open_or_create(&*io.disk, &self.path)?;
                self.direct = Some(io.disk.open(&self.path, OpenMode::Direct)?);
                self.file.insert(file)
            }
        };
        if file.len()? == HEADER_BYTES {
            // The header may name the file's earlier length, and a power loss during the growth would then look like damage.
            header::write(file.as_ref(), 0, HEADER_BYTES)?;
        }
        let bytes = grow(file.as_ref(), bytes)?;
        if bytes < MIN_FILE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        header::write(file.as_ref(), salt, bytes)?;
        // Only once the new salt is durable: under the old one, the marker would look like damage to the first frame.
        file.write_all_at(&[&end_marker(salt, FIRST_FRAME_POS)], FIRST_FRAME_POS)?;
        file.sync_data()?;
        // A direct write would have to evict each of its pages.
        file.drop_cached()?;
        self.forget_overwritten();
        self.last_block.clear();
        self.old_places.append(&mut self.places);
        self.saved_bytes = 0;
        (self.salt, self.free_range, self.needs_checkpoint) = (salt, FIRST_FRAME_POS..bytes, false);
        Ok(())
    }

    /// Makes sure that the file exists and has a header.
    pub fn create(&self, disk: &dyn Disk) -> io::Result<()> {
        match self.file {
            Some(_) => Ok(()),
            None => leave_empty(disk, &self.path, 0),
        }
    }
}

/// The last `count` bytes of `parts`.
fn last_bytes(parts: &[&[u8]], count: usize) -> Vec<u8> {
    let mut skipped = parts.iter().map(|part| part.len()).sum::<usize>() - count;
    let mut bytes = Vec::with_capacity(count);
    for part in parts {
        bytes.extend_from_slice(part.get(skipped..).unwrap_or_default());
        skipped = skipped.saturating_sub(part.len());
    }
    bytes
}

/// How many of these segments, which got `bytes` in all, are synced together.
fn per_step(segments: usize, bytes: u64) -> usize {
    let steps = bytes.div_ceil(CHECKPOINT_STEP).max(1) as usize;
    (segments / steps).clamp(1, MAX_SYNCED_TOGETHER)
}

pub(super) fn open_or_create(disk: &dyn Disk, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    let file = match disk.is_file(path)? {
        true => disk.open(path, OpenMode::Write)?,
        false => disk.open(path, OpenMode::Truncate)?,
    };
    disk.sync_dir(disk::parent(path)?)?;
    Ok(file)
}

/// Needs no disk space.
fn drop_frames(file: &dyn DiskFile) -> io::Result<()> {
    file.set_len(HEADER_BYTES.min(file.len()?))?;
    file.sync_all()
}

/// Leaves a file with only a header at `path`, which remembers `earlier_len`. An intact file stays intact at every step.
pub(super) fn leave_empty(disk: &dyn Disk, path: &Path, earlier_len: u64) -> io::Result<()> {
    let file = open_or_create(disk, path)?;
    drop_frames(file.as_ref())?;
    header::write(file.as_ref(), 0, earlier_len.max(HEADER_BYTES))
}

/// Extends the file to at least `bytes`, unless the disk is too full for that. Returns its length.
fn grow(file: &dyn DiskFile, bytes: u64) -> io::Result<u64> {
    let before = file.len()?;
    for start in (before..bytes).step_by(GROWTH_STEP as usize) {
        match disk::write_zeros(file, start..bytes.min(start + GROWTH_STEP)) {
            Err(error) if is_no_space(&error) => {
                file.set_len(before)?;
                return file.sync_data().map(|()| before);
            }
            written => written?,
        }
        file.sync_data()?;
    }
    Ok(before.max(bytes))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::disk::SimDisk;
    use crate::disk::sim::Call;

    #[test]
    fn fewer_segments_are_synced_together_the_more_each_got() {
        for (segments, mib, at_once) in [
            (0, 0, 1),
            (2, 8, 1),
            (12, 8, 3),
            (100, 32, 6),
            (1000, 128, 15),
            (500, 1, 16),
        ] {
            assert_eq!(per_step(segments, mib << 20), at_once, "{segments}");
        }
    }

    #[test]
    fn a_file_that_finds_the_disk_full_midway_keeps_its_length() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        let file = disk
            .open(Path::new("/data/a.wal"), OpenMode::CreateNew)
            .unwrap();
        assert_eq!(grow(file.as_ref(), MIN_FILE_BYTES).unwrap(), MIN_FILE_BYTES);
        let writes = AtomicU32::new(0);
        disk.set_fault(Some(Box::new(move |call, _| {
            let fails = call == Call::Write && writes.fetch_add(1, Ordering::Relaxed) == 2;
            fails.then(|| io::ErrorKind::StorageFull.into())
        })));
        assert_eq!(grow(file.as_ref(), 1 << 20).unwrap(), MIN_FILE_BYTES);
        assert_eq!(file.len().unwrap(), MIN_FILE_BYTES);
        assert_eq!(grow(file.as_ref(), 1 << 20).unwrap(), 1 << 20);
    }
}
