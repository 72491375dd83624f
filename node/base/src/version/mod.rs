//! The cluster's logical version and the features that it enables.
//!
//! The logical version is a number in the controller's state. A binary supports [`EARLIEST`] to [`LATEST`]. Anything
//! that an older binary could not read (a command, a record, a field that changes a meaning) is written only once its
//! feature is active. So binaries whose ranges overlap can share a cluster, and a rollback is possible until the
//! version advances.
//!
//! An upgrade is decided by `controller::version_step` and driven by `tasks::version`:
//!
//! 1. Every member is registered, alive, and reports in its pings that it supports the next version. The controller's
//!    leader then requests, in its own pings, the newest version that all support.
//! 2. Every node persists it ([`mark`]) before any data of that version can arrive, and reports that. From then on an
//!    older binary refuses to start there.
//! 3. When all have, one replicated command for each version up to that one activates it and its features.
//!
//! A new cluster takes the same steps from [`FIRST`], and its nodes are ready only after the last.
//!
//! A node that joins with an empty directory persists the active version before it receives any log entry.
//!
//! A node that lost its volume during an upgrade would block the version that lets it rejoin. So once an operator
//! requests the replacement, the version advances without it. A node with a lower `cluster.max_version` blocks the
//! upgrade for all.
//!
//! Supported versions are never part of the replicated state, since different binaries would then diverge. This module
//! knows no topics.

pub mod mark;

use imprint_proto::ids::NodeId;
use imprint_raft::datadir::version_mark::Mark;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::Notify;

/// The oldest version that this binary can run.
pub const EARLIEST: u32 = 1;

/// The newest version that this binary can run: the one of the newest feature.
pub const LATEST: u32 = newest(FEATURES);

/// The version of clusters that never said one.
pub const FIRST: u32 = imprint_raft::datadir::version_mark::FIRST;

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

/// A lost volume may be replaced by an empty one.
pub const VOLUME_REPLACEMENT: &str = "volume-replacement";
/// Batches travel between nodes compressed.
pub const REPLICATION_COMPRESSION: &str = "replication-compression";

