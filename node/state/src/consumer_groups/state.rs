//! The state of the consumer groups in one partition of `@groups`, and the function that applies commands to it.

use super::{
    BOUNDS, Bounds, GroupLimits, Silences,
    command::{Answer, Command, CommitOffsets, DeleteGroup, JoinGroup, Refusal},
    empty::EmptyGroups,
    group::{ENTRY_BYTES, Group, SLOT_BYTES, full, unknown_member},
    membership::Protocol,
    offsets::By,
    pending::PendingOffsets,
    records::{self, GroupsRecord},
};
use crate::failure::Reason;
use crate::support::btree;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The replicated state of all consumer groups in one partition of `@groups`.
#[derive(Debug, Clone, PartialEq)]
pub struct GroupsState {
    groups: BTreeMap<String, Group>,
    /// The names of those that have members.
    occupied: BTreeSet<String>,
    /// A group that comes anew counts its generations from here, so that nothing said to its predecessor's members fits it.
    pub(super) forgotten_generation: u64,
    /// What the groups take, about, without the empty ones.
    bytes: u64,
    empty: EmptyGroups,
    pub(super) bounds: Bounds,
    /// Once they are set, `bounds` follows from them, and groups without members are packed.
    limits: Option<GroupLimits>,
    pub pending: PendingOffsets,
    pub silences: Silences,
}

impl Default for GroupsState {
    fn default() -> Self {
        Self::within(BOUNDS)
    }
}

impl GroupsState {
    /// An empty state that keeps no more than that.
    pub fn within(bounds: Bounds) -> Self {
        Self {
            groups: BTreeMap::new(),
            occupied: BTreeSet::new(),
            limits: None,
            forgotten_generation: 0,
            bytes: 0,
            empty: EmptyGroups::default(),
            bounds,
            pending: PendingOffsets::default(),
            silences: Silences::default(),
        }
    }

    /// Applies a command of a batch with that stamp and says what came of it. Deterministic; what is refused changes nothing.
    pub fn apply(&mut self, command: &Command, stamp_us: u64) -> Answer {
        match command {
            Command::Join(join) => Answer::new(self.join(join, stamp_us)),
            Command::Leave(leave) => {
                let left = |group: &mut Group| {
                    group.leave(&leave.member_ids);
                    group.active_us = stamp_us;
                };
                self.change(&leave.group, left);
                Answer::new(Ok(()))
            }
            Command::Release(release) => {
                let id = &release.member_id;
                let released = self.change(&release.group, |group| {
                    group.release(id, release.generation, &release.partitions)
                });
                Answer::new(released.unwrap_or_else(|| Err(unknown_member(id))))
            }
            Command::Commit(commit) => self.commit(commit, stamp_us),
            Command::Delete(delete) => Answer::new(self.delete(delete)),
            Command::Follow(follow) => {
                let fits = self.check_follow(&follow.group, &follow.topics);
                let topics = if fits.is_ok() {
                    &follow.topics[..]
                } else {
                    &[]
                };
                self.change(&follow.group, |group| group.follow(topics, &follow.gone));
                Answer::new(fits)
            }
        }
    }

    pub fn group(&self, name: &str) -> Option<&Group> {
        self.groups.get(name)
    }

    /// All groups, by name.
    pub fn groups(&self) -> &BTreeMap<String, Group> {
        &self.groups
    }

