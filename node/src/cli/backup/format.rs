//! The objects of a backup, as `docs/backup.md` describes them.
//!
//! Every object is written once, and its name holds its digest. So a listing tells what an interrupted run has stored, and runs
//! cannot overwrite each other's work.

use super::{erasures, queue_features::QueueFeatures, recheck::Checked};
use bytes::Bytes;
use imprint_mirror::signed_offset;
use imprint_node_base::version::{KEPT_JOBS, KEY_ORDER};
use imprint_proto::batch::{StampedBatch, split_batches};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// A backup has the lowest format that can hold it, so that older releases restore what they can and refuse the rest.
pub const PLAIN_FORMAT: u32 = 1;
/// Adds packed batches, generations and share groups.
const PACKED_FORMAT: u32 = 2;
/// Adds the schema registry.
const SCHEMAS_FORMAT: u32 = 3;
/// Adds negative offsets and the empty group id.
const KAFKA_OFFSETS_FORMAT: u32 = 4;
/// Adds queues with key order.
const KEY_ORDER_FORMAT: u32 = 5;
/// Adds the messages that queues keep.
const KEPT_FORMAT: u32 = 6;
/// Adds the record of erased keys.
const ERASURES_FORMAT: u32 = 7;
pub const DATA: &str = "data";
pub const MANIFESTS: &str = "manifests";
/// Has the manifests of backups that lack something. Older releases do not look there.
pub const INCOMPLETE: &str = "incomplete";
const ENDING: &str = ".batches";
const PACKED_ENDING: &str = ".packed.batches";

/// Why stored bytes cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error("the digest is {found:016x} instead of {expected:016x}")]
    Digest { found: u64, expected: u64 },
    #[error(transparent)]
    Batch(#[from] imprint_proto::batch::BatchError),
    #[error(transparent)]
    Packed(#[from] imprint_proto::batch::PackedError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("the file's content does not match its name")]
    Name,
    #[error(
        "the backup has format {0}, and this release reads formats {PLAIN_FORMAT} to {ERASURES_FORMAT}"
    )]
    Format(u32),
    #[error("the chunks of partition id {0} do not cover its offsets")]
    Gap(u64),
}

fn check_digest(bytes: &[u8], expected: u64) -> Result<(), Damage> {
    match xxh3_64(bytes) {
        found if found == expected => Ok(()),
        found => Err(Damage::Digest { found, expected }),
    }
}

/// One backup.
#[derive(Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    pub cluster_id: String,
    pub next_partition_id: u64,
    pub next_producer_id: u64,
    /// `None` if the cluster's release did not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requires_logins: Option<bool>,
    pub users_base64: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub group_configs_base64: String,
    /// See [`super::schemas`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub schemas_base64: String,
    pub topics: Vec<Topic>,
    /// What could not be read, each with the reason. A partition that was not copied is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
    #[serde(default, skip_serializing_if = "erasures::Saved::is_empty")]
    pub erasures: erasures::Saved,
    #[serde(default, skip_serializing_if = "Checked::is_empty")]
    pub checked: Checked,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Topic {
    pub name: String,
    pub topic_id: u64,
    pub replication: u32,
    pub settings: BTreeMap<String, String>,
    /// By consumer group.
    pub groups: BTreeMap<String, Vec<GroupOffset>>,
    pub partitions: Vec<Partition>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct GroupOffset {
    pub partition: u32,
    pub next_offset: u64,
    pub metadata: String,
    /// A share group's delivery state.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub queue_base64: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Partition {
    pub partition_id: u64,
    pub start_offset: u64,
    /// The commit point at the first checkpoint: see [`super::transactions`].
    pub decided_offset: u64,
    pub end_offset: u64,
    /// The server time of its last compaction; 0 if there was none, or the release that made the backup did not tell.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub compacted_us: u64,
    /// Batches below this offset came from a topic restore, so their producer ids may be another cluster's.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub restored_offset: u64,
    /// In order and without gaps. The first may begin before the start offset.
    pub chunks: Vec<Chunk>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Partition {
    /// Leaves out the batches from `end` on. If none is left after the start offset, the log is empty there.
    pub fn cut_at(&mut self, end: u64) {
        let start = self.start_offset;
        self.end_offset = end.max(start);
        self.chunks.retain(|chunk| chunk.from < end && start < end);
    }

    /// The partition without messages, at its end offset.
    pub fn emptied(&self) -> Self {
        Self {
            start_offset: self.end_offset,
            chunks: Vec::new(),
            ..self.clone()
        }
    }

    /// Where its restored log begins, before it is trimmed to the start offset.
    pub fn first_offset(&self) -> u64 {
        self.chunks
            .first()
            .map_or(self.end_offset, |first| first.from)
    }

    pub fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes).sum()
    }

    /// Whether the messages of a chunk had been trimmed, or compacted since it was copied.
    pub fn has_outlived(&self, chunk: &Chunk) -> bool {
        let before = self.chunks.partition_point(|own| own.to <= chunk.from);
        let mut own = self.chunks[before..]
            .iter()
            .take_while(|own| own.from < chunk.to);
        chunk.to <= self.first_offset() || own.any(|own| own.generation > chunk.generation)
    }

    fn is_covered(&self) -> bool {
        let mut chunks = self.chunks.iter();
        let end = chunks.try_fold(self.first_offset(), |at, chunk| {
            (chunk.from == at).then_some(chunk.to)
        });
        end == Some(self.end_offset)
            && (self.first_offset()..=self.end_offset).contains(&self.start_offset)
    }
}

