//! `imprint cluster wait-ready`.
//!
//! Whoever stops the next node relies on all other replicas, so the cluster is ready only when they have caught up. That is decided
//! here, from offsets that every server version reports, so it also holds during a rolling upgrade.

use super::health::Remote;
use crate::cli::context::Context;
use crate::cli::dial;
use crate::cli::exit::CliError;
use imprint_client::{Admin, ClientError, Code, v1};
use imprint_node_core::views::health::describe_all;
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub const DEFAULT_WAIT: Duration = Duration::from_secs(60);
const CHECK_EVERY: Duration = Duration::from_millis(100);

enum Check {
    Ready(v1::GetStatusResponse),
    NotReady(String),
}

impl Check {
    fn not_ready(status: &v1::GetStatusResponse) -> Self {
        Self::NotReady(format!(
            "node {}: {}",
            status.answered_by, status.not_ready_reason
        ))
    }
}

/// Waits until the node that `--server` names can serve writes.
pub(super) async fn node(context: &Context) -> Result<v1::GetStatusResponse, CliError> {
    let servers: Vec<String> = context.client.servers().map(str::to_owned).collect();
    wait(context, async || {
        // A new client each time: one that has learned of other nodes could fail over to them.
        let client = dial::connect(
            &servers,
            context.client.options().clone(),
            context.security.clone(),
        )?;
        let status = client.admin().status().await?;
        Ok(match status.node_ready.unwrap_or(status.ready) {
            true => Check::Ready(status),
            false => Check::not_ready(&status),
        })
    })
    .await
}

/// Waits until every node is up, also one that was added and has yet to start, and every replica has caught up.
pub(super) async fn cluster(context: &Context) -> Result<v1::GetStatusResponse, CliError> {
    let admin = context.admin();
    let mut progress = CatchUp::default();
    wait(context, async || {
        let status = admin.status().await?;
        if !status.ready {
            return Ok(Check::not_ready(&status));
        }
        if let Some(joining) = joining(&admin).await? {
            return Ok(Check::NotReady(joining));
        }
        let problem = progress.check_all(&admin).await?;
        Ok(problem.map_or(Check::Ready(status), Check::NotReady))
    })
    .await
}

/// Names the nodes that were added and have not joined yet, which the status leaves out.
pub(in crate::cli) async fn joining(admin: &Admin) -> Result<Option<String>, ClientError> {
    let members = match admin.list_members().await {
        // An old server adds no nodes, and a user who may not list them can still wait for the others.
        Err(error) if matches!(error.code(), Code::Unimplemented | Code::PermissionDenied) => {
            return Ok(None);
        }
        members => members?,
    };
    let joining = members.iter().filter(|member| member.state == "joining");
    let joining = Vec::from_iter(joining.map(|member| {
        format!(
            "node {} has not joined, and waits for {}",
            member.node_id, member.waiting_for
        )
    }));
    Ok((!joining.is_empty()).then(|| joining.join("; ")))
}

async fn wait(
    context: &Context,
    mut check: impl AsyncFnMut() -> Result<Check, CliError>,
) -> Result<v1::GetStatusResponse, CliError> {
    let wait = context.timeout.unwrap_or(DEFAULT_WAIT);
    let deadline = Instant::now() + wait;
    let mut seen = "no node answered".to_owned();
    loop {
        match timeout_at(deadline, check()).await {
            Ok(Ok(Check::Ready(status))) => return Ok(status),
            Ok(Ok(Check::NotReady(reason))) => seen = reason,
            Ok(Err(CliError::Call(error))) if error.is_transient() => seen = error.to_string(),
            Ok(Err(error)) => return Err(error),
            Err(_) => {}
        }
        if Instant::now() + CHECK_EVERY >= deadline {
            return Err(CliError::NotInTime(format!(
                "not ready within {wait:?}: {seen}"
            )));
        }
        tokio::time::sleep(CHECK_EVERY).await;
    }
}

