//! A run in which a cluster mirrors a scripted Kafka source and a second cluster, and then takes over from them (I28 to I35, I39).
//!
//! This file has the faults of the machines and their network. `workload::mirror` has the sources and the checks.

use std::rc::Rc;

use crate::faults::Undo;
use crate::history::note;
use crate::random_faults;
use crate::workload::mirror::{self, Stage};
use crate::workload::{Actor, Shared};
use crate::world::{Host, Millis, Rng, World, now};

const NODES: u64 = 3;
/// Long enough for a copier to connect and fetch.
const DEPOSED_FOR: Millis = 1500;

fn start(seed: u64) -> (World, Actor, Rng) {
    let rng = Rng::new(seed);
    let settings = [("mirror.interval", rng.pick(&["300ms", "1s"]).to_owned())];
    let (world, shared) = (
        World::new(NODES, 0, &settings, &rng, &rng.fork()),
        Rc::<Shared>::default(),
    );
    let actor = Actor::new(&world, &shared, false, rng.fork());
    (world, actor, rng)
}

/// Returns only if the move has kept its promise.
pub fn run_changes(seed: u64) {
    let ((world, actor, rng), stage) = (start(seed), Rc::new(Stage::default()));
    let task = world.spawn_client(mirror::changes::run(seed, actor, Rc::clone(&stage)));
    random_faults::run(world, &task, &stage.has_faults, &rng, inject);
}

/// Runs a script that brings its own faults, if any. Returns only if every invariant has held.
pub(crate) fn run_script<F: Future<Output = ()> + 'static>(
    seed: u64,
    script: impl FnOnce(Actor) -> F,
) {
    let (world, actor, rng) = start(seed);
    let task = world.spawn_client(script(actor));
    random_faults::run(world, &task, &false.into(), &rng, inject);
}

/// Returns only if every invariant has held.
pub fn run(seed: u64) {
    let (mut world, actor, rng) = start(seed);
    let second = rng.one_in(3).then(|| world.add_cluster_of_one(&rng));
    let stage = Rc::new(Stage::default());
    let task = world.spawn_client(mirror::run(actor, second, Rc::clone(&stage)));
    let inject = |world: &mut World, rng: &Rng| match seed % 10 {
        9 => depose_unnoticed(world, rng, Rc::clone(&stage)),
        _ => inject(world, rng),
    };
    random_faults::run(world, &task, &stage.has_faults, &rng, inject);
}

fn inject(world: &mut World, rng: &Rng) -> Undo {
    let host = rng.pick(&world.nodes());
    if rng.one_in(3) {
        return cut_off_broker(world, rng.pick(&mirror::BROKERS), rng);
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
