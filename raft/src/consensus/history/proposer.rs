//! All that history may ask of its replica's Raft.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::ids::NodeId;
use tokio::time::Instant;

use crate::consensus::types::StoredMembership;
use crate::consensus::{Group, ProposeError};
use crate::journal::LogPos;
use crate::journal::history::{Expansions, Step};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Proposes manifest changes, and reads the leadership, the membership and the high watermark.
#[derive(Clone, Copy)]
pub(super) struct Proposer<'a>(pub &'a Group);

impl Proposer<'_> {
    pub fn prepare(self, step: Step) -> impl Future<Output = Result<LogPos, ProposeError>> {
        self.prepare_with(step, Expansions::default())
    }

    pub fn prepare_with(
        self,
        step: Step,
        expansions: Expansions,
    ) -> impl Future<Output = Result<LogPos, ProposeError>> {
        self.0
            .prepare_with(step, expansions, Instant::now() + PROPOSAL_TIMEOUT)
    }

    pub fn commit(self, id: LogPos) -> impl Future<Output = Result<bool, ProposeError>> {
        self.0.commit_step(id, Instant::now() + PROPOSAL_TIMEOUT)
    }

    pub fn release_segments(self, upto: u64) -> impl Future<Output = io::Result<()>> {
        self.0.release_segments(upto)
    }

    pub fn high_watermark(self) -> u64 {
        self.0.commit_offset()
    }

    pub fn is_leader(self) -> bool {
        self.0.is_leader()
    }

    pub fn leads_in(self, term: u64) -> bool {
        self.0.leader_term() == Some(term) && !self.0.has_stopped()
    }

    /// Whether this replica leads, and has applied all that was committed before the call.
    pub async fn confirm_leadership(self) -> bool {
        let deadline = Instant::now() + PROPOSAL_TIMEOUT;
        self.0.linearize(deadline).await.is_ok()
    }

    pub fn is_voter(self, replica: u64) -> bool {
        self.0.with_metrics(|m| {
            let membership = m.membership_config.membership();
            membership.voter_ids().any(|id| id == replica)
        })
    }

    /// The node of this replica, if it is a learner.
    pub fn learner_node(self, replica: u64) -> Option<NodeId> {
        let node = self.0.with_metrics(|m| {
            let membership = m.membership_config.membership();
            membership
                .get_node(&replica)
                .map(|node| NodeId(node.node_id))
        });
        node.filter(|_| !self.is_voter(replica))
    }

    /// The replica id and node of each voter.
    pub fn voters(self) -> impl Iterator<Item = (u64, NodeId)> {
        let members = self.0.members().into_iter();
        members.filter_map(|(id, node, votes)| votes.then_some((id, node)))
    }

    /// The ids of the voters and learners whose nodes are alive.
    pub fn live_replicas(self) -> Vec<u64> {
        let members = self.0.members().into_iter();
        let live = members.filter(|(_, node, _)| self.0.peers.is_alive(*node));
        live.map(|(id, ..)| id).collect()
    }

    pub async fn confirmed_membership(self, term: u64) -> Option<Arc<StoredMembership>> {
        let deadline = Instant::now() + self.0.lease_duration() * 2;
        self.0.confirmed_membership(term, deadline).await
    }

    /// The nodes of the other replicas: live ones first, and among those the leader's.
    pub fn other_nodes(self) -> Vec<NodeId> {
        let (mut nodes, leader) = (self.0.assignments.other_nodes(self.0.id), self.0.leader());
        nodes.sort_by_cached_key(|node| (!self.0.peers.is_alive(*node), Some(*node) != leader));
        nodes
    }
}
