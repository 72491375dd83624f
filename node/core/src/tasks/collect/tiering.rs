//! Tiered storage: each replica's remote bytes, the leaders' upload lag, and this node's traffic with the bucket.

use super::{gauge, number};
use crate::{Core, duties::Work};
use imprint_node_base::metrics::scrape::{counters, gauges, single};
use imprint_node_state::tiering::{may_have_objects, wants_uploads, why_paused};
use imprint_proto::ids::GroupId;
use imprint_raft::consensus::Groups;
use prometheus_client::{
    collector::Collector, encoding::DescriptorEncoder, metrics::counter::ConstCounter,
};
use std::{
    fmt,
    sync::{Weak, atomic::Ordering::Relaxed},
};

/// Weak, since the registry must not keep the node alive.
#[derive(Debug)]
pub struct TierCollector {
    pub core: Weak<Core>,
    pub groups: Weak<Groups>,
}

impl Collector for TierCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (Some(core), Some(groups)) = (self.core.upgrade(), self.groups.upgrade()) else {
            return Ok(());
        };
        let (encoder, counts) = (&mut encoder, groups.tier_counts());
        for (name, help, count) in [
            (
                "tier_uploaded_bytes",
                "Bytes written to the bucket",
                counts.uploaded_bytes,
            ),
            (
                "tier_downloaded_bytes",
                "Bytes read from the bucket, also to check uploads",
                counts.downloaded_bytes,
            ),
            (
                "tier_evicted_bytes",
                "Bytes of uploaded files that were dropped from the disk",
                counts.evicted_bytes,
            ),
            (
                "tier_deleted_objects",
                "Objects that sweeps have deleted",
                counts.deleted_objects,
            ),
            (
                "tier_request_failures",
                "Requests to the bucket that failed or timed out",
                counts.failed_calls,
            ),
            (
                "tier_cache_hits",
                "Ranges of objects that readers found in the cache",
                counts.cache_hits,
            ),
            (
                "tier_cache_misses",
                "Ranges of objects that had to be loaded",
                counts.cache_misses,
            ),
            (
                "tier_unread_bytes",
                "Bytes that were loaded for readers, and dropped from the cache unread",
                counts.unread_bytes,
            ),
        ] {
            single(encoder, name, help, &ConstCounter::new(count))?;
        }
        gauge(
            encoder,
            "tier_cache_bytes",
            "Memory that holds ranges of objects",
            counts.cached_bytes,
        )?;
        let help = "Ranges of objects that wait for their turn to be loaded";
        gauge(encoder, "tier_queued_ranges", help, counts.queued_ranges)?;
        let sent = &core.node.tiering.requests;
        let sent = [
            ("get", &sent.get),
            ("put", &sent.put),
            ("list", &sent.list),
            ("delete", &sent.delete),
        ];
        let sent = sent.map(|(name, count)| ([("operation", name)], count.load(Relaxed)));
        counters(
            encoder,
            "tier_requests",
            "Requests to the bucket, without retries",
            sent,
        )?;
        let is_paused = why_paused(&core.controller(), &core.node.tiering).is_some();
        let help = "1 while uploads and deletes wait for `imprint cluster tiering --resume`";
        gauge(encoder, "tier_paused", help, is_paused.into())?;
        partitions(encoder, &core)
    }
}

fn partitions(encoder: &mut DescriptorEncoder<'_>, core: &Core) -> fmt::Result {
    let state = core.controller();
    let (mut remote, mut lags, mut delays, mut bad_objects) =
        (Vec::new(), Vec::new(), Vec::new(), 0);
    let mut unreadable = 0;
    for (topic, index, partition) in state.indexed_partitions() {
        let group = GroupId(partition.partition_id);
        let replica = may_have_objects(&topic.settings).then(|| core.node.replica(group));
        let Some(replica) = replica.flatten() else {
            continue;
        };
        let (status, labels) = (
            replica.tier_status(),
            [
                ("topic", topic.name.clone()),
                ("partition", index.to_string()),
            ],
        );
        bad_objects += status.bad_objects.len() as u64;
        unreadable += usize::from(status.read_failure.is_some());
        if replica.is_leader() && wants_uploads(topic) {
            let since = core.node.tiering.waiting_since(group);
            delays.push((
                labels.clone(),
                since.map_or(0.0, |since| since.elapsed().as_secs_f64()),
            ));
            lags.push((labels.clone(), number(status.lag_bytes)));
        }
        remote.push((labels, number(status.remote_bytes)));
    }
    gauges(
        encoder,
        "partition_remote_bytes",
        "Bytes of the partition in the bucket",
        remote,
    )?;
    gauges(
        encoder,
        "tier_upload_lag_bytes",
        "Bytes of closed segments that the leader has yet to upload",
        lags,
    )?;
    let help = "How long closed segments have waited without any being uploaded; 0 if none waits";
    gauges(encoder, "tier_upload_delay_seconds", help, delays)?;
    let failing = Work::TIERING.map(|work| (work.label(), core.node.duties.failing(work)));
    let failing = failing.into_iter().chain([("read", unreadable)]);
    let failing = failing.map(|(work, count)| ([("work", work)], number(count as u64)));
    let help = "Replicas whose last attempt at this work with the bucket failed";
    gauges(encoder, "tier_failing", help, failing)?;
    gauge(
        encoder,
        "tier_bad_objects",
        "Objects that this node's replicas have found missing or altered",
        bad_objects,
    )
}
