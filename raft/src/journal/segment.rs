//! A segment file and its metadata in memory.
//!
//! A segment holds batches back to back. Its name gives the offset, index and term of the first batch. Only the last segment of
//! a log is written; it may end in zeros that an earlier release wrote, which sealing removes. A sealed segment's file is opened
//! when it is read, and may be closed again. [`super::index`] finds its batches.
//!
//! # What does a cold segment cost?
//!
//! A log may have tens of thousands of segments, so one that is not in use keeps no path, file, index or other heap data. It
//! takes at most 200 bytes, including its slot in the log's list. A test checks that figure.

use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use imprint_proto::batch::{HEADER_LEN, StampedBatch};

use super::index::{IndexRecord, IndexSlot, Indexer};
use super::locks::{INDEX_SCAN, LEAF, Ordered, SIDECARS};
use super::scan::valid_prefix::hash_of_header;
use crate::disk::{Disk, DiskFile, Io, LruEntry, OpenMode, WriteBehind};

/// The size at which a block of an index ends. A lookup scans at most this far, plus one batch.
pub const INDEX_STEP: u64 = 64 << 10;

/// A segment's file name, parsed: the offset, index and term of its first batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// Offset of the first message.
    pub base_offset: u64,
    /// Raft index of the first batch.
    pub first_index: u64,
    /// Term of the first batch.
    pub term: u64,
}

impl SegmentName {
    /// `OFFSET-INDEX-TERM.seg`, each number in 20 digits.
    pub fn file_name(&self) -> String {
        format!(
            "{:020}-{:020}-{:020}.seg",
            self.base_offset, self.first_index, self.term
        )
    }

    /// The segments in a directory, in order.
    pub(crate) fn list(disk: &dyn Disk, dir: &Path) -> std::io::Result<Vec<Self>> {
        let files = disk.list(dir)?;
        let mut names: Vec<_> = files.iter().filter_map(|file| Self::parse(file)).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Parses a file name; `None` if it is not a segment's.
    pub fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.strip_suffix(".seg")?.split('-');
        let mut next = || numbers.next().filter(|n| n.len() == 20)?.parse().ok();
        let parsed = Self {
            base_offset: next()?,
            first_index: next()?,
            term: next()?,
        };
        (parsed.file_name() == name).then_some(parsed)
    }
}

/// The location of one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLocation {
    /// Raft index.
    pub index: u64,
    /// Offset of the first message.
    pub offset: u64,
    /// Byte position in the segment file.
    pub pos: u64,
    /// The batch's append timestamp, in microseconds.
    pub timestamp_us: u64,
}

/// A segment file, shared by the writer and readers.
#[derive(Debug)]
pub struct Segment {
    pub name: SegmentName,
    pub(super) path: Arc<Path>,
    state: Ordered<LEAF, SegmentState>,
    lru_position: AtomicU64,
    /// Held while the segment's sidecar files are written or removed. The value counts changes to the segment file other than
    /// appends.
    pub(super) sidecar_lock: Ordered<SIDECARS, u32>,
    /// Held while the index is loaded or rebuilt, so that concurrent searches scan once.
    pub(super) index_scan: Ordered<INDEX_SCAN, ()>,
}

#[derive(Debug, Clone, Default)]
pub struct SegmentState {
    /// Total size of the batches, including those still queued for writing.
    pub len: u64,
    /// Whether `len` is only the length of the file that recovery found; see [`super::Journal::verify_sizes`].
    pub has_unverified_len: bool,
    pub first_stamp: Option<FirstStamp>,

    pub index: IndexSlot,
    /// A sealed segment's last batch, once the file was compared with its digest. A file that is opened again must still have it.
    pub last_batch: Option<LastBatch>,
    /// Open while the segment is active or in the LRU of open files.
    pub file: Option<Arc<dyn DiskFile>>,
    /// The same handle while the segment is active, as the writer needs it.
    pub active_file: Option<Arc<WriteBehind>>,
    /// Whether the segment is closed to writes.
    pub sealed: bool,
}

/// The server time of a segment's first batch, in microseconds.
#[derive(Debug, Clone, Copy)]
pub enum FirstStamp {
    /// From its header alone. It may guide a search, and decides nothing.
    Claimed(u64),
    /// From the verified batch, the index or the digest.
    Proven(u64),
}

