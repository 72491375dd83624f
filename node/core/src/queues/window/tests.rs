//! Two dispatchers with stale views against one state, with failures, compaction, trims and resets.

use super::{Need, Terms, Window, keys::with_keys};
use crate::queues::{
    plan::{Allowance, tests::RULES},
    reader::{Stored, Stretch},
};
use imprint_node_base::permits::Budget;
use imprint_node_state::queues::{
    AckKind, AckRun, Acknowledge, Claim, DeadLettered, ExpireLocks, Phase, PutQueue, Queue,
    QueueChange, QueueCommand, QueueEdit, QueueRules, QueuesState, RetryKept, TrimQueue,
};
use imprint_proto::{
    batch::{AdmittedBatch, BatchBuilder, Message, UserHeader},
    limits::BatchLimits,
    v1::Isolation,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{collections::BTreeSet, sync::Arc};

const READ_OFFSETS: u64 = 20;
/// With batches that count as one byte, a window keeps about four reads.
const READ_BYTES: u32 = 4;

struct Log {
    /// By offset; 0 is no key.
    keys: Vec<u32>,
    compacted: BTreeSet<u64>,
    start: u64,
    batch_bytes: u64,
}

impl Log {
    fn of(keys: impl IntoIterator<Item = u32>) -> Self {
        Self {
            keys: keys.into_iter().collect(),
            compacted: BTreeSet::new(),
            start: 0,
            batch_bytes: 1,
        }
    }

    fn end(&self) -> u64 {
        self.keys.len() as u64
    }

    fn stored(&self, offset: u64) -> Arc<Stored> {
        let (limits, key) = (BatchLimits::default(), self.keys[offset as usize]);
        let (mut batch, text) = (BatchBuilder::new(limits), key.to_string());
        let headers = [UserHeader::text(imprint_client::KEY_HEADER, &text)];
        let message = Message {
            headers: &headers[..usize::from(key > 0)],
            ..Message::default()
        };
        batch.push(message).unwrap();
        let admitted = AdmittedBatch::admit(batch.build().unwrap().into_bytes(), 1, &limits);
        let batch = admitted.unwrap().stamp(offset, 1).unwrap();
        let messages = Vec::from_iter(std::iter::once(offset..offset + 1));
        let held = Arc::new(Budget::new(0).take_anyway(self.batch_bytes));
        Arc::new(Stored::new(batch, 1, messages, held))
    }
}

/// A dispatcher's view and window.
struct Planner(Queue, Window);

fn terms(queue: &Queue) -> Terms<'_> {
    let (rules, delay) = (const { &RULES }, None);
    Terms {
        queue,
        rules,
        delay,
    }
}

impl Planner {
    fn new(queue: &Queue) -> Self {
        Self(queue.clone(), Window::new(queue, &Budget::new(1 << 20)))
    }

    fn adopt(&mut self, queue: &Queue) {
        let (mut view, spans) = queue.packed();
        view.unpack(spans).unwrap();
        if view.generation != self.1.generation {
            *self = Self::new(&view);
        }
        self.1.adopt(&view);
        self.0 = view;
    }

    /// Returns whether it has learnt anything.
    fn read(&mut self, log: &Log) -> bool {
        self.1.refresh(terms(&self.0));
        let Some(Need::Batch(from) | Need::Keys(from)) = self.1.need(&self.0, READ_BYTES) else {
            return false;
        };
        if from < log.start {
            self.1.take_trimmed(from..log.start);
            return true;
        }
        let offsets = from..log.end().min(from + READ_OFFSETS);
        let present = offsets.clone().filter(|at| !log.compacted.contains(at));
        let read = Stretch {
            batches: present.map(|offset| log.stored(offset)).collect(),
            offsets,
            epoch: 1,
        };
        let read = with_keys(read, 15).unwrap();
        let is_busy = |offset| self.0.first_busy(offset..offset + 1).is_some();
        self.1.take(read, is_busy, Isolation::Committed, READ_BYTES);
        from < log.end()
    }

    /// The edits of an exchange: `acks`, and a claim for each holder.
    fn exchange(
        &mut self,
        rules: &QueueRules,
        acks: Vec<QueueChange>,
        holders: &[u64],
    ) -> Vec<QueueChange> {
        let mut changes = acks;
        for ack in &changes {
            self.0.predict(ack, rules);
        }
        self.1.note_change();
        if let Some(log_start) = self.1.overtaking(&self.0) {
            changes.push(QueueChange::Trim(TrimQueue { log_start }));
        }
        for &holder in holders {
            let mut allowance = Allowance {
                records: 1 + holder % 3,
                bytes: u64::MAX,
                whole_batches: true,
                is_unused: true,
            };
            let plan = self.1.plan(terms(&self.0), &mut allowance);
            let claim = QueueChange::Claim(Claim {
                holder,
                runs: plan.runs,
                epoch: 1,
                generation: self.1.generation,
                after: plan.after,
                keys: plan.keys,
            });
            self.0.predict(&claim, rules);
            changes.push(claim);
        }
        changes
    }
}

