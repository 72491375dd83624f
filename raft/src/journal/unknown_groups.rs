//! Quarantines the directories of Raft groups that are not in the state log, and the files that a new replica finds in its own.
//!
//! Without votes and control entries such segments can't be used, but they may be the only copy, so they are not deleted. They
//! are left by a crash while a replica is removed, or by a manual copy.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use crate::datadir::quarantine::Quarantine;
use crate::disk::Io;
use crate::owner::ReplicaOwner;
use crate::statelog::{Checkpoint, StateLog};

/// The directory of a group's segments.
pub fn group_dir(data: &Path, group: u64) -> PathBuf {
    data.join("groups").join(format!("{group:020}"))
}

/// Moves the directories of unknown Raft groups to `quarantine/`, and returns their new paths. Blocks.
pub fn set_aside_unknown_groups(
    io: &Io,
    data: &Path,
    state: &StateLog,
) -> io::Result<Vec<PathBuf>> {
    let (disk, groups) = (io.disk.as_ref(), data.join("groups"));
    if !disk.exists(&groups)? {
        return Ok(Vec::new());
    }
    let quarantine = Quarantine::new(disk, data, io.clock.now_micros());
    let known: BTreeSet<u64> = state.groups().into_iter().collect();
    let mut moved = Vec::new();
    let names = match disk.list(&groups) {
        // `groups` is not a directory. Once it is moved away, the replicas count as missing and are fetched from peers.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return Ok(vec![quarantine.set_aside(&groups, "unknown-groups")?]);
        }
        names => names?,
    };
    for name in names {
        let group = name.parse().ok().filter(|_| name.len() == 20);
        let Some(group) = group.filter(|group| !known.contains(group)) else {
            continue;
        };
        let from = group_dir(data, group);
        let aside = quarantine.set_aside(&from, &format!("group-{name}-unknown-to-state-log"))?;
        tracing::warn!(
            group, from = %from.display(), to = %aside.display(),
            "this Raft group is not in the state log: its directory was moved to quarantine"
        );
        moved.push(aside);
    }
    Ok(moved)
}

/// Moves the directory of a replica that has stored nothing to `quarantine/`, if it has files. A replica saves a vote or a control
/// entry before any file, so these are an earlier replica's. Blocks.
pub(crate) fn set_aside_leftovers(owner: &ReplicaOwner, data: &Path) -> io::Result<()> {
    let is_new = owner.state().is_some_and(|state| {
        let has_log = !state.controls.is_empty() || state.purged.is_some();
        state.vote.is_none() && !has_log && state.marks == Checkpoint::default()
    });
    let (io, group) = (owner.io(), owner.group());
    let (disk, dir) = (io.disk.as_ref(), group_dir(data, group));
    // Recovery reports a directory that can't be listed.
    if !is_new || owner.has_history() || !disk.list(&dir).is_ok_and(|names| !names.is_empty()) {
        return Ok(());
    }
    let quarantine = Quarantine::new(disk, data, io.clock.now_micros());
    let aside = quarantine.set_aside(&dir, &format!("group-{group:020}-of-earlier-replica"))?;
    tracing::warn!(
        group, from = %dir.display(), to = %aside.display(),
        "a new replica's directory had files of an earlier replica: it was moved to quarantine"
    );
    Ok(())
}

/// Moves the directory of a replica that the controller has lost to `quarantine/`. Blocks.
pub(crate) fn set_aside_orphan(io: &Io, data: &Path, group: u64) -> io::Result<()> {
    let (disk, dir) = (io.disk.as_ref(), group_dir(data, group));
    if disk.exists(&dir)? {
        let quarantine = Quarantine::new(disk, data, io.clock.now_micros());
        let aside =
            quarantine.set_aside(&dir, &format!("group-{group:020}-unknown-to-controller"))?;
        tracing::warn!(group, to = %aside.display(), "the controller has lost this replica: it was moved to quarantine");
    }
    Ok(())
}
