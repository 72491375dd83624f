//! The table of features.

/// The newest version that this binary can run: the one of the newest feature.
pub const LATEST: u32 = FEATURES[FEATURES.len() - 1].since;

/// Something that not every binary knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    /// Its name, by which it travels.
    pub name: &'static str,
    /// The version that brings it.
    pub since: u32,
    /// Whether it is there with the version, or has to be switched on.
    pub always: bool,
    /// For people.
    pub about: &'static str,
}

/// A row is `CONSTANT = name, logical version, always | switched, text for people;`.
macro_rules! features {
    (@always) => { true };
    (@switched) => { false };
    ($($(#[$doc:meta])* $constant:ident = $name:literal, $since:literal, $kind:ident, $about:literal;)*) => {
        $($(#[$doc])* pub const $constant: &str = $name;)*

        /// Every feature, in the order that they came. A version that was released takes no further one.
        pub const FEATURES: &[Feature] = &[
            $(Feature { name: $name, since: $since, always: features!(@$kind), about: $about },)*
        ];
    };
}

features! {
    /// A lost volume may be replaced by an empty one.
    VOLUME_REPLACEMENT = "volume-replacement", 2, always, "a node that lost its volume may come back on an empty one";
    /// Batches travel between nodes compressed.
    REPLICATION_COMPRESSION = "replication-compression", 2, switched, "batches are compressed for replication, where that makes them smaller";
    /// Consumer groups, whose state is in logs of their own.
    CONSUMER_GROUPS = "consumer-groups", 2, always, "consumer groups: partition assignment and committed offsets";
    /// Producers whose batches are stored once, however often they are sent.
    IDEMPOTENT_PRODUCERS = "idempotent-producers", 2, always, "a batch that names its producer is stored once, however often it is sent";
    /// A roll entry closes the active segment, so that it can be deleted.
    SEGMENT_EXPIRY = "segment-expiry", 3, always, "a partition's last segment file is deleted when all its messages have expired";
    /// Small batches are durable in the write-ahead log before their segments are synced.
    SHARED_SYNCS = "shared-syncs", 3, always, "small batches of different partitions share syncs through a write-ahead log";
    /// The Kafka listeners serve, and headers may be as long as a batch.
    KAFKA = "kafka", 3, always, "the Kafka protocol, and keys and headers of any length";
    /// Placement by racks and liveness, added partitions and drains.
    PLACEMENT = "placement", 3, always, "topics can gain partitions, placement follows racks, and nodes can be drained";
    /// Members are added and removed, and replicas move.
    MEMBERSHIP = "membership", 3, always, "nodes can be added and removed, and replicas moved";
    /// Transactional batches, markers and the `@transactions` topic.
    TRANSACTIONS = "transactions", 3, always, "atomic writes to several partitions, together with consumer offsets";
    /// Users, tokens and ACLs in the controller.
    ACCESS_CONTROL = "access-control", 3, always, "users, tokens, rights and quotas";
    /// The controller's restore commands, and Raft logs that begin above offset 0.
    RESTORE = "restore", 3, always, "an empty cluster can be filled from a backup";
    /// The controller keeps a base for the Kafka leader epochs of each partition.
    EPOCH_BASES = "epoch-bases", 4, always, "Kafka leader epochs keep rising when a topic is re-created";
    /// One topic can be restored into a cluster that is in use, and a log can forget its producers.
    TOPIC_RESTORE = "topic-restore", 4, always, "one topic can be restored from a backup into a cluster that is in use";
    /// Users may be granted the right `backup`.
    BACKUP_RIGHT = "backup-right", 4, always, "a user can be allowed to take backups and nothing else";
    /// New partitions may be assigned to nodes by hand, and an operator's choice of leader is kept.
    KAFKA_ADMIN = "kafka-admin", 4, always, "Kafka's tools can assign new partitions to nodes and choose preferred leaders";
    /// Kafka's ACL bindings, passwords for one SCRAM mechanism, and quotas without a user, in the controller.
    KAFKA_ACCESS = "kafka-access", 4, always, "Kafka's ACLs, SCRAM credentials and default quotas";
    /// Larger limits on producers, transactional ids and consumer groups, each set by an entry in the log that it applies to.
    CAPACITY = "capacity", 4, always, "larger, configurable limits on producers, transactional ids and consumer groups";
    /// One frame may stand for a span of offsets, and hold their records compressed.
    PACKED_BATCHES = "packed-batches", 4, always, "a compressed batch is replicated, stored and fetched compressed";
    /// Sealed segments have an index of record times beside them.
    RECORD_TIME_INDEX = "record-time-index", 4, always, "a search by record time uses an index on disk";
    /// Topics, brokers and consumer groups store the configs that Kafka clients set.
    KAFKA_CONFIGS = "kafka-configs", 4, always, "Kafka's configs of topics, brokers and consumer groups read back as they were set";
    /// Invalid values of the topic configs that version 3 ignored are refused. On from the start in a new cluster.
    STRICT_KAFKA_CONFIGS = "strict-kafka-configs", 4, switched, "invalid values are refused also in the topic configs that version 3 ignored";
    /// Consumer groups may use the protocol of KIP-848.
    CONSUMER_PROTOCOL = "consumer-protocol", 4, always, "Kafka's consumer group protocol, in which the coordinator assigns";
    /// Groups may be share groups (KIP-932), and partitions have delivery state for them.
    SHARE_GROUPS = "share-groups", 4, always, "share groups: work queues with an acknowledgement per message";
    /// The controller accepts topics of more than 1,000 partitions.
    WIDE_TOPICS = "wide-topics", 4, always, "a topic can have 5,000 partitions instead of 1,000";
    /// The controller has a bucket, topics have the settings for it, and rows of history name objects.
    TIERING = "tiering", 4, always, "topics can keep their older segments in a bucket";
    /// Topics store their tombstone retention, compaction lags and dirty ratio, whether or not [`COMPACTION`] is on.
    COMPACTION_SETTINGS = "compaction-settings", 4, always, "topics store their tombstone retention, compaction lags and dirty ratio";
    /// Topics may have the setting `compaction`, and their partitions history files. On from the start in a new cluster.
    COMPACTION = "compaction", 4, switched, "topics can be compacted; older backup tools and the oldest native consumers cannot read those";
    /// Every node adds a partition to a transaction at its first write, so Kafka clients are told to rely on that.
    TRANSACTION_VERSION_2 = "transaction-version-2", 5, always, "Kafka's transaction version 2: a new epoch with each transaction";
    /// A queue records its topic's first partition count and its dropped messages. Its configs name its topics, and who directed its dead letters.
    QUEUE_SAFEGUARDS = "queue-safeguards", 5, always, "queues read added partitions from their start, count dropped messages, and check the rights behind dead letters";
    /// A group coordinator tells its successors for how long members have been silent.
    SESSION_HANDOVER = "session-handover", 5, always, "a silent group member expires even if its coordinator keeps changing";
    /// A partition's leader searches by record time for other nodes.
    RECORD_TIME_SEEK = "record-time-seek", 5, always, "groups and queues can be reset by the records' own timestamps";
    /// A cluster claims its objects in the bucket, and can move to a copy of them. URLs may name Azure, Google Cloud and profiles.
    BUCKET_CUSTODY = "bucket-custody", 5, always, "a copy of a cluster cannot delete its original's objects, and the bucket can change";
    /// Links copy topics and group offsets from another cluster.
    MIRRORING = "mirroring", 5, always, "links copy topics from another cluster with the same offsets";
    SCHEMA_REGISTRY = "schema-registry", 5, always, "the schema registry";
    /// Topics may have the setting `compress_history`, and history files may be compressed.
    COMPRESSED_HISTORY = "compressed-history", 5, always, "closed segments may be stored in compressed blocks";
    /// Coordinators keep empty groups and negative offsets, and apply commands by Kafka's rules where earlier versions differ.
    KAFKA_PARITY = "kafka-parity", 6, always, "empty groups, negative offsets and the details of groups and transactions are as in Kafka";
    /// Copied groups and queues follow resets and deletions at the source, and a link can start at a time.
    MIRROR_SAFEGUARDS = "mirror-safeguards", 6, always, "copied groups follow resets and deletions, and a link can start at a time";
    /// A link from Imprint can follow schemas, users, rights and queue settings.
    STANDBY = "standby", 6, always, "links can follow schemas, users, rights and queue settings";
    /// Every node tells schemas apart as Confluent's clients do.
    SCHEMA_IDENTITY = "schema-identity", 6, always, "schemas are told apart as Confluent's clients do";
    /// Queues have a backoff and a delay, limit only their unfinished messages, and count trimmed ones.
    QUEUE_DELAYS = "queue-delays", 6, always, "queues have a backoff and a delay, deliver past a long job, and count trimmed messages";
    /// The controller remembers the replication factors that a forced recovery takes from topics.
    FORMER_REPLICATION = "former-replication", 7, always, "topics can get their replication factors back after a forced recovery";
    /// A change of history is appended to the copies of the manifest.
    MANIFEST_CHANGES = "manifest-changes", 7, always, "a change of history writes only the change, not the whole manifest";
    /// A link lists its source's groups, can follow one again, and lets retention go on while its checkpoint waits.
    SOURCE_GROUPS = "source-groups", 7, always, "links name the groups that they no longer follow, and one topic does not stop the retention of the others";
    /// A queue's pauses can be ended early, and also follow the redeliveries of a worker that leaves.
    QUEUE_RETRIES = "queue-retries", 7, always, "a queue's backoff holds for workers that keep crashing, and waiting messages can be retried at once";
    /// A queue can deliver the messages of each key in order.
    KEY_ORDER = "key-order", 7, always, "a queue can deliver each key's messages in order";
    /// The topic setting `protected`.
    TOPIC_PROTECTION = "topic-protection", 7, always, "a topic can refuse deletions, trims and changes of settings that would delete records";
    /// Frames of the write-ahead log may be compressed.
    WAL_COMPRESSION = "wal-compression", 8, always, "the write-ahead log is compressed, so small batches take less of a volume's rate";
    /// A queue keeps its exhausted messages unless told to drop them, and gives native workers a backoff by default.
    KEPT_JOBS = "kept-jobs", 9, always, "a queue keeps the messages that reach the delivery limit, and has a backoff by default";
    /// Deleting a consumer group also drops its offsets in open transactions.
    FINAL_GROUP_DELETION = "final-group-deletion", 9, always, "an open transaction cannot bring back a deleted consumer group's offsets";
    /// A topic names the hash that places its keys.
    TOPIC_PARTITIONER = "topic-partitioner", 9, always, "a topic has one partitioner, which Imprint's clients follow";
    /// The controller records which topics took the default replication factor, and those grow with the cluster.
    DEFAULT_REPLICATION = "default-replication", 9, always, "topics with the default replication factor gain replicas as the cluster grows";
    /// The controller refuses a `min.insync.replicas` above a majority, and fewer replicas for a protected topic.
    TOPIC_SAFEGUARDS = "topic-safeguards", 9, always, "min.insync.replicas above a majority is refused, and a protected topic keeps its replicas";
    /// A link follows what its data needs, keeps the names that it would copy, and remembers which groups were moved.
    LINK_DEFAULTS = "link-defaults", 9, always, "links follow what their data needs unless told not to, and can exclude topics";
    /// A manifest records its highest expired tombstone, and a consumer group the partitions that its topics had at first.
    READER_SAFEGUARDS = "reader-safeguards", 9, always, "a consumer learns of tombstones that expired unread, and of partitions added since its group began";
    /// The controller remembers the names of deleted users.
    DELETED_USERS = "deleted-users", 9, always, "a deleted user's name is used again only with consent, since their client certificates would work again";
    /// The controller holds the settings that must be equal on all nodes.
    CLUSTER_SETTINGS = "cluster-settings", 9, always, "logins, limits and defaults are settings of the cluster, which a command can change";
    /// The controller records erasures, and every node confirms them.
    KEY_ERASURE = "key-erasure", 9, always, "a key's values can be erased from a compacted topic, with proof from every node";
    /// The controller marks a topic before it deletes it as empty, and a write removes the mark.
    TOPIC_PRUNING = "topic-pruning", 9, always, "a file can remove a topic that is empty, without losing a write that races";
    /// A user's old password can stay valid for a while.
    PASSWORD_ROTATION = "password-rotation", 9, always, "an old password can stay valid for a while beside the new one";
    /// A state machine skips ids after a cut of its log, and a gap can abort the transactions that are open across it.
    FENCED_CUTS = "fenced-cuts", 9, always, "giving up damage reuses no id, and leaves no transaction without an outcome";
    /// The controller holds tenants, and applies their limits to topics.
    TENANTS = "tenants", 9, always, "the topics with a prefix can have limits and defaults";
    /// Checkpoints write `producers.recent`, which an earlier binary's repair would not remove.
    RECENT_PRODUCERS = "recent-producers", 9, always, "a start after a crash reads only the last moments of each partition";
    /// A judged command carries a digest of what its checks have read.
    JUDGED_COMMANDS = "judged-commands", 10, always, "two changes at the same time cannot together do what neither was allowed to";
    /// The controller keeps a digest of each erased key, by which leaders rewrite the files that have it.
    LASTING_ERASURE = "lasting-erasure", 10, always, "a key can be erased from any topic, and no restore or mirror brings it back";
    /// A queue keeps rejected messages, counts the kept ones that its log removes, and notes where the topics that it is given start.
    COUNTED_JOBS = "counted-jobs", 10, always, "a queue keeps rejected messages, and counts removed ones also if they were kept or no worker has begun";
    /// A topic's partitioner can be Sarama's.
    FNV_PARTITIONER = "fnv-partitioner", 10, always, "a topic's partitioner can be fnv1a";
    /// A group records the address of a native member.
    MEMBER_HOSTS = "member-hosts", 10, always, "a native consumer or worker is listed with its address";
}

/// The feature of that name.
pub fn feature(name: &str) -> Option<&'static Feature> {
    FEATURES.iter().find(|feature| feature.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::FIRST;

    #[test]
    fn features_are_named_once_and_come_with_a_version_that_is_there() {
        for (at, feature) in FEATURES.iter().enumerate() {
            assert!(feature.since > FIRST, "{}", feature.name);
            let later = &FEATURES[at + 1..];
            assert!(later.iter().all(|later| later.name != feature.name));
            assert!(later.iter().all(|later| later.since >= feature.since));
        }
        // Versions move by one, so none may be without a feature that tells what it is for.
        for version in FIRST + 1..=LATEST {
            assert!(FEATURES.iter().any(|feature| feature.since == version));
        }
    }

    #[test]
    fn a_released_version_gains_no_feature() {
        let count = |version| FEATURES.iter().filter(|one| one.since == version).count();
        assert_eq!(
            [2, 3, 4, 5, 6, 7, 8, 9].map(count),
            [4, 8, 16, 8, 5, 6, 1, 15]
        );
    }

    /// With UPDATE_DOCS set, the table is written instead of compared. Its last column is written by hand.
    #[test]
    fn the_documented_features_are_the_declared_ones() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/wire.md");
        let mut page = std::fs::read_to_string(path).expect("the page");
        let start = page.find("<!-- features -->").expect("a start");
        let end = page.find("<!-- /features -->").expect("an end");
        let mut table =
            String::from("<!-- features -->\n| version | feature | enables |\n|---:|---|---|\n");
        for feature in FEATURES {
            let name = format!("| `{}` |", feature.name);
            let row = page[start..end].lines().find(|row| row.contains(&name));
            let enables = row.and_then(|row| row.rsplit('|').nth(1)).unwrap_or(" ");
            table += &format!("| {} {name}{enables}|\n", feature.since);
        }
        if std::env::var_os("UPDATE_DOCS").is_some() {
            page.replace_range(start..end, &table);
            return std::fs::write(path, page).expect("written");
        }
        assert!(
            page[start..end] == table,
            "run this test once with UPDATE_DOCS=1"
        );
        assert!(!table.contains("| |"), "say what each feature enables");
    }
}
