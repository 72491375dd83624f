//! The interface to the cluster that a mirror copies.

use crate::fetched::Fetched;
use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::v1;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

/// How a halt's reason begins if the source's topic is another one now. A stored halt has only its text, so this never changes.
pub const RECREATED: &str = "the topic was deleted and created again at the source";

/// Why a call to a source failed. The message may contain the source's own text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SourceError(pub String);

/// Why a partition has no batches for an offset.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Unavailable(#[from] SourceError),
    #[error("the log starts at offset {start}")]
    Trimmed { start: u64 },
    #[error("the log ends before that offset")]
    Shorter,
}

/// Selects topics by name.
pub type Wanted<'a> = &'a (dyn Fn(&str) -> bool + Sync);

/// Another cluster.
#[async_trait]
pub trait Source: Send + Sync {
    /// The state of the wanted topics at some time after the call began.
    async fn survey(&self, wanted: Wanted<'_>) -> Result<Survey, SourceError>;
    /// Those of these topics that the link's user may not describe. The source does not tell whether they exist.
    async fn hidden(&self, topics: &[&str]) -> Result<BTreeSet<String>, SourceError>;
    /// Where the leaders' logs of these topics end, as far as they tell in time. Empty for a source that acknowledges only what it
    /// shows, as Imprint does.
    async fn log_ends(&self, _topics: &[&str], _within: Duration) -> LogEnds {
        LogEnds::new()
    }
    fn reader(&self, partition: SourcePartition) -> Box<dyn Reader>;
    async fn groups(&self, query: GroupQuery<'_>) -> Result<Vec<SourceGroup>, SourceError>;
    /// By partition, the first offset of that time or later; at least the high watermark if there is none.
    async fn offsets_at(&self, topic: &str, time_ms: u64) -> Result<Vec<u64>, SourceError>;
    /// Names the oldest open transactions of some partitions, and adds the others there, as far as the source tells them.
    async fn name_transactions(&self, open: &mut Vec<OpenTransaction>);
    /// The bytes of one replica of each topic, as far as the source tells them.
    async fn sizes(&self, wanted: Wanted<'_>) -> BTreeMap<String, u64>;
    async fn access(&self) -> Result<Access, SourceError>;
    /// Names the settings that give access besides [`Source::access`], or says that they can't be read.
    async fn access_notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// The client of an Imprint source, for what only a standby reads.
    fn imprint(&self) -> Option<&imprint_client::Client> {
        None
    }
}

/// Reads one partition as a `read_committed` consumer does.
#[async_trait]
pub trait Reader: Send + Sync {
    /// Batches from the one that holds `offset`, or none. Safe to cancel.
    async fn read(&mut self, offset: u64, pace: Pace) -> Result<Fetched, ReadError>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Wait about a second for new records.
    Tail,
    /// Answer at once.
    Backlog,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcePartition {
    pub cluster_id: String,
    pub topic: String,
    /// As in [`SourceTopic`].
    pub topic_id: String,
    pub index: u32,
}

impl SourcePartition {
    /// Fails unless these are the ids that the partition had when its mirror was created.
    ///
    /// # Errors
    /// Says which id differs.
    pub fn check_ids(&self, cluster_id: &str, topic_id: &str) -> Result<(), SourceError> {
        let (known, has_ids) = (
            &self.topic_id,
            !self.topic_id.is_empty() && !topic_id.is_empty(),
        );
        Err(SourceError(if cluster_id != self.cluster_id {
            format!(
                "the source is cluster {cluster_id:?} now, not {:?}",
                self.cluster_id
            )
        } else if has_ids && topic_id != known {
            format!("{RECREATED}: its id is {topic_id}, not {known}")
        } else {
            return Ok(());
        }))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub cluster_id: String,
    /// The wanted topics that the link's user can see.
    pub topics: BTreeMap<String, SourceTopic>,
    pub missing_rights: Vec<String>,
    /// How many topics of any name the link's user cannot see, if the source tells that.
    pub hidden_count: Option<usize>,
    /// The topics of [`Survey::add_hidden`].
    pub hidden: BTreeSet<String>,
    /// As in [`v1::Checkpoint`]. Empty for Kafka.
    pub group_configs: Bytes,
    /// The groups whose configs the link's user may not read.
    pub withheld_group_configs: BTreeSet<String>,
}

impl Survey {
    /// Adds a known topic that the link's user may no longer describe. Like one without leaders, it has no offsets.
    pub fn add_hidden(&mut self, name: &str, partitions: usize) {
        let unknown = SourceTopic {
            id: String::new(),
            logs: vec![None; partitions],
            epoch: 0,
            configs: None,
        };
        self.topics.insert(name.to_owned(), unknown);
        self.hidden.insert(name.to_owned());
        self.lacks("Describe", name);
    }

    pub(crate) fn lacks(&mut self, right: &str, topic: &str) {
        self.missing_rights
            .push(format!("{right} on topic {topic:?}"));
    }
}

#[derive(Clone, Debug)]
pub struct SourceTopic {
    /// Empty if the source has no topic ids.
    pub id: String,
    /// By partition, from the log start offset to the high watermark; `None` where no leader answered.
    pub logs: Vec<Option<Range<u64>>>,
    /// The highest leader epoch that a Kafka client can have seen.
    pub epoch: u32,
    /// `None` if the configs can't be read.
    pub configs: Option<Configs>,
}

/// By topic and partition; `None` or missing where no leader told it.
pub type LogEnds = BTreeMap<String, Vec<Option<LogEnd>>>;

/// The end of a leader's log, which may lie above the high watermark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    pub offset: u64,
    pub replicas: usize,
    pub in_sync: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Configs {
    /// Each effective value, and whether it is a topic-level override.
    Kafka(BTreeMap<String, (String, bool)>),
    Imprint(BTreeMap<String, String>),
}

/// A transaction's part in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub topic: String,
    pub partition: u32,
    pub first_offset: u64,
    /// The quoted transactional id, or else the producer id; empty if neither is known.
    pub name: String,
}

#[derive(Clone, Copy)]
pub struct GroupQuery<'a> {
    /// One group instead of all.
    pub only: Option<&'a str>,
    pub topics: Wanted<'a>,
    /// Groups that are reported even if the source lists none of that name: with a problem, unless that proves them gone.
    pub expected: &'a BTreeSet<String>,
    /// Report members, and offsets that an open transaction may change.
    pub is_final: bool,
}

#[derive(Clone, Debug, Default)]
pub struct SourceGroup {
    pub name: String,
    /// The committed offsets in the wanted topics.
    pub offsets: Vec<GroupOffset>,
    /// These are the start offsets of a Kafka share group.
    pub is_share: bool,
    /// Why the group's offsets are unknown, or not final.
    pub problem: Option<String>,
    pub has_members: bool,
    /// The topics that the group's members are known to read.
    pub assigned: BTreeSet<String>,
    /// Further assignments, in the classic consumer protocol's encoding.
    pub assignments: Vec<Bytes>,
}

impl SourceGroup {
    pub(crate) fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    pub topic: String,
    pub partition: u32,
    /// With `metadata`, as [`crate::signed_offset`] encodes them.
    pub next_offset: u64,
    pub metadata: String,
    /// As in [`v1::BackupOffset`].
    pub queue: Bytes,
}

#[derive(Clone, Debug)]
pub enum Access {
    Bindings(Vec<v1::Binding>),
    /// As in [`v1::Checkpoint`].
    Users(Bytes),
}
