//! Applies classic commands to the state of a partition of `@groups`, within its bounds.

use super::{
    ClassicCommand, ClassicCommit, ClassicGroup, ClassicJoin, ClassicLeave, ClassicMember,
    ClassicOffsets, ClassicSync, DeleteOffsets, Identity, Phase, rebalancing,
};
use crate::{
    consumer_groups::{
        Answer, Committed, Group, GroupsState, Refusal, TopicSlots, state::too_many, unknown_member,
    },
    failure::Reason,
};

impl GroupsState {
    /// Deterministic; what is refused changes nothing.
    pub(crate) fn apply_classic(&mut self, command: &ClassicCommand, stamp_us: u64) -> Answer {
        match command {
            ClassicCommand::Join(join) => Answer::new(self.classic_join(join, stamp_us)),
            ClassicCommand::Sync(sync) => Answer::new(self.classic_sync(sync)),
            ClassicCommand::Leave(leave) => self.classic_leave(leave, stamp_us),
            ClassicCommand::Timeout(timeout) => {
                self.change(&timeout.group, |group| {
                    group.classic.time_out(timeout);
                    group.active_us = stamp_us;
                    group.prune();
                });
                Answer::new(Ok(()))
            }
            ClassicCommand::Commit(commit) => Answer::new(self.classic_commit(commit, stamp_us)),
            ClassicCommand::DeleteOffsets(delete) => self.delete_offsets(delete),
        }
    }

    /// The group, if this is one of its members in the current generation.
    pub(crate) fn classic_member(
        &self,
        group: &str,
        member: &Identity,
    ) -> Result<&ClassicGroup, Refusal> {
        let group = self
            .group(group)
            .ok_or_else(|| unknown_member(&member.member_id))?;
        let group = &group.classic;
        group.member(&member.member_id, &member.instance_id)?;
        if member.generation != group.generation {
            let text = format!(
                "the consumer group is in generation {}; the request has generation {}",
                group.generation, member.generation
            );
            return Err(Refusal::new(Reason::StaleGeneration, text));
        }
        Ok(group)
    }

    fn classic_join(&mut self, join: &ClassicJoin, stamp_us: u64) -> Result<(), Refusal> {
        let none = Group::default();
        let group = self.group(&join.group).unwrap_or(&none);
        if !group.members.is_empty() {
            let text = "the consumer group has native members, so Kafka clients cannot join it";
            return Err(Refusal::new(Reason::GroupHasMembers, text));
        }
        let group = &group.classic;
        group.check_join(join)?;
        let previous = group.members.get(group.predecessor(join));
        if previous.is_none() && group.members.len() >= self.bounds.members {
            return Err(too_many("members per consumer group", self.bounds.members));
        }
        // The assignment is kept.
        let freed = |member: &ClassicMember| member.bytes() - member.assignment.len() as u64;
        let added = join
            .member
            .bytes()
            .saturating_sub(previous.map_or(0, freed));
        self.check_growth(&join.group, &[], added)?;
        self.change_or_make(&join.group, |group| {
            group.classic.join(join);
            group.active_us = stamp_us;
        });
        Ok(())
    }

    fn classic_sync(&mut self, sync: &ClassicSync) -> Result<(), Refusal> {
        let group = self.classic_member(&sync.group, &sync.leader)?;
        match group.phase() {
            Phase::Completing if group.leader == sync.leader.member_id => {}
            // A retry must not change an assignment that members may have received.
            Phase::Stable => return Ok(()),
            _ => return Err(rebalancing()),
        }
        let new: usize = sync.assignments.values().map(|bytes| bytes.len()).sum();
        let old: usize = group
            .members
            .values()
            .map(|member| member.assignment.len())
            .sum();
        self.check_growth(&sync.group, &sync.topics, new.saturating_sub(old) as u64)?;
        self.change(&sync.group, |group| {
            group.classic.assign(sync);
            group.follow(&sync.topics, &[]);
        });
        Ok(())
    }

    fn classic_leave(&mut self, leave: &ClassicLeave, stamp_us: u64) -> Answer {
        let members = || leave.members.iter();
        let results = self.change(&leave.group, |group| {
            let results: Vec<_> = members()
                .map(|member| group.classic.remove(member))
                .collect();
            if results.iter().any(Result::is_ok) {
                group.classic.rebalance();
                group.active_us = stamp_us;
                group.prune();
            }
            results
        });
        let unknown = |member: &Identity| Err(unknown_member(&member.member_id));
        Answer {
            done: Ok(()),
            offsets: results.unwrap_or_else(|| members().map(unknown).collect()),
        }
    }

