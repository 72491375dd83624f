//! Gives up the damage in one replica of a stopped node. It leaves gaps where the log can have them, and otherwise truncates it.

use super::{decisions::decision_for, fence::fence_for, mark_latest_version};
use crate::{
    controller::{ControllerMachine, ControllerState, SCHEMAS_TOPIC, TopicRecord},
    version::{FENCED_CUTS, PACKED_BATCHES, feature},
};
use imprint_proto::ids::GroupId;
use imprint_raft::{
    datadir::{identity, version_mark},
    disk::{Disk, Io},
    offline::{
        self,
        check::{Place, Report},
        repair::{self, Gaps, GiveUpError, Known, Loss},
    },
    planted::Bug,
};
use std::{io, path::Path, sync::Arc};

/// What giving up would do.
pub struct GiveUp {
    /// With the partition's index. `None` for the controller.
    pub topic: Option<(TopicRecord, u32)>,
    pub effect: Effect,
    active_version: u32,
}

pub enum Effect {
    Gaps(Box<Gaps>),
    Truncation { loss: Loss, why_no_gap: String },
}

impl GiveUp {
    /// Plans for the damage of `group` in `report`. Changes nothing.
    pub fn plan(
        disk: &dyn Disk,
        place: &Place,
        report: &Report,
        group: u64,
    ) -> Result<Self, GiveUpError> {
        let (data, state) = (&place.data, controller_state(disk, &place.data));
        let mut partitions = state.indexed_partitions();
        let found = partitions.find(|(.., partition)| partition.partition_id == group);
        let topic = found.map(|(topic, index, _)| (topic.clone(), index));
        if topic.is_none() && group != 0 {
            repair::loss(disk, place, report, group)?;
            return Err(GiveUpError::UnknownTopic(group));
        }
        let mark = version_mark::load(disk, data)
            .map_err(|error| failed(place, io::Error::other(error)))?;
        let is_active = |name| feature(name).is_some_and(|it| it.since <= mark.active);
        let known = Known {
            keeps_state: topic.as_ref().is_none_or(|(topic, _)| topic.is_internal()),
            has_version_9: is_active(FENCED_CUTS),
            coordinator: &|piece| {
                decision_for(disk, data, &state, group, piece)
                    .filter(|_| !Bug::GapLeavesTransactionOpen.is_planted())
            },
        };
        let gaps = match is_active(PACKED_BATCHES) {
            true => Gaps::plan(disk, place, report, (group, known))?.map_err(|why| why.to_string()),
            false => Err("that needs logical version 4".to_owned()),
        };
        let effect = match gaps {
            Ok(gaps) => Effect::Gaps(Box::new(gaps)),
            Err(why_no_gap) => {
                let loss = repair::loss(disk, place, report, group)?;
                if known.keeps_state && topic.is_some() && !known.has_version_9 {
                    return Err(GiveUpError::NeedsVersion9("truncating an internal topic"));
                }
                if topic.is_none() && has_joined_later(disk, data, &state) {
                    return Err(GiveUpError::JoinedLater);
                }
                Effect::Truncation { loss, why_no_gap }
            }
        };
        Ok(Self {
            topic,
            effect,
            active_version: mark.active,
        })
    }

    /// The caller holds the directory's lock, and has asked.
    pub fn apply(&self, io: &Io, place: &Place) -> Result<(), GiveUpError> {
        let loss = match &self.effect {
            Effect::Gaps(gaps) => return gaps.leave(io, place),
            Effect::Truncation { loss, .. } => loss,
        };
        let topic = self.topic.as_ref().map(|(topic, _)| topic);
        let name = topic.map(|topic| topic.name.as_str());
        let unfenced = match name {
            None => Bug::ControllerCutIsUnfenced,
            Some(SCHEMAS_TOPIC) => Bug::SchemasCutIsUnfenced,
            Some(_) => Bug::CoordinatorCutIsUnfenced,
        };
        if topic.is_none_or(|topic| topic.is_internal()) && !unfenced.is_planted() {
            let leave_fence = || {
                let fence = fence_for(name, GroupId(loss.group), io.clock.now_micros())?;
                // Another replica may have the entries, and the version then stays.
                mark_latest_version(io.disk.as_ref(), &place.data, self.active_version)?;
                repair::leave_fence(io, place, loss, fence)
            };
            leave_fence().map_err(|error| failed(place, error))?;
        }
        repair::give_up(io, place, loss, loss.from_offset..loss.to_offset)
    }
}

/// As this node has it, up to any damage.
fn controller_state(disk: &dyn Disk, data: &Path) -> Arc<ControllerState> {
    let (mut machine, state) = ControllerMachine::new();
    let _ = offline::replay(disk, data, 0, &mut machine);
    Arc::clone(&state.borrow())
}

/// A founder registers again by itself.
fn has_joined_later(disk: &dyn Disk, data: &Path, state: &ControllerState) -> bool {
    let identity = identity::load(disk, data).ok().flatten();
    !state.topics.is_empty() && identity.is_some_and(|own| !state.nodes.contains_key(&own.node_id))
}

fn failed(place: &Place, source: io::Error) -> GiveUpError {
    let path = place.data.clone();
    GiveUpError::Io { path, source }
}
