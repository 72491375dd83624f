//! Kafka's elections on request, and the state of the controller's Raft group.

use super::{Operations, leaders::choose, survey::Survey};
use crate::{
    CONTROLLER, Found,
    routing::query::{ask_each, replica_query, state_of},
};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::forward::{calls::Op, ops::ReplicaState};
use imprint_proto::ids::NodeId;
use std::{collections::BTreeMap, time::Duration};

/// One election that does not end must not use up the request's time.
const ELECTED_WITHIN: Duration = Duration::from_secs(5);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the leader changed.
type Elected = Result<bool, Failure>;

/// The controller's Raft group.
pub struct Quorum {
    pub leader: ReplicaState,
    pub voters: Vec<NodeId>,
    /// The log end offset of every node's replica; `None` where the node does not answer.
    pub ends: BTreeMap<NodeId, Option<u64>>,
}

impl Operations {
    /// Transfers each partition to its first replica. With `pin`, leader balance keeps it there.
    pub async fn elect_preferred(
        &self,
        partitions: &[Found],
        pin: bool,
        context: &CallContext,
    ) -> Result<Vec<Elected>, Failure> {
        if pin {
            let ids = partitions.iter().map(|found| found.group().0).collect();
            self.control.pin_leaders(ids, true, context).await?;
        }
        let mut results = self.transfer_to_first(partitions, context).await;
        // Leader balance may have begun the same transfer, or the leader has changed since the survey.
        let is_unconfirmed = |result: &Elected| matches!(result, Err(failure) if failure.reason == Reason::NotConfirmed);
        let both = partitions.iter().cloned().zip(&mut results);
        let (again, slots): (Vec<_>, Vec<_>) = both.filter(|(_, one)| is_unconfirmed(one)).unzip();
        if !again.is_empty() {
            let second = self.transfer_to_first(&again, context).await;
            for (slot, result) in slots.into_iter().zip(second) {
                *slot = result.map(|_| true);
            }
        }
        Ok(results)
    }

    async fn transfer_to_first(&self, partitions: &[Found], context: &CallContext) -> Vec<Elected> {
        let plan = |survey: &Survey, found: &Found| {
            let partition = found.current(&survey.state).unwrap_or(found.partition());
            let first = survey.state.target_nodes(partition).first().copied();
            choose(survey, found, first.unwrap_or(0))
        };
        let possible = |survey: &Survey| partitions.iter().all(|one| plan(survey, one).is_ok());
        let survey = &self.survey_until(context, &possible).await;
        let elections = partitions.iter().map(|found| async move {
            let transfer = plan(survey, found)?;
            let is_needed = transfer.from_node != transfer.to_node;
            if is_needed {
                self.transfer(transfer, &context.within(ELECTED_WITHIN))
                    .await?;
            }
            Ok(is_needed)
        });
        ask_each(elections).await
    }

    /// Never changes a leader: Raft elects one wherever that loses no data.
    pub async fn elect_unclean(&self, partitions: &[Found], context: &CallContext) -> Vec<Elected> {
        let is_led = |survey: &Survey, found: &Found| survey.led.contains_key(&found.group().0);
        let all_led = |survey: &Survey| partitions.iter().all(|found| is_led(survey, found));
        let survey = self.survey_until(context, &all_led).await;
        let elected = |found| {
            match is_led(&survey, found) {
            true => Ok(false),
            false => Err(Subreason::NoEligibleLeader.failure(
                "a leader needs a majority of the replicas; if they are lost for good, see `imprint cluster recover`",
            )),
        }
        };
        partitions.iter().map(elected).collect()
    }

    pub async fn quorum(&self, context: &CallContext) -> Result<Quorum, Failure> {
        let nodes: Vec<NodeId> = self.node.controller().nodes.keys().copied().collect();
        let brief = &context.within(ASK_TIMEOUT);
        let ends = ask_each(nodes.iter().map(|node| self.controller_end(*node, brief))).await;
        // Asked last, so that no follower seems to be ahead of it.
        let voters = self.node.cluster.controller_nodes();
        let leader = self
            .router
            .describe_at_leader(CONTROLLER, &voters, context, Op::ReadIndex)
            .await?;
        let mut ends = btree::map(nodes.into_iter().zip(ends));
        ends.insert(NodeId(leader.leader), Some(leader.end));
        Ok(Quorum {
            leader,
            voters,
            ends,
        })
    }

    async fn controller_end(&self, node: NodeId, context: &CallContext) -> Option<u64> {
        if node == self.node.node_id() {
            return Some(state_of(self.node.replica(CONTROLLER)?.as_ref()).end);
        }
        self.node.reaches(node).then_some(())?;
        let query = replica_query(CONTROLLER, 0, false);
        let state = self.router.describe_at(node, query, context).await;
        Some(state.ok()?.end)
    }
}
