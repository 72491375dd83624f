//! The phases of a run: set-up, perhaps a past, workload under faults, liveness, audit.

pub(crate) mod crossed;
pub mod cuts;
pub(crate) mod erasure;
pub mod expiry;
mod past;
pub(crate) mod repair;
pub(crate) mod transfers;

use std::rc::Rc;

use tokio::task::JoinHandle;

use crate::Variant;
use crate::check::Invariant::{
    self, Atomicity, Bounds, ClosedReplicas, ConsumerGroups, Convergence, HistorySettles, Liveness,
    QueueProgress, RecordedOffsets,
};
use crate::check::published::Published;
use crate::check::replicas::Observer;
use crate::check::{Log, Model, audit, lives, manifests, objects};
use crate::faults::{Fault, Target, Undo};
use crate::history::{note, require};
use crate::plan::Plan;
use crate::workload::{
    Activity, Actor, Role, Shared, admin, queue, tables, tiering, transactions, writers,
};
use crate::world::bucket::{Site, Trouble};
use crate::world::{Host, Millis, Rng, World, now};

/// How often the replicas are looked at. Replies are checked as they arrive.
const OBSERVE_EVERY: Millis = 20;

/// The liveness bounds. They count from when the last fault has ended and every node has started.
const LEADER_WITHIN: Millis = 2000;
const WRITE_WITHIN: Millis = 3000;
const CAUGHT_UP_WITHIN: Millis = 30_000;
/// From the last upload.
const EVICTED_WITHIN: Millis = 10_000;
/// For everything that has no bound of its own.
const PATIENCE: Millis = 30_000;

const BEFORE_RESET: Millis = 900;

type Task = JoinHandle<()>;

struct Scenario {
    world: World,
    shared: Rc<Shared>,
    observer: Observer,
    published: Published,
    /// Whether the main clients use a compacted topic.
    compacts: bool,
    rng: Rng,
}

/// Returns only if every invariant has held.
pub fn run(seed: u64, variant: &Variant) {
    if variant.damage_indexes {
        return run_with_damaged_indexes(seed, variant);
    }
    let rng = Rng::new(seed);
    if variant.order {
        let (plan, bucket_rng) = (Plan::with_key_order(seed, variant, &rng.fork()), rng.fork());
        return run_plan(&plan, rng, &bucket_rng, None, variant.break_sync);
    }
    let mut plan = Plan::draw(&rng.fork());
    if variant.flip_bit {
        plan.add(Fault::BitFlip, &rng);
    }
    let past =
        (variant.past || seed % 4 == 3 && !variant.lasting).then(|| Rng::new(seed ^ 1 << 63));
    if let Some(rng) = &past {
        plan.add_faults_after_past(rng);
    }
    let has_transactions = variant.transactions || seed % 10 == 7;
    let compacts = variant.compaction
        || seed % 7 == 6 && !variant.consumer_protocol && !variant.lasting
        || variant.queues && has_transactions;
    let is_lean = variant.lean || variant.queues || variant.lasting;
    let has_consumer_protocol = variant.consumer_protocol || seed % 20 == 16 && !compacts;
    if variant.kafka || matches!(seed % 10, 3 | 8) || has_consumer_protocol {
        plan.add_kafka_clients(&Rng::new(seed.rotate_left(32)));
    }
    if has_consumer_protocol {
        plan.use_consumer_protocol(&Rng::new(seed.rotate_left(24)));
    }
    if variant.transactions && variant.kafka {
        plan.roles.retain(|role| *role != Role::KafkaTransactor);
        plan.roles.push(Role::KafkaTransactor);
    } else if has_transactions {
        plan.roles.push(Role::Transactor);
    }
    if compacts {
        plan.add_compaction(&Rng::new(seed.rotate_left(48)));
    }
    if variant.queues {
        plan.add_queue(
            &Rng::new(seed.rotate_left(40)),
            &Rng::new(seed.rotate_left(44)),
        );
    }
    plan.choose_compression(&Rng::new(seed.rotate_left(16)));
    plan.choose_crowding(&Rng::new(seed.rotate_left(56)));
    match variant.lasting {
        true => plan.make_one_node_sick(&Rng::new(!seed)),
        false => plan.maybe_add_operator(&Rng::new(!seed)),
    }
    let tier_rng = Rng::new(seed.rotate_left(8) ^ 1);
    if !is_lean {
        plan.add_side_topic(&tier_rng);
        plan.add_tiering(&tier_rng);
    }
    run_plan(&plan, rng, &tier_rng, past, variant.break_sync);
}

