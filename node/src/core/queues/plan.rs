//! Chooses the messages of one partition that a fetch is to claim.

use super::reader::{Stored, Stretch};
use crate::queues::{ClaimRun, Queue, QueueRules};
use std::{ops::Range, sync::Arc};

/// How many messages a fetch may take beyond its limits to reach the end of a batch.
const MAX_OVERSHOOT: u64 = 10_000;
/// Bounds a claim's size where messages alternate with markers or removed offsets.
const MAX_RUNS: usize = 2_000;

/// What a fetch may still take, over all its partitions.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    pub records: u64,
    pub bytes: u64,
    pub whole_batches: bool,
    /// The first batch fits, however large it is.
    pub is_unused: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    pub runs: Vec<ClaimRun>,
    /// The batches with the messages of those runs.
    pub batches: Vec<Arc<Stored>>,
}

struct Planner<'a> {
    log: &'a Stretch,
    rules: &'a QueueRules,
    allowance: &'a mut Allowance,
    /// For offsets that are not in flight yet.
    room: u64,
    had_room: bool,
    overshoot: u64,
    plan: Plan,
}

/// Takes the lowest available offsets, as far as `log` has them.
pub(super) fn plan(
    queue: &Queue,
    log: &Stretch,
    rules: &QueueRules,
    allowance: &mut Allowance,
) -> Plan {
    let mut planner = Planner {
        log,
        rules,
        room: queue.room(rules),
        had_room: queue.room(rules) > 0,
        overshoot: if allowance.whole_batches {
            MAX_OVERSHOOT
        } else {
            0
        },
        allowance,
        plan: Plan::default(),
    };
    let mut available = queue.available();
    if available.all(|(offsets, deliveries)| planner.cover(offsets, Some(deliveries))) {
        planner.cover(queue.end()..u64::MAX, None);
    }
    planner.plan
}

impl Planner<'_> {
    /// Returns whether all of `offsets` were taken or skipped. `deliveries` is `None` for those that are not in flight.
    fn cover(&mut self, offsets: Range<u64>, deliveries: Option<u16>) -> bool {
        let log = self.log;
        if !log.offsets.contains(&offsets.start) {
            return false;
        }
        let (mut at, end) = (offsets.start, offsets.end.min(log.offsets.end));
        'batches: for stored in log.batches_from(at) {
            let first = stored
                .messages
                .partition_point(|messages| messages.end <= at);
            for messages in &stored.messages[first..] {
                if messages.start >= end {
                    break 'batches;
                }
                self.push(at..messages.start, false);
                let wanted = messages.start.max(at)..messages.end.min(end);
                at = wanted.end;
                if !self.take(stored, wanted, deliveries) {
                    return false;
                }
                if at == end {
                    break 'batches;
                }
            }
        }
        self.push(at..end, false);
        end == offsets.end
    }

    /// Returns whether more may follow.
    fn take(&mut self, stored: &Arc<Stored>, wanted: Range<u64>, deliveries: Option<u16>) -> bool {
        let length = wanted.end - wanted.start;
        let is_begun = self
            .plan
            .batches
            .last()
            .is_some_and(|last| Arc::ptr_eq(last, stored));
        let within = match deliveries {
            Some(_) => self.allowance.records,
            None if !self.had_room => return false,
            None => self.allowance.records.min(self.room),
        };
        let fits = self.allowance.is_unused || stored.batch.len() <= self.allowance.bytes;
        let portion = deliveries.and_then(|deliveries| self.portion(deliveries, length));
        if !is_begun && (within == 0 || !fits)
            || portion.is_some() && !self.plan.batches.is_empty()
            || self.plan.runs.len() >= MAX_RUNS
        {
            return false;
        }
        let count = portion
            .map_or(within + self.overshoot, |portion| portion.min(within))
            .min(length);
        self.overshoot -= count.saturating_sub(within);
        self.allowance.records = self.allowance.records.saturating_sub(count);
        if deliveries.is_none() {
            self.room = self.room.saturating_sub(count);
        }
        if !is_begun {
            self.allowance.bytes = self.allowance.bytes.saturating_sub(stored.batch.len());
            self.allowance.is_unused = false;
            self.plan.batches.push(Arc::clone(stored));
        }
        self.push(wanted.start..wanted.start + count, true);
        count == length && portion.is_none()
    }

    /// Messages that keep failing come apart from others, in halves and at last alone. So one that crashes its worker does not
    /// take its neighbours to the dead letters.
    fn portion(&self, deliveries: u16, length: u64) -> Option<u64> {
        let limit = self.rules.delivery_limit;
        let halvings = deliveries.checked_sub(limit.div_ceil(2).max(2))? + 1;
        Some(match deliveries >= limit.saturating_sub(1) {
            true => 1,
            false => length.checked_shr(halvings.into()).unwrap_or(0).max(1),
        })
    }

    fn push(&mut self, offsets: Range<u64>, has_messages: bool) {
        if offsets.is_empty() {
            return;
        }
        match self.plan.runs.last_mut() {
            Some(last) if last.to == offsets.start && last.has_messages == has_messages => {
                last.to = offsets.end
            }
            _ => self.plan.runs.push(ClaimRun {
                from: offsets.start,
                to: offsets.end,
                has_messages,
            }),
        }
    }
}
