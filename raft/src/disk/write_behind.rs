//! A file whose last bytes may still be in memory, so that they can be written in one large piece.
//!
//! Whoever has this handle cannot tell: a read includes those bytes, and a write, sync or truncation writes them first. Whoever opens
//! the file by its path calls [`WriteBehind::flush`] before.
//!
//! Bytes are held only where disk space is reserved, if the file system can do that. If their write finds the disk full all the same,
//! they stay in memory. They count towards the budget of the tail caches.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{DiskFile, FileId, Io, is_no_space};

#[derive(Debug)]
pub(crate) struct WriteBehind {
    io: Io,
    file: Arc<dyn DiskFile>,
    /// Held during a flush or a reservation. True once the file's length was set, after which nothing is reserved.
    is_final: Mutex<bool>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The bytes from `start` to `end`, which the file lacks.
    held: Vec<Bytes>,
    start: u64,
    end: u64,
    reserved_end: u64,
    /// The position from which the next flush and reservation are due. `u64::MAX` while they are under way.
    due_at: u64,
}

impl WriteBehind {
    pub fn new(io: &Io, file: Arc<dyn DiskFile>) -> Arc<Self> {
        Arc::new(Self {
            io: io.clone(),
            file,
            is_final: Mutex::default(),
            state: Mutex::default(),
        })
    }

    /// The handle for a file that is flushed, and gets no more bytes.
    pub fn plain_file(&self) -> Arc<dyn DiskFile> {
        Arc::clone(&self.file)
    }

    /// Whether there is disk space and memory to hold the bytes up to `end`.
    pub fn can_hold(&self, end: u64) -> bool {
        end <= self.state.lock().reserved_end && !self.io.tail_cache_budget.refuses_unwritten()
    }

    pub fn holds_bytes(&self) -> bool {
        !self.state.lock().held.is_empty()
    }

    /// Adds `parts` at `pos`, which must follow any bytes that are held.
    pub fn hold<'a>(&self, pos: u64, parts: impl Iterator<Item = &'a Bytes>) {
        let mut state = self.state.lock();
        if state.held.is_empty() {
            (state.start, state.end) = (pos, pos);
        }
        assert_eq!(state.end, pos, "held bytes are contiguous");
        for part in parts {
            state.end += part.len() as u64;
            state.held.push(part.clone());
        }
        self.io.tail_cache_budget.charge_unwritten(state.end - pos);
    }

    /// Undoes the calls of [`Self::hold`] from `pos` on, unless their bytes are written already. Blocks.
    pub fn forget_from(&self, pos: u64) {
        let _no_flush = self.is_final.lock();
        let mut state = self.state.lock();
        while state.end > pos
            && let Some(part) = state.held.pop()
        {
            let len = part.len() as u64;
            state.end -= len;
            self.io.tail_cache_budget.release_unwritten(len);
        }
    }

    /// Whether a flush and a reservation are due now that the file has `end` bytes. If so, the caller must call [`Self::reserve`].
    pub fn take_due(&self, end: u64) -> bool {
        let mut state = self.state.lock();
        let needs_memory = !state.held.is_empty() && self.io.tail_cache_budget.has_much_unwritten();
        let is_due = state.due_at != u64::MAX && (end >= state.due_at || needs_memory);
        if is_due {
            state.due_at = u64::MAX;
        }
        is_due
    }

    /// Reserves the disk space up to `to` for a file of `end` bytes. The next reservation is due at `due_at`, or at once if this fails.
    pub fn reserve(&self, end: u64, to: u64, due_at: u64) {
        let is_final = self.is_final.lock();
        let from = end.max(self.state.lock().reserved_end);
        let is_reserved =
            !*is_final && (from >= to || self.file.keep_room(from, to - from).is_ok());
        let mut state = self.state.lock();
        match is_reserved {
            true => (state.reserved_end, state.due_at) = (from.max(to), due_at),
            false => state.due_at = 0,
        }
    }

    /// Writes the held bytes, without a sync. Blocks.
    pub fn flush(&self) -> io::Result<()> {
        if !self.holds_bytes() {
            return Ok(());
        }
        let _one_flush = self.is_final.lock();
        let (start, end, held) = {
            let state = self.state.lock();
            (state.start, state.end, state.held.clone())
        };
        if held.is_empty() {
            return Ok(());
        }
        let parts = Vec::from_iter(held.iter().map(Bytes::as_ref));
        let write = || self.file.write_held_at(&parts, start);
        self.io.space.with_reserve(self.io.disk.as_ref(), write)?;
        let mut state = self.state.lock();
        // A new list, since thousands of files may be open.
        state.held = state.held.split_off(held.len());
        state.start = end;
        self.io.tail_cache_budget.release_unwritten(end - start);
        Ok(())
    }

    /// As [`Self::flush`], for a job that nobody waits for. Any failure but a full disk ends the process, and the next start repeats
    /// the writes.
    pub fn flush_or_fail(&self, group: u64) {
        if let Err(error) = self.flush()
            && !is_no_space(&error)
            && !self.io.has_failed()
        {
            self.io
                .fatal(Some(group), &format!("Raft group {group}: {error}"));
        }
    }

    /// Reads `len` bytes at `pos` with `read`, and adds what is held of them.
    fn read_with<E>(
        &self,
        len: usize,
        pos: u64,
        read: impl FnOnce() -> Result<Vec<u8>, E>,
    ) -> Result<Vec<u8>, E> {
        let end = pos + len as u64;
        // Taken before the read, so that the file has all earlier bytes.
        let (mut at, held) = {
            let state = self.state.lock();
            let overlaps = state.start < end && pos < state.end;
            (
                state.start,
                if overlaps {
                    state.held.clone()
                } else {
                    Vec::new()
                },
            )
        };
        let mut bytes = read()?;
        // A file that was cut short ends the read there.
        if pos + (bytes.len() as u64) < at {
            return Ok(bytes);
        }
        let held_end = at + held.iter().map(|part| part.len() as u64).sum::<u64>();
        if !held.is_empty() {
            bytes.resize(bytes.len().max((end.min(held_end) - pos) as usize), 0);
        }
        for part in held {
            overlay(&mut bytes, pos, &part, at);
            at += part.len() as u64;
        }
        Ok(bytes)
    }
}

