//! Which majorities this node reaches. A Raft leader that has lost its majority still calls itself leader, so every view that names
//! a leader checks here. Reads check whether another node is ahead.

use super::{Found, local::LocalNode};
use imprint_node_base::failure::{Failure, Reason};
use imprint_node_state::{
    backend::Replica,
    controller::{ControllerState, PartitionRecord},
};
use imprint_proto::ids::NodeId;
use imprint_raft::rpc::Sickness;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);

impl LocalNode {
    /// Whether calls get to a node, directly or through a relay.
    pub fn reaches(&self, node: NodeId) -> bool {
        self.is_alive(node) || self.is_cut_from(node)
    }

    /// Whether a node is up, and only relayed calls get to it.
    pub(crate) fn is_cut_from(&self, node: NodeId) -> bool {
        self.peers.relay_to(node).is_some()
    }

    pub fn knows_cut_link(&self) -> bool {
        self.peers.knows_cut_link()
    }

    /// Whether `leader` is known to reach `witness` and most of `nodes`. Both would then have heard of a successor.
    pub fn is_well_linked(&self, leader: NodeId, witness: NodeId, nodes: &[NodeId]) -> bool {
        let has_link = |node: &&NodeId| self.peers.has_link(leader, **node) == Some(true);
        has_link(&&witness) && nodes.iter().filter(has_link).count() > nodes.len() / 2
    }

    /// Whether most of a partition's voters are up.
    pub fn reaches_majority_of(
        &self,
        state: &ControllerState,
        partition: &PartitionRecord,
    ) -> bool {
        self.reaches_most(state.origin_nodes(partition).into_iter().map(NodeId))
    }

    /// Completes once a partition has had no majority at two checks in a row.
    pub(crate) async fn majority_lost(&self, found: &Found) {
        let mut misses = 0;
        while misses < 2 {
            tokio::time::sleep(CHECK_EVERY).await;
            let state = self.controller();
            let partition = found.current(&state).unwrap_or(found.partition());
            misses = match self.reaches_majority_of(&state, partition) {
                true => 0,
                false => misses + 1,
            };
        }
    }

    /// Whether the cluster may be working without this node. It then cannot tell which nodes are up, nor who leads.
    pub fn is_in_minority(&self) -> bool {
        !self.reaches_most(self.controller().nodes.keys().copied())
            && !self.reaches_most(self.cluster.controller_nodes().into_iter())
    }

    pub(crate) fn is_fit(&self, node: NodeId) -> bool {
        self.peers.sickness(node).is_none()
    }

    /// Whether this node is sick while a majority works without it. Its clients are better served by another.
    pub fn is_sidelined(&self) -> bool {
        self.peers.is_sidelined()
    }

    /// Whether the cluster works, or may work, without this node.
    pub(crate) fn is_left_out(&self) -> bool {
        self.is_sidelined() || self.is_in_minority()
    }

    /// Ends a wait for this node's own replicas, which may never catch up.
    pub(crate) async fn until_left_out(&self) {
        loop {
            tokio::time::sleep(CHECK_EVERY / 10).await;
            if self.is_left_out() {
                return;
            }
        }
    }

    /// Another of `nodes` that may have messages which the local replica is not getting.
    pub(crate) fn node_ahead_of(&self, replica: &dyn Replica, nodes: &[NodeId]) -> Option<NodeId> {
        let (own, leader) = (self.node_id(), replica.leader());
        let limit = self.peers.liveness_timeout() * 3 / 2;
        let is_stale = || replica.staleness().map(|age| age >= limit);
        let mut others = nodes.iter().copied().filter(|node| *node != own);
        match leader {
            Some(leader) if leader == own => None,
            Some(leader) if self.is_alive(leader) => {
                // A deposed leader whose disk hangs has never been up to date as a follower.
                let is_stale = is_stale().unwrap_or_else(|| self.is_sidelined());
                let lags =
                    is_stale || self.peers.cannot_dial_us(leader) || self.reads_better(leader, own);
                lags.then_some(leader)
            }
            // The others may still reach the leader.
            Some(_) if is_stale() == Some(true) && self.reaches_most(nodes.iter().copied()) => {
                others.find(|node| self.is_alive(*node))
            }
            Some(_) => None,
            None => others.find(|node| self.peers.cannot_dial_us(*node) || self.is_cut_from(*node)),
        }
    }

    /// Ends a read at `node` that may hang: its disk is slow, and a fit node has taken over the partition.
    pub(crate) async fn disk_given_up(&self, node: NodeId, found: &Found) -> Failure {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let mut others = match self.replica(found.group()) {
                Some(replica) => Vec::from_iter(replica.leader()).into_iter(),
                None => found.nodes().into_iter(),
            };
            if others.any(|other| self.reads_better(other, node)) {
                return Failure::new(
                    Reason::ReplicaNotOpen,
                    format!("node {node} has a slow disk"),
                );
            }
        }
    }

    fn reads_better(&self, node: NodeId, than: NodeId) -> bool {
        self.peers.sickness(than) == Some(Sickness::SlowDisk) && self.is_fit(node)
    }

    fn reaches_most(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        let lead: i64 = nodes
            .map(|node| if self.reaches(node) { 1 } else { -1 })
            .sum();
        lead > 0
    }
}
