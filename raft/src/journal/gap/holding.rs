//! What a replica holds in a range that one replica has given up.

use std::io;
use std::ops::Range;

use crate::journal::{Journal, RepairBatch};

const READ_BYTES: u64 = 1 << 20;

/// What a log holds at the start of such a range.
pub(crate) struct Holding {
    /// False for stand-ins.
    pub has_batches: bool,
    /// Of the first batch or stand-in.
    pub from_offset: u64,
    /// Where the other kind begins, or the range or the log ends.
    pub until: u64,
    /// The Raft index of the first one.
    pub first_index: u64,
    pub segment_base: u64,
}

impl Journal {
    /// `offsets` must not be empty. Blocks; reads them.
    ///
    /// # Errors
    /// They are damaged, or the first is not in the segments.
    pub(crate) fn holding(&self, offsets: Range<u64>) -> io::Result<Holding> {
        let (mut at, mut found) = (offsets.start, None::<Holding>);
        'reads: while at < offsets.end {
            let read = self.read_for_peer(at, READ_BYTES, true)?;
            let Some(last) = read.last() else { break };
            at = last.batch.next_offset();
            let is_inside = |it: &&RepairBatch| it.batch.base_offset() < offsets.end;
            for next in read.iter().filter(is_inside) {
                let (start, end) = (next.batch.base_offset(), next.batch.next_offset());
                let found = found.get_or_insert(Holding {
                    has_batches: !next.batch.is_stand_in(),
                    until: start,
                    from_offset: start,
                    first_index: next.pos.index,
                    segment_base: next.segment_base,
                });
                if found.has_batches == next.batch.is_stand_in() {
                    break 'reads;
                }
                found.until = end;
            }
        }
        found.ok_or_else(|| io::Error::other(format!("its log ends at {at}")))
    }
}
