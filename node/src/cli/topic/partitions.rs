//! `imprint topic add-partitions`.

use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::output::{self, Table};
use crate::cli::units;
use clap::Args;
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
}

pub async fn run(context: &Context, args: AddPartitionsArgs) -> Result<(), CliError> {
    let AddPartitionsArgs {
        name,
        total,
        dry_run,
    } = args;
    let reply = context
        .admin()
        .add_partitions(&name, total, dry_run)
        .await?;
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
