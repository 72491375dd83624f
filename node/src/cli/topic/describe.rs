//! `imprint topic describe`.

use super::{options, topic_value};
use crate::cli::args::Format;
use crate::cli::cluster::ready::{high_watermark, replica_lag};
use crate::cli::context::Context;
use crate::cli::exit::CliError;
use crate::cli::history;
use crate::cli::output::{self, or_dash, table};
use crate::cli::time::format_micros;
use imprint_client::v1;
use imprint_node_base::support::suggest::suggest;
use imprint_node_state::controller::is_internal;
use imprint_node_state::controller::settings::{
    COMPRESS_HISTORY, SEGMENT_BYTES, TIERED, TRANSACTIONS,
};
use imprint_node_state::retention::format;
use imprint_raft::journal::history::MIN_SAVING_PERCENT;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::iter::repeat;
use std::time::Duration;

/// Under load, a leader delays requests to a follower by up to 100 ms. A replica that needs longer than this is lagging.
const CATCH_UP_TIME: Duration = Duration::from_millis(300);

/// Pairs of a partition's id and a node.
type Replicas = BTreeSet<(u64, u64)>;

/// Describes one topic.
pub(super) async fn run(context: &Context, name: &str) -> Result<(), CliError> {
    let admin = context.admin();
    let topic = admin.get_topic(name).await?;
    let v1::DescribePartitionsResponse {
        partitions,
        compression,
    } = admin.describe_partitions_with_sample(name).await?;
    let mut value = topic_value(&topic);
    value["partitions"] = partitions.iter().map(partition_value).collect();
    let saving = Saving::of(&partitions, compression);
    value["compression"] =
        json!({ "saved_bytes": saving.saved_bytes, "estimated_saving_percent": saving.percent });
    let mut lagging = behind(&partitions, &partitions);
    if context.format == Format::Table && !lagging.is_empty() {
        tokio::time::sleep(CATCH_UP_TIME).await;
        if let Ok(later) = admin.describe_partitions(name).await {
            lagging = &lagging & &behind(&later, &partitions);
        }
    }
    output::document(context.format, &value, || {
        described(&topic, &partitions, &saving, &lagging)
    })
}

/// The reachable replicas of `partitions` that lack messages which were committed in `earlier`.
fn behind(
    partitions: &[v1::PartitionDescription],
    earlier: &[v1::PartitionDescription],
) -> Replicas {
    let mut behind = Replicas::new();
    for (partition, earlier) in partitions.iter().zip(earlier) {
        for replica in &partition.replicas {
            if replica.reachable && replica.commit_offset < high_watermark(earlier) {
                behind.insert((partition.partition_id, replica.node_id));
            }
        }
    }
    behind
}

/// What compressing a topic's history has saved, and would save.
struct Saving {
    /// Of one copy of each partition.
    saved_bytes: u64,
    /// The share of a closed segment, by a sample.
    percent: Option<u64>,
}

impl Saving {
    fn of(partitions: &[v1::PartitionDescription], sample: Option<v1::CompressionSample>) -> Self {
        let histories = partitions.iter().filter_map(leader_history);
        let percent = |sample: v1::CompressionSample| {
            let saved = sample.plain_bytes.saturating_sub(sample.compressed_bytes);
            saved.saturating_mul(100).checked_div(sample.plain_bytes)
        };
        Self {
            saved_bytes: histories
                .map(|one| one.plain_bytes.saturating_sub(one.bytes))
                .sum(),
            percent: sample.and_then(percent),
        }
    }

    /// A line, if there is anything to say.
    fn line(&self, topic: &v1::Topic) -> String {
        let is_on = topic
            .settings
            .get(COMPRESS_HISTORY.name)
            .is_some_and(|value| value == "true");
        let saved = (self.saved_bytes > 0)
            .then(|| format!("has saved {} per copy", format::size(self.saved_bytes)));
        let estimate = self
            .percent
            .map(|percent| match (is_on, percent >= MIN_SAVING_PERCENT) {
                (_, false) => format!("these batches would shrink by only about {percent}%"),
                (true, true) => format!("closed segments shrink by about {percent}%"),
                (false, true) => format!(
                    "{}=true would shrink closed segments by about {percent}%",
                    COMPRESS_HISTORY.name
                ),
            });
        match output::joined(saved.into_iter().chain(estimate), "; ") {
            text if text.is_empty() => text,
            text => format!("compression  {text}\n"),
        }
    }
}

fn leader_history(partition: &v1::PartitionDescription) -> Option<&v1::ReplicaHistory> {
    let mut replicas = partition.replicas.iter();
    replicas
        .find(|replica| replica.node_id == partition.leader_node)?
        .history
        .as_ref()
}

