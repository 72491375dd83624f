//! Logical version 3 ignored some topic configs, whatever a request said of them. Programs that rely on that keep working until the
//! feature `strict-kafka-configs` is on.

use crate::{failure::Failure, version::STRICT_KAFKA_CONFIGS};
use imprint_node_core::Core;
use std::sync::Once;

const ONCE_IGNORED: [&str; 24] = [
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "delete.retention.ms",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "follower.replication.throttled.replicas",
    "index.interval.bytes",
    "leader.replication.throttled.replicas",
    "max.compaction.lag.ms",
    "message.downconversion.enable",
    "message.format.version",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.difference.max.ms",
    "min.cleanable.dirty.ratio",
    "min.compaction.lag.ms",
    "min.insync.replicas",
    "preallocate",
    "segment.index.bytes",
    "segment.jitter.ms",
    "unclean.leader.election.enable",
];

/// Lets a request go on in spite of a topic config that Kafka would refuse, or returns the failure.
pub(super) fn excuse(core: &Core, config: &str, failure: Failure) -> Result<(), Failure> {
    /// Programs repeat their requests.
    static WARNED: [Once; ONCE_IGNORED.len()] = [const { Once::new() }; ONCE_IGNORED.len()];

    let at = ONCE_IGNORED.iter().position(|name| *name == config);
    let Some(at) = at.filter(|_| !core.control.is_or_becomes_active(STRICT_KAFKA_CONFIGS)) else {
        return Err(failure);
    };
    WARNED[at].call_once(|| {
        tracing::warn!(config, problem = ?failure.message, "a topic config is invalid; the feature {STRICT_KAFKA_CONFIGS} would refuse it");
    });
    Ok(())
}
