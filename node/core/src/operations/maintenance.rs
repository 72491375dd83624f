//! Drain, undrain, and the check whether nodes can stop.
//!
//! A drain is a flag in the controller's state, so it survives restarts and failovers. The drained node itself transfers whatever
//! it leads. It still votes and may win an election, so a drain never costs availability.

use super::{Operations, survey::Survey};
use crate::CONTROLLER;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
    support::btree,
    tls::unusable_files,
};
use imprint_node_state::controller::{maintenance::SetDrained, placement::nodes_of};
use imprint_proto::{
    ids::{GroupId, NodeId},
    v1,
};
use std::collections::BTreeSet;

/// Blockers that one reply lists.
const MAX_BLOCKERS: usize = 100;
/// A Raft group with fewer replicas needs all of them for its quorum.
const SPARE_REPLICA_FROM: usize = 3;

/// The nodes that would be down together.
struct Stop<'a> {
    nodes: &'a BTreeSet<u64>,
    /// Partitions without a spare replica may go offline.
    allows_offline: bool,
}

impl Operations {
    pub async fn can_stop(
        &self,
        request: v1::CanStopRequest,
        context: &CallContext,
    ) -> Result<v1::CanStopResponse, Failure> {
        if request.node_ids.is_empty() {
            return Err(Failure::invalid("node_ids", "at least one node is needed"));
        }
        self.check_members(&request.node_ids, context).await?;
        let stop = Stop {
            nodes: &btree::set(request.node_ids),
            allows_offline: request.allow_offline,
        };
        let blockers = self.stop_blockers(&stop, context).await;
        Ok(v1::CanStopResponse {
            can_stop: blockers.is_empty(),
            blockers,
        })
    }

    pub async fn drain(
        &self,
        request: v1::DrainRequest,
        context: &CallContext,
    ) -> Result<v1::DrainStatus, Failure> {
        let node_id = request.node_id;
        self.check_members(&[node_id], context).await?;
        let mut checked = self.node.controller().sections.placement.drained.clone();
        let is_new = checked.insert(node_id);
        if is_new && !request.force {
            let stop = Stop {
                nodes: &checked,
                allows_offline: request.allow_offline,
            };
            let blockers = self.stop_blockers(&stop, context).await;
            if let Some(first) = blockers.first() {
                let others = match checked.len() {
                    1 => "",
                    _ => " while another node is drained",
                };
                let message = format!("node {node_id} cannot be drained{others}: {first}");
                return Err(Subreason::QuorumAtRisk.failure(message));
            }
        }
        if is_new && !request.dry_run {
            self.control
                .mutate(
                    SetDrained {
                        node_id,
                        drained: true,
                        checked,
                    },
                    context,
                )
                .await?;
        }
        let mut status = self.drain_status(node_id, context).await;
        status.drained = !(is_new && request.dry_run);
        Ok(status)
    }

    pub async fn undrain(
        &self,
        request: v1::UndrainRequest,
        context: &CallContext,
    ) -> Result<v1::DrainStatus, Failure> {
        let node_id = request.node_id;
        self.check_members(&[node_id], context).await?;
        let drained = self.node.controller().is_drained(NodeId(node_id));
        if drained && !request.dry_run {
            let undrain = SetDrained {
                node_id,
                drained: false,
                checked: BTreeSet::new(),
            };
            self.control.mutate(undrain, context).await?;
        }
        Ok(v1::DrainStatus {
            drained: drained && request.dry_run,
            blockers: Vec::new(),
            ..self.drain_status(node_id, context).await
        })
    }

    /// Also brings this node's metadata up to date.
    async fn check_members(&self, nodes: &[u64], context: &CallContext) -> Result<(), Failure> {
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await?;
        let state = self.node.controller();
        nodes
            .iter()
            .try_for_each(|node| state.check_registered(NodeId(*node)))
    }

