//! `FROM-SHA256.idx`: the blocks of a history file, and the aborted transactions that have a data batch in it.
//!
//! A read therefore needs no other file, and no producer state. The manifest names the index by its hash, and each replica builds
//! that of an adopted segment itself, so equal batches must give equal bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use imprint_proto::batch::StampedBatch;
use imprint_proto::envelope;
use parking_lot::Mutex;

use super::file::invalid;
use super::recent::Recent;
use super::{FileHash, FileRef, Row};
use crate::disk::{Disk, LruEntry, ignore_media_error, read_file};
use crate::journal::time_index::{Block, TimeBlock};
use crate::journal::{AbortedRange, Journal};

imprint_proto::envelope! {
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub(crate) struct FileIndex: version 0, compat 0 {
        /// The hash of the file of batches.
        segment: FileHash,
        blocks: Vec<TimeBlock>,
        /// Ordered by producer id, then offset. The markers may be in later files.
        aborted: Vec<AbortedRange>,
    }
}

impl FileIndex {
    pub fn decode(row: &Row, bytes: Bytes) -> io::Result<Self> {
        if FileRef::of(&bytes) != row.index {
            return Err(invalid("the index does not have the hash in its name"));
        }
        let index: Self = envelope::decode_checked(bytes).map_err(invalid)?;
        let first = index.blocks.first().map(|block| (block.offset, block.pos));
        if (index.segment, first) != (row.segment.hash, Some((row.from, 0))) {
            return Err(invalid("the index is that of another file"));
        }
        Ok(index)
    }

    /// The index of `plain`, if `dir` has both of its files. The manifest no longer names the index of a file that was compressed,
    /// so this looks at all with the same first offset. Blocks.
    pub fn of_replaced(disk: &dyn Disk, dir: &Path, plain: &Row) -> io::Result<Option<Self>> {
        if !disk.exists(&dir.join(plain.segment_name()))? {
            return Ok(None);
        }
        let (names, prefix) = (disk.list(dir)?, format!("{:020}-", plain.from));
        let is_candidate = |name: &&String| name.starts_with(&prefix) && name.ends_with(".idx");
        for name in names.iter().filter(is_candidate) {
            if let Some(bytes) = ignore_media_error(read_file(disk, &dir.join(name)))?
                && let Ok(index) = envelope::decode_checked::<Self>(bytes.into())
                && index.segment == plain.segment.hash
            {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Turns a plain file's index into that of the compressed `file`, whose blocks begin at `starts`.
    pub(super) fn relocate(&mut self, file: FileHash, starts: Vec<u64>) {
        self.segment = file;
        for (block, start) in self.blocks.iter_mut().zip(starts) {
            block.pos = start;
        }
    }

    pub fn blocks_from(&self, row: &Row, first: usize) -> impl Iterator<Item = Block> {
        Block::all(&self.blocks[first..], row.to, row.segment.bytes)
    }

    /// The last block for which `is_before` holds, or else the first.
    pub fn last_block(&self, row: &Row, is_before: impl Fn(&TimeBlock) -> bool) -> Option<Block> {
        let at = self.blocks.partition_point(is_before).saturating_sub(1);
        self.blocks_from(row, at).next()
    }

    /// The end of the range that holds byte `pos`. A range is the blocks that begin within one multiple of `range_bytes`.
    pub fn range_end(&self, row: &Row, pos: u64, range_bytes: u64) -> u64 {
        let block = self.last_block(row, |block| block.pos <= pos);
        let limit = (block.map_or(0, |block| block.bytes.start) / range_bytes + 1) * range_bytes;
        let next = self.blocks.partition_point(|block| block.pos < limit);
        self.blocks
            .get(next)
            .map_or(row.segment.bytes, |block| block.pos)
    }

    pub fn aborted_within(&self, offsets: Range<u64>) -> impl Iterator<Item = AbortedRange> {
        self.aborted.iter().copied().filter(move |range| {
            range.first_offset < offsets.end && offsets.start <= range.marker_offset
        })
    }

    /// Whether `batch`, which is one of the file's, holds records of an aborted transaction.
    pub fn is_aborted(&self, batch: &StampedBatch) -> bool {
        transactional_data(batch).is_some_and(|(producer_id, offset)| {
            let before = self
                .aborted
                .partition_point(|r| (r.producer_id, r.marker_offset) <= (producer_id, offset));
            let range = self.aborted.get(before);
            range.is_some_and(|r| r.producer_id == producer_id && r.first_offset <= offset)
        })
    }

    fn memory_bytes(&self) -> u64 {
        (size_of_val(&self.blocks[..]) + size_of_val(&self.aborted[..])) as u64
    }
}

/// A set of transactional data batches, to tell which transactions they belong to.
#[derive(Debug, Default)]
pub struct TransactionalBatches(BTreeSet<(u64, u64)>);

impl TransactionalBatches {
    /// Adds `batch` if it is transactional and not a marker. Then returns its producer id.
    pub fn add(&mut self, batch: &StampedBatch) -> Option<u64> {
        let (producer_id, offset) = transactional_data(batch)?;
        self.0.insert((producer_id, offset));
        Some(producer_id)
    }

    /// Whether one of the batches is this producer's, within `offsets`.
    pub fn has_any(&self, producer_id: u64, offsets: Range<u64>) -> bool {
        let next = self.0.range((producer_id, offsets.start)..).next();
        next.is_some_and(|next| *next < (producer_id, offsets.end))
    }
}

/// The producer id and last offset of a transactional batch that is not a marker.
///
/// The first offset would not tell its transaction, since a span may begin with offsets that compaction removed.
fn transactional_data(batch: &StampedBatch) -> Option<(u64, u64)> {
    let is_data = batch.is_transactional() && batch.marker().is_none();
    let stamp = batch.producer().filter(|_| is_data)?;
    Some((stamp.producer_id, batch.next_offset() - 1))
}

/// A journal's decoded indexes, by their hash. The node's [`crate::disk::WarmFiles`] bounds their memory.
#[derive(Debug, Default)]
pub(crate) struct IndexCache {
    indexes: Mutex<BTreeMap<FileHash, Arc<CachedIndex>>>,
    pub(super) recent: Mutex<Recent>,
}

#[derive(Debug)]
struct CachedIndex {
    lru_position: AtomicU64,
    /// `None` after eviction.
    index: Mutex<Option<Arc<FileIndex>>>,
}

impl LruEntry for CachedIndex {
    fn place(&self) -> &AtomicU64 {
        &self.lru_position
    }

    fn cool_down(&self) {
        *self.index.lock() = None;
    }
}

impl Journal {
    pub(crate) fn cached_index(&self, row: &Row) -> Option<Arc<FileIndex>> {
        let cached = self
            .history_indexes
            .indexes
            .lock()
            .get(&row.index.hash)
            .cloned()?;
        let index = cached.index.lock().clone()?;
        self.io.warm.touch_index(&cached, index.memory_bytes());
        Some(index)
    }

    pub(crate) fn cache_index(&self, row: &Row, index: FileIndex) -> Arc<FileIndex> {
        let index = Arc::new(index);
        let cached = Arc::new(CachedIndex {
            lru_position: AtomicU64::new(0),
            index: Mutex::new(Some(Arc::clone(&index))),
        });
        {
            let mut all = self.history_indexes.indexes.lock();
            all.retain(|_, known| known.index.lock().is_some());
            all.insert(row.index.hash, Arc::clone(&cached));
        }
        self.io.warm.touch_index(&cached, index.memory_bytes());
        index
    }
}
