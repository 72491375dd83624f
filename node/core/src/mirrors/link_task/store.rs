//! Stores a checkpoint once its mirrors have reached its ends.

use super::{GROUP_NOT_COPIED, LinkTask, notes::waits_for, topics::StartOffsets};
use crate::{
    ask_each,
    mirrors::{
        MirrorReport, StoreMode,
        checkpoint::{EndOffsets, all_behind},
        groups::{CopiedGroup, LocalGroups},
        micros, node_context,
    },
};
use imprint_mirror::{GroupOffset, SourceGroup};
use imprint_node_base::{failure::Failure, support::btree};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{
        MirrorRecord,
        links::StoreCheckpoint,
        offsets::{Floors, SourceGroupChange},
        safeguards::LeaveOutMirrors,
        topics::MirrorName,
    },
};
use imprint_raft::planted::Bug;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// Unchanged offsets are stored again after so many checkpoints, which keeps their groups from expiring.
const STORE_ALL_EVERY: u32 = 30;
/// A mirror's `current_us` is stored this often, or more often if its tombstones are short-lived.
const STORE_TIME_EVERY_US: u64 = 60_000_000;

pub(super) struct Checkpoint {
    pub at_us: u64,
    pub began: Instant,
    pub mode: StoreMode,
    pub starts: StartOffsets,
    /// The ids of the topics in which positions were read.
    pub covered: BTreeSet<u64>,
    /// The groups here, from before `groups` were read at the source.
    pub copies: LocalGroups,
    pub unfollowed: LocalGroups,
    pub groups: Vec<CopiedGroup>,
    /// For the link's list of the source's groups.
    pub changes: Vec<SourceGroupChange>,
    pub ends: EndOffsets,
    pub scope: Scope,
}

#[derive(PartialEq)]
pub(super) enum Scope {
    Whole,
    /// With the known ends of the mirrors that it does not wait for.
    Partial {
        others: EndOffsets,
    },
    /// A whole checkpoint that was read before a partial one, and so does not make up for that.
    Overtaken,
}

impl Checkpoint {
    /// Why the checkpoint can't be stored yet. It forgets the mirrors that no longer follow.
    fn stall(&mut self, state: &ControllerState, report: &MirrorReport) -> Option<String> {
        self.ends
            .retain(|_, (name, _)| name.find(state).is_ok_and(MirrorRecord::follows));
        let (name, cause) = all_behind(state, &self.ends, report).next()?;
        (!Bug::CheckpointAheadOfRecords.is_planted()).then(|| waits_for(&name.name, &cause))
    }

    /// A position's topic id, and the offset that is stored for it.
    fn capped(&self, one: &GroupOffset) -> Option<(u64, u64)> {
        let (name, ends) = self.ends.get(&one.topic)?;
        let end = ends.get(one.partition as usize)?;
        Some((name.topic_id, one.next_offset.min(*end)))
    }

    fn digest(&self, group: &SourceGroup) -> u64 {
        let offsets = Vec::from_iter(group.offsets.iter().map(|one| (one, self.capped(one))));
        let is_followed = !self.unfollowed.contains_key(&group.name);
        xxh3_64(format!("{offsets:?} {is_followed}").as_bytes())
    }

    /// Whether a group's copy differs from the source, as after it was deleted here, or had members at the last checkpoint.
    fn is_outdated(&self, group: &SourceGroup) -> bool {
        let copy = self.copies.get(&group.name);
        let differs = |one| {
            let here = copy.and_then(|copy| copy.at(one));
            self.capped(one)
                .is_some_and(|(_, there)| here != Some(there))
        };
        match self.unfollowed.contains_key(&group.name) {
            // It is to be followed again.
            true => copy.is_some(),
            false => group.offsets.iter().any(differs),
        }
    }

    /// The mirrors whose record changes, each with the floors that rise.
    fn changed_mirrors(&self, state: &ControllerState) -> Floors {
        let changed = self.ends.values().filter_map(|(name, _)| {
            let mirror = name.find(state).ok()?;
            if mirror.is_left_out && self.scope == Scope::Overtaken {
                return None;
            }
            let risen = (0..).zip(&mirror.partitions).filter_map(|(index, known)| {
                self.starts
                    .get(&(name.topic_id, index))
                    .filter(|start| **start > known.floor)
                    .map(|start| (index, *start))
            });
            let risen = Vec::from_iter(risen);
            let every_us = STORE_TIME_EVERY_US.min(
                mirror
                    .tombstone_ms
                    .map_or(u64::MAX, |ms| micros(Duration::from_millis(ms)) / 8),
            );
            let is_due = mirror.is_copying
                || mirror.is_left_out
                || self.at_us.saturating_sub(mirror.current_us) >= every_us;
            (is_due || !risen.is_empty()).then_some((name.topic_id, risen))
        });
        changed.collect()
    }
}