    async fn drain_status(&self, node_id: u64, context: &CallContext) -> v1::DrainStatus {
        let survey = self.survey(context).await;
        let mut status = v1::DrainStatus {
            node_id,
            ..v1::DrainStatus::default()
        };
        status
            .blockers
            .extend(survey.silent.get_key_value(&node_id).map(silence));
        for (id, group) in &survey.led {
            if group.leader != node_id || group.voters().len() == 1 {
                continue;
            }
            status.leaders += 1;
            let is_stuck = survey.candidates(group).iter().all(|node| *node == node_id);
            if is_stuck && status.blockers.len() < MAX_BLOCKERS {
                let name = self.node.label(GroupId(*id));
                status.blockers.push(format!(
                    "{name} has no in-sync follower on a healthy node that is not drained"
                ));
            }
        }
        status
    }

    async fn stop_blockers(&self, stop: &Stop<'_>, context: &CallContext) -> Vec<String> {
        let safe = |survey: &Survey| self.blockers_in(survey, stop).is_empty();
        let survey = self.survey_until(context, &safe).await;
        let mut blockers = self.blockers_in(&survey, stop);
        let more = blockers.len().saturating_sub(MAX_BLOCKERS);
        blockers.truncate(MAX_BLOCKERS);
        blockers.extend((more > 0).then(|| format!("and {more} more")));
        blockers
    }

    fn blockers_in(&self, survey: &Survey, stop: &Stop<'_>) -> Vec<String> {
        if !survey.silent.is_empty() {
            return survey.silent.iter().map(silence).collect();
        }
        let controller: Vec<u64> = self
            .node
            .cluster
            .controller_nodes()
            .iter()
            .map(|node| node.0)
            .collect();
        let partitions = survey
            .state
            .partitions()
            .map(|(_, p)| (p.partition_id, nodes_of(p)));
        let groups = [(CONTROLLER.0, controller)].into_iter().chain(partitions);
        let blockers = groups.filter_map(|(id, nodes)| {
            let problem = stop_problem(survey, id, &nodes, stop.nodes)?;
            let label = self.node.label(GroupId(id));
            match id != CONTROLLER.0 && nodes.len() < SPARE_REPLICA_FROM {
                false => Some(format!("{label} {problem}")),
                true if stop.allows_offline => None,
                true => Some(format!(
                    "{label} {problem}; it has fewer than three replicas, and --allow-offline lets it go offline"
                )),
            }
        });
        tls_blockers(survey, stop.nodes)
            .into_iter()
            .chain(blockers)
            .collect()
    }
}

/// A stopped node could not return with unusable files, nor reconnect if its own or any peer's certificate has expired.
fn tls_blockers(survey: &Survey, stopping: &BTreeSet<u64>) -> Vec<String> {
    let mut blockers = survey.expired_certificates();
    for (node, report) in &survey.reports {
        if report.tls_files_unusable && stopping.contains(node) {
            blockers.push(unusable_files(NodeId(*node)));
        }
    }
    blockers
}

/// What speaks against stopping, for the Raft group with replicas on `nodes`.
fn stop_problem(
    survey: &Survey,
    id: u64,
    nodes: &[u64],
    stopping: &BTreeSet<u64>,
) -> Option<String> {
    // Stopping a node that is already down changes nothing.
    nodes
        .iter()
        .find(|node| stopping.contains(*node) && survey.reports.contains_key(*node))?;
    let Some(group) = survey.led.get(&id) else {
        return Some("has no leader".to_owned());
    };
    let left = &group.in_sync - stopping;
    if group.has_quorum(|node| left.contains(&node)) {
        return None;
    }
    let voters = group.voters();
    let mut problem = format!(
        "would lose its quorum, with {} of {} replicas left in sync",
        left.len(),
        voters.len()
    );
    for node in voters.difference(&group.in_sync) {
        let state = match survey.reports.get(node) {
            Some(report) if report.lacks_history.contains(&id) => "lacks history files",
            Some(_) => "is not in sync",
            None => "is down",
        };
        problem.push_str(&format!("; node {node} {state}"));
    }
    Some(problem)
}

fn silence((node, failure): (&u64, &Failure)) -> String {
    format!("the state of node {node} is unknown: {}", failure.message)
}
