//! The last resort for a log that can't have [gaps](super::gaps): truncates it at its first damaged offset.
//!
//! Everything after that offset goes too. The bytes are quarantined, the truncation is recorded in
//! the state log, and the journal's recovery carries it out.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use imprint_proto::batch::AdmittedBatch;

use super::super::check::{Place, Report, STATE, Verdict, kept_state};
use super::super::segment::{Piece, SegmentReader};
use super::recover;
use crate::consensus::repair::cut::FENCE_FILE;
use crate::consensus::snapshot::forget_producers;
use crate::disk::{ClusterMark, Disk, Io, OpenMode, replace_file};
use crate::journal::history::{ManifestCopies, newest_copy};
use crate::journal::integrity::damage::Sidecar;
use crate::journal::position_resolver::batch_index_at;
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::scan::valid_prefix::walk_below;
use crate::journal::{ControlKind, OpenError, SegmentName, group_dir};
use crate::offline::replica;
use crate::owner::HISTORY_DIR;
use crate::statelog::wal::replay::preview;
use crate::statelog::{GroupState, PendingTruncation, Presence, Record, StateLog, StateLogError};

pub(super) const RECOVER_FIRST: &str = "a start would bring back batches that look lost now; run `imprint log repair` without --give-up first";

/// What would be lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The group.
    pub group: u64,
    /// First offset that is lost.
    pub from_offset: u64,
    /// First offset that never was.
    pub to_offset: u64,
    /// Raft index of the first entry that is lost.
    pub from_index: u64,
    /// Where the log is cut: the segment and its byte. None if it becomes empty.
    pub cut: Option<(SegmentName, u64)>,
    /// Segments that go as a whole.
    pub segments: Vec<SegmentName>,
    /// The last change of the Raft group's members, if it is among the lost entries.
    pub membership: Option<Bytes>,
}

/// Why an end can't be given up.
#[derive(Debug, thiserror::Error)]
pub enum GiveUpError {
    /// Nothing is damaged there.
    #[error("Raft group {0} is not damaged: there is nothing to give up")]
    NotDamaged(u64),
    /// The state log knows nothing of it, or can't be read.
    #[error("Raft group {0} is not in the state log")]
    Unknown(u64),
    /// It may be an internal topic's, whose log needs a fence.
    #[error(
        "this node's copy of the controller does not know the topic of Raft group {0}. Start the node, so that it catches up; if Raft group 0 is damaged too, repair that first"
    )]
    UnknownTopic(u64),
    /// The truncated controller would refuse it.
    #[error(
        "this node joined the cluster after the controller's damaged entry: give it up on one that was a member by then"
    )]
    JoinedLater,
    /// The damage is at the front of the log.
    #[error(
        "Raft group {group} lacks its first offsets, {from}..{to}: truncating there would give up the whole log"
    )]
    AtFront {
        /// The group.
        group: u64,
        /// First missing offset.
        from: u64,
        /// First offset that is there.
        to: u64,
    },
    /// Other offsets were named than would be lost.
    #[error(
        "giving up the end of Raft group {group} loses offsets {from}..{to}; confirm with --lose-offsets {from}..{to}"
    )]
    OtherOffsets {
        /// The group.
        group: u64,
        /// First offset that would be lost.
        from: u64,
        /// First offset that never was.
        to: u64,
    },
    /// An earlier release would not understand the result.
    #[error(
        "{0} needs logical version 9: start all nodes on this release, and wait until `imprint cluster features` shows it"
    )]
    NeedsVersion9(&'static str),
    /// The state log.
    #[error(transparent)]
    State(#[from] StateLogError),
    /// The journal does not open afterwards.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The disk.
    #[error("{}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// What failed.
        source: io::Error,
    },
}

