//! Membership changes, with learners and joint consensus.
//!
//! The leader compares the membership in its log with a [`Goal`] and appends the next step:
//!
//! 1. Missing replicas are added as learners.
//! 2. Once they have caught up, history files included, the group enters the joint configuration of the old and the new voters.
//! 3. A leader that is not a new voter transfers leadership to one.
//! 4. The group leaves the joint configuration, and drops the replicas that are not in the goal.
//!
//! No other state is kept, so any leader continues from any step, also towards another goal.
//!
//! Why can't an outdated goal undo a newer one? The caller reads the goal, linearizably, after this replica became
//! leader in `term`, and makes one call at a time. Every step is conditional on that term. [`Reconfigured::Done`]
//! follows a confirmation of leadership, after which no earlier leader can commit, and later ones read the newer goal.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imprint_proto::ids::NodeId;
use openraft::{EntryPayload, Precondition};
use tokio::time::{Instant, timeout_at};

use crate::consensus::Group;
use crate::consensus::types::{CommittedLeaderId, GroupMembership, ReplicaNode, StoredMembership};

type ReplicaIds = BTreeSet<u64>;

/// The membership that a Raft group should have.
#[derive(Debug, Clone, Default)]
pub struct Goal {
    members: BTreeMap<u64, ReplicaNode>,
    /// In the order in which they are offered leadership.
    voters: Vec<u64>,
}

impl Goal {
    pub fn add_learner(&mut self, replica: u64, node: ReplicaNode) {
        self.members.insert(replica, node);
    }

    pub fn add_voter(&mut self, replica: u64, node: ReplicaNode) {
        self.add_learner(replica, node);
        self.voters.push(replica);
    }

    fn node_of(&self, member: u64) -> NodeId {
        NodeId(self.members[&member].node_id)
    }
}

/// The result of [`Group::reconfigure`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reconfigured {
    /// The goal is the committed membership.
    Done,
    /// The replica on this node must catch up first.
    WaitsFor(NodeId),
    /// Leadership is being transferred, and the next leader continues.
    HandedOver,
}

/// Why a membership change did not advance. Calling again is safe.
#[derive(Debug, thiserror::Error)]
pub enum ReconfigureError {
    #[error("the leader is not confirmed by a quorum")]
    NoQuorum,
    #[error("none of the new voters can take over leadership")]
    NoSuccessor,
    #[error("the membership was not changed: {0}")]
    Refused(String),
}

#[derive(Debug, PartialEq)]
enum ReconfigureStep {
    /// Changes the learners, or leaves a joint configuration.
    AppendMembership(Vec<ReplicaIds>),
    /// Enters a joint configuration, for which the new voters must be in sync.
    PromoteLearners(Vec<ReplicaIds>),
    TransferLeadership,
}

/// The next step from `current` towards `goal`, or `None` if the goal is reached.
fn next_step(current: &GroupMembership, goal: &Goal, leader: u64) -> Option<ReconfigureStep> {
    let configs = current.get_joint_config();
    let target: ReplicaIds = goal.voters.iter().copied().collect();
    let Some(own) = configs.iter().rfind(|voters| voters.contains(&leader)) else {
        return Some(ReconfigureStep::TransferLeadership);
    };
    let members: ReplicaIds = current.nodes().map(|(id, _)| *id).collect();
    let wanted: ReplicaIds = current
        .voter_ids()
        .chain(goal.members.keys().copied())
        .collect();
    if members != wanted {
        Some(ReconfigureStep::AppendMembership(configs.clone()))
    } else if !configs.contains(&target) {
        Some(ReconfigureStep::PromoteLearners(vec![own.clone(), target]))
    } else if !target.contains(&leader) {
        Some(ReconfigureStep::TransferLeadership)
    } else {
        (configs.len() > 1).then(|| ReconfigureStep::AppendMembership(vec![target]))
    }
}

/// The membership with these voter sets and the goal's learners.
fn membership_with_voter_sets(
    current: &GroupMembership,
    goal: &Goal,
    configs: Vec<ReplicaIds>,
) -> Result<GroupMembership, ReconfigureError> {
    let mut nodes = goal.members.clone();
    // openraft refuses a change to a known member's address, which is only a hint anyway.
    for (id, node) in current.nodes() {
        if nodes.contains_key(id) || configs.iter().any(|voters| voters.contains(id)) {
            nodes.insert(*id, node.clone());
        }
    }
    GroupMembership::new(configs, nodes).map_err(refused_error)
}

