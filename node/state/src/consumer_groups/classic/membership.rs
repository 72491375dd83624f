//! The members of one classic group, and its rebalance. These types are also the snapshot format.

use super::{
    ClassicJoin, ClassicSync, Identity, RebalanceTimeout, check_generation, check_protocols,
    consumer_protocol, leaving_member, member_of, static_member,
};
use crate::{
    consumer_groups::{Refusal, group::ENTRY_BYTES},
    failure::Reason,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::collections::{BTreeMap, BTreeSet};

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ClassicMember: version 0, compat 0 {
        /// Empty: not a static member.
        instance_id: String,
        client_id: String,
        client_host: String,
        session_timeout_ms: u32,
        rebalance_timeout_ms: u32,
        /// Names with their metadata, the preferred protocol first.
        protocols: Vec<(String, Bytes)>,
        /// It has joined the rebalance that is being prepared, and waits for the others.
        waiting: bool,
        assignment: Bytes,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct ClassicGroup: version 0, compat 0 {
        /// Empty unless the group's latest members were classic.
        protocol_type: String,
        /// The one selected for this generation.
        protocol: String,
        generation: i32,
        /// A member id.
        leader: String,
        /// The members must rejoin.
        preparing: bool,
        /// The leader has sent this generation's assignment.
        assigned: bool,
        /// By member id.
        members: BTreeMap<String, ClassicMember>,
        /// The topics of the latest assignment.
        topics: BTreeSet<String>,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Empty,
    Preparing,
    Completing,
    Stable,
}

impl Phase {
    /// Kafka's name for the group state.
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Preparing => "PreparingRebalance",
            Self::Completing => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

impl ClassicMember {
    pub fn metadata(&self, protocol: &str) -> Option<&Bytes> {
        let found = self.protocols.iter().find(|(name, _)| name == protocol);
        found.map(|(_, metadata)| metadata)
    }

    fn subscription(&self, protocol: &str) -> Option<BTreeSet<&str>> {
        consumer_protocol::subscription(self.metadata(protocol)?)
    }

    /// Its approximate size in memory, with its id.
    pub fn bytes(&self) -> u64 {
        let texts = self.instance_id.len() + self.client_id.len() + self.client_host.len();
        let protocols = self.protocols.iter();
        let protocols = protocols.map(|(name, metadata)| 64 + name.len() + metadata.len());
        2 * ENTRY_BYTES + (texts + protocols.sum::<usize>() + self.assignment.len()) as u64
    }
}

impl ClassicGroup {
    /// A group of consumers that have their assignments and must all rejoin.
    pub fn rebalancing(
        generation: i32,
        members: BTreeMap<String, ClassicMember>,
        topics: BTreeSet<String>,
    ) -> Self {
        let mut group = Self {
            protocol_type: consumer_protocol::PROTOCOL_TYPE.to_owned(),
            protocol: String::new(),
            generation,
            leader: members.keys().next().cloned().unwrap_or_default(),
            preparing: true,
            assigned: true,
            members,
            topics,
        };
        group.protocol = group.select_protocol();
        group
    }

    /// Whether the group's latest members, if any, were of another protocol.
    pub fn is_unused(&self) -> bool {
        self.protocol_type.is_empty() && self.members.is_empty()
    }

    /// Fails unless this is a member in the current generation.
    pub(super) fn check_member(&self, member: &Identity) -> Result<(), Refusal> {
        self.member(&member.member_id, &member.instance_id)?;
        check_generation(self.generation, member)
    }

    pub fn phase(&self) -> Phase {
        match (self.members.is_empty(), self.preparing, self.assigned) {
            (true, ..) => Phase::Empty,
            (_, true, _) => Phase::Preparing,
            (.., false) => Phase::Completing,
            (.., true) => Phase::Stable,
        }
    }

    /// Whether the members are consumers, and not, for example, Kafka Connect workers.
    pub fn has_consumers(&self) -> bool {
        self.protocol_type == consumer_protocol::PROTOCOL_TYPE
    }

    /// The topics in the members' metadata. `None` if any of it is unreadable.
    pub fn subscriptions(&self) -> Option<BTreeSet<&str>> {
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            // A member that has just joined may lack the last generation's protocol.
            let (_, preferred) = member.protocols.first()?;
            topics.extend(consumer_protocol::subscription(
                member.metadata(&self.protocol).unwrap_or(preferred),
            )?);
        }
        Some(topics)
    }

    /// The member with that id, unless another has taken over its instance id.
    pub fn member(&self, id: &str, instance_id: &str) -> Result<&ClassicMember, Refusal> {
        member_of(&self.members, id, instance_id)
    }

    /// The id of the member that a join updates or replaces.
    pub(super) fn predecessor<'a>(&'a self, join: &'a ClassicJoin) -> &'a String {
        static_member(&self.members, &join.member.instance_id).unwrap_or(&join.member_id)
    }

    /// How long each phase of a rebalance may take.
    pub fn rebalance_timeout_ms(&self) -> u32 {
        let timeouts = self
            .members
            .values()
            .map(|member| member.rebalance_timeout_ms);
        timeouts.max().unwrap_or_default()
    }

    pub(super) fn check_join(&self, join: &ClassicJoin) -> Result<(), Refusal> {
        let own = self.predecessor(join);
        let others = self.members.iter().filter(|(id, _)| *id != own);
        let protocol_type = match self.members.is_empty() {
            true => &join.protocol_type,
            false => &self.protocol_type,
        };
        check_protocols(join, protocol_type, others.map(|(_, other)| other))?;
        if !join.is_new {
            self.member(&join.member_id, &join.member.instance_id)?;
        }
        Ok(())
    }

    /// Applies a join that passed [`Self::check_join`].
    pub(super) fn join(&mut self, join: &ClassicJoin) {
        let previous_id = self.predecessor(join).clone();
        let rebalances = self.needs_rebalance(&previous_id, join);
        let previous = self.members.remove(&previous_id).unwrap_or_default();
        if self.leader == previous_id {
            self.leader.clone_from(&join.member_id);
        }
        let member = ClassicMember {
            waiting: rebalances,
            assignment: previous.assignment,
            ..join.member.clone()
        };
        self.members.insert(join.member_id.clone(), member);
        self.protocol_type.clone_from(&join.protocol_type);
        if rebalances {
            self.rebalance();
        }
    }

    fn needs_rebalance(&self, previous_id: &str, join: &ClassicJoin) -> bool {
        let Some(previous) = self.members.get(previous_id) else {
            return true;
        };
        let (new, protocol) = (&join.member, &self.protocol);
        let restarted = previous_id != join.member_id;
        match self.phase() {
            Phase::Empty | Phase::Preparing => true,
            // The leader is assigning to the old member id.
            Phase::Completing => restarted || previous.protocols != new.protocols,
            // The rest of the metadata, such as the owned partitions, differs after any restart.
            Phase::Stable if restarted => {
                new.metadata(protocol).is_none()
                    || self.has_consumers()
                        && previous.subscription(protocol) != new.subscription(protocol)
            }
            // The leader rejoins when it sees that a topic has changed.
            Phase::Stable => self.leader == previous_id || previous.protocols != new.protocols,
        }
    }

    /// Starts or continues a rebalance.
    pub(super) fn rebalance(&mut self) {
        self.preparing = true;
        if self.members.values().all(|member| member.waiting) {
            self.next_generation();
        }
    }

    /// Ends the join phase, unless there are members and none of them can lead.
    fn next_generation(&mut self) {
        let waiting = self.members.iter().filter(|(_, member)| member.waiting);
        match waiting.min_by_key(|(id, _)| **id != self.leader) {
            Some((id, _)) => self.leader = id.clone(),
            None if self.members.is_empty() => {
                self.leader.clear();
                self.topics.clear();
                // An emptied map keeps its root node.
                self.members.clear();
            }
            None => return,
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.select_protocol();
        (self.preparing, self.assigned) = (false, false);
        for member in self.members.values_mut() {
            member.waiting = false;
        }
    }

    /// Each member votes for its first choice among the common protocols. The leader's order breaks a tie.
    fn select_protocol(&self) -> String {
        let members = || self.members.values();
        let offered = self
            .members
            .get(&self.leader)
            .into_iter()
            .flat_map(|leader| &leader.protocols);
        let common: Vec<&String> = offered
            .map(|(name, _)| name)
            .filter(|name| members().all(|member| member.metadata(name).is_some()))
            .collect();
        let mut votes = vec![0_usize; common.len()];
        for member in members() {
            let mut choices = member.protocols.iter();
            if let Some(at) =
                choices.find_map(|(name, _)| common.iter().position(|one| *one == name))
            {
                votes[at] += 1;
            }
        }
        let winner = common
            .into_iter()
            .zip(votes)
            .rev()
            .max_by_key(|(_, votes)| *votes);
        winner.map(|(name, _)| name.clone()).unwrap_or_default()
    }

    pub(super) fn assign(&mut self, sync: &ClassicSync) {
        for (id, member) in &mut self.members {
            // A copy: a slice would keep the whole command in memory, uncounted.
            let assignment = sync
                .assignments
                .get(id)
                .map(|bytes| Bytes::copy_from_slice(bytes));
            member.assignment = assignment.unwrap_or_default();
        }
        self.topics = sync.topics.iter().map(|topic| topic.name.clone()).collect();
        self.assigned = true;
    }

    /// Removes a member. The caller starts the rebalance.
    pub(super) fn remove(&mut self, member: &Identity) -> Result<(), Refusal> {
        let id = leaving_member(&self.members, member)?;
        self.members.remove(&id);
        Ok(())
    }

    pub(super) fn time_out(&mut self, timeout: &RebalanceTimeout) {
        if (timeout.generation, timeout.preparing) != (self.generation, self.preparing) {
            return;
        }
        match self.phase() {
            Phase::Preparing => {
                // A static member stays until its session ends.
                self.members
                    .retain(|_, member| member.waiting || !member.instance_id.is_empty());
                self.next_generation();
            }
            Phase::Completing => {
                self.members.remove(&self.leader);
                self.rebalance();
            }
            Phase::Empty | Phase::Stable => {}
        }
    }
}

/// Tells a member to rejoin.
pub fn rebalancing() -> Refusal {
    Refusal::new(Reason::Stale, "the consumer group is rebalancing")
}