/// Committed messages that a replica cannot serve yet; `None` if it is unreachable.
pub(in crate::cli) fn replica_lag(
    partition: &v1::PartitionDescription,
    replica: &v1::ReplicaDescription,
) -> Option<u64> {
    replica
        .reachable
        .then(|| high_watermark(partition).saturating_sub(replica.commit_offset))
}

/// The highest commit offset of any replica: a new leader may not know it yet.
pub(in crate::cli) fn high_watermark(partition: &v1::PartitionDescription) -> u64 {
    let commits = partition
        .replicas
        .iter()
        .map(|replica| replica.commit_offset);
    commits.max().unwrap_or(0)
}

/// Under steady writes a follower's lag is never zero. So a partition has caught up once all its replicas reach the high watermark of
/// the previous check. Partitions need not do so in the same check.
#[derive(Default)]
struct CatchUp {
    /// High watermarks, by partition id.
    previous: HashMap<u64, u64>,
    caught_up: HashSet<u64>,
}

impl CatchUp {
    /// Checks every partition, internal ones too, and returns the first problem.
    async fn check_all(&mut self, admin: &Admin) -> Result<Option<String>, ClientError> {
        let mut first = None;
        for (topic, partition) in describe_all(&Remote(admin)).await? {
            if let Some(problem) = self.check(&partition) {
                first.get_or_insert_with(|| {
                    format!("partition {topic}/{}: {problem}", partition.index)
                });
            }
        }
        Ok(first)
    }

    fn check(&mut self, partition: &v1::PartitionDescription) -> Option<String> {
        let (id, replicas) = (partition.partition_id, &partition.replicas);
        let failed = replicas.iter().find(|replica| !replica.error.is_empty());
        if failed.is_some() || partition.leader_node == 0 {
            self.previous.remove(&id);
            self.caught_up.remove(&id);
            return Some(match failed {
                None => "no leader".to_owned(),
                // The error of an unreachable replica names its node.
                Some(replica) if !replica.reachable => replica.error.clone(),
                Some(replica) => format!("node {}: {}", replica.node_id, replica.error),
            });
        }
        let committed = high_watermark(partition);
        let target = self.previous.insert(id, committed).unwrap_or(committed);
        let slowest = replicas
            .iter()
            .min_by_key(|replica| replica.commit_offset)?;
        if slowest.commit_offset >= target {
            self.caught_up.insert(id);
        }
        let (node, lag) = (slowest.node_id, committed - slowest.commit_offset);
        (!self.caught_up.contains(&id)).then(|| format!("node {node} is {lag} messages behind"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(commits: [u64; 3]) -> v1::PartitionDescription {
        let replicas = (1..)
            .zip(commits)
            .map(|(node_id, commit_offset)| v1::ReplicaDescription {
                node_id,
                commit_offset,
                reachable: true,
                ..Default::default()
            });
        v1::PartitionDescription {
            leader_node: 1,
            replicas: replicas.collect(),
            ..Default::default()
        }
    }

    #[test]
    fn under_steady_writes_a_replica_has_caught_up_once_it_keeps_pace() {
        let mut progress = CatchUp::default();
        let behind = progress.check(&partition([100, 99, 0]));
        assert_eq!(behind.as_deref(), Some("node 3 is 100 messages behind"));
        assert!(progress.check(&partition([200, 199, 90])).is_some());
        assert!(progress.check(&partition([300, 299, 190])).is_some());
        assert_eq!(progress.check(&partition([400, 399, 390])), None);
    }

    #[test]
    fn a_replica_that_fails_must_catch_up_again() {
        let mut progress = CatchUp::default();
        let mut failed = partition([5, 5, 5]);
        assert_eq!(progress.check(&failed), None);
        failed.replicas[2].error = "closed".into();
        assert_eq!(progress.check(&failed).as_deref(), Some("node 3: closed"));
        assert!(progress.check(&partition([90, 90, 5])).is_some());
    }
}
