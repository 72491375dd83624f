//! The invariants, and the model that replies, replicas and disks are compared with.

pub mod audit;
pub mod compacted_reads;
pub mod content;
pub mod crossed;
pub mod custody;
mod disks;
mod errors;
pub mod expiry;
pub mod groups;
pub mod lives;
mod log;
pub mod manifests;
mod messages;
pub mod objects;
mod placement;
mod producers;
pub mod published;
pub mod queue;
pub mod quorums;
pub mod records;
pub mod replicas;
pub mod settings;
pub mod transactions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::world::Host;

pub(crate) use disks::{StateRecords, StoredBatch};
pub use log::{HeaderHarm, Log, Partition};
pub(crate) use messages::LABEL_HEADER;
pub use messages::MessageId;

/// `docs/internals/simulator.md` states each in full.
#[derive(Debug, Clone, Copy)]
pub enum Invariant {
    AcknowledgedIsStored,
    NoPhantom,
    NoDuplicate,
    ProducerOrder,
    OneValuePerOffset,
    DenseOffsets,
    CommittedOnly,
    RealTime,
    Sessions,
    Convergence,
    RaftSafety,
    DurableVotes,
    ConsumerGroups,
    Integrity,
    Bounds,
    Liveness,
    Atomicity,
    OnlyObsoleteRemoved,
    Tables,
    Manifests,
    ReplicatedHistory,
    HistorySettles,
    KafkaErrors,
    QueueDeliveries,
    QueueLocks,
    QueueOutcomes,
    QueueTiming,
    QueueProgress,
    QueueTrims,
    KeyOrder,
    BlockedUsesNothing,
    Availability,
    QuorumServes,
    Custody,
    MirrorRecords,
    MirrorKeeps,
    MirrorHistory,
    MirrorTable,
    MirrorReadOnly,
    MirrorPromotion,
    MirrorGroups,
    MirrorWrites,
    SchemaIds,
    SchemaVersions,
    RetriableErrors,
    MirrorPromise,
    RecordedOffsets,
    ClosedReplicas,
    OnlyExpiredDeleted,
    ExpiredGo,
    StateAdvances,
    IntactIsReadable,
    NoRecordSkipped,
    OnlyAnnounced,
    FreshIds,
    Erased,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::AcknowledgedIsStored => "I1 (acknowledged is stored)",
            Self::NoPhantom => "I2 (no phantom)",
            Self::NoDuplicate => "I3 (no duplicate)",
            Self::ProducerOrder => "I4 (producer order)",
            Self::OneValuePerOffset => "I5 (one value per offset)",
            Self::DenseOffsets => "I6 (dense offsets)",
            Self::CommittedOnly => "I7 (committed only)",
            Self::RealTime => "I8 (real time)",
            Self::Sessions => "I9 (sessions)",
            Self::Convergence => "I10 (convergence)",
            Self::RaftSafety => "I11 (Raft safety)",
            Self::DurableVotes => "I12 (durable votes)",
            Self::ConsumerGroups => "I13 (consumer groups)",
            Self::Integrity => "I14 (integrity)",
            Self::Bounds => "I15 (bounds)",
            Self::Liveness => "I15 (liveness)",
            Self::Atomicity => "I16 (transactions)",
            Self::OnlyObsoleteRemoved => "I17 (only obsolete records are removed)",
            Self::Tables => "I18 (tables)",
            Self::Manifests => "I19 (manifests)",
            Self::ReplicatedHistory => "I20 (replicated history)",
            Self::HistorySettles => "I21 (history settles)",
            Self::KafkaErrors => "I22 (Kafka errors)",
            Self::QueueDeliveries => "I23 (queue deliveries)",
            Self::QueueLocks => "I24 (queue locks)",
            Self::QueueOutcomes => "I25 (queue outcomes)",
            Self::QueueTiming => "I40 (nothing is delivered early)",
            Self::QueueProgress => "I41 (due messages are delivered)",
            Self::QueueTrims => "I42 (trimmed jobs are counted)",
            Self::KeyOrder => "I46 (key order)",
            Self::BlockedUsesNothing => "I47 (a blocked message uses no delivery)",
            Self::Availability => "I26 (availability)",
            Self::QuorumServes => "I43 (whatever has a quorum serves)",
            Self::Custody => "I27 (custody of the bucket)",
            Self::MirrorRecords => "I28 (a mirror has its source's records)",
            Self::MirrorKeeps => "I29 (a mirror loses nothing)",
            Self::MirrorHistory => "I30 (one history)",
            Self::MirrorTable => "I31 (equal or suspect)",
            Self::MirrorReadOnly => "I32 (one writer)",
            Self::MirrorPromotion => "I33 (promotion on equal ends)",
            Self::MirrorGroups => "I34 (moved groups)",
            Self::MirrorWrites => "I35 (writes after a promotion)",
            Self::SchemaIds => "I36 (one schema for each id)",
            Self::SchemaVersions => "I37 (versions stay and are compatible)",
            Self::RetriableErrors => "I38 (retriable errors)",
            Self::MirrorPromise => "I39 (a move loses nothing)",
            Self::RecordedOffsets => "I44 (synced offsets are recorded)",
            Self::ClosedReplicas => "I45 (nothing writes for a closed replica)",
            Self::OnlyExpiredDeleted => "I48 (only what has expired is deleted)",
            Self::ExpiredGo => "I49 (expired records go)",
            Self::StateAdvances => "I50 (no published state goes back)",
            Self::IntactIsReadable => "I51 (an intact batch is readable)",
            Self::NoRecordSkipped => "I52 (no group skips a record)",
            Self::OnlyAnnounced => "I53 (a give-up costs only what it announced)",
            Self::FreshIds => "I54 (no id is used again)",
            Self::Erased => "I55 (an erasure removes its values, and no others)",
        })
    }
}

