//! Searches by record time.
//!
//! Record times are the producers' and in no order, so a search takes the first file, then the first block, whose maximum reaches
//! its target, and reads only that block. Segments have these maxima in their [index](super::index), and history files in
//! [`TimeBlock`]s.

use std::ops::Range;

use imprint_proto::batch::StampedBatch;
use imprint_proto::kafka::max_timestamp;

use super::Journal;
use super::index::{IndexReader, IndexRecord, NoAnswer};
use super::read::StampedRead;
use super::segment::INDEX_STEP;

/// The maximum of a batch whose times can't be read. A segment that has one is searched without its index.
pub(super) const UNKNOWN: i64 = i64::MAX;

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
    /// The blocks of one file.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub(crate) struct TimeBlocks: version 0, compat 0 {
        /// The hash in the segment's digest.
        xxh3: u64,
        blocks: Vec<TimeBlock>,
    }
}

impl TimeBlocks {
    /// Adds the segment's next batch, which is at byte `pos`.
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

    /// The batches between two records of a segment's index.
    fn between(before: &IndexRecord, last: &IndexRecord, max_time_ms: i64) -> Self {
        Self {
            offsets: before.end_offset..last.end_offset,
            bytes: before.end_pos..last.end_pos,
            stamp_us: before.last_timestamp_us,
            max_time_ms,
        }
    }

    fn len(&self) -> u64 {
        self.bytes.end.saturating_sub(self.bytes.start)
    }
}

/// One step of a search by record time: batches that the index rules out, then a block that has to be examined.
#[derive(Debug, Clone)]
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

    /// As [`TimeSearch::skip_blocks`], for a segment's index. `None` if that has nothing to say about the first offset.
    fn skip_records(
        &self,
        index: &mut IndexReader<'_>,
    ) -> Result<Option<(TimeStep, Option<Block>)>, NoAnswer> {
        let end_offset = |record: &IndexRecord| record.end_offset.into();
        let mut next = index.count_upto(end_offset, self.offsets.start.into())?;
        if next == index.len() || index.after(index.len())?.max_time_ms == UNKNOWN {
            return Ok(None);
        }
        let before = index.after(next)?;
        let mut below_target = index.count_upto(end_offset, self.offsets.end.into())?;
        if let Some(target) = self.target_ms {
            let limit = i128::from(target) - 1;
            below_target = below_target.min(index.count_upto(|it| it.max_time_ms.into(), limit)?);
        }
        // If the running maximum rises, it is that of the blocks between, and they are skipped as one.
        let far = index.after(below_target)?;
        let mut joined = None;
        if before.end_offset == self.offsets.start && far.max_time_ms > before.max_time_ms {
            joined = Some(Block::between(&before, &far, far.max_time_ms));
            next = below_target;
        }
        let mut failure = None;
        let rest = (next..index.len()).map_while(|number| {
            let [before, record] = index.block(number).map_err(|e| failure = Some(e)).ok()?;
            let block = Block::between(&before, &record, record.block_max_time_ms);
            (block.offsets.start < self.offsets.end).then_some(block)
        });
        let step = self.skip_blocks(joined.into_iter().chain(rest));
        failure.map_or(Ok(Some(step)), Err)
    }
}

impl Journal {
    /// Advances a search of the committed `offsets` for a record time at or after `target_ms`. Skips the blocks of one segment
    /// that are wholly inside `offsets` and below the target, if there is one, and reads the next block unless it exceeds
    /// `max_bytes`. Blocks.
    ///
    /// `None` if the segment is damaged, or its index does not reach that far. The caller then reads its batches.
    pub fn step_by_record_time(
        &self,
        offsets: Range<u64>,
        target_ms: Option<i64>,
        max_bytes: u64,
    ) -> Option<TimeStep> {
        let (segment, cuts) = {
            let shape = &self.inner.lock().metadata;
            let kept = (shape.start_offset()..shape.next_offset()).contains(&offsets.start);
            let segment = shape.segment_by_offset(offsets.start).filter(|_| kept)?;
            (segment, shape.truncation_count)
        };
        let is_intact = || self.damage.of_segment(segment.name.base_offset).is_empty();
        if self.damage.range_at(offsets.start).is_some() || !is_intact() {
            return None;
        }
        let search = TimeSearch {
            offsets,
            target_ms,
            max_bytes,
        };
        let earlier = || {
            self.indexer()
                .step_in_earlier_index(&segment, &search)
                .map(Some)
        };
        let found = self
            .indexer()
            .search(&segment, |index| search.skip_records(index), earlier);
        let (mut step, block) = self.mark_damage_on_error(&segment, cuts, found).ok()??;
        if let Some(block) = block {
            let read = self.read_stamped(step.skipped_to, block.offsets.end, block.len());
            step.block = read.ok()?;
        }
        is_intact().then_some(step)
    }
}
