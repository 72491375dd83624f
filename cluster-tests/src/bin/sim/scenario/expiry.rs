//! A run in which records expire, settings change, and state machines take snapshots (I48 to I50).

use std::time::Duration;

use super::{PATIENCE, Scenario, Task};
use crate::check::Invariant::{Convergence, ExpiredGo, Liveness};
use crate::check::audit;
use crate::check::expiry::{self, Cause};
use crate::check::published::CONTROLLER;
use crate::check::settings::{Limits, Settings};
use crate::history::{self, note};
use crate::plan::Plan;
use crate::plan::expiry::{ExpiryPlan, INTERNAL, by_age};
use crate::workload::{Role, admin, settings};
use crate::world::{Internals, Millis, Rng, World, now};

/// A node that has just started waits as long as a record does. The rest is for a few checks.
const GONE_WITHIN: Millis = expiry::SHORT_LIMIT + 2000;

/// Returns only if every invariant has held.
pub fn run(seed: u64, draw: fn(&Rng) -> ExpiryPlan) {
    let rng = Rng::new(seed);
    let drawn = draw(&rng.fork());
    let plan = &drawn.plan;
    let mut scenario = Scenario::new(new_world(&drawn, &rng), plan, rng);
    scenario.set_up(plan);
    let (workers, others): (Vec<Role>, Vec<Role>) =
        plan.roles.iter().partition(|role| role.is_endless());
    let workers = scenario.start_clients(&workers, false);
    let mut clients = scenario.start_clients(&others, false);
    clients.extend(scenario.start_clients(&plan.side_roles, true));
    for topic in &plan.topics {
        let first = Limits {
            tombstones: topic.delete_retention,
            ..by_age(admin::RETENTION)
        };
        let all = &mut scenario.shared.model.borrow_mut().expiry.settings;
        all.insert(topic.name.clone(), Settings::new(first));
        let own = drawn.changes.iter().filter(|it| it.1 == topic.name);
        let mut schedule = Vec::from_iter(own.map(|(at, _, change)| (*at, *change)));
        schedule.sort_by_key(|(at, _)| *at);
        let operator = settings::follow_schedule(scenario.actor(), topic.name.clone(), schedule);
        clients.push(scenario.world.spawn_client(operator));
    }
    scenario.inject_faults(plan);
    let counts = scenario.count_coverage();
    scenario.recover(&clients);
    if plan.has_role(Role::is_transactor) {
        scenario.audit_transactions();
    }
    if plan.queue.is_some() {
        scenario.audit_queue();
    }
    workers.iter().for_each(Task::abort);
    scenario.audit();
    scenario.expire_everything(plan);
    scenario.shared.model.borrow().errors.audit();
    history::report_counts(&counts);
    // The process is about to exit, and nodes are not to be dropped outside of a crash.
    std::mem::forget(scenario);
}

fn new_world(drawn: &ExpiryPlan, rng: &Rng) -> World {
    let plan = &drawn.plan;
    note!(
        "{} nodes, {:?}, snapshots after {} entries, scrub {}",
        plan.nodes,
        plan.topics,
        drawn.snapshot_after_entries,
        drawn.scrubs
    );
    let mut world = World::new(plan.nodes, 0, &plan.node_settings(), rng, &rng.fork());
    for machine in &mut world.machines {
        machine.snapshot_after_entries = Some(drawn.snapshot_after_entries);
        machine.config.storage.retention_check = Duration::from_millis(500);
        // Less than a server allows, so that the short logs of state machines are read from disk too.
        machine.config.storage.tail_cache_bytes = 1 << 10;
        if !drawn.scrubs {
            machine.config.storage.scrub_bytes_per_second = 0;
        }
    }
    world
}

impl Scenario {
    /// What has happened during the faults. The deletions that end every run would hide that there were none before.
    fn count_coverage(&self) -> [(&'static str, usize); 12] {
        let model = self.shared.model.borrow();
        let by = |cause| model.expiry.counts.get(&cause).copied().unwrap_or(0);
        let flips = model.logs.values().map(|log| log.flips.len());
        let repairs = |name: &str| self.published.reopened.get(name).copied().unwrap_or(0);
        let [groups, queues, schemas] = INTERNAL;
        let purged_of = |topic| self.count_purged(|node| node.raft_groups_of(topic));
        [
            ("deletions by retention", by(Cause::Age) + by(Cause::Size)),
            ("deletions by size alone", by(Cause::Size)),
            ("trims on request", by(Cause::Request)),
            ("records removed by compaction", by(Cause::Compaction)),
            ("damaged headers", flips.sum()),
            ("repairs of the controller", repairs(CONTROLLER)),
            ("repairs of @groups", repairs(groups)),
            ("repairs of @queues", repairs(queues)),
            ("repairs of @schemas", repairs(schemas)),
            (
                "state machines past a snapshot",
                self.count_purged(Internals::state_machines),
            ),
            ("replicas of @queues past a snapshot", purged_of(queues)),
            ("replicas of @schemas past a snapshot", purged_of(schemas)),
        ]
    }

    /// The replicas of these Raft groups that have purged their logs.
    fn count_purged(&self, raft_groups: impl Fn(&Internals) -> Vec<u64>) -> usize {
        let per_node = self.world.started().map(|(_, node)| {
            let purged = |id| node.groups.get(id)?.journal().purged();
            raft_groups(node).into_iter().filter_map(purged).count()
        });
        per_node.sum()
    }

    /// First by the limits that the run has left, so that no change prompts the nodes.
    fn expire_everything(&mut self, plan: &Plan) {
        self.wait(ExpiredGo, now() + GONE_WITHIN, expiry::unmet_limits);
        let limits = by_age(500);
        let operators = Vec::from_iter(plan.topics.iter().map(|topic| {
            let operator = settings::insist_on(self.actor(), topic.name.clone(), limits);
            self.world.spawn_client(operator)
        }));
        let deadline = now() + PATIENCE;
        self.join(Liveness, deadline, &operators, "a limit is not lowered");
        self.wait(ExpiredGo, now() + GONE_WITHIN, |_, model| {
            expiry::unmet_limits_of(model, limits)
        });
        self.wait(Convergence, now() + PATIENCE, audit::unmet_convergence);
    }
}
