//! The one list of a cluster's problems.

use futures_util::{StreamExt, stream};
use imprint_proto::v1;
use std::{
    collections::{BTreeSet, HashMap},
    fmt::Display,
    time::Duration,
};
use tokio::time::timeout;
use tonic::Code;

const TOPICS_AT_ONCE: usize = 8;

/// A follower always trails under load, so it counts as lagging only if it needs longer than this to reach a committed offset.
const MAX_LAG: Duration = Duration::from_secs(1);

/// For the other nodes, if the cluster is known to have a problem already.
pub const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

/// The calls of a check. One node answers all of them, under the user's rights.
pub trait Cluster: Sync {
    type Error: Display + Send;

    fn code(error: &Self::Error) -> Code;

    fn replication_status(
        &self,
    ) -> impl Future<Output = Result<v1::ReplicationStatus, Self::Error>> + Send;

    /// Those to check, internal ones included.
    fn topics(&self) -> impl Future<Output = Result<Vec<String>, Self::Error>> + Send;

    fn partitions(
        &self,
        topic: &str,
    ) -> impl Future<Output = Result<Vec<v1::PartitionDescription>, Self::Error>> + Send;
}

/// The cluster is healthy if it has no problems.
pub struct Report {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
}

/// `status` is the answering node's. A part that cannot be checked within `limit` is a problem.
///
/// # Errors
/// The user may not look, and so has learned nothing.
pub async fn check<C: Cluster>(
    cluster: &C,
    status: &v1::GetStatusResponse,
    limit: Duration,
) -> Result<Report, C::Error> {
    let (mut problems, mut warnings) = (node_problems(status), Vec::new());
    let mut leaderless = 0;
    let wait = if problems.is_empty() {
        limit
    } else {
        SURVEY_TIMEOUT
    };
    match attempt::<C, _>("ask all nodes", wait, cluster.replication_status()).await? {
        Ok(survey) => {
            problems.extend(survey.problems);
            (warnings, leaderless) = (survey.warnings, survey.leaderless_partitions);
        }
        Err(problem) => problems.push(problem),
    }
    // Listing topics needs a controller, and its absence is already reported.
    if status.controller_leader != 0 {
        match attempt::<C, _>("check all topics", limit + MAX_LAG, check_topics(cluster)).await? {
            Ok((found, checked)) => {
                problems.extend(found);
                let all = status.partitions + status.internal_partitions;
                if let hidden @ 1.. = all.saturating_sub(checked as u64) {
                    warnings.push(format!("{hidden} partition(s) are hidden by rights, so their replicas are not checked"));
                    problems.extend(
                        (leaderless > 0)
                            .then(|| format!("{leaderless} partition(s) have no leader")),
                    );
                }
            }
            Err(problem) => problems.push(problem),
        }
    }
    let mut told = BTreeSet::new();
    problems.retain(|problem| told.insert(problem.clone()));
    warnings.retain(|warning| told.insert(warning.clone()));
    Ok(Report { problems, warnings })
}

/// Turns every failure but a lack of rights into a problem.
async fn attempt<C: Cluster, T>(
    what: &str,
    limit: Duration,
    work: impl Future<Output = Result<T, C::Error>>,
) -> Result<Result<T, String>, C::Error> {
    match timeout(limit, work).await {
        Ok(Err(error))
            if matches!(
                C::code(&error),
                Code::PermissionDenied | Code::Unauthenticated
            ) =>
        {
            Err(error)
        }
        Ok(result) => Ok(result.map_err(|error| format!("cannot {what}: {error}"))),
        Err(_) => Ok(Err(format!("cannot {what} within {limit:?}"))),
    }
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

/// Also counts the partitions.
async fn check_topics<C: Cluster>(cluster: &C) -> Result<(Vec<String>, usize), C::Error> {
    let first = describe_all(cluster).await?;
    let committed: HashMap<u64, u64> = first
        .iter()
        .map(|(_, partition)| (partition.partition_id, partition.commit_offset))
        .collect();
    let problems = |partitions: Vec<(String, v1::PartitionDescription)>| -> Vec<String> {
        let mut found = Vec::from_iter(partitions.iter().flat_map(|(topic, partition)| {
            let target = committed.get(&partition.partition_id).copied();
            partition_problems(topic, partition, target.unwrap_or(0))
        }));
        found.sort_by_key(|(urgency, _)| *urgency);
        found.into_iter().map(|(_, problem)| problem).collect()
    };
    if problems(first).is_empty() {
        return Ok((Vec::new(), committed.len()));
    }
    tokio::time::sleep(MAX_LAG).await;
    Ok((problems(describe_all(cluster).await?), committed.len()))
}

/// Every partition with its topic's name. The internal ones come last.
pub async fn describe_all<C: Cluster>(
    cluster: &C,
) -> Result<Vec<(String, v1::PartitionDescription)>, C::Error> {
    let mut topics = cluster.topics().await?;
    topics.sort_by_cached_key(|name| (name.starts_with('@'), name.clone()));
    let mut described = stream::iter(topics)
        .map(|topic: String| async move { (cluster.partitions(&topic).await, topic) })
        .buffered(TOPICS_AT_ONCE);
    let mut all = Vec::new();
    while let Some((partitions, topic)) = described.next().await {
        match partitions {
            // Deleted since it was listed, or an internal topic that was never used.
            Err(error) if C::code(&error) == Code::NotFound => {}
            partitions => all.extend(partitions?.into_iter().map(|one| (topic.clone(), one))),
        }
    }
    Ok(all)
}

/// The order of the list. A node that is down adds a line for each of its replicas, and those must not hide the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Leaderless,
    Replica,
    Unreachable,
}

/// `target` is the commit offset that every replica should have reached.
fn partition_problems(
    topic: &str,
    partition: &v1::PartitionDescription,
    target: u64,
) -> Vec<(Urgency, String)> {
    let name = format!("partition {topic}/{}", partition.index);
    let mut problems = Vec::new();
    if partition.leader_node == 0 {
        problems.push((Urgency::Leaderless, format!("{name} has no leader")));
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
        let urgency = match replica.reachable {
            true => Urgency::Replica,
            false => Urgency::Unreachable,
        };
        let node = replica.node_id;
        problems.push((
            urgency,
            format!("{name}, replica on node {node}: {problem}"),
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
            (Urgency::Leaderless, "partition t/0 has no leader"),
            (
                Urgency::Replica,
                "partition t/0, replica on node 1: damaged",
            ),
            (
                Urgency::Replica,
                "partition t/0, replica on node 2: lagging",
            ),
        ];
        let expected = expected.map(|(urgency, text)| (urgency, text.to_owned()));
        assert_eq!(partition_problems("t", &partition, 6), expected);
    }
}
