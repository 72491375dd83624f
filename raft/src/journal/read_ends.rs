//! Remembers where recent reads ended, so that a reader that continues or repeats one needs no search of the index.

use std::collections::VecDeque;

use imprint_proto::batch::StampedBatch;

use super::locks::{LEAF, Ordered};
use super::lookup::ScanStart;
use super::segment::Segment;

/// The readers of one log that are remembered.
const MAX_READERS: usize = 16;

/// Where a read begins.
#[derive(Clone, Copy)]
pub(super) struct ReadPlace {
    /// The segment's first Raft index.
    segment: u64,
    /// The log's truncation count.
    truncations: u64,
    offset: u64,
}

impl ReadPlace {
    pub fn new(segment: &Segment, truncations: u64, offset: u64) -> Self {
        Self {
            segment: segment.name.first_index,
            truncations,
            offset,
        }
    }
}

/// A finished read: its first batch, its last batch and the one after it.
struct ReadEnd {
    began: ReadPlace,
    first: ScanStart,
    last: ScanStart,
    next: ScanStart,
}

impl ReadEnd {
    fn start_of(&self, read: ReadPlace) -> Option<ScanStart> {
        let began = self.began;
        match read.offset {
            _ if (began.segment, began.truncations) != (read.segment, read.truncations) => None,
            offset if offset == self.next.offset => Some(self.next),
            offset if (self.last.offset..self.next.offset).contains(&offset) => Some(self.last),
            offset => (offset == began.offset).then_some(self.first),
        }
    }
}

/// The ends of a log's recent reads, the oldest first.
#[derive(Default)]
pub(super) struct ReadEnds(Ordered<LEAF, VecDeque<ReadEnd>>);

impl ReadEnds {
    /// The batch that holds the read's offset, if an earlier read began or ended there. The segment must be open.
    pub fn find(&self, read: ReadPlace) -> Option<ScanStart> {
        let ends = self.0.lock();
        ends.iter().rev().find_map(|end| end.start_of(read))
    }

    /// Notes that `read` got `batches`, which begin at byte `pos`. That replaces the end of the same reader's previous read.
    pub fn remember(&self, read: ReadPlace, pos: u64, batches: &[StampedBatch]) {
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            return;
        };
        let end_pos = pos + batches.iter().map(StampedBatch::len).sum::<u64>();
        let at = |offset, pos| ScanStart { offset, pos };
        let end = ReadEnd {
            began: read,
            first: at(first.base_offset(), pos),
            last: at(last.base_offset(), end_pos - last.len()),
            next: at(last.next_offset(), end_pos),
        };
        let mut ends = self.0.lock();
        let previous = ends.iter().position(|end| end.start_of(read).is_some());
        if let Some(replaced) = previous.or((ends.len() == MAX_READERS).then_some(0)) {
            ends.remove(replaced);
        }
        ends.push_back(end);
    }

    pub fn forget(&self, segment: &Segment) {
        let mut ends = self.0.lock();
        ends.retain(|end| end.began.segment != segment.name.first_index);
    }
}
