//! The snapshot format of consumer group state.

use super::pending::PendingOffsets;
use super::{
    GroupLimits,
    classic::{ClassicGroup, ClassicOffset},
    consumer::ConsumerGroup,
    group::{Committed, Group, Member, Slot, Topic},
    packed::PackedTopic,
};
use imprint_proto::envelope;
use std::collections::BTreeMap;

envelope! {
    /// All groups of one log.
    #[derive(Debug, Clone, PartialEq)]
    pub struct GroupsRecord: version 2, compat 0 {
        /// The highest generation of a group that was forgotten.
        forgotten_generation: u64,
        groups: Vec<GroupRecord>,
        /// Empty until the feature `transactions` is active, so old readers lose nothing.
        #[since(1)]
        pending: PendingOffsets = PendingOffsets::default(),
        /// `None`: no command has set them, as before logical version 4.
        #[since(2)]
        limits: Option<GroupLimits> = None,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct GroupRecord: version 6, compat 0 {
        name: String,
        generation: u64,
        active_us: u64,
        next_member: u64,
        members: Vec<MemberRecord>,
        topics: Vec<GroupTopicRecord>,
        /// Empty: its latest members were not Kafka clients.
        #[since(1)]
        classic: ClassicGroup = ClassicGroup::default(),
        /// By topic id and partition. Empty: no offset was committed with one.
        #[since(1)]
        leader_epochs: BTreeMap<(u64, u32), i32> = BTreeMap::new(),
        /// Empty: the slots are in `topics`, as always before logical version 4.
        #[since(2)]
        packed: Vec<PackedTopicRecord> = Vec::new(),
        /// Empty until the feature `consumer-protocol` is active.
        #[since(3)]
        consumer: ConsumerGroup = ConsumerGroup::default(),
        /// Empty until the feature `mirroring` is active.
        #[since(4)]
        mirrored: BTreeMap<(u64, u32), u64> = BTreeMap::new(),
        /// Empty until the feature `kafka-parity` is active.
        #[since(5)]
        negative: BTreeMap<(u64, u32), ClassicOffset> = BTreeMap::new(),
        /// Empty until the feature `reader-safeguards` is active.
        #[since(6)]
        known_partitions: BTreeMap<u64, u32> = BTreeMap::new(),
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct PackedTopicRecord: version 0, compat 0 {
        topic_id: u64,
        partitions: u32,
        /// By partition.
        slots: Vec<(u32, SlotRecord)>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct MemberRecord: version 1, compat 0 {
        /// Stands for the member where partitions name it.
        number: u64,
        member_id: String,
        static_name: String,
        client: String,
        session_timeout_ms: u32,
        /// Names of topics.
        reads: Vec<String>,
        generation: u64,
        /// Ids that had the static name before.
        fenced: Vec<String>,
        /// Empty before logical version 10.
        #[since(1)]
        host: String = String::new(),
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct GroupTopicRecord: version 0, compat 0 {
        name: String,
        topic_id: u64,
        /// By partition.
        slots: Vec<SlotRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct SlotRecord: version 0, compat 0 {
        owner: Option<u64>,
        since: u64,
        next: Option<u64>,
        committed: Option<CommittedRecord>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct CommittedRecord: version 0, compat 0 {
        next_offset: u64,
        metadata: String,
        at_us: u64,
    }
}

pub(super) fn to_record(name: &str, group: &Group) -> GroupRecord {
    let members = group.members.iter().map(|(number, member)| MemberRecord {
        number: *number,
        member_id: member.id.clone(),
        static_name: member.static_name.clone(),
        client: member.client.clone(),
        host: member.host.clone(),
        session_timeout_ms: member.session_timeout_ms,
        reads: member.reads.iter().cloned().collect(),
        generation: member.generation,
        fenced: member.fenced.clone(),
    });
    let topics = group.topics.iter().map(|(name, topic)| GroupTopicRecord {
        name: name.clone(),
        topic_id: topic.topic_id,
        slots: topic.slots.iter().map(slot_record).collect(),
    });
    let packed = group.packed.iter().map(|topic| PackedTopicRecord {
        topic_id: topic.topic_id,
        partitions: topic.partitions,
        slots: topic
            .slots
            .iter()
            .map(|(at, slot)| (*at, slot_record(slot)))
            .collect(),
    });
    GroupRecord {
        name: name.to_owned(),
        generation: group.generation,
        active_us: group.active_us,
        next_member: group.next_member,
        members: members.collect(),
        topics: topics.collect(),
        classic: group.classic.clone(),
        consumer: group.consumer.clone(),
        leader_epochs: group.leader_epochs.clone(),
        mirrored: group.mirrored.clone(),
        negative: group.negative.clone(),
        known_partitions: group.known_partitions.clone(),
        packed: packed.collect(),
    }
}

fn slot_record(slot: &Slot) -> SlotRecord {
    let committed = slot.committed.as_ref();
    SlotRecord {
        owner: slot.owner,
        since: slot.since,
        next: slot.next,
        committed: committed.map(|committed| CommittedRecord {
            next_offset: committed.next_offset,
            metadata: committed.metadata.clone(),
            at_us: committed.at_us,
        }),
    }
}

/// A slot that names a member that isn't there has none.
pub(super) fn from_record(record: GroupRecord) -> Group {
    let members = record.members.into_iter().map(|member| {
        let kept = Member {
            id: member.member_id,
            static_name: member.static_name,
            client: member.client,
            host: member.host,
            session_timeout_ms: member.session_timeout_ms,
            reads: member.reads.into_iter().collect(),
            generation: member.generation,
            fenced: member.fenced,
        };
        (member.number, kept)
    });
    let mut group = Group {
        generation: record.generation,
        active_us: record.active_us,
        next_member: record.next_member,
        members: members.collect(),
        classic: record.classic,
        consumer: record.consumer,
        leader_epochs: record.leader_epochs,
        mirrored: record.mirrored,
        negative: record.negative,
        known_partitions: record.known_partitions,
        ..Group::default()
    };
    let is_member = |number: &u64| group.members.contains_key(number);
    let slot = |slot: SlotRecord| Slot {
        owner: slot.owner.filter(is_member),
        since: slot.since,
        next: slot.next.filter(is_member),
        committed: slot.committed.map(|committed| Committed {
            next_offset: committed.next_offset,
            metadata: committed.metadata,
            at_us: committed.at_us,
        }),
    };
    let topics = record.topics.into_iter().map(|topic| {
        let kept = Topic {
            topic_id: topic.topic_id,
            slots: topic.slots.into_iter().map(slot).collect(),
        };
        (topic.name, kept)
    });
    let packed = record.packed.into_iter().map(|topic| PackedTopic {
        topic_id: topic.topic_id,
        partitions: topic.partitions,
        slots: topic
            .slots
            .into_iter()
            .map(|(at, one)| (at, slot(one)))
            .collect(),
    });
    let (topics, packed) = (topics.collect(), packed.collect());
    (group.topics, group.packed) = (topics, packed);
    group.index();
    group
}
