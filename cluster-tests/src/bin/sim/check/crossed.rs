//! What the clients of `--crossed` were told, and what an operator was told before giving up. Nothing else may change (I53, I54).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Invariant::{FreshIds, OnlyAnnounced};
use super::Partition;
use super::content::Content;
use super::transactions::{Ledger as Transactions, TransactionId};
use crate::history::{note, require};
use crate::world::{Millis, now};

/// A message's index, with which its body starts.
pub type Id = usize;

struct Message {
    partition: u64,
    /// With the id of its producer.
    transaction: Option<(TransactionId, u64)>,
    /// Whether compaction may remove it without a later message.
    is_removable: bool,
    key: Option<Vec<u8>>,
    sent_at: Millis,
    is_acknowledged: bool,
    offset: Option<u64>,
    /// Its coordinator has lost entries while it had no marker.
    may_abort: bool,
}

#[derive(Clone)]
pub struct Log {
    pub partition: Partition,
    pub is_compacted: bool,
    pub retention: Option<Millis>,
    /// It was created during the run, so a cut of the controller's log may take it.
    pub is_passing: bool,
    pub may_be_gone: bool,
    pub is_deleted: bool,
}

#[derive(Default)]
pub struct Ledger {
    /// By partition id.
    pub logs: BTreeMap<u64, Log>,
    pub outcomes: Transactions,
    /// A reply that was asked for before the last one says nothing about the present.
    pub give_ups: usize,
    /// What the queue and the consumer group have delivered.
    pub queued: BTreeSet<Id>,
    pub consumed: BTreeSet<Id>,
    /// These hold until their internal topic is cut.
    pub accepted: BTreeSet<Id>,
    pub committed_offset: u64,
    /// The ids of the schemas that must resolve, in the order of their registration.
    pub kept_schemas: Vec<u32>,
    schemas: BTreeMap<u32, String>,
    messages: Vec<Message>,
    /// By partition id.
    gaps: Vec<(u64, Range<u64>)>,
    /// By partition id and producer id, the offsets that were aborted for lack of an outcome.
    aborted: Vec<((u64, u64), Range<u64>)>,
}

pub fn id_of(body: &[u8]) -> Id {
    Id::from_le_bytes(*body.first_chunk().expect("a body starts with its id"))
}

impl Ledger {
    pub fn add_log(&mut self, log: Log) {
        let (new, id) = (log.partition.clone(), log.partition.id);
        note!("{new} is Raft group {id}");
        if let Some(old) = self.logs.insert(id, log) {
            require!(
                FreshIds,
                old.partition.topic == new.topic,
                "{new} has the id of {}",
                old.partition
            );
        }
    }

    pub fn add_schema(&mut self, id: u32, text: &str) {
        let known = self.schemas.entry(id).or_insert_with(|| text.to_owned());
        require!(
            FreshIds,
            known == text,
            "schema {id} is {known}, and also {text}"
        );
    }

    pub fn partitions(&self, is_wanted: impl Fn(&Log) -> bool) -> Vec<Partition> {
        let logs = self.logs.values().filter(|log| is_wanted(log));
        logs.map(|log| log.partition.clone()).collect()
    }

    /// A new message and its body.
    pub fn message(
        &mut self,
        partition: &Partition,
        transaction: Option<(TransactionId, u64)>,
        padding: usize,
    ) -> (Id, Vec<u8>) {
        let id = self.messages.len();
        let body = [&id.to_le_bytes()[..], &vec![1; padding]].concat();
        let content = Content::keyed(&body);
        self.messages.push(Message {
            partition: partition.id,
            transaction,
            is_removable: content.key.is_none() || content.value.is_none(),
            key: content.key,
            sent_at: now(),
            is_acknowledged: false,
            offset: None,
            may_abort: false,
        });
        (id, body)
    }

    pub fn acknowledged(&mut self, id: Id, offset: Option<u64>) {
        self.messages[id].is_acknowledged = true;
        if let Some(offset) = offset {
            self.stored(id, offset);
        }
    }

    /// A retry may store a message again whose first copy is lost.
    fn stored(&mut self, id: Id, offset: u64) {
        let Message {
            partition,
            offset: known,
            ..
        } = self.messages[id];
        match known.filter(|known| *known != offset && !self.is_lost(partition, *known)) {
            Some(known) => require!(
                OnlyAnnounced,
                self.is_lost(partition, offset),
                "message {id} is at offsets {known} and {offset}"
            ),
            None => self.messages[id].offset = Some(offset),
        }
    }

    pub fn highest_acknowledged(&self, partition: &Partition) -> Option<u64> {
        let own = self
            .messages
            .iter()
            .filter(|it| it.partition == partition.id && it.is_acknowledged);
        own.filter_map(|it| it.offset).max()
    }

