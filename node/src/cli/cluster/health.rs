//! `imprint cluster health`: one check of nodes, disks and replicas, with an exit status for monitoring.

use super::replication::SURVEY_TIMEOUT;
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::{dial, output};
use futures_util::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use imprint_client::{Admin, ClientError, Code, v1};
use imprint_node_base::support::escape;
use imprint_node_core::replicated::InternalTopic;
use serde_json::json;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::timeout;

const TOPICS_AT_ONCE: usize = 8;
/// A follower always trails under load, so it counts as lagging only if it needs longer than this to reach a committed offset.
const MAX_LAG: Duration = Duration::from_secs(1);

/// For the other servers, once one has answered.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the problems, and fails if there are any.
pub(super) async fn run(context: &Context) -> Result<(), CliError> {
    let (admin, status) = widest_view(context).await?;
    let mut problems = node_problems(&status);
    let survey = match timeout(SURVEY_TIMEOUT, admin.replication_status_with_keys()).await {
        Ok(Ok(survey)) => survey,
        Ok(Err(error)) if is_refusal(&error) => return Err(error.into()),
        // The other checks report nodes that don't answer.
        _ => v1::ReplicationStatus::default(),
    };
    let mut of_others = survey.problems;
    of_others.retain(|problem| !problems.contains(problem));
    problems.extend(of_others);
    let mut warnings = survey.warnings;
    warnings.retain(|warning| !problems.contains(warning));
    // Listing topics needs a controller, and its absence is already reported.
    if status.controller_leader != 0 {
        let limit = context.client.options().deadline + MAX_LAG;
        match timeout(limit, check_topics(&admin)).await {
            Ok(Ok(found)) => problems.extend(found),
            Ok(Err(error)) if is_refusal(&error) => return Err(error.into()),
            Ok(Err(error)) => problems.push(format!("cannot check all topics: {error}")),
            Err(_) => problems.push(format!("cannot check all topics within {limit:?}")),
        }
    }
    let value = json!({
        "healthy": problems.is_empty(),
        "answered_by": status.answered_by,
        "problems": problems,
        "warnings": warnings,
    });
    let verdict = match problems.is_empty() {
        true => format!(
            "healthy: {} node(s), {} partition(s)\n",
            status.nodes.len(),
            status.partitions
        ),
        false => problems
            .iter()
            .map(|problem| escape::line(problem) + "\n")
            .collect(),
    };
    let warnings = warnings
        .iter()
        .map(|text| format!("warning: {}\n", escape::line(text)));
    output::document(context.format, &value, || {
        verdict + &Vec::from_iter(warnings).concat()
    })?;
    match problems.len() {
        0 => Ok(()),
        count => Err(CliError::Unhealthy(count)),
    }
}

/// The given server that reaches the most nodes, and its status. A node that is cut off takes all others to be down, so the
/// returned client knows only that server, and a retry cannot take it to another.
async fn widest_view(context: &Context) -> Result<(Admin, v1::GetStatusResponse), CliError> {
    let rank = |status: &v1::GetStatusResponse| {
        let alive = status.nodes.iter().filter(|node| node.alive).count();
        (
            alive * 2 > status.nodes.len(),
            status.node_ready != Some(false),
            alive,
        )
    };
    let first = (context.admin(), context.admin().status().await?);
    if context.client.servers().count() == 1 {
        return Ok(first);
    }
    let ask = async |server: &str| {
        let (options, security) = (context.client.options().clone(), context.security.clone());
        let admin = dial::connect(&[server.to_owned()], options, security)
            .ok()?
            .admin();
        let status = timeout(VIEW_TIMEOUT, admin.status()).await.ok()?.ok()?;
        Some((admin, status))
    };
    let mut replies = FuturesUnordered::from_iter(context.client.servers().map(&ask));
    let mut views = vec![first];
    while let Some(view) = replies.next().await {
        match view {
            Some(view) if rank(&view.1) >= rank(&views[0].1).max((true, true, 0)) => {
                return Ok(view);
            }
            view => views.extend(view),
        }
    }
    let widest = views.into_iter().max_by_key(|(_, status)| rank(status));
    Ok(widest.expect("it has the first view"))
}

