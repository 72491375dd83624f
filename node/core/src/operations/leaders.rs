//! Leadership transfers: on request, for balance, and away from a drained node.

use super::{
    Operations,
    even::{self, Item},
    survey::Survey,
};
use crate::{
    CONTROLLER, forwarded,
    routing::{leader::Effect, lookup::Found},
};
use imprint_node_base::{
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::{btree, fan_out::join_all},
};
use imprint_node_state::controller::maintenance::SetLeaderBalance;
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
    v1,
};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{Instant, sleep, timeout_at};

/// A transfer pauses its partition's writes for an election, so only this many run at once.
const TRANSFERS_AT_ONCE: usize = 16;
const CHECK_EVERY: Duration = Duration::from_millis(5);

envelope! {
    /// Asks the leader of a Raft group to hand over.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct LeaderTransfer: version 0, compat 0 {
        group: u64,
        from_node: u64,
        to_node: u64,
    }
}

impl Operations {
    pub async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
        context: &CallContext,
    ) -> Result<v1::TransferLeaderResponse, Failure> {
        self.node.check_formed()?;
        // The target may have just been undrained or given a replica. A transfer also works without a controller.
        let _ = self.router.catch_up_with_controller(context).await;
        let found = self
            .router
            .find(&request.topic, request.partition, context)
            .await?;
        if request.to_node != 0 {
            found.check_replica_at(NodeId(request.to_node))?;
        }
        let possible = |survey: &Survey| choose(survey, &found, request.to_node).is_ok();
        let survey = self.survey_until(context, &possible).await;
        let transfer = choose(&survey, &found, request.to_node)?;
        if !request.dry_run {
            if found.nodes().first() != Some(&NodeId(transfer.to_node)) {
                // Or else balance would undo the transfer. Without a controller there is no balance.
                let (partitions, brief) = (
                    BTreeSet::from([transfer.group]),
                    context.within(context.left() / 4),
                );
                let _ = self.control.pin_leaders(partitions, false, &brief).await;
            }
            self.transfer(transfer, context).await?;
        }
        Ok(v1::TransferLeaderResponse {
            from_node: transfer.from_node,
            to_node: transfer.to_node,
        })
    }

    pub async fn set_leader_balance(
        &self,
        request: v1::SetLeaderBalanceRequest,
        context: &CallContext,
    ) -> Result<v1::SetLeaderBalanceResponse, Failure> {
        let enabled = request.enabled;
        self.control
            .mutate(SetLeaderBalance { enabled }, context)
            .await?;
        Ok(v1::SetLeaderBalanceResponse {})
    }

    /// One round of leader balance among the nodes that are fit now and were `fit_before`. Returns those that are fit now.
    pub(crate) async fn balance_leaders(
        &self,
        fit_before: &BTreeSet<u64>,
        context: &CallContext,
    ) -> BTreeSet<u64> {
        let survey = self.survey(context).await;
        let mut fit = btree::set(survey.reports.keys().copied());
        fit.retain(|node| {
            let report = &survey.reports[node];
            report.balances && !report.is_recovering && survey.unfit(*node).is_none()
        });
        let transfers = plan(&survey, &|items, pinned| {
            for (item, pinned) in items.iter_mut().zip(pinned) {
                item.candidates
                    .retain(|node| fit.contains(node) && fit_before.contains(node));
                if let Some(node) = *pinned
                    && [node, item.holders[0]]
                        .iter()
                        .all(|one| item.candidates.contains(one))
                {
                    (item.holders, item.candidates) = (vec![node], Vec::new());
                }
            }
            even::even_out_leaders(items);
        });
        self.transfer_all(&survey, &transfers, "balance", context)
            .await;
        fit
    }

    /// Transfers this node's leaderships, as far as other nodes can take them.
    pub(crate) async fn shed_leaders(&self, context: &CallContext) {
        let leads = self
            .report()
            .led
            .values()
            .any(|group| group.in_sync.len() > 1);
        if !leads {
            return;
        }
        let (survey, own) = (self.survey(context).await, self.node.node_id().0);
        let mut transfers = plan(&survey, &|items, _| even::evict(items, own));
        if let Some(group) = survey.led.get(&CONTROLLER.0)
            && group.leader == own
            && let Some(to_node) = survey.candidates(group).pop()
        {
            transfers.push(LeaderTransfer {
                group: CONTROLLER.0,
                from_node: own,
                to_node,
            });
        }
        self.transfer_all(&survey, &transfers, "drain", context)
            .await;
    }

    /// A transfer that fails, or does not fit before the deadline, is planned again in the next round.
    async fn transfer_all(
        &self,
        survey: &Survey,
        transfers: &[LeaderTransfer],
        cause: &str,
        context: &CallContext,
    ) {
        if !transfers.is_empty() {
            tracing::info!(count = transfers.len(), cause, "transferring leaderships");
        }
        let placement = &survey.state.sections.placement;
        for chunk in transfers.chunks(TRANSFERS_AT_ONCE) {
            // An undrain, a pinned leader or the off-switch cancels the rest.
            if context.left().is_zero() || self.node.controller().sections.placement != *placement {
                return;
            }
            let started: Vec<_> = chunk
                .iter()
                .map(|one| self.transfer(*one, context))
                .collect();
            for failure in join_all(started).await.into_iter().filter_map(Result::err) {
                tracing::debug!(%failure, "a leadership transfer failed");
            }
        }
    }

    pub(super) async fn transfer(
        &self,
        transfer: LeaderTransfer,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let leader = NodeId(transfer.from_node);
        if leader == self.node.node_id() {
            return self.transfer_here(transfer, context).await;
        }
        let call = forwarded::transfer_leader(&transfer);
        let reply = self.router.forward(leader, call, Effect::Repeats, context);
        reply.await
    }

    /// Hands over the local replica's leadership, and waits for the election.
    pub(crate) async fn transfer_here(
        &self,
        transfer: LeaderTransfer,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let (group, to) = (GroupId(transfer.group), NodeId(transfer.to_node));
        let replica = self.node.open_replica(group)?;
        let epoch = replica.epoch();
        if replica.leader() != Some(to)
            && timeout_at(context.deadline, replica.step_down_to(to)).await == Ok(true)
        {
            while (replica.epoch() == epoch || replica.leader().is_none())
                && Instant::now() < context.deadline
            {
                sleep(CHECK_EVERY).await;
            }
        }
        if replica.leader() == Some(to) {
            return Ok(());
        }
        let message = format!(
            "node {to} did not take over the leadership of {}",
            self.node.label(group)
        );
        Err(Failure::new(Reason::NotConfirmed, message))
    }
}

