//! The configs that Kafka clients can set, with Kafka 4.4's types and ranges.
//!
//! Replicas check a topic's values when they apply a command, so a new name or a wider range needs a new feature.

use super::{
    Definition,
    Values::{self, Boolean, Choice, GzipLevel, Int, List, Long, Ratio, Replicas},
};
use crate::controller::settings::{
    CLEANUP_POLICY, COMPACTION, COMPRESSION, DELETE_RETENTION_MS, LOCAL_RETENTION_BYTES,
    LOCAL_RETENTION_MS, MAX_BATCH_BYTES, MAX_COMPACTION_LAG_MS, MIN_CLEANABLE_DIRTY_RATIO,
    MIN_COMPACTION_LAG_MS, PROTECTED, RETENTION_BYTES, RETENTION_MS, SEGMENT_BYTES, SEGMENT_MS,
    TIERED, TIMESTAMP_TYPE,
};

const fn int(min: i32) -> Values {
    Int(min, i32::MAX)
}

const fn config(name: &'static str, values: Values, documentation: &'static str) -> Definition {
    Definition::new(name, values, documentation)
}

const NO_LIMIT: &str = "9223372036854775807";

const LEVELS: &str = "No effect in Imprint: codecs use their default level.";
const SYNCS: &str =
    "No effect in Imprint: a majority of the replicas syncs every write before it is acknowledged.";
const FILES: &str = "No effect in Imprint: its files are not tuned per topic.";
const FORMAT: &str = "No effect in Imprint: it has only record format 2, like Kafka 4.";
const COPY_LAG: &str = "No effect in Imprint: a segment is uploaded as soon as it is closed.";
const THROTTLED: &str =
    "No effect in Imprint: the throttled rate applies to every replica that is being moved.";
const THREADS: &str = "No effect in Imprint: see the node setting worker_threads.";
const KERBEROS: &str = "No effect in Imprint: it does not use Kerberos.";
const RATE: &str = "Bytes per second for moving replicas, on top of new writes. The leader rate replaces the move throttle of this broker, and the follower rate limits what each leader sends to it.";

pub const MAX_RECORD_BYTES: Definition = config(
    "max.decompressed.message.bytes",
    Int(1, i32::MAX - 8),
    "Largest record, decompressed, in a compressed batch from a Kafka producer. The node's limits apply too.",
)
.or("2147483639")
.like("max.decompressed.message.bytes");

pub(crate) const MAX_MS_AFTER: Definition = config(
    "message.timestamp.after.max.ms",
    Long(0),
    "With CreateTime, how far a Kafka producer's timestamp may be after the server's time.",
)
.or(NO_LIMIT)
.like("log.message.timestamp.after.max.ms");

pub(crate) const MAX_MS_BEFORE: Definition = config(
    "message.timestamp.before.max.ms",
    Long(0),
    "With CreateTime, how far a Kafka producer's timestamp may be before the server's time.",
)
.or(NO_LIMIT)
.like("log.message.timestamp.before.max.ms");

pub(crate) const MAX_MS_APART: Definition = config(
    "message.timestamp.difference.max.ms",
    Long(0),
    "Stands in for message.timestamp.after.max.ms and message.timestamp.before.max.ms where they are not set.",
);

/// Its default depends on the topic.
pub const MIN_INSYNC_REPLICAS: Definition = config(
    "min.insync.replicas",
    int(1),
    "Every write needs a majority of the replicas, which is the default shown. A value above both that and 2 is refused.",
)
.like("min.insync.replicas");

pub(crate) const COPY_DISABLED: Definition = config(
    "remote.log.copy.disable",
    Boolean,
    "Stops the uploads of a tiered topic.",
)
.or("false");

pub const TAKES_DEAD_LETTERS: Definition = config(
    "errors.deadletterqueue.group.enable",
    Boolean,
    "Set to false, it keeps out the dead letters of share groups. Unless it is set, the right to write the topic is enough.",
)
.or("false");

pub(crate) const UNCLEAN_ELECTION: Definition = config(
    "unclean.leader.election.enable",
    Boolean,
    "No effect in Imprint: Raft elects only a replica that has every acknowledged write. `imprint cluster status` warns of true.",
)
.or("false")
.like("unclean.leader.election.enable");

