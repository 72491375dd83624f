//! Decides how a transaction that is open in a surviving partition had ended.
//!
//! Decisions and markers carry a transaction's number, but its batches don't. They are matched by the first rule that applies:
//!
//! 1. A native commit raises the epoch, so it ends the only transaction of the epoch before.
//! 2. A Kafka producer keeps its epoch, but every participant gets a marker before the next transaction begins. So the batches
//!    belong to the first transaction after their partition's last marker that has the partition as a participant.
//! 3. Without that marker or those participants, the candidate is the first known transaction that ended after the open one
//!    began, and is not known to exclude the partition. It is the same if no number is missing before it, or if it had begun
//!    by the time of the last open batch.
//!
//! The third rule compares timestamps of different leaders, so it needs their clocks to agree within the pause between two transactions.

use crate::transactions::{Phase, Transaction};
use imprint_proto::batch::{Marker, StampedBatch};
use imprint_raft::offline::repair::Piece;
use std::collections::{BTreeMap, BTreeSet};

/// Timestamps that are this far apart are in order, whichever clocks they come from.
pub(super) const MAX_SKEW_US: u64 = 30_000_000;

/// What the surviving logs say about a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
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
    pub partition_id: u64,
    pub epoch: u16,
    pub first_offset: u64,
    pub first_us: u64,
    pub last_us: u64,
    /// The number of the producer's last marker in this partition; 0 if none is known.
    pub after_number: u64,
}

