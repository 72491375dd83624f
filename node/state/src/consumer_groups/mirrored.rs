//! Offsets that a link copies from another cluster. They never replace a commit that was made here, or a copy that was read later.
//! Once a group has members or commits here, they only fill its gaps; after a move, only those in new mirrors.
//! [`FollowGroup`] ends that.

use super::{Group, GroupsState, Refusal, classic::ClassicOffsets};
use crate::{controller::command::encode_command, failure::Reason};
use bytes::Bytes;
use imprint_proto::envelope;
use imprint_raft::planted::Bug;
use std::collections::BTreeSet;

pub(super) const KIND: u32 = 32;
pub(super) const FOLLOW: u32 = 33;
/// The order of offsets and queues that belong to this cluster, as after a move. No read of the source outranks it.
pub const LOCAL: u64 = u64::MAX;
/// The order of offsets and queues that were used here, and wait to be replaced by any copy.
pub const STALE: u64 = 1;

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct MirrorOffsets: version 1, compat 0 {
        group: String,
        /// Higher for offsets that were read later.
        order: u64,
        /// Refuse instead of leaving an offset as it is.
        is_move: bool,
        /// With `is_move`, replace the commits that were made here.
        overwrites: bool,
        /// From logical version 6, an entry without an offset deletes the copy.
        topics: Vec<ClassicOffsets>,
        /// A commit or a move protects all of the group's offsets. False before logical version 6.
        #[since(1)]
        spares_group: bool = false,
        /// The ids of the topics that get their first offsets.
        #[since(1)]
        new_topics: BTreeSet<u64> = BTreeSet::new(),
    }
}

envelope! {
    /// Turns a group's offsets in mirrors into stale copies. From logical version 7.
    #[derive(Debug, Clone, PartialEq)]
    pub struct FollowGroup: version 0, compat 0 {
        group: String,
        /// Their topic ids.
        mirrors: BTreeSet<u64>,
    }
}

impl FollowGroup {
    pub fn encode(&self) -> Bytes {
        encode_command(FOLLOW, self)
    }
}

/// Why a group or queue with a position of its own in `topic` can't be followed.
pub fn reads_own_topic(group: &str, topic: &str) -> String {
    format!(
        "group {group:?} has also read topic {topic:?} here, which the link does not copy, so it can't be followed; `imprint mirror move-group --overwrite` gives it the source's positions once"
    )
}

fn check_no_members(name: &str, group: &Group) -> Result<(), Refusal> {
    match group.member_count() {
        0 => Ok(()),
        members => Err(Refusal::new(
            Reason::GroupHasMembers,
            format!("consumer group {name:?} has {members} member(s) here: stop them first"),
        )),
    }
}

impl MirrorOffsets {
    pub fn encode(&self) -> Bytes {
        encode_command(KIND, self)
    }

    /// Leaves out the offsets that the group must keep.
    fn retain_stored_in(&mut self, group: &Group) -> Result<(), Refusal> {
        let (name, members) = (&self.group, group.member_count());
        if self.is_move {
            check_no_members(name, group)?;
        }
        let (mut conflict, is_local) = (None, self.spares_group && !group.is_copy());
        let is_moved = is_local && group.mirrored.values().any(|order| *order == LOCAL);
        for ClassicOffsets { topic, offsets } in &mut self.topics {
            let fills_gaps = !is_moved || self.is_move || self.new_topics.contains(&topic.topic_id);
            let is_known = group
                .topics
                .get(&topic.name)
                .is_some_and(|known| known.topic_id == topic.topic_id);
            offsets.retain(|offset| {
                let Some(committed) = group
                    .kafka_offset(&topic.name, offset.partition)
                    .filter(|_| is_known)
                else {
                    return fills_gaps && offset.signed().is_some();
                };
                let may_replace = self.overwrites || self.is_move && offset.signed().is_some();
                if is_local && !may_replace && !Bug::MirroredOffsetReplacesLocal.is_planted() {
                    return false;
                }
                match group.mirrored.get(&(topic.topic_id, offset.partition)) {
                    Some(order) => members == 0 && *order <= self.order,
                    None if self.overwrites || Bug::MirroredOffsetReplacesLocal.is_planted() => {
                        true
                    }
                    None => {
                        if Some(committed.offset) != offset.signed() {
                            conflict.get_or_insert_with(|| {
                                format!(
                                    "offset {} in {}/{}",
                                    committed.offset, topic.name, offset.partition
                                )
                            });
                        }
                        false
                    }
                }
            });
        }
        self.topics.retain(|topic| !topic.offsets.is_empty());
        match conflict.filter(|_| self.is_move) {
            Some(commit) => Err(Refusal::new(
                Reason::CommitBehind,
                format!(
                    "consumer group {name:?} has committed {commit} here; --overwrite replaces that"
                ),
            )),
            None => Ok(()),
        }
    }
}

