//! Converts a live group from the classic protocol and back. Every member keeps its partitions.

use super::{
    ConsumerGroup, ConsumerMember, MigrationPolicy, Partition, Subscription,
    heartbeat::SUBSCRIPTIONS,
};
use crate::{
    consumer_groups::{
        Group, Refusal, TopicSlots,
        classic::{ClassicGroup, ClassicMember, consumer_protocol},
        state::too_many,
    },
    failure::Reason,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Their members need no user data in an assignment, though librdkafka puts some there.
const STANDARD_ASSIGNORS: [&str; 4] = ["range", "roundrobin", "sticky", "cooperative-sticky"];

impl Subscription {
    /// What a classic member asks for with its preferred protocol.
    pub(super) fn of_classic(client: &ClassicMember) -> Option<Self> {
        let topics = consumer_protocol::subscription(&client.protocols.first()?.1)?;
        Some(Self {
            topics: topics.into_iter().map(str::to_owned).collect(),
            ..Self::default()
        })
    }
}

impl Group {
    /// The classic members, each with its latest assignment as its target. Refusals are in Kafka's words.
    pub(super) fn upgraded(
        &self,
        name: &str,
        policy: MigrationPolicy,
        most_subscriptions: usize,
    ) -> Result<ConsumerGroup, Refusal> {
        let refuse = |why: &str| {
            let text =
                format!("Cannot upgrade classic group {name} to consumer group because {why}.");
            Refusal::new(Reason::GroupNotFound, text)
        };
        if !policy.allows_upgrade() {
            return Err(refuse("online upgrade is disabled"));
        }
        if !self.classic.has_consumers() {
            return Err(refuse(
                "the group does not use the consumer embedded protocol",
            ));
        }
        let epoch = self.classic.generation;
        let mut taken = BTreeSet::new();
        let mut take = |mut partitions: BTreeSet<Partition>| -> BTreeMap<Partition, i32> {
            partitions.retain(|partition| taken.insert(*partition));
            partitions.into_iter().map(|one| (one, epoch)).collect()
        };
        let is_standard = STANDARD_ASSIGNORS.contains(&self.classic.protocol.as_str());
        let (mut members, mut subscriptions) = (BTreeMap::new(), 0);
        for (id, client) in &self.classic.members {
            if !is_standard && consumer_protocol::has_user_data(&client.assignment) {
                return Err(refuse(
                    "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
                     assignor before re-attempting the upgrade",
                ));
            }
            let subscription = Subscription::of_classic(client);
            let subscription = subscription
                .ok_or_else(|| refuse("the embedded consumer protocol is malformed"))?;
            subscriptions += subscription.topics.len();
            if subscriptions > most_subscriptions {
                return Err(too_many(SUBSCRIPTIONS, most_subscriptions));
            }
            let assigned = take(self.by_id(consumer_protocol::assignment(&client.assignment)));
            let member = ConsumerMember {
                client: ClassicMember {
                    assignment: Bytes::new(),
                    ..client.clone()
                },
                subscription,
                epoch,
                previous_epoch: epoch,
                target: assigned.keys().copied().collect(),
                assigned,
                ..ConsumerMember::default()
            };
            members.insert(id.clone(), member);
        }
        // In a cooperative rebalance, a partition that is in no assignment may still be with the member that last reported it.
        for member in members.values_mut() {
            member.revoking = take(self.reported_by(&member.client));
        }
        Ok(ConsumerGroup {
            epoch,
            members,
            ..ConsumerGroup::default()
        })
    }

    /// Turns classic if all members are, and starts a rebalance. That waits until all have the group's epoch, which becomes the
    /// generation: any other member could not commit before it rejoins.
    pub(super) fn downgrade(&mut self, policy: MigrationPolicy) -> bool {
        let group = &self.consumer;
        let is_ready = |member: &ConsumerMember| member.is_classic() && group.is_current(member);
        if !policy.allows_downgrade()
            || group.members.is_empty()
            || !group.members.values().all(is_ready)
        {
            return false;
        }
        let (names, mut topics) = (self.topic_names(), BTreeSet::new());
        let members = group.members.iter().map(|(id, member)| {
            topics.extend(member.subscription.topics.iter().cloned());
            let member = ClassicMember {
                waiting: false,
                assignment: consumer_protocol::encode_assignment(&member.assigned_by_name(&names)),
                ..member.client.clone()
            };
            (id.clone(), member)
        });
        let members = members.collect();
        self.classic = ClassicGroup::rebalancing(group.epoch, members, topics);
        self.consumer = ConsumerGroup::default();
        true
    }

    /// The partitions that a classic member owned when it joined.
    pub(super) fn reported_by(&self, client: &ClassicMember) -> BTreeSet<Partition> {
        let preferred = client.protocols.first();
        self.by_id(preferred.and_then(|(_, metadata)| consumer_protocol::owned(metadata)))
    }

    /// Leaves out what the group does not know.
    fn by_id(&self, named: Option<BTreeSet<(&str, u32)>>) -> BTreeSet<Partition> {
        let known = named.into_iter().flatten().filter_map(|(name, index)| {
            self.slot(name, index)?;
            Some((self.topics.get(name)?.topic_id, index))
        });
        known.collect()
    }
}

impl ConsumerMember {
    pub(super) fn assigned_by_name(&self, names: &BTreeMap<u64, &str>) -> Vec<TopicSlots> {
        let assigned: Vec<_> = self.assigned.keys().collect();
        let topics = assigned.chunk_by(|a, b| a.0 == b.0).filter_map(|of_topic| {
            Some(TopicSlots {
                topic: (*names.get(&of_topic[0].0)?).to_owned(),
                partitions: of_topic.iter().map(|(_, index)| *index).collect(),
            })
        });
        topics.collect()
    }
}
