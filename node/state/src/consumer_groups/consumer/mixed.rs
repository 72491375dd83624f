//! Classic members in a group of the consumer protocol.
//!
//! Each has a generation of its own, its member epoch. A heartbeat tells it to rejoin, a join reconciles it at once, and a sync
//! returns what it is assigned. None of them leads.

use super::{ConsumerGroup, ConsumerMember, MigrationPolicy, Subscription};
use crate::{
    consumer_groups::{
        Group, GroupsState, Refusal,
        classic::{
            ClassicJoin, ClassicLeave, ClassicMember, Identity, check_generation, check_protocols,
            consumer_protocol, leaving_member, rebalancing, static_member,
        },
        unknown_member,
    },
    failure::Reason,
};
use bytes::Bytes;

impl GroupsState {
    /// The group, if it uses the consumer protocol and has members.
    pub fn mixed_group(&self, name: &str) -> Option<&Group> {
        let group = self.consumer_group(name);
        group.filter(|group| !group.consumer.members.is_empty())
    }

    /// Fails unless the group takes classic members with the protocols of this one.
    pub(in crate::consumer_groups) fn check_mixed_join(
        &self,
        group: &Group,
        join: &ClassicJoin,
    ) -> Result<(), Refusal> {
        if self.migration_policy() == MigrationPolicy::Disabled {
            let text = "the group uses the consumer protocol, and kafka.consumer_migration_policy is disabled";
            return Err(Refusal::new(Reason::GroupHasMembers, text));
        }
        let members = &group.consumer.members;
        let own = static_member(members, &join.member.instance_id).unwrap_or(&join.member_id);
        let others = members
            .iter()
            .filter(|(id, other)| *id != own && other.is_classic());
        let others = others.map(|(_, other)| &other.client);
        check_protocols(join, consumer_protocol::PROTOCOL_TYPE, others)
    }

    /// The coordinator's periodic work adds any topics that the group does not know yet.
    pub(in crate::consumer_groups) fn mixed_join(
        &mut self,
        join: &ClassicJoin,
        stamp_us: u64,
    ) -> Result<(), Refusal> {
        let (id, instance_id) = (&join.member_id, &join.member.instance_id);
        let group = self.group(&join.group).ok_or_else(|| unknown_member(id))?;
        let members = &group.consumer.members;
        self.check_mixed_join(group, join)?;
        if !join.is_new {
            group.consumer.classic_member(id, instance_id)?;
        }
        let previous_id = static_member(members, instance_id).unwrap_or(id).clone();
        let subscription = Subscription::of_classic(&join.member).ok_or_else(|| {
            let text = "the member's subscription is malformed";
            Refusal::new(Reason::GroupHasMembers, text)
        })?;
        let previous = members.get(&previous_id);
        let member = ConsumerMember {
            client: join.member.clone(),
            subscription,
            ..previous.cloned().unwrap_or_default()
        };
        let new = (&member, &Default::default());
        self.check_room(&join.group, &group.consumer, previous, new, &[])?;
        let owned = group.reported_by(&join.member);
        let policy = self.migration_policy();
        self.change(&join.group, |group| {
            group.admit(&previous_id, (id, member), &[], Some(&owned), policy);
            group.active_us = stamp_us;
        });
        Ok(())
    }
}

impl Group {
    /// Removes members of either protocol, each with its own result.
    pub(in crate::consumer_groups) fn mixed_leave(
        &mut self,
        leave: &ClassicLeave,
        policy: MigrationPolicy,
        stamp_us: u64,
    ) -> Vec<Result<(), Refusal>> {
        let (is_share, members) = (self.is_share(), &mut self.consumer.members);
        let results = leave.members.iter().map(|member| {
            if is_share && member.generation < 0 {
                return Err(unknown_member(&member.member_id));
            }
            let id = leaving_member(members, member)?;
            members.remove(&id);
            Ok(())
        });
        let results: Vec<_> = results.collect();
        if results.iter().any(Result::is_ok) {
            self.members_left(policy, stamp_us);
        }
        results
    }

    /// A classic member with its assignment, unless it must rejoin first.
    pub fn mixed_sync(&self, sender: &Identity) -> Result<(&ClassicMember, Bytes), Refusal> {
        let member = self.consumer.in_generation(sender)?;
        if member.epoch < self.consumer.assignment_epoch() && member.revoking.is_empty() {
            return Err(rebalancing());
        }
        let (_, metadata) = &member.client.protocols[0];
        let topics = member.assigned_by_name(&self.topic_names());
        let assignment = consumer_protocol::encode_assignment_for(metadata, &topics);
        Ok((&member.client, assignment))
    }
}

impl ConsumerGroup {
    pub fn classic_member(&self, id: &str, instance_id: &str) -> Result<&ConsumerMember, Refusal> {
        let member = self.member(id, instance_id)?;
        let classic = member.is_classic().then_some(member);
        classic.ok_or_else(|| unknown_member(id))
    }

    /// Whether a classic member's heartbeat tells it to rejoin.
    pub fn must_rejoin(&self, sender: &Identity) -> Result<bool, Refusal> {
        Ok(self.waits_for(&sender.member_id, self.in_generation(sender)?))
    }

    /// Whether the next step is the member's: to revoke partitions, or to rejoin if it is classic.
    pub(super) fn waits_for(&self, id: &str, member: &ConsumerMember) -> bool {
        if !member.is_classic() {
            return !member.revoking.is_empty();
        }
        // A join interrupts an eager member, so it waits until all that it lacks is free.
        let lacks = member.target.len().saturating_sub(member.assigned.len());
        !self.is_current(member) || lacks > 0 && self.free_for(id, member).len() == lacks
    }

    fn in_generation(&self, sender: &Identity) -> Result<&ConsumerMember, Refusal> {
        let member = self.classic_member(&sender.member_id, &sender.instance_id)?;
        check_generation(member.epoch, sender).map(|()| member)
    }
}
