//! The native membership protocol, in which the server assigns. Its state is in the public fields of [`Group`].
//!
//! Every change ends in a rebalance ([`Group::settle`]), which computes the assignment, hands over unowned partitions,
//! and advances the generation of each member whose assignment changed. The parent module describes the handover.

use super::{
    Command, Group, JoinGroup, LeaveGroup, Member, Refusal, Slot, Topic, TopicSlots,
    assign::{Piece, share_out},
    classic::{Phase, consumer_protocol},
    group::ENTRY_BYTES,
    membership::{Committer, MemberView, Membership, Protocol, Summary},
    offsets::By,
    unknown_member,
};
use crate::failure::Reason;
use crate::support::btree;
use bytes::Bytes;
use std::collections::BTreeSet;

/// The name under which Kafka clients see the server's assignor.
const ASSIGNOR: &str = "imprint";
/// Earlier ids of a static member that are told that they were replaced.
const FENCED_IDS: usize = 8;

impl Group {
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

    pub fn subscriptions(&self) -> usize {
        self.members.values().map(|member| member.reads.len()).sum()
    }

    /// Adds a member or brings it up to date.
    pub(super) fn join(&mut self, join: &JoinGroup) {
        self.become_native();
        let mut touched = self.note_topics(&join.topics);
        let number = self.place_of(join);
        let reads = join.topics.iter().map(|facts| facts.name.clone());
        let reads = btree::set(reads);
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
            host: join.host.clone(),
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
        self.retarget_if_topics_changed();
        self.prune();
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
}

impl Membership for Group {
    fn protocol(&self) -> Protocol {
        Protocol::Native
    }

    fn generation(&self) -> u64 {
        self.generation
    }

    fn count(&self) -> usize {
        self.members.len()
    }

    fn sessions(&self) -> Vec<(&String, u32)> {
        let members = self.members.values();
        members
            .map(|one| (&one.id, one.session_timeout_ms))
            .collect()
    }

    fn subscribed_topics(&self) -> BTreeSet<&str> {
        let topics = self.members.values().flat_map(|member| &member.reads);
        topics.map(String::as_str).collect()
    }

    fn expiry(&self, group: &str, member_ids: Vec<String>) -> Bytes {
        let group = group.to_owned();
        Command::Leave(LeaveGroup { group, member_ids }).encode()
    }

    fn rebalance_timeouts(&self, _group: &str) -> Vec<(u32, Bytes)> {
        Vec::new()
    }

    fn fence(&self, committer: Committer<'_>) -> Result<(), Refusal> {
        let (member, claims_id) = match committer {
            Committer::Native(by, slot, topic, partition) => {
                return check_right(by, slot, topic, partition);
            }
            Committer::Kafka(commit) => (&commit.member, false),
            Committer::KafkaTransaction(commit) => {
                (&commit.member, !commit.member.member_id.is_empty())
            }
        };
        match self.members.is_empty() && member.generation < 0 && !claims_id {
            true => Ok(()),
            false => Err(unknown_member(&member.member_id)),
        }
    }

    fn member_bytes(&self) -> u64 {
        let members = self.members.values().map(|member| {
            let texts = [&member.id, &member.static_name, &member.client];
            let texts = texts.into_iter().chain(&member.reads).chain(&member.fenced);
            ENTRY_BYTES + texts.map(|text| 32 + text.len() as u64).sum::<u64>()
        });
        members.sum()
    }

    fn summary(&self) -> Summary<'_> {
        let (phase, protocol_type, assignor) = match self.members.is_empty() {
            true => (Phase::Empty, "", ""),
            false => (Phase::Stable, consumer_protocol::PROTOCOL_TYPE, ASSIGNOR),
        };
        Summary {
            state: phase.name(),
            protocol_type,
            assignor,
        }
    }

    fn describe<'a>(&'a self, _group: &'a Group) -> Vec<MemberView<'a>> {
        let members = self.members.iter().map(|(number, member)| {
            let (mut owned, mut assigned) = (Vec::new(), Vec::<TopicSlots>::new());
            for (name, _, partition, slot) in self
                .slots()
                .filter(|(.., slot)| slot.owner == Some(*number))
            {
                owned.push((name, partition));
                match assigned.last_mut().filter(|last| last.topic == name) {
                    _ if slot.holder().is_none() => {}
                    Some(last) => last.partitions.push(partition),
                    None => assigned.push(TopicSlots {
                        topic: name.to_owned(),
                        partitions: vec![partition],
                    }),
                }
            }
            MemberView {
                id: &member.id,
                instance_id: &member.static_name,
                client_id: &member.client,
                client_host: &member.host,
                session_timeout_ms: member.session_timeout_ms,
                owned,
                metadata: consumer_protocol::encode_subscription(&member.reads),
                assignment: consumer_protocol::encode_assignment(&assigned),
            }
        });
        members.collect()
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

pub(super) fn not_owner(topic: &str, partition: u32) -> Refusal {
    let text = format!("partition {topic}/{partition} is not assigned to this member");
    Refusal::new(Reason::NotOwner, text)
}