/// Consumer groups, whose state is in logs of their own.
pub const CONSUMER_GROUPS: &str = "consumer-groups";
/// Producers whose batches are stored once, however often they are sent.
pub const IDEMPOTENT_PRODUCERS: &str = "idempotent-producers";
/// A roll entry closes the active segment, so that it can be deleted.
pub const SEGMENT_EXPIRY: &str = "segment-expiry";
/// Small batches are durable in the write-ahead log before their segments are synced.
pub const SHARED_SYNCS: &str = "shared-syncs";
/// Transactional batches, markers and the `@transactions` topic.
pub const TRANSACTIONS: &str = "transactions";
/// The Kafka listeners serve, and headers may be as long as a batch.
pub const KAFKA: &str = "kafka";
/// Placement by racks and liveness, added partitions and drains.
pub const PLACEMENT: &str = "placement";
/// Members are added and removed, and replicas move.
pub const MEMBERSHIP: &str = "membership";
/// Users, tokens and ACLs in the controller.
pub const ACCESS_CONTROL: &str = "access-control";
/// Kafka's ACL bindings, passwords for one SCRAM mechanism, and quotas without a user, in the controller.
pub const KAFKA_ACCESS: &str = "kafka-access";
/// The controller keeps a base for the Kafka leader epochs of each partition.
pub const EPOCH_BASES: &str = "epoch-bases";
/// The controller's restore commands, and Raft logs that begin above offset 0.
pub const RESTORE: &str = "restore";
/// One topic can be restored into a cluster that is in use, and a log can forget its producers.
pub const TOPIC_RESTORE: &str = "topic-restore";
/// Users may be granted the right `backup`.
pub const BACKUP_RIGHT: &str = "backup-right";
/// Sealed segments have an index of record times beside them.
pub const RECORD_TIME_INDEX: &str = "record-time-index";
/// Larger limits on producers, transactional ids and consumer groups, each set by an entry in the log that it applies to.
pub const CAPACITY: &str = "capacity";
/// One frame may stand for a span of offsets, and hold their records compressed.
pub const PACKED_BATCHES: &str = "packed-batches";
/// Topics, brokers and consumer groups store the configs that Kafka clients set.
pub const KAFKA_CONFIGS: &str = "kafka-configs";
/// Invalid values of the topic configs that version 3 ignored are refused. On from the start in a new cluster.
pub const STRICT_KAFKA_CONFIGS: &str = "strict-kafka-configs";
/// Consumer groups may use the protocol of KIP-848.
pub const CONSUMER_PROTOCOL: &str = "consumer-protocol";
/// Topics store their tombstone retention, compaction lags and dirty ratio, whether or not [`COMPACTION`] is on.
pub const COMPACTION_SETTINGS: &str = "compaction-settings";
/// Topics may have the setting `compaction`, and their partitions history files. On from the start in a new cluster.
pub const COMPACTION: &str = "compaction";
/// The controller has a bucket, topics have the settings for it, and rows of history name objects.
pub const TIERING: &str = "tiering";
/// New partitions may be assigned to nodes by hand, and an operator's choice of leader is kept.
pub const KAFKA_ADMIN: &str = "kafka-admin";
/// Groups may be share groups (KIP-932), and partitions have delivery state for them.
pub const SHARE_GROUPS: &str = "share-groups";
/// The controller accepts topics of more than 1,000 partitions.
pub const WIDE_TOPICS: &str = "wide-topics";
/// Every node adds a partition to a transaction at its first write, so Kafka clients are told to rely on that.
pub const TRANSACTION_VERSION_2: &str = "transaction-version-2";
/// A queue records its topic's first partition count and its dropped messages. Its configs name its topics, and who directed its dead letters.
pub const QUEUE_SAFEGUARDS: &str = "queue-safeguards";
/// A group coordinator tells its successors for how long members have been silent.
pub const SESSION_HANDOVER: &str = "session-handover";
/// A partition's leader searches by record time for other nodes.
pub const RECORD_TIME_SEEK: &str = "record-time-seek";
/// A cluster claims its objects in the bucket, and can move to a copy of them. URLs may name Azure, Google Cloud and profiles.
pub const BUCKET_CUSTODY: &str = "bucket-custody";
/// Links copy topics and group offsets from another cluster.
pub const MIRRORING: &str = "mirroring";
pub const SCHEMA_REGISTRY: &str = "schema-registry";
/// Topics may have the setting `compress_history`, and history files may be compressed.
pub const COMPRESSED_HISTORY: &str = "compressed-history";
/// Coordinators keep empty groups and negative offsets, and apply commands by Kafka's rules where earlier versions differ.
pub const KAFKA_PARITY: &str = "kafka-parity";
/// Copied groups and queues follow resets and deletions at the source, and a link can start at a time.
pub const MIRROR_SAFEGUARDS: &str = "mirror-safeguards";
/// A link from Imprint can follow schemas, users, rights and queue settings.
pub const STANDBY: &str = "standby";
/// Every node tells schemas apart as Confluent's clients do.
pub const SCHEMA_IDENTITY: &str = "schema-identity";
/// Queues have a backoff and a delay, limit only their unfinished messages, and count trimmed ones.
pub const QUEUE_DELAYS: &str = "queue-delays";
/// The controller remembers the replication factors that a forced recovery takes from topics.
pub const FORMER_REPLICATION: &str = "former-replication";
/// A change of history is appended to the copies of the manifest.
pub const MANIFEST_CHANGES: &str = "manifest-changes";
/// A link lists its source's groups, can follow one again, and lets retention go on while its checkpoint waits.
pub const SOURCE_GROUPS: &str = "source-groups";
/// A queue's pauses can be ended early, and also follow the redeliveries of a worker that leaves.
pub const QUEUE_RETRIES: &str = "queue-retries";
/// A queue can deliver the messages of each key in order.
pub const KEY_ORDER: &str = "key-order";
/// The topic setting `protected`.
pub const TOPIC_PROTECTION: &str = "topic-protection";
/// Frames of the write-ahead log may be compressed.
pub const WAL_COMPRESSION: &str = "wal-compression";
/// A queue keeps its exhausted messages unless told to drop them, and gives native workers a backoff by default.
pub const KEPT_JOBS: &str = "kept-jobs";
/// Deleting a consumer group also drops its offsets in open transactions.
pub const FINAL_GROUP_DELETION: &str = "final-group-deletion";
/// A topic names the hash that places its keys.
pub const TOPIC_PARTITIONER: &str = "topic-partitioner";
/// The controller records which topics took the default replication factor, and those grow with the cluster.
pub const DEFAULT_REPLICATION: &str = "default-replication";
/// The controller refuses a `min.insync.replicas` above a majority, and fewer replicas for a protected topic.
pub const TOPIC_SAFEGUARDS: &str = "topic-safeguards";
/// A link follows what its data needs, keeps the names that it would copy, and remembers which groups were moved.
pub const LINK_DEFAULTS: &str = "link-defaults";
/// A manifest records its highest expired tombstone, and a consumer group the partitions that its topics had at first.
pub const READER_SAFEGUARDS: &str = "reader-safeguards";
/// The controller remembers the names of deleted users.
pub const DELETED_USERS: &str = "deleted-users";
/// The controller holds the settings that must be equal on all nodes.
pub const CLUSTER_SETTINGS: &str = "cluster-settings";
/// A user's old password can stay valid for a while.
pub const PASSWORD_ROTATION: &str = "password-rotation";
/// A state machine skips ids after a cut of its log, and a gap can abort the transactions that are open across it.
pub const FENCED_CUTS: &str = "fenced-cuts";