impl Manifest {
    /// Each partition with its topic and index.
    pub fn partitions(&self) -> impl Iterator<Item = (&Topic, u32, &Partition)> {
        self.topics.iter().flat_map(|topic| {
            (0..)
                .zip(&topic.partitions)
                .map(move |(index, partition)| (topic, index, partition))
        })
    }

    pub fn bytes(&self) -> u64 {
        self.partitions().map(|(.., one)| one.bytes()).sum()
    }

    /// Messages and transaction markers.
    pub fn offsets(&self) -> u64 {
        self.partitions()
            .map(|(.., one)| one.end_offset - one.start_offset)
            .sum()
    }

    pub fn chunks(&self) -> impl Iterator<Item = Chunk> {
        self.partitions()
            .flat_map(|(.., partition)| partition.chunks.iter().copied())
    }

    /// Leaves out all other topics. False if there is no such topic.
    pub fn keep_only(&mut self, name: &str) -> bool {
        self.topics.retain(|topic| topic.name == name);
        self.topics.truncate(1);
        !self.topics.is_empty()
    }

    pub fn has_packed_batches(&self) -> bool {
        self.chunks().any(|chunk| chunk.packed)
    }

    /// Also sets the format.
    pub fn encode(&mut self, time: Timestamp) -> Result<(BackupId, Bytes), Damage> {
        self.check()?;
        let mut offsets = self
            .topics
            .iter()
            .flat_map(|topic| topic.groups.values().flatten());
        let needs_format_2 = self.chunks().any(|c| c.packed || c.generation > 0)
            || offsets.any(|one| !one.queue_base64.is_empty());
        let mut groups = self.topics.iter().flat_map(|topic| &topic.groups);
        let is_signed =
            |one: &GroupOffset| signed_offset::is_encoded(one.next_offset, &one.metadata);
        let needs_format_4 =
            groups.any(|(name, offsets)| name.is_empty() || offsets.iter().any(is_signed));
        let features = QueueFeatures::of(self);
        self.format = match needs_format_2 {
            _ if !self.erasures.is_empty() => ERASURES_FORMAT,
            _ if features.includes(KEPT_JOBS) => KEPT_FORMAT,
            _ if features.includes(KEY_ORDER) => KEY_ORDER_FORMAT,
            _ if needs_format_4 => KAFKA_OFFSETS_FORMAT,
            _ if !self.schemas_base64.is_empty() => SCHEMAS_FORMAT,
            true => PACKED_FORMAT,
            false => PLAIN_FORMAT,
        };
        let bytes = serde_json::to_vec_pretty(self)?;
        let digest = xxh3_64(&bytes);
        let is_complete = self.lacks.is_empty();
        Ok((
            BackupId {
                time,
                digest,
                is_complete,
            },
            bytes.into(),
        ))
    }

    pub fn decode(id: BackupId, bytes: &[u8]) -> Result<Self, Damage> {
        #[derive(Deserialize)]
        struct AnyFormat {
            format: u32,
        }
        check_digest(bytes, id.digest)?;
        let AnyFormat { format } = serde_json::from_slice(bytes)?;
        if !(PLAIN_FORMAT..=ERASURES_FORMAT).contains(&format) {
            return Err(Damage::Format(format));
        }
        let manifest: Self = serde_json::from_slice(bytes)?;
        manifest.check().map(|()| manifest)
    }

    fn check(&self) -> Result<(), Damage> {
        match self.partitions().find(|(.., one)| !one.is_covered()) {
            Some((.., partition)) => Err(Damage::Gap(partition.partition_id)),
            None => Ok(()),
        }
    }
}

/// The name of a manifest. Later backups have greater ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupId {
    pub time: Timestamp,
    digest: u64,
    pub is_complete: bool,
}

impl BackupId {
    pub fn path(self) -> String {
        let dir = if self.is_complete {
            MANIFESTS
        } else {
            INCOMPLETE
        };
        format!("{dir}/{self}.json")
    }

