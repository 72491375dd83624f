//! `imprint topic compact`: compacts a topic now.

use crate::cli::args::PartitionArgs;
use crate::cli::context::Context;
use crate::cli::exit::{CliError, several};
use crate::cli::output::{self, table};
use crate::cli::progress::Progress;
use clap::Args;
use imprint_client::v1::CompactedPartition;
use imprint_node_state::retention::{Retention, format::size};
use serde_json::{Value, json};
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(250);

/// `imprint topic compact`.
#[derive(Debug, Args)]
pub struct CompactArgs {
    /// Name
    name: String,
    #[command(flatten)]
    partitions: PartitionArgs,
    /// Show progress until every message that exists now has been compacted
    #[arg(long)]
    wait: bool,
}

pub(super) async fn run(context: &Context, args: CompactArgs) -> Result<(), CliError> {
    let admin = context.admin();
    let mut partitions = admin
        .compact_topic(&args.name, &args.partitions.numbers())
        .await?;
    if let Ok(topic) = admin.get_topic(&args.name).await
        && let Some(limit) = Retention::of(&topic.settings.into_iter().collect()).bytes
    {
        super::warn(&[format!(
            "this closes the active segments of topic {}, so its retention_bytes of {} can delete them sooner",
            args.name,
            size(limit)
        )]);
    }
    let bytes_before: Vec<u64> = partitions.iter().map(|one| one.bytes).collect();
    let mut progress = Progress::default();
    while args.wait && partitions.iter().any(is_running) {
        show(&mut progress, &partitions);
        tokio::time::sleep(POLL_EVERY).await;
        let running: Vec<_> = partitions
            .iter()
            .filter(|one| is_running(one))
            .cloned()
            .collect();
        for newer in admin.compaction_progress(&args.name, &running).await? {
            if let Some(one) = partitions
                .iter_mut()
                .find(|one| one.partition == newer.partition)
            {
                *one = newer;
            }
        }
    }
    drop(progress);
    let rows = || partitions.iter().zip(bytes_before.iter().copied());
    let value: Value = rows()
        .map(|(one, before)| partition_value(one, before))
        .collect();
    output::document(context.format, &value, || {
        table! {
            for (one, before) in rows(),
            "PARTITION" => one.partition,
            "STATE" => state(one),
            "TARGET" => one.target_offset,
            "COMPACTED TO" => one.clean_offset,
            "SIZE BEFORE" => size(before),
            "SIZE" => size(one.bytes),
        }
    })?;
    let failure = |one: &CompactedPartition| {
        let (reason, error) = failure(one)?;
        Some((
            format!("partition {}", one.partition),
            CliError::refused(reason, error),
        ))
    };
    several(
        partitions.len(),
        partitions.iter().filter_map(failure).collect(),
        context.no_color,
    )
}

fn is_running(one: &CompactedPartition) -> bool {
    one.reason.is_empty() && one.failure.is_empty() && one.clean_offset < one.target_offset
}

/// The reason and message, if the request or the compaction has failed.
fn failure(one: &CompactedPartition) -> Option<(&str, &str)> {
    match one {
        _ if !one.reason.is_empty() => Some((&one.reason, &one.error)),
        _ if one.failure.is_empty() || one.clean_offset >= one.target_offset => None,
        _ => Some(("COMPACTION_FAILED", &one.failure)),
    }
}

fn state(one: &CompactedPartition) -> &'static str {
    match failure(one) {
        Some(_) => "failed",
        None if is_running(one) => "requested",
        None => "compacted",
    }
}

fn show(progress: &mut Progress, partitions: &[CompactedPartition]) {
    if let Some(one) = partitions.iter().find(|one| !one.waiting_for.is_empty()) {
        progress.note(&format!(
            "partition {} waits: {}",
            one.partition, one.waiting_for
        ));
    }
    let percent = |one: &CompactedPartition| match is_running(one) {
        true => one.pass_bytes_done.saturating_mul(99) / one.pass_bytes_total.max(1),
        false => 100,
    };
    let (count, left) = (
        partitions.len(),
        partitions.iter().filter(|one| is_running(one)).count(),
    );
    let message = format!("{left} of {count} partitions left");
    progress.show(
        partitions.iter().map(percent).sum(),
        100 * count as u64,
        &message,
    );
}

fn partition_value(one: &CompactedPartition, bytes_before: u64) -> Value {
    json!({
        "partition": one.partition,
        "state": state(one),
        "target_offset": one.target_offset,
        "clean_offset": one.clean_offset,
        "bytes_before": bytes_before,
        "bytes": one.bytes,
        "reason": failure(one).map(|(reason, _)| reason),
        "error": failure(one).map(|(_, error)| error),
    })
}
