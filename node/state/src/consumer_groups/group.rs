//! One consumer group and the topics that it knows. `offsets` stores its committed offsets, and `membership` is the interface
//! to its members.

use super::{
    classic::{ClassicGroup, ClassicOffset},
    command::{Refusal, TopicFacts},
    consumer::ConsumerGroup,
    packed::PackedTopic,
};
use crate::failure::Reason;
use crate::support::btree;
use std::collections::{BTreeMap, BTreeSet};

/// What a partition takes in memory without its metadata; generous, so that a snapshot is never larger.
pub(super) const SLOT_BYTES: u64 = 96;
/// A member, a topic or a group without its texts.
pub(super) const ENTRY_BYTES: u64 = 256;

/// A member as the log knows it; when it was last heard is the coordinator's.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    pub id: String,
    /// Empty: none.
    pub static_name: String,
    pub client: String,
    pub host: String,
    pub session_timeout_ms: u32,
    /// Names of topics.
    pub reads: BTreeSet<String>,
    /// Of the last change of its share.
    pub generation: u64,
    /// Ids that had its static name before, the latest last.
    pub fenced: Vec<String>,
}

/// What a group has committed of a partition.
#[derive(Debug, Clone, PartialEq)]
pub struct Committed {
    pub next_offset: u64,
    pub metadata: String,
    /// Stamp of the commit, microseconds since the Unix epoch.
    pub at_us: u64,
}

/// A partition in a group. Members are named by their numbers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Slot {
    /// Who may read it and commit.
    pub owner: Option<u64>,
    /// The generation in which the owner became it.
    pub since: u64,
    /// Who is to have it; the owner, unless it changes hands.
    pub next: Option<u64>,
    pub committed: Option<Committed>,
}

impl Slot {
    pub fn is_in_use(&self) -> bool {
        self.owner.is_some() || self.committed.is_some()
    }

    /// The member whose share it is in: nobody's while it changes hands.
    pub fn holder(&self) -> Option<u64> {
        self.owner.filter(|_| self.owner == self.next)
    }
}

/// A topic in a group.
#[derive(Debug, Clone, PartialEq)]
pub struct Topic {
    pub topic_id: u64,
    /// By partition. May be empty while the group has no members: read through [`Group::slots`].
    pub slots: Vec<Slot>,
}

/// A group.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Group {
    /// Of the last change of any share.
    pub generation: u64,
    /// Stamp of the last join, leave or commit.
    pub active_us: u64,
    /// By number, in the order in which they came.
    pub members: BTreeMap<u64, Member>,
    /// By name: what members read, and what has committed offsets.
    pub topics: BTreeMap<String, Topic>,
    pub(super) next_member: u64,
    /// Numbers by member id.
    pub(super) ids: BTreeMap<String, u64>,
    /// Its Kafka members are in one of these two. While there are any, `members` is empty.
    pub(super) classic: ClassicGroup,
    pub consumer: ConsumerGroup,
    /// The leader epochs that Kafka clients committed with their offsets, by topic id and partition.
    pub(super) leader_epochs: BTreeMap<(u64, u32), i32>,
    /// By topic id and partition, the order of the offsets that a link has copied. A commit removes its entry.
    pub(super) mirrored: BTreeMap<(u64, u32), u64>,
    /// The negative offsets that Kafka clients committed, by topic id and partition. Their slots have no offset.
    pub(super) negative: BTreeMap<(u64, u32), ClassicOffset>,
    /// By topic id, its partition count at the group's first commit in it. Empty before logical version 9.
    pub(super) known_partitions: BTreeMap<u64, u32>,
    /// Sorted by topic id. Empty unless the group is packed.
    pub(super) packed: Vec<PackedTopic>,
}

impl Group {
    /// Whether a known topic has gained partitions.
    pub(super) fn is_outgrown_by(&self, facts: &TopicFacts) -> bool {
        self.topics.get(&facts.name).is_some_and(|known| {
            known.topic_id == facts.topic_id
                && self.partitions_of(known) < facts.partitions as usize
        })
    }

    /// Topics and partitions that a join would add.
    pub(super) fn added_by(&self, topics: &[TopicFacts]) -> (usize, usize) {
        let new = topics.iter().map(|facts| {
            let known = self.topics.get(&facts.name);
            let partitions = usize::try_from(facts.partitions).unwrap_or(usize::MAX);
            match known {
                Some(known) => (0, partitions.saturating_sub(self.partitions_of(known))),
                None => (1, partitions),
            }
        });
        new.fold((0, 0), |sum, new| (sum.0 + new.0, sum.1 + new.1))
    }

