//! The model of the work queue (I23 to I25). It joins the workers' [`Deliveries`] to the committed logs.

use std::collections::BTreeMap;

use imprint_client::{Record, v1};
use imprint_cluster_tests::deliveries::{
    AckId, Action, Answer, DeadLetter, Deliveries, Delivery, Totals, Violation,
};

use super::Invariant::{QueueDeliveries, QueueLocks, QueueOutcomes};
use super::{Model, Partition};
use crate::history::{note, require, violated};
use crate::world::{Millis, now};

pub const GROUP: &str = "workers";
/// A client's clock stands still during a step, and a node's timers are as coarse.
const LOCK_SLACK: Millis = 20;

/// The settings of a seed's queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Settings {
    pub lock: Millis,
    /// Then a failover may end locks early.
    pub has_wrong_clock: bool,
    pub delivery_limit: u32,
    pub max_in_flight: u32,
    /// The dead-letter topic is created this long after the workload begins. `None`: before.
    pub dead_letters_after: Option<Millis>,
}

/// A message's key and payload.
pub type KeyValue<'a> = (Option<&'a [u8]>, &'a [u8]);

struct Source {
    deliveries: Deliveries,
    /// The highest start offset that the queue has reported.
    start: u64,
}

#[derive(Default)]
pub struct Queue {
    /// By partition id.
    sources: BTreeMap<u64, Source>,
}

fn check(partition: &Partition, result: Result<(), Violation>) {
    use Violation::*;
    let Err(violation) = result else { return };
    let invariant = match violation {
        DeliveredAgain(..) | DeliveryCount(..) => QueueDeliveries,
        DeliveredWhileLocked(..) | ConfirmedUnheld(..) | HolderRefused(..) => QueueLocks,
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
    what: String,
}

impl Queue {
    fn source(&mut self, partition: &Partition) -> &mut Source {
        let source = self.sources.get_mut(&partition.id);
        source.expect("the queue takes from all partitions")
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
            what,
        }
    }

    pub fn answered(&mut self, ack: Pending, answer: Answer) {
        note!("{}: {answer:?}", ack.what);
        let deliveries = &mut self.source(&ack.partition).deliveries;
        check(&ack.partition, deliveries.answered(ack.id, answer, now()));
    }
}

impl Model {
    pub fn add_queue(&mut self, settings: Settings) {
        let lock = match settings.has_wrong_clock {
            true => 0,
            false => settings.lock - LOCK_SLACK,
        };
        let source = || Source {
            deliveries: Deliveries::new(lock, settings.delivery_limit),
            start: 0,
        };
        self.queue.sources = self.logs.keys().map(|id| (*id, source())).collect();
    }

    pub fn queue_delivered(
        &mut self,
        partition: &Partition,
        offset: u64,
        content: KeyValue<'_>,
        delivery: Delivery,
    ) {
        let Delivery { member, count, .. } = &delivery;
        note!("{member} {partition} receives {offset}, delivery {count}");
        let log = self.log(partition);
        log.claim_readable(offset + 1, QueueDeliveries, member);
        require!(
            QueueDeliveries,
            log.committed_message(offset) == Some(content),
            "{partition}: {member} receives offset {offset}, which is aborted, a marker or another message"
        );
        let deliveries = &mut self.queue.source(partition).deliveries;
        check(partition, deliveries.delivered(offset, delivery));
    }

    /// One client describes the queue, one call at a time. Returns whether the partition has no backlog.
    pub fn queue_described(&mut self, described: &v1::QueuePartition) -> bool {
        let log = self.log_named(&described.topic, described.partition);
        let (partition, start) = (log.partition.clone(), described.start_offset.unwrap_or(0));
        log.claim_committed(start, QueueOutcomes);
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
        start == log.end() && described.backlog == Some(0) && open == [0; 3]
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
        let deliveries = &mut self.queue.source(&partition).deliveries;
        deliveries.dead_letter(offset, DeadLetter { count, is_copy });
    }

    /// Once the partition has no backlog and all dead letters are read.
    pub fn audit_queue(&mut self, described: &v1::QueuePartition) {
        let log = self.log_named(&described.topic, described.partition);
        let partition = log.partition.clone();
        let totals = Totals {
            accepted: described.accepted,
            rejected: described.rejected,
            exhausted: described.exhausted,
        };
        check(
            &partition,
            self.queue.source(&partition).deliveries.audit(totals),
        );
        note!(
            "audit: the queue of {partition} has {} accepted, {} rejected, {} exhausted, {} redeliveries",
            totals.accepted,
            totals.rejected,
            totals.exhausted,
            described.redeliveries
        );
    }
}