/// Copies into `buf`, which stands for a file's bytes at `pos`, what it shares with `bytes` at `at`.
pub(crate) fn overlay(buf: &mut [u8], pos: u64, bytes: &[u8], at: u64) {
    let to = buf
        .get_mut(at.saturating_sub(pos) as usize..)
        .unwrap_or_default();
    let from = bytes
        .get(pos.saturating_sub(at) as usize..)
        .unwrap_or_default();
    let len = to.len().min(from.len());
    to[..len].copy_from_slice(&from[..len]);
}

impl Drop for WriteBehind {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        self.io
            .tail_cache_budget
            .release_unwritten(state.end - state.start);
    }
}

impl DiskFile for WriteBehind {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let bytes = self.read_to_vec(buf.len(), pos)?;
        buf[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }

    fn read_to_vec(&self, len: usize, pos: u64) -> io::Result<Vec<u8>> {
        self.read_with(len, pos, || self.file.read_to_vec(len, pos))
    }

    fn read_cached(&self, len: usize, pos: u64) -> Option<Vec<u8>> {
        self.read_with(len, pos, || self.file.read_cached(len, pos).ok_or(()))
            .ok()
    }

    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        self.flush()?;
        self.file.write_all_at(parts, pos)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.flush()?;
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.flush()?;
        self.file.sync_all()
    }

    /// Also frees the reserved space.
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.flush()?;
        *self.is_final.lock() = true;
        self.state.lock().reserved_end = 0;
        self.file.set_len(len)
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.file.drop_cached()
    }

    fn id(&self) -> io::Result<FileId> {
        self.file.id()
    }

    fn len(&self) -> io::Result<u64> {
        let held_end = {
            let state = self.state.lock();
            if state.held.is_empty() { 0 } else { state.end }
        };
        Ok(self.file.len()?.max(held_end))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::{InlineOffload, OpenMode, SimDisk};
    use super::*;
    use crate::seams::SystemClock;

    /// A file with `abc` and this many zeros, which holds `defgh` after the letters.
    fn with_held_bytes(zeros: usize) -> (Arc<dyn DiskFile>, Arc<WriteBehind>) {
        let io = Io::new(
            Arc::new(SimDisk::new()),
            Arc::new(InlineOffload),
            Arc::new(SystemClock),
        );
        io.disk.create_dir_all(Path::new("/d")).unwrap();
        let file = io
            .disk
            .open(Path::new("/d/f"), OpenMode::CreateNew)
            .unwrap();
        file.write_all_at(&[b"abc", &vec![0; zeros]], 0).unwrap();
        let behind = WriteBehind::new(&io.with_tail_budget(8), Arc::clone(&file));
        behind.hold(
            3,
            [Bytes::from("de"), Bytes::new(), Bytes::from("fgh")].iter(),
        );
        (file, behind)
    }

    #[test]
    fn every_read_is_the_same_before_and_after_the_flush() {
        for zeros in [0, 2, 9] {
            let (file, behind) = with_held_bytes(zeros);
            let ranges = || (0..14).flat_map(|pos| (0..14).map(move |len| (len, pos)));
            let read_all = |file: &dyn DiskFile| {
                let reads = ranges().map(|(len, pos)| file.read_to_vec(len, pos).unwrap());
                (file.len().unwrap(), Vec::from_iter(reads))
            };
            let before = read_all(behind.as_ref());
            assert_eq!(file.len().unwrap(), 3 + zeros as u64);
            behind.flush().unwrap();
            assert_eq!(file.read_to_vec(8, 0).unwrap(), b"abcdefgh");
            assert_eq!(before, read_all(file.as_ref()));
        }
    }

    #[test]
    fn held_bytes_do_not_hide_that_the_file_was_cut_short() {
        let (file, behind) = with_held_bytes(0);
        file.set_len(1).unwrap();
        assert_eq!(behind.read_to_vec(8, 0).unwrap(), b"a");
    }

    #[test]
    fn bytes_are_held_only_with_space_and_memory() {
        let (_, behind) = with_held_bytes(0);
        behind.reserve(8, 20, 14);
        assert!(!behind.can_hold(9), "over half of the budget is unwritten");
        assert!(behind.take_due(8) && !behind.take_due(20));
        behind.flush().unwrap();
        behind.reserve(8, 20, 14);
        assert!(behind.can_hold(20) && !behind.can_hold(21));
        assert!(!behind.take_due(13) && behind.take_due(14));
        behind.set_len(8).unwrap();
        behind.reserve(8, 20, 14);
        assert!(!behind.can_hold(9));
    }
}
