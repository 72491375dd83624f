//! The committed offsets of a consumer group, which belong to no membership protocol.
//!
//! [`Group::store`] stores every commit: native, Kafka's and a transaction's. An offset is kept in its [`Slot`], and its
//! leader epoch beside it.
//!
//! So is a negative offset, which some Kafka clients commit to mean the earliest (-2) or the latest (-1). Only
//! [`Group::kafka_offset`] returns one. For native readers and for lag, the partition then has no committed offset.

use super::{
    Committed, Group, GroupsState, NewOffset, Refusal, Slot, TopicFacts, TopicSlots,
    classic::{ClassicOffset, ClassicOffsets},
    group::{SLOT_BYTES, full},
    membership::Committer,
    native::not_owner,
};
use crate::failure::Reason;

/// Who commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum By {
    /// A member's number, and the generation that it has acted on.
    Member(u64, u64),
    Outsider,
    /// An outsider who may go back.
    Seeker,
}

impl From<NewOffset> for ClassicOffset {
    fn from(offset: NewOffset) -> Self {
        Self {
            partition: offset.partition,
            next_offset: Some(offset.next_offset),
            leader_epoch: -1,
            metadata: offset.metadata,
            negative: None,
        }
    }
}

impl ClassicOffset {
    pub fn new(partition: u32, offset: i64, leader_epoch: i32, metadata: &str) -> Self {
        Self {
            partition,
            next_offset: u64::try_from(offset).ok(),
            leader_epoch,
            metadata: metadata.to_owned(),
            negative: (offset < 0).then_some(offset),
        }
    }

    pub(super) fn signed(&self) -> Option<i64> {
        self.next_offset.map(u64::cast_signed).or(self.negative)
    }

    /// What the stored offset takes besides its slot.
    pub(super) fn bytes(&self) -> u64 {
        self.negative.map_or(0, |_| SLOT_BYTES) + self.metadata.len() as u64
    }
}

/// A committed offset as Kafka clients see it.
pub struct KafkaOffset<'a> {
    pub offset: i64,
    /// -1: none was committed.
    pub leader_epoch: i32,
    pub metadata: &'a str,
}

impl Group {
    pub fn committed(&self, topic: &str, partition: u32) -> Option<&Committed> {
        self.slot(topic, partition)?.committed.as_ref()
    }

