//! Every topic setting, declared once. Checks, aliases, `imprint topic options` and Kafka's configs follow these rows.
//!
//! [`super::Row`] explains the fields.

use super::{
    Unit,
    row::{FOLLOWS, Kind, LocalLimit, Range, choices, topic_settings},
};
use crate::version;
use imprint_proto::batch::Codec;

const HUNDRED_YEARS_MS: u64 = 36_500 * 86_400_000;
/// Below this, no message with a key or a header fits.
pub(super) const LEAST_BATCH_BYTES: u64 = 1 << 10;

topic_settings! {
    DELETE_RETENTION_MS, delete_retention_ms: u64 {
        kind: Kind::Number(Range::new(Unit::Milliseconds, 0, HUNDRED_YEARS_MS)),
        default: "86400000",
        meaning: "How long a tombstone is kept after compaction first reaches it. A consumer that reads from the start must finish within this time to see every deletion.",
        feature: Some(version::COMPACTION_SETTINGS),
        kafka: Some("delete.retention.ms"),
    }
    LOCAL_RETENTION_BYTES, local_retention_bytes: LocalLimit {
        kind: Kind::Number(Range::new(Unit::Bytes, 0, 1 << 60).or_none().or_retention()),
        default: FOLLOWS,
        meaning: "Size per partition that the replicas of a tiered topic keep on disk; at most retention_bytes. Only uploaded segments are dropped.",
        feature: Some(version::TIERING),
        kafka: Some("local.retention.bytes"),
        kafka_values: &[(FOLLOWS, "-2")],
    }
    LOCAL_RETENTION_MS, local_retention_ms: LocalLimit {
        kind: Kind::Number(Range::new(Unit::Milliseconds, 0, HUNDRED_YEARS_MS).or_none().or_retention()),
        default: FOLLOWS,
        meaning: "How long the replicas of a tiered topic keep a segment on disk after its last message; at most retention_ms. Only uploaded segments are dropped.",
        feature: Some(version::TIERING),
        kafka: Some("local.retention.ms"),
        kafka_values: &[(FOLLOWS, "-2")],
    }
    MAX_BATCH_BYTES, max_batch_bytes: Option<u64> {
        kind: Kind::Number(Range::new(Unit::Bytes, LEAST_BATCH_BYTES, 64 << 20).applied_from(256)),
        default: "limits.max_batch_bytes",
        meaning: "Largest batch as its producer sends it, at most limits.max_topic_batch_bytes. Above 4190208, gRPC clients other than Imprint's must raise their message limit.",
        kafka: Some("max.message.bytes"),
    }
    MAX_COMPACTION_LAG_MS, max_compaction_lag_ms: Option<u64> {
        kind: Kind::Number(Range::new(Unit::Milliseconds, 1, HUNDRED_YEARS_MS).or_none()),
        default: "none",
        meaning: "A message this old starts a compaction, whatever the dirty ratio.",
        feature: Some(version::COMPACTION_SETTINGS),
        kafka: Some("max.compaction.lag.ms"),
        kafka_values: &[("none", "9223372036854775807")],
    }
    MIN_COMPACTION_LAG_MS, min_compaction_lag_ms: u64 {
        kind: Kind::Number(Range::new(Unit::Milliseconds, 0, HUNDRED_YEARS_MS)),
        default: "0",
        meaning: "Compaction leaves messages alone until they are this old.",
        feature: Some(version::COMPACTION_SETTINGS),
        kafka: Some("min.compaction.lag.ms"),
    }
    RETENTION_BYTES, retention_bytes: Option<u64> {
        kind: Kind::Number(Range::new(Unit::Bytes, 0, 1 << 60).or_none()),
        default: "none",
        meaning: "Size to retain per partition: the oldest segment is deleted once the others hold this much. Deletes the active segment only if this is below 256 and full disks refuse writes.",
        kafka: Some("retention.bytes"),
    }
    RETENTION_MS, retention_ms: Option<u64> {
        kind: Kind::Number(Range::new(Unit::Milliseconds, 1, HUNDRED_YEARS_MS).or_none()),
        default: "none",
        meaning: "How long messages are kept. Older ones become unreadable at the next retention check, or up to 0.1% of this time later; a segment file is deleted when all its messages have expired.",
        kafka: Some("retention.ms"),
    }
    SEGMENT_BYTES, segment_bytes: Option<u64> {
        kind: Kind::Number(Range::new(Unit::Bytes, 64 << 10, 16 << 30)),
        default: "storage.segment_bytes",
        meaning: "Size at which the log rolls to a new segment. Disk space is freed in whole segments.",
        kafka: Some("segment.bytes"),
    }
    SEGMENT_MS, segment_ms: Option<u64> {
        kind: Kind::Number(Range::new(Unit::Milliseconds, 100, HUNDRED_YEARS_MS).or_none()),
        default: "none",
        meaning: "The log rolls to a new segment when a batch is this much newer than the segment's first. With none, a topic that has retention_ms uses a tenth of that, at least 1s.",
        initial: Some("none"),
        kafka: Some("segment.ms"),
        kafka_values: &[("none", "9223372036854775807")],
    }
    CLEANUP_POLICY, cleanup_policy: CleanupPolicy {
        kind: Kind::List(CleanupPolicy::VALUES),
        default: "delete",
        meaning: "Without delete, retention is off. With compact, Kafka producers must send keys, and compaction keeps the last message of each key.",
        feature: Some(version::KAFKA),
        kafka: Some("cleanup.policy"),
        kafka_values: &[("none", "")],
    }
    COMPACTION, compaction: bool {
        kind: Kind::Boolean,
        default: "false",
        meaning: "Whether the policy compact removes messages. Becomes true when a topic gets that policy, if the cluster's feature compaction is enabled.",
        feature: Some(version::COMPACTION),
        kafka: Some("imprint.compaction"),
        spared_by_alter_configs: true,
    }
    COMPRESS_HISTORY, compress_history: bool {
        kind: Kind::Boolean,
        default: "false",
        meaning: "Whether closed segments are stored in compressed blocks. New compacted and tiered topics start with true. Readers get the same batches, and retention_bytes counts them uncompressed.",
        feature: Some(version::COMPRESSED_HISTORY),
    }
    COMPRESSION, compression: Compression {
        kind: Kind::Choice(Compression::VALUES),
        default: "uncompressed",
        meaning: "With producer, which new topics start with, Kafka batches are stored and fetched as they were sent. With a codec, the leader also compresses batches that arrive uncompressed, native ones included.",
        feature: Some(version::PACKED_BATCHES),
        initial: Some("producer"),
        kafka: Some("compression.type"),
        spared_by_alter_configs: true,
    }
    MIN_CLEANABLE_DIRTY_RATIO, min_cleanable_dirty_ratio: f64 {
        kind: Kind::Ratio,
        default: "0.5",
        meaning: "Compaction starts when this share of a partition's bytes has not been compacted yet.",
        feature: Some(version::COMPACTION_SETTINGS),
        kafka: Some("min.cleanable.dirty.ratio"),
    }
    PARTITIONER, partitioner: Partitioning {
        kind: Kind::Choice(Partitioning::VALUES),
        default: "auto_xxh3",
        meaning: "The hash by which Imprint's clients place keys. When one first needs it, auto becomes the hash that placed the stored keys, or else murmur2; auto_xxh3 prefers xxh3. Another hash moves the keys.",
        feature: Some(version::TOPIC_PARTITIONER),
        initial: Some("auto"),
    }
    PROTECTED, protected: bool {
        kind: Kind::Boolean,
        default: "false",
        meaning: "Whether deleting the topic, trims, fewer replicas and changes of settings that could delete records are refused. Retention and compaction go on. Only a change that names nothing else clears it.",
        feature: Some(version::TOPIC_PROTECTION),
        kafka: Some("imprint.protected"),
        spared_by_alter_configs: true,
    }
    RETENTION_IN_KAFKA_BYTES, retention_in_kafka_bytes: bool {
        kind: Kind::Boolean,
        default: "false",
        meaning: "Whether retention_bytes counts batches as Kafka stores them, which keeps more small batches. Mirrors of Kafka start with true. Each new leader reads the partition once to count.",
        feature: Some(version::MIRROR_SAFEGUARDS),
    }
    TIERED, tiered: bool {
        kind: Kind::Boolean,
        default: "false",
        meaning: "Whether closed segments are uploaded to the cluster's bucket. What was uploaded stays readable when this is turned off. Not with the policy compact.",
        feature: Some(version::TIERING),
        kafka: Some("remote.storage.enable"),
        spared_by_alter_configs: true,
    }
    TIMESTAMP_TYPE, timestamp_type: TimestampType {
        kind: Kind::Choice(TimestampType::VALUES),
        default: "create_time",
        meaning: "Whether Kafka consumers see the producer's time or the server's, for records from Kafka producers.",
        feature: Some(version::KAFKA),
        kafka: Some("message.timestamp.type"),
        kafka_values: &[("create_time", "CreateTime"), ("log_append_time", "LogAppendTime")],
    }
    TRANSACTIONS, transactions: bool {
        kind: Kind::Boolean,
        default: "false",
        meaning: "Whether producers may write transactions, which older native clients cannot read. Topics created by the command line, the console or through Kafka start with true.",
        feature: Some(version::TRANSACTIONS),
        kafka_initial: Some("true"),
    }
}

