//! The model of the work queue (I23 to I25, I40 to I42). It joins the workers' [`Deliveries`] to the committed logs.

pub mod order;

use std::collections::BTreeMap;

use imprint_client::{Record, v1};
use imprint_cluster_tests::deliveries::{
    AckId, Action, Answer, DeadLetter, Deliveries, Delivery, Totals, Violation,
};

use super::Invariant::{
    KeyOrder, QueueDeliveries, QueueLocks, QueueOutcomes, QueueTiming, QueueTrims,
};
use super::quorums::Need;
use super::{Model, Partition};
use crate::history::{note, require, violated};
use crate::world::{EPOCH_US, Millis, World, now};

pub const GROUP: &str = "workers";
/// A client's clock stands still during a step, and a node's timers are as coarse.
const LOCK_SLACK: Millis = 20;
/// The pause of a parked message, which outlasts the run.
const PARK_MS: u32 = 3_600_000;

/// The settings of a seed's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    pub lock: Millis,
    /// Then a failover may end locks and pauses early.
    pub has_wrong_clock: bool,
    pub delivery_limit: u32,
    pub max_in_flight: u32,
    /// The dead-letter topic is created this long after the workload begins. `None`: before.
    pub dead_letters_after: Option<Millis>,
    pub backoff: &'static [u32],
    pub delay: Millis,
    /// One message is released for longer than the run, and must hold up no other, except those of its key in an ordered queue.
    pub parks: bool,
    /// It has no dead-letter topic, and workers reject nothing. The audit retries what it has kept.
    pub keeps: bool,
    pub order: Option<order::Order>,
}

impl Settings {
    pub fn keeping(self) -> Self {
        Self {
            keeps: true,
            dead_letters_after: None,
            parks: false,
            ..self
        }
    }
}

/// A message's key and payload.
pub type KeyValue<'a> = (Option<&'a [u8]>, &'a [u8]);

struct Source {
    deliveries: Deliveries,
    /// The highest start offset that the queue has reported.
    start: u64,
    /// The queue has passed over the offsets below it.
    reset_to: u64,
    /// So the queue is open.
    has_delivered: bool,
    /// A lost reply may have had the messages that were stored before this time.
    hidden_until: Millis,
}

#[derive(Default)]
pub struct Queue {
    /// By partition id.
    sources: BTreeMap<u64, Source>,
    settings: Option<Settings>,
    /// The partition id and offset of the message that a worker has tried to park.
    parked: Option<(u64, u64)>,
    /// The highest term of the coordinator's Raft group, and whether that has a leader.
    coordinator: Option<(u64, bool)>,
    /// Workers are to ask for nothing, so that the queue can be reset.
    pub is_paused: bool,
    /// Its kept messages were retried, and workers now accept everything.
    pub was_retried: bool,
    /// Calls that began earlier are not judged.
    known_since: Millis,
}

fn check(partition: &Partition, result: Result<(), Violation>) {
    use Violation::*;
    let Err(violation) = result else { return };
    let invariant = match violation {
        DeliveredAgain(..) | DeliveryCount(..) => QueueDeliveries,
        DeliveredWhileLocked(..) | ConfirmedUnheld(..) | HolderRefused(..) => QueueLocks,
        DeliveredEarly(..) => QueueTiming,
        OutOfOrder(..) => KeyOrder,
        Lost(_)
        | RejectedWithoutDeadLetter(_)
        | FalseDeadLetter(_)
        | DeadLetterWithoutCopy(_)
        | Total(..) => QueueOutcomes,
    };
    violated!(invariant, "{partition}: {violation}")
}

/// An acknowledgement in flight. Its outcome is unknown until it is answered.
pub struct Pending {
    partition: Partition,
    id: AckId,
    began_at: Millis,
    what: String,
}

impl Queue {
    fn source(&mut self, partition: &Partition) -> &mut Source {
        let source = self.sources.get_mut(&partition.id);
        source.expect("the queue takes from all partitions")
    }

    /// A coordinator reads its wall clock only once, so a wrong one matters only after a failover. Call this after each step.
    pub fn follow_coordinator(&mut self, world: &World) {
        if !self
            .settings
            .is_some_and(|settings| settings.has_wrong_clock)
        {
            return;
        }
        let need = Need::Partition {
            topic: "@queues",
            key: GROUP,
        };
        let terms = world.started().filter_map(|(_, node)| {
            let replica = node
                .groups
                .get(need.partition_in(&node.core.controller())?.0)?;
            Some((replica.epoch(), replica.is_leader()))
        });
        let coordinator = terms.max();
        if std::mem::replace(&mut self.coordinator, coordinator) != coordinator {
            for source in self.sources.values_mut() {
                source.deliveries.clock_may_jump(now());
            }
        }
    }

