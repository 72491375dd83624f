//! The members of share groups (KIP-932). Their delivery state is not here, and does not depend on who is a member.
//!
//! A share group is a group of the consumer protocol whose assignor may give a partition to several members. A member never
//! reports partitions as its own, so it has nothing to revoke and reaches its target in one heartbeat.
//!
//! Share groups and consumer groups have one name space, and neither kind turns into the other.

use super::{ConsumerHeartbeat, JOIN, command::MAKE_SHARE_GROUP, group::FIRST_EPOCH};
use crate::{
    consumer_groups::{Group, GroupsState, Refusal, state::too_many},
    controller::command::encode_command,
    failure::Reason,
};
use bytes::Bytes;
use imprint_proto::envelope;

envelope! {
    /// Makes a share group unless it exists, before its offsets are set. Refused if it has members.
    #[derive(Debug, Clone, PartialEq)]
    pub struct MakeShareGroup: version 0, compat 0 {
        group: String,
    }
}

impl MakeShareGroup {
    pub fn encode(&self) -> Bytes {
        encode_command(MAKE_SHARE_GROUP, self)
    }
}

impl GroupsState {
    pub fn share_group(&self, name: &str) -> Result<&Group, Refusal> {
        let group = self.share_group_or_unused(name)?;
        group.ok_or_else(|| {
            let text = format!("there is no share group {name:?}");
            Refusal::new(Reason::GroupNotFound, text)
        })
    }

    /// Fails unless this is a share group without members.
    pub fn check_idle_share_group(&self, name: &str) -> Result<(), Refusal> {
        match self.share_group(name)?.member_count() {
            0 => Ok(()),
            members => {
                let text = format!("share group {name:?} has {members} members: stop them first");
                Err(Refusal::new(Reason::GroupHasMembers, text))
            }
        }
    }

    /// Refuses what only consumer groups do. Kafka's error code depends on the request, so the caller chooses the reason.
    pub fn check_not_share(&self, name: &str, reason: Reason) -> Result<(), Refusal> {
        if self.group(name).is_some_and(Group::is_share) {
            let text = format!("{name:?} is a share group, not a consumer group");
            return Err(Refusal::new(reason, text));
        }
        Ok(())
    }

    pub(super) fn check_share_heartbeat(
        &self,
        beat: &ConsumerHeartbeat,
        most: usize,
    ) -> Result<(), Refusal> {
        if beat.epoch != JOIN {
            return self.share_group(&beat.group).map(drop);
        }
        let group = self.share_group_or_unused(&beat.group)?;
        let members = group.map(|group| &group.consumer.members);
        if members.is_some_and(|all| all.len() >= most && !all.contains_key(&beat.member_id)) {
            return Err(too_many("members per share group", most));
        }
        Ok(())
    }

    pub(super) fn make_share_group(&mut self, name: &str, stamp_us: u64) -> Result<(), Refusal> {
        match self.share_group_or_unused(name)? {
            Some(_) => self.check_idle_share_group(name)?,
            None => self.check_growth(name, &[], 0)?,
        }
        self.change_or_make(name, |group| {
            group.consumer.is_share = true;
            group.consumer.epoch = group.consumer.epoch.max(FIRST_EPOCH);
            group.active_us = stamp_us;
        });
        Ok(())
    }

    /// Offsets in an open transaction use the name too: its commit makes a consumer group.
    fn share_group_or_unused(&self, name: &str) -> Result<Option<&Group>, Refusal> {
        match self.group(name).filter(|group| group.holds_its_name()) {
            Some(group) if group.is_share() => Ok(Some(group)),
            None if self.pending.of_group(name).is_empty() => Ok(None),
            _ => {
                let text = format!("{name:?} is a consumer group, not a share group");
                Err(Refusal::new(Reason::GroupNotFound, text))
            }
        }
    }
}
