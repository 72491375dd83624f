//! Checks and applies a heartbeat. The coordinator runs the same checks first, and proposes only what changes the group.

use super::{
    ConsumerGroup, ConsumerHeartbeat, ConsumerMember, JOIN, LEAVE, RevocationTimeout, STATIC_LEAVE,
    Subscription, group::name_bytes, protocol::PARTITION_BYTES,
};
use crate::{
    consumer_groups::{
        Group, GroupsState, Protocol, Refusal, TopicFacts,
        classic::{ClassicMember, static_member},
        membership::Membership,
        state::too_many,
        unknown_member,
    },
    failure::Reason,
    support::btree,
};
use std::{borrow::Cow, collections::BTreeSet};

/// A pattern subscribes every member to many topics, so these groups may have this many times the subscriptions of native ones.
const SUBSCRIPTIONS_FACTOR: usize = 10;
pub(super) const SUBSCRIPTIONS: &str =
    "subscribed topics per consumer group, summed over its members";

/// A heartbeat that has passed the checks.
struct Accepted {
    /// The members of a classic group that it converts.
    upgraded: Option<ConsumerGroup>,
    /// The member that it updates or replaces.
    previous_id: String,
    /// Not yet reconciled.
    member: ConsumerMember,
    discovered: Discovered,
}

/// Topics that the sender is the first to match. The other members with its pattern subscribe to them in the same rebalance.
/// None of them is assigned such a topic before its own heartbeat has checked its rights.
#[derive(Default)]
pub(super) struct Discovered {
    topics: BTreeSet<String>,
    /// The ids of those other members.
    members: Vec<String>,
}

impl GroupsState {
    /// The group, if its latest members used the consumer protocol.
    pub fn consumer_group(&self, name: &str) -> Option<&Group> {
        let group = self.group(name);
        group.filter(|group| group.membership().protocol() == Protocol::Consumer)
    }

    pub fn consumer_member(&self, group: &str, id: &str) -> Result<&ConsumerMember, Refusal> {
        let group = self.group(group).ok_or_else(|| unknown_member(id))?;
        group.consumer.member(id, "")
    }

    /// Whether the heartbeat cannot be answered without the sender's partitions, if the sender has missed a response. It would
    /// be fenced, or be asked to revoke what it never got, which no client acknowledges. `announced` is the member's
    /// [step](ConsumerMember::step) in the response that first carried its epoch: a sender that has the epoch has those partitions.
    pub fn needs_owned(&self, beat: &ConsumerHeartbeat, announced: Option<(i32, u32)>) -> bool {
        let group = self
            .consumer_group(&beat.group)
            .map(|group| &group.consumer);
        let member = group.and_then(|group| Some((group, group.members.get(&beat.member_id)?)));
        beat.owned.is_none()
            && member.is_some_and(|(group, member)| {
                beat.epoch != member.epoch
                    || !member.revoking.is_empty()
                    || !group.is_current(member) && announced != Some(member.step())
            })
    }

    pub fn is_changed_by(&self, beat: &ConsumerHeartbeat) -> Result<bool, Refusal> {
        let mut member = self.accept(beat)?.member;
        let Some(group) = self.group(&beat.group).filter(|_| !beat.leaves()) else {
            return Ok(true);
        };
        let (group, id) = (&group.consumer, &beat.member_id);
        group.reconcile(id, &mut member, beat.owned.as_ref());
        Ok(group.stale_epoch.is_some() || group.members.get(id) != Some(&member))
    }

    pub(super) fn consumer_heartbeat(
        &mut self,
        beat: &ConsumerHeartbeat,
        stamp_us: u64,
    ) -> Result<(), Refusal> {
        let Accepted {
            upgraded,
            previous_id,
            mut member,
            discovered,
        } = self.accept(beat)?;
        let (kafka_parity, policy) = (self.has_kafka_parity(), self.migration_policy());
        self.change_or_make(&beat.group, |group| {
            group.classic = Default::default();
            if let Some(upgraded) = upgraded {
                group.consumer = upgraded;
            }
            group.consumer.is_share = beat.is_share();
            group.consumer.kafka_parity = kafka_parity;
            group.active_us = stamp_us;
            match beat.epoch {
                LEAVE => {
                    group.consumer.members.remove(&previous_id);
                    group.members_left(policy, stamp_us);
                }
                STATIC_LEAVE => {
                    member.epoch = STATIC_LEAVE;
                    member.revoking.clear();
                    if !kafka_parity {
                        member.assigned.retain(|one, _| member.target.contains(one));
                    }
                    member.assigned.values_mut().for_each(|since| *since = JOIN);
                    group.consumer.members.insert(previous_id, member);
                }
                _ => {
                    for id in &discovered.members {
                        if let Some(other) = group.consumer.members.get_mut(id) {
                            let topics = discovered.topics.iter().cloned();
                            other.subscription.matched.extend(topics);
                        }
                    }
                    let member = (beat.member_id.as_str(), member);
                    group.admit(
                        &previous_id,
                        member,
                        &beat.facts,
                        beat.owned.as_ref(),
                        policy,
                    );
                }
            }
        });
        Ok(())
    }

