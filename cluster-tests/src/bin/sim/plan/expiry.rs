//! The plans of `--expiry`: limits that take effect within a run, and episodes in which a node could act on old ones or on damage.
//!
//! An episode lowers one topic's limits until records expire. Most then raise them again while that topic's leader is in trouble.

use super::{Cut, Fault, Plan, QUEUE_STATE, Target, Topic, power_loss};
use crate::check::HeaderHarm::{AnyField, OlderSegment, Timestamp};
use crate::check::queue;
use crate::check::settings::{Change, Limits};
use crate::workload::{Role, WorkerKind};
use crate::world::{Host, Millis, Rng, Stop};

/// The topics, by their replicas. The compacted one has either number.
const THREE: &str = "three";
const ONE: &str = "one";
const COMPACTED: &str = "compacted";

/// The internal topics whose state I50 follows.
pub(crate) const INTERNAL: [&str; 3] = [GROUPS, QUEUE_STATE, SCHEMAS];
const GROUPS: &str = "@groups";
const SCHEMAS: &str = "@schemas";

/// The lower of the two values of `delete_retention_ms`.
const TOMBSTONES: Millis = 1000;
const HOUR: Millis = 3_600_000;
/// Long enough to elect a controller, raise the limits, and outlast the time for which the old ones excuse a deletion.
const CUT: Millis = 5000;

pub struct ExpiryPlan {
    pub plan: Plan,
    /// With their times and topics.
    pub changes: Vec<(Millis, String, Change)>,
    /// Of the controller and of internal topics.
    pub snapshot_after_entries: u64,
    pub scrubs: bool,
}

impl ExpiryPlan {
    /// Three nodes, two topics and their writer.
    fn calm() -> Self {
        let mut plan = Plan::calm(&[Role::SteadyWriter], 0);
        plan.topic_settings = &[("segment_ms", "400")];
        plan.topics[0].name = THREE.into();
        plan.topics.push(Topic {
            name: ONE.into(),
            replication: 1,
            ..plan.topics[0].clone()
        });
        Self {
            plan,
            changes: Vec::new(),
            snapshot_after_entries: 16,
            scrubs: false,
        }
    }

    pub fn draw(rng: &Rng) -> Self {
        let mut it = Self::calm();
        (it.snapshot_after_entries, it.scrubs) = (rng.pick(&[6, 12, 24]), rng.one_in(4));
        // With five, a partition can keep its majority on the side without the controller.
        it.plan.nodes = if rng.one_in(8) { 5 } else { 3 };
        let mut topics = vec![THREE, ONE];
        if rng.one_in(3) {
            topics.push(COMPACTED);
            it.add_compacted(rng.pick(&[1, 1, 3]));
        }
        // Each of the last two adds the eight Raft groups of an internal topic.
        let optional = [
            (Role::OldReader, 2),
            (Role::Trimmer, 3),
            (Role::Producer, 6),
            (Role::Committer, 5),
            (Role::Transactor, 16),
        ];
        let drawn = optional.into_iter().filter(|(_, odds)| rng.one_in(*odds));
        it.plan.roles.extend(drawn.map(|(role, _)| role));
        for _ in 0..2 {
            it.add_episode(&topics, rng);
        }
        for _ in 0..rng.within(0..3) {
            let faults = [
                Fault::Stop(power_loss(rng)),
                Fault::Pause,
                Fault::ResetConnections,
                Fault::Delay { ms: 40 },
                Fault::SlowDisk { ms: 40 },
                Fault::Partition(Cut::OnePeer),
                Fault::DamageStateMachines,
            ];
            it.plan.add(rng.pick(&faults), rng);
        }
        if rng.one_in(6) {
            it.add_queue();
            it.repair_internal(QUEUE_STATE, rng);
        }
        if rng.one_in(4) {
            it.plan.roles.push(Role::SchemaClient);
            it.repair_internal(SCHEMAS, rng);
        }
        if it.plan.roles.contains(&Role::Committer) {
            it.repair_internal(GROUPS, rng);
        }
        it
    }

    /// It takes from the topics that are not compacted.
    fn add_queue(&mut self) {
        let settings = queue::Settings {
            lock: 1000,
            has_wrong_clock: false,
            delivery_limit: 3,
            max_in_flight: 100,
            dead_letters_after: None,
            backoff: &[],
            delay: 0,
            parks: false,
            keeps: false,
            order: None,
        };
        self.plan.queue = Some(settings);
        self.plan.roles.extend([
            Role::Worker(WorkerKind::Manual, settings),
            Role::QueueMonitor(settings),
        ]);
    }

