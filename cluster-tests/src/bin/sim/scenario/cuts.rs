//! Five or seven nodes with lasting cuts between them, and often one node down. Each probe knows one node (I43).
//!
//! The faults last until every probe that has its quorums was served, and every other has had a retriable error. Those must
//! finish after healing.

pub(crate) mod forced;

use super::{Scenario, Task};
use crate::check::Invariant::QuorumServes;
use crate::check::quorums::Need;
use crate::faults::{Cut, Fault};
use crate::history::{note, require};
use crate::plan::{FOR_EVER, IDLE, Plan};
use crate::workload::probes::{Operation, Probe};
use crate::workload::{Activity, Role};
use crate::world::{Host, Link, Millis, Rng, Stop, World, now};

/// From the start of an operation, or of the last fault if that is later.
const SERVED_WITHIN: Millis = 10_000;
/// As [`SERVED_WITHIN`], for an error. A transactional producer reports one after its delivery timeout of 30 s.
const REFUSED_WITHIN: Millis = 35_000;
/// Operations begin for this long after the last fault. By then every node has reacted to it.
const PROBED_FOR: Millis = 5000;
const CHECK_EVERY: Millis = 200;
/// The topic that is created during the faults.
const LATE: &str = "late";

struct Prober {
    name: &'static str,
    client: usize,
    known: Host,
    needs: Vec<Need>,
}

struct Run {
    scenario: Scenario,
    rng: Rng,
    probers: Vec<Prober>,
    clients: Vec<Task>,
}

/// Returns only if every invariant has held.
pub fn run(seed: u64) {
    let rng = Rng::new(seed);
    let plan = draw_plan(&rng.fork());
    let mut run = Run::new(&plan, rng);
    run.start_clients(&plan);
    run.inject_faults();
    run.finish();
}

fn draw_probe(name: &'static str, operation: Operation, rng: &Rng) -> Probe {
    Probe {
        name,
        operation,
        is_kafka: name.starts_with("kafka") && operation != Operation::RegisterSchema,
        partitions: 1,
        replication: rng.pick(&[3, 3, 5]),
        within: FOR_EVER,
    }
}

fn draw_plan(rng: &Rng) -> Plan {
    let mut plan = Plan::draw(rng);
    plan.nodes = rng.pick(&[5, 5, 7]);
    plan.choose_crowding(rng);
    plan.topics.truncate(1);
    (plan.topics[0].partitions, plan.topics[0].replication) = (1, rng.pick(&[3, 5]));
    let second = rng.pick(&[
        Operation::CommitOffset,
        Operation::Transaction,
        Operation::Queue,
        Operation::CreateTopic,
        Operation::GroupMember,
        Operation::RegisterSchema,
    ]);
    let probes = [
        ("native-log", Operation::WriteAndRead),
        ("kafka-log", Operation::WriteAndRead),
        ("native-probe", second),
        ("kafka-probe", second),
    ];
    plan.roles = vec![Role::Sender, Role::Reader];
    plan.roles
        .extend(probes.map(|(name, operation)| Role::Probe(draw_probe(name, operation, rng))));
    plan
}

fn needs_of(probe: Probe) -> Vec<Need> {
    let of = |topic| Need::Partition {
        topic,
        key: probe.name,
    };
    match probe.operation {
        Operation::WriteAndRead if probe.name == LATE => vec![of(LATE), Need::Controller],
        Operation::WriteAndRead => vec![of(probe.name)],
        Operation::CommitOffset | Operation::GroupMember if probe.is_kafka => vec![of("@groups")],
        // A native commit is checked against the high watermark.
        Operation::CommitOffset | Operation::GroupMember => vec![of(probe.name), of("@groups")],
        // Each of its transactions starts a producer.
        Operation::Transaction => vec![of(probe.name), of("@transactions"), Need::Controller],
        // The Kafka probe opens share sessions without joining its group.
        Operation::Queue if probe.is_kafka => vec![of(probe.name), of("@queues")],
        Operation::Queue => vec![of(probe.name), of("@queues"), of("@groups")],
        Operation::RegisterSchema => vec![of("@schemas")],
        Operation::CreateTopic => vec![Need::Controller],
    }
}

fn between(near: &[Host], far: &[Host]) -> Vec<(Host, Host)> {
    let pairs = near.iter().flat_map(|a| far.iter().map(|b| (*a, *b)));
    pairs.filter(|(a, b)| a != b).collect()
}

