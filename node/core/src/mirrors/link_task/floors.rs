//! Lets retention go on while a checkpoint waits.
//!
//! A partition's floor follows the source's log start, but stops at each position that a failover could use: those of the copies here,
//! of the waiting checkpoint, and of the source's groups that were used here. A consumer group that is still at that position at the source
//! holds nothing, since it has lost those records there too. A queue always does, since it may have finished later records.

use super::{LinkTask, progress_of, read::Attempt, store::Checkpoint};
use crate::mirrors::{MirrorReport, checkpoint::all_behind, groups::CopiedGroup, node_context};
use imprint_mirror::GroupOffset;
use imprint_node_base::{failure::Failure, support::btree};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::offsets::{Floors, HoldCheckpoint, SourceGroupChange, SourceGroupRecord},
};
use std::collections::BTreeMap;

/// A group, a topic, a partition and the next offset.
type Position<'a> = (&'a str, &'a str, u32, u64);

fn positions_of<'a>(
    groups: &'a [CopiedGroup],
    is_wanted: fn(&GroupOffset) -> bool,
) -> impl Iterator<Item = Position<'a>> {
    groups.iter().flat_map(move |CopiedGroup { group, .. }| {
        let offsets = group.offsets.iter().filter(move |one| is_wanted(one));
        offsets.map(|one| (&*group.name, &*one.topic, one.partition, one.next_offset))
    })
}

/// By topic and partition, the lowest of `positions` that needs its records.
fn lowest_needed<'a>(
    positions: impl Iterator<Item = Position<'a>>,
    at_source: &'a [CopiedGroup],
) -> BTreeMap<(&'a str, u32), u64> {
    let resting = btree::set(positions_of(at_source, |one| one.queue.is_empty()));
    let mut lowest = BTreeMap::new();
    for (_, topic, partition, offset) in positions.filter(|one| !resting.contains(one)) {
        let known = lowest.entry((topic, partition)).or_insert(offset);
        *known = offset.min(*known);
    }
    lowest
}

impl LinkTask {
    /// Records which mirrors the checkpoint waits for, and what the source's groups have begun to read, and raises the floors.
    pub(super) async fn hold(
        &self,
        attempt: &Attempt,
        report: &MirrorReport,
    ) -> Result<(), Failure> {
        let state = self.mirrors.node.controller();
        let link = state.sections.mirrors.link(&self.link)?;
        let behind = self
            .whole
            .iter()
            .flat_map(|whole| all_behind(&state, &whole.ends, report).map(|(name, _)| name));
        let awaited = attempt.unknown.iter().map(|(name, _)| name).chain(behind);
        let hold = HoldCheckpoint {
            link: self.link.clone(),
            awaited: awaited.map(|name| name.topic_id).collect(),
            floors: self.floors(&state, &attempt.checkpoint, report),
        };
        if hold.awaited != link.awaited || !hold.floors.is_empty() {
            self.mirrors.control.mutate(hold, &node_context()).await?;
        }
        // Positions are not noted, since their output may not be here yet.
        let with_new_topics = |change: &SourceGroupChange| {
            let before = link.groups.get(&change.group);
            let mut record = before.cloned().unwrap_or_else(|| SourceGroupRecord {
                topics: BTreeMap::new(),
                is_moved: false,
                ..change.record
            });
            let known = record.topics.len();
            for id in change.record.topics.keys() {
                record.topics.entry(*id).or_default();
            }
            (record.topics.len() > known).then(|| SourceGroupChange {
                group: change.group.clone(),
                knows_move: record.is_moved,
                record,
            })
        };
        let new = Vec::from_iter(
            attempt
                .checkpoint
                .changes
                .iter()
                .filter_map(with_new_topics),
        );
        // The next checkpoint tries again, and reports a failure.
        _ = self.mirrors.note_groups(&self.link, &new).await;
        Ok(())
    }

    fn floors(&self, state: &ControllerState, read: &Checkpoint, report: &MirrorReport) -> Floors {
        let mirrors = &state.sections.mirrors;
        let covered = mirrors
            .of_link(&self.link)
            .filter(|(_, mirror)| read.covered.contains(&mirror.topic_id) && !mirror.is_copying);
        let covered = btree::map(covered.map(|one| (one.1.topic_id, one)));
        let mut positions = Vec::new();
        for (group, copy) in &read.copies {
            let all = copy.all();
            positions.extend(all.map(|(topic, index, offset)| (&**group, topic, index, offset)));
        }
        for pending in self.whole.iter().chain(&self.partial) {
            positions.extend(positions_of(&pending.groups, |_| true));
        }
        let link = mirrors.links.get(&self.link);
        let noted = link.iter().flat_map(|link| &link.groups);
        for (group, record) in noted.filter(|(_, record)| !record.is_moved) {
            let own = read
                .unfollowed
                .get(group)
                .into_iter()
                .flat_map(|own| own.all());
            positions.extend(own.map(|(topic, index, offset)| (&**group, topic, index, offset)));
            for (id, offsets) in &record.topics {
                if let Some((topic, _)) = covered.get(id) {
                    let all = offsets.iter();
                    positions
                        .extend(all.map(|(index, offset)| (&**group, &***topic, *index, *offset)));
                }
            }
        }
        let needed = lowest_needed(positions.into_iter(), &read.groups);
        let mut floors = Floors::new();
        for (id, (topic, mirror)) in covered {
            let partitions = mirror
                .partitions
                .iter()
                .zip(progress_of(state, report, topic));
            for (index, (known, progress)) in (0..).zip(partitions) {
                let (Some(start), Some(progress)) = (read.starts.get(&(id, index)), progress)
                else {
                    continue;
                };
                let needed = needed.get(&(topic.as_str(), index));
                let floor = progress.end.min(*start).min(*needed.unwrap_or(start));
                if floor > known.floor {
                    floors.entry(id).or_default().push((index, floor));
                }
            }
        }
        floors
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use imprint_mirror::SourceGroup;

    fn at_source(name: &str, partition: u32, next_offset: u64, is_share: bool) -> CopiedGroup {
        let offset = GroupOffset {
            topic: "t".into(),
            partition,
            next_offset,
            metadata: String::new(),
            queue: Default::default(),
        };
        let group = SourceGroup {
            name: name.into(),
            offsets: vec![offset],
            is_share,
            ..SourceGroup::default()
        };
        CopiedGroup::new(group, None)
    }

    #[test]
    fn every_position_needs_its_records_but_that_of_a_group_at_rest() {
        let source = [
            at_source("resting", 0, 5, false),
            at_source("reading", 0, 90, false),
            at_source("queue", 1, 7, true),
        ];
        let copies = [
            ("resting", "t", 0, 5),
            ("reading", "t", 0, 20),
            ("reading", "t", 0, 60),
            ("queue", "t", 1, 7),
            ("unknown", "t", 2, 3),
        ];
        let needed = lowest_needed(copies.into_iter(), &source);
        assert_eq!(Vec::from_iter(needed.into_values()), [20, 7, 3]);
    }
}
