//! Gives the topics that took the default replication factor the replicas that a larger cluster allows.

use super::{Membership, plan::Planner};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::controller::{
    ControllerState, TopicRecord, default_replication::FactorOrigin, moves::StartMoves,
};
use std::time::Duration;

/// For one plan, which asks for the size of each partition.
const PLAN_WITHIN: Duration = Duration::from_secs(30);

impl Membership {
    /// Starts the moves, under the checks of an operator's request. Fails if a topic has to wait, which holds up no other.
    pub(crate) async fn follow_default_replication(&self) -> Result<(), Failure> {
        let state = self.node.controller();
        let topics = Vec::from_iter(state.below_default(FactorOrigin::Default));
        // Too few live nodes are no failure, which would delay the growth: a node registers just before it counts as up.
        if topics.is_empty() || self.planner(&state).eligible().len() < state.default_replication()
        {
            return Ok(());
        }
        let outcome = self.grow(&state, &topics).await;
        if outcome.is_err() && topics.len() > 1 {
            for topic in topics {
                let now = self.node.controller();
                let same = |one: &&TopicRecord| one.topic_id == topic.topic_id;
                let found = now.below_default(FactorOrigin::Default).find(same);
                if let Some(topic) = found {
                    _ = self.grow(&now, &[topic]).await;
                }
            }
        }
        outcome
    }

    async fn grow(&self, state: &ControllerState, topics: &[&TopicRecord]) -> Result<(), Failure> {
        let context = &CallContext::node(PLAN_WITHIN);
        let plan = |planner: &Planner<'_>| planner.growth(topics);
        let start = StartMoves {
            targets: self.plan_within_space(state, &plan, context).await?,
            at_revision: Some(state.sections.moves.revision),
            factor_of: None,
        };
        if !start.targets.is_empty() {
            self.control.mutate(start, context).await?;
        }
        Ok(())
    }
}
