//! `imprint group seek` and `reset`: move a consumer group's offsets, or a queue's start.

use crate::cli::args::PartitionArgs;
use crate::cli::confirm::confirm;
use crate::cli::context::Context;
use crate::cli::exit::{CliError, several};
use crate::cli::output::{self, or_dash, table};
use crate::cli::time::{StartAt, now_micros};
use clap::Args;
use imprint_client::{SeekGroup, v1};
use serde_json::{Value, json};

#[derive(Clone, Copy)]
pub(super) enum Kind {
    ConsumerGroup,
    Queue,
}

/// `imprint group seek` and `imprint group reset`.
#[derive(Debug, Args)]
pub struct SeekArgs {
    /// Name
    group: String,
    /// Topic
    topic: String,
    #[command(flatten)]
    partitions: PartitionArgs,
    /// Position of the next message to consume, as in `consume --from`
    #[arg(long, value_name = "POSITION", allow_hyphen_values = true, value_parser = StartAt::parse)]
    to: StartAt,
    /// Skip the confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    /// Show the result without changing anything
    #[arg(long)]
    dry_run: bool,
}

/// Moves committed offsets, or says where they would go.
pub(super) async fn run(context: &Context, args: SeekArgs, kind: Kind) -> Result<(), CliError> {
    args.to
        .warn_if_future("--to", "every stored message is skipped");
    if !args.dry_run {
        let SeekArgs { group, topic, .. } = &args;
        let question = match kind {
            Kind::ConsumerGroup => {
                format!("Reset the committed offsets of consumer group {group} in topic {topic}?")
            }
            Kind::Queue => format!(
                "Restart the delivery of queue {group} in topic {topic}, and forget its delivery counts?"
            ),
        };
        confirm(&question, args.yes)?;
    }
    let seek = SeekGroup {
        group: args.group,
        topic: args.topic,
        partitions: args.partitions.numbers(),
        to: args.to.position(now_micros()),
        dry_run: args.dry_run,
    };
    let results = match kind {
        Kind::ConsumerGroup => context.client.groups().seek(seek).await?,
        Kind::Queue => context.client.queues().reset(seek).await?,
    };
    let value: Value = results.iter().map(result_value).collect();
    output::document(context.format, &value, || table(&results, args.dry_run))?;
    let failures = results.iter().filter(|one| !one.reason.is_empty());
    let failures = failures.map(|one| {
        let name = format!("{}/{}", one.topic, one.partition);
        (name, CliError::refused(&one.reason, &one.error))
    });
    several(results.len(), failures.collect(), context.no_color)
}

fn result_value(one: &v1::SeekResult) -> Value {
    let failed = !one.reason.is_empty();
    json!({
        "topic": one.topic,
        "partition": one.partition,
        "previous_offset": one.previous_offset,
        "next_offset": (!failed).then_some(one.next_offset),
        "reason": failed.then_some(&one.reason),
        "error": failed.then_some(&one.error),
    })
}

fn table(results: &[v1::SeekResult], dry_run: bool) -> String {
    let done: Vec<_> = results.iter().filter(|one| one.reason.is_empty()).collect();
    if done.is_empty() {
        return String::new();
    }
    let to = if dry_run { "WOULD BE" } else { "NOW" };
    table! {
        for one in done,
        "TOPIC" => one.topic,
        "PARTITION" => one.partition,
        "BEFORE" => or_dash(one.previous_offset),
        to => one.next_offset,
        "MESSAGES" => or_dash(one.previous_offset.map(|before| moved(before, one.next_offset))),
    }
}

/// `5 replayed`, `5 skipped`, `none`.
fn moved(before: u64, after: u64) -> String {
    match after.abs_diff(before) {
        0 => "none".to_owned(),
        count if after < before => format!("{count} replayed"),
        count => format!("{count} skipped"),
    }
}
