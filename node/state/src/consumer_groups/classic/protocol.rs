//! A classic group as a [`Membership`].

use super::{
    ClassicCommand, ClassicGroup, ClassicLeave, ClassicMember, Phase, RebalanceTimeout,
    consumer_protocol, rebalancing,
};
use crate::{
    consumer_groups::{
        Group, Refusal,
        membership::{Committer, MemberView, Membership, Protocol, Summary},
    },
    failure::Reason,
};
use bytes::Bytes;
use std::collections::BTreeSet;

impl Membership for ClassicGroup {
    fn protocol(&self) -> Protocol {
        Protocol::Classic
    }

    fn generation(&self) -> u64 {
        self.generation.unsigned_abs().into()
    }

    fn count(&self) -> usize {
        self.members.len()
    }

    fn sessions(&self) -> Vec<(&String, u32)> {
        let members = self.members.iter();
        members
            .map(|(id, one)| (id, one.session_timeout_ms))
            .collect()
    }

    fn subscribed_topics(&self) -> BTreeSet<&str> {
        self.topics.iter().map(String::as_str).collect()
    }

    fn expiry(&self, group: &str, member_ids: Vec<String>) -> Bytes {
        ClassicLeave::expiry(group, member_ids, self.generation)
    }

    fn rebalance_timeouts(&self, group: &str) -> Vec<(u32, Bytes)> {
        if !matches!(self.phase(), Phase::Preparing | Phase::Completing) {
            return Vec::new();
        }
        let command = ClassicCommand::Timeout(RebalanceTimeout {
            group: group.to_owned(),
            generation: self.generation,
            preparing: self.preparing,
        });
        vec![(self.rebalance_timeout_ms(), command.encode())]
    }

    fn fence(&self, committer: Committer<'_>) -> Result<(), Refusal> {
        let is_empty = self.members.is_empty();
        match committer {
            Committer::Native(..) if is_empty => Ok(()),
            Committer::Native(..) => Err(has_kafka_members()),
            Committer::Kafka(commit) if is_empty && commit.member.generation < 0 => Ok(()),
            // Members commit before they rejoin, but own nothing in a generation that has no assignment yet.
            Committer::Kafka(commit) if self.phase() == Phase::Completing => {
                self.check_member(&commit.member).and(Err(rebalancing()))
            }
            Committer::KafkaTransaction(commit) if commit.member.is_anonymous() => Ok(()),
            Committer::Kafka(commit) | Committer::KafkaTransaction(commit) => {
                self.check_member(&commit.member)
            }
        }
    }

    fn member_bytes(&self) -> u64 {
        let topics: usize = self.topics.iter().map(|name| 32 + name.len()).sum();
        let texts = self.protocol_type.len() + self.protocol.len() + topics;
        texts as u64 + self.members.values().map(ClassicMember::bytes).sum::<u64>()
    }

    fn summary(&self) -> Summary<'_> {
        Summary {
            state: self.phase().name(),
            protocol_type: &self.protocol_type,
            assignor: &self.protocol,
        }
    }

    fn describe<'a>(&'a self, group: &'a Group) -> Vec<MemberView<'a>> {
        let has_owners = self.has_consumers() && self.phase() != Phase::Completing;
        let is_stable = self.phase() == Phase::Stable;
        let mut listed = BTreeSet::new();
        let members = self.members.iter().map(|(id, member)| {
            let owned = consumer_protocol::assignment(&member.assignment).filter(|_| has_owners);
            // The leader's assignment is unchecked. Listing a partition once bounds the response.
            let owned = owned.into_iter().flatten().filter(|&(topic, partition)| {
                group.slot(topic, partition).is_some() && listed.insert((topic, partition))
            });
            let metadata = member.metadata(&self.protocol).filter(|_| is_stable);
            MemberView {
                metadata: metadata.cloned().unwrap_or_default(),
                assignment: member.assignment.clone(),
                ..member.view(id, owned.collect())
            }
        });
        members.collect()
    }
}

impl ClassicMember {
    /// Without metadata and assignment.
    pub fn view<'a>(&'a self, id: &'a str, owned: Vec<(&'a str, u32)>) -> MemberView<'a> {
        MemberView {
            id,
            instance_id: &self.instance_id,
            client_id: &self.client_id,
            client_host: &self.client_host,
            session_timeout_ms: self.session_timeout_ms,
            owned,
            metadata: Bytes::new(),
            assignment: Bytes::new(),
        }
    }
}

/// Refuses a native commit or seek.
pub(crate) fn has_kafka_members() -> Refusal {
    let text = "the consumer group has Kafka members: stop them first";
    Refusal::new(Reason::PartitionOwned, text)
}