/// A user who may not look has learned nothing about the cluster's health.
fn is_refusal(error: &ClientError) -> bool {
    matches!(error.code(), Code::PermissionDenied | Code::Unauthenticated)
}

fn node_problems(status: &v1::GetStatusResponse) -> Vec<String> {
    let mut problems = Vec::new();
    if !status.ready {
        problems.push(format!("not ready: {}", status.not_ready_reason));
    }
    for node in &status.nodes {
        let problem = match &node.disk {
            _ if !node.alive => "is down",
            Some(disk) if !disk.cause.is_empty() => &format!("has a full disk: {}", disk.cause),
            Some(disk) if disk.state == "full" => "has a full disk",
            Some(disk) if disk.state == "low" => "is low on disk space",
            Some(disk) if disk.slow => "has a slow disk",
            _ => continue,
        };
        problems.push(format!("node {} {problem}", node.node_id));
    }
    problems.extend_from_slice(&status.problems);
    problems
}

async fn check_topics(admin: &Admin) -> Result<Vec<String>, ClientError> {
    let first = describe_all(admin).await?;
    let committed: HashMap<u64, u64> = first
        .iter()
        .map(|(_, partition)| (partition.partition_id, partition.commit_offset))
        .collect();
    let problems = |partitions: Vec<(String, v1::PartitionDescription)>| -> Vec<String> {
        let each = partitions.iter().flat_map(|(topic, partition)| {
            let target = committed.get(&partition.partition_id).copied();
            partition_problems(topic, partition, target.unwrap_or(0))
        });
        each.collect()
    };
    if problems(first).is_empty() {
        return Ok(Vec::new());
    }
    tokio::time::sleep(MAX_LAG).await;
    Ok(problems(describe_all(admin).await?))
}

/// Every partition with its topic's name, internal ones included.
pub(in crate::cli) async fn describe_all(
    admin: &Admin,
) -> Result<Vec<(String, v1::PartitionDescription)>, ClientError> {
    let topics = admin
        .list_topics()
        .await?
        .into_iter()
        .map(|topic| topic.name);
    let mut described = stream::iter(topics.chain(InternalTopic::names()))
        .map(|topic| async move { (admin.describe_partitions(&topic).await, topic) })
        .buffered(TOPICS_AT_ONCE);
    let mut all = Vec::new();
    while let Some((partitions, topic)) = described.next().await {
        match partitions {
            // Deleted since it was listed, or an internal topic that was never used.
            Err(error) if error.code() == Code::NotFound => {}
            partitions => all.extend(partitions?.into_iter().map(|one| (topic.clone(), one))),
        }
    }
    Ok(all)
}

/// `target` is the commit offset that every replica should have reached.
fn partition_problems(
    topic: &str,
    partition: &v1::PartitionDescription,
    target: u64,
) -> Vec<String> {
    let name = format!("partition {topic}/{}", partition.index);
    let mut problems = Vec::new();
    if partition.leader_node == 0 {
        problems.push(format!("{name} has no leader"));
    }
    for replica in &partition.replicas {
        let history = replica.history.as_ref().filter(|at| !at.problem.is_empty());
        let problem = if !replica.error.is_empty() {
            replica.error.as_str()
        } else if let Some(history) = history {
            history.problem.as_str()
        } else if !replica.reachable {
            "unreachable"
        } else if !replica.damaged.is_empty() {
            "damaged"
        } else if replica.commit_offset < target {
            "lagging"
        } else {
            continue;
        };
        problems.push(format!(
            "{name}, replica on node {}: {problem}",
            replica.node_id
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_leaders_lag_and_damage_are_problems() {
        let replica = |node_id, commit_offset| v1::ReplicaDescription {
            node_id,
            commit_offset,
            reachable: true,
            ..Default::default()
        };
        let mut partition = v1::PartitionDescription {
            leader_node: 1,
            replicas: vec![replica(1, 9), replica(2, 5)],
            ..Default::default()
        };
        assert!(partition_problems("t", &partition, 5).is_empty());
        partition.leader_node = 0;
        partition.replicas[0].damaged.push(Default::default());
        let expected = [
            "partition t/0 has no leader",
            "partition t/0, replica on node 1: damaged",
            "partition t/0, replica on node 2: lagging",
        ];
        assert_eq!(partition_problems("t", &partition, 6), expected);
    }
}
