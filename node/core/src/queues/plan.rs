//! Chooses the messages of one partition that a fetch is to claim.

use super::reader::{Stored, Stretch};
use imprint_node_state::queues::{ClaimRun, Queue, QueueRules};
use std::{ops::Range, sync::Arc};

/// How many messages a fetch may take beyond its limits to reach the end of a batch.
const MAX_OVERSHOOT: u64 = 10_000;
/// Bounds a claim's size where messages alternate with markers or removed offsets.
pub(super) const MAX_RUNS: usize = 2_000;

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
    /// For [`imprint_node_state::queues::Claim::after`].
    pub after: Vec<u64>,
    /// For [`imprint_node_state::queues::Claim::keys`].
    pub keys: Vec<(u64, u64)>,
}

impl Allowance {
    pub fn fits(&self, stored: &Stored) -> bool {
        self.is_unused || stored.batch.len() <= self.bytes
    }
}

impl Plan {
    /// Adds a batch whose messages follow.
    pub fn begin(&mut self, stored: &Arc<Stored>, allowance: &mut Allowance) {
        allowance.bytes = allowance.bytes.saturating_sub(stored.batch.len());
        allowance.is_unused = false;
        self.batches.push(Arc::clone(stored));
    }

    pub fn push(&mut self, offsets: Range<u64>, has_messages: bool) {
        if offsets.is_empty() {
            return;
        }
        match self.runs.last_mut() {
            Some(last) if last.to == offsets.start && last.has_messages == has_messages => {
                last.to = offsets.end
            }
            _ => self.runs.push(ClaimRun {
                from: offsets.start,
                to: offsets.end,
                has_messages,
            }),
        }
    }
}

