//! One consumer group: its members, subscriptions and committed offsets.
//!
//! Every change ends in a rebalance ([`Group::settle`]), which computes the assignment, hands over unowned partitions,
//! and advances the generation of each member whose assignment changed. The parent module describes the handover.

use super::{
    assign::{Piece, share_out},
    classic::ClassicGroup,
    command::{JoinGroup, NewOffset, Refusal, TopicFacts, TopicSlots},
    packed::PackedTopic,
};
use crate::failure::Reason;
use std::collections::{BTreeMap, BTreeSet};

/// What a partition takes in memory without its metadata; generous, so that a snapshot is never larger.
pub(super) const SLOT_BYTES: u64 = 96;
/// A member, a topic or a group without its texts.
pub(super) const ENTRY_BYTES: u64 = 256;
/// Earlier ids of a static member that are told that they were replaced.
const FENCED_IDS: usize = 8;

/// A member as the log knows it; when it was last heard is the coordinator's.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    pub id: String,
    /// Empty: none.
    pub static_name: String,
    pub client: String,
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

/// Who commits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    /// A member's number, and the generation that it has acted on.
    Member(u64, u64),
    Outsider,
    /// An outsider who may go back.
    Seeker,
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
    /// Its Kafka members. While there are any, `members` is empty.
    pub(crate) classic: ClassicGroup,
    /// The leader epochs that Kafka clients committed with their offsets, by topic id and partition.
    pub(crate) leader_epochs: BTreeMap<(u64, u32), i32>,
    /// Sorted by topic id. Empty unless the group is packed.
    pub(super) packed: Vec<PackedTopic>,
}

impl Group {
    /// Native or classic.
    pub(crate) fn member_count(&self) -> usize {
        self.members.len() + self.classic.members.len()
    }

    /// The generation of the kind of members that it has, or had last.
    pub(crate) fn current_generation(&self) -> u64 {
        match self.classic.protocol_type.is_empty() {
            true => self.generation,
            false => self.classic.generation.unsigned_abs().into(),
        }
    }

    pub(crate) fn committed(&self, topic: &str, partition: u32) -> Option<&Committed> {
        self.slot(topic, partition)?.committed.as_ref()
    }

    /// Whether a known topic has gained partitions.
    pub(super) fn is_outgrown_by(&self, facts: &TopicFacts) -> bool {
        self.topics.get(&facts.name).is_some_and(|known| {
            known.topic_id == facts.topic_id
                && self.partitions_of(known) < facts.partitions as usize
        })
    }

    /// The member of that id, with its number.
    pub fn member(&self, id: &str) -> Result<(u64, &Member), Refusal> {
        let number = self.ids.get(id).copied();
        let found = number.and_then(|number| Some((number, self.members.get(&number)?)));
        found.ok_or_else(|| {
            let fenced = |member: &Member| member.fenced.iter().any(|fenced| fenced == id);
            match self.members.values().find(|member| fenced(member)) {
                Some(by) => Refusal::new(
                    Reason::MemberFenced,
                    format!(
                        "member {id:?} was replaced by {:?}, which has the same static name {:?}",
                        by.id, by.static_name
                    ),
                ),
                None => unknown_member(id),
            }
        })
    }

    /// The partitions of a member's share.
    pub fn share(&self, member: u64) -> impl Iterator<Item = (&str, &Topic, u32)> {
        self.slots()
            .filter(move |(.., slot)| slot.holder() == Some(member))
            .map(|(name, topic, partition, _)| (name, topic, partition))
    }

    /// Whether something of a member's share is still with others.
    pub fn waits(&self, member: u64) -> bool {
        let mut slots = self.slots();
        slots.any(|(.., slot)| slot.next == Some(member) && slot.owner != Some(member))
    }

