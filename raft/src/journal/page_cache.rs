//! Non-blocking reads from the page cache. Anything unusual falls back to the blocking read.

use imprint_proto::batch::{BatchPrefix, PREFIX_LEN, StampedBatch};

use super::Journal;
use super::lookup::LocatedBatch;
use super::read::{ReadBudget, SegmentRead};
use super::segment::{INDEX_STEP, Seek, SegmentName};

/// The largest non-blocking read. Copying and verifying more would hold up other tasks for over a millisecond.
pub(super) const MAX_NONBLOCKING_READ_BYTES: u64 = 4 << 20;

/// Where the last read ended. A reader that continues there need not search from an entry of the sparse index.
#[derive(Clone, Copy)]
pub(super) struct ReadEnd {
    /// The segment, the log's truncation count, and the offset.
    key: (SegmentName, u64, u64),
    pos: u64,
}

impl Journal {
    /// As [`Journal::read_offsets`], if the segment is open and indexed, and its bytes are cached and valid.
    pub(super) fn read_from_page_cache(
        &self,
        run: &SegmentRead,
        offset: u64,
        truncations: u64,
        budget: &ReadBudget,
    ) -> Option<Vec<StampedBatch>> {
        if self.is_damaged() {
            return None;
        }
        let (file, sealed) = run
            .segment
            .with(|body| Some((body.file.clone()?, body.sealed)))?;
        let mut spot = run
            .segment
            .index_entry_before(Seek::Offset(offset))
            .ok()??;
        let key = |offset| (run.segment.name, truncations, offset);
        if let Some(end) = self
            .last_read_end
            .lock()
            .filter(|end| end.key == key(offset))
        {
            (spot.offset, spot.pos) = (offset, end.pos);
        }
        let ahead = if spot.offset == offset {
            0
        } else {
            INDEX_STEP as usize
        };
        let headers = file.read_cached(ahead + PREFIX_LEN, spot.pos)?;
        let (mut skipped, mut base_offset) = (0, spot.offset);
        let first = loop {
            let prefix = BatchPrefix::decode_checked(headers.get(skipped..)?).ok()?;
            let header = prefix.header();
            header.verify_chain(base_offset, 0).ok()?;
            base_offset = prefix.next_offset();
            if base_offset > offset {
                break LocatedBatch::at(spot.pos + skipped as u64, &prefix);
            }
            skipped = skipped.checked_add(usize::try_from(header.batch_length).ok()?)?;
        };
        let Some(run) = run.limited_to_budget(&first, budget) else {
            return Some(Vec::new());
        };
        let wanted = Some(run.bytes_to_read_from(&first))
            .filter(|bytes| *bytes <= MAX_NONBLOCKING_READ_BYTES)?;
        let bytes = file.read_cached(wanted as usize, first.pos)?;
        if sealed {
            self.touch_lru(&run.segment);
        }
        let batches = self
            .split_and_verify(&run, run.end_offset, &first, bytes)
            .ok()?;
        *self.last_read_end.lock() = Some(ReadEnd {
            key: key(batches.last()?.next_offset()),
            pos: first.pos + batches.iter().map(StampedBatch::len).sum::<u64>(),
        });
        Some(batches)
    }
}
