//! Non-blocking reads from the page cache. Anything unusual falls back to the blocking read.

use imprint_proto::batch::{BatchPrefix, PREFIX_LEN, StampedBatch};

use super::Journal;
use super::index::IndexRecord;
use super::lookup::{LocatedBatch, ScanStart};
use super::read::{ReadBudget, SegmentRead};
use super::read_ends::ReadPlace;
use super::segment::{INDEX_STEP, Segment};

/// The largest non-blocking read. Copying and verifying more would hold up other tasks for over a millisecond.
pub(super) const MAX_NONBLOCKING_READ_BYTES: u64 = 4 << 20;

impl Journal {
    /// As [`Journal::read_offsets`], if the segment is open, memory has the batch's place, and its bytes are cached and valid.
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
        let reader = ReadPlace::new(&run.segment, truncations, offset);
        let continued = self.read_ends.find(reader);
        let spot = continued.or_else(|| start_in_unsaved_index(&run.segment, offset))?;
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
        self.read_ends.remember(reader, first.pos, &batches);
        Some(batches)
    }
}

/// The start of the block that holds `offset`, if the records in memory tell it.
fn start_in_unsaved_index(segment: &Segment, offset: u64) -> Option<ScanStart> {
    segment.with(|body| {
        let index = body.index.in_memory()?;
        let blocks = index.unsaved.partition_point(|it| it.end_offset <= offset);
        match blocks.checked_sub(1) {
            Some(last) => Some(ScanStart::after(&index.unsaved[last])),
            None if index.saved == 0 => {
                Some(ScanStart::after(&IndexRecord::start_of(segment.name)))
            }
            None => None,
        }
    })
}