fn run_with_damaged_indexes(seed: u64, variant: &Variant) {
    let (rng, compacts) = (Rng::new(seed), variant.compaction || seed % 14 == 6);
    let mut plan = Plan::with_damaged_indexes(&rng.fork(), compacts);
    if variant.flip_bit {
        plan.add(Fault::BitFlip, &rng);
    }
    if variant.transactions || seed % 3 == 1 {
        plan.roles.push(Role::Transactor);
    }
    if compacts {
        plan.add_compaction(&rng.fork());
    }
    let bucket_rng = rng.fork();
    run_plan(&plan, rng, &bucket_rng, None, variant.break_sync);
}

/// Returns only if every invariant has held. With `past`, the cluster lives through one that is drawn from it.
pub(crate) fn run_plan(plan: &Plan, rng: Rng, tier_rng: &Rng, past: Option<Rng>, break_sync: bool) {
    let (compacts, is_lean) = (plan.compacts(), plan.tiering.is_none());
    note!(
        "{} nodes, {:?}, max_producers {:?}, max_awake_leaders {:?}, {:?}",
        plan.nodes,
        plan.topics,
        plan.max_producers,
        plan.max_awake_leaders,
        plan.tiering
    );
    let settings = plan.node_settings();
    let world = World::new(plan.nodes, plan.spares, &settings, &rng, tier_rng);
    let mut scenario = Scenario::new(world, plan, rng);
    scenario.set_up(plan);
    for machine in &scenario.world.machines {
        machine.drive.disk.ignore_syncs(break_sync);
    }
    if let Some(rng) = &past {
        scenario.move_during_repair(plan, rng);
    }
    let (endless, mut finite): (Vec<Role>, Vec<Role>) =
        plan.roles.iter().partition(|role| role.is_endless());
    let is_held_back = |role: &mut Role| past.is_some() && matches!(role, Role::Operator(_));
    let operator = Vec::from_iter(finite.extract_if(.., is_held_back));
    let order = plan.queue.and_then(|queue| queue.order);
    let resets = order.map_or(0, |order| order.resets);
    let is_monitor = |role: &mut Role| resets > 0 && matches!(role, Role::QueueMonitor(_));
    let monitor = Vec::from_iter(finite.extract_if(.., is_monitor));
    scenario.shared.keys.set(order.map(|order| order.keys));
    let endless = scenario.start_clients(&endless, compacts);
    let mut finite = scenario.start_clients(&finite, compacts);
    finite.extend(scenario.start_clients(&plan.side_roles, !compacts));
    if let Some(rng) = &past {
        scenario.live_through_changes(plan, rng);
        finite.extend(scenario.start_clients(&operator, compacts));
    }
    (0..resets).for_each(|_| scenario.reset_queue());
    finite.extend(scenario.start_clients(&monitor, compacts));
    scenario.inject_faults(plan);
    scenario.set_bucket_outage(plan.tiering.and_then(|tiering| tiering.last_outage));
    scenario.recover(&finite);
    scenario.set_bucket_outage(None);
    if plan.long_segments.is_some() {
        scenario.search_damaged_indexes();
    }
    if plan.has_role(Role::is_group_member) {
        scenario.wait(ConsumerGroups, now() + PATIENCE, audit::unmet_delivery);
    }
    if plan.has_role(Role::is_transactor) {
        scenario.audit_transactions();
    }
    if plan.queue.is_some() {
        scenario.audit_queue();
    }
    endless.iter().for_each(Task::abort);
    if compacts || !is_lean {
        scenario.finish_compaction();
    }
    if !is_lean {
        scenario.finish_tiering();
    }
    scenario.audit();
    scenario.shared.model.borrow().errors.audit();
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(scenario);
}

