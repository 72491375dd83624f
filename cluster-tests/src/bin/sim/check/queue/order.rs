//! What an ordered queue promises besides (I41, I46, I47), and what a reset does to the model.

use std::collections::BTreeSet;

use imprint_cluster_tests::deliveries::Successor;

use super::{Queue, Source, check};
use crate::check::Invariant::{BlockedUsesNothing, QueueProgress};
use crate::check::content::Keys;
use crate::check::{Log, Model, Partition};
use crate::history::{note, require};
use crate::world::{EPOCH_US, Millis, now};

/// Without faults, a waiting worker gets a deliverable message within this time.
const DELIVERED_WITHIN: Millis = 400;
/// Cluster time lags, and a dispatcher looks at delayed messages only now and then.
const DELAY_SLACK: Millis = 1000;
/// Without faults, a fetch ends this soon after its connection was closed, since a node lets requests go on for a second.
const CLOSED_WITHIN: Millis = 1050;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Order {
    /// A compacted topic has its usual keys instead.
    pub keys: Keys,
    /// How often the queue is reset before the faults.
    pub resets: u32,
}

fn key_at(log: &Log, offset: u64) -> Option<&[u8]> {
    log.committed_message(offset)?.0
}

impl Source {
    /// Holds only before the first fault.
    fn is_undelivered(&self, log: &Log, offset: u64) -> bool {
        let stored_at = log
            .batch_at(offset)
            .base_timestamp()
            .saturating_sub(EPOCH_US)
            / 1000;
        stored_at >= self.hidden_until && !self.deliveries.was_delivered(offset)
    }
}

impl Queue {
    /// A Kafka client now and then drops its connection during a call, also without a fault.
    pub fn reply_lost(&mut self, partition: &Partition) {
        self.source(partition).hidden_until = now() + CLOSED_WITHIN;
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.settings
            .is_some_and(|settings| settings.order.is_some())
    }

    /// A call that overlaps a reset may belong before or after it, so the model ignores it.
    pub fn begin_reset(&mut self) {
        self.known_since = Millis::MAX;
    }

    pub fn end_reset(&mut self, starts: &[(Partition, u64)]) {
        (self.known_since, self.parked) = (now() + 1, None);
        for (partition, start) in starts {
            note!("the queue of {partition} is reset to {start}");
            let source = self.source(partition);
            source.deliveries.reset();
            (source.start, source.reset_to) = (*start, *start);
        }
    }
}

impl Model {
    /// Before the delivery is recorded. Every transaction below it is decided.
    pub(super) fn ordered_delivery(&mut self, partition: &Partition, offset: u64, count: u32) {
        let (log, source) = (&self.logs[&partition.id], self.queue.source(partition));
        require!(
            BlockedUsesNothing,
            count == 1 || !self.errors.is_calm() || !source.is_undelivered(log, offset),
            "{partition}: offset {offset} first arrives as delivery {count}, but no reply was lost"
        );
        source.has_delivered = true;
        let Some(key) = key_at(log, offset) else {
            return;
        };
        let earlier = (source.reset_to..offset).rev();
        for earlier in earlier.filter(|earlier| key_at(log, *earlier) == Some(key)) {
            if source.deliveries.has_successor(earlier) {
                break;
            }
            let successor = Successor {
                offset,
                received_at: now(),
                may_be_removed: !log.must_keep(earlier),
            };
            check(partition, source.deliveries.followed(earlier, successor));
        }
    }

    /// The offsets that the parked message blocks, if it is at the queue's start.
    pub(super) fn behind_parked(&self, partition: &Partition, start: u64) -> BTreeSet<u64> {
        let log = &self.logs[&partition.id];
        let blocks = self.queue.is_ordered() && self.queue.parked == Some((partition.id, start));
        let key = blocks.then(|| key_at(log, start)).flatten();
        let has_key = |later: &u64| key.is_some() && key_at(log, *later) == key;
        (start + 1..log.end()).filter(has_key).collect()
    }

    /// A worker that takes from all partitions has waited since `asked_at`, and got nothing. Faults excuse that, and so does a
    /// removed message, which may block every key.
    pub fn queue_was_empty(&self, member: &str, asked_at: Millis) {
        let since = now().saturating_sub(DELIVERED_WITHIN);
        let applies = self.queue.is_ordered() && self.errors.is_calm() && asked_at <= since;
        let Some(settings) = self.queue.settings.filter(|_| applies) else {
            return;
        };
        let stored_by = match settings.delay {
            0 => since,
            delay => since.saturating_sub(delay + DELAY_SLACK),
        };
        for (id, source) in &self.queue.sources {
            let (log, deliveries) = (&self.logs[id], &source.deliveries);
            if !source.has_delivered || !log.is_dense() || log.trim_requested > 0 {
                continue;
            }
            let unfinished = (0..log.acknowledged_by(stored_by))
                .filter(|offset| !deliveries.was_accepted_by(*offset, since));
            let mut keys = BTreeSet::new();
            for offset in unfinished.take(settings.max_in_flight as usize) {
                let is_first = key_at(log, offset).is_none_or(|key| keys.insert(key));
                require!(
                    QueueProgress,
                    !is_first || !source.is_undelivered(log, offset),
                    "{}: {member} waits in vain, but nothing has blocked offset {offset} since {since} ms",
                    log.partition
                );
            }
        }
    }
}