/// What giving up a group's damaged end would lose. Changes nothing.
pub fn loss(
    disk: &dyn Disk,
    place: &Place,
    report: &Report,
    group: u64,
) -> Result<Loss, GiveUpError> {
    let dir = group_dir(&place.data, group);
    let wrap = |source| GiveUpError::Io {
        path: dir.clone(),
        source,
    };
    let kept = &replayed_state(disk, place, group)?;
    let damaged = report.of(Verdict::Damaged);
    let damaged = Vec::from_iter(damaged.filter(|item| item.group == Some(group)));
    let ranges = damaged.iter().filter_map(|item| item.range);
    let from_offset = ranges.filter_map(|range| range.from_offset).min();
    if from_offset.is_none() && damaged.iter().any(|item| item.area == HISTORY_DIR) {
        let what = "the damage is in history, which truncating the log would not repair; start the node, and if no replica has the file, see `imprint topic give-up`";
        return Err(wrap(io::Error::other(what)));
    }
    let from_offset = from_offset.ok_or(GiveUpError::NotDamaged(group))?;
    let mut segments = SegmentName::list(disk, &dir).map_err(wrap)?;
    let walk_to = |offset: u64| {
        let Some(name) = segments.iter().rfind(|name| name.base_offset < offset) else {
            return Ok(None);
        };
        let file = disk.open(&dir.join(name.file_name()), OpenMode::Read)?;
        walk_below(file.as_ref(), group, *name, kept, offset).map(Some)
    };
    // A quick check finds a corrupt span only at the next batch, and so names too high an offset.
    let valid_end = walk_to(from_offset).map_err(wrap)?;
    let from_offset = valid_end.map_or(from_offset, |walked| walked.next_offset.min(from_offset));
    let kept_place = walk_to(from_offset).map_err(wrap)?;
    let kept_place = kept_place.and_then(|walked| Some((walked.end_byte, walked.last?.index)));
    if let Some(first) = segments.first()
        && (from_offset < first.base_offset || from_offset < kept.start_offset)
    {
        return Err(GiveUpError::AtFront {
            group,
            from: from_offset,
            to: first.base_offset,
        });
    }
    check_above_history(disk, &dir, group, from_offset).map_err(wrap)?;
    let to_offset = end_of(disk, &dir, group, segments.last())
        .map_err(wrap)?
        .max(kept.recovery_point());
    let behind = segments.partition_point(|name| name.base_offset < from_offset);
    let gone = segments.split_off(behind);
    let from_index = match kept_place {
        Some((_, last_index)) => {
            batch_index_at(&kept.controls, last_index + 1, from_offset).unwrap_or(last_index + 1)
        }
        None => gone.first().map_or(0, |name| name.first_index),
    };
    let mut lost_controls = kept.controls.range(from_index..).rev();
    let membership = lost_controls.find_map(|(_, control)| match &control.kind {
        ControlKind::Membership(bytes) => Some(bytes.clone()),
        _ => None,
    });
    Ok(Loss {
        membership,
        group,
        from_offset,
        to_offset,
        from_index,
        cut: segments.last().copied().zip(kept_place.map(|(pos, _)| pos)),
        segments: gone,
    })
}

/// The Raft group's state. Fails unless its segments are known to have every write that the write-ahead log has for them.
pub(super) fn replayed_state(
    disk: &dyn Disk,
    place: &Place,
    group: u64,
) -> Result<GroupState, GiveUpError> {
    let state = kept_state(disk, &place.data).map_err(|source| GiveUpError::Io {
        path: place.data.join(STATE),
        source,
    })?;
    let kept = state.and_then(|mut state| state.groups.remove(&group));
    let kept = kept.ok_or(GiveUpError::Unknown(group))?;
    let (path, wal) = (
        group_dir(&place.data, group),
        preview(disk, &place.data.join(STATE)),
    );
    let source = match wal.error.or(wal.failed_comparison) {
        Some(error) => io::Error::new(
            error.kind(),
            format!(
                "the write-ahead log may hold batches that look lost now, and could not be compared with the segments: {error}"
            ),
        ),
        None if wal.incomplete.iter().any(|file| file.starts_with(&path)) => {
            io::Error::other(RECOVER_FIRST)
        }
        None => return Ok(kept),
    };
    Err(GiveUpError::Io { path, source })
}

