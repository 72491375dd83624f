//! The leader of each partition, for Metadata and for the hints in Produce and Fetch responses.
//!
//! Clients ignore metadata whose epoch is lower than one they have seen. So the reported epoch never falls, and a term counts only
//! once it has a leader: a candidate's may be ahead of the group's.

use super::{Call, cluster, partitions::Epochs};
use crate::request::CallContext;
use imprint_node_core::{Core, Found};
use imprint_proto::ids::{GroupId, NodeId};
use imprint_raft::planted::Bug;
use kafka_protocol::{ResponseError, messages::metadata_response::MetadataResponseBroker};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, HashMap, HashSet},
    time::Duration,
};
use tokio::time::Instant;

/// How long other nodes' answers are reused: the default retry backoff of clients.
const FRESH_FOR: Duration = Duration::from_millis(100);
/// A local replica learns of a new leader by itself, unless it is cut off. Asking sooner would only add load to an election.
const FRESH_WITH_REPLICA: Duration = Duration::from_secs(2);
/// A local replica whose leader is first found dead gets this much more time. Thousands of questions would delay the response.
const FAILOVER_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
pub(super) struct Leader {
    pub node: NodeId,
    pub epoch: i32,
}

#[derive(Default)]
struct Cached {
    leader: Option<Leader>,
    looked_up: Option<Instant>,
    /// The term whose leader the local replica last lost, and when that was first seen.
    failover: Option<(u64, Instant)>,
}

impl Cached {
    /// Call this when the leader of `term` is dead.
    fn is_failing_over(&mut self, term: u64) -> bool {
        self.failover.take_if(|(known, _)| *known != term);
        let (_, since) = self.failover.get_or_insert((term, Instant::now()));
        since.elapsed() < FAILOVER_TIME
    }
}

/// The entries are inline. They outlive their topics, and an allocation for each would keep the freed pages around it resident.
#[derive(Default)]
pub(super) struct Leaders(Mutex<HashMap<GroupId, Cached>>);

impl Leaders {
    /// The entries of deleted partitions are dropped before the map grows.
    fn cached(&self, core: &Core, group: GroupId) -> MappedMutexGuard<'_, Cached> {
        let mut all = self.0.lock();
        if all.len() == all.capacity() && !all.contains_key(&group) {
            let state = core.controller();
            let partitions = state.topics.values().flat_map(|topic| &topic.partitions);
            let live: HashSet<u64> = partitions.map(|partition| partition.partition_id).collect();
            all.retain(|group, _| live.contains(&group.0));
        }
        MutexGuard::map(all, |all| all.entry(group).or_default())
    }

    /// The last known leader, which may be down.
    pub async fn of(&self, core: &Core, found: &Found, context: &CallContext) -> Option<Leader> {
        let cached = || self.cached(core, found.group());
        let mut seen = local(core, found).filter(|(leader, term)| {
            core.node.is_alive(*leader) || cached().is_failing_over(*term)
        });
        if seen.is_none() {
            let is_hosted = found.nodes().contains(&core.node_id());
            let fresh_for = if is_hosted && !core.node.knows_cut_link() {
                FRESH_WITH_REPLICA
            } else {
                FRESH_FOR
            };
            let Cached {
                leader, looked_up, ..
            } = *cached();
            if looked_up.is_some_and(|at| at.elapsed() < fresh_for) {
                return leader;
            }
            seen = remote(core, found, context).await;
        }
        let seen = seen.map(|(node, term)| (node, Epochs::of(core, found).of_term(term)));
        let mut cached = cached();
        cached.looked_up = Some(Instant::now());
        if let Some((node, epoch)) = seen
            && cached.leader.is_none_or(|known| known.epoch <= epoch)
        {
            cached.leader = Some(Leader { node, epoch });
        }
        cached.leader
    }
}

/// The leaders to which one response sends its client, which saves it a Metadata request (KIP-951).
#[derive(Default)]
pub(super) struct Hints(BTreeMap<NodeId, MetadataResponseBroker>);

impl Hints {
    /// The leader that goes with this error, if the local replica knows one that the client can use.
    pub fn add(&mut self, call: &Call, found: &Found, error: ResponseError) -> Option<Leader> {
        let core = &call.core;
        let (node, term) = local(core, found).filter(|(node, _)| core.node.is_alive(*node))?;
        let helps = match error {
            ResponseError::FencedLeaderEpoch => true,
            // A leader gives it for temporary failures, and a hint would make the client skip its backoff.
            ResponseError::NotLeaderOrFollower => node != core.node_id(),
            _ => false,
        };
        if !helps
            || !core
                .node
                .reaches_majority_of(&core.controller(), found.partition())
        {
            return None;
        }
        let epoch = Epochs::of(core, found).of_term(term);
        self.add_known(call, Leader { node, epoch })
    }

    /// `None` if the client has no address for that leader.
    pub fn add_known(&mut self, call: &Call, leader: Leader) -> Option<Leader> {
        self.0
            .insert(leader.node, cluster::broker(call, leader.node)?);
        Some(leader)
    }

    pub fn brokers(self) -> impl Iterator<Item = MetadataResponseBroker> {
        self.0.into_values()
    }
}

/// Copies a broker's address into one of the types that each response has for it.
macro_rules! endpoint {
    ($kind:ty, $id:ident, $broker:expr) => {{
        let (broker, mut endpoint) = ($broker, <$kind>::default());
        (endpoint.$id, endpoint.rack) = (broker.node_id, broker.rack);
        (endpoint.host, endpoint.port) = (broker.host, broker.port);
        endpoint
    }};
}
pub(super) use endpoint;

fn local(core: &Core, found: &Found) -> Option<(NodeId, u64)> {
    let replica = core.node.replica(found.group())?;
    let (term, leader) = (replica.epoch(), replica.leader()?);
    (replica.epoch() == term).then_some((leader, term))
}

/// The leader of the highest term that the other replicas know. The first answer is enough if no cut link can have outdated it.
async fn remote(core: &Core, found: &Found, context: &CallContext) -> Option<(NodeId, u64)> {
    let (nodes, mut latest) = (found.nodes(), None);
    for &node in &nodes {
        if node != core.node_id()
            && core.node.reaches(node)
            && let Ok(state) = core.replica_state(found, node, context).await
            && state.leader != 0
        {
            let leader = NodeId(state.leader);
            latest = latest.max(Some((state.epoch, leader)));
            if core.node.is_well_linked(leader, node, &nodes)
                || Bug::DeposedLeaderIsNamed.is_planted()
            {
                break;
            }
        }
    }
    latest.map(|(term, leader)| (leader, term))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_lost_leader_gets_the_failover_time_once() {
        let mut cached = Cached::default();
        for term in [1, 2] {
            assert!(cached.is_failing_over(term));
            tokio::time::sleep(FAILOVER_TIME / 2).await;
            assert!(cached.is_failing_over(term));
            tokio::time::sleep(FAILOVER_TIME / 2).await;
            assert!(!cached.is_failing_over(term));
        }
    }
}