/// Sorted by name. It includes three that Kafka 4.0 removed, and one of Imprint's.
#[rustfmt::skip]
pub const TOPIC: &[Definition] = &[
    Definition::of(&CLEANUP_POLICY, List(&["compact", "delete"])).like("log.cleanup.policy"),
    config("compression.gzip.level", GzipLevel, LEVELS).or("-1").like("compression.gzip.level"),
    config("compression.lz4.level", Int(1, 17), LEVELS).or("9").like("compression.lz4.level"),
    Definition::of(&COMPRESSION, Choice(COMPRESSION.kind.choices())).like("compression.type"),
    config("compression.zstd.level", Int(-131_072, 22), LEVELS).or("3").like("compression.zstd.level"),
    Definition::of(&DELETE_RETENTION_MS, Long(0)).like("log.cleaner.delete.retention.ms"),
    TAKES_DEAD_LETTERS,
    config("file.delete.delay.ms", Long(0), FILES).or("60000").like("log.segment.delete.delay.ms"),
    config("flush.messages", Long(1), SYNCS).or(NO_LIMIT).like("log.flush.interval.messages"),
    config("flush.ms", Long(0), SYNCS).or(NO_LIMIT).like("log.flush.interval.ms"),
    config("follower.replication.throttled.replicas", Replicas, THROTTLED).or(""),
    Definition::of(&COMPACTION, Boolean),
    Definition::of(&PROTECTED, Boolean),
    config("index.interval.bytes", int(0), FILES).or("4096").like("log.index.interval.bytes"),
    config("internal.segment.bytes", int(i32::MIN), "No effect in Imprint: see segment.bytes."),
    config("leader.replication.throttled.replicas", Replicas, THROTTLED).or(""),
    Definition::of(&LOCAL_RETENTION_BYTES, Long(-2)).like("log.local.retention.bytes"),
    Definition::of(&LOCAL_RETENTION_MS, Long(-2)).like("log.local.retention.ms"),
    Definition::of(&MAX_COMPACTION_LAG_MS, Long(1)).like("log.cleaner.max.compaction.lag.ms"),
    MAX_RECORD_BYTES,
    Definition::of(&MAX_BATCH_BYTES, int(0)).like("message.max.bytes"),
    config("message.downconversion.enable", Boolean, FORMAT),
    config("message.format.version", Values::Version, FORMAT),
    MAX_MS_AFTER,
    MAX_MS_BEFORE,
    MAX_MS_APART,
    Definition::of(&TIMESTAMP_TYPE, Choice(&["CreateTime", "LogAppendTime"])).like("log.message.timestamp.type"),
    Definition::of(&MIN_CLEANABLE_DIRTY_RATIO, Ratio).like("log.cleaner.min.cleanable.ratio"),
    Definition::of(&MIN_COMPACTION_LAG_MS, Long(0)).like("log.cleaner.min.compaction.lag.ms"),
    MIN_INSYNC_REPLICAS,
    config("preallocate", Boolean, FILES).or("false").like("log.preallocate"),
    config("remote.copy.lag.bytes", Long(-1), COPY_LAG).or("-1").like("log.remote.copy.lag.bytes"),
    config("remote.copy.lag.ms", Long(-1), COPY_LAG).or("0").like("log.remote.copy.lag.ms"),
    COPY_DISABLED,
    config("remote.log.delete.on.disable", Boolean, "No effect in Imprint: uploaded segments stay readable until retention deletes them.").or("false"),
    Definition::of(&TIERED, Boolean),
    Definition::of(&RETENTION_BYTES, Long(i64::MIN)).like("log.retention.bytes"),
    Definition::of(&RETENTION_MS, Long(-1)).like("log.retention.ms"),
    Definition::of(&SEGMENT_BYTES, int(1 << 20)).like("log.segment.bytes"),
    config("segment.index.bytes", int(4), FILES).or("10485760").like("log.index.size.max.bytes"),
    config("segment.jitter.ms", Long(0), FILES).or("0").like("log.roll.jitter.ms"),
    Definition::of(&SEGMENT_MS, Long(1)).like("log.roll.ms"),
    UNCLEAN_ELECTION,
];

pub(crate) const FOLLOWER_RATE: Definition =
    config("follower.replication.throttled.rate", Long(0), RATE);
pub(crate) const LEADER_RATE: Definition =
    config("leader.replication.throttled.rate", Long(0), RATE);

/// The throttles, and those of Kafka's dynamic configs that promise clients nothing.
#[rustfmt::skip]
pub const BROKER: &[Definition] = &[
    config("background.threads", int(1), THREADS),
    FOLLOWER_RATE,
    LEADER_RATE,
    config("log.cleaner.threads", int(0), "No effect in Imprint: a node runs one compaction pass at a time."),
    MAX_RECORD_BYTES,
    config("num.io.threads", int(1), THREADS),
    config("num.network.threads", int(1), THREADS),
    config("num.recovery.threads.per.data.dir", int(1), THREADS),
    config("num.replica.fetchers", int(1), THREADS),
    config("replica.alter.log.dirs.io.max.bytes.per.second", Long(0), "No effect in Imprint: a node has one data directory."),
    config("sasl.kerberos.min.time.before.relogin", Long(i64::MIN), KERBEROS),
    config("sasl.kerberos.ticket.renew.jitter", Ratio, KERBEROS),
    config("sasl.kerberos.ticket.renew.window.factor", Ratio, KERBEROS),
];

pub const HEARTBEAT_INTERVAL: Definition = config(
    "consumer.heartbeat.interval.ms",
    Int(100, 1_800_000),
    "Time between the heartbeats of a member that uses the consumer protocol.",
)
.like("group.consumer.heartbeat.interval.ms");

pub const SESSION_TIMEOUT: Definition = config(
    "consumer.session.timeout.ms",
    Int(1_000, 1_800_000),
    "A member that uses the consumer protocol is removed after this time without a heartbeat.",
)
.like("group.consumer.session.timeout.ms");

