//! A run in which a cluster mirrors a scripted Kafka source and a second cluster, and then takes over from them (I28 to I35).
//!
//! This file has the faults of the machines and their network. `workload::mirror` has the sources and the checks.

use std::rc::Rc;

use crate::check::{Invariant::Liveness, Model};
use crate::faults::{Cut, Fault, Undo};
use crate::history::{note, require};
use crate::plan::power_loss;
use crate::workload::mirror::{self, Stage};
use crate::workload::{Actor, Shared};
use crate::world::{Host, Millis, Rng, Stop, World, now};

const NODES: u64 = 3;
const LONGEST_RUN: Millis = 240_000;
const FAULT_EVERY: Millis = 1500;

/// Returns only if every invariant has held.
pub fn run(seed: u64) {
    let rng = Rng::new(seed);
    let settings = [("mirror.interval", rng.pick(&["300ms", "1s"]).to_owned())];
    let (mut world, shared) = (
        World::new(NODES, 0, &settings, &rng, &rng.fork()),
        Rc::<Shared>::default(),
    );
    let actor = Actor::new(&world, &shared, false, rng.fork());
    let second = rng.one_in(3).then(|| world.add_cluster_of_one(&rng));
    let stage = Rc::new(Stage::default());
    let task = world.spawn_client(mirror::run(actor, second, Rc::clone(&stage)));
    let (mut faults, mut next_fault) = (Vec::<(Millis, Undo)>::new(), 0);
    while !task.is_finished() {
        require!(Liveness, now() < LONGEST_RUN, "the run does not end");
        world.step();
        for (_, undo) in Vec::from_iter(
            faults.extract_if(.., |(end, _)| *end <= now() || !stage.has_faults.get()),
        ) {
            undo(&mut world);
        }
        if stage.has_faults.get() && now() >= next_fault {
            next_fault = now() + rng.within(0..2 * FAULT_EVERY);
            faults.push((now() + rng.within(200..5000), inject(&mut world, &rng)));
        }
    }
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget((world, faults));
}

fn inject(world: &mut World, rng: &Rng) -> Undo {
    let host = rng.pick(&world.nodes());
    if rng.one_in(3) {
        return cut_off_broker(world, rng.pick(&mirror::BROKERS), rng);
    }
    let fault = rng.pick(&[
        Fault::Stop(Stop::Kill),
        Fault::Stop(Stop::Graceful),
        Fault::Stop(power_loss(rng)),
        Fault::Pause,
        Fault::Partition(Cut::Isolate),
        Fault::Partition(Cut::OnePeer),
        Fault::ResetConnections,
        Fault::Delay { ms: 80 },
        Fault::SlowDisk { ms: 150 },
        Fault::FullDisk { free_bytes: 0 },
    ]);
    note!("fault on {host}: {fault:?}");
    fault.inject(host, world, &mut Model::default(), rng)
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