    /// Three times, a node's replicas of that topic are damaged and reopened.
    fn repair_internal(&mut self, topic: &'static str, rng: &Rng) {
        for _ in 0..3 {
            let at = rng.within(2000..self.plan.duration - 300);
            self.plan.actions.push(super::Action {
                during: at..at,
                fault: Fault::DamageInternalTopic(topic),
                target: Target::Node(Host(1 + rng.within(0..self.plan.nodes))),
            });
        }
    }

    fn add_compacted(&mut self, replication: u32) {
        self.plan.topics.push(Topic {
            name: COMPACTED.into(),
            replication,
            delete_retention: Some(TOMBSTONES),
            ..self.plan.topics[0].clone()
        });
        self.plan.side_roles.push(Role::SteadyWriter);
    }

    /// Meanwhile the other topics change at random, and some of that is refused.
    fn add_episode(&mut self, topics: &[&'static str], rng: &Rng) {
        let (began, mut topic) = (self.plan.duration, rng.pick(topics));
        match rng.within(0..4) {
            0 => self.cut_off(topic, rng),
            1 => self.restart(topic, rng),
            2 => self.repair(topic, rng),
            _ => {
                topic = THREE;
                self.damage_headers(rng);
            }
        }
        for other in topics.iter().filter(|other| **other != topic) {
            for _ in 0..rng.within(1..4) {
                let at = rng.within(began..self.plan.duration);
                let (limits, protected) = match rng.within(0..6) {
                    0 => (None, Some(false)),
                    1 => (Some(high(other, rng)), rng.one_in(2).then_some(true)),
                    _ => (Some(low(other, rng)), rng.one_in(4).then_some(true)),
                };
                self.change(at, other, Change { limits, protected });
            }
        }
    }

    fn change(&mut self, at: Millis, topic: &str, change: Change) {
        self.changes.push((at, topic.into(), change));
    }

    /// Begins an episode. Returns a time by which records expire.
    fn lower(&mut self, topic: &str, limits: Limits, rng: &Rng) -> Millis {
        let at = self.plan.duration;
        for (limits, protected) in [(None, Some(false)), (Some(limits), None)] {
            self.change(at, topic, Change { limits, protected });
        }
        at + rng.within(1500..2200)
    }

    /// Up to 20 further entries follow, so that the change may be in a snapshot or after it.
    fn raise(&mut self, at: Millis, topic: &str, rng: &Rng) {
        let (limits, protected) = (Some(high(topic, rng)), rng.one_in(2).then_some(true));
        self.change(at, topic, Change { limits, protected });
        for _ in 0..rng.pick(&[0, 2, 10]) {
            self.change(at, topic, Change::default());
        }
    }

    /// Hits the topic's leader. The episode lasts at least as long.
    fn hit(&mut self, topic: &'static str, fault: Fault, from: Millis, lasts: Millis) {
        self.plan.actions.push(super::Action {
            during: from..from + lasts,
            fault,
            target: Target::LeaderOf(topic),
        });
        self.plan.duration = self.plan.duration.max(from + lasts);
    }

    /// The leader does not hear that the limits were raised.
    fn cut_off(&mut self, topic: &'static str, rng: &Rng) {
        let at = self.lower(topic, low(topic, rng), rng);
        let cut = rng.pick(&[Cut::Minority, Cut::Minority, Cut::Inbound, Cut::Outbound]);
        self.hit(topic, Fault::Partition(cut), at, CUT);
        self.raise(at + 40, topic, rng);
    }

    /// The leader is down meanwhile, and returns with the old limits. In half of the episodes it then reaches no peer.
    fn restart(&mut self, topic: &'static str, rng: &Rng) {
        let at = self.lower(topic, low(topic, rng), rng);
        let stop = rng.pick(&[Stop::Graceful, Stop::Kill, power_loss(rng)]);
        let down = rng.within(800..3000);
        self.hit(topic, Fault::Stop(stop), at, down);
        if rng.one_in(2) {
            self.hit(topic, Fault::Partition(Cut::Isolate), at, CUT);
        }
        self.raise(at + 200, topic, rng);
        self.plan.duration = self.plan.duration.max(at + down + 1000);
    }

    /// The leader has heard of it, and then its replica of the controller is repaired.
    fn repair(&mut self, topic: &'static str, rng: &Rng) {
        let at = self.lower(topic, low(topic, rng), rng);
        self.raise(at, topic, rng);
        let damaged_at = at + rng.pick(&[600, 600, 2600]);
        self.hit(topic, Fault::DamageStateMachines, damaged_at, 1500);
    }

    /// The limits stay. In half of the episodes the leader restarts, and so forgets what it knew of its segments.
    fn damage_headers(&mut self, rng: &Rng) {
        let at = self.lower(THREE, by_age(rng.pick(&[2000, 3000])), rng);
        for _ in 0..rng.within(1..5) {
            let harm = rng.pick(&[OlderSegment, OlderSegment, Timestamp, AnyField]);
            self.hit(THREE, Fault::DamageHeader(harm), at, 2500);
        }
        if rng.one_in(2) {
            self.restart_damaged_leader(at);
        }
    }

    fn restart_damaged_leader(&mut self, at: Millis) {
        self.hit(THREE, Fault::Stop(Stop::Kill), at, 200);
        if !self.plan.roles.contains(&Role::LeaderMover) {
            self.plan.roles.push(Role::LeaderMover);
        }
    }
}

pub fn by_age(ms: Millis) -> Limits {
    Limits {
        ms: Some(ms),
        ..Limits::NONE
    }
}

/// The model does not know the size of a compacted log, so that has no size limit.
fn low(topic: &str, rng: &Rng) -> Limits {
    let (ms, bytes) = (
        Some(rng.pick(&[500, 1000, 1500])),
        Some(rng.pick(&[0, 10_000, 30_000])),
    );
    let (ms, bytes) = match topic {
        COMPACTED => (rng.pick(&[None, None, Some(3000)]), None),
        _ => rng.pick(&[(ms, None), (ms, None), (None, bytes), (ms, bytes)]),
    };
    Limits {
        deletes: true,
        ms,
        bytes,
        tombstones: (topic == COMPACTED).then_some(TOMBSTONES),
    }
}

/// Some keep low limits, which their cleanup policy ignores.
fn high(topic: &str, rng: &Rng) -> Limits {
    let ignored = Limits {
        deletes: false,
        ..low(topic, rng)
    };
    Limits {
        tombstones: (topic == COMPACTED && rng.one_in(2)).then_some(HOUR),
        ..rng.pick(&[Limits::NONE, by_age(HOUR), ignored])
    }
}

pub(crate) fn cut_off_retention(rng: &Rng) -> ExpiryPlan {
    let mut plan = ExpiryPlan::calm();
    plan.cut_off(ONE, rng);
    plan
}

pub(crate) fn cut_off_compaction(rng: &Rng) -> ExpiryPlan {
    let mut plan = ExpiryPlan::calm();
    plan.add_compacted(1);
    let compacting = Limits {
        tombstones: Some(TOMBSTONES),
        ..Limits::NONE
    };
    let at = plan.lower(COMPACTED, compacting, rng);
    plan.hit(COMPACTED, Fault::Partition(Cut::Isolate), at, CUT);
    plan.raise(at + 40, COMPACTED, rng);
    plan
}

pub(crate) fn repaired_controller(rng: &Rng) -> ExpiryPlan {
    let mut plan = ExpiryPlan::calm();
    plan.repair(THREE, rng);
    plan
}

pub(crate) fn repaired_groups(rng: &Rng) -> ExpiryPlan {
    let mut it = with_repairs_of(GROUPS, rng);
    it.plan.roles.extend([Role::Committer; 3]);
    it
}

pub(crate) fn repaired_queues(rng: &Rng) -> ExpiryPlan {
    let mut it = with_repairs_of(QUEUE_STATE, rng);
    it.add_queue();
    it
}

pub(crate) fn repaired_schemas(rng: &Rng) -> ExpiryPlan {
    let mut it = with_repairs_of(SCHEMAS, rng);
    it.plan.roles.push(Role::SchemaClient);
    it
}

/// The controller stays intact, so that only that topic's state can go back.
fn with_repairs_of(topic: &'static str, rng: &Rng) -> ExpiryPlan {
    let mut it = ExpiryPlan::calm();
    it.plan.duration = 5000;
    it.repair_internal(topic, rng);
    it
}

/// A leader restarts with damaged headers, and leads the first expiry. Only a limit of over a minute keeps records from before a
/// restart until their node may delete again.
pub(crate) fn aged_headers(rng: &Rng) -> ExpiryPlan {
    const WRITTEN_BY: Millis = 4000;
    const LIMIT: Millis = 66_000;
    let mut it = ExpiryPlan::calm();
    it.plan.topics.truncate(1);
    it.lower(THREE, by_age(LIMIT), rng);
    for _ in 0..4 {
        it.hit(THREE, Fault::DamageHeader(OlderSegment), WRITTEN_BY, 0);
    }
    it.restart_damaged_leader(WRITTEN_BY);
    it.plan.duration = LIMIT + WRITTEN_BY;
    it.plan.idle = WRITTEN_BY..it.plan.duration;
    it
}