/// Every feature, in the order that they came. A version that was released takes no further one.
pub const FEATURES: &[Feature] = &[
    Feature {
        name: VOLUME_REPLACEMENT,
        since: 2,
        always: true,
        about: "a node that lost its volume may come back on an empty one",
    },
    Feature {
        name: REPLICATION_COMPRESSION,
        since: 2,
        always: false,
        about: "batches are compressed for replication, where that makes them smaller",
    },
    Feature {
        name: CONSUMER_GROUPS,
        since: 2,
        always: true,
        about: "consumer groups: partition assignment and committed offsets",
    },
    Feature {
        name: IDEMPOTENT_PRODUCERS,
        since: 2,
        always: true,
        about: "a batch that names its producer is stored once, however often it is sent",
    },
    Feature {
        name: SEGMENT_EXPIRY,
        since: 3,
        always: true,
        about: "a partition's last segment file is deleted when all its messages have expired",
    },
    Feature {
        name: SHARED_SYNCS,
        since: 3,
        always: true,
        about: "small batches of different partitions share syncs through a write-ahead log",
    },
    Feature {
        name: KAFKA,
        since: 3,
        always: true,
        about: "the Kafka protocol, and keys and headers of any length",
    },
    Feature {
        name: PLACEMENT,
        since: 3,
        always: true,
        about: "topics can gain partitions, placement follows racks, and nodes can be drained",
    },
    Feature {
        name: MEMBERSHIP,
        since: 3,
        always: true,
        about: "nodes can be added and removed, and replicas moved",
    },
    Feature {
        name: TRANSACTIONS,
        since: 3,
        always: true,
        about: "atomic writes to several partitions, together with consumer offsets",
    },
    Feature {
        name: ACCESS_CONTROL,
        since: 3,
        always: true,
        about: "users, tokens, rights and quotas",
    },
    Feature {
        name: RESTORE,
        since: 3,
        always: true,
        about: "an empty cluster can be filled from a backup",
    },
    Feature {
        name: EPOCH_BASES,
        since: 4,
        always: true,
        about: "Kafka leader epochs keep rising when a topic is re-created",
    },
    Feature {
        name: TOPIC_RESTORE,
        since: 4,
        always: true,
        about: "one topic can be restored from a backup into a cluster that is in use",
    },
    Feature {
        name: BACKUP_RIGHT,
        since: 4,
        always: true,
        about: "a user can be allowed to take backups and nothing else",
    },
    Feature {
        name: KAFKA_ADMIN,
        since: 4,
        always: true,
        about: "Kafka's tools can assign new partitions to nodes and choose preferred leaders",
    },
    Feature {
        name: KAFKA_ACCESS,
        since: 4,
        always: true,
        about: "Kafka's ACLs, SCRAM credentials and default quotas",
    },
    Feature {
        name: CAPACITY,
        since: 4,
        always: true,
        about: "larger, configurable limits on producers, transactional ids and consumer groups",
    },
    Feature {
        name: PACKED_BATCHES,
        since: 4,
        always: true,
        about: "a compressed batch is replicated, stored and fetched compressed",
    },
    Feature {
        name: RECORD_TIME_INDEX,
        since: 4,
        always: true,
        about: "a search by record time uses an index on disk",
    },
    Feature {
        name: KAFKA_CONFIGS,
        since: 4,
        always: true,
        about: "Kafka's configs of topics, brokers and consumer groups read back as they were set",
    },
    Feature {
        name: STRICT_KAFKA_CONFIGS,
        since: 4,
        always: false,
        about: "invalid values are refused also in the topic configs that version 3 ignored",
    },
    Feature {
        name: CONSUMER_PROTOCOL,
        since: 4,
        always: true,
        about: "Kafka's consumer group protocol, in which the coordinator assigns",
    },
    Feature {
        name: SHARE_GROUPS,
        since: 4,
        always: true,
        about: "share groups: work queues with an acknowledgement per message",
    },
    Feature {
        name: WIDE_TOPICS,
        since: 4,
        always: true,
        about: "a topic can have 5,000 partitions instead of 1,000",
    },
    Feature {
        name: TIERING,
        since: 4,
        always: true,
        about: "topics can keep their older segments in a bucket",
    },
    Feature {
        name: COMPACTION_SETTINGS,
        since: 4,
        always: true,
        about: "topics store their tombstone retention, compaction lags and dirty ratio",
    },
    Feature {
        name: COMPACTION,
        since: 4,
        always: false,
        about: "topics can be compacted; older backup tools and the oldest native consumers cannot read those",
    },
    Feature {
        name: TRANSACTION_VERSION_2,
        since: 5,
        always: true,
        about: "Kafka's transaction version 2: a new epoch with each transaction",
    },
    Feature {
        name: QUEUE_SAFEGUARDS,
        since: 5,
        always: true,
        about: "queues read added partitions from their start, count dropped messages, and check the rights behind dead letters",
    },
    Feature {
        name: SESSION_HANDOVER,
        since: 5,
        always: true,
        about: "a silent group member expires even if its coordinator keeps changing",
    },
    Feature {
        name: RECORD_TIME_SEEK,
        since: 5,
        always: true,
        about: "groups and queues can be reset by the records' own timestamps",
    },
    Feature {
        name: BUCKET_CUSTODY,
        since: 5,
        always: true,
        about: "a copy of a cluster cannot delete its original's objects, and the bucket can change",
    },
    Feature {
        name: MIRRORING,
        since: 5,
        always: true,
        about: "links copy topics from another cluster with the same offsets",
    },
    Feature {
        name: SCHEMA_REGISTRY,
        since: 5,
        always: true,
        about: "the schema registry",
    },
    Feature {
        name: COMPRESSED_HISTORY,
        since: 5,
        always: true,
        about: "closed segments may be stored in compressed blocks",
    },
    Feature {
        name: KAFKA_PARITY,
        since: 6,
        always: true,
        about: "empty groups, negative offsets and the details of groups and transactions are as in Kafka",
    },
    Feature {
        name: MIRROR_SAFEGUARDS,
        since: 6,
        always: true,
        about: "copied groups follow resets and deletions, and a link can start at a time",
    },
    Feature {
        name: STANDBY,
        since: 6,
        always: true,
        about: "links can follow schemas, users, rights and queue settings",
    },
    Feature {
        name: SCHEMA_IDENTITY,
        since: 6,
        always: true,
        about: "schemas are told apart as Confluent's clients do",
    },
    Feature {
        name: QUEUE_DELAYS,
        since: 6,
        always: true,
        about: "queues have a backoff and a delay, deliver past a long job, and count trimmed messages",
    },
    Feature {
        name: FORMER_REPLICATION,
        since: 7,
        always: true,
        about: "topics can get their replication factors back after a forced recovery",
    },
    Feature {
        name: MANIFEST_CHANGES,
        since: 7,
        always: true,
        about: "a change of history writes only the change, not the whole manifest",
    },
    Feature {
        name: SOURCE_GROUPS,
        since: 7,
        always: true,
        about: "links name the groups that they no longer follow, and one topic does not stop the retention of the others",
    },
    Feature {
        name: QUEUE_RETRIES,
        since: 7,
        always: true,
        about: "a queue's backoff holds for workers that keep crashing, and waiting messages can be retried at once",
    },
    Feature {
        name: KEY_ORDER,
        since: 7,
        always: true,
        about: "a queue can deliver each key's messages in order",
    },
    Feature {
        name: TOPIC_PROTECTION,
        since: 7,
        always: true,
        about: "a topic can refuse deletions, trims and changes of settings that would delete records",
    },
    Feature {
        name: WAL_COMPRESSION,
        since: 8,
        always: true,
        about: "the write-ahead log is compressed, so small batches take less of a volume's rate",
    },
    Feature {
        name: KEPT_JOBS,
        since: 9,
        always: true,
        about: "a queue keeps the messages that reach the delivery limit, and has a backoff by default",
    },
    Feature {
        name: FINAL_GROUP_DELETION,
        since: 9,
        always: true,
        about: "an open transaction cannot bring back a deleted consumer group's offsets",
    },
    Feature {
        name: TOPIC_PARTITIONER,
        since: 9,
        always: true,
        about: "a topic has one partitioner, which Imprint's clients follow",
    },
    Feature {
        name: DEFAULT_REPLICATION,
        since: 9,
        always: true,
        about: "topics with the default replication factor gain replicas as the cluster grows",
    },
    Feature {
        name: TOPIC_SAFEGUARDS,
        since: 9,
        always: true,
        about: "min.insync.replicas above a majority is refused, and a protected topic keeps its replicas",
    },
    Feature {
        name: LINK_DEFAULTS,
        since: 9,
        always: true,
        about: "links follow what their data needs unless told not to, and can exclude topics",
    },
    Feature {
        name: READER_SAFEGUARDS,
        since: 9,
        always: true,
        about: "a consumer learns of tombstones that expired unread, and of partitions added since its group began",
    },
    Feature {
        name: DELETED_USERS,
        since: 9,
        always: true,
        about: "a deleted user's name is used again only with consent, since their client certificates would work again",
    },
    Feature {
        name: CLUSTER_SETTINGS,
        since: 9,
        always: true,
        about: "logins, limits and defaults are settings of the cluster, which a command can change",
    },
    Feature {
        name: PASSWORD_ROTATION,
        since: 9,
        always: true,
        about: "an old password can stay valid for a while beside the new one",
    },
    Feature {
        name: FENCED_CUTS,
        since: 9,
        always: true,
        about: "giving up damage reuses no id, and leaves no transaction without an outcome",
    },
];