impl LinkTask {
    pub(super) async fn store_if_reached(&mut self, report: &MirrorReport) {
        if self.whole.is_none() && self.partial.is_none() {
            return;
        }
        let mirrors = Arc::clone(&self.mirrors);
        let _storing = mirrors.storing.lock().await;
        let state = mirrors.node.controller();
        if let Some(partial) = self
            .partial
            .take_if(|one| one.stall(&state, report).is_none())
            && let Err(failure) = self.store(&partial, report).await
        {
            self.stall = Some(failure.message);
        }
        if let Some(mut whole) = self.whole.take() {
            match whole.stall(&state, report) {
                Some(stall) => (self.stall, self.whole) = (Some(stall), Some(whole)),
                None => match self.store(&whole, report).await {
                    Ok(()) => self.stop_waiting(),
                    Err(failure) => self.stall = Some(failure.message),
                },
            }
        }
        self.publish_notes();
    }

    async fn store(
        &mut self,
        checkpoint: &Checkpoint,
        report: &MirrorReport,
    ) -> Result<(), Failure> {
        if checkpoint.ends.is_empty() {
            return Ok(());
        }
        // The link's age of group offsets is that of the last whole checkpoint.
        let (at_us, changes) = match &checkpoint.scope {
            Scope::Partial { others } => {
                self.leave_out(checkpoint, others, report).await?;
                (0, &[][..])
            }
            Scope::Whole | Scope::Overtaken => (checkpoint.at_us, &checkpoint.changes[..]),
        };
        let noted = self.mirrors.note_groups(&self.link, changes).await;
        self.store_groups(checkpoint).await?;
        self.refused_groups.extend(noted.err().map(|failure| {
            format!(
                "groups that were used here may not be named: {}",
                failure.message
            )
        }));
        let store = StoreCheckpoint {
            link: self.link.clone(),
            at_us,
            topics: checkpoint.changed_mirrors(&self.mirrors.node.controller()),
        };
        let control = &self.mirrors.control;
        control.mutate(store, &node_context()).await.map(drop)
    }

    /// Marks the mirrors that may lack the output of a partial checkpoint's groups.
    async fn leave_out(
        &mut self,
        partial: &Checkpoint,
        others: &EndOffsets,
        report: &MirrorReport,
    ) -> Result<(), Failure> {
        let mut offsets = partial.groups.iter().flat_map(|one| &one.group.offsets);
        if !offsets.any(|one| partial.ends.contains_key(&one.topic)) {
            return Ok(());
        }
        let state = self.mirrors.node.controller();
        let behind = btree::set(all_behind(&state, others, report).map(|(name, _)| &name.name));
        let has_all = |name: &String| {
            partial.ends.contains_key(name) || others.contains_key(name) && !behind.contains(name)
        };
        let all = state.sections.mirrors.of_link(&self.link);
        let lacking = all.filter(|(name, mirror)| mirror.follows() && !has_all(name));
        let mirrors = lacking.map(MirrorName::of).collect();
        if let Some(whole) = &mut self.whole {
            whole.scope = Scope::Overtaken;
        }
        let (control, command) = (&self.mirrors.control, LeaveOutMirrors { mirrors });
        control.mutate(command, &node_context()).await.map(drop)
    }

    /// Fails if a group's failure may pass. The others become problems.
    async fn store_groups(&mut self, checkpoint: &Checkpoint) -> Result<(), Failure> {
        self.checkpoints += 1;
        let mut before = std::mem::take(&mut self.stored);
        if self.checkpoints.is_multiple_of(STORE_ALL_EVERY) {
            before.clear();
        }
        let (mirrors, before) = (&self.mirrors, &before);
        let store = async |copied: &CopiedGroup| {
            let digest = checkpoint.digest(&copied.group);
            if before.get(&copied.group.name) != Some(&digest)
                || !copied.deleted.is_empty()
                || checkpoint.is_outdated(&copied.group)
            {
                mirrors
                    .store_group(copied, &checkpoint.ends, checkpoint.mode)
                    .await?;
            }
            Ok::<_, Failure>(digest)
        };
        let results = ask_each(checkpoint.groups.iter().map(store)).await;
        let mut failed = Ok(());
        self.refused_groups.clear();
        for (CopiedGroup { group, .. }, result) in checkpoint.groups.iter().zip(results) {
            let problem = match result {
                Ok(digest) => {
                    self.stored.insert(group.name.clone(), digest);
                    group.problem.clone()
                }
                Err(failure)
                    if failure.retry_after.is_some()
                        || failure.code() == tonic::Code::DeadlineExceeded =>
                {
                    failed = Err(failure);
                    None
                }
                Err(failure) => Some(failure.message),
            };
            self.refused_groups.extend(problem.map(|problem| {
                format!(
                    "{GROUP_NOT_COPIED} {:?} are not copied: {problem}",
                    group.name
                )
            }));
        }
        failed
    }
}
