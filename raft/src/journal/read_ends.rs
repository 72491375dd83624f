//! Remembers where recent reads ended, so that a reader that continues or repeats one needs no search of the index.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use imprint_proto::batch::StampedBatch;
use parking_lot::Mutex;

use super::index::has_header;
use super::lookup::ScanStart;
use super::scan::valid_prefix::hash_of_header;
use super::segment::Segment;
use crate::disk::DiskFile;

/// The readers of one log that are remembered.
const MAX_READERS: usize = 16;

/// Where a read begins.
pub(super) struct ReadPlace<'a> {
    /// The segment's first Raft index, and the log's truncation count.
    key: (u64, u64),
    file: &'a Arc<dyn DiskFile>,
    offset: u64,
}

impl<'a> ReadPlace<'a> {
    pub fn new(
        segment: &Segment,
        file: &'a Arc<dyn DiskFile>,
        truncations: u64,
        offset: u64,
    ) -> Self {
        let key = (segment.name.first_index, truncations);
        Self { key, file, offset }
    }
}

/// Where a read began, and its last batch.
#[derive(Clone)]
struct ReadEnd {
    key: (u64, u64),
    file: Weak<dyn DiskFile>,
    /// The offset that was asked for, and the batch that holds it.
    began: (u64, ScanStart),
    header: u64,
    start: ScanStart,
    end: ScanStart,
}

impl ReadEnd {
    fn is_continued_by(&self, read: &ReadPlace<'_>) -> bool {
        self.start_of(read).is_some()
    }

    fn start_of(&self, read: &ReadPlace<'_>) -> Option<ScanStart> {
        match read.offset {
            _ if self.key != read.key => None,
            offset if offset == self.end.offset => Some(self.end),
            offset if (self.start.offset..self.end.offset).contains(&offset) => Some(self.start),
            offset => (offset == self.began.0).then_some(self.began.1),
        }
    }
}

/// The ends of a log's recent reads, the oldest first.
#[derive(Default)]
pub(super) struct ReadEnds(Mutex<VecDeque<ReadEnd>>);

impl ReadEnds {
    /// The batch that holds the read's offset, if an earlier read began or ended there. A file that was closed since
    /// may have been replaced, so it counts only if `may_block` lets its header be compared.
    pub fn find(&self, read: &ReadPlace<'_>, may_block: bool) -> Option<ScanStart> {
        let known = {
            let ends = self.0.lock();
            ends.iter().rfind(|end| end.is_continued_by(read))?.clone()
        };
        let is_same = std::ptr::addr_eq(known.file.as_ptr(), Arc::as_ptr(read.file))
            || may_block && has_header(read.file.as_ref(), known.start.pos, known.header);
        known.start_of(read).filter(|_| is_same)
    }

    /// Notes that `read` got `batches`, which begin at byte `pos`. That replaces the end of the same reader's previous read.
    pub fn remember(&self, read: &ReadPlace<'_>, pos: u64, batches: &[StampedBatch]) {
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            return;
        };
        let offset = first.base_offset();
        let end_pos = pos + batches.iter().map(StampedBatch::len).sum::<u64>();
        let end = ReadEnd {
            key: read.key,
            file: Arc::downgrade(read.file),
            began: (read.offset, ScanStart { offset, pos }),
            header: hash_of_header(last.parts().0),
            start: ScanStart {
                offset: last.base_offset(),
                pos: end_pos - last.len(),
            },
            end: ScanStart {
                offset: last.next_offset(),
                pos: end_pos,
            },
        };
        let mut ends = self.0.lock();
        let previous = ends.iter().position(|end| end.is_continued_by(read));
        if let Some(replaced) = previous.or((ends.len() == MAX_READERS).then_some(0)) {
            ends.remove(replaced);
        }
        ends.push_back(end);
    }

    pub fn clear(&self) {
        *self.0.lock() = VecDeque::new();
    }
}
