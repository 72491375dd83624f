//! Reads the groups on both sides, and finds the copies that the source no longer has.

use super::{Mirrors, StoreMode, contains_topic, node_context, sync::with_deadline};
use imprint_mirror::{GroupOffset, GroupQuery, SourceGroup};
use imprint_node_base::{failure::Failure, request::CallContext, support::btree};
use imprint_node_state::{
    controller::{ControllerState, mirrors::topics::MirrorName},
    queues::Queue,
};
use imprint_proto::{envelope, v1};
use imprint_raft::planted::Bug;
use std::collections::BTreeMap;

/// Next offsets by topic and partition.
type Positions = BTreeMap<String, BTreeMap<u32, u64>>;

/// Groups in this cluster, by name.
pub(super) type LocalGroups = BTreeMap<String, GroupPositions>;

/// A group at the source.
pub(super) struct CopiedGroup {
    pub group: SourceGroup,
    /// Where it has a copy here, and nothing at the source.
    pub deleted: GroupPositions,
}

#[derive(Clone, Default)]
pub(super) struct GroupPositions {
    pub offsets: Positions,
    pub queues: Positions,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose<'a> {
    Checkpoint,
    Promotion,
    Move(&'a str),
}

impl GroupPositions {
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty() && self.queues.is_empty()
    }

    pub fn topics(&self) -> impl Iterator<Item = &String> {
        self.offsets.keys().chain(self.queues.keys())
    }

    /// Whether all positions are in a link's mirrors that are not promoted.
    pub fn is_within(&self, state: &ControllerState, link: &str) -> bool {
        self.topics().all(|topic| {
            let mirror = state.sections.mirrors.topics.get(topic);
            mirror.is_some_and(|one| one.link == link && !one.is_promoted())
        })
    }

    /// Each position's topic, partition and next offset.
    pub fn all(&self) -> impl Iterator<Item = (&str, u32, u64)> {
        let topics = self.offsets.iter().chain(&self.queues);
        topics.flat_map(|(topic, offsets)| {
            let offsets = offsets.iter();
            offsets.map(|(index, offset)| (topic.as_str(), *index, *offset))
        })
    }

    /// The counterpart of a position at the source.
    pub fn at(&self, there: &GroupOffset) -> Option<u64> {
        let topics = match there.queue.is_empty() {
            true => &self.offsets,
            false => &self.queues,
        };
        topics.get(&there.topic)?.get(&there.partition).copied()
    }

    fn of_kind(&mut self, queue: &[u8]) -> &mut Positions {
        match queue {
            [] => &mut self.offsets,
            _ => &mut self.queues,
        }
    }
}

impl CopiedGroup {
    pub fn new(mut group: SourceGroup, copies: Option<GroupPositions>) -> Self {
        let mut deleted = copies
            .filter(|_| group.problem.is_none())
            .unwrap_or_default();
        for one in &mut group.offsets {
            if group.is_share {
                one.queue = envelope::encode_checked(&Queue::new(
                    &one.topic,
                    one.partition,
                    one.next_offset,
                ));
            }
            if let Some(partitions) = deleted.of_kind(&one.queue).get_mut(&one.topic) {
                partitions.remove(&one.partition);
            }
        }
        for topics in [&mut deleted.offsets, &mut deleted.queues] {
            topics.retain(|_, partitions| !partitions.is_empty());
        }
        Self { group, deleted }
    }
}

fn by_name(exported: Vec<v1::BackupGroup>, is_wanted: impl Fn(&str) -> bool) -> LocalGroups {
    let mut groups = LocalGroups::new();
    for v1::BackupGroup { name, topics } in exported {
        let group = groups.entry(name).or_default();
        for topic in topics.iter().filter(|one| is_wanted(&one.topic)) {
            for one in &topic.offsets {
                let offsets = group.of_kind(&one.queue).entry(topic.topic.clone());
                offsets.or_default().insert(one.partition, one.next_offset);
            }
        }
    }
    groups
}

impl Mirrors {
    /// The offsets and queues in `mirrors` that are deleted unless the source has them.
    pub(super) async fn copies(
        &self,
        mirrors: &[MirrorName],
        mode: StoreMode,
    ) -> Result<LocalGroups, Failure> {
        if Bug::MirrorKeepsDeletedOffsets.is_planted() {
            return Ok(LocalGroups::new());
        }
        let context = &node_context();
        let mut groups = self.coordinator.replaceable(mode, context).await?;
        groups.extend(self.queues.replaceable(mode, context).await?);
        let mut copies = by_name(groups, |topic| contains_topic(mirrors, topic));
        copies.retain(|_, positions| !positions.is_empty());
        Ok(copies)
    }

    /// The groups that have members or positions of their own here, whether or not a source has them.
    pub(super) async fn unfollowed(&self, context: &CallContext) -> Result<LocalGroups, Failure> {
        let mut groups = Box::pin(self.coordinator.unfollowed(context)).await?;
        groups.extend(Box::pin(self.queues.unfollowed(context)).await?);
        Ok(by_name(groups, |_| true))
    }

    /// The groups of a link's source with their offsets in `mirrors`, or for a move in all topics.
    pub(super) async fn read_groups(
        &self,
        (link, mirrors): (&str, &[MirrorName]),
        purpose: Purpose<'_>,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<Vec<CopiedGroup>, Failure> {
        let copies = Box::pin(self.copies(mirrors, mode)).await?;
        self.ask_for_groups((link, mirrors), purpose, copies, context)
            .await
    }

    /// As [`Mirrors::read_groups`]. Each group of `copies` is in the result, with a problem unless the source has it or proves it gone.
    pub(super) async fn ask_for_groups(
        &self,
        (link, mirrors): (&str, &[MirrorName]),
        purpose: Purpose<'_>,
        mut copies: LocalGroups,
        context: &CallContext,
    ) -> Result<Vec<CopiedGroup>, Failure> {
        let only = match purpose {
            Purpose::Move(group) => Some(group),
            _ => None,
        };
        copies.retain(|name, _| only.is_none_or(|only| only == name));
        let query = GroupQuery {
            only,
            topics: &|topic| only.is_some() || contains_topic(mirrors, topic),
            expected: &btree::set(copies.keys().cloned()),
            is_final: purpose != Purpose::Checkpoint,
        };
        let state = self.node.controller();
        let client = self
            .client_of(link, &state.sections.mirrors.link(link)?.spec.source)
            .await?;
        let groups = with_deadline(context, client.source.groups(query)).await?;
        let copied = |group: SourceGroup| {
            let copies = copies.remove(&group.name);
            CopiedGroup::new(group, copies)
        };
        Ok(groups.into_iter().map(copied).collect())
    }
}
