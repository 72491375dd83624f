//! `imprint cluster elect-without`, `quarantine` and `accept-time`: the decisions that nodes leave to an operator.

use crate::cli::confirm::Confirmation;
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, table, yes_no};
use crate::cli::time::format_micros;
use clap::Args;
use imprint_client::v1;
use imprint_node_state::retention::format;
use serde_json::{Value, json};

/// Raft groups that a question names.
const MAX_NAMED: usize = 10;

#[derive(Debug, Clone, Args)]
pub struct ElectWithoutArgs {
    /// IDs of the nodes that `imprint cluster health` names as awaited
    #[arg(required = true, value_name = "NODE", value_delimiter = ',')]
    nodes: Vec<u64>,
    /// Only these Raft groups, by the numbers that --dry-run shows; 0 is the controller's
    #[arg(long, value_name = "GROUP", value_delimiter = ',')]
    only: Vec<u64>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Debug, Clone, Args)]
pub struct QuarantineArgs {
    /// Delete this node's listed files
    #[arg(long, value_name = "NODE")]
    remove: Option<u64>,
    /// With --remove: only these files
    #[arg(value_name = "NAME", requires = "remove")]
    names: Vec<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn elect_without(
    context: &Context,
    args: ElectWithoutArgs,
) -> Result<(), CliError> {
    let (admin, nodes) = (context.admin(), output::joined(&args.nodes, ","));
    let Confirmation { dry_run, yes } = args.confirmation;
    let mut request = v1::ElectWithoutRequest {
        node_ids: args.nodes,
        raft_groups: Vec::new(),
        dry_run: true,
    };
    let mut groups = admin.elect_without(request.clone()).await?.groups;
    groups.retain(|group| args.only.is_empty() || args.only.contains(&group.raft_group));
    if !dry_run && !groups.is_empty() {
        let named = output::joined(groups.iter().take(MAX_NAMED).map(|it| &it.name), ", ");
        let (count, more) = (groups.len(), groups.get(MAX_NAMED).map_or("", |_| ", ..."));
        let question = format!(
            "Elect leaders for {count} Raft group(s) ({named}{more}), and lose the acknowledged messages that only node {nodes} has, or had?"
        );
        context.confirm(&question, yes)?;
        request.raft_groups = groups.iter().map(|group| group.raft_group).collect();
        request.dry_run = false;
        groups = admin.elect_without(request).await?.groups;
    }
    let listed = groups
        .iter()
        .map(|group| json!({ "raft_group": group.raft_group, "name": group.name }));
    let value = json!({ "dry_run": dry_run, "groups": Value::from_iter(listed) });
    output::document(context.format, &value, || {
        if groups.is_empty() {
            return format!("no such Raft group waits only for node {nodes}\n");
        }
        let listed = table! {
            for group in &groups,
            "RAFT GROUP" => group.raft_group,
            "NAME" => group.name,
        };
        let verb = if dry_run { "would elect" } else { "now elect" };
        format!("{listed}these {verb} a leader without waiting for node {nodes}\n")
    })
}

pub(super) async fn quarantine(context: &Context, args: QuarantineArgs) -> Result<(), CliError> {
    let admin = context.admin();
    let (mut nodes, mut down) = (Vec::from_iter(args.remove), Vec::new());
    if nodes.is_empty() {
        for node in admin.status().await?.nodes {
            match node.alive {
                true => nodes.push(node.node_id),
                false => down.push(node.node_id),
            }
        }
    }
    let mut entries = Vec::new();
    for node_id in nodes {
        let request = v1::DescribeNodeRequest {
            node_id,
            include_metrics: false,
        };
        let kept = admin.describe_node(request).await?.quarantined;
        entries.extend(kept.into_iter().map(|entry| (node_id, entry)));
    }
    let is_listed = |name: &&String| entries.iter().any(|(_, entry)| entry.name == **name);
    if let Some(name) = args.names.iter().find(|name| !is_listed(name)) {
        let message = format!("that node's quarantine keeps no {name:?}");
        return Err(CliError::Usage(message));
    }
    entries.retain(|(_, entry)| args.names.is_empty() || args.names.contains(&entry.name));
    let Confirmation { dry_run, yes } = args.confirmation;
    let removed_at = args.remove.filter(|_| !dry_run && !entries.is_empty());
    if let Some(node) = removed_at {
        let names = Vec::from_iter(entries.iter().map(|(_, entry)| entry.name.clone()));
        let size = format::size(entries.iter().map(|(_, entry)| entry.bytes).sum());
        let question = format!(
            "Delete {} quarantined file(s) of node {node} ({size}), which may have the last copy of messages?",
            names.len()
        );
        context.confirm(&question, yes)?;
        admin.remove_quarantined(node, &names).await?;
    }
    let listed = entries.iter().map(|(node, entry)| {
        json!({
            "node_id": node,
            "name": entry.name,
            "bytes": entry.bytes,
            "origin": (!entry.origin.is_empty()).then_some(&entry.origin),
            "lost": entry.lost,
        })
    });
    let value = json!({
        "removed": removed_at.is_some(),
        "entries": Value::from_iter(listed),
        "nodes_down": down,
    });
    let unknown = |node| format!("node {node} is down, so its quarantine is unknown\n");
    let unknown = String::from_iter(down.iter().map(unknown));
    output::document(context.format, &value, || {
        if entries.is_empty() {
            return format!("no file was found in quarantine\n{unknown}");
        }
        let listed = table! {
            for row in &entries,
            "NODE" => row.0,
            "ORIGIN" => row.1.origin,
            "SIZE" => format::size(row.1.bytes),
            "LOST" => yes_no(row.1.lost),
            "NAME" => row.1.name,
        };
        listed + removed_at.map_or(unknown.as_str(), |_| "removed\n")
    })
}

pub(super) async fn accept_time(context: &Context, args: Confirmation) -> Result<(), CliError> {
    let ask = async |time_us, dry_run| {
        let request = v1::AcceptTimeRequest { time_us, dry_run };
        context.admin().accept_time(request).await
    };
    let mut time = ask(0, true).await?;
    // Less is the time that a call takes.
    let is_doubted = |time: &v1::AcceptTimeResponse| time.doubted_us >= 1_000_000;
    if !args.dry_run && is_doubted(&time) {
        let question = format!(
            "The cluster's time is {}, and its last {} are in doubt. Is it right, so that all that has expired by then is deleted?",
            format_micros(time.cluster_time_us),
            format::duration(time.doubted_us)
        );
        context.confirm(&question, args.yes)?;
        time = ask(time.cluster_time_us, false).await?;
    }
    let value = json!({ "cluster_time_us": time.cluster_time_us, "doubted_us": time.doubted_us });
    output::document(context.format, &value, || {
        let doubted = match is_doubted(&time) {
            true => format::duration(time.doubted_us),
            false => "nothing".to_owned(),
        };
        let time = format_micros(time.cluster_time_us);
        format!("cluster time  {time}\nin doubt      {doubted}\n")
    })
}
