//! The members of a group in the consumer protocol, and how each reaches its target. These types are also the snapshot format.

use super::{DEFAULT_ASSIGNOR, MigrationPolicy, STATIC_LEAVE, assignors};
use crate::consumer_groups::{
    Group, Refusal, TopicFacts,
    classic::{ClassicMember, member_of},
};
use crate::support::btree;
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};

/// As in Kafka, the epoch of a group that has had no topics to assign.
pub(super) const FIRST_EPOCH: i32 = 1;

/// A topic id and a partition's index.
pub type Partition = (u64, u32);

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct Subscription: version 0, compat 0 {
        topics: BTreeSet<String>,
        /// Empty: none.
        pattern: String,
        /// The topics that matched the pattern. Until its next heartbeat, a member also has those that another has discovered.
        matched: BTreeSet<String>,
        /// Empty: no preference.
        assignor: String,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ConsumerMember: version 0, compat 0 {
        /// Names and timeouts. Only a classic member has protocols.
        client: ClassicMember,
        /// Empty: none.
        rack_id: String,
        subscription: Subscription,
        epoch: i32,
        /// What the member still sends if it has missed a response.
        previous_epoch: i32,
        target: BTreeSet<(u64, u32)>,
        /// What it was told to read, each with the member epoch at which it got it.
        assigned: BTreeMap<(u64, u32), i32>,
        /// What it was told to give up, and may still read. Likewise with epochs.
        revoking: BTreeMap<(u64, u32), i32>,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ConsumerGroup: version 2, compat 0 {
        /// 0 unless the group's latest members used this protocol.
        epoch: i32,
        /// By member id.
        members: BTreeMap<String, ConsumerMember>,
        /// The id and partition count of each topic that the targets cover.
        topics: Vec<(u64, u32)>,
        /// False until the feature `share-groups` is active.
        #[since(1)]
        is_share: bool = false,
        /// Set by the first heartbeat that is written under the feature `kafka-parity`, whose rules then apply.
        #[since(2)]
        kafka_parity: bool = false,
        /// The epoch of the targets, if members have left since. The next heartbeat or join computes new ones. Needs `kafka_parity`.
        #[since(2)]
        stale_epoch: Option<i32> = None,
    }
}

impl Subscription {
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.topics.union(&self.matched)
    }

    /// Another pattern counts if it matches anything, since the other members with that pattern may gain those topics.
    fn has_same_topics(&self, other: &Self) -> bool {
        (&self.topics, &self.matched) == (&other.topics, &other.matched)
            && (self.pattern == other.pattern || self.matched.is_empty())
    }
}

impl AsRef<ClassicMember> for ConsumerMember {
    fn as_ref(&self) -> &ClassicMember {
        &self.client
    }
}

impl ConsumerMember {
    pub fn is_classic(&self) -> bool {
        !self.client.protocols.is_empty()
    }

    /// The partitions that it may be reading.
    pub fn owned(&self) -> impl Iterator<Item = &Partition> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    /// Its approximate size in memory, without its partitions.
    pub(super) fn bytes(&self) -> u64 {
        let Subscription {
            topics,
            pattern,
            matched,
            ..
        } = &self.subscription;
        let names = name_bytes(topics) + name_bytes(matched);
        self.client.bytes() + (self.rack_id.len() + pattern.len()) as u64 + names
    }
}

/// What a member's subscription to these topics takes in memory.
pub(super) fn name_bytes(names: &BTreeSet<String>) -> u64 {
    names.iter().map(|name| 48 + name.len() as u64).sum()
}

impl ConsumerGroup {
    pub fn is_unused(&self) -> bool {
        self.epoch == 0
    }

    pub fn assignment_epoch(&self) -> i32 {
        self.stale_epoch.unwrap_or(self.epoch)
    }

    /// The member with that id, unless another has taken over its instance id.
    pub fn member(&self, id: &str, instance_id: &str) -> Result<&ConsumerMember, Refusal> {
        member_of(&self.members, id, instance_id)
    }

    pub fn with_pattern(&self, pattern: &str) -> impl Iterator<Item = (&String, &ConsumerMember)> {
        let members = self.members.iter();
        members.filter(move |(_, member)| member.subscription.pattern == pattern)
    }