    pub fn from_path(path: &str) -> Option<Self> {
        let (dir, name) = path.split_once('/')?;
        let (time, digest) = name.strip_suffix(".json")?.split_once('-')?;
        let id = Self {
            time: time.parse().ok()?,
            digest: u64::from_str_radix(digest, 16).ok()?,
            is_complete: dir == MANIFESTS,
        };
        (id.path() == path).then_some(id)
    }
}

impl std::fmt::Display for BackupId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let time = format!("{:.6}", self.time).replace(['-', ':'], "");
        write!(f, "{time}-{:016x}", self.digest)
    }
}

/// Consecutive batches of one partition, exactly as they are stored in its segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Chunk {
    pub partition_id: u64,
    pub from: u64,
    /// Exclusive.
    pub to: u64,
    pub bytes: u64,
    /// The checksum of the batch before it, or 0 if that is unknown. Chunks that link up are from the same history of the log.
    pub previous: u64,
    /// The checksum of its last batch.
    pub last: u64,
    pub digest: u64,
    /// The highest generation of the files that it was read from; 0 if compaction wrote none of them.
    pub generation: u64,
    /// It has a packed batch. Its name says so, which keeps a release of format 1 from reusing it.
    pub packed: bool,
}

impl Chunk {
    pub fn path(&self) -> String {
        let generation = match self.generation {
            0 => String::new(),
            generation => format!("-{generation}"),
        };
        format!(
            "{DATA}/{}/{:020}-{}-{}-{:016x}-{:016x}-{:016x}{generation}{}",
            self.partition_id,
            self.from,
            self.to,
            self.bytes,
            self.previous,
            self.last,
            self.digest,
            if self.packed { PACKED_ENDING } else { ENDING }
        )
    }

    pub fn from_path(path: &str) -> Option<Self> {
        let mut fields = path.split(['/', '-', '.']).skip(1);
        let mut next = |radix| u64::from_str_radix(fields.next()?, radix).ok();
        let chunk = Self {
            partition_id: next(10)?,
            from: next(10)?,
            to: next(10)?,
            bytes: next(10)?,
            previous: next(16)?,
            last: next(16)?,
            digest: next(16)?,
            generation: next(10).unwrap_or(0),
            packed: path.ends_with(PACKED_ENDING),
        };
        (chunk.from < chunk.to && chunk.path() == path).then_some(chunk)
    }

    /// Checks the digest, every checksum, and the order of offsets and times.
    pub fn decode(&self, bytes: Bytes) -> Result<Vec<StampedBatch>, Damage> {
        check_digest(&bytes, self.digest)?;
        let (mut batches, mut offset, mut time) = (Vec::new(), self.from, 0);
        let mut packed = false;
        for batch in split_batches(bytes) {
            let batch = StampedBatch::verify(batch?, self.partition_id)?;
            batch.verify_chain(offset, time)?;
            packed |= batch.packed()?.is_some();
            (offset, time) = (batch.next_offset(), batch.base_timestamp());
            batches.push(batch);
        }
        match (offset, packed) == (self.to, self.packed) {
            true => Ok(batches),
            false => Err(Damage::Name),
        }
    }
}

impl From<Chunk> for String {
    fn from(chunk: Chunk) -> Self {
        chunk.path()
    }
}

impl TryFrom<String> for Chunk {
    type Error = &'static str;

    fn try_from(path: String) -> Result<Self, Self::Error> {
        Self::from_path(&path).ok_or("not the path of a chunk")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_format_is_named_whatever_its_fields() {
        let bytes = br#"{"format": 8}"#;
        let id = BackupId {
            time: Timestamp::UNIX_EPOCH,
            digest: xxh3_64(bytes),
            is_complete: true,
        };
        assert_eq!(BackupId::from_path(&id.path()), Some(id));
        assert!(matches!(
            Manifest::decode(id, bytes),
            Err(Damage::Format(8))
        ));
        assert!(matches!(
            Manifest::decode(id, b"{}"),
            Err(Damage::Digest { .. })
        ));
    }

    #[test]
    fn chunks_must_cover_a_partition_without_gaps() {
        let covers = |ranges: &[(u64, u64)]| {
            let chunks = ranges.iter().map(|&(from, to)| Chunk {
                from,
                to,
                ..Chunk::default()
            });
            Partition {
                start_offset: 3,
                end_offset: 9,
                chunks: chunks.collect(),
                ..Partition::default()
            }
            .is_covered()
        };
        assert!(covers(&[(2, 5), (5, 9)]));
        assert!(
            !covers(&[(2, 5), (6, 9)]) && !covers(&[(4, 9)]) && !covers(&[(3, 8)]) && !covers(&[])
        );
    }
}