/// Of the new voters that are `behind`, one that blocks the promotion. Every promoted learner and a majority of the new voters
/// must be up to date.
fn blocking_voter(current: &GroupMembership, goal: &Goal, behind: Vec<u64>) -> Option<u64> {
    let lacks_quorum = behind.len() * 2 >= goal.voters.len();
    let is_promoted = |id: &u64| current.voter_ids().all(|voter| voter != *id);
    behind
        .into_iter()
        .find(|id| lacks_quorum || is_promoted(id))
}

fn refused_error(error: impl ToString) -> ReconfigureError {
    ReconfigureError::Refused(error.to_string())
}

impl Group {
    /// The current term, if this replica is the leader.
    pub fn leader_term(&self) -> Option<u64> {
        self.with_metrics(|m| self.leads(m).then_some(m.current_term))
    }

    /// Whether this leader's last membership entry, committed or not, is the goal.
    pub fn has_membership(&self, goal: &Goal) -> bool {
        self.with_metrics(|m| {
            next_step(m.membership_config.membership(), goal, self.replica).is_none()
        })
    }

    /// On the leader, estimates how many bytes of the log `replica` has, from the fraction of entries that it has matched and
    /// the history files that it last reported.
    pub fn replicated_bytes(&self, replica: u64) -> u64 {
        let (matched, first, last) = self.with_metrics(|m| {
            let matched = m.replication.as_ref().and_then(|all| *all.get(&replica)?);
            let first = m.purged.map_or(0, |id| id.index);
            (
                matched.map_or(0, |id| id.index),
                first,
                m.last_log_index.unwrap_or(0),
            )
        });
        let share = matched.saturating_sub(first) as f64 / last.saturating_sub(first).max(1) as f64;
        let history = self.history.copied_bytes.lock().get(&replica).copied();
        let history = history.unwrap_or(0).min(self.history().bytes_to_copy());
        history + (self.journal.total_bytes() as f64 * share.min(1.0)) as u64
    }

    /// Takes all steps towards `goal` that are possible now. The goal must have been read after this replica became
    /// leader in `term`, and calls must not overlap.
    pub async fn reconfigure(
        &self,
        term: u64,
        goal: &Goal,
    ) -> Result<Reconfigured, ReconfigureError> {
        loop {
            let deadline = Instant::now() + self.lease_duration() * 3;
            let step = timeout_at(deadline, Box::pin(self.take_step(term, goal, deadline))).await;
            if let Some(outcome) = step.map_err(|_| ReconfigureError::NoQuorum)?? {
                return Ok(outcome);
            }
        }
    }

    async fn take_step(
        &self,
        term: u64,
        goal: &Goal,
        deadline: Instant,
    ) -> Result<Option<Reconfigured>, ReconfigureError> {
        let current = self
            .confirmed_membership(term, deadline)
            .await
            .ok_or(ReconfigureError::NoQuorum)?;
        // Held until the joint configuration is committed, so that no Commit adds a file after the files were counted.
        let mut _no_commit = None;
        let configs = match next_step(current.membership(), goal, self.replica) {
            None => return Ok(Some(Reconfigured::Done)),
            Some(ReconfigureStep::TransferLeadership) => {
                return self
                    .transfer_to_goal_voter(current.membership(), goal)
                    .await
                    .map(Some);
            }
            Some(ReconfigureStep::AppendMembership(configs)) => configs,
            Some(ReconfigureStep::PromoteLearners(configs)) => {
                if let Some(node) = self.lagging_voter(current.membership(), goal).await {
                    return Ok(Some(Reconfigured::WaitsFor(node)));
                }
                let last_commit = self.history.voters_lock.lock().await;
                let voters = goal.voters.iter().map(|id| (*id, goal.node_of(*id)));
                let history = self.history();
                let lacking = history.voters_without_files(voters.collect(), *last_commit);
                if let Some(id) = blocking_voter(current.membership(), goal, lacking.await) {
                    return Ok(Some(Reconfigured::WaitsFor(goal.node_of(id))));
                }
                _no_commit = Some(last_commit);
                configs
            }
        };
        let next = membership_with_voter_sets(current.membership(), goal, configs)?;
        tracing::info!(
            group = self.id,
            voters = ?next.get_joint_config(),
            learners = ?Vec::from_iter(next.non_write_voter_ids()),
            "changing the membership"
        );
        let unchanged = [
            Precondition::CommittedLeaderId {
                committed_leader_id: CommittedLeaderId { term },
            },
            Precondition::LastMembershipLogId {
                last_membership_log_id: *current.log_id(),
            },
        ];
        let appended = self
            .raft
            .append_membership(next, EntryPayload::Blank, unchanged)
            .await;
        appended.map(|_| None).map_err(refused_error)
    }

