//! A read buffer that moves through a file. Scans of segments and of the state log, and header walks, read through it.

use std::io;

use bytes::{Bytes, BytesMut};

use super::DiskFile;

/// Bytes read at a time by a sequential scan.
pub(crate) const SCAN_CHUNK_BYTES: usize = 256 << 10;
/// The unit in which unreadable parts of a file are skipped, in bytes.
const SKIP_BLOCK_BYTES: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct ReadAheadBuffer<'a> {
    /// `None` if `buf` is the whole content.
    file: Option<&'a dyn DiskFile>,
    /// Reused without zeroing, unless a caller still shares it.
    buf: Bytes,
    /// The bytes of `buf` that are the file's.
    filled: usize,
    buf_start: u64,
    /// If set, unreadable blocks read as zeros instead of failing.
    pub skips_unreadable: bool,
    pub first_skipped_error: Option<String>,
}

impl<'a> ReadAheadBuffer<'a> {
    pub fn new(file: &'a dyn DiskFile) -> Self {
        Self {
            file: Some(file),
            ..Self::default()
        }
    }

    /// A window on bytes in memory. Its reads never fail.
    pub fn in_memory(buf: Vec<u8>) -> Self {
        Self {
            filled: buf.len(),
            buf: buf.into(),
            ..Self::default()
        }
    }

    /// The bytes at `pos`: `len` of them, or as many as the file has.
    pub fn get(&mut self, pos: u64, len: usize, read_ahead: usize) -> io::Result<&[u8]> {
        let bytes = self.fill_at_least(pos, len, read_ahead)?;
        Ok(&bytes[..bytes.len().min(len)])
    }

    /// As [`Self::get`], in a form that keeps the whole buffer alive.
    pub fn share(&mut self, pos: u64, len: usize, read_ahead: usize) -> io::Result<Bytes> {
        let len = self.get(pos, len, read_ahead)?.len();
        let skip = self.index_of(pos);
        Ok(self.buf.slice(skip..skip + len))
    }

    /// `filled` unless the buffer has that position.
    fn index_of(&self, pos: u64) -> usize {
        let skip = pos
            .checked_sub(self.buf_start)
            .and_then(|n| usize::try_from(n).ok());
        skip.unwrap_or(usize::MAX).min(self.filled)
    }

    /// Everything buffered from `pos` on, after a read if that was less than `len`.
    fn fill_at_least(&mut self, pos: u64, len: usize, read_ahead: usize) -> io::Result<&[u8]> {
        let kept = self.index_of(pos)..self.filled;
        let Some(file) = self.file.filter(|_| kept.len() < len) else {
            return Ok(&self.buf[kept]);
        };
        let mut buf = match std::mem::take(&mut self.buf).try_into_mut() {
            Ok(mut own) => {
                own.copy_within(kept.clone(), 0);
                own
            }
            Err(shared) => BytesMut::from(&shared[kept.clone()]),
        };
        let (kept, wanted) = (kept.len(), len.max(read_ahead));
        buf.resize(buf.len().max(wanted), 0);
        let (room, from) = (&mut buf[kept..wanted], pos + kept as u64);
        let read = match file.read_at(room, from) {
            Err(error) if self.skips_unreadable && is_media_error(&error) => {
                self.read_blocks(file, room, from)
            }
            read => read,
        };
        (self.buf, self.buf_start, self.filled) = (buf.freeze(), pos, kept);
        self.filled += read?;
        Ok(&self.buf[..self.filled])
    }

    /// Fills `room` block by block. Returns the bytes filled.
    fn read_blocks(
        &mut self,
        file: &dyn DiskFile,
        room: &mut [u8],
        from: u64,
    ) -> io::Result<usize> {
        let left = usize::try_from(file.len()?.saturating_sub(from)).unwrap_or(usize::MAX);
        let len = room.len().min(left);
        for (block, at) in room[..len]
            .chunks_mut(SKIP_BLOCK_BYTES)
            .zip((from..).step_by(SKIP_BLOCK_BYTES))
        {
            match file.read_at(block, at) {
                Ok(read) => block[read..].fill(0),
                Err(error) if is_media_error(&error) => {
                    block.fill(0);
                    self.first_skipped_error
                        .get_or_insert_with(|| error.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(len)
    }

    /// The first position at or after `at` whose next `width` bytes match.
    pub fn find(
        &mut self,
        mut at: u64,
        width: usize,
        matches: impl Fn(&[u8]) -> bool,
    ) -> io::Result<Option<u64>> {
        loop {
            let bytes = self.fill_at_least(at, width, SCAN_CHUNK_BYTES)?;
            if bytes.len() < width {
                return Ok(None);
            }
            if let Some(skip) = bytes.windows(width).position(&matches) {
                return Ok(Some(at + skip as u64));
            }
            at += (bytes.len() - width + 1) as u64;
        }
    }

    pub fn is_zero(&mut self, mut at: u64, end: u64) -> io::Result<bool> {
        while let bytes @ [_, ..] = self.next_chunk(at, end)? {
            if bytes.iter().any(|byte| *byte != 0) {
                return Ok(false);
            }
            at += bytes.len() as u64;
        }
        Ok(true)
    }

    /// The position after the last byte in `at..end` that is not zero.
    pub fn nonzero_end(&mut self, mut at: u64, end: u64) -> io::Result<Option<u64>> {
        let mut last = None;
        while let bytes @ [_, ..] = self.next_chunk(at, end)? {
            let found = bytes.iter().rposition(|byte| *byte != 0);
            last = found.map_or(last, |n| Some(at + n as u64 + 1));
            at += bytes.len() as u64;
        }
        Ok(last)
    }

    fn next_chunk(&mut self, at: u64, end: u64) -> io::Result<&[u8]> {
        self.get(at, scan_len(at, end), 0)
    }
}

/// How much of `at..end` a sequential scan reads at once.
pub(crate) fn scan_len(at: u64, end: u64) -> usize {
    SCAN_CHUNK_BYTES.min(usize::try_from(end.saturating_sub(at)).unwrap_or(SCAN_CHUNK_BYTES))
}

/// Whether an error means a bad device or file, as opposed to a temporary shortage such as of file descriptors.
pub(crate) fn is_media_error(error: &io::Error) -> bool {
    const EIO: i32 = 5;
    const EBADMSG: i32 = 74;
    const EUCLEAN: i32 = 117;
    let by_number = matches!(super::os_error(error), Some(EIO | EBADMSG | EUCLEAN));
    let by_kind = matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied
            | io::ErrorKind::NotFound
            | io::ErrorKind::UnexpectedEof
            | io::ErrorKind::IsADirectory
            | io::ErrorKind::NotADirectory
    );
    by_number || by_kind
}

/// Whether an error means that a file is corrupt or cannot be read from its device.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData || is_media_error(error)
}

/// Turns an error for which [`is_media_error`] is true into `Ok(None)`.
pub(crate) fn ignore_media_error<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_media_error(&error) => Ok(None),
        result => result.map(Some),
    }
}
