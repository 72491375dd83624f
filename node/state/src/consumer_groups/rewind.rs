//! Moves consumer groups back to where a partition's log was cut. New records take the offsets after the cut, so a group that stayed
//! ahead would skip them.
//!
//! The members of such a group are removed first. They may hold the old position, and a seek needs partitions without an owner.

use super::{Command, CommitOffsets, GroupsState, NewOffset, TopicFacts, TopicOffsets};
use bytes::Bytes;

/// With the longest metadata, a command stays well below a batch's limit.
const OFFSETS_PER_COMMAND: usize = 250;

/// A consumer group's committed offset in one partition.
#[derive(Debug, Clone, PartialEq)]
pub struct Position {
    pub group: String,
    pub topic: TopicFacts,
    pub partition: u32,
    pub next_offset: u64,
    pub committed_at_us: u64,
    metadata: String,
}

/// A position, and the cut that it goes back to.
pub type Rewind = (Position, u64);

/// The committed offsets, by group. A share group has none: its queue finds a cut by itself.
pub fn positions(state: &GroupsState) -> Vec<Position> {
    let mut all = Vec::new();
    for (group, stored) in state.groups() {
        all.extend(stored.slots().filter_map(|(name, topic, partition, slot)| {
            let committed = slot.committed.as_ref()?;
            Some(Position {
                group: group.clone(),
                topic: TopicFacts {
                    name: name.to_owned(),
                    topic_id: topic.topic_id,
                    partitions: stored.partitions_of(topic) as u32,
                },
                partition,
                next_offset: committed.next_offset,
                committed_at_us: committed.at_us,
                metadata: committed.metadata.clone(),
            })
        }));
    }
    all
}

/// The commands that carry out `rewinds`, which are in the order of [`positions`]. They must be applied in order.
pub fn commands(state: &GroupsState, rewinds: &[Rewind]) -> Vec<Bytes> {
    let mut commands = Vec::new();
    for of_group in rewinds.chunk_by(|(one, _), (next, _)| one.group == next.group) {
        let name = &of_group[0].0.group;
        let Some(members) = state.group(name).map(|group| group.membership()) else {
            continue;
        };
        let ids = Vec::from_iter(members.sessions().into_iter().map(|(id, _)| id.clone()));
        commands.extend((!ids.is_empty()).then(|| members.expiry(name, ids)));
        let of_topics = of_group.chunk_by(|(one, _), (next, _)| one.topic == next.topic);
        for some in of_topics.flat_map(|of_topic| of_topic.chunks(OFFSETS_PER_COMMAND)) {
            let offsets = some.iter().map(|(position, cut)| NewOffset {
                partition: position.partition,
                next_offset: *cut,
                metadata: position.metadata.clone(),
            });
            let seek = Command::Commit(CommitOffsets {
                group: name.clone(),
                member_id: String::new(),
                generation: 0,
                seek: true,
                topics: vec![TopicOffsets {
                    topic: some[0].0.topic.clone(),
                    offsets: offsets.collect(),
                }],
            });
            commands.push(seek.encode());
        }
    }
    commands
}
