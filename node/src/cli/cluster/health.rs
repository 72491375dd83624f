//! `imprint cluster health`: one check of nodes, disks and replicas, with an exit status for monitoring.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::{dial, output};
use futures_util::{StreamExt, stream::FuturesUnordered};
use imprint_client::{Admin, ClientError, Code, v1};
use imprint_node_base::finding::{self, Severity};
use imprint_node_base::support::escape;
use imprint_node_core::replicated::InternalTopic;
use imprint_node_core::views::health;

use std::time::Duration;
use tokio::time::timeout;

/// For the other servers, once one has answered.
const VIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the problems, and fails if there are any.
pub(super) async fn run(context: &Context, cluster_only: bool) -> Result<(), CliError> {
    let (admin, status) = widest_view(context).await?;
    let limit = context.client.options().deadline;
    let mut report = health::check(&Remote(&admin), &status, limit).await?;
    if cluster_only {
        report.excuse_clients();
    }
    let problems = report.with(Severity::Problem).count();
    let mut value = report.to_json();
    value["healthy"] = (problems == 0).into();
    value["answered_by"] = status.answered_by.into();
    output::document(context.format, &value, || {
        let (nodes, partitions) = (status.nodes.len(), status.partitions);
        let verdict = match problems {
            0 => format!("healthy: {nodes} node(s), {partitions} partition(s)\n"),
            _ => report.with(Severity::Problem).map(line).collect(),
        };
        verdict + &String::from_iter(report.with(Severity::Warning).map(line))
    })?;
    match problems {
        0 => Ok(()),
        count => Err(CliError::Unhealthy(count)),
    }
}

/// Its sentence and its code.
pub(super) fn line(one: &v1::Finding) -> String {
    let lead = match one.severity() {
        Severity::Warning => "warning: ",
        _ => "",
    };
    escape::line(&format!("{lead}{} [{}]", finding::sentence(one), one.code)) + "\n"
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

pub(in crate::cli) struct Remote<'a>(pub &'a Admin);

impl health::Cluster for Remote<'_> {
    type Error = ClientError;

    fn code(error: &ClientError) -> Code {
        error.code()
    }

    async fn replication_status(&self) -> Result<v1::ReplicationStatus, ClientError> {
        self.0.replication_status_with_keys().await
    }

    async fn topics(&self) -> Result<Vec<String>, ClientError> {
        let topics = self.0.list_topics().await?;
        let names = topics.into_iter().map(|topic| topic.name);
        Ok(names.chain(InternalTopic::names()).collect())
    }

    async fn partitions(&self, topic: &str) -> Result<Vec<v1::PartitionDescription>, ClientError> {
        self.0.describe_partitions(topic).await
    }
}