/// Fails if history holds `offset`: after a truncation there, new messages would reuse its offsets.
pub(super) fn check_above_history(
    disk: &dyn Disk,
    dir: &Path,
    group: u64,
    offset: u64,
) -> io::Result<()> {
    match history_end(disk, dir, group)? {
        end if offset < end => Err(io::Error::other(format!(
            "the damage at offset {offset} is below the history end {end}, where the log can't be truncated. Start the node, which deletes that segment"
        ))),
        _ => Ok(()),
    }
}

pub(super) fn history_end(disk: &dyn Disk, dir: &Path, group: u64) -> io::Result<u64> {
    let found = ManifestCopies::new(disk, dir, group, ClusterMark::default()).read()?;
    Ok(newest_copy(&found).map_or(0, |manifest| manifest.end()))
}

/// The offset after the last good batch of the last segment.
fn end_of(disk: &dyn Disk, dir: &Path, group: u64, last: Option<&SegmentName>) -> io::Result<u64> {
    let Some(last) = last else { return Ok(0) };
    let file = disk.open(&dir.join(last.file_name()), OpenMode::Read)?;
    let mut reader = SegmentReader::new(file.as_ref(), Some(*last), Some(group))?;
    let mut end = last.base_offset;
    while let Some(piece) = reader.next_piece()? {
        if let Piece::Batch { batch, .. } = piece {
            end = batch.next_offset();
        }
    }
    Ok(end)
}

/// Leaves the fence that must follow the cut of a state machine's log. Call it before [`give_up`].
pub fn leave_fence(io: &Io, place: &Place, loss: &Loss, fence: AdmittedBatch) -> io::Result<()> {
    let (disk, dir) = (io.disk.as_ref(), group_dir(&place.data, loss.group));
    let covered = replica::snapshot(disk, &dir, loss.group).map_or(0, |it| it.next_offset);
    let fence = fence.stamp(loss.from_offset.max(covered), io.clock.now_micros());
    let fence = fence.map_err(|(error, _)| io::Error::other(error))?;
    let membership = loss.membership.as_deref().unwrap_or_default();
    replace_file(
        disk,
        &dir.join(FENCE_FILE),
        &[&fence.to_contiguous(), membership],
    )
}

/// Gives up what `loss` says. The caller holds the directory's lock and has asked.
pub fn give_up(
    io: &Io,
    place: &Place,
    loss: &Loss,
    said: std::ops::Range<u64>,
) -> Result<(), GiveUpError> {
    if (said.start, said.end) != (loss.from_offset, loss.to_offset) {
        return Err(GiveUpError::OtherOffsets {
            group: loss.group,
            from: loss.from_offset,
            to: loss.to_offset,
        });
    }
    let dir = group_dir(&place.data, loss.group);
    let wrap = |source| GiveUpError::Io {
        path: dir.clone(),
        source,
    };
    let state_dir = place.data.join(STATE);
    let state = StateLog::open_with(io.clone(), &state_dir, Presence::MustExist)?;
    set_aside(io.disk.as_ref(), &dir, loss).map_err(wrap)?;
    let begin = Record::CutBegin {
        group: loss.group,
        from_index: loss.from_index,
        cut: PendingTruncation {
            offset: loss.from_offset,
            whole: false,
        },
        purged: None,
    };
    state.append_blocking(vec![begin]).map_err(wrap)?;
    recover(io, &place.data, state, loss.group).map_err(Into::into)
}

fn set_aside(disk: &dyn Disk, dir: &Path, loss: &Loss) -> io::Result<()> {
    let quarantine = Quarantine::of(disk, dir, loss.group)?;
    for name in loss.segments.iter().rev() {
        let path = dir.join(name.file_name());
        quarantine.move_file(QuarantineReason::AbandonedByOperator, &path)?;
        Sidecar::remove_all(disk, &path)?;
    }
    if let Some((name, pos)) = loss.cut {
        let path = dir.join(name.file_name());
        let file = disk.open(&path, OpenMode::Read)?;
        let len = file.len()?;
        if pos < len {
            quarantine.copy_range(
                QuarantineReason::AbandonedByOperator,
                &path,
                file.as_ref(),
                pos..len,
            )?;
        }
        Sidecar::remove_all(disk, &path)?;
    }
    forget_producers(disk, dir)
}
