//! `imprint topic add-partitions`.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, Table};
use crate::cli::units;
use clap::Args;
use imprint_client::{ClientError, v1};
use imprint_proto::limits::MAX_PARTITIONS_PER_TOPIC;
use serde_json::json;

#[derive(Debug, Args)]
pub struct AddPartitionsArgs {
    /// Topic
    name: String,
    /// The new number of partitions, including the existing ones
    #[arg(long, value_name = "N", value_parser = units::count::<MAX_PARTITIONS_PER_TOPIC>)]
    total: u32,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Also add partitions where that breaks compaction or a queue's key order, since keys then map to other partitions
    #[arg(long)]
    move_keys: bool,
}

pub async fn run(context: &Context, args: AddPartitionsArgs) -> Result<(), CliError> {
    let AddPartitionsArgs {
        name,
        total,
        dry_run,
        move_keys,
    } = args;
    let reply = grow(context, &name, total, dry_run, move_keys).await?;
    let warnings = reply.warnings;
    super::warn(&warnings);
    let (before, partitions) = (
        reply.previous_total,
        reply.topic.unwrap_or_default().partitions,
    );
    let (mut table, mut added) = (Table::new(&["PARTITION", "NODES"]), Vec::new());
    for partition in partitions.iter().skip(before as usize) {
        let nodes = super::nodes_of(partition);
        table.row([partition.index.to_string(), output::joined(&nodes, ",")]);
        added.push(json!({ "partition": partition.index, "nodes": nodes }));
    }
    let total = partitions.len();
    let value = json!({ "name": name, "total": total, "added": added, "dry_run": dry_run, "warnings": warnings });
    output::document(context.format, &value, || {
        let verb = if dry_run { "would grow" } else { "grew" };
        format!(
            "topic {name} {verb} from {before} to {total} partitions\n\n{}",
            table.render()
        )
    })
}

async fn grow(
    context: &Context,
    name: &str,
    total: u32,
    dry_run: bool,
    move_keys: bool,
) -> Result<v1::AddPartitionsResponse, ClientError> {
    let admin = context.admin();
    match move_keys && !dry_run {
        true => admin.add_partitions_moving_keys(name, total).await,
        false => admin.add_partitions(name, total, dry_run).await,
    }
}
