//! The transactional ids of one partition of `@transactions`, and the function that applies commands to them.

use super::{
    Action, AddParticipants, End, Init, Participant, ProducerEpoch, TransactionCommand,
    eviction::Evictable,
};
use crate::failure::{Failure, Reason, Subreason};
use imprint_proto::{
    batch::MAX_PRODUCER_EPOCH, envelope, envelope_enum, limits::DEFAULT_MAX_FRAME_BYTES,
};
use std::collections::{BTreeMap, BTreeSet};

/// A producer's last epoch. The one above it is left for the markers that fence it.
const LAST_EPOCH: u16 = MAX_PRODUCER_EPOCH - 1;
const MAX_PARTICIPANTS: usize = 10_000;
/// Until a command sets a limit: the size of the state up to which new ids are accepted, and up to which existing ones may grow.
const FIXED_NEW_ID_BYTES: usize = 24 << 20;
const FIXED_CEILING_BYTES: usize = 32 << 20;
/// After that, existing ids may grow the state to this size, whatever the limit for new ones.
const CEILING_BYTES: usize = 56 << 20;
// A snapshot travels in one frame, and is smaller than the size that is counted.
const _: () = assert!(CEILING_BYTES < DEFAULT_MAX_FRAME_BYTES as usize);

envelope_enum! {
    /// See the parent module.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Phase: closed {
        Empty = 0,
        Open = 1,
        Decided = 2,
        Complete = 3,
    }
}

envelope! {
    /// A transactional id and its latest transaction.
    #[derive(Debug, Clone, PartialEq)]
    pub struct Transaction: version 0, compat 0 {
        producer: ProducerEpoch,
        /// The same producer before its epoch was last raised, and whether that was by a commit. It answers retries.
        previous: Option<(ProducerEpoch, bool)>,
        /// Of the last `Init`.
        token: u64,
        timeout_ms: u32,
        number: u64,
        phase: Phase,
        /// The decision, and the identity in its markers.
        committed: bool,
        marker: ProducerEpoch,
        opened_us: u64,
        /// The coordinator's term and the Kafka connection that opened it.
        opened_by: Option<(u64, u64)>,
        updated_us: u64,
        /// By partition id.
        participants: BTreeMap<u64, Participant>,
    }
}

envelope! {
    /// The snapshot format.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct TransactionsRecord: version 2, compat 0 {
        ids: BTreeMap<String, Transaction>,
        /// `None`: no command has set a limit, and nothing is evicted.
        #[since(1)]
        max_state_bytes: Option<u64> = None,
        /// How many ids were evicted; 0 without a limit.
        #[since(1)]
        evicted: u64 = 0,
        /// An operator has truncated the log. False before logical version 9.
        #[since(2)]
        was_cut: bool = false,
    }
}

pub fn not_found(id: &str) -> Failure {
    Subreason::TransactionalIdNotFound.failure(format!("there is no transactional id {id:?}"))
}

fn out_of_order(message: impl Into<String>) -> Failure {
    Subreason::InvalidTransactionState.failure(message)
}

fn spare_producer(command: &TransactionCommand) -> Result<ProducerEpoch, Failure> {
    let spare = command
        .spare_producer_id
        .map(|id| ProducerEpoch { id, epoch: 0 });
    spare.ok_or_else(|| {
        Subreason::ConcurrentTransaction.failure("the transactional id changed during the request")
    })
}

impl Transaction {
    fn new(producer: ProducerEpoch, init: &Init) -> Self {
        Self {
            producer,
            previous: None,
            token: init.token,
            timeout_ms: init.timeout_ms,
            number: 0,
            phase: Phase::Empty,
            committed: false,
            marker: producer,
            opened_us: 0,
            opened_by: None,
            updated_us: 0,
            participants: BTreeMap::new(),
        }
    }

    /// The producer id and number in the markers that are still to be written.
    pub fn unmarked(&self) -> Option<(u64, u64)> {
        (self.phase == Phase::Decided).then_some((self.marker.id, self.number))
    }

    /// Whether it may hold back a last stable offset.
    pub fn is_unfinished(&self) -> bool {
        matches!(self.phase, Phase::Open | Phase::Decided)
    }

    fn is_evictable(&self) -> bool {
        self.number <= 1 && !self.is_unfinished()
    }