impl Run {
    /// Starts the cluster, and creates the plan's topics.
    fn new(plan: &Plan, rng: Rng) -> Self {
        note!("{} nodes", plan.nodes);
        let mut run = Self {
            rng: rng.fork(),
            scenario: Scenario::new(
                World::new(plan.nodes, 0, &plan.node_settings(), &rng, &rng.fork()),
                plan,
                rng,
            ),
            probers: Vec::new(),
            clients: Vec::new(),
        };
        run.scenario.shared.model.borrow_mut().quorums.nodes = run.scenario.world.nodes();
        run.scenario.set_up(plan);
        run
    }

    fn finish(mut self) {
        self.pass(PROBED_FOR);
        self.scenario.set_activity(Activity::Over);
        while self.check() > 0 {
            self.pass(CHECK_EVERY);
        }
        self.heal();
        self.scenario.recover(&self.clients);
        self.scenario.audit();
        self.scenario.shared.model.borrow().errors.audit();
        // The process is about to exit, and nodes are not to be dropped outside of a crash.
        std::mem::forget(self);
    }

    fn start_clients(&mut self, plan: &Plan) {
        for role in &plan.roles {
            if let Role::Probe(probe) = role {
                self.start_probe(*probe);
            } else {
                let mut actor = self.scenario.actor();
                actor.slowness = 10;
                self.clients
                    .push(self.scenario.world.spawn_client(role.run(actor)));
            }
        }
        self.pass(self.rng.within(1200..1800));
        if self.rng.one_in(5) {
            self.scenario.set_activity(Activity::Idle);
            self.pass(IDLE);
        }
    }

    fn start_probe(&mut self, probe: Probe) {
        self.start_probe_at(probe, self.rng.pick(&self.scenario.world.nodes()));
    }

    fn start_probe_at(&mut self, probe: Probe, known: Host) {
        let (name, needs) = (probe.name, needs_of(probe));
        let actor = self.scenario.actor().knowing_only(known);
        note!("{actor} knows {known}: {probe:?}");
        self.probers.push(Prober {
            name,
            client: actor.id,
            known,
            needs,
        });
        self.clients
            .push(self.scenario.world.spawn_client(async move {
                if name == LATE {
                    probe.create_topic(&actor).await;
                }
                Role::Probe(probe).run(actor).await;
            }));
    }

    fn inject_faults(&mut self) {
        let links = self.draw_cuts();
        self.cut(&links);
        if self.rng.one_in(4) {
            links
                .into_iter()
                .filter(|_| self.rng.one_in(2))
                .for_each(|link| self.make_one_way(link));
        }
        self.pass(self.rng.pick(&[0, 0, 1000, 2600]));
        self.scenario.set_activity(Activity::Busy);
        self.start_probe(Probe {
            is_kafka: self.rng.one_in(2),
            replication: self.rng.pick(&[3, 5]),
            ..draw_probe(LATE, Operation::WriteAndRead, &self.rng)
        });
        let victim = match self.rng.within(0..3) {
            0 => None,
            1 => Some(self.rng.pick(&self.scenario.world.nodes())),
            _ => self.await_first_candidate(),
        };
        if let Some(host) = victim {
            self.kill(host);
        }
    }

    fn kill(&mut self, host: Host) {
        // The kill takes a moment, in which the node must send nothing more.
        self.cut(&between(&[host], &self.scenario.world.nodes()));
        self.scenario.world.machine(host).stop(Stop::Kill);
        self.scenario.shared.model.borrow_mut().quorums.down = Some(host);
    }

    fn shuffled(&self, mut hosts: Vec<Host>) -> Vec<Host> {
        hosts.sort_by_cached_key(|_| self.rng.within(0..1 << 32));
        hosts
    }

