//! What a link remembers about group offsets that it has not copied, so that a failover can name them without the source.

use super::{MirrorRecord, links::link_mut, refused};
use crate::{
    controller::{ControllerState, mutation::Mutation},
    failure::Failure,
    version::SOURCE_GROUPS,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Limit across all links.
const MAX_SOURCE_GROUP_BYTES: usize = 8 << 20;
/// At least the encoded size of a group without its name, of a topic's id, or of a position.
const ENTRY_BYTES: usize = 16;

/// By topic id, the partitions whose floor rises, each with the new one.
pub type Floors = BTreeMap<u64, Vec<(u32, u64)>>;

envelope! {
    /// A group or queue that has positions in a link's mirrors at the source.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct SourceGroupRecord: version 1, compat 0 {
        /// By topic id and partition, the source's positions at the last checkpoint or at the move. A topic has none where
        /// they are not noted, as when the list is long.
        topics: BTreeMap<u64, BTreeMap<u32, u64>>,
        is_queue: bool,
        /// The group was moved here, and has not read on at the source since.
        is_moved: bool,
        /// The same may be true, since it had positions of its own here when the link first noted it.
        may_be_moved: bool,
        /// The group was moved here, and has read on at the source since. False before logical version 9.
        #[since(1)]
        was_moved: bool = false,
        /// The positions are all that a queue needs to go on: it has finished no later job. False before logical version 9.
        #[since(1)]
        is_complete: bool = false,
    }
}

impl SourceGroupRecord {
    pub fn bytes(&self, name: &str) -> usize {
        let positions: usize = self.topics.values().map(BTreeMap::len).sum();
        name.len() + ENTRY_BYTES * (2 + self.topics.len() + positions)
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct SourceGroupChange: version 0, compat 0 {
        group: String,
        /// Without topics, the group is forgotten.
        record: SourceGroupRecord,
        /// The proposer knew of the group's move. Otherwise a moved group stays as it is, since the move came later.
        knows_move: bool,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct NoteSourceGroups: version 0, compat 0 {
        link: String,
        changes: Vec<SourceGroupChange>,
    }
}

impl Mutation for NoteSourceGroups {
    const KIND: u32 = 196;
    const FEATURE: &'static str = SOURCE_GROUPS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let groups = &mut link_mut(state, &self.link)?.groups;
        for change in self.changes {
            let is_moved = groups.get(&change.group).is_some_and(|one| one.is_moved);
            match change.record.topics.is_empty() {
                _ if is_moved && !change.knows_move => {}
                true => _ = groups.remove(&change.group),
                false => _ = groups.insert(change.group, change.record),
            }
        }
        let links = state.sections.mirrors.links.values();
        let all = links.flat_map(|link| &link.groups);
        let bytes: usize = all.map(|(name, group)| group.bytes(name)).sum();
        match bytes <= MAX_SOURCE_GROUP_BYTES {
            true => Ok(Bytes::new()),
            false => Err(refused(format!(
                "the list of the sources' groups would take {bytes} bytes, the limit is {MAX_SOURCE_GROUP_BYTES}"
            ))),
        }
    }
}

envelope! {
    /// Lets retention go on while a link's checkpoint waits.
    #[derive(Debug, Clone, PartialEq)]
    pub struct HoldCheckpoint: version 0, compat 0 {
        link: String,
        /// As in the link's record.
        awaited: BTreeSet<u64>,
        floors: Floors,
    }
}

impl Mutation for HoldCheckpoint {
    const KIND: u32 = 197;
    const FEATURE: &'static str = SOURCE_GROUPS;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        link_mut(state, &self.link)?.awaited = self.awaited;
        let mirrors = Arc::make_mut(&mut state.sections.mirrors);
        for mirror in mirrors.topics.values_mut().filter(|one| one.follows()) {
            if let Some(floors) = self.floors.get(&mirror.topic_id) {
                mirror.raise_floors(floors);
            }
        }
        Ok(Bytes::new())
    }
}

impl MirrorRecord {
    pub(super) fn raise_floors(&mut self, floors: &[(u32, u64)]) {
        for (index, floor) in floors {
            if let Some(partition) = self.partitions.get_mut(*index as usize) {
                partition.floor = partition.floor.max(*floor);
            }
        }
    }
}
