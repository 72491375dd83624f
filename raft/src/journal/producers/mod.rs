//! The producer table, for idempotent produce: it lets the log store a batch once, however often it is sent.
//!
//! The table is a function of the log, so every replica has the same one and a new leader need not build it. It has two parts:
//! the state from committed entries, which is final, and the batches after them, which a truncation may remove. A leader checks
//! a batch against both.
//!
//! # The sequence check
//!
//! The first row that matches decides:
//!
//! | the batch | is |
//! |---|---|
//! | of an unknown producer | new at sequence 0, or if it may start anywhere; else refused: a sequence gap |
//! | of a lower epoch | refused: the producer is fenced |
//! | of a higher epoch, or the first after a marker raised the epoch | new at sequence 0, else refused: a sequence gap |
//! | of the sequence range of a remembered one | a duplicate if its checksum is equal, else refused |
//! | next in sequence | new |
//! | further ahead | refused: a sequence gap |
//! | before all remembered ones | a duplicate without offsets if the table can prove that, else of unknown outcome |
//! | across remembered ones | refused: its sequences were used for other messages |
//!
//! Kafka's clients restart their sequences without a new epoch, and rely on the broker's refusal. So a Kafka batch before all
//! remembered ones is refused. Some also give a retry new timestamps, so among the last five batches an equal range is enough.
//!
//! Why can't an unknown producer start anywhere? With several batches in flight, the first may fail and the second arrive. Were
//! that accepted, the first could never be stored. A native producer waits for its first acknowledgement, so it may start
//! anywhere if it may have been evicted: its id is not above all evicted ones, or the table was lost with the log's beginning. For
//! a Kafka producer the listener decides, with [`AdmittedBatch::starting_anywhere`].
//!
//! # What bounds it?
//!
//! Each producer is remembered with its last `REMEMBERED_BATCHES` batches. One that wrote nothing for `PRODUCER_EXPIRY_US` expires,
//! and above the `limit` those that have been idle longest are evicted early. Time is measured by batch timestamps, and
//! advances by at most an hour from one batch to the next, so a clock that jumps by years expires no producer.
//!
//! A producer with an open transaction is never forgotten; `transactions` has the further rules. `forget` ends a restore.
//!
//! The table does no I/O; `persist` saves and restores it. It must not know openraft.

mod forget;
mod limit;
mod persist;
pub(crate) mod record;
mod table;
pub(crate) mod transactions;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, ProducerStamp, StampedBatch};

pub(crate) use forget::forget_entry;
pub(super) use persist::PersistState;
pub use persist::SpareTables;
pub(crate) use persist::{FILE_NAME, OUTDATED_FILE, RECENT_FILE, mark_outdated};
pub use table::{ProducerRefusal, StoredBefore};

use super::{ControlKind, LogPos, VoidOutcome};
use crate::planted::Bug;
use limit::ProducerLimit;
use table::{CommittedProducers, ProducedBatch, Producer};

/// The result of the sequence check on an idempotent producer's batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judgement {
    /// The batch is next in sequence, and may be appended.
    New,
    /// The batch is a duplicate of one stored at this offset.
    Repeat(StoredBefore),
    /// The batch must not be appended.
    Refused(ProducerRefusal),
}

/// One partition's producer state: each idempotent producer's epoch, recent batches and open transaction.
#[derive(Debug, Default)]
pub struct ProducerTable {
    committed: CommittedProducers,
    /// The producers' uncommitted batches with their Raft indexes, in order.
    uncommitted_batches: VecDeque<(u64, ProducedBatch)>,
    /// By producer id, the state after those uncommitted batches.
    uncommitted_producers: BTreeMap<u64, UncommittedProducer>,
    /// The limit entries that are not committed, with their indexes.
    uncommitted_limits: VecDeque<(u64, ProducerLimit)>,
    /// The indexes of the forget entries that are not committed.
    uncommitted_forgets: VecDeque<u64>,
    /// Producers evicted before they expired, since the journal was opened.
    eviction_count: u64,
}

#[derive(Debug)]
struct UncommittedProducer {
    producer: Producer,
    uncommitted_batch_count: usize,
}

impl ProducerTable {
    pub fn is_empty(&self) -> bool {
        self.committed.is_empty() && self.uncommitted_batches.is_empty()
    }

    /// Whether there is anything to save. The offsets of markers can outlast all producers.
    fn has_state(&self) -> bool {
        !self.is_empty() || self.committed.last_marker_end_offset > 0
    }

    /// The number of producers with a committed batch.
    pub fn len(&self) -> usize {
        self.committed.len()
    }

