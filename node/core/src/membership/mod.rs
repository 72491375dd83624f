//! Requests that change members and move replicas.
//!
//! Each request plans on the current state and applies its mutation to a copy first, so a dry run returns the same plan
//! or refusal as a real one. `tasks::membership` carries out what the controller has recorded.

mod growth;
pub(crate) mod plan;
pub mod reassign;
mod space;
mod status;

use super::{
    control::Control,
    local::{LocalNode, REPLICA_IS_DOWN},
    routing::{
        Router,
        lookup::partition_in,
        query::{questions, replica_query},
    },
};
use bytes::Bytes;
use imprint_node_base::{
    config::HostPort,
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
    version::DEFAULT_REPLICATION,
};
use imprint_node_state::controller::{
    Command, ControllerState,
    members::{AddMember, SetLeaving},
    moves::{SetThrottle, StartMoves, Targets},
    mutation::Mutation,
    roster::MIN_THROTTLE,
};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
    v1,
};
use parking_lot::Mutex;
use plan::Planner;
use std::{collections::BTreeSet, sync::Arc};

/// The longest host name, and a port.
const MAX_ADDRESS_BYTES: usize = 260;

pub struct Membership {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    /// The progress of the moves whose partitions this node leads.
    pub(crate) led: Mutex<Vec<v1::ReplicaMove>>,
}

/// The state after `mutation`.
fn preview(
    state: &ControllerState,
    mutation: &(impl Mutation + Clone),
) -> Result<ControllerState, Failure> {
    let mut after = state.clone();
    mutation.clone().apply(&mut after)?;
    Ok(after)
}

fn peer_address(text: &str) -> Result<String, Failure> {
    if text.len() > MAX_ADDRESS_BYTES {
        return Err(Failure::invalid(
            "peer_address",
            format!("{} bytes, the limit is {MAX_ADDRESS_BYTES}", text.len()),
        ));
    }
    match text.parse::<HostPort>() {
        Ok(address) if !address.is_wildcard() && address.port != 0 => Ok(address.to_string()),
        Ok(_) => Err(Failure::invalid(
            "peer_address",
            format!("{text:?} cannot be connected to"),
        )),
        Err(error) => Err(Failure::invalid(
            "peer_address",
            format!("{text:?} is {error}"),
        )),
    }
}