    pub fn is_at_last_epoch(&self) -> bool {
        self.producer.epoch >= LAST_EPOCH
    }

    /// Fails unless `producer` is the current one.
    pub fn check_producer(&self, producer: ProducerEpoch) -> Result<(), Failure> {
        if producer == self.producer {
            return Ok(());
        }
        if self.previous == Some((producer, false)) {
            let message = format!(
                "the transaction was aborted, on request or after its timeout of {} ms",
                self.timeout_ms
            );
            return Err(Subreason::TransactionAborted.failure(message));
        }
        let ProducerEpoch { id, epoch } = self.producer;
        let message = format!(
            "producer {} at epoch {} is fenced by producer {id} at epoch {epoch}",
            producer.id, producer.epoch
        );
        Err(Failure::new(Reason::ProducerFenced, message).with_fact("epoch", epoch))
    }

    fn decide(&mut self, committed: bool, marker: ProducerEpoch) {
        (self.phase, self.committed, self.marker) = (Phase::Decided, committed, marker);
    }

    fn complete(&mut self, marked: (u64, u64)) {
        if self.unmarked() == Some(marked) {
            self.phase = Phase::Complete;
            self.participants.clear();
        }
    }

    /// Raises the epoch, and decides the transaction if it is open.
    fn raise_epoch(
        &mut self,
        committed: bool,
        command: &TransactionCommand,
    ) -> Result<(), Failure> {
        let raised = ProducerEpoch {
            epoch: self.producer.epoch.saturating_add(1),
            ..self.producer
        };
        if self.phase == Phase::Open {
            self.decide(committed, raised);
        }
        self.previous = Some((self.producer, committed));
        self.producer = match self.is_at_last_epoch() {
            true => spare_producer(command)?,
            false => raised,
        };
        Ok(())
    }

    fn init(&mut self, init: &Init, command: &TransactionCommand) -> Result<(), Failure> {
        match init.producer {
            Some(producer) if self.previous == Some((producer, false)) => return Ok(()),
            Some(producer) => self.check_producer(producer)?,
            None if init.token != 0 && init.token == self.token => return Ok(()),
            None => {}
        }
        self.raise_epoch(false, command)?;
        if init.producer.is_none() {
            self.previous = None;
        }
        if self.phase == Phase::Complete {
            self.phase = Phase::Empty;
        }
        (self.token, self.timeout_ms) = (init.token, init.timeout_ms);
        Ok(())
    }

    fn add(&mut self, add: &AddParticipants, term: u64, stamp_us: u64) -> Result<(), Failure> {
        self.check_producer(add.producer)?;
        match self.phase {
            Phase::Open => {}
            Phase::Decided => {
                return Err(Subreason::ConcurrentTransaction
                    .failure("the previous transaction's markers are still being written"));
            }
            Phase::Empty | Phase::Complete => {
                self.number = self.number.saturating_add(1);
                (self.phase, self.opened_us) = (Phase::Open, stamp_us);
                self.opened_by = add.kafka_connection.map(|connection| (term, connection));
            }
        }
        self.participants.extend(add.participants.clone());
        match self.participants.len() {
            0..=MAX_PARTICIPANTS => Ok(()),
            count => Err(Subreason::TransactionLimit.failure(format!(
                "{count} partitions in one transaction; allowed: {MAX_PARTICIPANTS}"
            ))),
        }
    }

    fn end(&mut self, end: &End, command: &TransactionCommand) -> Result<(), Failure> {
        if self.previous == Some((end.producer, end.commit)) {
            return Ok(());
        }
        if self.previous == Some((end.producer, true)) {
            return Err(out_of_order("the transaction is already committed"));
        }
        self.check_producer(end.producer)?;
        if end.commit && self.phase != Phase::Open {
            return Err(out_of_order("no transaction is open"));
        }
        // An abort raises the epoch even if nothing is open: an Add may still be in flight.
        self.raise_epoch(end.commit, command)
    }