    pub(super) fn time_out_revocation(&mut self, timeout: &RevocationTimeout, stamp_us: u64) {
        let policy = self.migration_policy();
        self.change(&timeout.group, |group| {
            let (members, id) = (&group.consumer, &timeout.member_id);
            let member = members.members.get(id);
            if member.is_some_and(|one| one.step() == timeout.step && members.waits_for(id, one)) {
                group.consumer.members.remove(id);
                group.members_left(policy, stamp_us);
            }
        });
    }

    /// Whether an unknown member is told to rejoin. A restore or a link makes a group with only offsets, while its members may run.
    fn may_rejoin(&self, name: &str) -> bool {
        self.group(name)
            .is_some_and(|group| match group.membership().protocol() {
                Protocol::Native => group.member_count() == 0 && !group.is_empty(),
                protocol => protocol == Protocol::Consumer,
            })
    }

    fn accept(&self, beat: &ConsumerHeartbeat) -> Result<Accepted, Refusal> {
        match beat.max_share_members {
            Some(most) => self.check_share_heartbeat(beat, most as usize)?,
            // Before `kafka-parity` a group vanished with its last member, which must then be told to rejoin.
            None if beat.epoch != JOIN
                && self.has_kafka_parity()
                && !self.may_rejoin(&beat.group) =>
            {
                let text = format!("Consumer group {} not found.", beat.group);
                return Err(Refusal::new(Reason::GroupNotFound, text));
            }
            None => self.check_not_share(&beat.group, Reason::GroupNotFound)?,
        }
        let none = Group::default();
        let group = self.group(&beat.group).unwrap_or(&none);
        let members = match group.membership().protocol() {
            _ if beat.epoch != JOIN || beat.is_share() || !group.excludes(Protocol::Consumer) => {
                Cow::Borrowed(&group.consumer)
            }
            Protocol::Classic => {
                let upgraded = group.upgraded(
                    &beat.group,
                    self.migration_policy(),
                    self.most_subscriptions(),
                )?;
                let added = upgraded
                    .member_bytes()
                    .saturating_sub(group.classic.member_bytes());
                self.check_growth(&beat.group, &[], added)?;
                Cow::Owned(upgraded)
            }
            _ => {
                let text = "the consumer group has native members, so Kafka clients cannot join it";
                return Err(Refusal::new(Reason::GroupNotFound, text));
            }
        };
        let previous_id = members.sender(beat)?.clone();
        let previous = members.members.get(&previous_id);
        let mut member = previous.cloned().unwrap_or_default();
        let mut discovered = Discovered::default();
        if !beat.leaves() {
            member.update(beat);
            if previous.is_none_or(|old| old.subscription != member.subscription) {
                discovered = members.discovered_by(&previous_id, &member.subscription);
            }
            let new = (&member, &discovered);
            self.check_room(&beat.group, &members, previous, new, &beat.facts)?;
        }
        Ok(Accepted {
            upgraded: match members {
                Cow::Owned(upgraded) => Some(upgraded),
                Cow::Borrowed(_) => None,
            },
            previous_id,
            member,
            discovered,
        })
    }

    fn most_subscriptions(&self) -> usize {
        self.bounds
            .subscriptions
            .saturating_mul(SUBSCRIPTIONS_FACTOR)
    }