    pub fn has_backoff(&self) -> bool {
        self.settings
            .is_some_and(|settings| !settings.backoff.is_empty())
    }

    pub fn keeps(&self) -> bool {
        self.settings.is_some_and(|settings| settings.keeps)
    }

    /// Call it before the kept messages are retried, while there is no backlog. The start offsets then fall.
    pub fn retrying(&mut self) {
        self.was_retried = true;
        for source in self.sources.values_mut() {
            source.deliveries.retrying();
            (source.start, source.hidden_until) = (source.reset_to, Millis::MAX);
        }
    }

    /// The pause with which to release this message, if it is the one to park.
    pub fn park(&mut self, partition: &Partition, offset: u64) -> Option<u32> {
        (self.settings?.parks && self.parked.is_none()).then(|| {
            note!("{partition} parks {offset}");
            self.parked = Some((partition.id, offset));
            PARK_MS
        })
    }

    pub fn may_leave(&mut self, member: &str) {
        for source in self.sources.values_mut() {
            source.deliveries.may_leave(member);
        }
    }

    pub fn acknowledging(
        &mut self,
        member: &str,
        partition: &Partition,
        offsets: &[u64],
        action: Action,
    ) -> Pending {
        let what = format!("{member} {partition} {action:?} {offsets:?}");
        note!("{what}");
        let deliveries = &mut self.source(partition).deliveries;
        Pending {
            partition: partition.clone(),
            id: deliveries.acknowledging(member, offsets, action, now()),
            began_at: now(),
            what,
        }
    }

    pub fn answered(&mut self, ack: Pending, answer: Answer) {
        note!("{}: {answer:?}", ack.what);
        if ack.began_at < self.known_since {
            return;
        }
        let deliveries = &mut self.source(&ack.partition).deliveries;
        check(&ack.partition, deliveries.answered(ack.id, answer, now()));
    }
}

impl Model {
    pub fn add_queue(&mut self, settings: Settings) {
        let (lock, pauses) = (settings.lock - LOCK_SLACK, settings.backoff.iter());
        let backoff = Vec::from_iter(pauses.map(|pause| Millis::from(*pause) - LOCK_SLACK));
        self.queue.settings = Some(settings);
        let source = || Source {
            deliveries: Deliveries::new(lock, settings.delivery_limit)
                .with_backoff(backoff.clone()),
            start: 0,
            reset_to: 0,
            has_delivered: false,
            hidden_until: 0,
        };
        self.queue.sources = self.logs.keys().map(|id| (*id, source())).collect();
    }

    /// Returns false if the delivery has overlapped a reset. The worker must then not acknowledge it.
    pub fn queue_delivered(
        &mut self,
        partition: &Partition,
        offset: u64,
        content: KeyValue<'_>,
        delivery: Delivery,
    ) -> bool {
        let Delivery { member, count, .. } = &delivery;
        note!("{member} {partition} receives {offset}, delivery {count}");
        let delay = self.queue.settings.map_or(0, |settings| settings.delay);
        let log = self.log(partition);
        log.claim_readable(offset + 1, QueueDeliveries, member);
        require!(
            QueueDeliveries,
            log.committed_message(offset) == Some(content),
            "{partition}: {member} receives offset {offset}, which is aborted, a marker or another message"
        );
        let due =
            (log.batch_at(offset).base_timestamp() + delay * 1000).saturating_sub(EPOCH_US) / 1000;
        require!(
            QueueTiming,
            delay == 0 || due <= now() + LOCK_SLACK,
            "{partition}: {member} receives offset {offset}, which is delayed until {due} ms"
        );
        if delivery.asked_at < self.queue.known_since {
            self.queue.may_leave(member);
            return false;
        }
        if self.queue.is_ordered() {
            self.ordered_delivery(partition, offset, *count);
        }
        let deliveries = &mut self.queue.source(partition).deliveries;
        check(partition, deliveries.delivered(offset, delivery));
        true
    }