    /// The state from committed entries only.
    fn committed(&self) -> &CommittedProducers {
        &self.committed
    }

    /// Records an appended batch, if it is from an idempotent producer.
    pub fn record(&mut self, index: u64, batch: &StampedBatch) {
        // A stand-in has the place of a committed batch.
        if batch.casts_doubt() {
            self.committed.doubted_below = self.committed.doubted_below.max(batch.base_offset());
        }
        if let Some(sent) = ProducedBatch::of(batch) {
            self.push_uncommitted(index, sent);
        }
    }

    /// Notes a control entry that was appended, if it is a limit or forget entry.
    pub fn record_control(&mut self, index: u64, kind: &ControlKind) {
        self.record_forget(index, kind);
        if let Some(limit) = ProducerLimit::of_entry(kind).filter(|_| !self.committed.covers(index))
        {
            self.uncommitted_limits.push_back((index, limit));
        }
    }

    /// The body of the void entry that sets the maximum number of producers to `wanted`, if one must precede the next batch.
    fn limit_entry(&self, wanted: NonZeroU32) -> Option<Bytes> {
        let newest = self.uncommitted_limits.back().map(|(_, limit)| *limit);
        let limit = newest.unwrap_or(self.committed.limit());
        limit.entry_for(wanted, self.len() + self.uncommitted_producers.len())
    }

    fn push_uncommitted(&mut self, index: u64, sent: ProducedBatch) {
        // The table was loaded from a file or snapshot that already covers this entry.
        if self.committed.covers(index) {
            return;
        }
        self.apply_uncommitted(&sent);
        self.uncommitted_batches.push_back((index, sent));
    }

    fn apply_uncommitted(&mut self, sent: &ProducedBatch) {
        let committed = match self.uncommitted_producers.contains_key(&sent.producer_id) {
            true => None,
            false => self.remembered().get(sent.producer_id).cloned(),
        };
        let ahead = self.uncommitted_producers.entry(sent.producer_id);
        let ahead = ahead.or_insert_with(|| UncommittedProducer {
            producer: committed.unwrap_or_default(),
            uncommitted_batch_count: 0,
        });
        ahead.producer.apply_batch(sent);
        ahead.uncommitted_batch_count += 1;
    }

    /// Applies the entries up to `upto` to the committed state.
    pub fn commit(&mut self, upto: LogPos) {
        while let Some(&at) = self
            .uncommitted_forgets
            .front()
            .filter(|at| **at <= upto.index)
        {
            self.commit_limits_and_batches(at);
            self.uncommitted_forgets.pop_front();
            self.committed.forget_producers();
        }
        self.commit_limits_and_batches(upto.index);
        self.committed.advance_to(upto);
    }

    fn commit_limits_and_batches(&mut self, upto: u64) {
        while let Some((at, limit)) = self.uncommitted_limits.pop_front_if(|(at, _)| *at <= upto) {
            self.commit_batches(at);
            self.eviction_count += self.committed.set_limit(limit);
        }
        self.commit_batches(upto);
    }

    fn commit_batches(&mut self, upto: u64) {
        while let Some((index, sent)) = self
            .uncommitted_batches
            .pop_front_if(|(index, _)| *index <= upto)
        {
            self.eviction_count += self.committed.apply(&sent);
            if !self.is_forgotten(index)
                && let Some(ahead) = self.uncommitted_producers.get_mut(&sent.producer_id)
            {
                ahead.uncommitted_batch_count -= 1;
                if ahead.uncommitted_batch_count == 0 {
                    self.uncommitted_producers.remove(&sent.producer_id);
                }
            }
        }
    }

    /// Drops the uncommitted entries at and after `from_index`.
    pub fn truncate(&mut self, from_index: u64) {
        self.uncommitted_limits
            .retain(|(index, _)| *index < from_index);
        let kept = self
            .uncommitted_batches
            .partition_point(|(index, _)| *index < from_index);
        let undoes_forget = self.uncommitted_forgets.back() >= Some(&from_index);
        if kept < self.uncommitted_batches.len() || undoes_forget {
            self.uncommitted_forgets.retain(|index| *index < from_index);
            self.uncommitted_batches.truncate(kept);
            self.rebuild_uncommitted();
        }
    }