/// Identifies a segment's last batch in few bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LastBatch {
    len: NonZeroU32,
    /// The low bits of its header's hash.
    header: u32,
}

impl LastBatch {
    pub fn new(len: u64, header_hash: u64) -> Option<Self> {
        Some(Self {
            len: u32::try_from(len).ok()?.try_into().ok()?,
            header: header_hash as u32,
        })
    }

    pub fn of(record: &IndexRecord) -> Option<Self> {
        Self::new(record.end_pos - record.last_pos, record.last_header)
    }

    /// Whether `file` has this batch just before byte `end`.
    pub fn is_in(self, file: &dyn DiskFile, end: u64) -> bool {
        let len = u64::from(self.len.get());
        let found = file.read_to_vec(HEADER_LEN, end.saturating_sub(len));
        found.is_ok_and(|found| Self::new(len, hash_of_header(&found)) == Some(self))
    }
}

impl Segment {
    /// A segment with no metadata loaded. Does no I/O.
    pub fn new(dir: &Arc<Path>, name: SegmentName) -> Self {
        Self {
            path: dir.join(name.file_name()).into(),
            name,
            state: Ordered::new(SegmentState::default()),
            lru_position: AtomicU64::new(0),
            sidecar_lock: Ordered::default(),
            index_scan: Ordered::default(),
        }
    }

    pub fn path(&self) -> PathBuf {
        self.path.to_path_buf()
    }

    /// Makes this the active segment, written through `file`. An earlier handle must hold no bytes that `file` lacks.
    pub(super) fn activate(&self, io: &Io, file: Arc<dyn DiskFile>) -> Arc<WriteBehind> {
        let file = WriteBehind::new(io, file);
        let handles = (Some(Arc::clone(&file) as _), Some(Arc::clone(&file)), false);
        self.with(|body| (body.file, body.active_file, body.sealed) = handles);
        file
    }

    /// Opens the file by its path, once that has every synced batch. Blocks.
    pub(super) fn open_by_path(&self, disk: &dyn Disk) -> std::io::Result<Arc<dyn DiskFile>> {
        let active = self.with(|body| body.active_file.clone());
        active.map_or(Ok(()), |file| file.flush())?;
        disk.open(&self.path, OpenMode::Read)
    }

    /// Runs `act` under the segment's lock. `act` must be short and take no other lock.
    pub fn with<T>(&self, act: impl FnOnce(&mut SegmentState) -> T) -> T {
        act(&mut self.state.lock())
    }

    /// Total size of the batches, including those still queued for writing.
    pub fn len(&self) -> u64 {
        self.state.lock().len
    }
}

/// Eviction from the LRU closes only a sealed segment. The active one stays open for the writer.
impl LruEntry for Segment {
    fn place(&self) -> &AtomicU64 {
        &self.lru_position
    }

    fn cool_down(&self) {
        self.with(|body| {
            if body.sealed {
                body.file = None;
                Indexer::cool_down(body);
            }
        });
    }
}

/// The key of a lookup in the index.
#[derive(Debug, Clone, Copy)]
pub enum Seek {
    /// Raft index.
    Index(u64),
    Offset(u64),
    /// Append timestamp in microseconds.
    Timestamp(u64),
}

impl SegmentState {
    pub fn index_bytes(&self) -> u64 {
        let index = self.index.in_memory();
        index.map_or(0, |index| index.memory_bytes())
    }

    /// The server time of the first batch, if it is proven.
    pub fn first_timestamp_us(&self) -> Option<u64> {
        match self.first_stamp? {
            FirstStamp::Proven(stamp_us) => Some(stamp_us),
            FirstStamp::Claimed(_) => None,
        }
    }

    /// Adds a batch at the end.
    pub fn push(&mut self, batch: &StampedBatch) {
        if self.len == 0 {
            self.first_stamp = Some(FirstStamp::Proven(batch.base_timestamp()));
        }
        self.len += batch.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Beside this a segment has its counters as an `Arc` and its place in the log's list: three words.
    #[test]
    fn a_cold_segment_is_small() {
        let bytes = size_of::<Segment>() + 3 * size_of::<usize>();
        assert!(bytes <= 200, "{bytes}");
    }
}