    /// In version 1, Kafka's End does not say which transaction it means, so a late one could end the next. One from an older connection
    /// than the one that opened the transaction is taken to be late.
    fn end_kafka(&mut self, end: &End, from: (u64, u64)) -> Result<(), Failure> {
        self.check_producer(end.producer)?;
        match self.phase {
            Phase::Open if self.opened_by > Some(from) => Err(Failure::new(
                Reason::Stale,
                "a newer connection opened the transaction",
            )),
            Phase::Open => {
                self.decide(end.commit, self.producer);
                Ok(())
            }
            Phase::Decided | Phase::Complete if self.committed == end.commit => Ok(()),
            _ => Err(out_of_order("no transaction is open")),
        }
    }

    fn abort(&mut self, number: u64, command: &TransactionCommand) -> Result<(), Failure> {
        match (self.phase, self.number == number) {
            (Phase::Open, true) => self.raise_epoch(false, command),
            (Phase::Decided | Phase::Complete, true) if !self.committed => Ok(()),
            _ => Err(out_of_order(format!(
                "transaction {number} of {:?} is not open",
                command.id
            ))),
        }
    }

    /// Its epoch and number may have been used since. So it aborts what is open, and the next `Init` gets a new producer id.
    fn fence(&mut self) {
        if self.phase == Phase::Open {
            let epoch = self.producer.epoch.saturating_add(1);
            self.decide(
                false,
                ProducerEpoch {
                    epoch,
                    ..self.producer
                },
            );
        }
        (self.producer.epoch, self.previous, self.token) = (LAST_EPOCH, None, 0);
    }

    /// An upper bound of its memory, indexes included.
    fn bytes(&self, id: &str) -> usize {
        let participants = self
            .participants
            .values()
            .map(|participant| 64 + participant.topic.len());
        384 + 4 * id.len() + participants.sum::<usize>()
    }
}

/// The replicated state, and indexes that are derived from it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct TransactionsState {
    record: TransactionsRecord,
    /// Includes a retired producer id until its markers are written.
    by_producer: BTreeMap<u64, String>,
    open: BTreeSet<String>,
    decided: BTreeSet<String>,
    evictable: Evictable,
    bytes: usize,
    evictable_bytes: usize,
}

impl TransactionsState {
    pub fn from_record(mut record: TransactionsRecord) -> Self {
        let ids = std::mem::take(&mut record.ids);
        let mut state = Self {
            record,
            ..Self::default()
        };
        for (id, transaction) in ids {
            state.insert(id, transaction);
        }
        state
    }

    pub fn record(&self) -> &TransactionsRecord {
        &self.record
    }

    pub fn get(&self, id: &str) -> Option<&Transaction> {
        self.record.ids.get(id)
    }

    pub fn id_of_producer(&self, producer_id: u64) -> Option<String> {
        self.by_producer.get(&producer_id).cloned()
    }

    pub fn of_producer(&self, producer_id: u64) -> Option<&Transaction> {
        self.get(self.by_producer.get(&producer_id)?)
    }

    /// Whether a producer will get no further marker, since it is unknown or was fenced after a cut.
    pub fn has_lost(&self, producer_id: u64) -> bool {
        self.of_producer(producer_id).is_none_or(|known| {
            known.is_at_last_epoch() && known.previous.is_none() && !known.is_unfinished()
        })
    }

    pub fn open(&self) -> impl Iterator<Item = (&String, &Transaction)> {
        self.open
            .iter()
            .filter_map(|id| self.record.ids.get_key_value(id))
    }

    pub fn decided(&self) -> impl Iterator<Item = (&String, &Transaction)> {
        self.decided
            .iter()
            .filter_map(|id| self.record.ids.get_key_value(id))
    }

    /// The size of the ids that cannot be evicted for a new one.
    pub fn retained_bytes(&self) -> usize {
        self.usage(self.record.max_state_bytes).0
    }

    /// The limit on [`Self::retained_bytes`] for new ids.
    pub fn new_id_limit(&self) -> usize {
        self.usage(self.record.max_state_bytes).1
    }

    fn usage(&self, max_state_bytes: Option<u64>) -> (usize, usize) {
        match max_state_bytes {
            Some(max) => (
                self.bytes - self.evictable_bytes,
                max.min(CEILING_BYTES as u64) as usize,
            ),
            None => (self.bytes, FIXED_NEW_ID_BYTES),
        }
    }

