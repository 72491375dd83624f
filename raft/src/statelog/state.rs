//! The state that results from replaying the state log.

use std::collections::BTreeMap;

use super::record::{Record, records_of};
use super::types::{ControlKind, GroupState};

/// The persistent state of all Raft groups on the node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeState {
    /// By group id.
    pub groups: BTreeMap<u64, GroupState>,
}

impl NodeState {
    fn group(&mut self, group: u64) -> &mut GroupState {
        self.groups.entry(group).or_default()
    }

    /// Applies one record.
    pub fn apply(&mut self, record: &Record) {
        match record {
            Record::Head { .. } | Record::Flush { .. } => {}
            Record::Vote { group, vote } => self.group(*group).vote = Some(*vote),
            Record::Control {
                group,
                index,
                control,
            } => {
                self.group(*group).controls.insert(*index, control.clone());
            }
            Record::CutBegin {
                group,
                from_index,
                cut,
                purged,
            } => {
                let state = self.group(*group);
                state.controls.split_off(from_index);
                // Other entries may take these indexes.
                state
                    .marks
                    .committed
                    .take_if(|pos| pos.index >= *from_index);
                state.cut = Some(*cut);
                state.purged = purged.or(state.purged);
                state.empty_end = cut.offset;
                if cut.whole || cut.offset < state.marks.synced_offset {
                    state.marks.last_header = None;
                }
                state.marks.synced_offset = state.marks.synced_offset.min(cut.offset);
                if cut.whole {
                    state.start_offset = cut.offset;
                    state.marks.synced_offset = cut.offset;
                }
            }
            Record::CutDone { group } => self.group(*group).cut = None,
            Record::Checkpoint { group, marks } => self.group(*group).marks = *marks,
            Record::Purged { group, pos } => self.group(*group).purged = Some(*pos),
            Record::Start {
                group,
                start_offset,
            } => self.group(*group).start_offset = *start_offset,
            Record::ControlsDropped { group, below } => {
                drop_controls(&mut self.group(*group).controls, *below, |c| &c.kind)
            }
            Record::Base {
                group,
                purged,
                start_offset,
                empty_end,
                cut,
            } => {
                let state = self.group(*group);
                (state.purged, state.cut) = (*purged, *cut);
                (state.start_offset, state.empty_end) = (*start_offset, *empty_end);
            }
            Record::Replica { group, replica } => self.group(*group).replica = Some(*replica),
            Record::CleanStop { group, at } => self.group(*group).clean = Some(*at),
            Record::Opened => self
                .groups
                .values_mut()
                .for_each(|state| state.clean = None),
            Record::Dropped { group } => drop(self.groups.remove(group)),
            Record::Producers { group } => self.group(*group).producers = true,
        }
    }

    /// The records that recreate this state when applied to an empty one, for compaction.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        self.groups
            .iter()
            .flat_map(|(group, state)| records_of(*group, state))
    }
}

/// Removes the control entries below index `below`, except the last membership and the last settings entry among them, which
/// may still apply.
pub fn drop_controls<T>(
    controls: &mut BTreeMap<u64, T>,
    below: u64,
    kind: impl Fn(&T) -> &ControlKind,
) {
    let kept = controls.split_off(&below);
    let dropped = std::mem::replace(controls, kept);
    let (mut has_membership, mut has_settings) = (false, false);
    let in_force = dropped.into_iter().rev().filter(|(_, c)| {
        let seen = match kind(c) {
            ControlKind::Membership(_) => &mut has_membership,
            ControlKind::Settings(_) => &mut has_settings,
            _ => return false,
        };
        !std::mem::replace(seen, true)
    });
    controls.extend(in_force);
}