/// The transfer that a request asks for; `wanted` is 0 for any follower.
pub(super) fn choose(
    survey: &Survey,
    found: &Found,
    wanted: u64,
) -> Result<LeaderTransfer, Failure> {
    let name = format!("partition {}/{}", found.topic.name, found.index);
    let Some(group) = survey.led.get(&found.group().0) else {
        let silent = found
            .nodes()
            .into_iter()
            .find_map(|node| survey.silent.get(&node.0));
        return Err(silent.cloned().unwrap_or_else(|| Failure::no_leader(name)));
    };
    let mut candidates = survey.candidates(group);
    candidates.retain(|node| *node != group.leader && (wanted == 0 || *node == wanted));
    let best = candidates
        .into_iter()
        .min_by_key(|node| survey.leaders_on(*node));
    let Some(to_node) = best.or((wanted == group.leader).then_some(wanted)) else {
        return Err(Subreason::NoEligibleLeader.failure(match wanted {
            0 => format!("{name} has no in-sync follower on a healthy node that is not drained"),
            node => format!(
                "node {node} cannot lead {name}: it {}",
                survey.unfit(node).unwrap_or("is not in sync")
            ),
        }));
    };
    Ok(LeaderTransfer {
        group: found.group().0,
        from_node: group.leader,
        to_node,
    })
}

/// Gets the partitions, and for each the leader that an operator chose.
type Arrange<'a> = &'a dyn Fn(&mut [Item], &[Option<u64>]);

/// The transfers that lead to what `arrange` makes of the partitions. Internal topics are counted apart, so that their small
/// partitions do not outweigh those with data.
fn plan(survey: &Survey, arrange: Arrange<'_>) -> Vec<LeaderTransfer> {
    let mut transfers = Vec::new();
    for internal in [false, true] {
        let (mut groups, mut items, mut pinned) = (Vec::new(), Vec::new(), Vec::new());
        let partitions = survey.state.partitions();
        for (topic, partition) in partitions.filter(|(topic, _)| topic.is_internal() == internal) {
            let id = partition.partition_id;
            let first = partition.replicas.first().map(|first| first.node_id);
            let (leader, mut candidates) = match (survey.led.get(&id), first) {
                (Some(group), _) => (group.leader, survey.candidates(group)),
                // It counts for the node that will lead it if it is new. Otherwise a topic would look uneven while it is created.
                (None, Some(first))
                    if partition
                        .replicas
                        .iter()
                        .all(|one| survey.reports.contains_key(&one.node_id)) =>
                {
                    (first, Vec::new())
                }
                (None, _) => continue,
            };
            // A move chooses its own leader, so balance leaves it alone. A drain does not wait for it.
            if survey.state.move_of(id).is_some() {
                candidates.retain(|node| *node != leader);
            }
            pinned.push(first.filter(|_| survey.state.is_pinned(id)));
            groups.push((id, leader));
            items.push(Item {
                topic: topic.topic_id,
                holders: vec![leader],
                candidates,
            });
        }
        arrange(&mut items, &pinned);
        for ((group, from_node), item) in groups.into_iter().zip(items) {
            transfers.push(LeaderTransfer {
                group,
                from_node,
                to_node: item.holders[0],
            });
        }
    }
    transfers.retain(|transfer| transfer.from_node != transfer.to_node);
    transfers
}

#[cfg(test)]
mod tests {
    use super::super::survey::{LedGroup, NodeReport};
    use super::*;
    use crate::samples::with_topic;
    use std::collections::BTreeMap;

    /// Three healthy nodes and a topic of 30 partitions. `leader` gets a partition's first replica.
    fn transfers_with(leader: impl Fn(u64) -> Option<u64>) -> usize {
        let state = with_topic(30, 3);
        let healthy = || NodeReport {
            fit: true,
            ..NodeReport::default()
        };
        let led = state.partitions().filter_map(|(_, partition)| {
            let group = LedGroup {
                leader: leader(partition.replicas[0].node_id)?,
                epoch: 1,
                voter_sets: vec![vec![1, 2, 3]],
                in_sync: BTreeSet::from([1, 2, 3]),
            };
            Some((partition.partition_id, group))
        });
        let survey = Survey {
            led: led.collect(),
            state: state.into(),
            reports: (1..=3).map(|node| (node, healthy())).collect(),
            silent: BTreeMap::new(),
        };
        plan(&survey, &|items, _| even::even_out_leaders(items)).len()
    }

    #[test]
    fn a_new_topic_is_not_balanced_because_one_node_is_slower_to_lead() {
        assert_eq!(transfers_with(|first| (first != 3).then_some(first)), 0);
        assert_eq!(transfers_with(|first| Some(first.min(2))), 10);
    }
}
