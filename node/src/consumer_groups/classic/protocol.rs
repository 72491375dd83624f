//! A classic group as a [`Membership`].

use super::{
    ClassicCommand, ClassicGroup, ClassicLeave, ClassicMember, Identity, Phase, RebalanceTimeout,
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
        let members = member_ids.into_iter().map(|member_id| Identity {
            member_id,
            instance_id: String::new(),
            generation: self.generation,
        });
        let (group, members) = (group.to_owned(), members.collect());
        ClassicCommand::Leave(ClassicLeave { group, members }).encode()
    }

    fn rebalance_timeout(&self, group: &str) -> Option<(u32, Bytes)> {
        matches!(self.phase(), Phase::Preparing | Phase::Completing).then(|| {
            let command = ClassicCommand::Timeout(RebalanceTimeout {
                group: group.to_owned(),
                generation: self.generation,
                preparing: self.preparing,
            });
            (self.rebalance_timeout_ms(), command.encode())
        })
    }

    fn fence(&self, committer: Committer<'_>) -> Result<(), Refusal> {
        let is_empty = self.members.is_empty();
        match committer {
            Committer::Native(..) if is_empty => Ok(()),
            Committer::Native(..) => {
                let text = "the consumer group has Kafka members: stop them first";
                Err(Refusal::new(Reason::PartitionOwned, text))
            }
            Committer::Kafka(member) if is_empty && member.generation < 0 => Ok(()),
            // Members commit before they rejoin, but own nothing in a generation that has no assignment yet.
            Committer::Kafka(member) if self.phase() == Phase::Completing => {
                self.check_member(member).and(Err(rebalancing()))
            }
            // Older Kafka producers name no member; their transactional id alone fences them.
            Committer::KafkaTransaction(member)
                if member.generation < 0 && member.member_id.is_empty() =>
            {
                Ok(())
            }
            Committer::Kafka(member) | Committer::KafkaTransaction(member) => {
                self.check_member(member)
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
        let if_stable = |bytes: Option<&Bytes>| {
            let bytes = bytes.filter(|_| self.phase() == Phase::Stable);
            bytes.cloned().unwrap_or_default()
        };
        let mut listed = BTreeSet::new();
        let members = self.members.iter().map(|(id, member)| {
            let owned = consumer_protocol::assignment(&member.assignment).filter(|_| has_owners);
            // The leader's assignment is unchecked. Listing a partition once bounds the response.
            let owned = owned.into_iter().flatten().filter(|&(topic, partition)| {
                group.slot(topic, partition).is_some() && listed.insert((topic, partition))
            });
            MemberView {
                id,
                instance_id: &member.instance_id,
                client_id: &member.client_id,
                client_host: &member.client_host,
                session_timeout_ms: member.session_timeout_ms,
                owned: owned.collect(),
                metadata: if_stable(member.metadata(&self.protocol)),
                assignment: if_stable(Some(&member.assignment)),
            }
        });
        members.collect()
    }
}
