//! The state machine against a model that keeps every offset by itself, and its bounds.

mod kept;

use super::*;
use crate::replicated::StateMachine;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::collections::BTreeMap;

const RULES: QueueRules = QueueRules {
    lock_us: 10 * STEP_US,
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
const BACKOFF_MS: [u32; 3] = [0, 700, 2500];
/// The time between two commands of a random history.
const STEP_US: u64 = 100_000;
const GROUP: &str = "g";

fn command(partition_id: u64, change: QueueChange) -> QueueCommand {
    QueueCommand {
        group: GROUP.to_owned(),
        now_us: 0,
        rules: RULES,
        origin: None,
        edits: vec![QueueEdit::of(partition_id, change)],
    }
}

fn open() -> QueueChange {
    let queue = Queue::new("t", 0, 0);
    QueueChange::Put(PutQueue {
        queue,
        replaces: false,
        first_partition_id: None,
        reaches_back: false,
    })
}

fn claim(holder: u64, from: u64, to: u64) -> QueueChange {
    let runs = vec![ClaimRun {
        from,
        to,
        has_messages: true,
    }];
    QueueChange::Claim(Claim {
        holder,
        runs,
        epoch: 1,
        generation: 0,
        after: Vec::new(),
        keys: Vec::new(),
    })
}

fn ack(holder: u64, from: u64, to: u64, kind: AckKind) -> QueueChange {
    let runs = vec![AckRun { from, to, kind }];
    QueueChange::Acknowledge(Acknowledge {
        holder,
        runs,
        pause_ms: None,
        default_backoff_ms: Vec::new(),
        keeps_rejected: false,
    })
}

/// Phase, deliveries, holder and the end of the lock.
type Offset = (Phase, u16, u64, u64);
const UNDELIVERED: Offset = (Phase::Available, 0, 0, 0);
const DONE: Offset = (Phase::Done, 0, 0, 0);

#[derive(Default)]
struct Model {
    /// Without the undelivered ones.
    offsets: BTreeMap<u64, Offset>,
    /// Follows the rules of logical version 6.
    has_delays: bool,
    /// And those of version 7.
    has_retries: bool,
    trimmed: u64,
}

impl Model {
    fn get(&self, offset: u64) -> Offset {
        self.offsets.get(&offset).copied().unwrap_or(UNDELIVERED)
    }

    fn start(&self) -> u64 {
        (0..u64::MAX)
            .find(|offset| self.get(*offset) != DONE)
            .unwrap()
    }

    fn end(&self) -> u64 {
        self.offsets.keys().last().map_or(0, |last| last + 1)
    }

    fn settle(&mut self, offset: u64, kind: AckKind, pause_ms: Option<u32>, now_us: u64) {
        let (_, count, holder, _) = self.get(offset);
        let backoff_ms = self
            .has_delays
            .then(|| BACKOFF_MS[usize::from(count).min(3) - 1]);
        let pause_us = u64::from(pause_ms.or(backoff_ms).unwrap_or(0)) * 1000;
        let next = match kind {
            AckKind::Accept | AckKind::Gap => DONE,
            AckKind::Reject => (Phase::Rejected, count, 0, 0),
            AckKind::Release if count == RULES.delivery_limit => (Phase::Exhausted, count, 0, 0),
            AckKind::Release if pause_us == 0 => (Phase::Available, count, 0, 0),
            AckKind::Release => (
                Phase::Waiting,
                count,
                0,
                (now_us + pause_us).next_multiple_of(1_000_000),
            ),
            AckKind::Renew => (Phase::Held, count, holder, now_us + RULES.lock_us),
        };
        self.offsets.insert(offset, next);
    }

    fn release(&mut self, pause_ms: Option<u32>, now_us: u64, is_chosen: impl Fn(Offset) -> bool) {
        for offset in self.start()..self.end() {
            if self.get(offset).0 == Phase::Held && is_chosen(self.get(offset)) {
                self.settle(offset, AckKind::Release, pause_ms, now_us);
            }
        }
    }

    fn end_pauses(&mut self, until_us: u64) {
        for state in self.offsets.values_mut() {
            if state.0 == Phase::Waiting && state.3 <= until_us {
                *state = (Phase::Available, state.1, 0, 0);
            }
        }
    }

    /// Returns what was acquired, or `None` for a refusal.
    fn apply(&mut self, change: &QueueChange, now_us: u64) -> Option<Vec<(u64, u16)>> {
        let mut acquired = Vec::new();
        match change {
            QueueChange::Claim(Claim { holder, runs, .. }) => {
                let (run, end) = (runs[0], self.end());
                let used = (self.start()..end)
                    .filter(|offset| !self.has_delays || self.get(*offset) != DONE);
                let has_room = used.count() < RULES.max_in_flight as usize;
                let extends = run.from <= end && (has_room || !run.has_messages);
                for offset in (run.from..run.to).filter(|offset| *offset < end || extends) {
                    let (Phase::Available, count, ..) = self.get(offset) else {
                        continue;
                    };
                    let held = (Phase::Held, count + 1, *holder, now_us + RULES.lock_us);
                    self.offsets
                        .insert(offset, if run.has_messages { held } else { DONE });
                    acquired.extend(run.has_messages.then_some((offset, count + 1)));
                }
            }
            QueueChange::Acknowledge(Acknowledge {
                holder,
                runs,
                pause_ms,
                ..
            }) => {
                let each = || {
                    runs.iter()
                        .flat_map(|run| (run.from..run.to).map(|offset| (offset, run.kind)))
                };
                if !each().all(|(offset, _)| matches!(self.get(offset), (Phase::Held, _, own, _) if own == *holder)) {
                    return None;
                }
                each().for_each(|(offset, kind)| self.settle(offset, kind, *pause_ms, now_us));
            }
            QueueChange::Undo(UndoClaim { holder, acquired }) => {
                let ((from, to), count) = acquired[0];
                for (_, state) in self.offsets.range_mut(from..to) {
                    if (state.0, state.1, state.2) == (Phase::Held, count, *holder) {
                        *state = (Phase::Available, count - 1, 0, 0);
                    }
                }
                self.offsets.retain(|_, state| *state != UNDELIVERED);
            }
            QueueChange::Release(all) => {
                if self.has_retries {
                    let is_repeat = |(_, count, holder, _)| holder == all.holder && count > 1;
                    self.release(None, now_us, is_repeat);
                }
                self.release(Some(0), now_us, |(_, _, holder, _)| holder == all.holder)
            }
            QueueChange::EndPauses(_) => self.end_pauses(u64::MAX),
            QueueChange::Expire(_) => {
                self.release(None, now_us, |(.., expires_us)| expires_us <= now_us);
                self.end_pauses(now_us);
            }
            QueueChange::Trim(trim) => {
                for offset in 0..trim.log_start {
                    if matches!(self.get(offset).0, Phase::Available | Phase::Waiting) {
                        self.offsets.insert(offset, DONE);
                        self.trimmed += 1;
                    }
                }
            }
            QueueChange::DeadLettered(DeadLettered { ranges, .. }) => {
                for (_, state) in self.offsets.range_mut(ranges[0].0..ranges[0].1) {
                    if matches!(state.0, Phase::Rejected | Phase::Exhausted) {
                        *state = DONE;
                    }
                }
            }
            _ => unreachable!("not generated"),
        }
        Some(acquired)
    }
}

fn random_change(rng: &mut StdRng, model: &Model) -> QueueChange {
    use AckKind::{Accept, Gap, Reject, Release, Renew};
    let from = rng.random_range(model.start().saturating_sub(2)..model.end() + 3);
    let (to, holder) = (from + rng.random_range(1..30), rng.random_range(1..4));
    match rng.random_range(0..20) {
        0..6 => {
            let runs = vec![ClaimRun {
                from,
                to,
                has_messages: rng.random_bool(0.9),
            }];
            QueueChange::Claim(Claim {
                holder,
                runs,
                epoch: 1,
                generation: 0,
                after: Vec::new(),
                keys: Vec::new(),
            })
        }
        15 => QueueChange::Undo(UndoClaim {
            holder,
            acquired: vec![((from, to), rng.random_range(1..3))],
        }),
        6..15 => {
            let run = |from| AckRun {
                from,
                to: from + rng.random_range(1..4),
                kind: [Accept, Accept, Gap, Reject, Release, Release, Renew]
                    [rng.random_range(0..7)],
            };
            let runs = [from, from + 3]
                .into_iter()
                .take(1 + to as usize % 2)
                .map(run)
                .collect();
            let holder = if rng.random_bool(0.9) {
                model.get(from).2
            } else {
                holder
            };
            let pause_ms = (model.has_delays && rng.random_bool(0.2))
                .then(|| rng.random_range(0..3_u32) * 4000);
            QueueChange::Acknowledge(Acknowledge {
                holder,
                runs,
                pause_ms,
                default_backoff_ms: Vec::new(),
                keeps_rejected: false,
            })
        }
        16 => QueueChange::Release(ReleaseHeld { holder }),
        17 => QueueChange::Expire(ExpireLocks {}),
        18 if model.has_delays && rng.random_bool(0.1) => {
            QueueChange::Trim(TrimQueue { log_start: to })
        }
        19 if model.has_retries && rng.random_bool(0.2) => QueueChange::EndPauses(EndPauses {}),
        _ => QueueChange::DeadLettered(DeadLettered {
            keeps_exhausted: false,
            ranges: vec![(from, to)],
            ..DeadLettered::default()
        }),
    }
}

/// A condensed copy plans as the queue does, and a detached one brings its pauses back.
fn check_copies(queue: &Queue, rules: &QueueRules) {
    let in_phase = |queue: &Queue, phase| {
        let spans = queue.ranges().filter(|(_, span)| span.phase == phase);
        Vec::from_iter(spans.map(|(offsets, span)| (offsets, *span)))
    };
    let for_planning = |queue: &Queue| {
        let spans = [Phase::Available, Phase::Held].map(|phase| in_phase(queue, phase));
        (queue.end(), queue.room(rules), queue.is_ascending(), spans)
    };
    assert_eq!(for_planning(&queue.condensed()), for_planning(queue));
    let mut copy = queue.clone().detached(u64::MAX);
    assert_eq!(in_phase(&copy, Phase::Waiting), []);
    copy.resume_pauses(u64::MAX);
    assert_eq!(
        in_phase(&copy, Phase::Waiting),
        in_phase(queue, Phase::Waiting)
    );
}

#[test]
fn random_histories_follow_the_model_also_with_repeats_and_snapshots() {
    let (mut exhausted, mut refusals) = (0, 0);
    for seed in 0..40 {
        let (rng, mut model) = (&mut StdRng::seed_from_u64(seed), Model::default());
        (model.has_delays, model.has_retries) = (seed % 2 == 0, seed % 4 == 0);
        let rules = QueueRules {
            pauses_abandoned: model.has_retries,
            limits_unfinished: model.has_delays,
            backoff_ms: Vec::from_iter(BACKOFF_MS.into_iter().filter(|_| model.has_delays)),
            ..RULES
        };
        let mut state = QueuesState::default();
        state.apply(&command(1, open()));
        for serial in 0..500 {
            let change = random_change(rng, &model);
            let expected = model.apply(&change, serial * STEP_US);
            let origin = Some(ExchangeId {
                node: 1,
                process: 1,
                serial,
            });
            let command = QueueCommand {
                now_us: serial * STEP_US,
                rules: rules.clone(),
                origin,
                ..command(1, change)
            };
            let outcomes = state.apply(&command);
            if rng.random_bool(0.1) {
                let restored = QueuesState::restore(state.snapshot()).unwrap();
                assert_eq!(restored, state, "seed {seed}");
                state = restored;
                assert_eq!(state.apply(&command), outcomes, "seed {seed}");
            }
            let acquired = outcomes[0].acquired.iter();
            let acquired = acquired
                .flat_map(|&((from, to), count)| (from..to).map(move |offset| (offset, count)));
            let found = outcomes[0].refusal.is_none().then(|| acquired.collect());
            assert_eq!(found, expected, "seed {seed}: {command:?}");
            refusals += usize::from(expected.is_none());
            let queue = state.queue(GROUP, 1).unwrap();
            assert_eq!(
                (queue.start, queue.end(), queue.trimmed),
                (model.start(), model.end(), model.trimmed),
                "seed {seed}: {command:?}"
            );
            check_copies(queue, &rules);
            let mut before = DONE;
            for (mut offsets, span) in queue.ranges() {
                let own = (span.phase, span.deliveries, span.holder, span.expires_us);
                assert!(
                    own != before && !offsets.is_empty(),
                    "seed {seed}: {queue:?}"
                );
                assert!(
                    offsets.all(|offset| model.get(offset) == own),
                    "seed {seed}: {command:?}"
                );
                before = own;
            }
        }
        exhausted += state.queue(GROUP, 1).unwrap().exhausted;
    }
    assert!(exhausted > 0 && refusals > 0);
}

#[test]
fn a_late_exchange_changes_nothing_after_its_successor() {
    let mut state = QueuesState::default();
    let numbered = |serial, change| QueueCommand {
        origin: Some(ExchangeId {
            node: 1,
            process: 1,
            serial,
        }),
        ..command(1, change)
    };
    state.apply(&numbered(2, open()));
    let late = state.apply(&numbered(1, claim(1, 0, 5)));
    assert_eq!(late[0].refusal, Some(QueueRefusal::Superseded));
    assert_eq!(state.queue(GROUP, 1).unwrap().end(), 0);
}

#[test]
fn a_full_state_still_grants_the_oldest_message_of_an_ordered_queue() {
    let mut state = QueuesState::default();
    state.apply(&command(1, open()));
    let order = QueueChange::SetOrder(SetOrder { is_ordered: true });
    state.apply(&command(1, order));
    let generation = state.queue(GROUP, 1).unwrap().generation;
    let mut take = |offsets: &[u64], max_state_bytes: u64| {
        let runs = offsets.iter().map(|&from| ClaimRun {
            from,
            to: from + 1,
            has_messages: true,
        });
        let change = QueueChange::Claim(Claim {
            holder: 1,
            runs: runs.collect(),
            epoch: 1,
            generation,
            after: Vec::new(),
            keys: Vec::new(),
        });
        let mut command = command(1, change);
        command.rules.max_state_bytes = max_state_bytes;
        state.apply(&command).remove(0)
    };
    assert_eq!(take(&[2, 4, 6], 1 << 20).acquired.len(), 3);
    assert_eq!(take(&[8], 0).refusal, Some(QueueRefusal::Full));
    assert_eq!(take(&[0, 8], 0).acquired, [((0, 1), 1)]);
}

#[test]
fn a_full_state_refuses_new_queues_and_fragments_but_not_ordinary_work() {
    const LIMIT: u64 = 4096;
    let mut state = QueuesState::default();
    let mut apply = |id, change| {
        let rules = QueueRules {
            max_state_bytes: LIMIT,
            ..RULES
        };
        let refusal = state.apply(&QueueCommand {
            rules,
            ..command(id, change)
        })[0]
            .refusal;
        // The size that a queue counts as is fixed, so it lacks this later field.
        let kept = imprint_proto::envelope::encode(&Kept::default()).len() * state.queues().count();
        assert!((state.snapshot().len() - kept) as u64 <= 2 * LIMIT + 200);
        refusal
    };
    let opened = (1..100)
        .take_while(|id| apply(*id, open()).is_none())
        .count() as u64;
    assert_eq!(apply(opened + 1, open()), Some(QueueRefusal::Full));
    let mut refused = 0;
    for id in 2..=opened {
        assert_eq!(apply(id, claim(1, 0, 100)), None);
        for offset in (1..100).step_by(2) {
            refused += u64::from(
                apply(id, ack(1, offset, offset + 1, AckKind::Accept)) == Some(QueueRefusal::Full),
            );
        }
    }
    assert!(refused > 0);
    for from in [0, 50] {
        assert_eq!(apply(1, claim(1, from, from + 50)), None);
        assert_eq!(apply(1, ack(1, from, from + 50, AckKind::Accept)), None);
    }
    for id in 1..=opened {
        apply(id, QueueChange::Delete(DeleteQueue::ANY));
    }
    assert_eq!(
        (
            state.bytes(),
            state.record().groups.len(),
            state.active().count()
        ),
        (0, 0, 0)
    );
}

#[test]
fn a_rewind_or_an_expiry_that_was_overtaken_changes_nothing() {
    let mut state = QueuesState::default();
    let mut end_after = |change| {
        state.apply(&QueueCommand {
            now_us: 7,
            ..command(1, change)
        });
        state.queue(GROUP, 1).map(Queue::end)
    };
    let rewind = |from, to| QueueChange::Rewind(RewindQueue { from, to });
    let forget = |unchanged_since_us| QueueChange::Delete(DeleteQueue { unchanged_since_us });
    end_after(open());
    end_after(claim(1, 0, 10));
    end_after(ack(1, 0, 6, AckKind::Accept));
    assert_eq!(end_after(rewind(9, 3)), Some(10));
    assert_eq!(end_after(rewind(10, 8)), Some(8));
    assert_eq!(end_after(rewind(8, 3)), Some(3));
    assert_eq!(end_after(forget(6)), Some(3));
    assert_eq!(end_after(forget(7)), None);
}
