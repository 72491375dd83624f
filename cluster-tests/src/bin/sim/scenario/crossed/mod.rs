//! A run that crosses give-ups with the other features (I53, I54).
//!
//! It has one to three episodes: a workload under faults, damage that no replica can repair, an operator who gives it up, and often an
//! audit. The checker sees only what clients and the operator are told.

pub(super) mod damage;

use std::collections::BTreeMap;
use std::rc::Rc;

use imprint_node_server::node::recover::Effect;
use imprint_node_state::controller::{
    GROUPS_TOPIC, QUEUES_TOPIC, SCHEMAS_TOPIC, TRANSACTIONS_TOPIC,
};
use imprint_raft::offline::repair::MarkerOutcome;

use crate::check::Invariant::{self, Convergence, Liveness, OnlyAnnounced};
use crate::faults::Undo;
use crate::history::{self, note, require};
use crate::plan::crossed::{FORGET_AFTER, Switches};
use crate::plan::power_loss;
use crate::random_faults;
use crate::workload::crossed::{self, left_out, operator};
use crate::workload::{Activity, Actor, Shared, admin};
use crate::world::drive::{flip, group_dir};
use crate::world::{Host, Machine, Millis, Rng, Service, Stop, World, now};

/// Longer than any client waits, so that it reports what is wrong.
const PATIENCE: Millis = 90_000;
/// Clients pause in a longer wait, which would otherwise take most of the seed's time.
const BUSY_FOR: Millis = 4000;

const INTERNAL_TOPICS: [&str; 4] = [
    TRANSACTIONS_TOPIC,
    GROUPS_TOPIC,
    QUEUES_TOPIC,
    SCHEMAS_TOPIC,
];

const GAPS: &str = "gaps";
const RECORDED: &str = "lost markers with a recorded outcome";
const UNKNOWN: &str = "transactions aborted for lack of an outcome";
const CONTROLLER_CUTS: &str = "cuts of the controller";
const INTERNAL_CUTS: &str = "cuts of internal topics";
const FILES: &str = "damaged history files";
const MEMBERS: &str = "replaced members";

struct Run {
    world: World,
    shared: Rc<Shared>,
    on: Switches,
    rng: Rng,
    members: Vec<Host>,
    /// All machines of the cluster, which the standby's is not.
    machines: Vec<Host>,
    /// The controller's log is cut no earlier, so that its members and the lasting topics stay.
    controller_floor: u64,
    counts: BTreeMap<&'static str, usize>,
}

/// Returns only if every invariant has held.
pub(crate) fn run(seed: u64) {
    let rng = Rng::new(seed);
    let on = Switches::draw(&rng.fork());
    note!("{on:?}");
    let mut world = World::new(
        on.nodes,
        u64::from(on.members),
        &on.node_settings(),
        &rng,
        &rng.fork(),
    );
    let machines = world.nodes();
    for machine in &mut world.machines {
        machine.snapshot_after_entries = on.snapshot_after_entries;
    }
    let interval = [("mirror.interval", "300ms".to_owned())];
    let standby = on.link.then(|| world.add_cluster_of_one(&interval, &rng));
    let mut run = Run {
        world,
        shared: Rc::default(),
        on,
        rng,
        members: machines[..on.nodes as usize].to_vec(),
        machines,
        controller_floor: 0,
        counts: [
            GAPS,
            RECORDED,
            UNKNOWN,
            CONTROLLER_CUTS,
            INTERNAL_CUTS,
            FILES,
            MEMBERS,
        ]
        .map(|name| (name, 0))
        .into(),
    };
    run.play(standby);
    history::report_counts(&Vec::from_iter(run.counts.clone()));
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(run);
}

