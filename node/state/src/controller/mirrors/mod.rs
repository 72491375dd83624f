//! Links to other clusters, and the topics that mirror theirs. The submodules have the commands.
//!
//! A topic is a mirror from the command that creates it until the one that promotes it, so no node can know the topic without
//! knowing that it is read-only.

pub mod links;
pub mod offsets;
pub mod safeguards;
pub mod settings;
mod source;
#[cfg(test)]
mod tests;
pub mod topics;

use super::{ControllerState, TopicRecord, settings::Settings};
use crate::failure::{Failure, Subreason};
use imprint_proto::{envelope, v1};
use imprint_raft::planted::Bug;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

/// Limit per link. Beyond it, a deleted mirror's name may be forgotten, and the topic copied again.
const MAX_DELETED_NAMES: usize = 10_000;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct MirrorsRecord: version 0, compat 0 {
        links: BTreeMap<String, LinkRecord>,
        /// By topic name. A record stays until its topic is deleted.
        topics: BTreeMap<String, MirrorRecord>,
        /// The partition ids of the mirrors that are not promoted, for callers that do not know the topic.
        read_only: BTreeSet<u64>,
        /// The highest `first_producer_id` of any link so far. Nodes issue no lower id.
        first_producer_id: u64,
    }
}

envelope! {
    /// Exactly one of `kafka`, `imprint` and `file` is set.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct SourceRecord: version 0, compat 0 {
        kafka: String,
        imprint: String,
        file: String,
        allow_open: bool,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct LinkSpec: version 1, compat 0 {
        source: SourceRecord,
        cluster_id: String,
        topics: Vec<String>,
        follow_trims: Vec<String>,
        bytes_per_second: u64,
        replication: u32,
        tiered: bool,
        /// The first mirrors, unless compacted, begin at this record time. 0, as before logical version 6: at the source's start.
        #[since(1)]
        from_ms: u64 = 0,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct LinkRecord: version 2, compat 0 {
        spec: LinkSpec,
        /// The source may have issued any lower id. The link's markers use the id just below. Unique among links.
        first_producer_id: u64,
        /// Mirrors that were deleted here.
        deleted: BTreeSet<String>,
        /// When the offsets of the last stored checkpoint were read; 0 before the first.
        checkpoint_us: u64,
        /// The source's groups and queues by name. Empty before logical version 7.
        #[since(1)]
        groups: BTreeMap<String, offsets::SourceGroupRecord> = BTreeMap::new(),
        /// The topic ids of the mirrors that have held up the next checkpoint for a while. Empty before logical version 7.
        #[since(1)]
        awaited: BTreeSet<u64> = BTreeSet::new(),
        /// Patterns of the names that are left to this cluster's own topics. Empty before logical version 9.
        #[since(2)]
        excluded: Vec<String> = Vec::new(),
        /// A mirror was promoted without asking the source. False before logical version 9.
        #[since(2)]
        has_failed_over: bool = false,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct Halt: version 0, compat 0 {
        reason: String,
        /// The source's log has diverged, so the mirror cannot be resumed.
        is_final: bool,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct MirrorPartition: version 1, compat 0 {
        /// The source's log start offset as far as no copied position needs more, or the end of what the link has left out. Nothing from here on may be deleted.
        floor: u64,
        /// The end of the last offsets that were skipped. The log is trimmed to here.
        skipped_to: u64,
        /// The records below this offset equal the source's.
        verified: u64,
        /// The end of the log at the promotion.
        promoted_end: u64,
        /// The first offsets of the source's transactions that a promotion has waited for, until their outcome is accepted.
        #[since(1)]
        awaited: BTreeSet<u64> = BTreeSet::new(),
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct MirrorRecord: version 0, compat 0 {
        /// Empty once the link is deleted.
        link: String,
        topic_id: u64,
        source_id: String,
        /// As in the link's record.
        first_producer_id: u64,
        partitions: Vec<MirrorPartition>,
        /// No checkpoint has covered the mirror yet.
        is_copying: bool,
        /// A checkpoint may have left the mirror out since it was last covered, so offsets in other topics may be ahead of its records.
        is_left_out: bool,
        halt: Option<Halt>,
        /// The promotion attempt that has stopped the copying.
        sealed_by: Option<u64>,
        promoted_us: Option<u64>,
        is_suspect: bool,
        /// Counts the events that invalidate a verification.
        doubts: u64,
        /// The mirror has every record that the source had at this time.
        current_us: u64,
        /// The source's `delete.retention.ms`, if it compacts the topic or once did.
        tombstone_ms: Option<u64>,
        skipped_offsets: u64,
        /// The settings as the link has last set them. One that differs from the topic's was set here.
        copied: Settings,
        /// The source's values that wait to be accepted; empty: the default.
        pending: Settings,
        /// A digest of the source's settings at the last sync.
        settings_digest: u64,
    }
}

/// Whether `name` fits a pattern in which `*` stands for any text.
pub fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, last) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name
        .strip_prefix(first)
        .and_then(|name| name.strip_suffix(last));
    let find = |inner| {
        middle
            .split('*')
            .try_fold(inner, |rest: &str, part| Some(rest.split_once(part)?.1))
    };
    inner.and_then(find).is_some()
}

pub fn matches_any(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| matches(pattern, name))
}

pub fn refused(message: impl Into<String>) -> Failure {
    Subreason::MirrorRefused.failure(message)
}

impl LinkSpec {
    pub fn matches(&self, name: &str) -> bool {
        matches_any(&self.topics, name)
    }

    pub fn follows_trims(&self, name: &str) -> bool {
        matches_any(&self.follow_trims, name)
    }
}

impl MirrorRecord {
    pub fn state(&self) -> v1::MirrorState {
        match self {
            Self {
                promoted_us: Some(_),
                ..
            } => v1::MirrorState::Promoted,
            Self {
                sealed_by: Some(_), ..
            } => v1::MirrorState::Sealing,
            Self { halt: Some(_), .. } => v1::MirrorState::Halted,
            Self {
                is_copying: true, ..
            } => v1::MirrorState::Copying,
            _ => v1::MirrorState::Mirroring,
        }
    }

    pub fn is_promoted(&self) -> bool {
        self.promoted_us.is_some()
    }

    /// Whether the source's topic was protected at the last sync.
    pub fn has_protected_source(&self) -> bool {
        super::protection::is_protected(&self.copied)
            && !self.pending.contains_key(super::settings::PROTECTED.name)
    }

    /// An Imprint source's topic ids are numbers; Kafka's are in base64, or empty.
    pub fn is_from_kafka(&self) -> bool {
        self.source_id.parse::<u64>().is_err()
    }

    /// Leaves out a partition's offsets, and with them all earlier ones.
    fn skip(&mut self, index: u32, offsets: Range<u64>) {
        if let Some(partition) = self.partitions.get_mut(index as usize) {
            let count = offsets
                .end
                .saturating_sub(offsets.start.max(partition.skipped_to));
            self.skipped_offsets = self.skipped_offsets.saturating_add(count);
            partition.skipped_to = partition.skipped_to.max(offsets.end);
            partition.floor = partition.floor.max(offsets.end);
        }
    }

    /// Whether the mirror's leaders fetch from the source.
    pub fn follows(&self) -> bool {
        matches!(
            self.state(),
            v1::MirrorState::Copying | v1::MirrorState::Mirroring
        )
    }
}

impl MirrorsRecord {
    pub fn link(&self, name: &str) -> Result<&LinkRecord, Failure> {
        self.links.get(name).ok_or_else(|| no_link(name))
    }

    /// The topic's mirror record, even after its promotion.
    pub fn of(&self, topic: &TopicRecord) -> Option<&MirrorRecord> {
        self.topics
            .get(&topic.name)
            .filter(|mirror| mirror.topic_id == topic.topic_id)
    }

    pub fn of_link<'a>(
        &'a self,
        link: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a MirrorRecord)> {
        self.topics
            .iter()
            .filter(move |(_, mirror)| mirror.link == link)
    }

    /// A link with a source file counts only once it has a mirror.
    pub fn is_from_kafka(&self, link: &str) -> bool {
        let record = self.links.get(link);
        record.is_some_and(|link| !link.spec.source.kafka.is_empty())
            || self.of_link(link).any(|(_, mirror)| mirror.is_from_kafka())
    }

    pub fn unpromoted(&self, topic: &TopicRecord) -> Option<&MirrorRecord> {
        self.of(topic).filter(|mirror| !mirror.is_promoted())
    }

    pub fn check_writable(&self, topic: &TopicRecord) -> Result<(), Failure> {
        match self
            .unpromoted(topic)
            .filter(|_| !Bug::MirrorAcceptsWrites.is_planted())
        {
            None => Ok(()),
            Some(mirror) => Err(Subreason::TopicIsMirror.failure(format!(
                "topic {:?} is a mirror of link {:?}, and read-only until `imprint mirror promote`",
                topic.name, mirror.link
            ))),
        }
    }

    /// The offset up to which a partition may be trimmed.
    pub fn trim_limit(&self, topic: &TopicRecord, index: u32) -> u64 {
        let floor = |mirror: &MirrorRecord| {
            mirror
                .partitions
                .get(index as usize)
                .map_or(0, |partition| partition.floor)
        };
        self.unpromoted(topic).map_or(u64::MAX, floor)
    }

    /// Whether a consumer group's offset may yet arrive from the source. Its consumer would otherwise reset its position.
    pub fn awaits_offsets(&self, topic: &str) -> bool {
        self.topics
            .get(topic)
            .is_some_and(|mirror| mirror.is_copying && !mirror.is_promoted())
    }

    /// Refuses a consumer or queue without a position in a mirror whose group offsets are not copied yet.
    pub fn check_has_offsets(&self, topic: &str) -> Result<(), Failure> {
        match self.awaits_offsets(topic) {
            true => Err(Subreason::UnstableOffsets.failure(format!(
                "mirror {topic:?} is still copying, and its group offsets come after its records"
            ))),
            false => Ok(()),
        }
    }

    /// Whether a link would create this topic if the source had it.
    pub fn reserves(&self, name: &str) -> bool {
        self.links
            .values()
            .any(|link| link.why_excluded(name).is_none() && link.spec.matches(name))
    }
}

