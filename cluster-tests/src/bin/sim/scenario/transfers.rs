//! A run in which a restarted node gets the leadership of idle partitions, as in a rolling restart (I15).

use super::{PATIENCE, Scenario};
use crate::check::Invariant::Liveness;
use crate::check::audit;
use crate::plan::forced::idle_restart;
use crate::workload::admin;
use crate::world::{Host, Millis, Rng, Stop, World, now};

/// A few round trips and syncs. A transfer that times out takes a whole lease.
const TRANSFER_WITHIN: Millis = 300;

/// Returns only if every invariant has held.
pub(crate) fn run(seed: u64) {
    let (rng, target) = (Rng::new(seed), Host(3));
    let stop = rng.pick(&[Stop::Graceful, Stop::Kill]);
    let plan = idle_restart(target, stop, rng.within(1500..6000));
    let world = World::new(plan.nodes, 0, &plan.node_settings(), &rng, &rng.fork());
    let mut scenario = Scenario::new(world, &plan, rng);
    scenario.set_up(&plan);
    let clients = scenario.start_clients(&plan.roles, false);
    scenario.inject_faults(&plan);
    scenario.wait(Liveness, now() + PATIENCE, audit::unmet_readiness);
    let partitions = scenario.shared.model.borrow().partitions();
    for partition in partitions {
        let (actor, asked) = (scenario.actor(), partition.clone());
        let transfer = async move { admin::transfer(&actor, &asked, target).await };
        scenario.world.spawn_client(transfer);
        scenario.wait(Liveness, now() + TRANSFER_WITHIN, |world, _| {
            let is_done = world.leader(partition.id) == Some(target);
            (!is_done).then(|| format!("the transfer of {partition} to {target} is not done"))
        });
    }
    scenario.recover(&clients);
    scenario.audit();
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(scenario);
}
