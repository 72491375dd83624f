//! Lists of members and moves, with what each is waiting for.

use super::Membership;
use crate::forwarded;
use imprint_node_base::{
    failure::Failure,
    request::CallContext,
    support::{btree, fan_out::join_all},
};
use imprint_node_state::controller::{ControllerState, moves::Targets};
use imprint_proto::{ids::NodeId, v1};
use std::time::Duration;

/// A list is returned without the input of a node that takes longer.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn planned(state: &ControllerState, targets: &Targets) -> v1::MovesStatus {
    moves_where(state, &|id| targets.contains_key(&id))
}

fn moves_where(state: &ControllerState, chosen: &dyn Fn(u64) -> bool) -> v1::MovesStatus {
    let moves = state
        .indexed_partitions()
        .filter_map(|(topic, index, partition)| {
            let moving = state.move_of(partition.partition_id)?;
            chosen(partition.partition_id).then(|| v1::ReplicaMove {
                topic: topic.name.clone(),
                partition: index,
                from_nodes: state.origin_nodes(partition),
                to_nodes: moving.target.clone(),
                state: "planned".to_owned(),
                ..v1::ReplicaMove::default()
            })
        });
    v1::MovesStatus {
        moves: moves.collect(),
        throttle_bytes_per_second: state.move_throttle(),
    }
}

fn briefly(context: &CallContext) -> CallContext {
    context.within(ASK_TIMEOUT.min(context.left() / 2))
}

impl Membership {
    pub async fn list_members(
        &self,
        _request: v1::ListMembersRequest,
        context: &CallContext,
    ) -> Result<v1::ListMembersResponse, Failure> {
        self.node.check_formed()?;
        // The list is needed most when the controller has no leader.
        let state = match self.current_state(&briefly(context)).await {
            Ok(state) => state,
            Err(_)
                if self
                    .node
                    .controller()
                    .nodes
                    .contains_key(&self.node.node_id()) =>
            {
                self.node.controller()
            }
            Err(failure) => return Err(failure),
        };
        let voters = self.node.cluster.controller_nodes();
        let planner = self.planner(&state);
        let next_voters = planner.controller_voters(&voters);
        let members = state
            .member_addresses()
            .into_iter()
            .map(|(node_id, peer_address)| {
                let node = NodeId(node_id);
                let (replicas, controller_voter) =
                    (state.replica_count(node), voters.contains(&node));
                let (stage, waiting_for) = if !state.nodes.contains_key(&node) {
                    ("joining", "the node to start".to_owned())
                } else if state.is_leaving(node) {
                    let possible = planner
                        .evacuation(node_id)
                        .and(planner.check_quorum("the controller would have", &next_voters));
                    let waiting_for = match possible {
                        Err(blocker) => format!("more nodes: {}", blocker.message),
                        Ok(()) if replicas > 0 => "its replicas to move".to_owned(),
                        Ok(()) => "the controller to change its voters".to_owned(),
                    };
                    ("leaving", waiting_for)
                } else if !controller_voter && next_voters.contains(&node_id) {
                    (
                        "joining",
                        "its replica of the controller to catch up".to_owned(),
                    )
                } else {
                    ("active", String::new())
                };
                v1::ClusterMember {
                    node_id,
                    peer_address,
                    state: stage.to_owned(),
                    alive: self.node.reaches(node),
                    controller_voter,
                    replicas: replicas as u64,
                    waiting_for,
                }
            });
        Ok(v1::ListMembersResponse {
            members: members.collect(),
        })
    }

    pub async fn list_moves(
        &self,
        _request: v1::ListMovesRequest,
        context: &CallContext,
    ) -> Result<v1::MovesStatus, Failure> {
        let state = self.current_state(context).await?;
        let mut status = moves_where(&state, &|_| true);
        if status.moves.is_empty() {
            return Ok(status);
        }
        let (planner, context) = (self.planner(&state), briefly(context));
        let asks: Vec<_> = planner
            .alive
            .iter()
            .map(|node| self.moves_led_by(NodeId(*node), &context))
            .collect();
        let key = |one: &v1::ReplicaMove| (one.topic.clone(), one.partition, one.to_nodes.clone());
        let reports = join_all(asks).await.into_iter().flatten();
        let mut reports = btree::map(reports.map(|report| (key(&report), report)));
        for one in &mut status.moves {
            if let Some(report) = reports.remove(&key(one)) {
                *one = report;
                continue;
            }
            let before = planner.check_quorum("the current replicas have", &one.from_nodes);
            let quorums =
                before.and(planner.check_quorum("the new replicas would have", &one.to_nodes));
            (one.state, one.blocked_by) = match quorums {
                Ok(()) => ("queued".to_owned(), String::new()),
                Err(lost) => ("blocked".to_owned(), lost.message),
            };
        }
        Ok(status)
    }

    async fn moves_led_by(&self, node: NodeId, context: &CallContext) -> Vec<v1::ReplicaMove> {
        if node == self.node.node_id() {
            return self.led.lock().clone();
        }
        let call = forwarded::move_progress(&());
        let status = self.router.query(node, call, context).await;
        status.unwrap_or_default().moves
    }

    /// The moves of the partitions that this node leads.
    pub(crate) fn led_moves(&self) -> v1::MovesStatus {
        v1::MovesStatus {
            moves: self.led.lock().clone(),
            ..v1::MovesStatus::default()
        }
    }
}