/// Evidence of how one transaction ended.
#[derive(Debug, Clone, Default)]
pub(super) struct Ending {
    committed: bool,
    /// Partition ids. Only the coordinator's record of the decision has them all.
    participants: Option<BTreeSet<u64>>,
    /// Of its batches.
    epoch: Option<u16>,
    is_native_commit: bool,
    /// It was open at this time.
    open_at_us: Option<u64>,
    /// It was decided by this time, and the next one had not begun.
    ended_us: u64,
    /// The earliest `ended_us` of all its evidence. Set by [`History::add`].
    decided_us: Option<u64>,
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
            participants: (record.phase == Phase::Decided)
                .then(|| record.participants.keys().copied().collect()),
            epoch: committer.map(|(producer, _)| producer.epoch),
            is_native_commit: committer.is_some(),
            open_at_us: (!is_open).then_some(record.opened_us),
            ended_us: match is_open {
                true => record.opened_us,
                false => record.updated_us,
            },
            decided_us: None,
        };
        (number > 0).then_some((number, ending))
    }

    /// After a long pause, `ended_us` is the start of the next transaction, and the markers are older than the search for them.
    fn ended_before(&self, stamp_us: u64) -> bool {
        let is_long_ago = |us: u64| us.saturating_add(MAX_SKEW_US) <= stamp_us;
        self.ended_us <= stamp_us || self.decided_us.is_some_and(is_long_ago)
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
        let known = self.0.entry(number).or_default();
        // A decision that was overruled may lack participants.
        let is_same = known.committed == ending.committed;
        let participants = known.participants.take().filter(|_| is_same);
        known.participants = ending.participants.or(participants);
        known.committed = ending.committed;
        known.epoch = known.epoch.or(ending.epoch);
        known.is_native_commit =
            ending.committed && (known.is_native_commit || ending.is_native_commit);
        known.open_at_us = known.open_at_us.into_iter().chain(ending.open_at_us).min();
        known.decided_us = known.decided_us.into_iter().chain([ending.ended_us]).min();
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
        let by_marker = self
            .first_after(open.after_number, open.partition_id)
            .filter(|(one, is_next)| {
                open.after_number > 0 && *is_next && one.participants.is_some()
            });
        let by_time = || {
            let earlier = self
                .0
                .iter()
                .filter(|(_, one)| one.ended_before(open.first_us));
            let earlier = earlier.map(|(number, _)| *number);
            self.first_after(earlier.fold(open.after_number, u64::max), open.partition_id)
        };
        let candidate = by_marker.or_else(by_time);
        let Some((ending, is_next)) =
            candidate.filter(|(one, _)| one.epoch.is_none_or(|epoch| epoch == open.epoch))
        else {
            return Outcome::Unknown;
        };
        match is_next || ending.open_at_us.is_some_and(|us| us <= open.last_us) {
            true => ending.outcome(),
            false if ending.committed => Outcome::Ambiguous,
            false => Outcome::Unknown,
        }
    }

    /// The number and outcome of a piece's transaction, without a look at any clock. If it can be one of several with the same outcome,
    /// the number is the last. `has_more`: the partition may be in a later transaction than those recorded.
    pub fn recorded(
        &self,
        piece: &Piece,
        partition_id: u64,
        has_more: bool,
    ) -> Option<(u64, bool)> {
        let later = self.0.range(piece.after_number.checked_add(1)?..);
        let is_own_commit = |one: &Ending| one.is_native_commit && one.epoch == Some(piece.epoch);
        if let Some((number, _)) = later.clone().find(|(_, one)| is_own_commit(one)) {
            return Some((*number, true));
        }
        let mut found = None;
        for ((&number, one), expected) in later.zip(piece.after_number + 1..) {
            let takes_part = one
                .participants
                .as_ref()
                .map(|all| all.contains(&partition_id));
            let is_other = takes_part == Some(false) || one.is_native_commit;
            if number != expected
                || !is_other && found.is_some_and(|(_, committed)| committed != one.committed)
            {
                return None;
            }
            if piece.is_next && found.is_none() && !is_other && takes_part.is_some() {
                return Some((number, one.committed));
            }
            found = found
                .filter(|_| is_other)
                .or((!is_other).then_some((number, one.committed)));
        }
        found.filter(|_| !has_more)
    }

    /// The first transaction after `number` that may have written to the partition, and whether no number is missing before it.
    fn first_after(&self, number: u64, partition_id: u64) -> Option<(&Ending, bool)> {
        let next = number.checked_add(1)?;
        let mut later = self.0.range(next..).zip(next..=u64::MAX);
        later.find_map(|((number, one), expected)| {
            let participants = one.participants.as_ref();
            let may_have_written = participants.is_none_or(|all| all.contains(&partition_id));
            may_have_written.then_some((one, *number == expected))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{Outcome::*, *};
    use crate::transactions::{Participant, ProducerEpoch};

    /// What the coordinator's log shows of a Kafka transaction in one partition: its decision, then its completion.
    fn record(history: &mut History, number: u64, partition_id: u64, committed: bool) {
        let producer = ProducerEpoch { id: 1, epoch: 3 };
        let participant = Participant {
            topic: "t".into(),
            partition: 0,
        };
        let decided = Transaction {
            producer,
            previous: None,
            token: 0,
            timeout_ms: 1000,
            number,
            phase: Phase::Decided,
            committed,
            marker: producer,
            opened_us: number * 1000,
            opened_by: None,
            updated_us: number * 1000 + 500,
            participants: [(partition_id, participant)].into(),
        };
        let complete = Transaction {
            phase: Phase::Complete,
            participants: BTreeMap::new(),
            ..decided.clone()
        };
        for record in [decided, complete] {
            let (number, ending) = Ending::of_record(&record).unwrap();
            history.add(number, ending);
        }
    }

    #[test]
    fn participants_decide_whatever_the_clocks_say() {
        // The batches are of transaction 6. By the coordinator's clock, 5 ended at 5500 and 6 began at 6000.
        let open = |after_number, first_us| OpenBatches {
            partition_id: 1,
            epoch: 3,
            first_offset: 0,
            first_us,
            last_us: first_us,
            after_number,
        };
        for (committed, expected) in [(true, Committed), (false, Aborted)] {
            let mut history = History::default();
            record(&mut history, 5, 2, !committed);
            for after_number in [0, 4] {
                assert_eq!(history.of_batches(&open(after_number, 5400)), Unknown);
            }
            record(&mut history, 6, 1, committed);
            record(&mut history, 7, 1, !committed);
            for first_us in [0, 5400, 6100, 6600, 9000] {
                assert_eq!(
                    history.of_batches(&open(4, first_us)),
                    expected,
                    "{first_us}"
                );
            }
        }
    }

    #[test]
    fn a_transaction_before_a_long_pause_is_not_taken_for_the_open_one() {
        let mut history = History::default();
        record(&mut history, 1, 1, true);
        // The next one opens an hour later, by a clock that is 1 ms ahead of the partition's.
        let first_us = 3_600_000_000;
        history.add(1, Ending::at(true, first_us + 1000));
        let open = OpenBatches {
            partition_id: 1,
            epoch: 3,
            first_offset: 0,
            first_us,
            last_us: first_us,
            after_number: 0,
        };
        assert_eq!(history.of_batches(&open), Unknown);
    }

    #[test]
    fn the_participants_of_an_overruled_decision_are_ignored() {
        let mut history = History::default();
        record(&mut history, 5, 2, false);
        history.add(5, Ending::at(true, 5600));
        assert!(history.first_after(4, 1).is_some());
    }

    #[test]
    fn open_batches_follow_only_their_own_transaction() {
        // Written at epoch 3 between the times 100 and 110, after the marker of transaction 4.
        let open = OpenBatches {
            partition_id: 1,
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