    pub fn announce_gap(&mut self, partition: u64, offsets: Range<u64>) {
        note!("Raft group {partition} loses offsets {offsets:?}");
        self.gaps.push((partition, offsets));
    }

    pub fn announce_abort(&mut self, partition: u64, producer: u64, offsets: Range<u64>) {
        self.aborted.push(((partition, producer), offsets));
    }

    /// The producer's messages from `offset` on, and those in flight, have no marker in the partition.
    pub fn announce_orphan(&mut self, partition: u64, producer: u64, offset: u64) {
        let is_own = |it: &&mut Message| {
            it.partition == partition && it.transaction.is_some_and(|(_, of)| of == producer)
        };
        for message in self.messages.iter_mut().filter(is_own) {
            message.may_abort |= message.offset.is_none_or(|own| own >= offset);
        }
    }

    fn is_lost(&self, partition: u64, offset: u64) -> bool {
        self.gaps
            .iter()
            .any(|(of, gap)| *of == partition && gap.contains(&offset))
    }

    fn is_aborted_by_gap(&self, message: &Message) -> bool {
        let own = message.transaction.zip(message.offset);
        own.is_some_and(|((_, producer), offset)| {
            let mut aborted = self.aborted.iter();
            aborted.any(|(of, offsets)| {
                *of == (message.partition, producer) && offsets.contains(&offset)
            })
        })
    }

    pub fn was_aborted_by_gap(&self, id: Id) -> bool {
        self.is_aborted_by_gap(&self.messages[id])
    }

    /// The witness shows a message, which it may have got before a give-up.
    pub fn delivered(&mut self, id: Id, witness: &str) {
        if let Some((transaction, _)) = self.messages[id].transaction {
            self.outcomes
                .ended(transaction, true, &format!("{witness}, with message {id},"));
        }
    }

    /// A committed read shows or hides a message.
    pub fn read(
        &mut self,
        partition: &Partition,
        (offset, id, is_shown): (u64, Id, bool),
        witness: &str,
    ) {
        let witness = format!("{witness} at {partition}:{offset}");
        require!(
            FreshIds,
            self.messages[id].partition == partition.id,
            "{witness} has another partition's message"
        );
        require!(
            OnlyAnnounced,
            !self.is_lost(partition.id, offset),
            "{witness} has a message in a gap"
        );
        self.stored(id, offset);
        let message = &self.messages[id];
        match message.transaction {
            _ if self.is_aborted_by_gap(message) => require!(
                OnlyAnnounced,
                !is_shown,
                "{witness} shows what a gap has aborted"
            ),
            Some(_) if message.may_abort && !is_shown => {}
            Some((transaction, _)) => self.outcomes.ended(transaction, is_shown, &witness),
            None => require!(
                OnlyAnnounced,
                is_shown,
                "{witness} hides a message without a transaction"
            ),
        }
    }

    /// The messages of a partition that a committed reader must get now.
    pub fn due(&self, partition: &Partition) -> BTreeSet<Id> {
        let log = &self.logs[&partition.id];
        let own = || {
            self.messages
                .iter()
                .enumerate()
                .filter(|(_, it)| it.partition == partition.id)
        };
        let has_gap = self.gaps.iter().any(|(of, _)| *of == partition.id);
        let may_count = |it: &Message| {
            it.transaction
                .is_none_or(|(id, _)| self.outcomes.may_have_committed(id))
        };
        // A later one can be gone before any reader has told its offset.
        let is_superseded = |id: Id, old: &Message| {
            let is_later = |new: &Message| new.offset.is_none() || new.offset > old.offset;
            own().any(|(other, new)| {
                other != id
                    && new.key == old.key
                    && may_count(new)
                    && is_later(new)
                    && !self.is_aborted_by_gap(new)
            })
        };
        let is_due = |(id, it): &(Id, &Message)| {
            let is_committed = it
                .transaction
                .is_none_or(|(id, _)| self.outcomes.has_committed(id));
            let is_kept = it.offset.map_or(it.is_acknowledged && !has_gap, |offset| {
                !self.is_lost(partition.id, offset)
            });
            let has_expired = log.retention.is_some_and(|time| it.sent_at + time <= now());
            is_committed
                && is_kept
                && !(has_expired || it.may_abort || self.is_aborted_by_gap(it))
                && !(log.is_compacted && (it.is_removable || is_superseded(*id, it)))
        };
        own().filter(is_due).map(|(id, _)| id).collect()
    }

    /// One of the messages that were due `before`, still are, and are not among those `found`.
    pub fn missing(
        &self,
        partition: &Partition,
        before: &BTreeSet<Id>,
        found: &BTreeSet<Id>,
    ) -> Option<String> {
        let due = self.due(partition);
        let id = before.difference(found).find(|id| due.contains(id))?;
        Some(format!(
            "message {id} at {partition}:{:?}",
            self.messages[*id].offset
        ))
    }
}