    /// Applies a command and returns the id's producer. Deterministic.
    pub fn apply(
        &mut self,
        command: &TransactionCommand,
        stamp_us: u64,
    ) -> Result<ProducerEpoch, Failure> {
        if matches!(command.action, Action::Fence(_)) {
            let mut record = std::mem::take(&mut self.record);
            record.ids.values_mut().for_each(Transaction::fence);
            *self = Self::from_record(TransactionsRecord {
                was_cut: true,
                ..record
            });
            return Ok(ProducerEpoch::default());
        }
        let mut next = self.successor(command, stamp_us)?;
        let (id, producer) = (&command.id, next.producer);
        let max_state_bytes = command.max_state_bytes.or(self.record.max_state_bytes);
        let known_bytes = self.get(id).map(|known| known.bytes(id));
        let (others, limit) = match (known_bytes, max_state_bytes) {
            (Some(known), Some(_)) => (self.bytes - known, CEILING_BYTES),
            (Some(known), None) => (self.bytes - known, FIXED_CEILING_BYTES),
            (None, _) => self.usage(max_state_bytes),
        };
        if others + next.bytes(id) > limit {
            let message = format!(
                "the partition of @transactions for {id:?} has reached {limit} bytes: reuse transactional ids, or raise transactions.max_state_bytes"
            );
            return Err(Subreason::TransactionLimit.failure(message));
        }
        self.record.max_state_bytes = max_state_bytes;
        match known_bytes {
            Some(_) => self.remove(id),
            None => self.evict_for(next.bytes(id)),
        }
        if !matches!(command.action, Action::Expire(_)) {
            next.updated_us = stamp_us;
            self.insert(id.clone(), next);
        }
        Ok(producer)
    }

    fn evict_for(&mut self, bytes: usize) {
        while self.bytes + bytes > self.new_id_limit()
            && let Some(id) = self.evictable.first().map(str::to_owned)
        {
            self.remove(&id);
            self.record.evicted += 1;
        }
    }

    /// Works on a copy, so that a refusal changes nothing.
    fn successor(
        &self,
        command: &TransactionCommand,
        stamp_us: u64,
    ) -> Result<Transaction, Failure> {
        let mut next = match (self.get(&command.id), &command.action) {
            (Some(known), _) => known.clone(),
            (None, Action::Init(init)) => {
                return Ok(Transaction::new(spare_producer(command)?, init));
            }
            (None, _) => return Err(not_found(&command.id)),
        };
        if let Some(marked) = command.marked {
            next.complete(marked);
        }
        match &command.action {
            Action::Init(init) => next.init(init, command)?,
            Action::Add(add) => next.add(add, command.term, stamp_us)?,
            Action::End(end) => match end.kafka_connection {
                Some(connection) => next.end_kafka(end, (command.term, connection))?,
                None => next.end(end, command)?,
            },
            Action::Abort(abort) => next.abort(abort.number, command)?,
            Action::Complete(complete) => next.complete((complete.producer_id, complete.number)),
            Action::Fence(_) => {}
            Action::Expire(expire)
                if expire.updated_us == next.updated_us && !next.is_unfinished() => {}
            Action::Expire(_) => {
                return Err(Failure::new(
                    Reason::Stale,
                    "the transactional id is in use again",
                ));
            }
        }
        Ok(next)
    }

    fn insert(&mut self, id: String, transaction: Transaction) {
        self.bytes += transaction.bytes(&id);
        if transaction.is_evictable() {
            self.evictable_bytes += transaction.bytes(&id);
            self.evictable.insert(&id, transaction.updated_us);
        }
        self.by_producer.insert(transaction.producer.id, id.clone());
        if transaction.phase == Phase::Open {
            self.open.insert(id.clone());
        } else if transaction.phase == Phase::Decided {
            self.by_producer.insert(transaction.marker.id, id.clone());
            self.decided.insert(id.clone());
        }
        self.record.ids.insert(id, transaction);
    }

    fn remove(&mut self, id: &str) {
        if let Some(known) = self.record.ids.remove(id) {
            self.bytes -= known.bytes(id);
            if known.is_evictable() {
                self.evictable_bytes -= known.bytes(id);
                self.evictable.remove(id, known.updated_us);
            }
            self.by_producer.remove(&known.producer.id);
            self.by_producer.remove(&known.marker.id);
            self.open.remove(id);
            self.decided.remove(id);
        }
    }
}