pub const DEAD_LETTER_COPIES: Definition = config(
    "errors.deadletterqueue.copy.record.enable",
    Boolean,
    "Whether a dead letter has the key and value of its message, besides the headers that name its origin.",
)
.or("false");

pub const DEAD_LETTER_TOPIC: Definition = config(
    "errors.deadletterqueue.topic.name",
    Values::Topic,
    "The topic for a share group's rejected and exhausted messages. Naming it needs the right to write it.",
)
.or("");

pub const SHARE_BACKOFF: Definition = config(
    "imprint.share.backoff.ms",
    Values::Pauses,
    "The pauses after a message's first failed delivery, its second, and so on. The last one repeats.",
)
.or("");

pub const SHARE_EXHAUSTED: Definition = config(
    "imprint.share.exhausted",
    Choice(&["keep", "drop"]),
    "What a share group without a dead-letter topic does with a message at the delivery limit.",
)
.or("keep");

pub const SHARE_DELAY: Definition = config(
    "imprint.share.delay.ms",
    Values::Delay,
    "How long after the server stored a message it is first delivered to a share group.",
)
.or("0");

pub const SHARE_ORDER: Definition = config(
    "imprint.share.order",
    Choice(&["key", "none"]),
    "With `key`, a share group delivers a message only once the earlier ones with its key are finished.",
)
.or("none");

pub fn is_key_order(value: Option<&str>) -> bool {
    value == Some("key")
}

pub const SHARE_TOPICS: Definition = config(
    "imprint.share.topics",
    Values::Topics,
    "The only topics that a share group may read. Empty: any.",
)
.or("");

pub const SHARE_START: Definition = config(
    "share.auto.offset.reset",
    Values::Start,
    "Where a share group starts in a partition that it has not read yet.",
)
.or("latest");

pub const DELIVERY_LIMIT: Definition = config(
    "share.delivery.count.limit",
    Int(2, 25),
    "Deliveries of one message to a share group.",
)
.like("group.share.delivery.count.limit");

pub const SHARE_HEARTBEAT_INTERVAL: Definition = config(
    "share.heartbeat.interval.ms",
    HEARTBEAT_INTERVAL.values,
    "Time between the heartbeats of a member of a share group.",
)
.like("group.share.heartbeat.interval.ms");

pub const ISOLATION_LEVEL: Definition = config(
    "share.isolation.level",
    Choice(&["read_committed", "read_uncommitted"]),
    "Whether a share group gets the messages of open and aborted transactions.",
)
.or("read_uncommitted");

pub const MAX_IN_FLIGHT: Definition = config(
    "share.partition.max.record.locks",
    Int(100, 10_000),
    "Messages of one partition that a share group has in flight.",
)
.like("group.share.partition.max.record.locks");

pub const LOCK_DURATION: Definition = config(
    "share.record.lock.duration.ms",
    Int(1_000, 3_600_000),
    "How long a member of a share group holds a message before it is delivered again.",
)
.like("group.share.record.lock.duration.ms");

pub const RENEW: Definition = config(
    "share.renew.acknowledge.enable",
    Boolean,
    "Whether a member of a share group may renew its lock on a message.",
)
.or("true");

pub const SHARE_SESSION_TIMEOUT: Definition = config(
    "share.session.timeout.ms",
    SESSION_TIMEOUT.values,
    "A member of a share group is removed after this time without a heartbeat.",
)
.like("group.share.session.timeout.ms");

/// Those without a default here have it in a node setting.
#[rustfmt::skip]
pub const GROUP: &[Definition] = &[
    HEARTBEAT_INTERVAL,
    SESSION_TIMEOUT,
    DEAD_LETTER_COPIES,
    DEAD_LETTER_TOPIC,
    SHARE_BACKOFF,
    SHARE_DELAY,
    SHARE_EXHAUSTED,
    SHARE_ORDER,
    SHARE_TOPICS,
    config("share.assignment.interval.ms", int(0), "No effect in Imprint: it assigns at once.").or("0").like("group.share.assignment.interval.ms"),
    SHARE_START,
    DELIVERY_LIMIT,
    SHARE_HEARTBEAT_INTERVAL,
    ISOLATION_LEVEL,
    MAX_IN_FLIGHT,
    LOCK_DURATION,
    RENEW,
    SHARE_SESSION_TIMEOUT,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::settings::ROWS;

    #[test]
    fn tables_are_sorted_and_documented_and_defaults_are_valid() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/kafka-configs.md");
        let page = std::fs::read_to_string(page).expect("the page");
        for table in [TOPIC, BROKER, GROUP] {
            assert!(table.is_sorted_by(|one, next| one.name < next.name));
            for config in table {
                assert!(page.contains(&format!("`{}`", config.name)), "{config:?}");
                if let Some(default) = config.default {
                    assert_eq!(config.check(default).as_deref(), Ok(default));
                }
            }
        }
        for name in ROWS.iter().filter_map(|row| row.kafka) {
            let found = Definition::find(TOPIC, name);
            assert!(found.is_some_and(|config| config.row.is_some()), "{name}");
        }
    }
}
