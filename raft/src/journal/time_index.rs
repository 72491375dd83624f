//! `NAME.seg.idx`: the highest record time in each block of a sealed segment.
//!
//! Record times are the producers' and in no order, so a search takes the first segment, then the first block, whose maximum
//! reaches its target, and reads only that block. Each block has its own maximum: a running one would be wrong after a trim.
//!
//! The file is a [`TimeSummary`], then [`TimeBlocks`], so that skipping a whole segment reads a few bytes. Both carry the
//! segment's hash, and count only while its digest has the same one. Every full check of the segment writes the file if it is
//! missing or differs, and a search that finds no usable one rebuilds it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::{StampedBatch, split_batches};
use imprint_proto::envelope;
use imprint_proto::kafka::max_timestamp;

use super::Journal;
use super::integrity::damage::Sidecar;
use super::integrity::digest::SealedDigest;
use super::read::StampedRead;
use super::segment::{INDEX_STEP, Segment};
use crate::disk::{OpenMode, read_if_file, replace_file};

/// The maximum of a batch whose times can't be read. A segment that has one is searched without its index.
pub(super) const UNKNOWN: i64 = i64::MAX;

imprint_proto::envelope! {
    /// The start of an index file.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub(crate) struct TimeSummary: version 0, compat 0 {
        /// The hash in the segment's digest.
        xxh3: u64,
        /// The highest record time in the segment, in milliseconds.
        max_time_ms: i64,
    }
}

imprint_proto::envelope! {
    /// The batches that begin less than [`INDEX_STEP`] after a first one.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) struct TimeBlock: version 0, compat 0 {
        /// The first batch's base offset.
        offset: u64,
        /// The first batch's byte position.
        pos: u64,
        /// The first batch's append timestamp.
        stamp_us: u64,
        max_time_ms: i64,
    }
}

imprint_proto::envelope! {
    /// The rest of an index file.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub(crate) struct TimeBlocks: version 0, compat 0 {
        /// The hash in the segment's digest.
        xxh3: u64,
        blocks: Vec<TimeBlock>,
    }
}

impl TimeBlocks {
    /// Adds the segment's next batch, which is at byte `pos`.
    pub(super) fn push(&mut self, pos: u64, batch: &StampedBatch) {
        self.push_cutting(pos, batch, false);
    }

    /// With `starts_block`, the batch begins a block even if the last one has room.
    pub(super) fn push_cutting(&mut self, pos: u64, batch: &StampedBatch, starts_block: bool) {
        let max_time_ms = max_timestamp(batch).unwrap_or(UNKNOWN);
        match self.blocks.last_mut() {
            Some(last) if pos - last.pos < INDEX_STEP && !starts_block => {
                last.max_time_ms = last.max_time_ms.max(max_time_ms);
            }
            _ => self.blocks.push(TimeBlock {
                offset: batch.base_offset(),
                pos,
                stamp_us: batch.base_timestamp(),
                max_time_ms,
            }),
        }
    }

    fn summary(&self) -> TimeSummary {
        TimeSummary {
            xxh3: self.xxh3,
            max_time_ms: self.max_time_ms(),
        }
    }

    pub(super) fn max_time_ms(&self) -> i64 {
        let times = self.blocks.iter().map(|block| block.max_time_ms);
        times.max().unwrap_or(UNKNOWN)
    }
}

/// A [`TimeBlock`] with its ends.
pub(crate) struct Block {
    pub offsets: Range<u64>,
    pub bytes: Range<u64>,
    pub stamp_us: u64,
    max_time_ms: i64,
}

impl Block {
    /// The `blocks` of a file that ends at `end_offset` and byte `end_pos`.
    pub fn all(blocks: &[TimeBlock], end_offset: u64, end_pos: u64) -> impl Iterator<Item = Self> {
        let starts = blocks.iter().map(|block| (block.offset, block.pos));
        let ends = starts.skip(1).chain([(end_offset, end_pos)]);
        blocks.iter().zip(ends).map(|(block, (offset, pos))| Self {
            offsets: block.offset..offset,
            bytes: block.pos..pos,
            stamp_us: block.stamp_us,
            max_time_ms: block.max_time_ms,
        })
    }

    fn len(&self) -> u64 {
        self.bytes.end.saturating_sub(self.bytes.start)
    }
}

