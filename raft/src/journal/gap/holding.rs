//! What a replica holds in a range that one replica has given up.

use std::io;
use std::ops::Range;

use crate::journal::{Journal, RepairBatch};

const READ_BYTES: u64 = 1 << 20;

/// The batches that a log still has in such a range, or else its stand-ins.
pub(crate) struct Holding {
    pub has_batches: bool,
    pub offsets: Range<u64>,
    /// The Raft index of the first one.
    pub first_index: u64,
    pub segment_base: u64,
}

impl Holding {
    fn of(first: &RepairBatch) -> Self {
        Self {
            has_batches: !first.batch.is_stand_in(),
            offsets: first.batch.base_offset()..first.batch.next_offset(),
            first_index: first.pos.index,
            segment_base: first.segment_base,
        }
    }
}

impl Journal {
    /// `None` if the offsets are trimmed or in history. Blocks; reads them.
    ///
    /// # Errors
    /// They are damaged, or the log ends before them.
    pub(crate) fn holding(&self, offsets: Range<u64>) -> io::Result<Option<Holding>> {
        let (mut at, mut found) = (offsets.start.max(self.start_offset()), None::<Holding>);
        while at < offsets.end {
            let read = self.read_for_peer(at, READ_BYTES, true)?;
            let Some(last) = read.last() else {
                // The leader's stand-ins may not fit after the batches that a lagging replica has.
                let lagging = found.filter(|it| it.has_batches).map(Some);
                return lagging.ok_or_else(|| io::Error::other(format!("its log ends at {at}")));
            };
            at = last.batch.next_offset();
            let batches = read.iter().map(Holding::of);
            for next in batches.filter(|it| it.offsets.start < offsets.end) {
                match &mut found {
                    Some(found) if found.has_batches == next.has_batches => {
                        found.offsets.end = next.offsets.end;
                    }
                    Some(found) if found.has_batches => {}
                    _ => found = Some(next),
                }
            }
        }
        Ok(found)
    }
}