    /// The one that most members prefer.
    pub fn assignor(&self) -> &str {
        if self.is_share {
            return assignors::SIMPLE;
        }
        let mut votes = BTreeMap::<&str, usize>::new();
        for member in self.members.values() {
            *votes.entry(&member.subscription.assignor).or_default() += 1;
        }
        votes.remove("");
        let winner = votes.into_iter().max_by_key(|(_, votes)| *votes);
        winner.map_or(DEFAULT_ASSIGNOR, |(name, _)| name)
    }

    /// The member that each partition is on its way to.
    pub fn next_owners(&self) -> BTreeMap<Partition, &String> {
        let incoming = self.members.iter().flat_map(|(id, member)| {
            let lacking = member
                .target
                .iter()
                .filter(|one| !member.assigned.contains_key(one));
            lacking.map(move |partition| (*partition, id))
        });
        incoming.collect()
    }

    /// Whether some member may be reading the topic.
    pub(in crate::consumer_groups) fn reads(&self, topic_id: u64) -> bool {
        let has = |partitions: &BTreeMap<Partition, i32>| {
            let mut of_topic = partitions.range((topic_id, 0)..=(topic_id, u32::MAX));
            of_topic.next().is_some()
        };
        let mut members = self.members.values();
        members.any(|member| has(&member.assigned) || has(&member.revoking))
    }

    /// Whether the member has the group's epoch and nothing to revoke. It may still wait for partitions.
    pub(super) fn is_current(&self, member: &ConsumerMember) -> bool {
        member.epoch == self.epoch && member.revoking.is_empty()
    }

    pub(super) fn is_reconciled(&self, member: &ConsumerMember) -> bool {
        self.is_current(member) && member.assigned.len() == member.target.len()
    }

    pub(super) fn is_stable(&self) -> bool {
        self.members.values().all(|one| self.is_reconciled(one))
    }

    /// The partitions of a member's target that it lacks and no other member owns.
    pub(super) fn free_for(&self, id: &str, member: &ConsumerMember) -> BTreeSet<Partition> {
        let mut free = member.target.clone();
        free.retain(|partition| !member.assigned.contains_key(partition));
        if !free.is_empty() && !self.is_share {
            let others = self.members.iter().filter(|(other, _)| *other != id);
            for partition in others.flat_map(|(_, other)| other.owned()) {
                free.remove(partition);
            }
        }
        free
    }

    /// Moves a member as far towards its target as it can go. `owned` is what it says that it reads.
    pub(super) fn reconcile(
        &self,
        id: &str,
        member: &mut ConsumerMember,
        owned: Option<&BTreeSet<Partition>>,
    ) {
        let reads_any = |partitions: &BTreeMap<Partition, i32>| {
            let mut partitions = partitions.keys();
            partitions.any(|partition| owned.is_none_or(|owned| owned.contains(partition)))
        };
        if self.is_reconciled(member) || reads_any(&member.revoking) {
            return;
        }
        member.revoking.clear();
        let assigned = std::mem::take(&mut member.assigned).into_iter();
        let (kept, lost) = assigned.partition(|(partition, _)| member.target.contains(partition));
        member.assigned = kept;
        if reads_any(&lost) {
            // A late heartbeat from the epoch before must not pass for the acknowledgement.
            member.previous_epoch = member.epoch;
            member.revoking = lost;
            return;
        }
        let free = self.free_for(id, member).into_iter();
        member.assigned.extend(free.map(|one| (one, self.epoch)));
        if member.epoch != self.epoch {
            member.previous_epoch = std::mem::replace(&mut member.epoch, self.epoch);
        }
    }
}