/// One step of a search by record time: batches that the index rules out, then a block that has to be examined.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TimeStep {
    /// The offset after the skipped batches; where the step began, if there are none.
    pub skipped_to: u64,
    /// The size of the skipped batches.
    pub skipped_bytes: u64,
    /// Their highest record time in milliseconds; `None` if there are none.
    pub skipped_max_ms: Option<i64>,
    /// The block that holds `skipped_to`. Empty if the step reached the end of the segment or of the searched offsets.
    pub block: StampedRead,
    /// The size of that block, if it exceeds the step's limit and was therefore not read.
    pub oversized_block: Option<u64>,
}

impl TimeStep {
    fn at(offset: u64) -> Self {
        Self {
            skipped_to: offset,
            skipped_bytes: 0,
            skipped_max_ms: None,
            block: StampedRead::default(),
            oversized_block: None,
        }
    }

    fn skip(&mut self, to: u64, bytes: u64, max_time_ms: i64) {
        self.skipped_to = to;
        self.skipped_bytes += bytes;
        self.skipped_max_ms = self.skipped_max_ms.max(Some(max_time_ms));
    }
}

/// The arguments of [`Journal::step_by_record_time`].
pub(super) struct TimeSearch {
    pub offsets: Range<u64>,
    pub target_ms: Option<i64>,
    pub max_bytes: u64,
}

impl TimeSearch {
    fn may_skip(&self, covered: &Range<u64>, max_time_ms: i64) -> bool {
        self.offsets.start <= covered.start
            && covered.end <= self.offsets.end
            && self.target_ms.is_none_or(|target| max_time_ms < target)
    }

    /// The step over a whole file, if the search can skip it.
    pub fn skip_file(&self, offsets: Range<u64>, bytes: u64, max_time_ms: i64) -> Option<TimeStep> {
        let mut step = TimeStep::at(self.offsets.start);
        step.skip(offsets.end, bytes, max_time_ms);
        self.may_skip(&offsets, max_time_ms).then_some(step)
    }

    /// The step over the blocks that the search can skip, and the block that the caller must read into it.
    pub fn skip_blocks(&self, blocks: impl Iterator<Item = Block>) -> (TimeStep, Option<Block>) {
        let mut step = TimeStep::at(self.offsets.start);
        for block in blocks {
            if block.offsets.end <= self.offsets.start || self.offsets.end <= block.offsets.start {
                continue;
            }
            if self.may_skip(&block.offsets, block.max_time_ms) {
                step.skip(block.offsets.end, block.len(), block.max_time_ms);
            } else if block.len() > self.max_bytes {
                step.oversized_block = Some(block.len());
                break;
            } else {
                return (step, Some(block));
            }
        }
        (step, None)
    }
}

impl Journal {
    /// Advances a search of the committed `offsets` for a record time at or after `target_ms`. Skips the blocks of one segment
    /// that are wholly inside `offsets` and below the target, if there is one, and reads the next block unless it exceeds
    /// `max_bytes`. Blocks.
    ///
    /// `None` if the segment has no usable index: it is active, damaged or without a digest, or another search is rebuilding
    /// the index. The caller then reads its batches.
    pub fn step_by_record_time(
        &self,
        offsets: Range<u64>,
        target_ms: Option<i64>,
        max_bytes: u64,
    ) -> Option<TimeStep> {
        let (segment, digest) = self.indexable_segment(offsets.start)?;
        let search = TimeSearch {
            offsets,
            target_ms,
            max_bytes,
        };
        if let Some(TimeSummary { max_time_ms, .. }) = self.load_time_summary(&segment, &digest) {
            if max_time_ms == UNKNOWN {
                return None;
            }
            let whole = digest.base_offset..digest.end_offset;
            if let Some(step) = search.skip_file(whole, digest.bytes, max_time_ms) {
                return Some(step);
            }
        }
        let index = self
            .load_time_blocks(&segment, &digest)
            .or_else(|| self.rebuild_time_index(&segment, &digest))
            .filter(|index| index.max_time_ms() != UNKNOWN)?;
        let blocks = Block::all(&index.blocks, digest.end_offset, digest.bytes);
        let (mut step, block) = search.skip_blocks(blocks);
        if let Some(block) = block {
            let Some(batches) = self.read_block(&segment, &block) else {
                self.recheck_segment(digest.base_offset);
                return None;
            };
            step.block = StampedRead::of(&self.inner.lock().metadata, block.offsets.start, batches);
        }
        Some(step)
    }