impl Scenario {
    fn new(world: World, plan: &Plan, rng: Rng) -> Self {
        Self {
            world,
            shared: Rc::default(),
            observer: Observer::default(),
            published: Published::default(),
            compacts: plan.compacts(),
            rng,
        }
    }

    fn actor(&self) -> Actor {
        self.actor_for(self.compacts)
    }

    /// A client of the compacted topics, or of the others.
    fn actor_for(&self, is_compacted: bool) -> Actor {
        Actor::new(&self.world, &self.shared, is_compacted, self.rng.fork())
    }

    fn advance(&mut self) {
        let until = now() + OBSERVE_EVERY;
        while now() < until {
            self.world.step();
            let model = &mut self.shared.model.borrow_mut();
            model.queue.follow_coordinator(&self.world);
            model.follow_deletions(&self.world);
            model.hits.check_spared(&self.world);
            self.published.observe(&self.world, model);
        }
        self.shared
            .model
            .borrow_mut()
            .follow_placement(&mut self.world);
        self.observer
            .observe(&self.world, &mut self.shared.model.borrow_mut());
    }

    /// Runs until nothing is `unmet`. Passing the deadline violates `invariant`.
    fn wait(
        &mut self,
        invariant: Invariant,
        deadline: Millis,
        unmet: impl Fn(&World, &Model) -> Option<String>,
    ) {
        loop {
            let Some(what) = unmet(&self.world, &self.shared.model.borrow()) else {
                return;
            };
            require!(invariant, now() < deadline, "{what}");
            self.advance();
        }
    }

    fn join(&mut self, invariant: Invariant, deadline: Millis, tasks: &[Task], otherwise: &str) {
        self.wait(invariant, deadline, |_, _| {
            (!tasks.iter().all(Task::is_finished)).then(|| otherwise.into())
        });
    }

    fn set_up(&mut self, plan: &Plan) {
        self.shared.model.borrow_mut().errors.evicts_producers = plan.max_producers.is_some();
        self.shared.long_segments.set(plan.long_segments);
        self.wait(Liveness, PATIENCE, audit::unmet_readiness);
        if plan.tiering.is_some() {
            let task = self.world.spawn_client(tiering::set_up(self.actor()));
            self.join(Liveness, PATIENCE, &[task], "the bucket was not set");
        }
        for topic in &plan.topics {
            let disks = self
                .world
                .machines
                .iter()
                .map(|machine| (machine.host, machine.drive.disk.clone()));
            let create = admin::create_topic(
                self.actor(),
                topic.clone(),
                plan.topic_settings,
                disks.collect(),
                plan.max_producers,
            );
            let task = self.world.spawn_client(create);
            self.join(Liveness, PATIENCE, &[task], "the topic was not created");
        }
        for role in &plan.roles {
            if let Role::Probe(probe) = role {
                let task = self.world.spawn_client(probe.set_up(self.actor()));
                self.join(Liveness, PATIENCE, &[task], "the topic was not created");
            }
        }
        if let Some(settings) = plan.queue {
            let task = self
                .world
                .spawn_client(queue::set_up(self.actor(), settings));
            self.join(Liveness, PATIENCE, &[task], "the queue was not configured");
        }
        if self.compacts {
            let model = &mut *self.shared.model.borrow_mut();
            let partitions = model.partitions_with(Log::is_compacted);
            model.transactions.raft_groups = partitions.iter().map(|one| one.id).collect();
        } else if plan.has_role(Role::is_transactor) {
            let local_retention = plan.tiering.map(|tiering| tiering.transactions);
            let task = self
                .world
                .spawn_client(transactions::set_up(self.actor(), local_retention));
            self.join(Liveness, PATIENCE, &[task], "the topic was not created");
        }
    }

