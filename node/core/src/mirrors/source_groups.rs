//! Keeps a link's list of its source's groups.
//!
//! A group that is used here keeps its own positions. The list tells whether that is meant, as after a move or for a group that only this
//! cluster has. For the others it has the source's positions, so that a failover can put them back. A drill may begin at any time, also once
//! the source is gone, so it has those of the followed groups too.

use super::{
    Mirrors,
    checkpoint::EndOffsets,
    groups::{CopiedGroup, GroupPositions, LocalGroups},
    node_context,
};
use imprint_mirror::{GroupOffset, SourceGroup};
use imprint_node_base::{
    failure::{Failure, Subreason},
    support::btree,
    version::LINK_DEFAULTS,
};
use imprint_node_state::{
    controller::{
        ControllerState,
        mirrors::{
            LinkRecord,
            offsets::{NoteSourceGroups, SourceGroupChange, SourceGroupRecord},
        },
    },
    progress::Progress,
    queues::{Phase, Queue},
};
use imprint_proto::envelope;
use std::collections::BTreeMap;

const MAX_COMMAND_BYTES: usize = 1 << 20;
/// Limit across all links on the positions of followed groups, which may change at every checkpoint.
const MAX_FOLLOWED_BYTES: usize = 1 << 20;

/// What a checkpoint has read.
pub(super) struct GroupsRead<'a> {
    pub groups: &'a [CopiedGroup],
    pub unfollowed: &'a LocalGroups,
    pub ends: &'a EndOffsets,
    /// The source's log start offsets by topic id and partition, from after the groups were read.
    pub starts: &'a BTreeMap<(u64, u32), u64>,
}

/// A group with its positions in the topics of `ends`, capped at those.
fn record_of(group: &SourceGroup, ends: &EndOffsets) -> SourceGroupRecord {
    let mut record = SourceGroupRecord::default();
    for one in &group.offsets {
        if let Some((name, ends)) = ends.get(&one.topic)
            && let Some(end) = ends.get(one.partition as usize)
        {
            let positions = record.topics.entry(name.topic_id).or_default();
            positions.insert(one.partition, one.next_offset.min(*end));
            record.is_queue = !one.queue.is_empty();
        }
    }
    record
}

/// Lowers a queue's positions to its first kept messages, so that a queue that is given them skips none.
fn rewind_to_kept(record: &mut SourceGroupRecord, group: &SourceGroup, ends: &EndOffsets) {
    for one in group.offsets.iter().filter(|one| !one.queue.is_empty()) {
        if let Some((name, _)) = ends.get(&one.topic)
            && let Some(positions) = record.topics.get_mut(&name.topic_id)
            && let Some(noted) = positions.get_mut(&one.partition)
        {
            *noted = first_needed(one).min(*noted);
        }
    }
}

/// Of a group or a queue at the source.
pub(super) fn first_needed(position: &GroupOffset) -> u64 {
    let queue = envelope::decode_checked::<Queue>(position.queue.clone());
    queue
        .as_ref()
        .map_or(Progress::From(position.next_offset), Progress::Queue)
        .first_needed()
}

/// Whether a queue that starts at this position would deliver the same jobs as the source's.
fn is_complete(position: &GroupOffset) -> bool {
    let is_open = |phase| matches!(phase, Phase::Available | Phase::Held | Phase::Waiting);
    envelope::decode_checked::<Queue>(position.queue.clone()).is_ok_and(|queue| {
        queue.kept.is_empty() && queue.ranges().all(|(_, span)| is_open(span.phase))
    })
}

impl GroupsRead<'_> {
    /// `link` is from before the groups were read on either side.
    pub fn changes(
        &self,
        state: &ControllerState,
        (name, link): (&str, &LinkRecord),
    ) -> Vec<SourceGroupChange> {
        let unread = state
            .sections
            .mirrors
            .of_link(name)
            .filter(|(topic, mirror)| !mirror.is_promoted() && !self.ends.contains_key(*topic));
        let unread = btree::set(unread.map(|(_, mirror)| mirror.topic_id));
        let none = SourceGroupRecord::default();
        let has_defaults = state.versions.is_on(LINK_DEFAULTS);
        let mut room = MAX_FOLLOWED_BYTES / state.sections.mirrors.links.len().max(1);
        let change = |CopiedGroup { group, .. }: &CopiedGroup| {
            let before = link.groups.get(&group.name).unwrap_or(&none);
            let mut record = record_of(group, self.ends);
            record.is_complete =
                has_defaults && record.is_queue && group.offsets.iter().all(is_complete);
            for (id, positions) in before.topics.iter().filter(|(id, _)| unread.contains(id)) {
                record.topics.insert(*id, positions.clone());
                record.is_queue = before.is_queue;
                record.is_complete &= before.is_complete;
            }
            match self.unfollowed.get(&group.name) {
                Some(own)
                    if self.has_read_on(before, &record)
                        || self.has_begun_topic(state, own, (before, &record)) =>
                {
                    record.was_moved = has_defaults && (before.is_moved || before.was_moved);
                }
                Some(_) => {
                    (record.is_moved, record.was_moved) = (before.is_moved, before.was_moved);
                    record.may_be_moved = before.may_be_moved
                        || before.topics.is_empty() && !record.topics.is_empty();
                }
                None => match room.checked_sub(record.bytes(&group.name)) {
                    Some(left) => room = left,
                    None => record.topics.values_mut().for_each(BTreeMap::clear),
                },
            }
            // The positions of a moved queue must stay comparable with the source's next ones.
            if !record.is_moved && !record.may_be_moved {
                rewind_to_kept(&mut record, group, self.ends);
            }
            (group.problem.is_none() && record != *before).then(|| SourceGroupChange {
                group: group.name.clone(),
                record,
                knows_move: before.is_moved,
            })
        };
        self.groups.iter().filter_map(change).collect()
    }

    /// Whether the group has made its first commit in a further topic at the source, beyond its `own` position here. A mirror that
    /// is still copying brings the positions that the group lacks.
    fn has_begun_topic(
        &self,
        state: &ControllerState,
        own: &GroupPositions,
        (before, now): (&SourceGroupRecord, &SourceGroupRecord),
    ) -> bool {
        let mut further = self.ends.values().filter_map(|(name, _)| {
            let positions = now.topics.get(&name.topic_id)?;
            // A checkpoint that waits notes a topic without its positions.
            let noted = before.topics.get(&name.topic_id);
            let is_further = noted
                .is_none_or(|known| known.is_empty() && (before.is_moved || before.was_moved))
                && (!name.find(state).ok()?.is_copying
                    || own.topics().any(|one| *one == name.name));
            is_further.then_some((name, positions))
        });
        !before.topics.is_empty()
            && further.any(|(name, positions)| {
                let here = own.all().filter(|(topic, ..)| *topic == name.name);
                let here = btree::map(here.map(|(_, index, offset)| (index, offset)));
                positions.iter().any(|(index, now)| {
                    let start = self.starts.get(&(name.topic_id, *index));
                    *now > here.get(index).copied().unwrap_or(0) && Some(now) > start
                })
            })
    }

    /// A first commit in a further partition counts too. A queue follows the log start without reading.
    fn has_read_on(&self, before: &SourceGroupRecord, now: &SourceGroupRecord) -> bool {
        let mut noted = before.topics.iter().filter(|(_, known)| !known.is_empty());
        noted.any(|(id, known)| {
            let mut positions = now.topics.get(id).into_iter().flatten();
            positions.any(|(index, now)| {
                let start = self.starts.get(&(*id, *index));
                *now > known.get(index).copied().unwrap_or(0) && Some(now) > start
            })
        })
    }
}