const fn newest(features: &[Feature]) -> u32 {
    let (mut at, mut newest) = (0, FIRST);
    while at < features.len() {
        if features[at].since > newest {
            newest = features[at].since;
        }
        at += 1;
    }
    newest
}

/// The feature of that name.
pub fn feature(name: &str) -> Option<&'static Feature> {
    FEATURES.iter().find(|feature| feature.name == name)
}

/// What a node says of itself with each ping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeVersions {
    pub earliest: u32,
    /// The newest version that it runs: its binary's, or less if it is configured so.
    pub latest: u32,
    /// The version that its disk is marked with.
    pub noted: u32,
}

impl Default for NodeVersions {
    /// A node that says nothing of versions.
    fn default() -> Self {
        Self {
            earliest: FIRST,
            latest: FIRST,
            noted: FIRST,
        }
    }
}

/// What this node and the others can run, and what is active as far as this node knows. Bounded by the nodes that this one
/// exchanges pings with.
#[derive(Debug)]
pub struct VersionBoard {
    own: Mutex<NodeVersions>,
    active: AtomicU32,
    /// What this node, as the controller's leader, wants noted; [`FIRST`] is nothing.
    wanted: AtomicU32,
    peers: Mutex<BTreeMap<NodeId, (NodeVersions, u32)>>,
    /// Nodes whose volumes an operator wants replaced, as far as this process was asked.
    given_up: Mutex<BTreeSet<NodeId>>,
    /// One write of the mark at a time.
    pub(crate) noting: tokio::sync::Mutex<()>,
    /// This node has noted a version, or another reports a change.
    pub news: Notify,
}

