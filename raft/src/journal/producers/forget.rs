//! Forgets the producers of a restored log, whose ids may belong to other producers in this cluster.
//!
//! A *forget entry* is a void entry that names the offset at which the restored batches end. It empties the table, except for
//! what committed reads need: where the last marker and the last abort end. After a producer's batch at or above that offset it
//! has no effect, so a late duplicate cannot make the table forget a live producer.

use std::sync::LazyLock;

use bytes::Bytes;
use imprint_proto::envelope;

use super::ProducerTable;
use super::table::CommittedProducers;
use crate::journal::ControlKind;
use crate::journal::void::VoidBody;

/// The kind of a forget entry. Its first number is the offset.
const FORGET_KIND: u32 = 40;

/// The content of the entry that forgets the producers of the batches below `end`.
pub(crate) fn forget_entry(end: u64) -> Bytes {
    envelope::encode(&VoidBody {
        kind: FORGET_KIND,
        first: end,
        second: 0,
    })
}

impl ProducerTable {
    /// Notes an appended control entry, if it is a forget entry that takes effect.
    pub(super) fn record_forget(&mut self, index: u64, kind: &ControlKind) {
        let ControlKind::Void(bytes) = kind else {
            return;
        };
        let body = envelope::decode::<VoidBody>(bytes.clone()).ok();
        let Some(end) = body.filter(|b| b.kind == FORGET_KIND).map(|b| b.first) else {
            return;
        };
        let committed = self.committed.iter().map(|(_, one)| one.last_offset());
        let ahead = self.uncommitted_batches.back();
        let mut offsets = committed.chain(ahead.map(|(_, sent)| sent.batch.base_offset));
        if !self.committed.covers(index) && offsets.all(|offset| offset < end) {
            self.uncommitted_forgets.push_back(index);
            self.uncommitted_producers.clear();
        }
    }

    /// Whether an uncommitted forget entry follows the entry at `index`.
    pub(super) fn is_forgotten(&self, index: u64) -> bool {
        self.uncommitted_forgets.back() > Some(&index)
    }

    /// The committed producers that still count at the log's end: none after an uncommitted forget entry.
    pub(super) fn remembered(&self) -> &CommittedProducers {
        static NONE: LazyLock<CommittedProducers> = LazyLock::new(CommittedProducers::default);
        match self.uncommitted_forgets.is_empty() {
            true => &self.committed,
            false => &NONE,
        }
    }
}

#[cfg(test)]
mod tests {
    use imprint_proto::batch::{Marker, StampedBatch};

    use super::super::Judgement;
    use super::super::tests::{at, batch, stamp};
    use super::*;

    fn forget(table: &mut ProducerTable, index: u64, end: u64) {
        table.record_control(index, &ControlKind::Void(forget_entry(end)));
    }

    fn written(epoch: u16, sequence: u32, offset: u64) -> StampedBatch {
        let admitted = batch(stamp(1, epoch, sequence), 1, 0);
        admitted.stamp(offset, 5).expect("stamped")
    }

    fn is_new(table: &ProducerTable, sequence: u32) -> bool {
        let next = stamp(1, 0, sequence);
        table.judge(next, &batch(next, 1, 1)) == Some(Judgement::New)
    }

    /// Producer 1 wrote offset 0 in epoch 3, and aborted at offset 1.
    fn restored() -> ProducerTable {
        let mut table = ProducerTable::default();
        table.record(1, &written(3, 0, 0));
        let mut marker = Marker::abort(1, 3, 9);
        marker.first_offset = 0;
        let marker = marker.batch(7, 5).expect("a marker");
        table.record(2, &marker.stamp(1, 5).expect("stamped"));
        table
    }

    #[test]
    fn a_live_producer_is_judged_alike_wherever_the_commit_point_is() {
        for first_commit in 0..=2 {
            for second_commit in first_commit..=6 {
                let mut table = restored();
                table.commit(at(first_commit));
                assert!(!is_new(&table, 0));
                forget(&mut table, 3, 2);
                assert!(is_new(&table, 0));
                table.record(4, &written(0, 0, 2));
                // A late duplicate.
                forget(&mut table, 5, 2);
                table.record(6, &written(0, 1, 3));
                for commit in [second_commit, 6] {
                    table.commit(at(commit));
                    assert!(is_new(&table, 2) && !is_new(&table, 0));
                }
                assert_eq!(table.last_abort_end_offset(), 2);
            }
        }
    }

    #[test]
    fn a_truncation_undoes_it_and_a_commit_leaves_the_aborts_to_save() {
        let mut table = restored();
        forget(&mut table, 3, 2);
        table.truncate(3);
        assert!(table.knows(1));
        forget(&mut table, 3, 2);
        table.commit(at(3));
        assert!(!table.knows(1) && table.has_state() && table.has_transactions());
    }
}
