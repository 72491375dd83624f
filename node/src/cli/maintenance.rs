//! `imprint member drain`, `undrain` and `can-stop`.

use super::context::Context;
use super::exit::{CliError, ExitStatus, status_of};
use super::output;
use super::progress::Progress;
use clap::{Args, Subcommand};
use imprint_client::{ClientError, v1};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHECK_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum MaintenanceCommand {
    /// Move all leaderships off a node and keep them off, also across restarts. Its replicas stay
    Drain(DrainArgs),
    /// End or cancel a drain
    Undrain {
        /// Node ID
        node: u64,
        /// Show the result without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Check that every partition and the controller keep a quorum without these nodes; exit status 4 if not
    CanStop {
        /// IDs of the nodes that would be down together
        #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
        nodes: Vec<u64>,
        /// Wait until they can stop; --timeout limits the wait
        #[arg(long)]
        wait: bool,
        /// Let the partitions with fewer than three replicas go offline, and check all the rest
        #[arg(long)]
        allow_offline: bool,
    },
}

#[derive(Debug, Args)]
pub struct DrainArgs {
    /// Node ID
    node: u64,
    /// Wait until the leaderships have moved; --timeout limits the wait
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Drain even if stopping the node would cost a quorum
    #[arg(long)]
    force: bool,
    /// Let the partitions with fewer than three replicas go offline, and check all the rest
    #[arg(long)]
    allow_offline: bool,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(context: &Context, command: MaintenanceCommand) -> Result<(), CliError> {
    match command {
        MaintenanceCommand::Drain(args) => drain(context, args).await,
        MaintenanceCommand::Undrain {
            node,
            dry_run: true,
        } => {
            let status = context.admin().drain_status(node).await?;
            let outcome = if status.drained {
                "would be undrained"
            } else {
                "is not drained"
            };
            show(context, &status, outcome)
        }
        MaintenanceCommand::Undrain { node, .. } => show(
            context,
            &context.admin().undrain(node).await?,
            "accepts leaderships",
        ),
        MaintenanceCommand::CanStop {
            nodes,
            wait,
            allow_offline,
        } => {
            let request = v1::CanStopRequest {
                node_ids: nodes,
                allow_offline,
            };
            can_stop(context, &request, wait).await
        }
    }
}

/// The state of a `--wait`.
struct Wait {
    deadline: Option<Instant>,
    progress: Progress,
}

impl Wait {
    fn new(context: &Context) -> Self {
        Self {
            deadline: context
                .timeout
                .and_then(|timeout| Instant::now().checked_add(timeout)),
            progress: Progress::default(),
        }
    }

    /// Names the first blocker and pauses. False when the time is up.
    async fn continues(&mut self, blockers: &[String]) -> bool {
        if let Some(first) = blockers.first() {
            self.progress.note(&format!("waiting: {first}"));
        }
        sleep(CHECK_EVERY).await;
        self.deadline
            .is_none_or(|deadline| Instant::now() < deadline)
    }
}

/// An outage, such as a controller failover, is one more thing to wait for.
fn as_blockers(error: ClientError) -> Result<Vec<String>, ClientError> {
    match status_of(error.code()) {
        ExitStatus::Unavailable => Ok(vec![error.to_string()]),
        _ => Err(error),
    }
}

async fn drain(context: &Context, args: DrainArgs) -> Result<(), CliError> {
    let (admin, node) = (context.admin(), args.node);
    let request = v1::DrainRequest {
        node_id: node,
        dry_run: args.dry_run,
        force: args.force,
        allow_offline: args.allow_offline,
    };
    let mut status = admin.drain_with(request).await?;
    let is_done = |status: &v1::DrainStatus| status.leaders == 0 && status.blockers.is_empty();
    let (mut wait, total) = (Wait::new(context), status.leaders);
    while args.wait && !is_done(&status) {
        let left = format!("{} leadership(s) left", status.leaders);
        wait.progress
            .show(total.saturating_sub(status.leaders), total, &left);
        if !wait.continues(&status.blockers).await {
            return Err(CliError::NotInTime(format!(
                "node {node} is still draining: {left}"
            )));
        }
        match admin.drain_status(node).await {
            Ok(now) if now.drained => status = now,
            Ok(_) => return Err(CliError::refused("STALE", "the drain was cancelled")),
            Err(error) => status.blockers = as_blockers(error)?,
        }
    }
    drop(wait);
    let outcome = match (status.drained, status.leaders) {
        (true, _) if is_done(&status) => "is drained".to_owned(),
        (true, left) => format!("is draining: {left} leadership(s) left"),
        (false, left) => format!("would give up {left} leadership(s)"),
    };
    show(context, &status, &outcome)
}

fn show(context: &Context, status: &v1::DrainStatus, outcome: &str) -> Result<(), CliError> {
    let value = json!({
        "node_id": status.node_id,
        "drained": status.drained,
        "leaders": status.leaders,
        "blockers": status.blockers,
    });
    output::document(context.format, &value, || {
        format!(
            "node {} {outcome}\n{}",
            status.node_id,
            lines(&status.blockers)
        )
    })
}

fn lines(blockers: &[String]) -> String {
    blockers.iter().map(|line| line.clone() + "\n").collect()
}

async fn can_stop(
    context: &Context,
    request: &v1::CanStopRequest,
    waits: bool,
) -> Result<(), CliError> {
    let (nodes, mut wait) = (&request.node_ids, Wait::new(context));
    let blockers = loop {
        let blockers = match context.admin().can_stop_with(request.clone()).await {
            Ok(reply) => reply.blockers,
            Err(error) => as_blockers(error)?,
        };
        if blockers.is_empty() || !waits || !wait.continues(&blockers).await {
            break blockers;
        }
    };
    let value = json!({ "node_ids": nodes, "can_stop": blockers.is_empty(), "blockers": blockers });
    let who = format!(
        "node{} {}",
        if nodes.len() == 1 { "" } else { "s" },
        output::joined(nodes, ",")
    );
    if blockers.is_empty() {
        return output::document(context.format, &value, || format!("{who} can stop\n"));
    }
    output::document(context.format, &value, || lines(&blockers))?;
    Err(CliError::NotInTime(format!("{who} cannot stop now")))
}
