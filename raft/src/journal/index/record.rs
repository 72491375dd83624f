//! The records of a segment's index, and how they follow from its batches. Does no I/O.

use std::mem::size_of;

use imprint_proto::batch::StampedBatch;
use imprint_proto::kafka::max_timestamp;

use crate::journal::AbortedRange;
use crate::journal::scan::valid_prefix::hash_of_header;
use crate::journal::segment::{INDEX_STEP, SegmentName};
use crate::journal::time_index::UNKNOWN;

/// A block also ends after this many Raft indexes. This bounds the control entries that a lookup has to count.
const MAX_BLOCK_ENTRIES: u64 = 4_096;

imprint_proto::envelope! {
    /// One block of a segment. Apart from `start_pos` and `block_max_time_ms`, it describes the whole segment up to the block's end, so every
    /// search is one for a rising field, and a scan can continue after any record.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub(crate) struct IndexRecord: version 0, compat 0 {
        /// Ties a stored record to its place in this log; see [`super::file::IndexFile`]. 0 in memory.
        tag: u64,
        /// The block's first byte.
        start_pos: u64,
        /// The Raft index after the last batch.
        next_index: u64,
        end_offset: u64,
        end_pos: u64,
        /// The last batch's base offset, byte position and hash of its header.
        last_offset: u64,
        last_pos: u64,
        last_header: u64,
        /// The append timestamps of the segment's first batch and of the last batch.
        first_timestamp_us: u64,
        last_timestamp_us: u64,
        /// The highest record time in this block alone, which a search needs after a trim.
        block_max_time_ms: i64,
        max_time_ms: i64,
        /// The last stable offset after the last marker: no later marker ends a transaction that began below it.
        stable_offset: u64,
        /// The number of abort markers. Each is the last batch of its block.
        aborts: u64,
        /// The producer and first offset of the last aborted transaction.
        aborted_producer: u64,
        aborted_from: u64,
        /// Whether any batch is from an idempotent producer.
        has_producer: bool,
    }
}

impl IndexRecord {
    /// Describes a segment before its first batch.
    pub fn start_of(name: SegmentName) -> Self {
        Self {
            next_index: name.first_index,
            end_offset: name.base_offset,
            max_time_ms: i64::MIN,
            ..Self::default()
        }
    }
}

/// The index of a segment's first batches: `saved` records in its file, and the rest in memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SegmentIndex {
    pub saved: usize,
    pub unsaved: Vec<IndexRecord>,
    /// The record of the last block, which may still grow.
    pub last: IndexRecord,
    /// The Raft index at which the last block begins; `None` once it has ended.
    open_block: Option<u64>,
    /// How many records were unsaved when a save last failed.
    pub refused: usize,
}

impl SegmentIndex {
    pub fn new(name: SegmentName) -> Self {
        Self::after(0, IndexRecord::start_of(name))
    }

    /// The index whose file has `saved` records, ending with `last`.
    pub fn after(saved: usize, last: IndexRecord) -> Self {
        Self {
            saved,
            unsaved: Vec::new(),
            last: IndexRecord { tag: 0, ..last },
            open_block: None,
            refused: 0,
        }
    }

    /// Adds the segment's next batch, which has the Raft index `index`.
    pub fn push(&mut self, index: u64, batch: &StampedBatch) {
        let last = &mut self.last;
        if last.end_pos == 0 {
            last.first_timestamp_us = batch.base_timestamp();
        }
        if self.open_block.is_none() {
            (last.start_pos, last.block_max_time_ms) = (last.end_pos, i64::MIN);
        }
        let block_index = *self.open_block.get_or_insert(index);
        let time_ms = max_timestamp(batch).unwrap_or(UNKNOWN);
        *last = IndexRecord {
            next_index: index + 1,
            end_offset: batch.next_offset(),
            end_pos: last.end_pos + batch.len(),
            last_offset: batch.base_offset(),
            last_pos: last.end_pos,
            last_header: hash_of_header(batch.parts().0),
            last_timestamp_us: batch.base_timestamp(),
            block_max_time_ms: last.block_max_time_ms.max(time_ms),
            max_time_ms: last.max_time_ms.max(time_ms),
            has_producer: last.has_producer || batch.producer().is_some(),
            ..*last
        };
        if let Some(marker) = batch.marker() {
            last.stable_offset = marker.stable_offset;
        }
        let abort = AbortedRange::ended_by(batch);
        if let Some(abort) = abort {
            last.aborts += 1;
            (last.aborted_producer, last.aborted_from) = (abort.producer_id, abort.first_offset);
        }
        if abort.is_some()
            || last.end_pos - last.start_pos >= INDEX_STEP
            || last.next_index - block_index >= MAX_BLOCK_ENTRIES
        {
            self.end_block();
        }
    }

    /// Ends the last block, however short it is.
    pub fn end_block(&mut self) {
        if self.open_block.take().is_some() {
            self.unsaved.push(self.last);
        }
    }

    /// The record of a last block that has not ended.
    pub fn open_record(&self) -> Option<&IndexRecord> {
        self.open_block.map(|_| &self.last)
    }

    /// A copy without the records, to which batches can be added outside a lock.
    pub fn continuation(&self) -> Self {
        Self {
            unsaved: Vec::new(),
            ..*self
        }
    }

    /// Takes over the batches that were added to a [`SegmentIndex::continuation`].
    pub fn extend(&mut self, more: Self) {
        self.unsaved.extend(more.unsaved);
        (self.last, self.open_block) = (more.last, more.open_block);
    }

    pub fn memory_bytes(&self) -> u64 {
        (size_of::<Self>() + self.unsaved.capacity() * size_of::<IndexRecord>()) as u64
    }
}