struct World {
    state: QueuesState,
    rules: QueueRules,
    log: Log,
    now_us: u64,
    /// Holders and offsets, including those whose lock has ended.
    held: Vec<(u64, u64)>,
    delivered: BTreeSet<u64>,
    /// Accepted or rejected since the last reset.
    settled: BTreeSet<u64>,
}

impl World {
    fn new(log: Log) -> Self {
        let mut world = Self {
            state: QueuesState::default(),
            log,
            now_us: 0,
            held: Vec::new(),
            delivered: BTreeSet::new(),
            settled: BTreeSet::new(),
            rules: RULES,
        };
        world.reset();
        world
    }

    fn queue(&self) -> &Queue {
        self.state.queue("g", 0).unwrap()
    }

    fn reset(&mut self) {
        self.settled.clear();
        let queue = Queue {
            is_ordered: true,
            ..Queue::new("t", 0, self.log.start)
        };
        self.commit(vec![QueueChange::Put(PutQueue {
            queue,
            replaces: true,
            first_partition_id: None,
            reaches_back: false,
        })]);
    }

    /// Checks the order of what is claimed. Returns those offsets.
    fn commit(&mut self, changes: Vec<QueueChange>) -> Vec<u64> {
        let mut claimed = Vec::new();
        for change in changes {
            let holder = match &change {
                QueueChange::Claim(claim) => claim.holder,
                _ => 0,
            };
            let outcomes = self.state.apply(&QueueCommand {
                group: "g".to_owned(),
                now_us: self.now_us,
                rules: self.rules.clone(),
                origin: None,
                edits: vec![QueueEdit::of(0, change.clone())],
            });
            if let (QueueChange::Acknowledge(acks), None) = (&change, &outcomes[0].refusal) {
                let verdicts = acks.runs.iter().filter(|run| run.kind != AckKind::Release);
                self.settled.extend(verdicts.map(|run| run.from));
            }
            for offset in outcomes[0].acquired.iter().flat_map(|(at, _)| at.0..at.1) {
                let key = self.log.keys[offset as usize];
                let mut earlier =
                    (0..offset).filter(|at| key > 0 && self.log.keys[*at as usize] == key);
                let unfinished = earlier.find(|&at| {
                    self.queue().phase_of(at) != Phase::Done
                        || self.queue().kept.count(at..at + 1) > 0
                });
                assert!(
                    !self.settled.contains(&offset),
                    "offset {offset} is repeated"
                );
                assert_eq!(unfinished, None, "offset {offset} is claimed too early");
                self.held.push((holder, offset));
                self.delivered.insert(offset);
                claimed.push(offset);
            }
        }
        claimed
    }

    /// One exchange with a current view, after all reads.
    fn serve(&mut self, planner: &mut Planner, acks: Vec<QueueChange>) -> Vec<u64> {
        planner.adopt(self.queue());
        while planner.read(&self.log) {}
        let claimed = self.commit(planner.exchange(&self.rules, acks, &[2, 5]));
        planner.adopt(self.queue());
        claimed
    }

    /// As an operator's retry if it `begins`, and otherwise as the coordinator's own work.
    fn retry(&mut self, begins: bool) {
        let log_start = self.log.start;
        self.commit(vec![
            QueueChange::Trim(TrimQueue { log_start }),
            QueueChange::Retry(RetryKept { begins }),
        ]);
    }

    fn end_locks(&mut self) {
        self.now_us += RULES.lock_us;
        let ranges = vec![(0, u64::MAX)];
        self.commit(vec![
            QueueChange::Expire(ExpireLocks {}),
            QueueChange::DeadLettered(DeadLettered {
                keeps_exhausted: false,
                ranges,
                ..DeadLettered::default()
            }),
        ]);
    }
}

fn ack((holder, offset): (u64, u64), kind: AckKind) -> QueueChange {
    let (from, to) = (offset, offset + 1);
    QueueChange::Acknowledge(Acknowledge {
        holder,
        runs: vec![AckRun { from, to, kind }],
        pause_ms: None,
        default_backoff_ms: Vec::new(),
        keeps_rejected: false,
    })
}