    /// One client describes the queue, one call at a time. Returns whether the partition has no backlog but a parked message,
    /// and those that it blocks.
    pub fn queue_described(&mut self, described: &v1::QueuePartition) -> bool {
        let log = self.log_named(&described.topic, described.partition);
        let (partition, start) = (log.partition.clone(), described.start_offset.unwrap_or(0));
        log.claim_committed(start, QueueOutcomes);
        let is_parked = self.queue.parked == Some((partition.id, start))
            && described.next_due_ms() > Millis::from(PARK_MS / 2);
        let stuck = match is_parked {
            true => 1 + self.behind_parked(&partition, start).len() as u64,
            false => 0,
        };
        let (log, source) = (&self.logs[&partition.id], self.queue.source(&partition));
        let before = source.start;
        source.start = start.max(before);
        // It is raised to the log's start, if the partition's leader answers.
        require!(
            QueueOutcomes,
            start >= before || before <= log.trim_requested,
            "{partition}: the queue's start offset fell from {before} to {start}"
        );
        for offset in (before..start).filter(|offset| log.must_keep(*offset)) {
            source.deliveries.finished(offset);
        }
        let open = [
            described.in_flight,
            described.awaiting_redelivery,
            described.dead_letters_pending,
        ];
        described.end_offset == Some(log.end())
            && (is_parked || start == log.end())
            && described.backlog == Some(stuck)
            && open == [0; 3]
    }

    pub fn dead_letter(&mut self, letter: &Record<'_>) {
        let text = |name: &str| {
            let value = letter.header(&format!("__dlq.errors.{name}"))?;
            std::str::from_utf8(value).ok()
        };
        let number = |name| text(name)?.parse::<u64>().ok();
        let origin = || {
            let source = (text("topic")?, number("partition")?);
            let mut logs = self.logs.values();
            let log =
                logs.find(|log| (&*log.partition.topic, u64::from(log.partition.index)) == source)?;
            let offset = number("offset").filter(|offset| *offset < log.end())?;
            let count = number("delivery.count")? as u32;
            (text("group")? == GROUP).then_some((log, offset, count))
        };
        let Some((log, offset, count)) = origin() else {
            violated!(
                QueueOutcomes,
                "dead letter {} has no valid origin",
                letter.offset
            );
        };
        let partition = log.partition.clone();
        let Some(original) = log.committed_message(offset) else {
            violated!(
                QueueOutcomes,
                "{partition}: offset {offset} has a dead letter, but is aborted or a marker"
            );
        };
        let content = (letter.key(), letter.payload());
        let is_copy = content == original;
        require!(
            QueueOutcomes,
            is_copy || content == (None, &[]),
            "{partition}: the dead letter of offset {offset} has another message"
        );
        let is_timed = self.queue.settings.is_some_and(|it| !it.has_wrong_clock);
        let deliveries = &mut self.queue.source(&partition).deliveries;
        deliveries.dead_letter(offset, DeadLetter { count, is_copy });
        if is_timed {
            let stored_at = letter.timestamp_us.saturating_sub(EPOCH_US) / 1000;
            deliveries.dead_letter_stored(offset, stored_at.saturating_sub(LOCK_SLACK));
        }
    }

    /// Once the partition has no backlog and all dead letters are read.
    pub fn audit_queue(&mut self, described: &v1::QueuePartition) {
        let log = self.log_named(&described.topic, described.partition);
        let partition = log.partition.clone();
        let blocked = self.behind_parked(&partition, described.start_offset());
        // A kept message has ended in another way since.
        let exhausted = if self.queue.keeps() {
            0
        } else {
            described.exhausted
        };
        let (log, source) = (&self.logs[&partition.id], self.queue.source(&partition));
        // Those after a parked message.
        let is_finished = |offset: &u64| log.must_keep(*offset) && !blocked.contains(offset);
        for offset in (described.start_offset() + 1..log.end()).filter(is_finished) {
            source.deliveries.finished(offset);
        }
        let counted = described.accepted
            + described.rejected
            + exhausted
            + described.trimmed
            + described.waiting
            + blocked.len() as u64;
        // The queue was given its topics while they were empty.
        let least = if log.is_dense() {
            log.end() - source.reset_to
        } else {
            0
        };
        require!(
            QueueTrims,
            described.dropped == 0
                && described.trimmed <= log.trim_requested
                && (least..=log.end()).contains(&counted),
            "{partition}: at least {least} messages are to be counted, and at most {} as trimmed: {described:?}",
            log.trim_requested
        );
        let totals = Totals {
            accepted: described.accepted,
            rejected: described.rejected,
            exhausted,
        };
        check(
            &partition,
            self.queue.source(&partition).deliveries.audit(totals),
        );
        note!(
            "audit: the queue of {partition} has {} accepted, {} rejected, {} exhausted, {} trimmed, {} parked, {} blocked, {} redeliveries",
            totals.accepted,
            totals.rejected,
            described.exhausted,
            described.trimmed,
            described.waiting,
            blocked.len(),
            described.redeliveries
        );
    }
}