    fn start_clients(&self, roles: &[Role], is_compacted: bool) -> Vec<Task> {
        let start = |role: &Role| {
            let mut actor = self.actor_for(is_compacted);
            // At full speed, a compacted side topic would cost more than the main ones.
            if is_compacted && !self.compacts && *role != Role::Trimmer {
                actor.slowness = 3;
            }
            // Or these, more than an ordered queue.
            if self.shared.keys.get().is_some()
                && (role.is_transactor() || *role == Role::KafkaProducer)
            {
                actor.slowness = 4;
            }
            note!("{actor} is a {role:?}");
            self.world.spawn_client(role.run(actor))
        };
        roles.iter().map(start).collect()
    }

    /// Lets the workers get on, and then resets the queue. A partition's leader hears of that late, but no call fails.
    fn reset_queue(&mut self) {
        let until = now() + BEFORE_RESET;
        while now() < until {
            self.advance();
        }
        let (fault, mut model) = (Fault::Delay { ms: 40 }, self.shared.model.borrow_mut());
        let host = Target::Leader.resolve(&self.world, &model, &self.rng)[0];
        note!("fault on {host}: {fault:?}");
        model.errors.fault_began(fault, now());
        let undo = fault.inject(host, &mut self.world, &mut model, &self.rng);
        drop(model);
        let other = self.world.nodes().into_iter().find(|node| *node != host);
        let actor = self.actor().knowing_only(other.expect("several nodes"));
        let reset = self.world.spawn_client(queue::reset::reset(actor));
        self.join(
            Liveness,
            now() + PATIENCE,
            &[reset],
            "the queue was not reset",
        );
        note!("fault on {host} ends: {fault:?}");
        undo(&mut self.world);
    }

    fn inject_faults(&mut self, plan: &Plan) {
        self.inject_faults_and(plan, |_, _| {});
    }

    /// `more` is called as often as the plan is looked at, with the time since its start.
    fn inject_faults_and(&mut self, plan: &Plan, mut more: impl FnMut(&mut Self, Millis)) {
        let began = now();
        let mut pending: Vec<_> = plan.actions.iter().collect();
        let mut active: Vec<(Millis, Fault, Host, Undo)> = Vec::new();
        while now() - began < plan.duration {
            self.advance();
            let time = now() - began;
            more(self, time);
            self.set_activity(if plan.idle.contains(&time) {
                Activity::Idle
            } else {
                Activity::Busy
            });
            let model = &mut self.shared.model.borrow_mut();
            for action in pending.extract_if(.., |action| action.during.start <= time) {
                for host in action.target.resolve(&self.world, model, &self.rng) {
                    note!("fault on {host}: {:?}", action.fault);
                    model
                        .errors
                        .fault_began(action.fault, began + action.during.end);
                    let undo = action.fault.inject(host, &mut self.world, model, &self.rng);
                    active.push((action.during.end, action.fault, host, undo));
                }
            }
            for (_, fault, host, undo) in active.extract_if(.., |(end, ..)| *end <= time) {
                note!("fault on {host} ends: {fault:?}");
                undo(&mut self.world);
            }
        }
    }

    fn set_bucket_outage(&self, outage: Option<Trouble>) {
        let hosts = self.world.nodes().into_iter();
        let troubles =
            Vec::from_iter(hosts.filter_map(|host| Some((Site::Original, host, outage?))));
        let mut store = self.world.bucket.lock();
        if store.troubles != troubles {
            note!("the bucket's outage is {outage:?}");
            store.troubles = troubles;
        }
    }

    fn set_activity(&self, activity: Activity) {
        if self.shared.activity.replace(activity) != activity {
            note!("the workload is {activity:?}");
        }
    }

