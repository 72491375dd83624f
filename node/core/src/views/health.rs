//! The one list of a cluster's problems.

use futures_util::{StreamExt, stream};
use imprint_node_base::finding::{self, Code, Finding, Party, Severity, with_figure};
use imprint_proto::v1::{self, Figure};
use serde_json::{Value, json};
use std::{collections::HashMap, fmt::Display, time::Duration};
use tokio::time::timeout;

const TOPICS_AT_ONCE: usize = 8;

/// A follower always trails under load, so it counts as lagging only if it needs longer than this to reach a committed offset.
const MAX_LAG: Duration = Duration::from_secs(1);

/// For the other nodes, if the cluster is known to have a problem already.
pub const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);

/// The calls of a check. One node answers all of them, under the user's rights.
pub trait Cluster: Sync {
    type Error: Display + Send;

    fn code(error: &Self::Error) -> tonic::Code;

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
pub struct Report(pub Vec<Finding>);

impl Report {
    /// Makes warnings of the clients' and tenants' problems.
    pub fn excuse_clients(&mut self) {
        for one in self.0.iter_mut().filter(|one| one.party() == Party::Client) {
            one.set_severity(Severity::Warning);
        }
    }

    pub fn with(&self, severity: Severity) -> impl Iterator<Item = &Finding> {
        self.0.iter().filter(move |one| one.severity() == severity)
    }

