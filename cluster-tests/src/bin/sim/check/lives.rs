//! Replicas come and go: each records how far it is synced (I44), and nothing writes for one that is closed (I45).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use imprint_raft::disk::SimDisk;
use imprint_raft::disk::sim::Call;

use super::Invariant::ClosedReplicas;
use super::Model;
use super::disks::StateRecords;
use crate::history::require;
use crate::world::drive::{group_dir, group_of};
use crate::world::{World, running_host};

/// Watches the calls of one process on its disk.
#[derive(Default)]
pub struct Lives {
    /// The Raft groups whose directory it has deleted, until they have a new replica.
    deleted: BTreeSet<u64>,
    /// The Raft group whose files a paused job is about to change.
    paused_in: Option<u64>,
    pub has_shut_down: bool,
}

/// The Raft group whose files the call changes, if any.
fn changed_group(call: Call, path: &Path) -> Option<u64> {
    let changes = matches!(
        call,
        Call::Create | Call::Write | Call::Reserve | Call::SetLen | Call::Rename | Call::Remove
    );
    group_of(path).filter(|_| changes)
}

impl Lives {
    pub fn job_pauses_before(&mut self, call: Call, path: &Path) {
        self.paused_in = changed_group(call, path);
    }

    pub fn job_resumes(&mut self) {
        self.paused_in = None;
    }

    pub fn check_call(&mut self, disk: &SimDisk, call: Call, path: &Path) {
        let (Some(id), Some(host)) = (changed_group(call, path), running_host()) else {
            return;
        };
        let shown = path.display();
        require!(
            ClosedReplicas,
            !self.has_shut_down,
            "{host} has shut down, and then calls {call:?} on {shown}"
        );
        if call == Call::Remove && path == group_dir(id) {
            require!(
                ClosedReplicas,
                self.paused_in != Some(id),
                "{host} deletes {shown} while a job is about to change it"
            );
            self.deleted.insert(id);
        } else if self.deleted.remove(&id) {
            let mut records = StateRecords::default();
            let stored = records.synced(host, disk).groups.get(&id);
            require!(
                ClosedReplicas,
                stored.is_some_and(|state| state.replica.is_some()),
                "{host} has deleted its replica, and then calls {call:?} on {shown}"
            );
        }
    }
}

/// The state log has the synced offset of each replica of the plan's partitions.
pub fn unmet_checkpoints(world: &World, model: &Model) -> Option<String> {
    unmet_checkpoints_of(world, |id| model.logs.contains_key(&id))
}

/// The same for every Raft group.
pub fn unmet_all_checkpoints(world: &World, _: &Model) -> Option<String> {
    unmet_checkpoints_of(world, |_| true)
}

fn unmet_checkpoints_of(world: &World, is_wanted: impl Fn(u64) -> bool) -> Option<String> {
    world.started().find_map(|(machine, node)| {
        let (host, mut records) = (machine.host, StateRecords::default());
        let stored = &records.synced(host, &machine.drive.disk).groups;
        node.groups.all().iter().find_map(|replica| {
            let (id, journal) = (replica.id(), replica.journal());
            let recorded = stored.get(&id).map_or(0, |state| state.marks.synced_offset);
            let real = journal.synced_offset();
            (is_wanted(id) && recorded != real).then(|| {
                format!(
                    "{host} has synced Raft group {id} to offset {real}, and recorded {recorded}"
                )
            })
        })
    })
}

/// No node has a directory without an open replica.
pub fn unmet_deletions(world: &World, _: &Model) -> Option<String> {
    world.started().find_map(|(machine, node)| {
        let (host, files) = (machine.host, machine.drive.disk.files());
        let is_left =
            |path: &&PathBuf| group_of(path).is_some_and(|id| node.groups.get(id).is_none());
        let left = files.iter().find(is_left)?;
        Some(format!("{host} has no replica for {}", left.display()))
    })
}
