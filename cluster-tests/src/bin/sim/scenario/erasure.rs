//! A run in which keys are erased under a seed's usual faults, while replicas leave and return (I55).

use super::{PATIENCE, Scenario};
use crate::check::Invariant::Liveness;
use crate::faults::Fault;
use crate::plan::Plan;
use crate::workload::{Role, erasure};
use crate::world::{Rng, World};

/// Returns only if every invariant has held.
pub(crate) fn run(seed: u64, is_compacted: bool) {
    let rng = Rng::new(seed);
    let mut plan = Plan::draw(&rng.fork());
    plan.topics.truncate(1);
    plan.roles = vec![Role::Sender];
    // It hits only the plan's topic.
    plan.actions
        .retain(|action| !matches!(action.fault, Fault::BitFlip));
    let world = World::new(plan.nodes, 0, &plan.node_settings(), &rng, &rng.fork());
    let mut scenario = Scenario::new(world, &plan, rng);
    scenario.set_up(&plan);
    let create = erasure::set_up(scenario.actor(), is_compacted);
    let create = scenario.world.spawn_client(create);
    scenario.join(Liveness, PATIENCE, &[create], "the topic was not created");
    let machines = scenario.world.machines.iter();
    let disks = Vec::from_iter(machines.map(|it| (it.host, it.drive.disk.clone())));
    let mut clients = scenario.start_clients(&plan.roles, false);
    let eraser = erasure::run(scenario.actor(), disks);
    clients.push(scenario.world.spawn_client(Box::pin(eraser)));
    scenario.inject_faults(&plan);
    scenario.recover(&clients);
    scenario.audit();
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(scenario);
}
