//! Drives replica moves and membership changes.
//!
//! Each node changes the membership of the Raft groups that it leads, towards what the controller's state says. The
//! controller's leader also starts the moves that need no request, and removes members that have been emptied. Nothing
//! that matters is remembered between rounds, so a new leader simply continues.

use crate::{CONTROLLER, Core};
use imprint_node_base::{
    failure::Failure,
    request::CallContext,
    support::{btree, fan_out::join_all},
};
use imprint_node_state::{
    controller::{
        ControllerState, PartitionRecord,
        members::FinishRemoval,
        moves::{FinishMoves, StartMoves, replicas_on},
    },
    formation::Formation,
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use imprint_raft::timers;
use imprint_raft::{
    consensus::{Goal, Group, Groups, Reconfigured, ReplicaNode},
    disk::SpaceLevel,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Between rounds, unless the state changes.
const ROUND_EVERY: Duration = Duration::from_millis(200);
/// After a topic could not get its default replicas.
const GROW_AGAIN_AFTER: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Moves that one leader's node works on. Each copy has up to 8 MiB in flight.
const MOVES_AT_A_TIME: usize = 8;

pub(crate) struct Driver<'a> {
    pub core: &'a Core,
    pub groups: &'a Groups,
    pub formation: &'a Formation,
}

/// A move whose partition this node leads.
struct LedMove {
    group: Arc<Group>,
    term: u64,
    revision: u64,
    goal: Goal,
    report: v1::ReplicaMove,
}

/// By partition id and revision, the moves whose last step failed: when, and why.
type Stalled = BTreeMap<(u64, u64), (Instant, String)>;

fn context() -> CallContext {
    CallContext::node(REQUEST_TIMEOUT)
}

fn replica_node(state: &ControllerState, node_id: u64) -> ReplicaNode {
    let address = state.peer_address(NodeId(node_id));
    ReplicaNode {
        node_id,
        address: address.unwrap_or_default(),
    }
}

impl LedMove {
    fn key(&self) -> (u64, u64) {
        (self.group.id(), self.revision)
    }

    fn block(&mut self, reason: String) {
        (self.report.state, self.report.blocked_by) = ("blocked".to_owned(), reason);
    }
}

impl Driver<'_> {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut stopping = self.core.stopping();
        let partitions = async {
            let mut stalled = Stalled::new();
            loop {
                self.round(self.move_partitions(&mut stalled)).await;
            }
        };
        let controller = async {
            loop {
                self.round(self.lead_controller()).await;
            }
        };
        let growth = async {
            loop {
                self.round(self.grow_topics()).await;
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = partitions => {}
            () = controller => {}
            () = growth => {}
        }
    }

    async fn round(&self, work: impl Future<Output = Result<(), Failure>>) {
        let mut states = self.core.parts.controller.clone();
        let is_served = states.borrow_and_update().versions.is_served();
        if is_served && let Err(failure) = Box::pin(work).await {
            tracing::debug!(%failure, "a membership change is retried");
        }
        tokio::select! {
            biased;
            Ok(()) = states.changed() => {}
            () = timers::pause(ROUND_EVERY) => {}
        }
    }

    fn led(&self, id: u64) -> Option<(Arc<Group>, u64)> {
        let group = self.groups.get(id)?;
        group.leader_term().map(|term| (group, term))
    }

    /// Advances the oldest moves. Stalled ones do not count among them, and are retried in rotation.
    async fn move_partitions(&self, stalled: &mut Stalled) -> Result<(), Failure> {
        let mut moves = self.led_moves().await?;
        let before = std::mem::take(stalled);
        let (mut again, mut chosen): (Vec<_>, Vec<_>) = moves
            .iter_mut()
            .filter(|one| one.report.blocked_by.is_empty())
            .partition(|one| before.contains_key(&one.key()));
        again.sort_by_key(|one| before[&one.key()].0);
        for one in again.split_off(again.len().min(MOVES_AT_A_TIME)) {
            let last = &before[&one.key()];
            one.block(last.1.clone());
            stalled.insert(one.key(), last.clone());
        }
        chosen.truncate(MOVES_AT_A_TIME);
        chosen.append(&mut again);
        let steps: Vec<_> = chosen.iter_mut().map(|one| self.advance(one)).collect();
        let reached = btree::map(join_all(steps).await.into_iter().flatten());
        for one in chosen {
            if !one.report.blocked_by.is_empty() {
                stalled.insert(one.key(), (Instant::now(), one.report.blocked_by.clone()));
            }
        }
        *self.core.membership.led.lock() = moves.into_iter().map(|one| one.report).collect();
        if !reached.is_empty() {
            self.core
                .control
                .mutate(FinishMoves { reached }, &context())
                .await?;
        }
        Ok(())
    }

    /// Oldest first. The terms are read before the targets, as [`Group::reconfigure`] requires.
    async fn led_moves(&self) -> Result<Vec<LedMove>, Failure> {
        let known = self.core.controller();
        let own = self.core.node_id();
        self.groups.set_move_throttle(known.move_throttle_of(own));
        self.groups
            .set_learner_throttles(&known.learner_throttles(own));
        let moving = known.sections.moves.active.keys();
        let mut led = btree::map(moving.filter_map(|id| Some((*id, self.led(*id)?))));
        let mut moves = Vec::new();
        if led.is_empty() {
            return Ok(moves);
        }
        let state = self.core.membership.current_state(&context()).await?;
        for (topic, index, partition) in state.indexed_partitions() {
            if let Some((group, term)) = led.remove(&partition.partition_id)
                && let Some(mut one) = self.led_move(&state, partition, group, term)
            {
                (one.report.topic, one.report.partition) = (topic.name.clone(), index);
                moves.push(one);
            }
        }
        // Those without new replicas copy nothing, so they need not queue.
        moves.sort_by_key(|one| (one.report.total_bytes > 0, one.revision));
        Ok(moves)
    }

    fn led_move(
        &self,
        state: &ControllerState,
        partition: &PartitionRecord,
        group: Arc<Group>,
        term: u64,
    ) -> Option<LedMove> {
        let moving = state.move_of(partition.partition_id)?;
        let members = group.members();
        let report = v1::ReplicaMove {
            from_nodes: state.origin_nodes(partition),
            to_nodes: moving.target.clone(),
            state: "queued".to_owned(),
            ..v1::ReplicaMove::default()
        };
        let mut one = LedMove {
            group,
            term,
            revision: moving.revision,
            goal: Goal::default(),
            report,
        };
        for replica in replicas_on(partition, &moving.target) {
            let (id, node) = (replica.replica_id, NodeId(replica.node_id));
            one.goal.add_voter(id, replica_node(state, node.0));
            if moving.adding.contains(&id) {
                one.report.copied_bytes += one.group.replicated_bytes(id);
                one.report.total_bytes +=
                    one.group.journal().total_bytes() + one.group.history().bytes_to_copy();
            }
            if !members.contains(&(id, node, true))
                && let Some(trouble) = self.trouble(node)
            {
                one.block(trouble);
            }
        }
        Some(one)
    }

    /// Why a replica on `node` cannot catch up.
    fn trouble(&self, node: NodeId) -> Option<String> {
        if !self.core.node.is_alive(node) {
            return Some(format!("node {node} is down"));
        }
        match self.core.parts.room.of(self.core.node_id(), node).level {
            SpaceLevel::Enough => None,
            SpaceLevel::Low => Some(format!("node {node} is low on disk space")),
            SpaceLevel::Full => Some(format!("node {node} is out of disk space")),
        }
    }

    /// Returns the partition's id and the move's revision once the target is reached.
    async fn advance(&self, one: &mut LedMove) -> Option<(u64, u64)> {
        let outcome = one.group.reconfigure(one.term, &one.goal).await;
        match &outcome {
            Ok(Reconfigured::WaitsFor(node)) => match self.trouble(*node) {
                Some(trouble) => one.block(trouble),
                None if one.group.journal().is_damaged() => {
                    one.block("the leader's log is damaged".to_owned())
                }
                None => {
                    let (membership, group) = (&self.core.membership, GroupId(one.group.id()));
                    match membership.why_closed_at(*node, group, &context()).await {
                        Some(reason) => one.block(reason),
                        None => one.report.state = "copying".to_owned(),
                    }
                }
            },
            Ok(_) => one.report.state = "switching".to_owned(),
            Err(error) => one.block(error.to_string()),
        }
        matches!(outcome, Ok(Reconfigured::Done)).then(|| (one.group.id(), one.revision))
    }

    /// Apart from [`Self::lead_controller`], since its plan waits for other nodes.
    async fn grow_topics(&self) -> Result<(), Failure> {
        if self.led(CONTROLLER.0).is_none() {
            return Ok(());
        }
        let outcome = self.core.membership.follow_default_replication().await;
        if outcome.is_err() {
            timers::pause(GROW_AGAIN_AFTER).await;
        }
        outcome
    }

    async fn lead_controller(&self) -> Result<(), Failure> {
        let Some((group, term)) = self.led(CONTROLLER.0) else {
            return Ok(());
        };
        let known = self.core.controller();
        let targets = self.core.membership.planner(&known).upkeep();
        if !targets.is_empty() {
            let at_revision = Some(known.sections.moves.revision);
            self.core
                .control
                .mutate(
                    StartMoves {
                        targets,
                        at_revision,
                        factor_of: None,
                    },
                    &context(),
                )
                .await?;
        }
        let is_settled = self
            .controller_goal(&known, &group)
            .is_none_or(|goal| group.has_membership(&goal));
        if is_settled && emptied(&known).is_none() {
            return Ok(());
        }
        let state = self.core.membership.current_state(&context()).await?;
        let Some(goal) = self.controller_goal(&state, &group) else {
            return Ok(());
        };
        let outcome = group
            .reconfigure(term, &goal)
            .await
            .map_err(Failure::internal)?;
        if outcome == Reconfigured::Done
            && let Some(node_id) = emptied(&state)
        {
            self.core
                .control
                .mutate(FinishRemoval { node_id }, &context())
                .await?;
            tracing::info!(node = node_id, "removed a member");
        }
        Ok(())
    }

    /// `None` while the formation record, which has the replica ids, is at another revision than the state.
    fn controller_goal(&self, state: &ControllerState, group: &Group) -> Option<Goal> {
        let record = self
            .formation
            .record()
            .filter(|record| record.revision == state.volumes.revision())?;
        let mut members = group.members();
        members.retain(|(.., votes)| *votes);
        let mut current: Vec<NodeId> = members.into_iter().map(|(_, node, _)| node).collect();
        current.sort_by_key(|node| *node != self.core.node_id());
        let voters = self
            .core
            .membership
            .planner(state)
            .controller_voters(&current);
        let mut goal = Goal::default();
        for member in record.joined() {
            let node = replica_node(state, member.node_id);
            match voters.contains(&member.node_id) {
                true => goal.add_voter(member.replica_id, node),
                false => goal.add_learner(member.replica_id, node),
            }
        }
        (!voters.is_empty()).then_some(goal)
    }
}

/// A leaving member that has no partition left.
fn emptied(state: &ControllerState) -> Option<u64> {
    let mut leaving = state.sections.roster.leaving.iter().copied();
    leaving.find(|node| state.replica_count(NodeId(*node)) == 0)
}