    /// The liveness phase.
    fn recover(&mut self, clients: &[Task]) {
        self.wait(Liveness, now() + PATIENCE, audit::unmet_start);
        self.world.network.lock().flush();
        let healed = now();
        note!("healed");
        self.wait(Liveness, healed + LEADER_WITHIN, audit::unmet_leaders);
        note!("leaders after {} ms", now() - healed);
        let partitions = self.shared.model.borrow().partitions();
        let probe = |partition| {
            let is_compacted = self
                .shared
                .model
                .borrow_mut()
                .log(&partition)
                .is_compacted();
            self.world
                .spawn_client(writers::probe(self.actor_for(is_compacted), partition))
        };
        let probes: Vec<_> = partitions.into_iter().map(probe).collect();
        self.join(
            Liveness,
            healed + WRITE_WITHIN,
            &probes,
            "a partition accepts no write",
        );
        note!("writes after {} ms", now() - healed);
        self.set_activity(Activity::Over);
        self.join(
            Liveness,
            healed + PATIENCE,
            clients,
            "a client has not finished",
        );
        self.wait(
            Convergence,
            healed + CAUGHT_UP_WITHIN,
            audit::unmet_convergence,
        );
        self.wait(Liveness, healed + CAUGHT_UP_WITHIN, audit::unmet_readiness);
        note!("caught up after {} ms", now() - healed);
    }

    /// The audits that follow read through damaged indexes too.
    fn search_damaged_indexes(&mut self) {
        for host in self.world.nodes() {
            let copies = &mut self.shared.model.borrow_mut().index_copies;
            copies.damage(&self.world, host, &self.rng);
        }
        let searches = tiering::search_everywhere(self.actor_for(false));
        self.read_to_the_end(searches, PATIENCE);
    }

    fn audit_queue(&mut self) {
        let audit = self.world.spawn_client(queue::audit(self.actor()));
        // Kept messages make a second backlog.
        let backlogs = 1 + Millis::from(self.shared.model.borrow().queue.keeps());
        self.join(
            QueueProgress,
            now() + backlogs * PATIENCE,
            &[audit],
            "the queue keeps a backlog",
        );
    }

    fn audit_transactions(&mut self) {
        let audit = self.world.spawn_client(transactions::audit(self.actor()));
        self.join(Atomicity, now() + PATIENCE, &[audit], "a transaction hangs");
    }

    fn wait_for_history(&mut self) {
        let began = now();
        self.wait(HistorySettles, began + PATIENCE, manifests::unmet_manifests);
        // A replica drops a file only after a proof of ownership that has begun since its upload.
        let deadline = (began + PATIENCE).max(now() + EVICTED_WITHIN);
        self.wait(HistorySettles, deadline, manifests::unmet_history);
        note!("history has settled after {} ms", now() - began);
    }

    fn finish_compaction(&mut self) {
        self.wait_for_history();
        if self.compacts {
            let write = self
                .world
                .spawn_client(writers::insert_new_keys(self.actor()));
            self.join(
                Liveness,
                now() + PATIENCE,
                &[write],
                "a compacted partition accepts no write",
            );
            self.wait_for_history();
        }
        self.read_to_the_end(tables::read_to_the_end(self.actor_for(true)), PATIENCE);
    }

    /// History has settled, so every record comes from the bucket.
    fn finish_tiering(&mut self) {
        // Up to five replicas and a Kafka consumer read in turn, with ranges as small as 16 KiB.
        let readers = tiering::read_to_the_end(self.actor_for(false));
        self.read_to_the_end(readers, 6 * PATIENCE);
        self.wait(HistorySettles, now() + PATIENCE, objects::unmet_sweep);
        self.shared.model.borrow().objects.report(&self.world);
    }

    fn read_to_the_end(&mut self, reader: impl Future<Output = ()> + 'static, within: Millis) {
        let read = self.world.spawn_client(reader);
        self.join(
            HistorySettles,
            now() + within,
            &[read],
            "a reader does not reach the end",
        );
    }

    fn audit(&mut self) {
        let verify = self.world.spawn_client(admin::verify(self.actor()));
        self.join(
            Convergence,
            now() + PATIENCE,
            &[verify],
            "verify does not find the replicas equal",
        );
        self.wait(Bounds, now() + PATIENCE, audit::unmet_release);
        self.wait(Convergence, now() + PATIENCE, audit::unmet_convergence);
        let recorded_by = now() + past::RECORDED_WITHIN;
        self.wait(RecordedOffsets, recorded_by, lives::unmet_all_checkpoints);
        self.wait(ClosedReplicas, now() + PATIENCE, lives::unmet_deletions);
        audit::audit_disks(&self.world, &self.shared.model.borrow(), &self.observer);
    }
}
