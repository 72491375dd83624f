//! A group of the consumer protocol as a [`Membership`].

use super::{ConsumerGroup, ConsumerMember, RevocationTimeout};
use crate::{
    consumer_groups::{
        Group, Refusal,
        classic::{
            ClassicLeave, ClassicOffsets, Identity, check_generation, consumer_protocol,
            has_kafka_members,
        },
        membership::{Committer, MemberView, Membership, Protocol, Summary},
    },
    failure::Reason,
};
use bytes::Bytes;
use std::collections::BTreeSet;

/// What a subscribed partition takes in one target and one assignment.
pub(super) const PARTITION_BYTES: u64 = 80;

impl Membership for ConsumerGroup {
    fn protocol(&self) -> Protocol {
        match self.is_share {
            true => Protocol::Share,
            false => Protocol::Consumer,
        }
    }

    fn generation(&self) -> u64 {
        self.epoch.unsigned_abs().into()
    }

    fn count(&self) -> usize {
        self.members.len()
    }

    fn sessions(&self) -> Vec<(&String, u32)> {
        let members = self.members.iter();
        members
            .map(|(id, one)| (id, one.client.session_timeout_ms))
            .collect()
    }

    fn subscribed_topics(&self) -> BTreeSet<&str> {
        let members = self.members.values();
        let names = members.flat_map(|member| member.subscription.names());
        names.map(String::as_str).collect()
    }

    fn expiry(&self, group: &str, member_ids: Vec<String>) -> Bytes {
        ClassicLeave::expiry(group, member_ids, self.epoch)
    }

    fn rebalance_timeouts(&self, group: &str) -> Vec<(u32, Bytes)> {
        let members = self.members.iter();
        let awaited = members.filter(|(id, member)| self.waits_for(id, member));
        let timeouts = awaited.map(|(id, member)| {
            let command = RevocationTimeout {
                group: group.to_owned(),
                member_id: id.clone(),
                step: member.step(),
            };
            (member.client.rebalance_timeout_ms, command.encode())
        });
        timeouts.collect()
    }

    fn fence(&self, committer: Committer<'_>) -> Result<(), Refusal> {
        let is_empty = self.members.is_empty();
        match committer {
            Committer::Native(..) if is_empty && !self.is_share => Ok(()),
            Committer::Native(..) => Err(has_kafka_members()),
            Committer::Kafka(commit) | Committer::KafkaTransaction(commit)
                if is_empty && commit.member.generation < 0 =>
            {
                Ok(())
            }
            Committer::KafkaTransaction(commit) if commit.member.is_anonymous() => Ok(()),
            Committer::Kafka(commit) | Committer::KafkaTransaction(commit) => {
                let member = self.member(&commit.member.member_id, "")?;
                match member.had_at(commit.member.generation, &commit.topics) {
                    true => Ok(()),
                    false => member.check_epoch(&commit.member),
                }
            }
        }
    }

    fn member_bytes(&self) -> u64 {
        let partitions = self.topics.iter().map(|(_, count)| u64::from(*count));
        let members = self.members.values().map(ConsumerMember::bytes);
        partitions.sum::<u64>() * PARTITION_BYTES + members.sum::<u64>()
    }

    fn summary(&self) -> Summary<'_> {
        let is_stable = self.is_share || self.is_stable();
        Summary {
            state: match (self.members.is_empty(), is_stable) {
                (true, _) => "Empty",
                _ if self.stale_epoch.is_some() => "Assigning",
                (false, true) => "Stable",
                (false, false) => "Reconciling",
            },
            protocol_type: match self.is_share {
                true => "share",
                false => consumer_protocol::PROTOCOL_TYPE,
            },
            assignor: self.assignor(),
        }
    }

    /// Without metadata and assignments in the classic encoding: DescribeGroups does not show these groups.
    fn describe<'a>(&'a self, group: &'a Group) -> Vec<MemberView<'a>> {
        let names = group.topic_names();
        let members = self.members.iter().map(|(id, member)| {
            let owned = member.owned();
            let owned = owned.filter_map(|(topic_id, index)| Some((*names.get(topic_id)?, *index)));
            member.client.view(id, owned.collect())
        });
        members.collect()
    }
}

impl ConsumerMember {
    /// Its epoch, and how many partitions it is assigned.
    pub fn step(&self) -> (i32, u32) {
        (self.epoch, self.assigned.len() as u32)
    }

    /// Fails unless an offset request has the member's epoch.
    pub fn check_epoch(&self, sender: &Identity) -> Result<(), Refusal> {
        if self.is_classic() || sender.generation == self.epoch {
            return check_generation(self.epoch, sender);
        }
        let text = format!(
            "the member has epoch {}; the request has epoch {}",
            self.epoch, sender.generation
        );
        Err(Refusal::new(Reason::NotOwner, text))
    }

    /// Whether it has owned these partitions ever since that epoch. A commit may cross the heartbeat that raises the epoch, and
    /// a transaction cannot retry it.
    fn had_at(&self, epoch: i32, topics: &[ClassicOffsets]) -> bool {
        let had = |partition| {
            let since = self.assigned.get(&partition);
            let since = since.or_else(|| self.revoking.get(&partition));
            since.is_some_and(|since| (*since..=self.epoch).contains(&epoch))
        };
        topics.iter().all(|ClassicOffsets { topic, offsets }| {
            let mut offsets = offsets.iter();
            offsets.all(|offset| had((topic.topic_id, offset.partition)))
        })
    }
}