impl GroupsState {
    pub(super) fn apply_mirrored(
        &mut self,
        mut command: MirrorOffsets,
        stamp_us: u64,
    ) -> Result<(), Refusal> {
        self.check_not_share(&command.group, Reason::GroupNotFound)?;
        if let Some(group) = self.group(&command.group) {
            command.retain_stored_in(group)?;
        }
        let MirrorOffsets {
            group,
            order,
            topics,
            ..
        } = command;
        if topics.is_empty() {
            return Ok(());
        }
        self.check_space(&group, &topics)?;
        self.store_offsets(&group, &topics, stamp_us);
        self.change(&group, |group| {
            for ClassicOffsets { topic, offsets } in &topics {
                group.mirrored.extend(
                    offsets
                        .iter()
                        .filter(|offset| offset.signed().is_some())
                        .map(|offset| ((topic.topic_id, offset.partition), order)),
                );
            }
            group.prune();
        });
        Ok(())
    }

    pub(super) fn apply_follow(&mut self, command: &FollowGroup) -> Result<(), Refusal> {
        let (name, mut stale) = (&command.group, Vec::new());
        self.check_not_share(name, Reason::GroupNotFound)?;
        let Some(group) = self.group(name) else {
            return Ok(());
        };
        check_no_members(name, group)?;
        for (topic, key, is_copy) in group.offset_origins() {
            if command.mirrors.contains(&key.0) {
                stale.push((key, STALE));
            } else if !is_copy {
                return Err(Refusal::new(
                    Reason::CommitBehind,
                    reads_own_topic(name, topic),
                ));
            }
        }
        self.change(name, |group| group.mirrored.extend(stale));
        Ok(())
    }
}

impl Group {
    /// For each offset, its topic's name, its topic id and partition, and whether it is a link's copy.
    fn offset_origins(&self) -> impl Iterator<Item = (&str, (u64, u32), bool)> {
        self.topics.iter().flat_map(move |(name, topic)| {
            self.slots_of(topic).filter_map(move |(partition, _)| {
                let key = (topic.topic_id, partition);
                let is_copy = match self.mirrored.get(&key) {
                    Some(order) => *order != LOCAL,
                    None => self.kafka_offset(name, partition).map(|_| false)?,
                };
                Some((name.as_str(), key, is_copy))
            })
        })
    }

    /// Whether the group's offsets are those that a link has last copied.
    pub fn is_followed(&self) -> bool {
        let is_stale = |(name, key, _): (&str, (u64, u32), bool)| {
            self.mirrored.get(&key) == Some(&STALE) && self.kafka_offset(name, key.1).is_some()
        };
        self.is_copy() && !self.offset_origins().any(is_stale)
    }

    /// Whether the group still follows its source: it was not moved, and has neither members nor commits here.
    pub fn is_copy(&self) -> bool {
        self.member_count() == 0 && self.offset_origins().all(|(.., is_copy)| is_copy)
    }