impl Mirrors {
    pub(super) async fn note_groups(
        &self,
        link: &str,
        mut changes: &[SourceGroupChange],
    ) -> Result<(), Failure> {
        while !changes.is_empty() {
            let mut bytes = 0;
            let fitting = changes.iter().take_while(|change| {
                bytes += change.record.bytes(&change.group);
                bytes <= MAX_COMMAND_BYTES
            });
            let (first, rest) = changes.split_at(fitting.count().max(1));
            let command = NoteSourceGroups {
                link: link.to_owned(),
                changes: first.to_vec(),
            };
            self.control.mutate(command, &node_context()).await?;
            changes = rest;
        }
        Ok(())
    }

    /// A full list does not fail a move. It then gets the group without its positions, or not at all.
    pub(super) async fn note_move(
        &self,
        group: &SourceGroup,
        ends: &EndOffsets,
    ) -> Result<(), Failure> {
        let state = self.node.controller();
        let Some((name, _)) = ends.values().next() else {
            return Ok(());
        };
        let mut change = [SourceGroupChange {
            group: group.name.clone(),
            record: SourceGroupRecord {
                is_moved: true,
                ..record_of(group, ends)
            },
            knows_move: true,
        }];
        for _ in 0..2 {
            match self.note_groups(&name.find(&state)?.link, &change).await {
                Err(failure) if failure.subreason() == Some(Subreason::MirrorRefused) => {
                    change[0]
                        .record
                        .topics
                        .values_mut()
                        .for_each(BTreeMap::clear);
                }
                noted => return noted,
            }
        }
        Ok(())
    }

    /// Empties the list of a link that has nothing left to switch.
    pub(super) async fn forget_groups(
        &self,
        state: &ControllerState,
        link: &str,
    ) -> Result<(), Failure> {
        let mirrors = &state.sections.mirrors;
        if mirrors.of_link(link).any(|(_, one)| !one.is_promoted()) {
            return Ok(());
        }
        let forget = |group: &String| SourceGroupChange {
            group: group.clone(),
            record: SourceGroupRecord::default(),
            knows_move: true,
        };
        let changes = Vec::from_iter(mirrors.link(link)?.groups.keys().map(forget));
        self.note_groups(link, &changes).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_offset_does_not_stand_for_a_queue_with_kept_messages() {
        let position = |queue: &Queue| GroupOffset {
            queue: queue.clone().export(),
            topic: queue.topic.clone(),
            partition: queue.partition,
            next_offset: queue.start,
            metadata: String::new(),
        };
        let mut queue = Queue::new("t", 0, 1);
        assert!(is_complete(&position(&queue)));
        queue.kept.resting.words.insert(0, 1);
        assert!(!is_complete(&position(&queue)));
    }

    #[test]
    fn a_first_commit_in_a_further_partition_is_reading_on() {
        let record = |positions: &[(u32, u64)]| SourceGroupRecord {
            topics: BTreeMap::from([(7, positions.iter().copied().collect())]),
            ..SourceGroupRecord::default()
        };
        let read = GroupsRead {
            groups: &[],
            unfollowed: &LocalGroups::new(),
            ends: &EndOffsets::new(),
            starts: &BTreeMap::from([((7, 0), 0), ((7, 1), 2)]),
        };
        let moved = record(&[(0, 10)]);
        assert!(read.has_read_on(&moved, &record(&[(0, 11)])));
        assert!(read.has_read_on(&moved, &record(&[(0, 10), (1, 4)])));
        assert!(!read.has_read_on(&moved, &record(&[(0, 10), (1, 2), (2, 0)])));
        assert!(!read.has_read_on(&record(&[]), &moved));
    }
}