    fn draw_cuts(&self) -> Vec<(Host, Host)> {
        let (world, rng) = (&self.scenario.world, &self.rng);
        let nodes = self.shuffled(world.nodes());
        match rng.within(0..4) {
            // A leader loses most or all of its followers.
            0 => {
                let prober = &self.probers[rng.index(self.probers.len())];
                let (id, mut voters) = rng.pick(&prober.needs).resolve(world);
                let (leader, majority) =
                    (world.leader(id).unwrap_or(voters[0]), voters.len() / 2 + 1);
                voters.retain(|voter| *voter != leader);
                let count = rng.pick(&[majority, voters.len()]);
                between(&[leader], &self.shuffled(voters)[..count])
            }
            // Two sides, and up to two nodes that reach both.
            1 => {
                let sides = &nodes[rng.index(3)..];
                let (near, far) = sides.split_at(sides.len() / 2);
                between(near, far)
            }
            _ => {
                let (mut links, percent) = (between(&nodes, &nodes), rng.pick(&[10, 25, 40, 55]));
                links.retain(|(a, b)| a < b && rng.within(0..100) < percent);
                links
            }
        }
    }

    fn cut(&self, links: &[(Host, Host)]) {
        note!("cut {links:?}");
        let model = &mut *self.scenario.shared.model.borrow_mut();
        model
            .errors
            .fault_began(Fault::Partition(Cut::OnePeer), FOR_EVER);
        model.quorums.changed_at = now();
        for (from, to) in links.iter().flat_map(|&(a, b)| [(a, b), (b, a)]) {
            model.quorums.cuts.insert((from, to));
            self.scenario.world.network.lock().link(from, to).cuts = 1;
        }
    }

    /// One end of a cut link can still dial the other. The two do not count as connected.
    fn make_one_way(&self, (a, b): (Host, Host)) {
        let (from, to) = self.rng.pick(&[(a, b), (b, a)]);
        note!("{to} can still dial {from}");
        let mut network = self.scenario.world.network.lock();
        network.link(to, from).cuts = 0;
        *network.link(from, to) = Link {
            drops_dials: true,
            ..Link::default()
        };
    }

    /// Runs until a new replica has voted, and has no entry yet. Returns the candidate.
    fn await_first_candidate(&mut self) -> Option<Host> {
        let (world, until) = (&mut self.scenario.world, now() + 2500);
        while now() < until {
            world.step();
            let (id, _) = Need::Partition {
                topic: LATE,
                key: LATE,
            }
            .resolve(world);
            let replicas = || {
                world
                    .started()
                    .filter_map(|(machine, node)| Some((machine.host, node.groups.get(id)?)))
            };
            let mut empty = replicas().filter(|(_, one)| one.journal().last().is_none());
            if let Some(candidate) = empty.find_map(|(_, one)| one.journal().vote()?.voted_for) {
                return Some(replicas().find(|(_, one)| one.replica_id() == candidate)?.0);
            }
        }
        None
    }

    fn pass(&mut self, time: Millis) {
        let until = now() + time;
        while now() < until {
            self.scenario.advance();
        }
    }

    /// Returns how many probes are still owed a result or an error.
    fn check(&self) -> usize {
        let quorums = &self.scenario.shared.model.borrow().quorums;
        let owed = self.probers.iter().filter_map(|Prober { name, client, known, needs }| {
            let since = *quorums.waiting.get(name)?;
            let (ids, voters): (Vec<_>, Vec<_>) = needs.iter().map(|need| need.resolve(&self.scenario.world)).unzip();
            let (known, known_since) = quorums.known_to(*client, *known, &Need::Controller.resolve(&self.scenario.world).1);
            let owed_from = since.max(quorums.changed_at);
            let Some(set) = quorums.serving_set(known, &voters) else {
                (quorums.refused_at.get(client) < Some(&owed_from)).then_some(())?;
                require!(QuorumServes, now() < owed_from + REFUSED_WITHIN, "{name} has had no result and no error since {since} ms");
                return Some(());
            };
            require!(
                QuorumServes,
                now() < owed_from.max(known_since) + SERVED_WITHIN,
                "{name} knows {known} and is not served since {since} ms, although {set:?} hold quorums of Raft groups {ids:?} on {voters:?}"
            );
            Some(())
        });
        owed.count()
    }

    fn heal(&mut self) {
        let Scenario { world, shared, .. } = &mut self.scenario;
        let quorums = &mut shared.model.borrow_mut().quorums;
        note!("waiting without a quorum: {:?}", quorums.waiting.keys());
        for (from, to) in std::mem::take(&mut quorums.cuts) {
            *world.network.lock().link(from, to) = Link::default();
        }
        if let Some(host) = quorums.down.take() {
            world.machine(host).allow_start();
        }
    }
}