#[test]
fn keys_stay_in_order_and_every_message_is_finished() {
    let mut most_kept = 0;
    for seed in 0..36 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let keys = [2, 6, 40][seed as usize % 3];
        let mut world = World::new(Log::of((0..250).map(|_| rng.random_range(0..keys))));
        let keeps = seed >= 18;
        if keeps {
            world.rules = QueueRules {
                delivery_limit: 2,
                has_dead_letters: false,
                keeps_exhausted: true,
                ..RULES
            };
        }
        let mut planners = [Planner::new(world.queue()), Planner::new(world.queue())];
        for _ in 0..600 {
            let planner = &mut planners[rng.random_range(0..2)];
            match rng.random_range(0..200) {
                0 => world.reset(),
                1 => world.log.start = world.log.start.max(world.queue().start + 3).min(250),
                2..6 => *planner = Planner::new(world.queue()),
                6..14 => world.end_locks(),
                14..30 => {
                    let offset = world.queue().start + rng.random_range(0..30);
                    world.log.compacted.insert(offset);
                    planner.1.note_compaction(&planner.0);
                }
                30..40 if keeps => world.retry(rng.random_bool(0.3)),
                40..50 if keeps => planner.1.note_held_key(),
                30..90 => _ = planner.read(&world.log),
                _ => {
                    let kinds = [AckKind::Release, AckKind::Reject];
                    let taken = rng.random_range(0..=world.held.len());
                    let acks = world.held.drain(..taken).map(|held| {
                        let kind = kinds.get(rng.random_range(0..12));
                        ack(held, kind.copied().unwrap_or(AckKind::Accept))
                    });
                    let acks = acks.collect();
                    world.commit(planner.exchange(
                        &world.rules,
                        acks,
                        &[rng.random_range(1..9), 9],
                    ));
                    planner.adopt(world.queue());
                }
            }
            most_kept = most_kept.max(world.queue().kept.count(0..u64::MAX));
        }
        world.end_locks();
        for _ in 0..600 {
            if !world.queue().kept.is_empty() {
                world.retry(true);
            }
            let acks = world.held.drain(..).map(|held| ack(held, AckKind::Accept));
            let acks = acks.collect();
            world.serve(&mut planners[0], acks);
        }
        assert_eq!(world.queue().start, 250, "seed {seed}");
        let mut stored = (world.log.start..250).filter(|at| !world.log.compacted.contains(at));
        let done = if keeps {
            &world.settled
        } else {
            &world.delivered
        };
        assert_eq!(stored.find(|at| !done.contains(at)), None, "seed {seed}");
    }
    assert!(most_kept > 10, "{most_kept}");
}

#[test]
fn one_commit_accepts_a_message_and_claims_its_successor_unless_the_lock_is_gone() {
    let mut world = World::new(Log::of([1, 1, 2, 1]));
    let planner = &mut Planner::new(world.queue());
    assert_eq!(world.serve(planner, Vec::new()), [0, 2]);
    assert_eq!(
        world.serve(planner, vec![ack((2, 0), AckKind::Accept)]),
        [1]
    );
    world.end_locks();
    let stale = planner.exchange(&RULES, vec![ack((2, 1), AckKind::Accept)], &[3]);
    assert_eq!(world.commit(stale), [0; 0]);
    assert_eq!(world.serve(planner, Vec::new()), [1, 2]);
}

#[test]
fn a_held_message_whose_key_is_gone_blocks_all_later_ones() {
    let mut world = World::new(Log::of([1]));
    assert_eq!(
        world.serve(&mut Planner::new(world.queue()), Vec::new()),
        [0]
    );
    world.log.keys.extend([2, 1]);
    world.log.compacted.insert(0);
    let planner = &mut Planner::new(world.queue());
    assert_eq!(world.serve(planner, Vec::new()), [0; 0]);
    assert_eq!(planner.1.blockage(terms(&planner.0)).blockers, [(0, 2)]);
    world.end_locks();
    assert_eq!(world.serve(planner, Vec::new()), [1, 2]);
}

#[test]
fn a_stuck_key_stops_others_only_once_it_fills_the_window() {
    let hot = RULES.max_in_flight as usize - 1;
    let keys = std::iter::repeat_n(1, hot).chain([2, 1, 3]);
    let mut world = World::new(Log::of(keys));
    let planner = &mut Planner::new(world.queue());
    assert_eq!(world.serve(planner, Vec::new()), [0]);
    assert_eq!(world.serve(planner, Vec::new()), [hot as u64]);
    let accepted = ack((2, hot as u64), AckKind::Accept);
    assert_eq!(world.serve(planner, vec![accepted]), [0; 0]);
    assert_eq!(world.serve(planner, Vec::new()), [0; 0]);
    let blockage = planner.1.blockage(terms(&planner.0));
    assert_eq!(blockage.blockers, [(0, hot as u64)]);
    assert!(blockage.is_full);
    assert_eq!(
        world.queue().count(0..u64::MAX, |span| span.deliveries > 0),
        1
    );
}

#[test]
fn reading_ahead_ends_although_the_ready_messages_do_not_fit() {
    for batch_bytes in [1, 3, 100] {
        let world = World::new(Log {
            batch_bytes,
            ..Log::of(1..=100)
        });
        // Keys are known and batches are not, as after an idle second.
        let mut planner = Planner::new(world.queue());
        let light = Log::of(1..=100);
        while planner.read(&light) {}
        planner.1.drop_batches_below(u64::MAX);
        let reads = (0..100).take_while(|_| planner.read(&world.log)).count();
        assert!(reads < 10 && planner.1.has_next(), "{reads} reads");
    }
}
