//! What a stopped replica's snapshot and control entries say. Changes nothing.

use std::io;
use std::path::Path;

use super::check::kept_state;
use super::segment::{Piece, SegmentReader, open_completed};
use crate::consensus::Machine;
use crate::consensus::snapshot::{
    DecodedSnapshot, NEWEST_FILE_NAME, PREVIOUS_FILE_NAME, SnapshotOwner,
};
use crate::consensus::types::decode_membership;
use crate::disk::{ClusterMark, Disk, read_file};
use crate::journal::LogPos;
use crate::journal::position_resolver::PositionResolver;
use crate::journal::{SegmentName, group_dir};
use crate::statelog::{ControlKind, GroupState};

/// Whether the last membership has no other replica, and no learner either.
pub(in crate::offline) fn is_only_replica(state: &GroupState) -> bool {
    let mut controls = state.controls.values().rev();
    let last = controls.find_map(|control| match &control.kind {
        ControlKind::Membership(bytes) => Some(decode_membership(bytes.clone())),
        _ => None,
    });
    last.is_some_and(|last| last.is_ok_and(|members| members.nodes().count() == 1))
}

/// The newest snapshot that can be read.
pub(in crate::offline) fn snapshot(
    disk: &dyn Disk,
    dir: &Path,
    group: u64,
) -> Option<DecodedSnapshot> {
    let mut names = [NEWEST_FILE_NAME, PREVIOUS_FILE_NAME].into_iter();
    names.find_map(|name| snapshot_in(disk, &dir.join(name), group))
}

pub(in crate::offline) fn snapshot_in(
    disk: &dyn Disk,
    file: &Path,
    group: u64,
) -> Option<DecodedSnapshot> {
    let (bytes, cluster) = (read_file(disk, file).ok()?, ClusterMark::default());
    DecodedSnapshot::from_file(bytes.into(), SnapshotOwner { group, cluster }).ok()
}

/// Gives `machine` a Raft group's snapshot and the batches after it, committed or not, up to the first that is damaged or missing.
pub fn replay(
    disk: &dyn Disk,
    data: &Path,
    group: u64,
    machine: &mut dyn Machine,
) -> io::Result<()> {
    replay_while(disk, data, group, machine, &mut |_, _| true).map(drop)
}

/// As [`replay`], but only what is known to be committed. Returns whether that is all that the Raft group has committed.
pub fn replay_committed(
    disk: &dyn Disk,
    data: &Path,
    group: u64,
    machine: &mut dyn Machine,
) -> io::Result<bool> {
    let state = kept_state(disk, data)?.and_then(|mut all| all.groups.remove(&group));
    let state = state.ok_or(io::ErrorKind::NotFound)?;
    let (is_alone, mut last) = (is_only_replica(&state), None::<(SegmentName, LogPos)>);
    let mut is_committed = |name: SegmentName, offset| {
        let index = last
            .filter(|(of, _)| *of == name)
            .map_or(name.first_index, |(_, pos)| pos.index + 1);
        let pos = PositionResolver::new(&state, &[name], u64::MAX).position_of(index, offset);
        last = pos.ok().map(|pos| (name, pos));
        is_alone || last.is_some_and(|(_, pos)| Some(pos) <= state.marks.committed)
    };
    let end = replay_while(disk, data, group, machine, &mut is_committed)?;
    Ok(is_alone && end >= state.recovery_point())
}

/// `is_wanted` gets each batch's segment and offset. Returns the offset after the last batch that was applied.
fn replay_while(
    disk: &dyn Disk,
    data: &Path,
    group: u64,
    machine: &mut dyn Machine,
    is_wanted: &mut dyn FnMut(SegmentName, u64) -> bool,
) -> io::Result<u64> {
    let (dir, mut next) = (group_dir(data, group), 0);
    if let Some(snapshot) = snapshot(disk, &dir, group) {
        let restored = machine.restore(snapshot.machine_state);
        restored.map_err(io::Error::other)?;
        next = snapshot.next_offset;
    }
    for name in SegmentName::list(disk, &dir)? {
        let file = open_completed(disk, &dir.join(name.file_name()))?;
        let mut reader = SegmentReader::new(&*file, Some(name), Some(group))?;
        while let Some(piece) = reader.next_piece()? {
            if let Piece::Batch { batch, .. } = piece
                && is_wanted(name, batch.base_offset())
                && batch.base_offset() == next
            {
                machine.apply(&batch);
                next = batch.next_offset();
            }
        }
    }
    Ok(next)
}