    /// The sealed, undamaged segment that holds `offset`, and its digest.
    fn indexable_segment(&self, offset: u64) -> Option<(Arc<Segment>, SealedDigest)> {
        let segment = {
            let shape = &self.inner.lock().metadata;
            let kept = offset >= shape.start_offset();
            shape.segment_by_offset(offset).filter(|_| kept)?
        };
        let damaged = !self.damage.of_segment(segment.name.base_offset).is_empty();
        if damaged || !segment.with(|body| body.sealed) {
            return None;
        }
        let digest = self.stored_digest(&segment, self.sealed_end_offset(&segment))?;
        (offset < digest.end_offset).then_some((segment, digest))
    }

    fn load_time_summary(&self, segment: &Segment, digest: &SealedDigest) -> Option<TimeSummary> {
        let path = Sidecar::TimeIndex.path(&segment.path());
        let len = envelope::encode_checked(&TimeSummary::default()).len();
        let file = self.io.disk.open(&path, OpenMode::Read).ok()?;
        let front = file.read_to_vec(len, 0).ok()?;
        let summary: TimeSummary = envelope::decode_checked(front.into()).ok()?;
        (summary.xxh3 == digest.xxh3).then_some(summary)
    }

    fn load_time_blocks(&self, segment: &Segment, digest: &SealedDigest) -> Option<TimeBlocks> {
        let path = Sidecar::TimeIndex.path(&segment.path());
        let bytes = read_if_file(self.io.disk.as_ref(), &path).ok()??;
        let (summary, rest): (TimeSummary, _) = envelope::decode_checked_prefix(bytes).ok()?;
        let index: TimeBlocks = envelope::decode_checked(rest).ok()?;
        (index.xxh3 == digest.xxh3 && index.summary() == summary).then_some(index)
    }

    /// Checks the whole segment, which writes its index or marks its damage. That continues when a search is cancelled, so
    /// its retries must not start further checks.
    fn rebuild_time_index(&self, segment: &Segment, digest: &SealedDigest) -> Option<TimeBlocks> {
        if !self.io.indexes_record_times() || self.io.space.is_full() {
            return None;
        }
        let _rebuilding = segment.time_index_rebuild.try_lock()?;
        self.load_time_blocks(segment, digest).or_else(|| {
            let index = self.check_for_times(digest.base_offset).ok()?;
            index.filter(|index| index.xxh3 == digest.xxh3)
        })
    }

    /// Reads and verifies a block; `None` if it is unreadable or not what the index describes.
    fn read_block(&self, segment: &Arc<Segment>, block: &Block) -> Option<Vec<StampedBatch>> {
        let file = self.open_for_read(segment).ok()?;
        let bytes = file.read_to_vec(usize::try_from(block.len()).ok()?, block.bytes.start);
        let (mut batches, mut offset) = (Vec::new(), block.offsets.start);
        for batch in split_batches(Bytes::from(bytes.ok()?)) {
            let batch = StampedBatch::verify(batch.ok()?, self.group).ok()?;
            batch.verify_chain(offset, block.stamp_us).ok()?;
            offset = batch.next_offset();
            batches.push(batch);
        }
        let first_stamp_us = batches.first()?.base_timestamp();
        ((first_stamp_us, offset) == (block.stamp_us, block.offsets.end)).then_some(batches)
    }

    /// Writes the index of a segment that was intact at `version`, unless the file has it already. A failure is only logged,
    /// since the index can be rebuilt.
    pub(super) fn save_time_index(&self, segment: &Segment, version: u32, index: &TimeBlocks) {
        let current = segment.sidecar_lock.lock();
        let is_current = *current == version && self.has_segment(segment.name.base_offset);
        if !is_current || self.io.space.is_full() {
            return;
        }
        let path = Sidecar::TimeIndex.path(&segment.path());
        let summary = envelope::encode_checked(&index.summary());
        let bytes = [summary, envelope::encode_checked(index)].concat();
        let disk = self.io.disk.as_ref();
        let saved = match read_if_file(disk, &path) {
            Ok(Some(stored)) if stored == bytes => Ok(()),
            _ => replace_file(disk, &path, &[&bytes]),
        };
        if let Err(error) = saved {
            tracing::warn!(path = %path.display(), %error, "the index of record times could not be saved");
        }
    }
}