    pub fn kafka_offset(&self, topic: &str, partition: u32) -> Option<KafkaOffset<'_>> {
        let key = (self.topics.get(topic)?.topic_id, partition);
        Some(match self.negative.get(&key) {
            Some(stored) => KafkaOffset {
                offset: stored.negative?,
                leader_epoch: stored.leader_epoch.max(-1),
                metadata: &stored.metadata,
            },
            None => {
                let committed = self.committed(topic, partition)?;
                KafkaOffset {
                    offset: committed.next_offset.cast_signed(),
                    leader_epoch: self.leader_epochs.get(&key).copied().unwrap_or(-1),
                    metadata: &committed.metadata,
                }
            }
        })
    }

    /// Whether the partition was added after the group's first commit in its topic.
    pub fn was_added(&self, topic: &str, partition: u32) -> bool {
        let known = (self.topics.get(topic)).and_then(|it| self.known_partitions.get(&it.topic_id));
        known.is_some_and(|known| partition >= *known)
    }

    /// Runs before each change, which may add partitions. So it also serves a group that committed before logical version 9.
    pub(super) fn note_known_partitions(&mut self) {
        for topic in self.topics.values() {
            if !self.known_partitions.contains_key(&topic.topic_id)
                && topic.slots.iter().any(|slot| slot.committed.is_some())
            {
                self.known_partitions
                    .insert(topic.topic_id, topic.slots.len() as u32);
            }
        }
    }

    /// Whether the members allow a seek in this partition.
    pub fn can_seek(&self, topic: &str, partition: u32) -> bool {
        let blank = Slot::default();
        let slot = self.slot(topic, partition).unwrap_or(&blank);
        let seek = Committer::Native(By::Seeker, slot, topic, partition);
        self.membership().fence(seek).is_ok()
    }

    /// Commits by the native rules. `room` is what the metadata may take.
    pub(super) fn commit(
        &mut self,
        by: By,
        facts: &TopicFacts,
        offset: &NewOffset,
        at_us: u64,
        room: u64,
    ) -> Result<(), Refusal> {
        let (name, partition) = (&facts.name, offset.partition);
        let topic = self.topics.get(name);
        if topic.is_some_and(|topic| topic.topic_id > facts.topic_id) {
            let text = format!("topic {name:?} was deleted and re-created since it was read");
            return Err(Refusal::new(Reason::TopicNotFound, text));
        }
        let topic = topic.filter(|topic| topic.topic_id == facts.topic_id);
        let slot = topic.and_then(|topic| topic.slots.get(partition as usize));
        // What the group doesn't know of, nobody in it can own; for an outsider it was just noted.
        let slot = slot.ok_or_else(|| not_owner(name, partition))?;
        self.membership()
            .fence(Committer::Native(by, slot, name, partition))?;
        let before = slot.committed.as_ref();
        if let Some(before) = before.filter(|before| before.next_offset > offset.next_offset)
            && by != By::Seeker
            && !imprint_raft::planted::Bug::CommitGoesBack.is_planted()
        {
            let text = format!(
                "next_offset: {} is below the committed offset {}; use a seek to rewind",
                offset.next_offset, before.next_offset
            );
            return Err(Refusal::new(Reason::CommitBehind, text));
        }
        let freed = before.map_or(0, |before| before.metadata.len() as u64);
        if offset.metadata.len() as u64 > room.saturating_add(freed) {
            return Err(full());
        }
        self.store(facts, offset.clone().into(), at_us);
        Ok(())
    }

    /// Does nothing if the group knows another topic by that name, or not that partition.
    fn store(&mut self, topic: &TopicFacts, offset: ClassicOffset, at_us: u64) {
        let known = self.topics.get_mut(&topic.name);
        let known = known.filter(|known| known.topic_id == topic.topic_id);
        let Some(slot) = known.and_then(|known| known.slots.get_mut(offset.partition as usize))
        else {
            return;
        };
        let key = (topic.topic_id, offset.partition);
        self.mirrored.remove(&key);
        match offset.leader_epoch {
            ..0 => self.leader_epochs.remove(&key),
            epoch => self.leader_epochs.insert(key, epoch),
        };
        match offset.negative {
            Some(_) => self.negative.insert(key, offset.clone()),
            None => self.negative.remove(&key),
        };
        slot.committed = offset.next_offset.map(|next_offset| Committed {
            next_offset,
            metadata: offset.metadata,
            at_us,
        });
    }

    /// Deletes the offsets of the topics that no member subscribes to, with one result per topic. Before `kafka_parity`, those
    /// of classic members are the assigned topics.
    pub(super) fn delete_offsets(
        &mut self,
        topics: &[TopicSlots],
        kafka_parity: bool,
    ) -> Vec<Result<(), Refusal>> {
        let subscribed = match kafka_parity && !self.classic.members.is_empty() {
            true => self.classic.subscriptions(),
            false => Some(self.membership().subscribed_topics()),
        };
        let check = |TopicSlots { topic, .. }: &TopicSlots| {
            if subscribed
                .as_ref()
                .is_none_or(|known| known.contains(topic.as_str()))
            {
                let text = format!("the consumer group is subscribed to topic {topic:?}");
                return Err(Refusal::new(Reason::PartitionOwned, text));
            }
            Ok(())
        };
        let results: Vec<_> = topics.iter().map(check).collect();
        for (deleted, _) in topics
            .iter()
            .zip(&results)
            .filter(|(_, result)| result.is_ok())
        {
            for partition in &deleted.partitions {
                if let Some(topic) = self.topics.get_mut(&deleted.topic)
                    && let Some(slot) = topic.slots.get_mut(*partition as usize)
                {
                    self.negative.remove(&(topic.topic_id, *partition));
                    // A partition whose offset is deleted starts as in a new group.
                    self.known_partitions.remove(&topic.topic_id);
                    slot.committed = None;
                }
            }
        }
        self.prune();
        results
    }
}

impl GroupsState {
    /// Whether the group's members allow a commit. A group that does not exist has none.
    pub(super) fn fence(&self, group: &str, committer: Committer<'_>) -> Result<(), Refusal> {
        self.check_not_share(group, Reason::GroupNotFound)?;
        if let Committer::Kafka(commit) | Committer::KafkaTransaction(commit) = committer
            && self.has_kafka_parity()
            && commit.member.generation >= 0
            && self.group(group).is_none()
        {
            let text = format!(
                "there is no consumer group {group:?} in generation {}",
                commit.member.generation
            );
            return Err(Refusal::new(Reason::StaleGeneration, text));
        }
        let none = Group::default();
        self.group(group)
            .unwrap_or(&none)
            .membership()
            .fence(committer)
    }

    /// Whether these offsets fit within the bounds.
    pub(crate) fn check_space(
        &self,
        group: &str,
        topics: &[ClassicOffsets],
    ) -> Result<(), Refusal> {
        let facts: Vec<_> = topics.iter().map(|topic| topic.topic.clone()).collect();
        let known = self.group(group);
        let mut added = 0;
        for ClassicOffsets { topic, offsets } in topics {
            for offset in offsets {
                let old = known.and_then(|group| group.committed(&topic.name, offset.partition));
                added += offset
                    .bytes()
                    .saturating_sub(old.map_or(0, |old| old.metadata.len() as u64));
            }
        }
        self.check_growth(group, &facts, added)
    }

    /// Stores offsets without any check. Those of a topic that has since been re-created are dropped.
    pub(crate) fn store_offsets(&mut self, group: &str, topics: &[ClassicOffsets], stamp_us: u64) {
        let facts: Vec<_> = topics.iter().map(|topic| topic.topic.clone()).collect();
        self.change_or_make(group, |group| {
            let touched = group.note_topics(&facts);
            for ClassicOffsets { topic, offsets } in topics {
                for offset in offsets {
                    group.store(topic, offset.clone(), stamp_us);
                }
            }
            group.active_us = stamp_us;
            group.settle(touched);
        });
    }
}
