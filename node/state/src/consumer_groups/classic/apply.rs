//! Applies classic commands to the state of a partition of `@groups`, within its bounds.

use super::{
    ClassicCommand, ClassicCommit, ClassicGroup, ClassicJoin, ClassicLeave, ClassicMember,
    ClassicSync, DeleteOffsets, Identity, Phase, rebalancing,
};
use crate::{
    consumer_groups::{
        Answer, Group, GroupsState, Refusal,
        membership::{Committer, Protocol},
        state::too_many,
        unknown_member,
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
    pub fn classic_member(&self, group: &str, member: &Identity) -> Result<&ClassicGroup, Refusal> {
        let group = self.classic_group(group, &member.member_id)?;
        group.check_member(member).map(|()| group)
    }

    /// The group in which a member claims to be.
    pub fn classic_group(&self, group: &str, member_id: &str) -> Result<&ClassicGroup, Refusal> {
        let group = self.group(group).ok_or_else(|| unknown_member(member_id))?;
        Ok(&group.classic)
    }

    /// Whether the group would accept a join. In a mixed group only the protocols are checked.
    pub fn check_classic_join(&self, join: &ClassicJoin) -> Result<(), Refusal> {
        self.check_not_share(&join.group, Reason::GroupHasMembers)?;
        if let Some(group) = self.mixed_group(&join.group) {
            return self.check_mixed_join(group, join);
        }
        let none = Group::default();
        let group = self.group(&join.group).unwrap_or(&none);
        if group.excludes(Protocol::Classic) {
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
        self.check_growth(&join.group, &[], added)
    }

    fn classic_join(&mut self, join: &ClassicJoin, stamp_us: u64) -> Result<(), Refusal> {
        if self.mixed_group(&join.group).is_some() {
            return self.mixed_join(join, stamp_us);
        }
        self.check_classic_join(join)?;
        self.change_or_make(&join.group, |group| {
            group.consumer = Default::default();
            group.classic.join(join);
            group.active_us = stamp_us;
        });
        Ok(())
    }

    fn classic_sync(&mut self, sync: &ClassicSync) -> Result<(), Refusal> {
        if self.mixed_group(&sync.group).is_some() {
            return Err(rebalancing());
        }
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
        let policy = self.migration_policy();
        let results = self.change(&leave.group, |group| {
            if !group.consumer.members.is_empty() {
                return group.mixed_leave(leave, policy, stamp_us);
            }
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
        let ClassicCommit { group, topics, .. } = commit;
        if !imprint_raft::planted::Bug::UnfencedCommit.is_planted() {
            self.fence(group, Committer::Kafka(commit))?;
        }
        self.check_space(group, topics)?;
        self.pending.supersede(group, topics, u64::MAX);
        self.store_offsets(group, topics, stamp_us);
        Ok(())
    }

    fn delete_offsets(&mut self, delete: &DeleteOffsets) -> Answer {
        if let Err(refusal) = self.check_not_share(&delete.group, Reason::GroupNotFound) {
            return Answer::new(Err(refusal));
        }
        let kafka_parity = self.has_kafka_parity();
        let answer = self.change(&delete.group, |group| {
            if !group.classic.members.is_empty() && !group.classic.has_consumers() {
                let text = "the group has members whose subscriptions are unknown";
                return Answer::new(Err(Refusal::new(Reason::GroupHasMembers, text)));
            }
            let offsets = group.delete_offsets(&delete.topics, kafka_parity);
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
