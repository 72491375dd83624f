//! The records of the controller's state, as encoded in snapshots and responses.

use bytes::Bytes;
use imprint_proto::envelope;
use std::collections::BTreeMap;

/// The internal topic that holds the groups' state. No client can make one of that name.
pub const GROUPS_TOPIC: &str = "@groups";

/// Where a log's segments end. A function of the log, so that all replicas cut alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RollSettings {
    /// A batch that would take a segment past this opens a new one.
    pub segment_bytes: u64,
    /// A batch stamped this many microseconds after its segment's first opens a new one.
    pub segment_span_us: Option<u64>,
}

envelope! {
    /// A node as it registered itself.
    #[derive(Debug, Clone, PartialEq)]
    pub struct NodeRecord: version 0, compat 0 {
        node_id: u64,
        /// Identity of its volume: another one may not use the node id.
        storage_id: [u8; 16],
        /// Advertised internal RPC address.
        peer_address: String,
        /// Advertised client address by listener name.
        listeners: BTreeMap<String, String>,
        /// Version of its binary, for people.
        version: String,
    }
}

envelope! {
    /// A topic with its partitions, in the order of their index.
    #[derive(Debug, Clone, PartialEq)]
    pub struct TopicRecord: version 1, compat 0 {
        name: String,
        topic_id: u64,
        /// Replicas of each partition.
        replication: u32,
        /// As they were given, canonical text.
        settings: BTreeMap<String, String>,
        partitions: Vec<PartitionRecord>,
        /// Chosen by the node that took the call, so that its second try finds its first one.
        token: [u8; 16],
        /// Where segments ended when the topic was made, so what its logs begin with; later changes
        /// stand in the logs. `None`: made before this was kept, and its settings never changed.
        #[since(1)]
        first_roll: Option<RollRecord> = None,
    }
}

envelope! {
    /// Where segments end.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct RollRecord: version 0, compat 0 {
        /// 0: each node's own default, for topics from before it was written out.
        segment_bytes: u64,
        segment_span_us: Option<u64>,
    }
}

envelope! {
    /// A partition; its id is that of its Raft group and stands in each batch header.
    #[derive(Debug, Clone, PartialEq)]
    pub struct PartitionRecord: version 0, compat 0 {
        partition_id: u64,
        /// The first one is the preferred leader.
        replicas: Vec<ReplicaRecord>,
    }
}

envelope! {
    /// A member of a partition's group and where it lives.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReplicaRecord: version 0, compat 0 {
        replica_id: u64,
        node_id: u64,
    }
}

envelope! {
    /// A node whose volume was lost and may be, or was, replaced.
    #[derive(Debug, Clone, Copy, PartialEq)]
    pub struct RenewalRecord: version 0, compat 0 {
        node_id: u64,
        /// The new volume; `None`: it is waited for.
        storage_id: Option<[u8; 16]>,
        /// Groups below this may have had a replica on the lost volume.
        lost_below: u64,
    }
}

envelope! {
    /// Which volumes nodes have had: what the formation record doesn't say.
    #[derive(Debug, Clone, PartialEq)]
    pub struct VolumesRecord: version 0, compat 0 {
        /// Counts changes.
        revision: u64,
        renewals: Vec<RenewalRecord>,
        /// Volumes that may never speak for a node again.
        retired: Vec<[u8; 16]>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct VersionsRecord: version 0, compat 0 {
        active: u32,
        /// Names of the features that are active.
        on: Vec<String>,
    }
}

envelope! {
    /// The identities of idempotent producers that were given out.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ProducersRecord: version 0, compat 0 {
        next_id: u64,
        names: Vec<NamedProducerRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct NamedProducerRecord: version 0, compat 0 {
        name: String,
        producer_id: u64,
        epoch: u16,
        asked_us: u64,
    }
}

envelope! {
    /// The whole state.
    #[derive(Debug, Clone, PartialEq)]
    pub struct StateRecord: version 3, compat 0 {
        next_topic_id: u64,
        next_partition_id: u64,
        next_replica_id: u64,
        nodes: Vec<NodeRecord>,
        topics: Vec<TopicRecord>,
        /// `None`: no volume was ever replaced. An old reader refuses new volumes as it always did; it never meets one,
        /// since the command that begins a replacement needs a later logical version.
        #[since(1)]
        volumes: Option<VolumesRecord> = None,
        /// `None`: the first version, which is all that an old reader knows; it never meets another one, since it refuses to
        /// start where one was prepared.
        #[since(1)]
        versions: Option<VersionsRecord> = None,
        /// `None`: none was ever asked for, as with an old reader, which can't be asked.
        #[since(2)]
        producers: Option<ProducersRecord> = None,
        /// Encoded sections by name. Empty: all have their defaults, as they do before logical version 3.
        #[since(3)]
        sections: BTreeMap<String, Bytes> = BTreeMap::new(),
    }
}

/// True of names of topics that the cluster keeps for itself: clients neither make, change nor write them. No client's topic
/// can have such a name.
pub fn is_internal(topic: &str) -> bool {
    topic.starts_with('@')
}

impl TopicRecord {
    /// Whether the cluster keeps this topic for itself, judged by its name ([`is_internal`]).
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name)
    }

    /// What the topic's logs begin with. `default_segment_bytes` is for topics that don't say.
    pub fn first_roll(&self, default_segment_bytes: u64) -> RollSettings {
        let first = self
            .first_roll
            .unwrap_or_else(|| roll_record(&self.settings));
        RollSettings {
            segment_bytes: match first.segment_bytes {
                0 => default_segment_bytes,
                bytes => bytes,
            },
            segment_span_us: first.segment_span_us,
        }
    }
}

/// What settings say about where segments end.
pub(super) fn roll_record(settings: &BTreeMap<String, String>) -> RollRecord {
    let roll = super::settings::roll(settings);
    RollRecord {
        segment_bytes: roll.map_or(0, |roll| roll.segment_bytes),
        segment_span_us: roll.and_then(|roll| roll.segment_span_us),
    }
}

impl PartitionRecord {
    /// The replica that lives on that node.
    pub fn replica_on(&self, node: u64) -> Option<&ReplicaRecord> {
        self.replicas.iter().find(|replica| replica.node_id == node)
    }
}