    /// Whether `member` fits in the place of `previous`. One that asks for nothing new always does.
    pub(super) fn check_room(
        &self,
        name: &str,
        group: &ConsumerGroup,
        previous: Option<&ConsumerMember>,
        (member, discovered): (&ConsumerMember, &Discovered),
        facts: &[TopicFacts],
    ) -> Result<(), Refusal> {
        let bounds = self.bounds;
        if previous.is_none() && group.members.len() >= bounds.members {
            return Err(too_many("members per consumer group", bounds.members));
        }
        let added = member.bytes();
        let added = added.saturating_sub(previous.map_or(0, ConsumerMember::bytes));
        if previous.is_some_and(|old| old.subscription == member.subscription) {
            let added = if member.is_classic() { added } else { 0 };
            return self.check_growth(name, &[], added);
        }
        let count = |member: &ConsumerMember| member.subscription.names().count();
        let sharers = discovered.members.len();
        let before = previous.map_or(0, count);
        let after = count(member) + sharers * discovered.topics.len();
        let added = added + sharers as u64 * name_bytes(&discovered.topics);
        let others = group.members.values().map(count).sum::<usize>() - before;
        let most = self.most_subscriptions();
        if after > before && others + after > most {
            return Err(too_many(SUBSCRIPTIONS, most));
        }
        let covered = btree::set(group.topics.iter().map(|(id, _)| *id));
        let new = facts.iter().filter(|one| !covered.contains(&one.topic_id));
        let partitions: u64 = new.map(|one| u64::from(one.partitions)).sum();
        self.check_growth(name, facts, added + partitions * PARTITION_BYTES)
    }
}

impl ConsumerGroup {
    fn discovered_by(&self, id: &str, subscription: &Subscription) -> Discovered {
        let (mut topics, mut members) = (subscription.matched.clone(), Vec::new());
        for (other_id, other) in self.with_pattern(&subscription.pattern) {
            topics.retain(|name| !other.subscription.matched.contains(name));
            if topics.is_empty() {
                return Discovered::default();
            }
            members.extend((other_id != id).then(|| other_id.clone()));
        }
        Discovered { topics, members }
    }

    /// The id of the member that a heartbeat updates or replaces, or its own if it adds one.
    fn sender<'a>(&'a self, beat: &'a ConsumerHeartbeat) -> Result<&'a String, Refusal> {
        let (id, instance_id) = (&beat.member_id, &beat.instance_id);
        if beat.epoch != JOIN {
            let member = self.member(id, instance_id)?;
            if member.is_classic() {
                return Err(unknown_member(id));
            }
            return member.check_heartbeat_epoch(beat).map(|()| id);
        }
        let Some(holder) = static_member(&self.members, instance_id).filter(|one| *one != id)
        else {
            return Ok(id);
        };
        // A classic static member stops without a word.
        let previous = &self.members[holder];
        if self.members.contains_key(id) || previous.epoch != STATIC_LEAVE && !previous.is_classic()
        {
            let text = format!(
                "instance id {instance_id:?} belongs to member {holder:?} until that leaves or its session ends"
            );
            return Err(Refusal::new(Reason::GroupHasMembers, text));
        }
        Ok(holder)
    }
}

impl ConsumerMember {
    /// The previous epoch is accepted from a member that has only missed a response.
    fn check_heartbeat_epoch(&self, beat: &ConsumerHeartbeat) -> Result<(), Refusal> {
        let missed_response = || {
            let mut owned = beat.owned.iter().flatten();
            beat.epoch == self.previous_epoch
                && beat.epoch < self.epoch
                && beat.owned.is_some()
                && owned.all(|partition| self.assigned.contains_key(partition))
        };
        if beat.leaves() || beat.epoch == self.epoch || missed_response() {
            return Ok(());
        }
        let text = format!(
            "the member has epoch {}, and the request {}: it must give up its partitions and rejoin",
            self.epoch, beat.epoch
        );
        Err(Refusal::new(Reason::StaleGeneration, text))
    }

    fn update(&mut self, beat: &ConsumerHeartbeat) {
        fn set<T: Clone>(field: &mut T, given: &Option<T>) {
            if let Some(given) = given {
                field.clone_from(given);
            }
        }
        if beat.epoch == JOIN {
            self.client = ClassicMember {
                instance_id: beat.instance_id.clone(),
                client_id: beat.client_id.clone(),
                client_host: beat.client_host.clone(),
                ..ClassicMember::default()
            };
            // As in Kafka, the member of a share group keeps its rack.
            if !beat.is_share() {
                self.rack_id.clear();
            }
            self.subscription = Subscription::default();
        }
        let (client, subscription) = (&mut self.client, &mut self.subscription);
        client.session_timeout_ms = beat.session_timeout_ms;
        set(&mut client.rebalance_timeout_ms, &beat.rebalance_timeout_ms);
        set(&mut self.rack_id, &beat.rack_id);
        set(&mut subscription.topics, &beat.topics);
        set(&mut subscription.pattern, &beat.pattern);
        set(&mut subscription.matched, &beat.matched);
        set(&mut subscription.assignor, &beat.assignor);
    }
}