/// Messages that keep failing come apart from others, so that one that crashes its worker does not take them to the dead letters.
/// This is 1 after the first delivery to which that applies.
pub(super) fn suspicion(rules: &QueueRules, deliveries: u16) -> Option<u16> {
    Some(deliveries.checked_sub(rules.delivery_limit.div_ceil(2).max(2))? + 1)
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
    let room = queue.room(rules);
    let mut planner = Planner {
        log,
        rules,
        room,
        had_room: room > 0,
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
                self.plan.push(at..messages.start, false);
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
        self.plan.push(at..end, false);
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
        let portion = deliveries.and_then(|deliveries| self.portion(deliveries, length));
        if !is_begun && (within == 0 || !self.allowance.fits(stored))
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
            self.plan.begin(stored, self.allowance);
        }
        self.plan.push(wanted.start..wanted.start + count, true);
        count == length && portion.is_none()
    }

    /// Suspect messages come in halves, and at last alone.
    fn portion(&self, deliveries: u16, length: u64) -> Option<u64> {
        let (limit, halvings) = (
            self.rules.delivery_limit,
            suspicion(self.rules, deliveries)?,
        );
        Some(match deliveries >= limit.saturating_sub(1) {
            true => 1,
            false => length.checked_shr(halvings.into()).unwrap_or(0).max(1),
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use imprint_node_base::permits::Budget;
    use imprint_node_state::queues::{
        AckKind, AckRun, Acknowledge, Claim, QueueChange, QueueRules,
    };
    use imprint_proto::{
        batch::{AdmittedBatch, BatchBuilder, Message},
        limits::BatchLimits,
    };

    pub(in crate::queues) const RULES: QueueRules = QueueRules {
        lock_us: 1_000_000,
        delivery_limit: 5,
        max_in_flight: 100,
        renews: true,
        has_dead_letters: true,
        max_state_bytes: 1 << 20,
        counts_dropped: true,
        limits_unfinished: true,
        backoff_ms: Vec::new(),
        pauses_abandoned: true,
        keeps_exhausted: false,
        trims_kept: false,
    };

    /// A batch for each range, in a log that ends at `end`.
    fn log(batches: &[(u64, u64)], end: u64) -> Stretch {
        let stored = |&(from, to): &(u64, u64)| {
            let (mut batch, limits) = (
                BatchBuilder::new(BatchLimits::default()),
                BatchLimits::default(),
            );
            (from..to).for_each(|_| batch.push(Message::default()).unwrap());
            let admitted = AdmittedBatch::admit(batch.build().unwrap().into_bytes(), 1, &limits);
            let batch = admitted.unwrap().stamp(from, 1).unwrap();
            let messages = Vec::from_iter(std::iter::once(from..to));
            let held = Arc::new(Budget::new(0).take_anyway(0));
            Arc::new(Stored::new(batch, 1, messages, held))
        };
        Stretch {
            offsets: 0..end,
            batches: batches.iter().map(stored).collect(),
            epoch: 1,
        }
    }

    fn up_to(records: u64, whole_batches: bool) -> Allowance {
        Allowance {
            records,
            bytes: u64::MAX,
            whole_batches,
            is_unused: true,
        }
    }

    /// Returns the ranges that were acquired.
    fn fetch(queue: &mut Queue, log: &Stretch, mut allowance: Allowance) -> Vec<(u64, u64)> {
        let runs = plan(queue, log, &RULES, &mut allowance).runs;
        let claim = QueueChange::Claim(Claim {
            holder: 1,
            runs,
            epoch: 1,
            generation: 0,
            after: Vec::new(),
            keys: Vec::new(),
        });
        let acquired = queue.apply(&claim, &RULES, 0).acquired;
        acquired.into_iter().map(|(offsets, _)| offsets).collect()
    }

    fn acknowledge(queue: &mut Queue, (from, to): (u64, u64), kind: AckKind) {
        let runs = vec![AckRun { from, to, kind }];
        let acks = QueueChange::Acknowledge(Acknowledge {
            holder: 1,
            runs,
            pause_ms: None,
            default_backoff_ms: Vec::new(),
            keeps_rejected: false,
        });
        assert_eq!(queue.apply(&acks, &RULES, 0).refusal, None);
    }

    #[test]
    fn only_whole_batches_pass_the_record_limit_and_the_cap() {
        let (log, queue) = (
            log(&[(0, 10), (10, 20), (20, 150), (150, 160)], 160),
            &mut Queue::default(),
        );
        assert_eq!(fetch(queue, &log, up_to(3, false)), [(0, 3)]);
        assert_eq!(fetch(queue, &log, up_to(8, true)), [(3, 20)]);
        assert_eq!(
            fetch(&mut queue.clone(), &log, up_to(500, false)),
            [(20, 100)]
        );
        assert_eq!(fetch(queue, &log, up_to(500, true)), [(20, 150)]);
        assert_eq!(fetch(queue, &log, up_to(500, true)), []);
        acknowledge(queue, (5, 7), AckKind::Release);
        assert_eq!(fetch(queue, &log, up_to(500, true)), [(5, 7)]);
    }

    #[test]
    fn the_first_batch_fits_any_byte_limit() {
        let (log, queue) = (log(&[(0, 10), (10, 20)], 20), &mut Queue::default());
        assert_eq!(
            fetch(
                queue,
                &log,
                Allowance {
                    bytes: 1,
                    ..up_to(500, true)
                }
            ),
            [(0, 10)]
        );
    }

    #[test]
    fn a_huge_gap_takes_one_claim_and_no_room() {
        const FAR: u64 = 1 << 40;
        let (log, queue) = (
            log(&[(5, 7), (FAR, FAR + 2)], FAR + 3),
            &mut Queue::default(),
        );
        let acquired = fetch(queue, &log, up_to(500, false));
        assert_eq!(acquired, [(5, 7), (FAR, FAR + 2)]);
        acquired
            .into_iter()
            .for_each(|offsets| acknowledge(queue, offsets, AckKind::Accept));
        assert_eq!((queue.start, queue.spans.len()), (FAR + 3, 0));
    }

    #[test]
    fn failing_messages_come_in_halves_and_at_last_alone() {
        let (log, queue) = (log(&[(0, 16)], 16), &mut Queue::default());
        let mut ends = Vec::new();
        while queue.exhausted == 0 {
            let acquired = fetch(queue, &log, up_to(500, true));
            acknowledge(queue, acquired[0], AckKind::Release);
            ends.push(acquired[0].1);
        }
        assert_eq!((ends, queue.exhausted), (vec![16, 16, 16, 8, 1], 1));
    }
}