fn described(
    topic: &v1::Topic,
    partitions: &[v1::PartitionDescription],
    saving: &Saving,
    lagging: &Replicas,
) -> String {
    let head = format!(
        "topic        {}\nid           {}\nreplication  {}\n",
        topic.name, topic.topic_id, topic.replication
    );
    let settings = options::in_force(topic).render();
    [
        head + &saving.line(topic) + &transactions_line(topic),
        settings,
        partition_table(partitions) + &tier_section(topic, partitions),
        replica_table(partitions, lagging),
    ]
    .join("\n")
}

/// A line, if the topic refuses transactional producers.
fn transactions_line(topic: &v1::Topic) -> String {
    let (name, settings) = (&topic.name, &topic.settings);
    // Every topic stores its segment size, so without it the settings are hidden from this user.
    let is_unknown = !settings.contains_key(SEGMENT_BYTES.name);
    let is_on = settings
        .get(TRANSACTIONS.name)
        .is_some_and(|value| value == "true");
    match is_on || is_unknown || is_internal(name) {
        true => String::new(),
        false => format!(
            "transactions refused until `{}`\n",
            suggest("topic alter")
                .arg(name)
                .flag("--set", "transactions=true")
        ),
    }
}

/// A figure of a partition, if its leader described it.
fn known(partition: &v1::PartitionDescription, figure: impl Into<u64>) -> Option<u64> {
    partition.next_deletion.is_some().then_some(figure.into())
}

fn partition_table(partitions: &[v1::PartitionDescription]) -> String {
    table! {
        for one in partitions,
        "PARTITION" => one.index,
        "LEADER" => leader(one),
        "START" => or_dash(known(one, one.start_offset)),
        "COMMIT" => or_dash(known(one, one.commit_offset)),
        "END" => or_dash(known(one, one.end_offset)),
        "BYTES" => or_dash(known(one, one.bytes)),
        "SEGMENTS" => or_dash(known(one, one.segments)),
        "OLDEST" => or_dash(one.oldest_timestamp_us.map(format_micros)),
        "NEXT DELETION" => or_dash(one.next_deletion.as_ref().map(next_deletion)),
    }
}

/// A blank line and a table, if the topic is tiered or still has objects.
fn tier_section(topic: &v1::Topic, partitions: &[v1::PartitionDescription]) -> String {
    let is_tiered = topic
        .settings
        .get(TIERED.name)
        .is_some_and(|value| value == "true");
    if !is_tiered && partitions.iter().all(|one| one.remote_bytes == 0) {
        return String::new();
    }
    let rows = partitions.iter().map(|one| (one, leader_history(one)));
    let table = table! {
        for (one, history) in rows,
        "PARTITION" => one.index,
        "LOCAL FROM" => or_dash(history.map(|at| at.local_start_offset)),
        "LOCAL BYTES" => or_dash(known(one, one.bytes)),
        "REMOTE TO" => or_dash(history.and_then(|at| at.remote_end_offset)),
        "REMOTE BYTES" => or_dash(known(one, one.remote_bytes)),
        "UPLOAD LAG" => or_dash(known(one, one.upload_lag_bytes)),
        "BUCKET" => or_dash(history.map(|at| if at.upload_problem.is_empty() { "ok" } else { &at.upload_problem })),
    };
    format!("\n{table}")
}

/// `below 1200 (8 MiB) at 2026-01-31T…: its newest message is kept for 7d, 2d more`.
fn next_deletion(next: &v1::NextDeletion) -> String {
    if next.up_to_offset == 0 {
        return format!("none: {}", next.why_not);
    }
    let what = format!("below {} ({})", next.up_to_offset, format::size(next.bytes));
    let due = next.due_timestamp_us.map(format_micros);
    match (due, next.why_not.as_str()) {
        (_, "") => format!("{what} now"),
        (Some(due), why) => format!("{what} at {due}: {why}"),
        (None, why) => format!("{what}, not yet: {why}"),
    }
}

