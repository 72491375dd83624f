//! The state machine against a model that keeps every offset by itself, and its bounds.

use super::*;
use crate::replicated::StateMachine;
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::collections::BTreeMap;

pub(crate) const RULES: QueueRules = QueueRules {
    lock_us: 10,
    delivery_limit: 5,
    max_in_flight: 100,
    renews: true,
    has_dead_letters: true,
    max_state_bytes: 1 << 20,
    counts_dropped: true,
};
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
    })
}

fn ack(holder: u64, from: u64, to: u64, kind: AckKind) -> QueueChange {
    let runs = vec![AckRun { from, to, kind }];
    QueueChange::Acknowledge(Acknowledge { holder, runs })
}

/// Phase, deliveries, holder and the end of the lock.
type Offset = (Phase, u16, u64, u64);
const UNDELIVERED: Offset = (Phase::Available, 0, 0, 0);
const DONE: Offset = (Phase::Done, 0, 0, 0);

/// Without the undelivered offsets.
#[derive(Default)]
struct Model(BTreeMap<u64, Offset>);

impl Model {
    fn get(&self, offset: u64) -> Offset {
        self.0.get(&offset).copied().unwrap_or(UNDELIVERED)
    }

    fn start(&self) -> u64 {
        (0..u64::MAX)
            .find(|offset| self.get(*offset) != DONE)
            .unwrap()
    }

    fn end(&self) -> u64 {
        self.0.keys().last().map_or(0, |last| last + 1)
    }

    fn settle(&mut self, offset: u64, kind: AckKind, now_us: u64) {
        let (_, count, holder, _) = self.get(offset);
        let next = match kind {
            AckKind::Accept | AckKind::Gap => DONE,
            AckKind::Reject => (Phase::Rejected, count, 0, 0),
            AckKind::Release if count == RULES.delivery_limit => (Phase::Exhausted, count, 0, 0),
            AckKind::Release => (Phase::Available, count, 0, 0),

            AckKind::Renew => (Phase::Held, count, holder, now_us + RULES.lock_us),
        };
        self.0.insert(offset, next);
    }

    fn release(&mut self, is_chosen: impl Fn(Offset) -> bool) {
        for offset in self.start()..self.end() {
            if self.get(offset).0 == Phase::Held && is_chosen(self.get(offset)) {
                self.settle(offset, AckKind::Release, 0);
            }
        }
    }

    /// Returns what was acquired, or `None` for a refusal.
    fn apply(&mut self, change: &QueueChange, now_us: u64) -> Option<Vec<(u64, u16)>> {
        let mut acquired = Vec::new();
        match change {
            QueueChange::Claim(Claim { holder, runs, .. }) => {
                let (run, end) = (runs[0], self.end());
                let has_room = end - self.start() < RULES.max_in_flight.into();
                let extends = run.from <= end && (has_room || !run.has_messages);
                for offset in (run.from..run.to).filter(|offset| *offset < end || extends) {
                    let (Phase::Available, count, ..) = self.get(offset) else {
                        continue;
                    };
                    let held = (Phase::Held, count + 1, *holder, now_us + RULES.lock_us);
                    self.0
                        .insert(offset, if run.has_messages { held } else { DONE });
                    acquired.extend(run.has_messages.then_some((offset, count + 1)));
                }
            }
            QueueChange::Acknowledge(Acknowledge { holder, runs }) => {
                let each = || {
                    runs.iter()
                        .flat_map(|run| (run.from..run.to).map(|offset| (offset, run.kind)))
                };
                if !each().all(|(offset, _)| matches!(self.get(offset), (Phase::Held, _, own, _) if own == *holder)) {
                    return None;
                }
                each().for_each(|(offset, kind)| self.settle(offset, kind, now_us));
            }
            QueueChange::Undo(UndoClaim { holder, acquired }) => {
                let ((from, to), count) = acquired[0];
                for (_, state) in self.0.range_mut(from..to) {
                    if (state.0, state.1, state.2) == (Phase::Held, count, *holder) {
                        *state = (Phase::Available, count - 1, 0, 0);
                    }
                }
                self.0.retain(|_, state| *state != UNDELIVERED);
            }
            QueueChange::Release(all) => self.release(|(_, _, holder, _)| holder == all.holder),
            QueueChange::Expire(_) => self.release(|(.., expires_us)| expires_us <= now_us),
            QueueChange::DeadLettered(DeadLettered { ranges }) => {
                for (_, state) in self.0.range_mut(ranges[0].0..ranges[0].1) {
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
            QueueChange::Acknowledge(Acknowledge { holder, runs })
        }
        16 => QueueChange::Release(ReleaseHeld { holder }),
        17 => QueueChange::Expire(ExpireLocks {}),
        _ => QueueChange::DeadLettered(DeadLettered {
            ranges: vec![(from, to)],
        }),
    }
}

#[test]
fn random_histories_follow_the_model_also_with_repeats_and_snapshots() {
    let (mut exhausted, mut refusals) = (0, 0);
    for seed in 0..40 {
        let (rng, mut model) = (&mut StdRng::seed_from_u64(seed), Model::default());
        let mut state = QueuesState::default();
        state.apply(&command(1, open()));
        for serial in 0..500 {
            let change = random_change(rng, &model);
            let expected = model.apply(&change, serial);
            let origin = Some(ExchangeId {
                node: 1,
                process: 1,
                serial,
            });
            let command = QueueCommand {
                now_us: serial,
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
                (queue.start, queue.end()),
                (model.start(), model.end()),
                "seed {seed}: {command:?}"
            );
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
        assert!(state.snapshot().len() as u64 <= 2 * LIMIT + 200);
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
