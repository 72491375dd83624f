//! Refuses moves that would take a node below its soft floor.
//!
//! A node needs space for every replica that it is receiving, those of earlier requests included. Replicas that leave it
//! don't count, because they are deleted only after their own moves. Partitions keep growing, so this is an estimate, and a
//! learner also pauses at the soft floor.

use super::{Membership, plan::Planner, preview};
use crate::routing::{
    lookup::{Found, all_partitions},
    query::{QUESTIONS_AT_A_TIME, questions},
};
use futures_util::{StreamExt, stream};
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
};
use imprint_node_state::{
    controller::{
        ControllerState,
        moves::{StartMoves, Targets},
    },
    forward::calls::Op,
    retention::format::size,
};
use imprint_proto::ids::NodeId;
use imprint_raft::disk::SpaceLevel;
use std::collections::{BTreeMap, BTreeSet};

impl Membership {
    /// Plans again without the nodes that lack the space, until the plan fits or too few nodes remain.
    pub(super) async fn plan_within_space(
        &self,
        state: &ControllerState,
        plan: &(dyn Fn(&Planner<'_>) -> Result<Targets, Failure> + Sync),
        context: &CallContext,
    ) -> Result<Targets, Failure> {
        let mut planner = self.planner(state);
        let mut targets = plan(&planner)?;
        loop {
            let start = StartMoves {
                targets,
                ..StartMoves::default()
            };
            let after = preview(state, &start)?;
            planner.check(&start.targets)?;
            let short = Box::pin(self.short_node(state, &after, context)).await;
            let Some((node, refusal)) = short else {
                return Ok(start.targets);
            };
            let is_new = planner.short.insert(node);
            targets = plan(&planner).ok().filter(|_| is_new).ok_or(refusal)?;
        }
    }

    /// A node that gains a replica between the two states and lacks the space.
    pub(super) async fn short_node(
        &self,
        before: &ControllerState,
        after: &ControllerState,
        context: &CallContext,
    ) -> Option<(u64, Failure)> {
        let (mut copies, mut gaining) = (Vec::new(), BTreeSet::new());
        for found in after.topics.values().flat_map(all_partitions) {
            let earlier = found.current(before).map(|old| before.target_nodes(old));
            for node in after.target_nodes(found.partition()) {
                if after.is_adding(found.partition(), node) {
                    copies.push((found.clone(), node));
                    if earlier.as_ref().is_none_or(|nodes| !nodes.contains(&node)) {
                        gaining.insert(node);
                    }
                }
            }
        }
        copies.retain(|(_, node)| gaining.contains(node));
        let context = questions(context).within(context.left() / 2);
        let asks: Vec<_> = copies
            .iter()
            .map(|(found, node)| self.missing_bytes(found, *node, &context))
            .collect();
        let missing = stream::iter(asks).buffer_unordered(QUESTIONS_AT_A_TIME);
        let mut needed = BTreeMap::<u64, u64>::new();
        for (node, bytes) in missing.collect::<Vec<_>>().await {
            *needed.entry(node).or_default() += bytes;
        }
        needed
            .into_iter()
            .find_map(|(node, bytes)| Some((node, self.refusal(node, bytes)?)))
    }

    /// What `node` still has to copy of a partition. One whose leader does not answer counts as empty.
    async fn missing_bytes(&self, found: &Found, node: u64, context: &CallContext) -> (u64, u64) {
        let (router, nodes) = (&self.router, found.nodes());
        let leader = router.describe_at_leader(found.group(), &nodes, context, Op::Describe);
        let total = leader.await.map_or(0, |state| state.bytes);
        let copy = router.state_at(found, NodeId(node), context).await;
        let copied = copy.map_or(0, |state| state.bytes);
        (node, total.saturating_sub(copied))
    }

    fn refusal(&self, node: u64, needed: u64) -> Option<Failure> {
        let disk = self.router.room.of(self.node.node_id(), NodeId(node));
        let spare = disk.spare_bytes()?;
        if let Some(shortage) = self.router.room.shortage(self.node.node_id(), NodeId(node)) {
            let message = format!("node {node} lacks disk space: {}", shortage.cause());
            return Some(Subreason::NodeIneligible.failure(message));
        }
        (needed > spare || disk.level != SpaceLevel::Enough).then(|| {
            Subreason::NodeIneligible.failure(format!(
                "node {node} lacks disk space: it would receive {}, and has {} above its soft floor (storage.disk_soft_floor); \
                 free space there, trim the topics or add a node",
                size(needed),
                size(spare)
            ))
        })
    }
}