    /// What a heartbeat gives back: what is to go to others and isn't among `owned` any more. Only a member that has heard of
    /// the last change of its share can have let go.
    pub fn let_go(
        &self,
        member: u64,
        generation: u64,
        owned: &BTreeSet<(&str, u32)>,
    ) -> Vec<TopicSlots> {
        let known = self.members.get(&member);
        if known.is_none_or(|known| known.generation != generation) {
            return Vec::new();
        }
        let gone = |slot: &Slot| slot.owner == Some(member) && slot.next != Some(member);
        let topics = self.topics.iter().map(|(name, topic)| {
            let slots = (0..).zip(&topic.slots);
            let partitions = slots
                .filter(|(at, slot)| gone(slot) && !owned.contains(&(name.as_str(), *at)))
                .map(|(at, _)| at);
            TopicSlots {
                topic: name.clone(),
                partitions: partitions.collect(),
            }
        });
        topics
            .filter(|topic| !topic.partitions.is_empty())
            .collect()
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

    pub(crate) fn subscriptions(&self) -> usize {
        self.members.values().map(|member| member.reads.len()).sum()
    }

    pub(crate) fn partitions(&self) -> usize {
        self.topics
            .values()
            .map(|topic| self.partitions_of(topic))
            .sum()
    }

    /// Adds a member or brings it up to date.
    pub(super) fn join(&mut self, join: &JoinGroup) {
        self.classic = ClassicGroup::default();
        let mut touched = self.note_topics(&join.topics);
        let number = self.place_of(join);
        let reads = join.topics.iter().map(|facts| facts.name.clone());
        let reads: BTreeSet<String> = reads.collect();
        let (generation, fenced) = match self.members.get_mut(&number) {
            Some(known) => (known.generation, std::mem::take(&mut known.fenced)),
            None => {
                touched.insert(number);
                (0, Vec::new())
            }
        };
        let fenced = fenced.into_iter().filter(|id| *id != join.member_id);
        let member = Member {
            id: join.member_id.clone(),
            static_name: join.static_name.clone(),
            client: join.client.clone(),
            session_timeout_ms: join.session_timeout_ms,
            reads,
            generation,
            fenced: fenced.collect(),
        };
        self.ids.insert(member.id.clone(), number);
        self.members.insert(number, member);
        self.settle(touched);
    }

    /// The number of the member that joins: its own, that of the one with its static name, or a new one.
    fn place_of(&mut self, join: &JoinGroup) -> u64 {
        let known = self.ids.get(&join.member_id).copied();
        let mut members = self.members.iter();
        let same_name = members.find(|(_, member)| {
            !join.static_name.is_empty() && member.static_name == join.static_name
        });
        let same_name = same_name.map(|(number, _)| *number);
        match (same_name, known) {
            (Some(place), known) if known != Some(place) => {
                if let Some(other) = known {
                    self.remove(other);
                }
                self.replace(place);
                place
            }
            (_, Some(own)) => own,
            (_, None) => {
                let new = self.next_member;
                self.next_member = new.saturating_add(1);
                new
            }
        }
    }

    /// A static member is somebody else from now on, who reads nothing yet. Its share is given out anew, and stays with it: the one
    /// before may not know for a while, and no two read a partition in one generation.
    fn replace(&mut self, number: u64) {
        if let Some(member) = self.members.get_mut(&number) {
            self.ids.remove(&member.id);
            member.fenced.push(std::mem::take(&mut member.id));
            let surplus = member.fenced.len().saturating_sub(FENCED_IDS);
            member.fenced.drain(..surplus);
        }
        for slot in self.slots_mut() {
            slot.owner = slot.owner.filter(|owner| *owner != number);
        }
    }

    /// Takes members out; those that aren't there change nothing.
    pub(super) fn leave(&mut self, ids: &[String]) {
        let numbers: Vec<u64> = ids
            .iter()
            .filter_map(|id| self.ids.get(id).copied())
            .collect();
        for number in numbers {
            self.remove(number);
        }
        self.settle(BTreeSet::new());
    }

    fn remove(&mut self, number: u64) {
        if let Some(member) = self.members.remove(&number) {
            self.ids.remove(&member.id);
        }
        for slot in self.slots_mut() {
            slot.owner = slot.owner.filter(|owner| *owner != number);
            slot.next = slot.next.filter(|next| *next != number);
        }
    }

    /// A member has let go of partitions.
    pub(super) fn release(
        &mut self,
        id: &str,
        generation: u64,
        released: &[TopicSlots],
    ) -> Result<(), Refusal> {
        let (number, member) = self.member(id)?;
        if member.generation != generation {
            let text = format!(
                "the assignment of member {id:?} changed in generation {}; the request has generation {generation}",
                member.generation
            );
            return Err(Refusal::new(Reason::StaleGeneration, text));
        }
        for TopicSlots { topic, partitions } in released {
            let Some(topic) = self.topics.get_mut(topic) else {
                continue;
            };
            for at in partitions {
                let slot = usize::try_from(*at)
                    .ok()
                    .and_then(|at| topic.slots.get_mut(at));
                if let Some(slot) = slot
                    && slot.owner == Some(number)
                    && slot.next != Some(number)
                {
                    slot.owner = None;
                }
            }
        }
        self.settle(BTreeSet::new());
        Ok(())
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

    /// Notes how far a partition was read. `room` is what the metadata may take.
    pub(super) fn commit(
        &mut self,
        by: By,
        facts: &TopicFacts,
        offset: &NewOffset,
        at_us: u64,
        room: u64,
    ) -> Result<(), Refusal> {
        let (name, partition) = (&facts.name, offset.partition);
        let topic = self.topics.get_mut(name);
        if topic
            .as_ref()
            .is_some_and(|topic| topic.topic_id > facts.topic_id)
        {
            let text = format!("topic {name:?} was deleted and re-created since it was read");
            return Err(Refusal::new(Reason::TopicNotFound, text));
        }
        let topic = topic.filter(|topic| topic.topic_id == facts.topic_id);
        let slot = topic.and_then(|topic| topic.slots.get_mut(usize::try_from(partition).ok()?));
        // What the group doesn't know of, nobody in it can own; for an outsider it was just noted.
        let slot = slot.ok_or_else(|| not_owner(name, partition))?;
        check_right(by, slot, name, partition)?;
        if !self.classic.members.is_empty() {
            let text = "the consumer group has Kafka members: stop them first";
            return Err(Refusal::new(Reason::PartitionOwned, text));
        }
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
        slot.committed = Some(Committed {
            next_offset: offset.next_offset,
            metadata: offset.metadata.clone(),
            at_us,
        });
        self.leader_epochs.remove(&(facts.topic_id, partition));
        Ok(())
    }

    fn slots_mut(&mut self) -> impl Iterator<Item = &mut Slot> {
        self.topics.values_mut().flat_map(|topic| &mut topic.slots)
    }

    fn holders(&self) -> Vec<Option<u64>> {
        let slots = self.topics.values().flat_map(|topic| &topic.slots);
        slots.map(Slot::holder).collect()
    }

    /// Shares out, hands over what is free, and counts the generation of all whose share is another one now; `touched` are
    /// those of whom that is known already.
    pub(super) fn settle(&mut self, mut touched: BTreeSet<u64>) {
        let before = self.holders();
        self.balance();
        let generation = self.generation.saturating_add(1);
        for slot in self.slots_mut() {
            if slot.owner.is_none() && slot.next.is_some() {
                slot.owner = slot.next;
                slot.since = generation;
            }
        }
        for (before, now) in before.into_iter().zip(self.holders()) {
            if before != now {
                touched.extend(before.into_iter().chain(now));
            }
        }
        for number in &touched {
            if let Some(member) = self.members.get_mut(number) {
                member.generation = generation;
                self.generation = generation;
            }
        }
        self.prune();
    }

    /// Forgets topics that nobody reads and that have nothing committed.
    pub(super) fn prune(&mut self) {
        let read: BTreeSet<&String> = self.members.values().flat_map(|m| &m.reads).collect();
        self.topics.retain(|name, topic| {
            let in_use = |slot: &Slot| slot.owner.is_some() || slot.committed.is_some();
            read.contains(name)
                || self.classic.topics.contains(name)
                || topic.slots.iter().any(in_use)
        });
        let kept: BTreeSet<u64> = self.topics.values().map(|topic| topic.topic_id).collect();
        self.leader_epochs
            .retain(|(topic_id, _), _| kept.contains(topic_id));
    }

    fn balance(&mut self) {
        let numbers: Vec<u64> = self.members.keys().copied().collect();
        let place = |number: u64| numbers.binary_search(&number).ok();
        let readers = self.topics.keys().map(|topic| {
            let members = self.members.values().enumerate();
            let reads = members.filter(|(_, member)| member.reads.contains(topic));
            reads.map(|(at, _)| at).collect()
        });
        let readers: Vec<Vec<usize>> = readers.collect();
        let mut pieces: Vec<Piece> = Vec::with_capacity(self.partitions());
        for (at, topic) in self.topics.values().enumerate() {
            pieces.extend(topic.slots.iter().map(|slot| Piece {
                topic: at,
                owner: slot.owner.and_then(place),
                next: slot.next.and_then(place),
            }));
        }
        share_out(&readers, numbers.len(), &mut pieces);
        for (slot, piece) in self.slots_mut().zip(pieces) {
            slot.next = piece.next.and_then(|at| numbers.get(at).copied());
        }
    }

    /// Finds members by their ids again, after a snapshot was read.
    pub(super) fn index(&mut self) {
        let members = self.members.iter();
        self.ids = members.map(|(number, m)| (m.id.clone(), *number)).collect();
    }

    /// True when there is nothing worth keeping.
    pub(super) fn is_empty(&self) -> bool {
        self.member_count() == 0 && self.topics.is_empty()
    }

    /// What it takes in memory, about.
    pub(super) fn bytes(&self) -> u64 {
        let members = self.members.values().map(|member| {
            let texts = [&member.id, &member.static_name, &member.client];
            let texts = texts.into_iter().chain(&member.reads).chain(&member.fenced);
            ENTRY_BYTES + texts.map(|text| 32 + text.len() as u64).sum::<u64>()
        });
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
        ENTRY_BYTES + members.chain(topics).chain(slots).sum::<u64>() + self.classic.bytes()
    }
}

fn check_right(by: By, slot: &Slot, topic: &str, partition: u32) -> Result<(), Refusal> {
    let (reason, text) = match (by, slot.owner) {
        (By::Member(_, generation), Some(_)) if generation < slot.since => (
            Reason::StaleGeneration,
            format!(
                "partition {topic}/{partition} was assigned in generation {}; the commit has generation {generation}",
                slot.since
            ),
        ),
        (By::Member(number, _), owner) if owner != Some(number) => {
            return Err(not_owner(topic, partition));
        }
        (By::Seeker, Some(_)) => (
            Reason::PartitionOwned,
            format!("a member owns {topic}/{partition}: stop the group's members first"),
        ),
        (By::Outsider, Some(_)) => (
            Reason::PartitionOwned,
            format!(
                "partition {topic}/{partition} is assigned to a member; only that member may commit"
            ),
        ),
        _ => return Ok(()),
    };
    Err(Refusal::new(reason, text))
}

fn not_owner(topic: &str, partition: u32) -> Refusal {
    let text = format!("partition {topic}/{partition} is not assigned to this member");
    Refusal::new(Reason::NotOwner, text)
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