impl TopicSettings {
    /// Whether compaction may remove messages of this topic.
    pub fn is_compacted(&self) -> bool {
        self.compaction && self.cleanup_policy.compacts()
    }
}

choices!(CleanupPolicy {
    Delete = "delete",
    Compact = "compact",
    CompactAndDelete = "compact,delete",
    None = "none",
});

impl CleanupPolicy {
    pub fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::CompactAndDelete)
    }

    pub fn compacts(self) -> bool {
        matches!(self, Self::Compact | Self::CompactAndDelete)
    }
}

choices!(Compression {
    Uncompressed = "uncompressed",
    Producer = "producer",
    Gzip = "gzip",
    Snappy = "snappy",
    Lz4 = "lz4",
    Zstd = "zstd",
});

impl Compression {
    /// The codec for batches that arrive uncompressed.
    pub fn codec(self) -> Option<Codec> {
        match self {
            Self::Uncompressed | Self::Producer => None,
            Self::Gzip => Some(Codec::Gzip),
            Self::Snappy => Some(Codec::Snappy),
            Self::Lz4 => Some(Codec::Lz4),
            Self::Zstd => Some(Codec::Zstd),
        }
    }
}

choices!(Partitioning {
    AutoXxh3 = "auto_xxh3",
    Auto = "auto",
    Murmur2 = "murmur2",
    Crc32 = "crc32",
    Xxh3 = "xxh3",
    Fnv1a = "fnv1a",
});

choices!(TimestampType {
    CreateTime = "create_time",
    LogAppendTime = "log_append_time",
});
