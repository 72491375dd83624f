//! Decides how a transaction that is open in a surviving partition had ended.
//!
//! Decisions and markers carry a transaction's number, but its batches don't. They are matched by the first rule that applies:
//!
//! 1. A native commit raises the epoch, so it ends the only transaction of the epoch before.
//! 2. A Kafka producer keeps its epoch. Its transactions follow each other in time, so the candidate is the first known one
//!    that ended after the open one began. It is the same if no number is missing before it, or if it had begun by the time
//!    of the last open batch.
//!
//! The second rule compares timestamps of different leaders, so it needs their clocks to agree within the pause between two transactions.

use crate::transactions::{Phase, Transaction};
use imprint_proto::batch::{Marker, StampedBatch};
use std::collections::BTreeMap;

/// What the surviving logs say about a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed,
    Aborted,
    /// No decision survives.
    Unknown,
    /// A commit survives that may be a later transaction's.
    Ambiguous,
}

/// A producer's batches in one partition that no marker follows.
#[derive(Debug, Clone, Copy)]
pub(super) struct OpenBatches {
    pub epoch: u16,
    pub first_offset: u64,
    pub first_us: u64,
    pub last_us: u64,
    /// The number of the producer's last marker in this partition; 0 if none is known.
    pub after_number: u64,
}

/// Evidence of how one transaction ended.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Ending {
    committed: bool,
    /// Of its batches.
    epoch: Option<u16>,
    is_native_commit: bool,
    /// It was open at this time.
    open_at_us: Option<u64>,
    /// It was decided by this time, and the next one had not begun.
    ended_us: u64,
}

impl Ending {
    pub fn at(committed: bool, ended_us: u64) -> Self {
        Self {
            committed,
            ended_us,
            ..Self::default()
        }
    }

    /// `first` is the transaction's first batch in the marker's partition.
    pub fn of_marker(marker: &Marker, stamp_us: u64, first: Option<&StampedBatch>) -> Self {
        let epoch = first.and_then(|batch| Some(batch.producer()?.epoch));
        Self {
            epoch,
            is_native_commit: marker.committed && epoch.is_some_and(|epoch| epoch < marker.epoch),
            open_at_us: first.map(StampedBatch::base_timestamp),
            ..Self::at(marker.committed, stamp_us)
        }
    }

    /// An id's last decided transaction, with its number. The record keeps that decision while the next one is open.
    pub fn of_record(record: &Transaction) -> Option<(u64, Self)> {
        let is_open = record.phase == Phase::Open;
        let number = record.number.saturating_sub(is_open.into());
        let committer = record.previous.filter(|(_, committed)| *committed);
        let ending = Self {
            committed: record.committed,
            epoch: committer.map(|(producer, _)| producer.epoch),
            is_native_commit: committer.is_some(),
            open_at_us: (!is_open).then_some(record.opened_us),
            ended_us: match is_open {
                true => record.opened_us,
                false => record.updated_us,
            },
        };
        (number > 0).then_some((number, ending))
    }

    fn outcome(&self) -> Outcome {
        match self.committed {
            true => Outcome::Committed,
            false => Outcome::Aborted,
        }
    }
}

/// One producer's ended transactions, by number.
#[derive(Debug, Default)]
pub(super) struct History(BTreeMap<u64, Ending>);

impl History {
    /// Later evidence decides the outcome. Markers are added last: a coordinator's record may be uncommitted, but a marker
    /// follows a committed decision.
    pub fn add(&mut self, number: u64, ending: Ending) {
        let known = self.0.entry(number).or_insert(ending);
        known.committed = ending.committed;
        known.epoch = known.epoch.or(ending.epoch);
        known.is_native_commit =
            ending.committed && (known.is_native_commit || ending.is_native_commit);
        known.open_at_us = known.open_at_us.into_iter().chain(ending.open_at_us).min();
        known.ended_us = known.ended_us.max(ending.ended_us);
    }

    pub fn of_number(&self, number: u64) -> Outcome {
        self.0
            .get(&number)
            .map_or(Outcome::Unknown, Ending::outcome)
    }

    pub fn of_batches(&self, open: &OpenBatches) -> Outcome {
        let mut endings = self.0.values();
        if endings.any(|one| one.is_native_commit && one.epoch == Some(open.epoch)) {
            return Outcome::Committed;
        }
        let earlier = self
            .0
            .iter()
            .filter(|(_, one)| one.ended_us <= open.first_us);
        let earlier = earlier.map(|(number, _)| *number);
        let next = earlier.fold(open.after_number, u64::max).saturating_add(1);
        let candidate = self.0.range(next..).next();
        let Some((number, ending)) =
            candidate.filter(|(_, one)| one.epoch.is_none_or(|epoch| epoch == open.epoch))
        else {
            return Outcome::Unknown;
        };
        match *number == next || ending.open_at_us.is_some_and(|us| us <= open.last_us) {
            true => ending.outcome(),
            false if ending.committed => Outcome::Ambiguous,
            false => Outcome::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome::*, *};

    #[test]
    fn open_batches_follow_only_their_own_transaction() {
        // Written at epoch 3 between the times 100 and 110, after the marker of transaction 4.
        let open = OpenBatches {
            epoch: 3,
            first_offset: 0,
            first_us: 100,
            last_us: 110,
            after_number: 4,
        };
        let (commit, abort) = (|us| Ending::at(true, us), |us| Ending::at(false, us));
        let native = |epoch, us| Ending {
            epoch: Some(epoch),
            is_native_commit: true,
            ..commit(us)
        };
        let since = |us| Ending {
            open_at_us: Some(us),
            ..commit(120)
        };
        for (case, endings, expected) in [
            ("nothing", vec![], Unknown),
            ("the previous one", vec![(5, commit(90))], Unknown),
            ("a clock that is ahead", vec![(4, commit(105))], Unknown),
            ("the next number", vec![(5, commit(120))], Committed),
            (
                "a later commit",
                vec![(5, abort(120)), (6, commit(130))],
                Aborted,
            ),
            (
                "one in between",
                vec![(5, abort(90)), (6, commit(120))],
                Committed,
            ),
            (
                "a marker after an uncommitted decision",
                vec![(5, native(3, 115)), (5, abort(120))],
                Aborted,
            ),
            ("a gap", vec![(6, commit(120))], Ambiguous),
            ("an overlap", vec![(9, since(105))], Committed),
            ("no overlap", vec![(9, since(115))], Ambiguous),
            (
                "its epoch, at any time",
                vec![(9, native(3, 50))],
                Committed,
            ),
            ("the epoch before", vec![(5, native(2, 105))], Unknown),
            ("the epoch after", vec![(5, native(4, 120))], Unknown),
        ] {
            let mut history = History::default();
            for (number, ending) in endings {
                history.add(number, ending);
            }
            assert_eq!(history.of_batches(&open), expected, "{case}");
        }
    }
}