impl Membership {
    pub(super) fn new(node: &Arc<LocalNode>, router: &Arc<Router>, control: &Arc<Control>) -> Self {
        Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            control: Arc::clone(control),
            led: Mutex::default(),
        }
    }

    /// Why a move's new replica is out of service, if it is. One that only waits for its turn to open is not.
    pub(crate) async fn why_closed_at(
        &self,
        node: NodeId,
        group: GroupId,
        context: &CallContext,
    ) -> Option<String> {
        let query = replica_query(group, 0, false);
        let failure = self.router.describe_at(node, query, context).await.err()?;
        let is_down = failure
            .facts
            .iter()
            .any(|(name, _)| name == REPLICA_IS_DOWN);
        is_down.then_some(failure.message)
    }

    /// A linearizable read of the controller's state.
    pub async fn current_state(
        &self,
        context: &CallContext,
    ) -> Result<Arc<ControllerState>, Failure> {
        self.router.current_state(context).await
    }

    async fn state_to_change(
        &self,
        context: &CallContext,
    ) -> Result<Arc<ControllerState>, Failure> {
        self.node.check_not_stopping()?;
        self.node.check_formed()?;
        self.current_state(context).await
    }

    pub(crate) fn planner<'a>(&self, state: &'a ControllerState) -> Planner<'a> {
        let is_up =
            |node: &&NodeId| self.node.is_alive(**node) && !state.volumes.is_awaited(**node);
        let alive = state
            .nodes
            .keys()
            .filter(is_up)
            .map(|node| node.0)
            .collect();
        Planner {
            state,
            alive,
            short: BTreeSet::new(),
        }
    }

    /// Registers a node that cannot reach the controller's leader by itself, since it is not a member yet.
    pub(super) async fn register_for(
        &self,
        record: Bytes,
        context: &CallContext,
    ) -> Result<Bytes, Failure> {
        let command = Command::RegisterNode(envelope::decode(record).map_err(Failure::internal)?);
        Ok(self
            .control
            .command(&command, &questions(context))
            .await?
            .encode())
    }

    pub async fn add_member(
        &self,
        request: v1::AddMemberRequest,
        context: &CallContext,
    ) -> Result<v1::AddMemberResponse, Failure> {
        if request.node_id == 0 {
            return Err(Failure::invalid("node_id", "must be 1 or more"));
        }
        let add = AddMember {
            node_id: request.node_id,
            peer_address: peer_address(&request.peer_address)?,
        };
        let state = self.state_to_change(context).await?;
        preview(&state, &add)?;
        if !request.dry_run {
            self.control.mutate(add, context).await?;
        }
        let seeds = state
            .staying_nodes()
            .map(|node| state.nodes[&node].peer_address.clone())
            .collect();
        Ok(v1::AddMemberResponse { seeds })
    }

    pub async fn remove_member(
        &self,
        request: v1::RemoveMemberRequest,
        context: &CallContext,
    ) -> Result<v1::MovesStatus, Failure> {
        let (state, node) = (self.state_to_change(context).await?, request.node_id);
        if !state.member_addresses().contains_key(&node) {
            return Err(Failure::new(
                Reason::NodeNotFound,
                format!("node {node} is not a member"),
            ));
        }
        let mut change = SetLeaving::default();
        if !request.cancel {
            change.leave = Some(node);
            let leaving = preview(&state, &change)?;
            let planner = self.planner(&leaving);
            let voters = planner.controller_voters(&self.node.cluster.controller_nodes());
            planner.check_quorum("the controller would have", &voters)?;
            change.targets = self
                .plan_within_space(&leaving, &|planner| planner.evacuation(node), context)
                .await?;
        } else if state.is_leaving(NodeId(node)) {
            change.stay.insert(node);
            // A partition that also leaves another node keeps moving.
            change.targets = self.planner(&state).reversal(&|partition| {
                let origin = state.origin_nodes(partition).into_iter();
                origin.filter(|id| state.is_leaving(NodeId(*id))).eq([node])
            });
        }
        let planned = status::planned(&preview(&state, &change)?, &change.targets);
        if !request.dry_run {
            self.control.mutate(change, context).await?;
        }
        Ok(planned)
    }

    pub async fn move_replicas(
        &self,
        request: v1::MoveReplicasRequest,
        context: &CallContext,
    ) -> Result<v1::MovesStatus, Failure> {
        let state = self.state_to_change(context).await?;
        let mut targets = Targets::new();
        for v1::ReplicaAssignment {
            topic,
            partition,
            nodes,
        } in request.moves
        {
            let found = partition_in(&state, &topic, partition)?;
            let (given, has) = (nodes.len(), state.target_nodes(found.partition()).len());
            if given != has {
                let problem = format!(
                    "{given} given, and {topic}/{partition} has {has} replica(s); `imprint topic set-replication` changes that"
                );
                return Err(Failure::invalid("nodes", problem));
            }
            if targets.insert(found.group().0, nodes).is_some() {
                return Err(Failure::invalid(
                    "moves",
                    format!("{topic}/{partition} is named twice"),
                ));
            }
        }
        let plan = |_: &Planner<'_>| Ok(targets.clone());
        self.start(&state, &plan, None, request.dry_run, context)
            .await
    }

    pub async fn set_replication(
        &self,
        request: v1::SetReplicationRequest,
        context: &CallContext,
    ) -> Result<v1::MovesStatus, Failure> {
        let state = self.state_to_change(context).await?;
        let (size, dry_run) = (request.replication as usize, request.dry_run);
        if request.restore_all {
            if size > 0 || !request.topic.is_empty() {
                let problem = "cannot be combined with a topic or a replication factor";
                return Err(Failure::invalid("restore_all", problem));
            }
            let plan = |planner: &Planner<'_>| planner.restoration();
            return self.start(&state, &plan, None, dry_run, context).await;
        }
        let topic = partition_in(&state, &request.topic, 0)?.topic;
        let plan = |planner: &Planner<'_>| planner.replication(&topic, size);
        let is_recorded =
            state.versions.is_on(DEFAULT_REPLICATION) || state.former_replication(&topic).is_some();
        let factor_of = is_recorded.then_some(topic.topic_id);
        self.start(&state, &plan, factor_of, dry_run, context).await
    }

    fn check_reduction(
        &self,
        state: &ControllerState,
        partition: &imprint_node_state::controller::PartitionRecord,
        nodes: &[u64],
    ) -> Result<(), Failure> {
        match nodes.len() < state.target_nodes(partition).len() {
            true => self.node.check_min_replication(nodes.len()),
            false => Ok(()),
        }
    }

    /// `factor_of` is the topic whose replication factor the plan sets.
    async fn start(
        &self,
        state: &ControllerState,
        plan: &(dyn Fn(&Planner<'_>) -> Result<Targets, Failure> + Sync),
        factor_of: Option<u64>,
        dry_run: bool,
        context: &CallContext,
    ) -> Result<v1::MovesStatus, Failure> {
        let start = StartMoves {
            targets: self.plan_within_space(state, plan, context).await?,
            at_revision: None,
            factor_of,
        };
        state.check_sizes(&start.targets)?;
        for (_, partition) in state.partitions() {
            if let Some(nodes) = start.targets.get(&partition.partition_id) {
                self.check_reduction(state, partition, nodes)?;
            }
        }
        let planned = status::planned(&preview(state, &start)?, &start.targets);
        if !dry_run {
            self.control.mutate(start, context).await?;
        }
        Ok(planned)
    }

    pub async fn cancel_moves(
        &self,
        request: v1::CancelMovesRequest,
        context: &CallContext,
    ) -> Result<v1::MovesStatus, Failure> {
        let state = self.state_to_change(context).await?;
        let mut change = SetLeaving::default();
        if !request.topic.is_empty() {
            let chosen = self
                .router
                .chosen_partitions(&request.topic, &request.partitions, context)
                .await?;
            let ids = btree::set(chosen.iter().map(|found| found.group().0));
            change.targets = self
                .planner(&state)
                .reversal(&|partition| ids.contains(&partition.partition_id));
        } else if request.partitions.is_empty() {
            change.stay.clone_from(&state.sections.roster.leaving);
            change.targets = self.planner(&state).reversal(&|_| true);
        } else {
            return Err(Failure::invalid("topic", "is required with partitions"));
        }
        let planned = status::planned(&preview(&state, &change)?, &change.targets);
        if !request.dry_run {
            self.control.mutate(change, context).await?;
        }
        Ok(planned)
    }

    pub async fn set_move_throttle(
        &self,
        request: v1::SetMoveThrottleRequest,
        context: &CallContext,
    ) -> Result<v1::MovesStatus, Failure> {
        let bytes_per_second = request.bytes_per_second;
        if (1..MIN_THROTTLE).contains(&bytes_per_second) {
            let problem = format!(
                "{bytes_per_second} is below the minimum of {MIN_THROTTLE}; 0 means no limit"
            );
            return Err(Failure::invalid("bytes_per_second", problem));
        }
        self.control
            .mutate(SetThrottle { bytes_per_second }, context)
            .await?;
        self.list_moves(v1::ListMovesRequest {}, context).await
    }
}
