//! Consecutive messages of a batch, found without walking the frames before them.

use super::{FrameIter, HEADER_LEN, StampedBatch};
use std::ops::Range;

/// Frames for each entry of an index, which thus takes at most 0.6% of the batch's size.
const STRIDE: usize = 16;

/// A plain batch with a sparse index of its frames.
#[derive(Debug)]
pub struct IndexedBatch {
    batch: StampedBatch,
    /// Where every [`STRIDE`]th frame begins in the blob.
    starts: Vec<u32>,
}

impl IndexedBatch {
    /// Walks the frames once. `None` for a packed batch.
    pub fn new(batch: StampedBatch) -> Option<Self> {
        if batch.is_packed() {
            return None;
        }
        let entries = batch.frames().len().div_ceil(STRIDE);
        let (mut starts, mut at) = (Vec::with_capacity(entries), 0);
        for (index, frame) in batch.frames().enumerate() {
            if index % STRIDE == 0 {
                starts.push(at);
            }
            at += frame.len_bytes() as u32;
        }
        Some(Self { batch, starts })
    }

    pub fn batch(&self) -> &StampedBatch {
        &self.batch
    }

    /// Its messages within `offsets`; `None` if there are none.
    pub fn part(&self, offsets: Range<u64>) -> Option<BatchPart> {
        let (base, end) = (self.batch.base_offset(), self.batch.next_offset());
        let offsets = offsets.start.max(base)..offsets.end.min(end);
        (!offsets.is_empty()).then(|| BatchPart {
            batch: self.batch.clone(),
            bytes: self.start_of(offsets.start - base)..self.start_of(offsets.end - base),
            offsets,
        })
    }

    /// Where a frame begins, or where the last one ends.
    fn start_of(&self, frame: u64) -> usize {
        let (entry, behind) = (frame as usize / STRIDE, frame as usize % STRIDE);
        let (_, blob) = self.batch.parts();
        let from = self.starts.get(entry).map_or(blob.len(), |at| *at as usize);
        let frames = FrameIter::new(&blob[from..], behind as u32).take(behind);
        from + frames.map(|frame| frame.len_bytes()).sum::<usize>()
    }
}

/// Consecutive messages of a plain batch, or the whole of any batch. It shares the batch's memory.
#[derive(Clone, Debug)]
pub struct BatchPart {
    batch: StampedBatch,
    offsets: Range<u64>,
    /// Of the blob.
    bytes: Range<usize>,
}

impl BatchPart {
    pub fn whole(batch: StampedBatch) -> Self {
        Self {
            offsets: batch.base_offset()..batch.next_offset(),
            bytes: 0..batch.parts().1.len(),
            batch,
        }
    }

    /// The batch that this is a part of.
    pub fn batch(&self) -> &StampedBatch {
        &self.batch
    }

    /// Never empty.
    pub fn offsets(&self) -> Range<u64> {
        self.offsets.clone()
    }

    pub fn is_whole(&self) -> bool {
        self.bytes.len() == self.batch.parts().1.len()
    }

    /// Bytes of its frames, and of the header if it is whole.
    pub fn len_bytes(&self) -> u64 {
        (self.bytes.len() + if self.is_whole() { HEADER_LEN } else { 0 }) as u64
    }

    /// As [`StampedBatch::frames`]. Their deltas count from the start of the batch.
    pub fn frames(&self) -> FrameIter<'_> {
        if self.is_whole() {
            return self.batch.frames();
        }
        let count = (self.offsets.end - self.offsets.start) as u32;
        FrameIter::new(&self.batch.parts().1[self.bytes.clone()], count)
    }
}
