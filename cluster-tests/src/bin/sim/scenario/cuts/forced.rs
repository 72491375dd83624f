//! The named scenarios with cut links. Each has five nodes and one probe.

use super::{LATE, Run, between};
use crate::check::quorums::Need;
use crate::plan::{FOR_EVER, Plan};
use crate::workload::Role;
use crate::workload::probes::{Operation, Probe};
use crate::world::Rng;

fn probe(name: &'static str, replication: u32) -> Probe {
    Probe {
        name,
        partitions: 1,
        replication,
        operation: Operation::WriteAndRead,
        is_kafka: true,
        within: FOR_EVER,
    }
}

/// The roles only get their topics.
fn start(seed: u64, roles: &[Role]) -> Run {
    let mut plan = Plan::calm(roles, 0);
    plan.nodes = 5;
    Run::new(&plan, Rng::new(seed))
}

/// A leader loses its links to both followers. The probe knows a node without a replica, which reaches all three.
pub(crate) fn leader_without_followers(seed: u64) {
    let probe = probe("kafka-log", 3);
    let mut run = start(seed, &[Role::Probe(probe)]);
    let partition = Need::Partition {
        topic: probe.name,
        key: probe.name,
    };
    let (id, voters) = partition.resolve(&run.scenario.world);
    let mut others = run.scenario.world.nodes();
    others.retain(|node| !voters.contains(node));
    run.start_probe_at(probe, run.rng.pick(&others));
    run.pass(1000);
    let leader = run.scenario.world.leader(id).unwrap_or(voters[0]);
    run.cut(&between(&[leader], &voters));
    run.finish();
}

/// The first candidate of five new replicas dies between their votes and its first entry.
pub(crate) fn lost_candidate(seed: u64) {
    let mut run = start(seed, &[]);
    run.start_probe(probe(LATE, 5));
    if let Some(candidate) = run.await_first_candidate() {
        run.kill(candidate);
    }
    run.finish();
}
