//! Replication health, and traffic by topic.

use super::{gauge, number};
use crate::Core;
use imprint_node_base::metrics::{
    scrape::{counters, gauges, single},
    traffic::TopicTraffic,
};
use imprint_proto::ids::GroupId;
use prometheus_client::{encoding::DescriptorEncoder, metrics::counter::ConstCounter};
use std::fmt;

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let (state, tracker) = (core.controller(), &core.operations.tracker);
    let led = state.partitions().filter_map(|(_, partition)| {
        let group = GroupId(partition.partition_id);
        tracker.led(group, core.node.replica(group)?.as_ref())
    });
    let (missing_files, stuck_replicas) = core.health.history_for_metrics();
    let values = [
        (
            "partitions_leaderless",
            "Partitions without a majority of live nodes, or whose replica on this node knows no live leader",
            core.health.leaderless_partitions(),
        ),
        (
            "partitions_under_replicated",
            "Partitions led by this node with a voter that is down or lagging",
            led.filter(|group| group.is_under_replicated()).count() as u64,
        ),
        (
            "partitions_moving",
            "Partitions in the cluster whose replicas are being moved",
            state.sections.moves.active.len() as u64,
        ),
        (
            "history_missing_files",
            "History files of this node's replicas that are damaged, lost or not yet copied",
            missing_files,
        ),
        (
            "history_stuck_replicas",
            "Replicas on this node that can't obtain a history file, or whose segment contradicts one",
            stuck_replicas,
        ),
        (
            "drained",
            "1 while this node is drained",
            u64::from(state.is_drained(core.node_id())),
        ),
    ];
    for (name, help, value) in values {
        gauge(encoder, name, help, value)?;
    }
    let help = "Elections in the Raft groups of this node's replicas, including leader transfers";
    let elections = ConstCounter::new(tracker.elections());
    single(encoder, "elections", help, &elections)?;
    follower_lag(encoder, core)?;
    traffic(encoder, core)
}

fn follower_lag(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let help =
        "Committed Raft entries (batches) that a follower has not acknowledged to this leader";
    let mut series = Vec::new();
    for (topic, index, partition) in core.controller().indexed_partitions() {
        let replica = core.node.replica(GroupId(partition.partition_id));
        let progress = replica
            .map(|replica| replica.replication_progress())
            .unwrap_or_default();
        for (node, matched) in &progress.matched {
            let labels = [
                ("topic", topic.name.clone()),
                ("partition", index.to_string()),
                ("follower", node.to_string()),
            ];
            let lag = number(progress.committed.saturating_sub(*matched));
            series.push((labels, lag));
        }
    }
    gauges(encoder, "follower_lag_entries", help, series)
}

fn traffic(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    type Read = fn(TopicTraffic) -> u64;
    let metrics: [(&str, &str, Read); 2] = [
        (
            "topic_in_bytes",
            "Bytes appended to a topic by this node as leader",
            |topic| topic.bytes_in.get(),
        ),
        (
            "topic_out_bytes",
            "Bytes of a topic read by consumers from this node's replicas",
            |topic| topic.bytes_out.get(),
        ),
    ];
    let state = core.controller();
    for (name, help, read) in metrics {
        let topics = state.topics.values().filter(|topic| !topic.is_internal());
        let series = topics.map(|topic| {
            let bytes = read(core.metrics().traffic.of(topic.topic_id));
            ([("topic", topic.name.as_str())], bytes)
        });
        counters(encoder, name, help, series)?;
    }
    Ok(())
}