impl Run {
    fn play(&mut self, standby: Option<Host>) {
        let on = self.on;
        self.await_ready();
        self.perform("the set-up", operator::set_up(self.actor(), on));
        if let Some(host) = standby {
            self.perform("the link", operator::link(self.actor(), host));
        }
        self.raise_controller_floor();
        let _clients = self.world.spawn_client(crossed::run(self.actor(), on));
        let episodes = self.rng.pick(&[1, 1, 2, 2, 3]);
        let (replaces_after, pauses_after) =
            (self.rng.within(0..episodes), self.rng.within(0..episodes));
        for episode in 0..episodes {
            self.work_under_faults();
            self.give_up_something();
            self.pass(self.rng.within(0..1000));
            if on.members && episode == replaces_after {
                self.replace_member();
            }
            if on.forgetting && episode == pauses_after {
                self.shared.activity.set(Activity::Idle);
                self.pass(FORGET_AFTER + 15_000);
                self.shared.model.borrow_mut().crossed.committed_offset = 0;
            }
            if episode + 1 < episodes && self.rng.one_in(2) {
                self.shared.activity.set(Activity::Idle);
                self.perform("the audit", crossed::audit(self.actor(), on));
            }
            self.shared.activity.set(Activity::Busy);
        }
        self.pass(500);
        self.shared.activity.set(Activity::Over);
        self.perform("the audit", crossed::audit(self.actor(), on));
        self.perform(
            "the deliveries",
            crossed::await_deliveries(self.actor(), on),
        );
        if let Some(host) = standby {
            self.perform("the promotion", operator::promote(self.actor(), host));
            self.perform("the partial link", left_out::switch(self.actor(), host));
        }
        let verify = self.world.spawn_client(admin::verify(self.actor()));
        self.wait(Convergence, |_| {
            (!verify.is_finished()).then(|| "verify does not find the replicas equal".into())
        });
    }

    fn actor(&self) -> Actor {
        Actor::new(&self.world, &self.shared, true, self.rng.fork()).knowing(&self.machines)
    }

    fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.members.iter().map(|host| self.world.machine_of(*host))
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn step(&mut self) {
        self.world.step();
        // Seeds that lag refuse a new node, and its supervisor starts it again.
        for host in &self.members {
            let service = &mut self.world.machine(*host).service;
            if *service == (Service::Refused { had_joined: false }) {
                *service = Service::Member;
            }
        }
    }

    fn pass(&mut self, time: Millis) {
        let until = now() + time;
        while now() < until {
            self.step();
        }
    }

    fn wait(&mut self, invariant: Invariant, unmet: impl Fn(&Self) -> Option<String>) {
        let (deadline, activity) = (now() + PATIENCE, self.shared.activity.get());
        while let Some(what) = unmet(self) {
            require!(invariant, now() < deadline, "{what}");
            if now() + PATIENCE > deadline + BUSY_FOR && activity == Activity::Busy {
                self.shared.activity.set(Activity::Idle);
            }
            self.pass(20);
        }
        self.shared.activity.set(activity);
    }

    fn perform(&mut self, what: &str, task: impl Future<Output = ()> + 'static) {
        note!("{what} begins");
        let task = self.world.spawn_client(Box::pin(task));
        self.wait(OnlyAnnounced, |_| {
            (!task.is_finished()).then(|| format!("{what} does not end"))
        });
    }

    fn await_ready(&mut self) {
        self.wait(Liveness, |run| {
            run.machines().find_map(|machine| {
                let Some(node) = machine.internals().filter(|_| machine.is_up()) else {
                    return Some(format!("{} is not up", machine.host));
                };
                let down = machine.in_process(|| node.groups.down_groups());
                let why = down.first().map(|down| format!("{down:?}"));
                let why = why.or_else(|| node.core.readiness().err().map(|why| why.to_string()))?;
                Some(format!("{}: {why}", machine.host))
            })
        });
        note!("all nodes are ready");
    }

    fn raise_controller_floor(&mut self) {
        let ends = self
            .machines()
            .filter_map(|machine| Some(machine.internals()?.groups.get(0)?.commit_offset()));
        self.controller_floor = ends.max().unwrap_or(0);
    }

