//! Gauges that mirror the node's state, read at scrape time.

mod capacity;
mod compaction;
mod findings;
mod lag;
mod mirrors;
mod process;
mod queues;
mod replication;
mod tenants;
mod tiering;
mod transactions;
mod users;

pub use tiering::TierCollector;

use crate::{CONTROLLER, Core};
use imprint_node_base::metrics::scrape::{counters, gauges, single};
use imprint_node_base::version::FEATURES;
use imprint_node_state::backend::LogOffsets;
use prometheus_client::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{counter::ConstCounter, gauge::ConstGauge},
};
use std::{fmt, sync::Weak};

/// More counts from below the node, by metric name, help and value; they only rise.
type Counts = Box<dyn Fn() -> Vec<(&'static str, &'static str, u64)> + Send + Sync>;

/// Reads a node's state.
pub struct NodeCollector {
    /// Weak: the registry must not keep the node alive.
    core: Weak<Core>,
    counts: Counts,
}

impl NodeCollector {
    pub fn new(core: Weak<Core>, counts: Counts) -> Self {
        Self { core, counts }
    }
}

impl fmt::Debug for NodeCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeCollector").finish_non_exhaustive()
    }
}

fn number(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn gauge(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, value: u64) -> fmt::Result {
    single(encoder, name, help, &ConstGauge::new(number(value)))
}

/// One partition's values.
struct Row {
    labels: Vec<(&'static str, String)>,
    log: LogOffsets,
    bytes: u64,
    segments: u32,
    producers: u64,
    producers_evicted: u64,
    leads: bool,
}

impl NodeCollector {
    fn rows(core: &Core) -> Vec<Row> {
        let state = core.controller();
        let mut rows = Vec::new();
        for (topic, index, partition) in state.indexed_partitions() {
            let group = imprint_proto::ids::GroupId(partition.partition_id);
            let Some(replica) = core.node.replica(group) else {
                continue;
            };

            let (bytes, segments) = replica.size();
            rows.push(Row {
                labels: vec![
                    ("topic", topic.name.clone()),
                    ("partition", index.to_string()),
                ],
                log: replica.offsets(),
                bytes,
                segments,
                producers: replica.producers(),
                producers_evicted: replica.producers_evicted(),
                leads: replica.is_leader(),
            });
        }
        rows
    }

    fn features(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
        let state = core.controller();
        let help = "1 where the feature is active in the cluster";
        let series = FEATURES.iter().map(|feature| {
            let on = state.versions.is_on(feature.name);
            ([("feature", feature.name)], i64::from(on))
        });
        gauges(encoder, "feature_active", help, series)
    }

    fn partitions(&self, encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
        let rows = Self::rows(core);
        type Read = fn(&Row) -> u64;
        let metrics: [(&str, &str, Read); 7] = [
            (
                "partition_start_offset",
                "Log start offset of this node's replica",
                |r| r.log.start,
            ),
            (
                "partition_commit_offset",
                "High watermark (first uncommitted offset) of this node's replica",
                |r| r.log.commit,
            ),
            (
                "partition_end_offset",
                "Log end offset of this node's replica",
                |r| r.log.end,
            ),
            (
                "partition_bytes",
                "Bytes of this node's replica on its disk",
                |r| r.bytes,
            ),
            (
                "partition_segments",
                "Segments of this node's replica",
                |r| u64::from(r.segments),
            ),
            (
                "partition_producers",
                "Idempotent producers tracked by this node's replica",
                |r| r.producers,
            ),
            (
                "partition_leader",
                "1 where this node leads the partition",
                |r| u64::from(r.leads),
            ),
        ];
        for (name, help, read) in metrics {
            let series = rows.iter().map(|row| (&row.labels[..], number(read(row))));
            gauges(encoder, name, help, series)?;
        }
        let name = "partition_producers_evicted";
        let help = "Producers that this node's replica evicted before they expired, at limits.max_producers";
        let series = rows
            .iter()
            .map(|row| (&row.labels[..], row.producers_evicted));
        counters(encoder, name, help, series)
    }
}

impl Collector for NodeCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        if let Some(bytes) = process::resident_bytes() {
            let help = "Resident memory of the process, bytes";
            gauge(&mut encoder, "process_resident_bytes", help, bytes)?;
        }
        if let Some(open) = process::open_files() {
            let help = "Open file descriptors of the process";
            gauge(&mut encoder, "process_open_files", help, open)?;
        }
        if let Some(most) = process::max_open_files() {
            let help = "File descriptors that the process may open";
            gauge(&mut encoder, "process_max_open_files", help, most)?;
        }
        let Some(core) = self.core.upgrade() else {
            return Ok(());
        };
        let state = core.controller();
        let others = state.nodes.keys().filter(|node| **node != core.node_id());
        let alive = others.filter(|node| core.node.is_alive(**node)).count() as u64;
        let leads = core.node.led_replica(CONTROLLER).is_some();
        let (disk, hard) = (core.parts.room.own(), core.parts.room.hard_bytes());
        let (damaged, down) = core.health.damage_for_metrics();
        let gauges = [
            (
                "disk_free_bytes",
                "Free bytes on the disk of the data directory",
                disk.free_bytes,
            ),
            (
                "disk_total_bytes",
                "Size of the disk of the data directory, bytes",
                disk.total_bytes,
            ),
            (
                "disk_state",
                "0 enough disk space, 1 below the soft floor, 2 below the hard floor or out of space",
                disk.level as u64,
            ),
            (
                "disk_soft_floor_bytes",
                "Free bytes below which this node transfers leadership and refuses writes",
                disk.soft_bytes,
            ),
            (
                "disk_hard_floor_bytes",
                "Free bytes below which this node appends no data",
                hard,
            ),
            (
                "disk_waiting",
                "Logs and files of this node waiting for disk space",
                core.parts.room.waiting(),
            ),
            (
                "disk_slow",
                "1 until 5 s after a read, write or sync has been in flight for too long",
                u64::from(disk.slow),
            ),
            (
                "damaged_ranges",
                "Damaged offset ranges on this node awaiting repair",
                damaged,
            ),
            (
                "replicas_down",
                "Replicas that have stopped, or are closed until their damage is repaired",
                down,
            ),
            ("peers_alive", "Other nodes that are reachable", alive),
            (
                "controller_leader",
                "1 on the node that leads the controller",
                u64::from(leads),
            ),
            (
                "ready",
                "1 when a write through this node would work",
                u64::from(core.readiness().is_ok()),
            ),
            (
                "logical_version",
                "The cluster's logical version, as persisted on this node",
                u64::from(core.parts.versions.active()),
            ),
            (
                "append_bytes_in_flight",
                "Bytes of batches being appended through this node",
                core.append_bytes_in_flight(),
            ),
            (
                "read_bytes_in_flight",
                "Bytes of batches being read or sent to clients",
                core.read_bytes_in_flight(),
            ),
        ];
        for (name, help, value) in gauges {
            gauge(&mut encoder, name, help, value)?;
        }
        for (name, help, value) in (self.counts)() {
            single(&mut encoder, name, help, &ConstCounter::new(value))?;
        }
        Self::features(&mut encoder, &core)?;
        replication::encode(&mut encoder, &core)?;
        capacity::encode(&mut encoder, &core)?;
        compaction::encode(&mut encoder, &core)?;
        findings::encode(&mut encoder, &core)?;
        lag::encode(&mut encoder, &core)?;
        mirrors::encode(&mut encoder, &core)?;
        queues::encode(&mut encoder, &core)?;
        tenants::encode(&mut encoder, &core)?;
        transactions::encode(&mut encoder, &core)?;
        users::encode(&mut encoder, &core)?;
        self.partitions(&mut encoder, &core)
    }
}