    /// The topics in which the group has a copied offset.
    pub fn mirrored_topics(&self) -> impl Iterator<Item = &str> {
        let has_copy = |id| {
            self.mirrored
                .range((id, 0)..=(id, u32::MAX))
                .next()
                .is_some()
        };
        self.topics
            .iter()
            .filter(move |(_, topic)| has_copy(topic.topic_id))
            .map(|(name, _)| name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer_groups::{NewOffset, TopicFacts};

    fn offsets(next_offset: u64) -> Vec<ClassicOffsets> {
        let topic = TopicFacts {
            name: "t".into(),
            topic_id: 1,
            partitions: 1,
        };
        vec![ClassicOffsets {
            topic,
            offsets: vec![
                NewOffset {
                    partition: 0,
                    next_offset,
                    metadata: String::new(),
                }
                .into(),
            ],
        }]
    }

    #[test]
    fn a_copy_replaces_only_an_earlier_copy_unless_it_overwrites() {
        let mut state = GroupsState::default();
        let copy = |state: &mut GroupsState, offset, order, is_move, overwrites| {
            let applied = state.apply_mirrored(
                MirrorOffsets {
                    group: "g".into(),
                    order,
                    is_move,
                    overwrites,
                    topics: offsets(offset),
                    spares_group: false,
                    new_topics: BTreeSet::new(),
                },
                1,
            );
            *state = GroupsState::from_record(state.to_record());
            (
                applied.is_ok(),
                state
                    .group("g")
                    .unwrap()
                    .committed("t", 0)
                    .unwrap()
                    .next_offset,
            )
        };
        assert_eq!(copy(&mut state, 10, 4, false, false), (true, 10));
        assert_eq!(copy(&mut state, 9, 2, false, false), (true, 10));
        assert_eq!(copy(&mut state, 8, 6, false, false), (true, 8));
        state.store_offsets("g", &offsets(20), 2);
        assert_eq!(copy(&mut state, 30, 8, false, false), (true, 20));
        assert_eq!(copy(&mut state, 30, 9, true, false), (false, 20));
        assert_eq!(copy(&mut state, 30, 9, true, true), (true, 30));
    }

    #[test]
    fn a_used_group_is_followed_again_from_its_next_copy_on() {
        let mut state = GroupsState::default();
        let copy = |state: &mut GroupsState, offset| {
            let command = MirrorOffsets {
                group: "g".into(),
                order: 4,
                is_move: false,
                overwrites: false,
                topics: offsets(offset),
                spares_group: true,
                new_topics: BTreeSet::new(),
            };
            state.apply_mirrored(command, 1).unwrap();
        };
        let follow = |state: &mut GroupsState, topic_id| {
            let (group, mirrors) = ("g".into(), BTreeSet::from([topic_id]));
            state.apply_follow(&FollowGroup { group, mirrors })
        };
        let seen = |state: &GroupsState| {
            let group = state.group("g").unwrap();
            (
                group.committed("t", 0).unwrap().next_offset,
                group.is_followed(),
            )
        };
        state.store_offsets("g", &offsets(20), 1);
        assert!(follow(&mut state, 2).is_err(), "t is no mirror");
        copy(&mut state, 10);
        assert_eq!(seen(&state), (20, false));
        follow(&mut state, 1).unwrap();
        state = GroupsState::from_record(state.to_record());
        assert_eq!(seen(&state), (20, false));
        copy(&mut state, 10);
        assert_eq!(seen(&state), (10, true));
    }

    #[test]
    fn a_moved_group_gets_offsets_only_in_a_new_mirror() {
        let mut state = GroupsState::default();
        let mut is_stored = |name: &str, topic_id, order, new_topics: &[u64]| {
            let mut topics = offsets(5);
            (topics[0].topic.name, topics[0].topic.topic_id) = (name.to_owned(), topic_id);
            let command = MirrorOffsets {
                group: "g".into(),
                order,
                is_move: order == LOCAL,
                overwrites: false,
                topics,
                spares_group: true,
                new_topics: new_topics.iter().copied().collect(),
            };
            state.apply_mirrored(command, 1).unwrap();
            state.group("g").unwrap().committed(name, 0).is_some()
        };
        assert!(is_stored("t", 1, LOCAL, &[]));
        assert!(!is_stored("u", 2, 4, &[]));
        assert!(is_stored("u", 2, 6, &[2]));
    }
}