    fn classic_commit(&mut self, commit: &ClassicCommit, stamp_us: u64) -> Result<(), Refusal> {
        let ClassicCommit {
            group,
            member,
            topics,
        } = commit;
        let is_empty = self
            .group(group)
            .is_none_or(|group| group.member_count() == 0);
        let is_standalone = is_empty && member.generation < 0
            || imprint_raft::planted::Bug::UnfencedCommit.is_planted();
        // Members commit before they rejoin, but own nothing in a generation that has no assignment yet.
        if !is_standalone && self.classic_member(group, member)?.phase() == Phase::Completing {
            return Err(rebalancing());
        }
        self.check_space(group, topics)?;
        self.store_offsets(group, topics, stamp_us);
        Ok(())
    }

    /// Whether these offsets fit within the bounds.
    pub(crate) fn check_space(
        &self,
        group: &str,
        topics: &[ClassicOffsets],
    ) -> Result<(), Refusal> {
        let facts: Vec<_> = topics.iter().map(|topic| topic.topic.clone()).collect();
        let known = self.group(group);
        let mut added = 0;
        for ClassicOffsets { topic, offsets } in topics {
            for offset in offsets {
                let old = known.and_then(|group| group.committed(&topic.name, offset.partition));
                added += offset
                    .metadata
                    .len()
                    .saturating_sub(old.map_or(0, |old| old.metadata.len()));
            }
        }
        self.check_growth(group, &facts, added as u64)
    }

    /// Stores offsets without any check. Those of a topic that has since been re-created are dropped.
    pub(crate) fn store_offsets(&mut self, group: &str, topics: &[ClassicOffsets], stamp_us: u64) {
        let facts: Vec<_> = topics.iter().map(|topic| topic.topic.clone()).collect();
        self.change_or_make(group, |group| {
            let touched = group.note_topics(&facts);
            topics
                .iter()
                .for_each(|offsets| group.store(offsets, stamp_us));
            group.active_us = stamp_us;
            group.settle(touched);
        });
    }

    fn delete_offsets(&mut self, delete: &DeleteOffsets) -> Answer {
        let answer = self.change(&delete.group, |group| {
            if !group.classic.members.is_empty() && !group.classic.has_consumers() {
                let text = "the group has members whose subscriptions are unknown";
                return Answer::new(Err(Refusal::new(Reason::GroupHasMembers, text)));
            }
            let offsets = delete
                .topics
                .iter()
                .map(|topic| group.delete_offsets(topic))
                .collect();
            group.prune();
            Answer {
                done: Ok(()),
                offsets,
            }
        });
        answer.unwrap_or_else(|| {
            let text = format!("there is no consumer group {:?}", delete.group);
            Answer::new(Err(Refusal::new(Reason::GroupNotFound, text)))
        })
    }
}

impl Group {
    fn store(&mut self, ClassicOffsets { topic, offsets }: &ClassicOffsets, at_us: u64) {
        let known = self.topics.get_mut(&topic.name);
        let Some(known) = known.filter(|known| known.topic_id == topic.topic_id) else {
            return;
        };
        for offset in offsets {
            let Some(slot) = known.slots.get_mut(offset.partition as usize) else {
                continue;
            };
            slot.committed = offset.next_offset.map(|next_offset| Committed {
                next_offset,
                metadata: offset.metadata.clone(),
                at_us,
            });
            let key = (topic.topic_id, offset.partition);
            match offset.leader_epoch {
                ..0 => self.leader_epochs.remove(&key),
                epoch => self.leader_epochs.insert(key, epoch),
            };
        }
    }

    fn delete_offsets(
        &mut self,
        TopicSlots { topic, partitions }: &TopicSlots,
    ) -> Result<(), Refusal> {
        let mut native = self.members.values();
        if self.classic.topics.contains(topic) || native.any(|member| member.reads.contains(topic))
        {
            let text = format!("the consumer group is subscribed to topic {topic:?}");
            return Err(Refusal::new(Reason::PartitionOwned, text));
        }
        for partition in partitions {
            let topic = self.topics.get_mut(topic);
            if let Some(slot) = topic.and_then(|topic| topic.slots.get_mut(*partition as usize)) {
                slot.committed = None;
            }
        }
        Ok(())
    }
}
