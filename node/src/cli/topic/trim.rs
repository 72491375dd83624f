//! `imprint topic trim`: permanently deletes the oldest messages.

use crate::cli::args::PartitionArgs;
use crate::cli::context::Context;
use crate::cli::exit::{CliError, several};
use crate::cli::output::{self, table};
use crate::cli::plan;
use crate::cli::time::{TrimBefore, now_micros};
use clap::Args;
use imprint_client::v1::change::Kind;
use imprint_client::{TrimTopic, v1};
use serde_json::{Value, json};

/// `imprint topic trim`.
#[derive(Debug, Args)]
pub struct TrimArgs {
    /// Name
    name: String,
    #[command(flatten)]
    partitions: PartitionArgs,
    /// Delete messages before this position: an offset, end, or a time as in `consume --from`
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = TrimBefore::parse)]
    before: TrimBefore,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// Trims, or says what would go.
pub(super) async fn run(context: &Context, args: TrimArgs) -> Result<(), CliError> {
    let trim = TrimTopic {
        topic: args.name,
        partitions: args.partitions.numbers(),
        before: args.before.position(now_micros()),
        dry_run: args.dry_run,
    };
    let partitions = if args.dry_run || args.yes {
        context.admin().trim_topic(trim).await?
    } else {
        let (before, name) = (&args.before, &trim.topic);
        context.need_terminal(&format!("Delete the messages before {before} in {name}?"))?;
        let change = Kind::TrimTopic(v1::TrimTopicRequest {
            topic: trim.topic,
            partitions: trim.partitions,
            before: Some(trim.before.into()),
            dry_run: false,
        });
        let done = plan::ask_with(context, change, |review| table(&review.trims, true));
        done.await?.trims
    };
    let value: Value = partitions.iter().map(partition_value).collect();
    output::document(context.format, &value, || table(&partitions, args.dry_run))?;
    let failures = partitions.iter().filter(|one| !one.reason.is_empty());
    let failures = failures.map(|one| {
        let name = format!("partition {}", one.partition);
        (name, CliError::refused(&one.reason, &one.error))
    });
    several(partitions.len(), failures.collect(), context.no_color)
}

fn partition_value(one: &v1::TrimmedPartition) -> Value {
    let failed = !one.reason.is_empty();
    json!({
        "partition": one.partition,
        "previous_start_offset": one.previous_start_offset,
        "start_offset": one.start_offset,
        "end_offset": one.end_offset,
        "trimmed": one.start_offset - one.previous_start_offset,
        "reason": failed.then_some(&one.reason),
        "error": failed.then_some(&one.error),
    })
}

fn table(partitions: &[v1::TrimmedPartition], dry_run: bool) -> String {
    if partitions.iter().all(|one| !one.reason.is_empty()) {
        return String::new();
    }
    let gone = if dry_run { "TO DELETE" } else { "DELETED" };
    table! {
        for one in partitions.iter().filter(|one| one.reason.is_empty()),
        "PARTITION" => one.partition,
        gone => one.start_offset - one.previous_start_offset,
        "START" => one.start_offset,
        "END" => one.end_offset,
    }
}
