//! A run in which a cluster mirrors a scripted Kafka source and a second cluster, and then takes over from them (I28 to I35, I39).
//!
//! This file has the faults of the machines and their network. `workload::mirror` has the sources and the checks.

use std::rc::Rc;
use std::sync::Arc;

use crate::faults::Undo;
use crate::history::note;
use crate::random_faults;
use crate::workload::mirror::{self, Stage, changes, standby};
use crate::workload::{Actor, Shared};
use crate::world::{Host, Millis, Rng, World, now};

const NODES: u64 = 3;
/// Long enough for a copier to connect and fetch.
const DEPOSED_FOR: Millis = 1500;

fn start(seed: u64, mut settings: Vec<(&str, String)>) -> (World, Actor, Rng) {
    let rng = Rng::new(seed);
    settings.push(("mirror.interval", rng.pick(&["300ms", "1s"]).to_owned()));
    let (world, shared) = (
        World::new(NODES, 0, &settings, &rng, &rng.fork()),
        Rc::<Shared>::default(),
    );
    let actor = Actor::new(&world, &shared, false, rng.fork());
    (world, actor, rng)
}

/// Returns only if the switch has kept its promise.
pub fn run_changes(seed: u64) {
    match seed % 7 {
        5 => run_standby(seed),
        6 => run_on_small_disks(seed),
        _ => run_troubled(seed),
    }
}

fn run_troubled(seed: u64) {
    let ((world, actor, rng), stage) = (start(seed, Vec::new()), Rc::new(Stage::default()));
    let task = world.spawn_client(changes::run(seed, actor, Rc::clone(&stage)));
    let inject = |world: &mut World, rng: &Rng| inject_with(&mirror::THREE_BROKERS, world, rng);
    random_faults::run(world, &task, &stage.has_faults, &rng, inject);
}

fn run_on_small_disks(seed: u64) {
    let ((mut world, actor, rng), stage) = (start(seed, Vec::new()), Rc::new(Stage::default()));
    for machine in &mut world.machines {
        machine.config.storage.disk_soft_floor = Some(changes::SOFT_FLOOR_BYTES);
        // A link does not copy a size that Kafka would refuse.
        machine.config.storage.segment_bytes = changes::SEGMENT_BYTES;
    }
    let drives = Vec::from_iter(world.machines.iter().map(|one| Arc::clone(&one.drive)));
    let task = world.spawn_client(changes::run_on_small_disks(
        seed,
        actor,
        Rc::clone(&stage),
        drives,
    ));
    random_faults::run(world, &task, &stage.has_faults, &rng, hit_node);
}

fn run_standby(seed: u64) {
    let ((mut world, actor, rng), stage) =
        (start(seed, standby::settings()), Rc::new(Stage::default()));
    let main = world.add_cluster_of_one(&standby::settings(), &rng);
    for machine in &world.machines {
        standby::write_password(&machine.drive).expect("a healthy disk");
    }
    let task = world.spawn_client(standby::run(seed, actor, main, Rc::clone(&stage)));
    random_faults::run(world, &task, &stage.has_faults, &rng, hit_node);
}

/// Runs a script that brings its own faults, if any. Returns only if every invariant has held.
pub(crate) fn run_script<F: Future<Output = ()> + 'static>(
    seed: u64,
    script: impl FnOnce(Actor) -> F,
) {
    let (world, actor, rng) = start(seed, Vec::new());
    let task = world.spawn_client(script(actor));
    random_faults::run(world, &task, &false.into(), &rng, inject);
}

/// Returns only if every invariant has held.
pub fn run(seed: u64) {
    let (mut world, actor, rng) = start(seed, Vec::new());
    let second = rng.one_in(3).then(|| world.add_cluster_of_one(&[], &rng));
    let stage = Rc::new(Stage::default());
    let task = world.spawn_client(mirror::run(actor, second, Rc::clone(&stage)));
    let inject = |world: &mut World, rng: &Rng| match seed % 10 {
        9 => depose_unnoticed(world, rng, Rc::clone(&stage)),
        _ => inject(world, rng),
    };
    random_faults::run(world, &task, &stage.has_faults, &rng, inject);
}

fn hit_node(world: &mut World, rng: &Rng) -> Undo {
    random_faults::hit(rng.pick(&world.nodes()), world, rng)
}

fn inject(world: &mut World, rng: &Rng) -> Undo {
    inject_with(&mirror::BROKERS, world, rng)
}

fn inject_with(brokers: &[Host], world: &mut World, rng: &Rng) -> Undo {
    let host = rng.pick(&world.nodes());
    if rng.one_in(3) {
        return cut_off_broker(world, rng.pick(brokers), rng);
    }
    random_faults::hit(host, world, rng)
}

/// A node is cut off from everything, and reaches the source again before its peers. So its copiers fetch as deposed leaders.
fn depose_unnoticed(world: &mut World, rng: &Rng, stage: Rc<Stage>) -> Undo {
    let (nodes, host) = (world.nodes(), rng.pick(&world.nodes()));
    let peers = Vec::from_iter(nodes.into_iter().filter(|node| *node != host));
    note!("fault: {host} is cut off from its peers, and at first from the brokers");
    let set_cut = move |world: &mut World, others: &[Host], is_cut: bool| {
        for (from, to) in others
            .iter()
            .flat_map(|other| [(host, *other), (*other, host)])
        {
            match is_cut {
                true => world.network.lock().link(from, to).cuts += 1,
                false => world.network.lock().link(from, to).cuts -= 1,
            }
        }
    };
    world.network.lock().reset_connections(host);
    set_cut(world, &mirror::BROKERS, true);
    set_cut(world, &peers, true);
    Box::new(move |world| {
        set_cut(world, &mirror::BROKERS, false);
        let until = now() + DEPOSED_FOR;
        // The checks after the faults read from any node, and expect none to be cut off.
        while now() < until && stage.has_faults.get() {
            world.step();
        }
        set_cut(world, &peers, false);
    })
}

/// The source goes on without the mirror.
fn cut_off_broker(world: &mut World, broker: Host, rng: &Rng) -> Undo {
    let nodes = if rng.one_in(2) {
        world.nodes()
    } else {
        vec![rng.pick(&world.nodes())]
    };
    note!("fault: broker {broker} is cut off from {nodes:?}");
    if rng.one_in(2) {
        world.network.lock().reset_connections(broker);
    }
    nodes
        .iter()
        .for_each(|node| world.network.lock().link(broker, *node).cuts += 1);
    Box::new(move |world| {
        nodes
            .iter()
            .for_each(|node| world.network.lock().link(broker, *node).cuts -= 1)
    })
}