    /// The last membership, if it is committed and a quorum confirms this leader in `term`.
    pub(in crate::consensus) async fn confirmed_membership(
        &self,
        term: u64,
        deadline: Instant,
    ) -> Option<Arc<StoredMembership>> {
        self.linearize(deadline).await.ok()?;
        // Not from the metrics, which may miss a step that timed out in the core's queue.
        let read = self.raft.with_raft_state(move |state| {
            let last = state.membership_state.effective();
            let is_committed = state.membership_state.committed().log_id() == last.log_id();
            (is_committed && state.vote_ref().leader_id.term == term).then(|| Arc::clone(last))
        });
        read.await.ok()?
    }

    /// Waits briefly for the new voters' logs, and returns the node of one that still lags so that writes would stall.
    async fn lagging_voter(&self, current: &GroupMembership, goal: &Goal) -> Option<NodeId> {
        let committed = self.with_metrics(|m| m.local_committed);
        let lagging = |m: &crate::consensus::leadership::Metrics| {
            let matched = |id: &u64| m.replication.as_ref().and_then(|all| *all.get(id)?);
            let mut behind = goal.voters.clone();
            behind.retain(|id| {
                *id != self.replica && (matched(id) < committed || !self.is_reachable(m, *id))
            });
            blocking_voter(current, goal, behind)
        };
        let patience = Instant::now() + self.lease_duration() / 2;
        self.wait_for_metrics(patience, |m| lagging(m).is_none().then_some(true))
            .await;
        self.with_metrics(lagging).map(|id| goal.node_of(id))
    }

    async fn transfer_to_goal_voter(
        &self,
        current: &GroupMembership,
        goal: &Goal,
    ) -> Result<Reconfigured, ReconfigureError> {
        let mut successors = goal.voters.clone();
        if current.voter_ids().all(|id| id != self.replica) {
            successors.extend(current.voter_ids());
        }
        for id in successors {
            let node = current.get_node(&id).map(|node| NodeId(node.node_id));
            if let Some(node) = node.filter(|node| self.peers.is_alive(*node))
                && self.transfer_leader(node).await
            {
                return Ok(Reconfigured::HandedOver);
            }
        }
        Err(ReconfigureError::NoSuccessor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn goal(bits: u64) -> Goal {
        let mut goal = Goal::default();
        for id in (0..4).filter(|id| (bits >> id) & 1 == 1) {
            goal.add_voter(id, ReplicaNode::default());
        }
        goal
    }

    /// Takes one step; false if there is none.
    fn advance(current: &mut GroupMembership, goal: &Goal, leader: &mut u64) -> bool {
        match next_step(current, goal, *leader) {
            None => return false,
            Some(ReconfigureStep::TransferLeadership) => *leader = goal.voters[0],
            Some(
                ReconfigureStep::AppendMembership(configs)
                | ReconfigureStep::PromoteLearners(configs),
            ) => {
                assert!(
                    configs
                        .iter()
                        .any(|set| current.get_joint_config().contains(set)),
                    "quorums must intersect"
                );
                assert!(
                    configs
                        .iter()
                        .flatten()
                        .all(|id| current.get_node(id).is_some()),
                    "a voter was a learner first"
                );
                *current = membership_with_voter_sets(current, goal, configs).expect("valid");
            }
        }
        assert!(current.voter_ids().any(|id| id == *leader));
        true
    }

    #[test]
    fn every_goal_is_reached_from_every_step_towards_another() {
        for case in 0..15 * 15 * 15 * 5 {
            let [start, abandoned, last] = [1, 15, 225].map(|unit| goal(1 + case / unit % 15));
            let mut leader = start.voters[0];
            let voters = vec![ReplicaIds::from_iter(start.voters)];
            let mut current = GroupMembership::new(voters, start.members).expect("valid");
            for _ in 0..case / 3375 {
                advance(&mut current, &abandoned, &mut leader);
            }
            assert!(
                (0..5).any(|_| !advance(&mut current, &last, &mut leader)),
                "case {case}"
            );
            let voters = vec![ReplicaIds::from_iter(last.voters)];
            assert_eq!(
                current,
                GroupMembership::new(voters, last.members).expect("valid")
            );
        }
    }
}
