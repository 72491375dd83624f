//! Reads the source's groups, and finds the copies that it no longer has.

use super::{Mirrors, checkpoint::StoreMode, contains_topic, node_context, sync::with_deadline};
use crate::{
    controller::mirrors::topics::MirrorName, failure::Failure, queues::Queue,
    request::context::CallContext, support::btree,
};
use imprint_mirror::{GroupQuery, SourceGroup};
use imprint_proto::{envelope, v1};
use imprint_raft::planted::Bug;
use std::collections::{BTreeMap, BTreeSet};

/// Partitions by topic.
type Partitions = BTreeMap<String, BTreeSet<u32>>;

/// A group at the source.
pub(super) struct CopiedGroup {
    pub group: SourceGroup,
    pub deleted: Deleted,
}

/// Where a group has a copy here, and nothing at the source.
#[derive(Default)]
pub(super) struct Deleted {
    pub offsets: Partitions,
    pub queues: Partitions,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose<'a> {
    Checkpoint,
    Promotion,
    Move(&'a str),
}

impl Deleted {
    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty() && self.queues.is_empty()
    }

    fn of_kind(&mut self, queue: &[u8]) -> &mut Partitions {
        match queue {
            [] => &mut self.offsets,
            _ => &mut self.queues,
        }
    }
}

impl CopiedGroup {
    fn new(mut group: SourceGroup, copies: Option<Deleted>) -> Self {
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

impl Mirrors {
    /// By group, the offsets and queues in `mirrors` that are deleted unless the source has them.
    pub(super) async fn copies(
        &self,
        mirrors: &[MirrorName],
        mode: StoreMode,
    ) -> Result<BTreeMap<String, Deleted>, Failure> {
        let (context, mut copies) = (&node_context(), BTreeMap::<_, Deleted>::new());
        if !mode.has_safeguards || Bug::MirrorKeepsDeletedOffsets.is_planted() {
            return Ok(copies);
        }
        let mut groups = self.coordinator.replaceable(mode, context).await?;
        groups.extend(self.queues.replaceable(mode, context).await?);
        for v1::BackupGroup { name, topics } in groups {
            for topic in topics
                .iter()
                .filter(|one| contains_topic(mirrors, &one.topic))
            {
                for one in &topic.offsets {
                    let topics = copies.entry(name.clone()).or_default().of_kind(&one.queue);
                    topics
                        .entry(topic.topic.clone())
                        .or_default()
                        .insert(one.partition);
                }
            }
        }
        Ok(copies)
    }

    /// The groups of a link's source with their offsets in `mirrors`, or for a move in all topics.
    pub(super) async fn read_groups(
        &self,
        (link, mirrors): (&str, &[MirrorName]),
        purpose: Purpose<'_>,
        mode: StoreMode,
        context: &CallContext,
    ) -> Result<Vec<CopiedGroup>, Failure> {
        let only = match purpose {
            Purpose::Move(group) => Some(group),
            _ => None,
        };
        let mut copies = Box::pin(self.copies(mirrors, mode)).await?;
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