    /// What the groups with members or offsets take, about.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn groups_with_members(&self) -> impl Iterator<Item = (&String, &Group)> {
        self.occupied
            .iter()
            .filter_map(|name| self.groups.get_key_value(name))
    }

    /// All groups in the order in which metrics show them: those with members, then the most recently active.
    pub fn groups_by_activity(&self) -> Vec<(&String, &Group)> {
        let mut groups: Vec<_> = self.groups.iter().collect();
        groups.sort_by_cached_key(|(_, group)| {
            (group.member_count() == 0).then_some(Reverse(group.active_us))
        });
        groups
    }

    pub fn bounds(&self) -> Bounds {
        self.bounds
    }

    pub fn limits(&self) -> Option<GroupLimits> {
        self.limits
    }

    /// The size of the state up to which new groups are accepted.
    pub fn new_group_limit(&self) -> u64 {
        let limit = self.limits.map_or(u64::MAX, |limits| limits.state_bytes);
        limit.min(self.bounds.bytes)
    }

    /// Whether commands apply by the rules of logical version 6. Earlier ones must replay as they were applied.
    pub fn has_kafka_parity(&self) -> bool {
        self.limits.is_some_and(|limits| limits.kafka_parity)
    }

    pub fn notes_partitions(&self) -> bool {
        self.limits.is_some_and(|limits| limits.notes_partitions)
    }

    #[cfg(test)]
    pub(crate) fn with_kafka_parity() -> Self {
        let mut state = Self::default();
        state.set_limits(GroupLimits {
            kafka_parity: true,
            ..GroupLimits::of(&Default::default())
        });
        state
    }

    pub(super) fn set_limits(&mut self, mut limits: GroupLimits) {
        limits.kafka_parity |= self.has_kafka_parity();
        limits.notes_partitions |= self.notes_partitions();
        self.bounds = limits.bounds();
        if self.limits.replace(limits).is_none() {
            self.groups.values_mut().for_each(Group::pack);
            self.recount();
        }
        self.evict_empty();
    }

    fn recount(&mut self) {
        (self.bytes, self.empty) = Default::default();
        for name in Vec::from_iter(self.groups.keys().cloned()) {
            self.charge(&name);
        }
    }

    fn charge(&mut self, name: &str) {
        if let Some(group) = self.groups.get(name) {
            let bytes = self.name_bytes(name) + group.bytes();
            match group.is_empty() {
                true => self.empty.insert(name, group.active_us, bytes),
                false => self.bytes = self.bytes.saturating_add(bytes),
            }
        }
    }

    /// Undoes [`Self::charge`], before the group changes.
    fn refund(&mut self, name: &str) {
        if let Some(group) = self.groups.get(name) {
            let bytes = self.name_bytes(name) + group.bytes();
            match group.is_empty() {
                true => self.empty.remove(name, group.active_us, bytes),
                false => self.bytes = self.bytes.saturating_sub(bytes),
            }
        }
    }

    fn evict_empty(&mut self) {
        let free_bytes = match self.has_kafka_parity() {
            true => self.new_group_limit().saturating_sub(self.bytes),
            false => 0,
        };
        while let Some(name) = self.empty.next_to_evict(free_bytes) {
            self.forget(&name);
        }
    }

    /// Names are charged only once limits are set, since earlier commands must replay as they were applied.
    fn name_bytes(&self, name: &str) -> u64 {
        self.limits.map_or(0, |_| name.len() as u64)
    }

    /// The bytes by which a group may grow.
    fn room(&self, group: &str) -> u64 {
        let limit = match self.group(group).is_some_and(|group| !group.is_empty()) {
            true => self.bounds.bytes,
            false => self.new_group_limit(),
        };
        limit.saturating_sub(self.bytes)
    }

    /// Changes a group if it exists. Any empty group may be gone afterwards.
    pub(super) fn change<T>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Group) -> T,
    ) -> Option<T> {
        self.refund(name);
        let notes_partitions = self.notes_partitions();
        let group = self.groups.get_mut(name)?;
        let had_members = group.member_count() > 0;
        group.unpack();
        if notes_partitions {
            group.note_known_partitions();
        }
        let result = change(group);
        if self.limits.is_some() {
            group.pack();
        }
        match (had_members, group.member_count() > 0) {
            (false, true) => _ = self.occupied.insert(name.to_owned()),
            (true, false) => _ = self.occupied.remove(name),
            _ => {}
        }
        self.charge(name);
        self.evict_empty();
        Some(result)
    }

    /// As [`GroupsState::change`], also for a group that isn't there yet.
    pub(super) fn change_or_make<T>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Group) -> T,
    ) -> Option<T> {
        if !self.groups.contains_key(name) {
            let group = Group {
                generation: self.forgotten_generation,
                ..Group::default()
            };
            self.groups.insert(name.to_owned(), group);
            self.charge(name);
        }
        self.change(name, change)
    }

    fn forget(&mut self, name: &str) {
        self.refund(name);
        if let Some(group) = self.groups.remove(name) {
            self.forgotten_generation = self.forgotten_generation.max(group.generation);
        }
    }

    fn join(&mut self, join: &JoinGroup, stamp_us: u64) -> Result<(), Refusal> {
        self.check_join(join)?;
        self.change_or_make(&join.group, |group| {
            group.join(join);
            group.active_us = stamp_us;
        });
        Ok(())
    }

    /// The group, or `None` if it does not exist and the limit allows another.
    fn existing_or_allowed(&self, name: &str) -> Result<Option<&Group>, Refusal> {
        let group = self.groups.get(name);
        if group.is_none() && self.groups.len() >= self.bounds.groups {
            let what = "consumer groups per partition of @groups";
            return Err(too_many(what, self.bounds.groups));
        }
        Ok(group)
    }

    fn check_join(&self, join: &JoinGroup) -> Result<(), Refusal> {
        self.check_not_share(&join.group, Reason::GroupNotFound)?;
        let bounds = self.bounds;
        let none = Group::default();
        let group = self.existing_or_allowed(&join.group)?.unwrap_or(&none);
        if group.excludes(Protocol::Native) {
            let text = "the consumer group has Kafka members: stop them before native clients join";
            return Err(Refusal::new(Reason::GroupHasMembers, text));
        }
        let is_new = group.member(&join.member_id).is_err();
        let (topics, partitions) = group.added_by(&join.topics);
        if is_new && group.members.len() >= bounds.members {
            return Err(too_many("members per consumer group", bounds.members));
        }
        if group.subscriptions() + join.topics.len() > bounds.subscriptions {
            let what = "subscriptions per consumer group, summed over its members";
            return Err(too_many(what, bounds.subscriptions));
        }
        if group.partitions() + partitions > bounds.partitions {
            let what = "subscribed partitions per consumer group";
            return Err(too_many(what, bounds.partitions));
        }
        // Generously: the names once for the member and once for the topics.
        let names: usize = join.topics.iter().map(|topic| topic.name.len() + 32).sum();
        let texts = join.member_id.len() + join.static_name.len() + join.client.len() + 96;
        let entries = 2 + topics as u64;
        let bytes = 2 * names as u64 + texts as u64 + entries * ENTRY_BYTES;
        match bytes + partitions as u64 * SLOT_BYTES > self.room(&join.group) {
            true => Err(full()),
            false => Ok(()),
        }
    }

    fn commit(&mut self, commit: &CommitOffsets, stamp_us: u64) -> Answer {
        let by = match self.committer(commit) {
            Ok(by) => by,
            Err(refusal) => return Answer::new(Err(refusal)),
        };
        let topics: Vec<_> = commit
            .topics
            .iter()
            .map(|topic| topic.topic.clone())
            .collect();
        if !matches!(by, By::Member(..))
            && let Err(refusal) = self.check_bounds(&commit.group, &topics, 0)
        {
            return Answer::new(Err(refusal));
        }
        let mut room = self.room(&commit.group);
        // Limits are set from logical version 4. Earlier commits replay as they were applied: a re-created topic stays unassigned.
        let always_rebalances = self.limits.is_some();
        let offsets = self.change_or_make(&commit.group, |group| {
            let outside = !matches!(by, By::Member(..));
            let grows = topics.iter().any(|topic| group.is_outgrown_by(topic));
            let touched = group.note_topics(if outside { &topics[..] } else { &[] });
            let mut results = Vec::new();
            for topic in &commit.topics {
                for offset in &topic.offsets {
                    let result = group.commit(by, &topic.topic, offset, stamp_us, room);
                    if result.is_ok() {
                        room = room.saturating_sub(offset.metadata.len() as u64);
                        group.active_us = stamp_us;
                    }
                    results.push(result);
                }
            }
            if outside && (grows || always_rebalances) {
                // The group knows the new partitions now, so no later command would assign them.
                group.settle(touched);
            } else if outside {
                group.prune();
            }
            results
        });
        Answer {
            done: Ok(()),
            offsets: offsets.unwrap_or_default(),
        }
    }

    pub(super) fn committer(&self, commit: &CommitOffsets) -> Result<By, Refusal> {
        self.check_not_share(&commit.group, Reason::GroupNotFound)?;
        match (commit.member_id.as_str(), commit.seek) {
            ("", true) => Ok(By::Seeker),
            ("", false) => Ok(By::Outsider),
            (id, _) => {
                let group = self.groups.get(&commit.group);
                let group = group.ok_or_else(|| unknown_member(id))?;
                let (number, _) = group.member(id)?;
                Ok(By::Member(number, commit.generation))
            }
        }
    }

    /// Whether a group can take on these topics. Members of the consumer protocol may subscribe to a topic before it exists, so
    /// their joins could not check that.
    pub fn check_follow(&self, group: &str, topics: &[super::TopicFacts]) -> Result<(), Refusal> {
        match self
            .group(group)
            .filter(|one| !one.consumer.members.is_empty())
        {
            Some(_) => self.check_growth(group, topics, 0),
            None => Ok(()),
        }
    }

    /// As [`Self::check_bounds`], but a change that adds nothing is accepted even when the state is full.
    pub(super) fn check_growth(
        &self,
        group: &str,
        topics: &[super::TopicFacts],
        more_bytes: u64,
    ) -> Result<(), Refusal> {
        match (
            self.group(group).map(|group| group.added_by(topics)),
            more_bytes,
        ) {
            (Some((0, 0)), 0) => Ok(()),
            _ => self.check_bounds(group, topics, more_bytes),
        }
    }

    /// Whether there is space for the group with these topics, and for `more_bytes`.
    fn check_bounds(
        &self,
        group: &str,
        topics: &[super::TopicFacts],
        more_bytes: u64,
    ) -> Result<(), Refusal> {
        let (none, room) = (Group::default(), self.room(group));
        let group = self.existing_or_allowed(group)?.unwrap_or(&none);
        let (new, partitions) = group.added_by(topics);
        if group.partitions() + partitions > self.bounds.partitions {
            let what = "partitions in the topics for which a consumer group has committed offsets";
            return Err(too_many(what, self.bounds.partitions));
        }
        let names: usize = topics.iter().map(|topic| topic.name.len()).sum();
        let bytes = (1 + new as u64) * ENTRY_BYTES + names as u64 + partitions as u64 * SLOT_BYTES;
        match bytes + more_bytes > room {
            true => Err(full()),
            false => Ok(()),
        }
    }

    pub(super) fn delete(&mut self, delete: &DeleteGroup) -> Result<(), Refusal> {
        let name = &delete.group;
        let Some(group) = self.groups.get(name) else {
            let text = format!("there is no consumer group {name:?}");
            return Err(Refusal::new(Reason::GroupNotFound, text));
        };
        let members = group.member_count();
        if members > 0 {
            let text = format!(
                "consumer group {name:?} has {members} members; only an empty one can be deleted"
            );
            return Err(Refusal::new(Reason::GroupHasMembers, text));
        }
        if delete
            .idle_since_us
            .is_some_and(|since| since != group.active_us)
        {
            let text = format!("consumer group {name:?} is in use again");
            return Err(Refusal::new(Reason::Stale, text));
        }
        self.forget(name);
        Ok(())
    }

    pub(crate) fn to_record(&self) -> GroupsRecord {
        let groups = self.groups.iter();
        GroupsRecord {
            forgotten_generation: self.forgotten_generation,
            pending: self.pending.clone(),
            limits: self.limits,
            groups: groups
                .map(|(name, group)| records::to_record(name, group))
                .collect(),
        }
    }

    /// From a snapshot.
    pub(crate) fn from_record(record: GroupsRecord) -> Self {
        let groups = record.groups.into_iter();
        let groups = groups.map(|group| (group.name.clone(), records::from_record(group)));
        let groups = btree::map(groups);
        let occupied = groups.iter().filter(|(_, group)| group.member_count() > 0);
        let mut state = Self {
            forgotten_generation: record.forgotten_generation,
            bytes: 0,
            empty: EmptyGroups::default(),
            occupied: occupied.map(|(name, _)| name.clone()).collect(),
            groups,
            bounds: record.limits.map_or(BOUNDS, GroupLimits::bounds),
            limits: record.limits,
            pending: record.pending,
            silences: Silences::default(),
        };
        state.recount();
        state
    }
}

pub(super) fn too_many(what: &str, most: usize) -> Refusal {
    Refusal::new(Reason::GroupLimit, format!("at most {most} {what}"))
}