    pub fn to_json(&self) -> Value {
        json!({
            "problems": finding::sentences(&self.0, Severity::Problem),
            "warnings": finding::sentences(&self.0, Severity::Warning),
            "findings": finding::to_json(&self.0),
        })
    }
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
    let (mut all, mut leaderless) = (node_problems(status), 0);
    let wait = if all.is_empty() {
        limit
    } else {
        SURVEY_TIMEOUT
    };
    match attempt::<C, _>("ask all nodes", wait, cluster.replication_status()).await? {
        Ok(survey) => {
            let of_all =
                finding::or_sentences(&survey.findings, &survey.problems, &survey.warnings);
            // Those count the answering node's too.
            for own in &mut all {
                if let Some(same) = of_all.iter().find(|one| {
                    (&one.code, &one.subject, one.severity)
                        == (&own.code, &own.subject, own.severity)
                }) && same.more > 0
                {
                    own.clone_from(same);
                }
            }
            all.extend(of_all);
            leaderless = survey.leaderless_partitions;
        }
        Err(problem) => all.push(problem),
    }
    // Listing topics needs a controller, and its absence is already reported.
    if status.controller_leader != 0 {
        match attempt::<C, _>("check all topics", limit + MAX_LAG, check_topics(cluster)).await? {
            Ok((found, checked)) => {
                all.extend(found);
                let partitions = status.partitions + status.internal_partitions;
                if let hidden @ 1.. = partitions.saturating_sub(checked as u64) {
                    let text = format!(
                        "{hidden} partition(s) are hidden by rights, so their replicas are not checked"
                    );
                    all.push(Code::PartitionsHidden.about_cluster(text));
                    let text = format!("{leaderless} partition(s) have no leader");
                    all.extend((leaderless > 0).then(|| Code::Leaderless.about_cluster(text)));
                }
            }
            Err(problem) => all.push(problem),
        }
    }
    Ok(Report(with_dead_nodes_replicas(finding::grouped(all))))
}

/// A node that is down is one finding, which counts its replicas.
fn with_dead_nodes_replicas(mut all: Vec<Finding>) -> Vec<Finding> {
    let mut dead = Vec::from_iter(all.extract_if(.., |one| Code::NodeDown.is_of(one)));
    for node in &mut dead {
        let is_own =
            |one: &Finding| Code::ReplicaUnreachable.is_of(one) && one.subject == node.subject;
        if let Some(at) = all.iter().position(is_own) {
            let count = 1 + all.remove(at).more;
            node.text += &format!(", with {count} replica(s)");
            *node = with_figure(node.clone(), "replicas", Figure::exact(count));
        }
    }
    [dead, all].concat()
}

/// Turns every failure but a lack of rights into a problem.
async fn attempt<C: Cluster, T>(
    what: &str,
    limit: Duration,
    work: impl Future<Output = Result<T, C::Error>>,
) -> Result<Result<T, Finding>, C::Error> {
    let failed = |why: String| Code::Unchecked.about(what, format!("cannot {what}{why}"));
    match timeout(limit, work).await {
        Ok(Err(error))
            if matches!(
                C::code(&error),
                tonic::Code::PermissionDenied | tonic::Code::Unauthenticated
            ) =>
        {
            Err(error)
        }
        Ok(result) => Ok(result.map_err(|error| failed(format!(": {error}")))),
        Err(_) => Ok(Err(failed(format!(" within {limit:?}")))),
    }
}

fn node_problems(status: &v1::GetStatusResponse) -> Vec<Finding> {
    let mut problems = Vec::new();
    // Then the reason only names those nodes.
    let lacks_nodes =
        status.node_ready == Some(true) && status.nodes.iter().any(|node| !node.alive);
    if !status.ready && !lacks_nodes {
        let text = format!("not ready: {}", status.not_ready_reason);
        problems.push(Code::NotReady.about_node(status.answered_by, text));
    }
    for node in &status.nodes {
        let (code, problem): (_, &str) = match &node.disk {
            _ if !node.alive => (Code::NodeDown, "is down"),
            Some(disk) if !disk.cause.is_empty() => {
                (Code::DiskFull, &format!("has a full disk: {}", disk.cause))
            }
            Some(disk) if disk.state == "full" => (Code::DiskFull, "has a full disk"),
            Some(disk) if disk.state == "low" => (Code::DiskLow, "is low on disk space"),
            Some(disk) if disk.slow => (Code::DiskSlow, "has a slow disk"),
            _ => continue,
        };
        problems.push(code.about_node(node.node_id, format!("node {} {problem}", node.node_id)));
    }
    problems.extend(finding::or_sentences(
        &status.findings,
        &status.problems,
        &[],
    ));
    problems
}

/// Also counts the partitions.
async fn check_topics<C: Cluster>(cluster: &C) -> Result<(Vec<Finding>, usize), C::Error> {
    let first = describe_all(cluster).await?;
    let committed: HashMap<u64, u64> = first
        .iter()
        .map(|(_, partition)| (partition.partition_id, partition.commit_offset))
        .collect();
    let problems = |partitions: Vec<(String, v1::PartitionDescription)>| -> Vec<Finding> {
        let mut found = Vec::from_iter(partitions.iter().flat_map(|(topic, partition)| {
            let target = committed.get(&partition.partition_id).copied();
            partition_problems(topic, partition, target.unwrap_or(0))
        }));
        found.sort_by_key(|one| !Code::Leaderless.is_of(one));
        found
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
            Err(error) if C::code(&error) == tonic::Code::NotFound => {}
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
) -> Vec<Finding> {
    let name = format!("partition {topic}/{}", partition.index);
    let mut problems = Vec::new();
    if partition.leader_node == 0 {
        problems.push(Code::Leaderless.about_topic(topic, format!("{name} has no leader")));
    }
    for replica in &partition.replicas {
        let history = replica.history.as_ref().filter(|at| !at.problem.is_empty());
        let error = Some(replica.error.as_str()).filter(|error| !error.is_empty());
        let (code, problem) = match (error, history) {
            _ if !replica.reachable => (Code::ReplicaUnreachable, error.unwrap_or("unreachable")),
            (Some(error), _) => (Code::ReplicaFailing, error),
            (_, Some(history)) => (Code::HistoryMissing, history.problem.as_str()),
            _ if !replica.damaged.is_empty() => (Code::ReplicaDamaged, "damaged"),
            _ if replica.commit_offset < target => (Code::ReplicaLagging, "lagging"),
            _ => continue,
        };
        let node = replica.node_id;
        problems.push(code.about_node(node, format!("{name}, replica on node {node}: {problem}")));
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
            ("leaderless", "partition t/0 has no leader"),
            (
                "replica-damaged",
                "partition t/0, replica on node 1: damaged",
            ),
            (
                "replica-lagging",
                "partition t/0, replica on node 2: lagging",
            ),
        ];
        let found = partition_problems("t", &partition, 6);
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| (&*it.code, &*it.text))),
            expected
        );
    }

    #[test]
    fn a_dead_node_is_one_line() {
        let status = v1::GetStatusResponse {
            node_ready: Some(true),
            nodes: vec![v1::NodeStatus {
                node_id: 3,
                ..Default::default()
            }],
            ..Default::default()
        };
        let mut all = node_problems(&status);
        for index in 0..30 {
            let partition = v1::PartitionDescription {
                index,
                leader_node: 1,
                replicas: vec![v1::ReplicaDescription {
                    node_id: 3,
                    ..Default::default()
                }],
                ..Default::default()
            };
            all.extend(partition_problems("t", &partition, 0));
        }
        let all = with_dead_nodes_replicas(finding::grouped(all));
        let lines = finding::sentences(&all, Severity::Problem);
        assert_eq!(lines, ["node 3 is down, with 30 replica(s)"]);
    }
}