impl VersionBoard {
    /// A board of a node with that mark on its disk, which runs versions up to `latest`.
    pub fn new(mark: Mark, latest: u32) -> Self {
        Self {
            own: Mutex::new(NodeVersions {
                earliest: EARLIEST,
                latest,
                noted: mark.noted,
            }),
            active: AtomicU32::new(mark.active),
            wanted: AtomicU32::new(FIRST),
            peers: Mutex::default(),
            given_up: Mutex::default(),
            noting: tokio::sync::Mutex::const_new(()),
            news: Notify::new(),
        }
    }

    pub fn own(&self) -> NodeVersions {
        *self.own.lock()
    }

    /// The active version, as this node has noted it.
    pub fn active(&self) -> u32 {
        self.active.load(Ordering::Acquire)
    }

    pub fn noted(&self, mark: Mark) {
        self.own.lock().noted = mark.noted;
        self.active.store(mark.active, Ordering::Release);
        self.news.notify_one();
    }

    /// What this node wants the others to note, as the controller's leader.
    pub fn wanted(&self) -> u32 {
        self.wanted.load(Ordering::Acquire)
    }

    pub fn want(&self, version: u32) {
        self.wanted.store(version, Ordering::Release);
    }

    /// What another node says of itself, and what it wants noted if it leads the controller.
    pub fn heard(&self, node: NodeId, versions: NodeVersions, wanted: u32) {
        self.given_up.lock().remove(&node);
        let said = (versions, wanted);
        if self.peers.lock().insert(node, said) != Some(said) {
            self.news.notify_one();
        }
    }