impl LinkRecord {
    pub fn why_excluded(&self, name: &str) -> Option<&'static str> {
        if self.deleted.contains(name) {
            return Some(
                "its mirror was deleted here; `imprint mirror add` with its name brings it back",
            );
        }
        if matches_any(&self.excluded, name) {
            return Some("it is excluded; `imprint mirror add` with the same pattern ends that");
        }
        let is_internal =
            name.starts_with("__") && !self.spec.topics.iter().any(|pattern| pattern == name);
        is_internal.then_some("it is internal; `imprint mirror add` with its name copies it")
    }
}

fn no_link(name: &str) -> Failure {
    Subreason::LinkNotFound.failure(format!(
        "there is no link {name:?}; `imprint mirror status` lists them"
    ))
}

impl ControllerState {
    /// The links that have yet to switch, and would copy a topic of this name.
    pub fn links_wanting<'a>(&'a self, topic: &'a str) -> impl Iterator<Item = &'a String> {
        let links = self.sections.mirrors.links.iter();
        links
            .filter(move |(name, link)| {
                link.spec.matches(topic)
                    && link.why_excluded(topic).is_none()
                    && !self.has_switched(name)
            })
            .map(|(name, _)| name)
    }

    /// Why a link does not copy a topic that its patterns match.
    pub fn why_not_mirrored(
        &self,
        link_name: &str,
        link: &LinkRecord,
        topic: &str,
    ) -> Option<String> {
        match self.sections.mirrors.topics.get(topic) {
            Some(mirror) if mirror.link == link_name => None,
            _ if self.topics.contains_key(topic) => {
                Some("a topic of that name exists here".to_owned())
            }
            _ => match super::settings::check_name(topic) {
                Ok(()) => link.why_excluded(topic).map(str::to_owned),
                Err(refusal) => Some(refusal.problem),
            },
        }
    }

    /// Removes a deleted topic's mirror record, and keeps its link from copying the topic again.
    pub(super) fn forget_mirror(&mut self, topic: &TopicRecord) {
        if self.sections.mirrors.of(topic).is_none() {
            return;
        }
        let mirrors = Arc::make_mut(&mut self.sections.mirrors);
        for partition in &topic.partitions {
            mirrors.read_only.remove(&partition.partition_id);
        }
        let mirror = mirrors.topics.remove(&topic.name).unwrap_or_default();
        if let Some(link) = mirrors.links.get_mut(&mirror.link) {
            if link.deleted.len() >= MAX_DELETED_NAMES {
                link.deleted.pop_first();
            }
            link.deleted.insert(topic.name.clone());
        }
    }
}
