//! `imprint member`.

use super::context::Context;
use super::exit::CliError;
use super::output;
use super::plan::check_unchanged;
use clap::Subcommand;
use imprint_client::v1;
use imprint_node_base::support::list::abridged;
use serde_json::json;

/// Partitions that a warning names; the JSON has all.
const NAMED_AT_MOST: usize = 10;

/// What to do with a member.
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    #[command(flatten)]
    Roster(super::roster::RosterCommand),
    #[command(flatten)]
    Maintenance(super::maintenance::MaintenanceCommand),
    /// Retire the lost volume of a stopped node, so that the node can rejoin with an empty data directory. The old
    /// volume can never rejoin
    Replace {
        /// Node ID
        node: u64,
        /// Skip the confirmation
        #[arg(long, short = 'y')]
        yes: bool,
        /// Show the result without changing anything
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs a member command.
pub async fn run(context: &Context, command: MemberCommand) -> Result<(), CliError> {
    match command {
        MemberCommand::Roster(command) => super::roster::run(context, command).await,
        MemberCommand::Maintenance(command) => super::maintenance::run(context, command).await,
        MemberCommand::Replace { node, yes, dry_run } => replace(context, node, yes, dry_run).await,
    }
}

async fn replace(context: &Context, node: u64, yes: bool, dry_run: bool) -> Result<(), CliError> {
    let plan = context.admin().replace_volume(node, true).await?;
    if dry_run || plan.awaited {
        return show(context, node, &plan, dry_run);
    }
    for warning in warnings(node, &plan) {
        output::say(&warning);
    }
    let question = format!(
        "Retire volume {} of node {node}? It can never rejoin the cluster.",
        plan.storage_id
    );
    if !yes {
        context.confirm(&question, false)?;
        let now = context.admin().replace_volume(node, true).await?;
        check_unchanged(now == plan, "the node's volume or replicas have changed")?;
    }
    let done = context.admin().replace_volume(node, false).await?;
    show(context, node, &done, false)
}

fn warnings(node: u64, plan: &v1::ReplaceVolumeResponse) -> Vec<String> {
    let mut warnings = Vec::new();
    if !plan.only_replica.is_empty() {
        let named = plan.only_replica.iter();
        let named = named.map(|one| format!("{}/{}", one.topic, one.partition));
        warnings.push(format!(
            "warning: node {node} held the only replica of {}: their data is lost with the volume",
            abridged(named, NAMED_AT_MOST)
        ));
    }
    if !plan.waits_for.is_empty() {
        warnings.push(format!(
            "warning: replicas that node {node} shares with node {} recover once both are up",
            output::joined(&plan.waits_for, ", ")
        ));
    }
    warnings
}

fn show(
    context: &Context,
    node: u64,
    plan: &v1::ReplaceVolumeResponse,
    dry_run: bool,
) -> Result<(), CliError> {
    let only: Vec<_> = plan
        .only_replica
        .iter()
        .map(|one| json!({ "topic": one.topic, "partition": one.partition }))
        .collect();
    let value = json!({
        "node_id": node,
        "storage_id": plan.storage_id,
        "retired": !dry_run || plan.awaited,
        "only_replica": only,
        "waits_for": plan.waits_for,
    });
    output::document(context.format, &value, || {
        let storage = &plan.storage_id;
        let mut text = match (plan.awaited, dry_run) {
            (true, _) => format!(
                "volume {storage} of node {node} is already retired; waiting for a new one\n"
            ),
            (false, true) => format!("volume {storage} of node {node} would be retired\n"),
            (false, false) => format!("volume {storage} of node {node} is retired\n"),
        };
        if dry_run {
            for warning in warnings(node, plan) {
                text.push_str(&warning);
                text.push('\n');
            }
        } else {
            text.push_str("start the node on an empty data directory, with seeds that name another member: it then rejoins\n");
        }
        text
    })
}