fn replica_table(partitions: &[v1::PartitionDescription], lagging: &Replicas) -> String {
    let rows = partitions
        .iter()
        .flat_map(|partition| repeat(partition).zip(&partition.replicas));
    let histories = rows.clone().filter_map(|(partition, one)| {
        Some((
            partition.index.to_string(),
            one.node_id,
            one.history.as_ref()?,
        ))
    });
    let histories = history::section(histories);
    let replicas = table! {
        for (partition, one) in rows,
        "PARTITION" => partition.index,
        "NODE" => one.node_id,
        "START" => or_dash(one.reachable.then_some(one.start_offset)),
        "COMMIT" => or_dash(one.reachable.then_some(one.commit_offset)),
        "END" => or_dash(one.reachable.then_some(one.end_offset)),
        "SYNCED" => or_dash(one.reachable.then_some(one.synced_offset)),
        "BYTES" => or_dash(one.reachable.then_some(one.bytes)),
        "SEGMENTS" => or_dash(one.reachable.then_some(one.segments)),
        "EPOCH" => partition.leader_epoch,
        "LAG" => or_dash(replica_lag(partition, one)),
        "STATE" => state(one, lagging.contains(&(partition.partition_id, one.node_id))),
    };
    replicas + &histories
}

fn leader(partition: &v1::PartitionDescription) -> String {
    match partition.leader_node {
        0 => "none".to_owned(),
        node => node.to_string(),
    }
}

fn state(replica: &v1::ReplicaDescription, is_lagging: bool) -> String {
    match (replica.reachable, replica.error.as_str()) {
        (true, "") if !replica.damaged.is_empty() => {
            let ranges = replica.damaged.iter();
            let ranges = ranges.map(|range| format!("{}..{}", range.from_offset, range.to_offset));
            format!("damaged: offsets {}", output::joined(ranges, ", "))
        }
        (true, "") if is_lagging => "lagging".to_owned(),
        (true, "") => "ok".to_owned(),
        (false, "") => "unreachable".to_owned(),
        (_, error) => error.to_owned(),
    }
}

fn next_deletion_value(next: &v1::NextDeletion) -> Value {
    json!({
        "up_to_offset": (next.up_to_offset != 0).then_some(next.up_to_offset),
        "bytes": next.bytes,
        "due_timestamp_us": next.due_timestamp_us,
        "due_time": next.due_timestamp_us.map(format_micros),
        "bytes_missing": next.bytes_missing,
        "why_not": (!next.why_not.is_empty()).then_some(&next.why_not),
    })
}

pub(in crate::cli) fn partition_value(partition: &v1::PartitionDescription) -> Value {
    json!({
        "partition": partition.index,
        "partition_id": partition.partition_id,
        "leader_node": (partition.leader_node != 0).then_some(partition.leader_node),
        "leader_epoch": partition.leader_epoch,
        "start_offset": known(partition, partition.start_offset),
        "commit_offset": known(partition, partition.commit_offset),
        "end_offset": known(partition, partition.end_offset),
        "bytes": known(partition, partition.bytes),
        "remote_bytes": known(partition, partition.remote_bytes),
        "upload_lag_bytes": known(partition, partition.upload_lag_bytes),
        "segments": known(partition, partition.segments),
        "oldest_timestamp_us": partition.oldest_timestamp_us,
        "oldest_time": partition.oldest_timestamp_us.map(format_micros),
        "next_deletion": partition.next_deletion.as_ref().map(next_deletion_value),
        "replicas": partition.replicas.iter().map(|replica| replica_value(partition, replica)).collect::<Value>(),
    })
}

fn damaged_value(range: &v1::DamagedRange) -> Value {
    json!({
        "from_offset": range.from_offset,
        "to_offset": range.to_offset,
        "found": range.found,
    })
}

fn replica_value(partition: &v1::PartitionDescription, replica: &v1::ReplicaDescription) -> Value {
    json!({
        "replica_id": replica.replica_id,
        "node_id": replica.node_id,
        "reachable": replica.reachable,
        "error": (!replica.error.is_empty()).then_some(&replica.error),
        "start_offset": replica.start_offset,
        "commit_offset": replica.commit_offset,
        "end_offset": replica.end_offset,
        "lag_messages": replica_lag(partition, replica),
        "synced_offset": replica.synced_offset,
        "bytes": replica.bytes,
        "segments": replica.segments,
        "damaged": replica.damaged.iter().map(damaged_value).collect::<Value>(),
        "history": replica.history.as_ref().map(history::value),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(offsets: [u64; 3]) -> [v1::PartitionDescription; 1] {
        let replica = |(node_id, commit_offset)| v1::ReplicaDescription {
            node_id,
            commit_offset,
            reachable: true,
            ..Default::default()
        };
        [v1::PartitionDescription {
            partition_id: 7,
            replicas: (1..).zip(offsets).map(replica).collect(),
            ..Default::default()
        }]
    }

    #[test]
    fn a_replica_that_keeps_up_with_new_writes_is_not_behind() {
        let (first, later) = (committed([10, 9, 2]), committed([20, 19, 9]));
        assert_eq!(behind(&first, &first), [(7, 2), (7, 3)].into());
        assert_eq!(behind(&later, &first), [(7, 3)].into());
    }
}