impl Group {
    /// Puts a member in the place of `previous_id`, if there is one, and reconciles it.
    pub(super) fn admit(
        &mut self,
        previous_id: &str,
        (id, member): (&str, ConsumerMember),
        facts: &[TopicFacts],
        owned: Option<&BTreeSet<Partition>>,
        policy: MigrationPolicy,
    ) {
        let (epoch, assignor) = (
            self.consumer.assignment_epoch(),
            self.consumer.assignor().to_owned(),
        );
        let previous = self.consumer.members.remove(previous_id);
        let was_consumer = previous.as_ref().is_some_and(|old| !old.is_classic());
        let old = previous.map(|old| old.subscription);
        let is_same = old.as_ref() == Some(&member.subscription);
        let has_same_topics = old
            .unwrap_or_default()
            .has_same_topics(&member.subscription);
        self.consumer.members.insert(id.to_owned(), member);
        if !is_same {
            self.note_topics(facts);
        }
        if is_same
            || self.consumer.kafka_parity && has_same_topics && self.consumer.assignor() == assignor
        {
            self.refresh_targets();
        } else {
            self.retarget();
        }
        if let Some(mut member) = self.consumer.members.remove(id) {
            self.consumer.reconcile(id, &mut member, owned);
            if !is_same && !member.revoking.is_empty() {
                // It stops reading what it has unsubscribed from, even while an earlier revocation is open.
                let topics = member
                    .subscription
                    .names()
                    .filter_map(|name| self.topics.get(name));
                let ids = btree::set(topics.map(|topic| topic.topic_id));
                let dropped = member
                    .assigned
                    .extract_if(.., |(id, _), _| !ids.contains(id));
                member.revoking.extend(dropped);
            }
            self.consumer.members.insert(id.to_owned(), member);
        }
        let group = &self.consumer;
        let is_handover =
            group.kafka_parity && was_consumer && group.epoch == epoch && group.is_stable();
        if self.downgrade(policy) && is_handover {
            // A static member has only changed its protocol. It leads, since no other member would learn that it does.
            (self.classic.preparing, self.classic.leader) = (false, id.to_owned());
        }
        self.prune();
    }

    /// Follows the removal of members.
    pub(super) fn members_left(&mut self, policy: MigrationPolicy, stamp_us: u64) {
        if !self.downgrade(policy) {
            self.next_epoch();
            let group = &self.consumer;
            if !group.kafka_parity || group.is_share || group.members.is_empty() {
                self.compute_targets();
            }
        }
        if self.consumer.members.is_empty() {
            // An emptied map keeps its root node.
            self.consumer.members.clear();
        }
        self.active_us = stamp_us;
        self.prune();
    }

    /// Computes new targets if a subscribed topic was created, was deleted or has grown.
    pub(in crate::consumer_groups) fn retarget_if_topics_changed(&mut self) {
        if !self.consumer.members.is_empty()
            && !self.subscribed().values().eq(&self.consumer.topics)
        {
            self.retarget();
        }
    }

    /// Brings the targets up to date, in the same epoch unless the topics have changed or the group was just converted.
    fn refresh_targets(&mut self) {
        self.retarget_if_topics_changed();
        if self.consumer.stale_epoch.is_some() {
            self.compute_targets();
        }
        if self.consumer.kafka_parity {
            self.consumer.epoch = self.consumer.epoch.max(FIRST_EPOCH);
        }
    }

    fn retarget(&mut self) {
        self.next_epoch();
        self.compute_targets();
    }

    fn next_epoch(&mut self) {
        self.consumer.topics = self.subscribed().into_values().collect();
        self.consumer.stale_epoch = Some(self.consumer.assignment_epoch());
        self.consumer.epoch = self.consumer.epoch.max(FIRST_EPOCH).saturating_add(1);
    }

    fn compute_targets(&mut self) {
        let targets = assignors::assign(&self.consumer, &self.subscribed());
        self.consumer.stale_epoch = None;
        for (member, target) in self.consumer.members.values_mut().zip(targets) {
            if member.epoch == STATIC_LEAVE && !self.consumer.kafka_parity {
                // It reads nothing, so nobody needs to wait for it.
                member.assigned.retain(|one, _| target.contains(one));
            }
            member.target = target;
        }
    }

    /// The id and partition count of each subscribed topic that exists, by name.
    fn subscribed(&self) -> BTreeMap<&str, (u64, u32)> {
        let members = self.consumer.members.values();
        let names = members.flat_map(|member| member.subscription.names());
        let mut found = BTreeMap::new();
        for (name, topic) in names.filter_map(|name| self.topics.get_key_value(name)) {
            let partitions = self.partitions_of(topic) as u32;
            found.insert(name.as_str(), (topic.topic_id, partitions));
        }
        found
    }

    pub fn topic_names(&self) -> BTreeMap<u64, &str> {
        let topics = self.topics.iter();
        topics
            .map(|(name, topic)| (topic.topic_id, name.as_str()))
            .collect()
    }
}