    fn work_under_faults(&mut self) {
        let mut undos: Vec<Undo> = Vec::new();
        for _ in 0..self.rng.within(0..3) {
            self.pass(self.rng.within(100..800));
            // These faults need a peer.
            if self.members.len() > 1 {
                undos.push(random_faults::hit(
                    self.rng.pick(&self.members),
                    &mut self.world,
                    &self.rng,
                ));
            }
        }
        self.pass(self.rng.within(100..1000));
        undos.into_iter().for_each(|undo| undo(&mut self.world));
        self.await_ready();
        self.pass(self.rng.within(300..1800));
    }

    fn replace_member(&mut self) {
        let (new, old) = (Host(self.on.nodes + 1), self.rng.pick(&self.members));
        self.perform("the addition", operator::add_member(self.actor(), new));
        self.world.machine(new).service = Service::Member;
        self.members.push(new);
        self.await_ready();
        self.members.retain(|host| *host != old);
        self.perform("the removal", operator::remove_member(self.actor(), old));
        self.raise_controller_floor();
        self.count(MEMBERS);
    }

    fn give_up_something(&mut self) {
        let on = self.on;
        let are_used = [true, on.groups, on.queue, on.schemas];
        let internal = INTERNAL_TOPICS.into_iter().zip(are_used);
        let internal =
            Vec::from_iter(internal.filter_map(|(topic, is_used)| is_used.then_some(topic)));
        match self.rng.within(0..12) {
            0..3 => {
                let topic = self.rng.pick(&internal);
                let node = self
                    .machines()
                    .find_map(Machine::internals)
                    .expect("all nodes are ready");
                let mut groups = node.raft_groups_of(topic);
                groups.retain(|id| {
                    self.machines()
                        .any(|it| !damage::batches(it, *id).is_empty())
                });
                if !groups.is_empty() {
                    self.give_up_offline((self.rng.pick(&groups), 0), Some(topic));
                }
            }
            3 | 4 if on.passing_topics || self.rng.one_in(3) => {
                self.give_up_offline((0, self.controller_floor), None)
            }
            5 | 6 if self.damage_history() => {}
            _ => {
                let lasting = self
                    .shared
                    .model
                    .borrow()
                    .crossed
                    .partitions(|log| !log.is_passing);
                self.give_up_offline((self.rng.pick(&lasting).id, 0), None);
            }
        }
    }

    /// Damages a history file of the compacted topic on every replica, and gives it up. False if they share none.
    fn damage_history(&mut self) -> bool {
        let partitions = self
            .shared
            .model
            .borrow()
            .crossed
            .partitions(|log| log.is_compacted);
        let Some(partition) = partitions.into_iter().next() else {
            return false;
        };
        let (dir, disks) = (
            group_dir(partition.id).join("history"),
            Vec::from_iter(self.machines().map(|it| it.drive.disk.clone())),
        );
        let mut files = disks[0].files();
        files.retain(|file| {
            file.starts_with(&dir) && file.extension().is_some_and(|it| it == "seg")
        });
        files.retain(|file| {
            disks
                .iter()
                .all(|disk| disk.contents(file).is_ok_and(|bytes| !bytes.is_empty()))
        });
        if files.is_empty() {
            return false;
        }
        let file = self.rng.pick(&files);
        note!("flip a bit everywhere in {}", file.display());
        for disk in disks {
            let at = self
                .rng
                .index(disk.contents(&file).map_or(1, |bytes| bytes.len()));
            disk.rewrite(&file, flip(at, 0)).expect("it was just read");
        }
        self.perform(
            "giving up a file",
            operator::give_up_history(self.actor(), partition),
        );
        self.count(FILES);
        true
    }