    /// Nothing waits for that node until it is heard again. Only for registered nodes, so it is bounded by them.
    pub fn give_up(&self, node: NodeId) {
        if self.given_up.lock().insert(node) {
            self.news.notify_one();
        }
    }

    pub fn is_given_up(&self, node: NodeId) -> bool {
        self.given_up.lock().contains(&node)
    }

    /// What a node wanted noted when it last said so.
    pub fn wanted_by(&self, own_id: NodeId, node: NodeId) -> u32 {
        match node == own_id {
            true => self.wanted(),
            false => self
                .peers
                .lock()
                .get(&node)
                .map_or(FIRST, |(_, wanted)| *wanted),
        }
    }

    /// What is known of a node, where `own_id` is this one.
    pub fn of(&self, own_id: NodeId, node: NodeId) -> Option<NodeVersions> {
        match node == own_id {
            true => Some(self.own()),
            false => self.peers.lock().get(&node).map(|(versions, _)| *versions),
        }
    }

    /// Why a peer whose binary runs these versions can't be in the cluster now.
    pub fn check_range(&self, node: NodeId, earliest: u32, latest: u32) -> Result<(), String> {
        let active = self.active();
        if (earliest..=latest).contains(&active) {
            return Ok(());
        }
        Err(format!(
            "the cluster runs logical version {active}, node {node} runs {earliest} to {latest}: start it with a binary that \
             runs {active}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!([2, 3, 4, 5, 6, 7, 8].map(count), [4, 8, 16, 8, 5, 6, 1]);
    }

    #[test]
    fn a_peer_has_to_run_the_active_version() {
        let mark = Mark {
            active: 2,
            noted: 2,
        };
        let board = VersionBoard::new(mark, 3);
        assert_eq!(board.check_range(NodeId(2), 1, 2), Ok(()));
        assert_eq!(board.check_range(NodeId(2), 2, 9), Ok(()));
        for (earliest, latest) in [(1, 1), (3, 4)] {
            let refused = board.check_range(NodeId(2), earliest, latest);
            let reason = refused.expect_err("it doesn't run 2");
            assert!(
                reason.contains("version 2") && reason.contains("node 2"),
                "{reason}"
            );
        }
    }

    #[test]
    fn a_node_that_has_returned_is_waited_for_again() {
        let (board, node) = (VersionBoard::new(Mark::default(), LATEST), NodeId(2));
        board.give_up(node);
        board.heard(NodeId(3), NodeVersions::default(), FIRST);
        assert!(board.is_given_up(node));
        board.heard(node, NodeVersions::default(), FIRST);
        assert!(!board.is_given_up(node));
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