#[derive(Default)]
pub struct Model {
    /// By partition id.
    pub logs: BTreeMap<u64, Log>,
    /// Of the compacted and the tiered partitions, by id.
    pub histories: BTreeMap<u64, manifests::History>,
    pub objects: objects::Objects,
    pub transactions: transactions::Ledger,
    pub crossed: crossed::Ledger,
    pub group: groups::KafkaGroup,
    pub queue: queue::Queue,
    pub errors: errors::Errors,
    pub expiry: expiry::Expiry,
    pub quorums: quorums::Quorums,
    pub index_copies: crate::faults::indexes::Copies,
    pub(crate) hits: crate::faults::batches::Hits,
    /// The machines that an operator has seen as members, and those whose removal was requested.
    pub admitted: BTreeSet<Host>,
    pub asked_to_leave: BTreeSet<Host>,
    /// The nodes that ever registered, and those of them that are gone, as of this offset of the controller.
    registered: BTreeSet<Host>,
    removed: BTreeSet<Host>,
    controller_commit: u64,
    /// The Raft groups of deleted topics.
    deleted: BTreeSet<u64>,
    /// Those of all other topics.
    existing: BTreeSet<u64>,
}

impl Model {
    /// Whether transactions share a compacted topic with the other clients.
    pub fn has_compacted_transactions(&self) -> bool {
        let mut raft_groups = self.transactions.raft_groups.iter();
        raft_groups.any(|id| self.logs.contains_key(id))
    }

    pub fn partitions(&self) -> Vec<Partition> {
        self.partitions_with(|_| true)
    }

    pub fn tiered_partitions(&self) -> Vec<Partition> {
        self.partitions_with(|log| log.is_tiered)
    }

    pub fn partitions_with(&self, is_wanted: impl Fn(&Log) -> bool) -> Vec<Partition> {
        let logs = self.logs.values().filter(|log| is_wanted(log));
        logs.map(|log| log.partition.clone()).collect()
    }

    pub fn log(&mut self, partition: &Partition) -> &mut Log {
        self.logs
            .get_mut(&partition.id)
            .expect("the plan's topics are never deleted")
    }

    pub fn log_named(&mut self, topic: &str, index: u32) -> &mut Log {
        let named = |log: &&mut Log| log.partition.topic == topic && log.partition.index == index;
        self.logs
            .values_mut()
            .find(named)
            .expect("clients use only the plan's topics")
    }
}
