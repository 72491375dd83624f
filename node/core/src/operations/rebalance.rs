//! Plans the replica moves that even out nodes and racks.

use super::{
    Operations,
    even::{Item, even_out},
    survey::Survey,
};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_proto::v1;

/// Moves in one plan, so that it fits one command of the controller.
const MAX_MOVES: usize = 1000;

impl Operations {
    pub async fn plan_rebalance(
        &self,
        _request: v1::PlanRebalanceRequest,
        context: &CallContext,
    ) -> Result<v1::RebalancePlan, Failure> {
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        let all_fit = |survey: &Survey| {
            survey
                .state
                .nodes
                .keys()
                .all(|node| survey.unfit(node.0).is_none())
        };
        Ok(plan(&self.survey_until(context, &all_fit).await))
    }
}

fn plan(survey: &Survey) -> v1::RebalancePlan {
    let mut plan = v1::RebalancePlan::default();
    let mut nodes = Vec::new();
    for node in survey.state.nodes.keys() {
        match survey.unfit(node.0) {
            Some(why) => plan
                .skipped
                .push(format!("node {node} {why}: it receives no replicas")),
            None => nodes.push(node.0),
        }
    }
    let mut unsettled = 0;
    // Internal topics are counted apart, so that their small partitions do not outweigh those with data.
    for internal in [false, true] {
        let (mut moves, mut items) = (Vec::new(), Vec::new());
        for topic in survey
            .state
            .topics
            .values()
            .filter(|topic| topic.is_internal() == internal)
        {
            for (index, partition) in (0..).zip(&topic.partitions) {
                let id = partition.partition_id;
                let is_settled = survey.state.move_of(id).is_none()
                    && survey
                        .led
                        .get(&id)
                        .is_some_and(|group| !group.is_under_replicated());
                unsettled += usize::from(!is_settled);
                let holders = survey.state.target_nodes(partition);
                // A node that is low on disk space may still give replicas away.
                let mut candidates = Vec::new();
                if is_settled {
                    candidates.extend(nodes.iter().chain(&holders).copied());
                }
                moves.push(v1::PlannedMove {
                    topic: topic.name.clone(),
                    partition: index,
                    from_nodes: holders.clone(),
                    to_nodes: Vec::new(),
                });
                items.push(Item {
                    topic: topic.topic_id,
                    holders,
                    candidates,
                });
            }
        }
        even_out(&mut items, &survey.state.sections.placement.racks);
        for (planned, item) in moves.into_iter().zip(items) {
            if item
                .holders
                .iter()
                .any(|node| !planned.from_nodes.contains(node))
            {
                plan.moves.push(v1::PlannedMove {
                    to_nodes: item.holders,
                    ..planned
                });
            }
        }
    }
    if unsettled > 0 {
        plan.skipped.push(format!(
            "{unsettled} partition(s) are moving, leaderless or under-replicated"
        ));
    }
    if plan.moves.len() > MAX_MOVES {
        let rest = plan.moves.split_off(MAX_MOVES).len();
        plan.skipped.push(format!(
            "{rest} move(s) beyond the first {MAX_MOVES}: rebalance again afterwards"
        ));
    }
    plan
}