    /// Stops all nodes, and damages the Raft group from the offset in `place` on. `internal` is its topic, if it is such a one.
    fn give_up_offline(&mut self, place: (u64, u64), internal: Option<&str>) {
        let (group, how) = (
            place.0,
            self.rng
                .pick(&[Stop::Graceful, Stop::Kill, power_loss(&self.rng)]),
        );
        for host in self.members.clone() {
            self.world.machine(host).stop(how);
        }
        self.wait(Liveness, |run| {
            run.machines()
                .find(|it| it.is_running())
                .map(|it| format!("{} does not stop", it.host))
        });
        let has_replica = |machine: &&Machine| {
            machine
                .drive
                .disk
                .files()
                .iter()
                .any(|file| file.starts_with(group_dir(group)))
        };
        let replicas = Vec::from_iter(self.machines().filter(has_replica));
        let most = if group == 0 || internal.is_some() {
            1
        } else {
            3
        };
        for effect in damage::give_up(&replicas, place, most, &self.rng) {
            self.announce(effect, internal);
        }
        for host in self.members.clone() {
            self.world.machine(host).allow_start();
        }
        self.await_ready();
        // A segment that was just adopted shares its bytes with a history file.
        let log = self.shared.model.borrow().crossed.logs.get(&group).cloned();
        if let Some(log) = log.filter(|log| log.is_compacted || self.on.bucket) {
            self.perform(
                "giving up a file",
                operator::give_up_history(self.actor(), log.partition),
            );
        }
    }

    /// Tells the ledger what a dry run has said.
    fn announce(&mut self, effect: Effect, internal: Option<&str>) {
        let shared = Rc::clone(&self.shared);
        let ledger = &mut shared.model.borrow_mut().crossed;
        ledger.give_ups += 1;
        let loss = match effect {
            Effect::Truncation { loss, .. } => loss,
            Effect::Gaps(gaps) => {
                for gap in &gaps.gaps {
                    // A history file may have the offsets that nobody reads from segments any more.
                    ledger.announce_gap(
                        gaps.group,
                        gap.offsets.start.max(gaps.needed_from)..gap.offsets.end,
                    );
                    note!("{gap:?}");
                    self.count(GAPS);
                    for marker in &gap.markers {
                        let is_unknown = marker.outcome == MarkerOutcome::Unknown;
                        self.count(if is_unknown { UNKNOWN } else { RECORDED });
                        if is_unknown {
                            ledger.announce_abort(
                                gaps.group,
                                marker.producer_id,
                                marker.offsets.clone(),
                            );
                        }
                    }
                }
                return;
            }
        };
        note!("{internal:?} is cut: {loss:?}");
        require!(
            OnlyAnnounced,
            loss.group == 0 || internal.is_some(),
            "a topic's partition is truncated"
        );
        self.count(internal.map_or(CONTROLLER_CUTS, |_| INTERNAL_CUTS));
        let mut cut =
            Vec::from_iter(internal.map(|topic| (topic, loss.to_offset - loss.from_offset)));
        if internal.is_none() {
            ledger
                .logs
                .values_mut()
                .for_each(|log| log.may_be_gone = log.is_passing);
            let known = Vec::from_iter(self.machines().map(|it| damage::Stopped::new(it).topics()));
            let is_lost = |topic: &&str| known.iter().any(|all| !all.iter().any(|it| it == topic));
            cut.extend(
                INTERNAL_TOPICS
                    .into_iter()
                    .filter(is_lost)
                    .map(|topic| (topic, u64::MAX)),
            );
        }
        for (topic, entries) in cut {
            match topic {
                GROUPS_TOPIC => ledger.committed_offset = 0,
                QUEUES_TOPIC => ledger.accepted.clear(),
                SCHEMAS_TOPIC => {
                    let kept = ledger.kept_schemas.len().saturating_sub(entries as usize);
                    ledger.kept_schemas.truncate(kept);
                }
                _ => {
                    for partition in ledger.partitions(|_| true) {
                        for (producer, offset) in
                            self.machines().flat_map(|it| unmarked(it, partition.id))
                        {
                            ledger.announce_orphan(partition.id, producer, offset);
                        }
                    }
                }
            }
        }
    }
}

/// By producer, the first offset of a transaction that has no marker on this replica.
fn unmarked(machine: &Machine, group: u64) -> BTreeMap<u64, u64> {
    let mut open = BTreeMap::new();
    for (offset, copy) in damage::batches(machine, group) {
        match (copy.batch.marker(), copy.batch.producer()) {
            (Some(marker), _) => _ = open.remove(&marker.producer_id),
            (None, Some(stamp)) => _ = open.entry(stamp.producer_id).or_insert(offset),
            (None, None) => {}
        }
    }
    open
}
