//! The faults of the variants that have no plan: one after another, at random, for as long as their workload wants them.

use std::cell::Cell;

use tokio::task::JoinHandle;

use crate::check::{Invariant::Liveness, Model};
use crate::faults::{Cut, Fault, Undo};
use crate::history::{note, require};
use crate::plan::power_loss;
use crate::world::{Host, Millis, Rng, Stop, World, now};

const LONGEST_RUN: Millis = 240_000;
const FAULT_EVERY: Millis = 1500;

/// Runs the world until the task has finished.
pub fn run(
    mut world: World,
    task: &JoinHandle<()>,
    has_faults: &Cell<bool>,
    rng: &Rng,
    inject: impl Fn(&mut World, &Rng) -> Undo,
) {
    let (mut faults, mut next_fault) = (Vec::<(Millis, Undo)>::new(), 0);
    while !task.is_finished() {
        require!(Liveness, now() < LONGEST_RUN, "the run does not end");
        world.step();
        for (_, undo) in
            Vec::from_iter(faults.extract_if(.., |(end, _)| *end <= now() || !has_faults.get()))
        {
            undo(&mut world);
        }
        if has_faults.get() && now() >= next_fault {
            next_fault = now() + rng.within(0..2 * FAULT_EVERY);
            faults.push((now() + rng.within(200..5000), inject(&mut world, rng)));
        }
    }
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget((world, faults));
}

pub fn hit(host: Host, world: &mut World, rng: &Rng) -> Undo {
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