    pub fn partitions(&self) -> usize {
        self.topics
            .values()
            .map(|topic| self.partitions_of(topic))
            .sum()
    }

    /// Its partitions once it has taken on these topics.
    pub fn partitions_with(&self, topics: &[TopicFacts]) -> usize {
        self.partitions() + self.added_by(topics).1
    }

    /// Follows what became of topics.
    pub(super) fn follow(&mut self, topics: &[TopicFacts], gone: &[u64]) {
        let mut touched = BTreeSet::new();
        self.topics.retain(|_, topic| {
            let stays = !gone.contains(&topic.topic_id);
            if !stays {
                touched.extend(topic.slots.iter().filter_map(Slot::holder));
            }
            stays
        });
        touched.extend(self.note_topics(topics));
        self.settle(touched);
    }

    /// Takes in what is newer than what is known. A topic made anew takes the place of the old one with all its offsets; the
    /// members that had some of the old one are given back.
    pub(super) fn note_topics(&mut self, topics: &[TopicFacts]) -> BTreeSet<u64> {
        let mut touched = BTreeSet::new();
        for facts in topics {
            let topic = self.topics.entry(facts.name.clone());
            let topic = topic.or_insert_with(|| Topic {
                topic_id: facts.topic_id,
                slots: Vec::new(),
            });
            if topic.topic_id < facts.topic_id {
                touched.extend(topic.slots.drain(..).filter_map(|slot| slot.holder()));
                topic.topic_id = facts.topic_id;
            }
            let partitions = usize::try_from(facts.partitions).unwrap_or(usize::MAX);
            if topic.topic_id == facts.topic_id && topic.slots.len() < partitions {
                topic.slots.resize(partitions, Slot::default());
            }
        }
        touched
    }

    /// Forgets topics that nobody reads and that have nothing committed.
    pub(super) fn prune(&mut self) {
        let subscribed = self.membership().subscribed_topics();
        let unused = self.topics.iter().filter(|(name, topic)| {
            !subscribed.contains(name.as_str())
                && !topic.slots.iter().any(Slot::is_in_use)
                && self
                    .negative
                    .range((topic.topic_id, 0)..=(topic.topic_id, u32::MAX))
                    .next()
                    .is_none()
                && !self.consumer.reads(topic.topic_id)
        });
        for name in unused.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.topics.remove(&name);
        }
        let kept = btree::set(self.topics.values().map(|topic| topic.topic_id));
        self.leader_epochs
            .retain(|(topic_id, _), _| kept.contains(topic_id));
        self.negative
            .retain(|(topic_id, _), _| kept.contains(topic_id));
        self.known_partitions
            .retain(|topic_id, _| kept.contains(topic_id));
        self.mirrored
            .retain(|(topic_id, _), _| kept.contains(topic_id));
    }

    /// Whether this is a consumer group with neither members nor offsets.
    pub fn is_empty(&self) -> bool {
        self.member_count() == 0 && self.topics.is_empty() && !self.is_share()
    }

    /// What it takes in memory, about.
    pub(super) fn bytes(&self) -> u64 {
        let topics = self
            .topics
            .keys()
            .map(|name| ENTRY_BYTES + name.len() as u64);
        let packed = self.packed.iter().flat_map(|topic| &topic.slots);
        let stored = self.topics.values().flat_map(|topic| &topic.slots);
        let slots = stored.chain(packed.map(|(_, slot)| slot)).map(|slot| {
            let committed = slot.committed.as_ref();
            SLOT_BYTES + committed.map_or(0, |committed| committed.metadata.len() as u64)
        });
        let negative = self.negative.values().map(ClassicOffset::bytes);
        ENTRY_BYTES
            + topics.chain(slots).chain(negative).sum::<u64>()
            + self.membership().member_bytes()
    }
}

/// What somebody hears who isn't a member.
pub fn unknown_member(id: &str) -> Refusal {
    let text = format!("member {id:?} is not in the consumer group: it must rejoin");
    Refusal::new(Reason::UnknownMember, text)
}

pub(super) fn full() -> Refusal {
    let text = "the @groups partition that stores this consumer group is full: delete consumer groups, commit shorter metadata or raise groups.max_state_bytes";
    Refusal::new(Reason::GroupLimit, text)
}