    /// Replaces the committed state with one from a file or snapshot, unless that is older. One at the same entry wins: Raft
    /// may purge up to a snapshot before it installs it, which advances this table past entries that the log never had.
    fn replace_committed_unless_older(&mut self, committed: CommittedProducers) {
        if committed.last_applied() < self.committed.last_applied() {
            return;
        }
        self.committed = committed;
        let covered = |(index, _): &(u64, ProducedBatch)| self.committed.covers(*index);
        let known = self.uncommitted_batches.partition_point(covered);
        self.uncommitted_batches.drain(..known);
        self.uncommitted_limits
            .retain(|(index, _)| !self.committed.covers(*index));
        self.uncommitted_forgets
            .retain(|index| !self.committed.covers(*index));
        self.rebuild_uncommitted();
    }

    fn rebuild_uncommitted(&mut self) {
        self.uncommitted_producers.clear();
        let rest = std::mem::take(&mut self.uncommitted_batches);
        for (index, sent) in &rest {
            if !self.is_forgotten(*index) {
                self.apply_uncommitted(sent);
            }
        }
        self.uncommitted_batches = rest;
    }

    /// Runs the sequence check, counting uncommitted batches. `None` if the batch is too old to tell whether it was stored.
    pub fn judge(&self, stamp: ProducerStamp, batch: &AdmittedBatch) -> Option<Judgement> {
        if let Some(known) = self.latest_state_of(stamp.producer_id) {
            return self.check_known_producer_sequence(known, stamp, batch, 0);
        }
        let is_native =
            !batch.matches_by_sequence() || Bug::ForgottenProducerStartsAnywhere.is_planted();
        let may_start = stamp.first_sequence == 0
            || batch.may_start_anywhere()
            || is_native && self.may_have_removed_producer(stamp.producer_id);
        Some(match may_start {
            true => Judgement::New,
            false => Judgement::Refused(ProducerRefusal::Gap { expected: 0 }),
        })
    }

    /// [`ProducerTable::judge`] for the append: a batch that is not new gets the outcome of its void entry.
    pub(in crate::journal) fn check_sequence(
        &self,
        stamp: ProducerStamp,
        batch: &AdmittedBatch,
    ) -> Result<(), VoidOutcome> {
        match self.judge(stamp, batch) {
            Some(Judgement::New) => Ok(()),
            Some(Judgement::Repeat(stored)) => Err(VoidOutcome::Repeat(stored)),
            Some(Judgement::Refused(why)) => Err(VoidOutcome::Producer(why)),
            None => Err(VoidOutcome::SEQUENCE_TOO_OLD),
        }
    }

    fn check_known_producer_sequence(
        &self,
        known: &Producer,
        stamp: ProducerStamp,
        batch: &AdmittedBatch,
        unseen: usize,
    ) -> Option<Judgement> {
        let judgement = known.check_sequence(stamp, batch, unseen);
        let was_evicted = self.may_have_removed_producer(stamp.producer_id);
        if judgement != Judgement::Refused(ProducerRefusal::Forgotten)
            || Bug::OldSequenceIsDuplicate.is_planted()
            || Bug::ForgottenProducerStartsAnywhere.is_planted() && was_evicted
        {
            return Some(judgement);
        }
        if batch.matches_by_sequence() {
            return Some(Judgement::Refused(ProducerRefusal::Reused));
        }
        // Clients take this refusal for success. A native producer that was never evicted began at 0 and left no gap, so every
        // sequence below the remembered ones is stored.
        let oldest = known.batches.front()?.first_sequence;
        (!was_evicted && stamp.first_sequence < oldest).then_some(judgement)
    }

    fn may_have_removed_producer(&self, producer_id: u64) -> bool {
        producer_id < self.remembered().removed_id_upper_bound
    }

    /// Whether the producer is known at the log's end.
    pub fn knows(&self, producer_id: u64) -> bool {
        self.latest_state_of(producer_id).is_some()
    }

    /// Records that entries were skipped, so that any unknown producer may have written here.
    fn assume_all_evicted(&mut self) {
        self.committed.removed_id_upper_bound = u64::MAX;
        self.committed.drop_open_transactions();
    }

    /// Runs the sequence check against committed batches only. Returns a result only if no later append can change it.
    pub fn judge_by_committed(
        &self,
        stamp: ProducerStamp,
        batch: &AdmittedBatch,
    ) -> Option<Judgement> {
        let known = self.remembered().get(stamp.producer_id)?;
        let ahead = self.uncommitted_producers.get(&stamp.producer_id);
        match self.check_known_producer_sequence(
            known,
            stamp,
            batch,
            ahead.map_or(0, |ahead| ahead.uncommitted_batch_count),
        )? {
            // The batches that fill a gap may be in flight.
            Judgement::New | Judgement::Refused(ProducerRefusal::Gap { .. }) => None,
            certain => Some(certain),
        }
    }
}
