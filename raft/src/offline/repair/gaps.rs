//! Gives up damaged batches that no replica has, and leaves [gaps](crate::journal::gap) in their place. Every other batch keeps its
//! offset.
//!
//! A replica with peers gives up only its first range. A later one may be intact on another replica, which could not serve it before.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use crate::journal::gap::outcomes::Piece;
pub use crate::journal::gap::{Coordinator, Decision, Gap, LostMarker, MarkerOutcome};

use super::give_up::{
    GiveUpError, RECOVER_FIRST, check_above_history, history_end, replayed_state,
};
use crate::consensus::repair::gaps::note_new_gaps;
use crate::consensus::snapshot::{
    NEWEST_FILE_NAME, PREVIOUS_FILE_NAME, forget_outdated_producers, forget_producers,
};
use crate::consensus::types::log_pos;
use crate::datadir::identity;
use crate::disk::{ClusterMark, Disk, Io, OpenMode, ignore_media_error, remove_if_there};
use crate::journal::gap::{DamagedSegment, LogFiles};
use crate::journal::integrity::damage::{DamageKind, DamageMap, Sidecar};
use crate::journal::position_resolver::PositionResolver;
use crate::journal::recovery::Recovery;
use crate::journal::repair::validator::RepairValidator;
use crate::journal::repair::{Mend, MendError, RangeEnd, RepairPlan};
use crate::journal::scan::reader::cut_short_batch;
use crate::journal::scan::valid_prefix::ScanDepth;
use crate::journal::{LogPos, SegmentName, group_dir};
use crate::offline::check::{Item, Place, Report, STATE, Verdict};
use crate::offline::replica;
use crate::owner::HISTORY_DIR;
use crate::statelog::{GroupState, Presence, Record, StateLog};

/// The damaged ranges of one replica, and what would take their place.
#[derive(Debug, Clone)]
pub struct Gaps {
    pub group: u64,
    /// In order.
    pub gaps: Vec<Gap>,
    /// How many more ranges are damaged.
    pub later_ranges: usize,
    /// No reader gets the offsets below this one: they are trimmed, or a snapshot has their effect.
    pub needed_from: u64,
    pub has_peers: bool,
    segments: BTreeMap<SegmentName, DamagedSegment>,
    /// A state machine's snapshot, up to which the log is purged so that nobody replays a gap.
    purge: Option<LogPos>,
    /// Whether the other replicas can be asked for their copies of the gaps.
    is_compared: bool,
    cluster: ClusterMark,
    state: GroupState,
}

/// What the node knows about a Raft group besides its files.
#[derive(Clone, Copy)]
pub struct Known<'a> {
    /// The log is a state machine's.
    pub keeps_state: bool,
    pub has_version_9: bool,
    pub coordinator: Coordinator<'a>,
}

impl Default for Known<'_> {
    fn default() -> Self {
        Self {
            keeps_state: false,
            has_version_9: true,
            coordinator: &|_| None,
        }
    }
}

/// Why a log can only be truncated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NoGap {
    #[error("each of its entries builds on all before it")]
    StateMachine,
    #[error("a truncation of it was interrupted")]
    PendingTruncation,
    #[error("the damage is not in its batches")]
    NoRange,
}

impl Gaps {
    /// Plans the gaps for the damage in `report`. Changes nothing.
    pub fn plan(
        disk: &dyn Disk,
        place: &Place,
        report: &Report,
        (group, known): (u64, Known<'_>),
    ) -> Result<Result<Self, NoGap>, GiveUpError> {
        let (dir, state) = (
            group_dir(&place.data, group),
            replayed_state(disk, place, group)?,
        );
        let wrap = |source| GiveUpError::Io {
            path: dir.clone(),
            source,
        };
        if state.cut.is_some() {
            return Ok(Err(NoGap::PendingTruncation));
        }
        if ends_cut_short(disk, &dir).map_err(wrap)? {
            return Err(wrap(io::Error::other(RECOVER_FIRST)));
        }
        let cluster = identity::load(disk, &place.data).ok().flatten();
        let cluster = cluster.and_then(|identity| identity.cluster_id);
        let has_peers = !replica::is_only_replica(&state);
        let snapshot = replica::snapshot(disk, &dir, group);
        let files = LogFiles {
            disk,
            cluster: cluster.map(ClusterMark::of).unwrap_or_default(),
            dir: &dir,
            group,
            state: &state,
            has_peers,
            trimmed_stamp_us: snapshot.as_ref().map_or(0, |it| it.last_timestamp_us),
            has_version_9: known.has_version_9,
            coordinator: known.coordinator,
        };
        let damaged = report.of(Verdict::Damaged);
        let damaged = damaged.filter(|item| item.group == Some(group) && item.area != HISTORY_DIR);
        let mut segments = damaged_segments(&files, damaged).map_err(wrap)?;
        // A segment that history holds is about to be deleted, and must not keep later ones from being given up.
        let history_end = history_end(disk, &dir, group).map_err(wrap)?;
        if segments.values().any(|it| it.end_offset > history_end) {
            segments.retain(|_, it| it.end_offset > history_end);
        }
        let given_up = if has_peers { 1 } else { usize::MAX };
        let (gaps, later_ranges) = files
            .plan_gaps(segments.values().copied(), given_up)
            .map_err(wrap)?;
        let (Some(first), Some(last)) = (gaps.first(), gaps.last()) else {
            return Ok(Err(NoGap::NoRange));
        };
        check_above_history(
            disk,
            &dir,
            group,
            first.offsets.start.max(state.start_offset),
        )
        .map_err(wrap)?;
        let snapshot = snapshot.filter(|snapshot| !snapshot.machine_state.is_empty());
        let covered = snapshot.as_ref().map_or(0, |snapshot| snapshot.next_offset);
        // Another replica may have an older snapshot. Before logical version 9 it would replay the gap.
        let unneeded = match has_peers {
            true if known.has_version_9 => state.start_offset.min(covered),
            true => 0,
            false => covered,
        };
        let is_covered = last.offsets.end <= unneeded && gaps.iter().all(|gap| gap.is_counted);
        if (known.keeps_state || snapshot.is_some()) && !is_covered {
            return Ok(Err(NoGap::StateMachine));
        }
        if !known.has_version_9 && gaps.iter().any(|gap| gap.is_in_doubt) {
            return Err(GiveUpError::NeedsVersion9(
                "a transaction's outcome is lost, and aborting it",
            ));
        }
        Ok(Ok(Self {
            group,
            later_ranges,
            needed_from: state.start_offset.max(covered),
            has_peers,
            segments,
            purge: snapshot.map(|snapshot| log_pos(&snapshot.last)),
            is_compared: has_peers && known.has_version_9,
            cluster: files.cluster,
            gaps,
            state,
        }))
    }

    /// Writes the gaps; the damaged bytes go to quarantine. The caller holds the directory's lock and has asked.
    pub fn leave(&self, io: &Io, place: &Place) -> Result<(), GiveUpError> {
        let (group, dir) = (self.group, group_dir(&place.data, self.group));
        let wrap = |source| GiveUpError::Io {
            path: dir.clone(),
            source,
        };
        let disk = io.disk.as_ref();
        let log = StateLog::open_with(io.clone(), &place.data.join(STATE), Presence::MustExist)?;
        if let Some(pos) = self.purge {
            let start_offset = self.needed_from;
            let records = vec![
                Record::Start {
                    group,
                    start_offset,
                },
                Record::Purged { group, pos },
            ];
            log.append_blocking(records).map_err(wrap)?;
            // Otherwise the previous snapshot is the one that the log now follows.
            if replica::snapshot_in(disk, &dir.join(NEWEST_FILE_NAME), group).is_some() {
                remove_if_there(disk, &dir.join(PREVIOUS_FILE_NAME)).map_err(wrap)?;
            }
        }
        if self.gaps.iter().any(|gap| !gap.is_counted) {
            forget_producers(disk, &dir).map_err(wrap)?;
        }
        if self.is_compared {
            let offsets = self.gaps.iter().map(|gap| gap.offsets.clone());
            note_new_gaps(disk, &dir, offsets).map_err(wrap)?;
        }
        // Backwards, so that a crash leaves no missing segment between two that exist.
        for gaps in self
            .gaps
            .chunk_by(|one, next| one.segment == next.segment)
            .rev()
        {
            let left = self.leave_in_segment(&io.disk, dir.clone(), gaps);
            left.map_err(|error| wrap(io::Error::other(error)))?;
        }
        forget_outdated_producers(disk, &dir).map_err(wrap)?;
        // An earlier release would take a stand-in for the last synced batch as a sign of a foreign segment.
        let synced = self.state.marks.synced_offset;
        if self
            .gaps
            .iter()
            .any(|gap| gap.offsets.contains(&synced.wrapping_sub(1)))
        {
            log.note_synced(group, synced, None);
            log.flush_lazy();
        }
        Ok(())
    }

    fn leave_in_segment(
        &self,
        disk: &Arc<dyn Disk>,
        dir: PathBuf,
        gaps: &[Gap],
    ) -> Result<(), MendError> {
        let segment = self.segments[&gaps[0].segment];
        let (name, end) = (segment.name, segment.end_offset);
        let plan = RepairPlan {
            disk: Arc::clone(disk),
            cluster: self.cluster,
            dir: dir.into(),
            name: Some(name),
            validator: RepairValidator::new(
                self.group,
                name.base_offset..end,
                Some(name.first_index),
                segment.range_end,
                PositionResolver::new(&self.state, &[name], end),
            ),
            may_start_before_range: false,
            reuses_old_batches: segment.reuses_old_batches,
        };
        let mut mend = Mend::begin(plan, None)?;
        gaps.iter().try_for_each(|gap| mend.leave_gap(gap))?;
        match mend.wanted() {
            None => mend.finish().map(drop),
            Some(wanted) => mend
                .keep_fetched()?
                .then_some(())
                .ok_or(MendError::NotWhole(wanted.offset)),
        }
    }
}

/// Whether the last batch lacks only its zeros.
fn ends_cut_short(disk: &dyn Disk, dir: &Path) -> io::Result<bool> {
    let Some(last) = SegmentName::list(disk, dir)?.pop() else {
        return Ok(false);
    };
    let file = ignore_media_error(disk.open(&dir.join(last.file_name()), OpenMode::Read))?;
    let cut_short = file.map(|file| cut_short_batch(&*file, 0)).transpose()?;
    Ok(cut_short.flatten().is_some())
}

/// The segments, existing or missing, that these findings concern.
fn damaged_segments<'a>(
    files: &LogFiles<'_>,
    found: impl Iterator<Item = &'a Item>,
) -> io::Result<BTreeMap<SegmentName, DamagedSegment>> {
    let (disk, dir, marks) = (files.disk, files.dir, DamageMap::default());
    let log =
        Recovery::for_offline_tool(disk, dir, files.group, files.state, &marks, ScanDepth::Full);
    let mut names = SegmentName::list(disk, dir)?;
    let existing = log.segments_from_names(&names);
    log.load_damaged_ranges(&existing)?;
    let synced = log.recovery_point(&existing);
    let tail = log.examine_tail_segments(&existing, synced)?;
    let tail_end = tail
        .first()
        .and_then(|last| last.damage())
        .map_or(synced, |range| range.to_offset);
    let sidecars = disk.list(dir)?;
    let digests = sidecars.iter().filter_map(|file| Sidecar::parse(file));
    let is_missing = |name: &SegmentName| {
        name.base_offset < synced && !marks.of_segment(name.base_offset).is_empty()
    };
    names.extend(
        digests
            .filter(|(_, kind)| *kind == Sidecar::Digest)
            .map(|(name, _)| name)
            .filter(is_missing),
    );
    let first = names.iter().min().map_or(synced, |name| name.base_offset);
    names.extend(
        first_name(files)
            .filter(|name| name.base_offset < first && files.state.start_offset < first),
    );
    names.sort_unstable();
    names.dedup();
    let mut damaged = BTreeMap::new();
    for item in found {
        let named = item
            .path
            .file_name()
            .and_then(|name| SegmentName::parse(name.to_str()?));
        let offset = item.range.and_then(|range| range.from_offset);
        let Some(offset) = offset.or(named.map(|name| name.base_offset)) else {
            continue;
        };
        let (before, after) = names.split_at(names.partition_point(|it| it.base_offset <= offset));
        let Some(&name) = before.last() else { continue };
        let is_foreign = marks
            .of_segment(name.base_offset)
            .iter()
            .any(|range| range.kind == DamageKind::Foreign);
        damaged.entry(name).or_insert(DamagedSegment {
            name,
            end_offset: after.first().map_or(tail_end, |next| next.base_offset),
            range_end: after
                .first()
                .map_or(RangeEnd::EndOfLog, |next| RangeEnd::before(*next)),
            reuses_old_batches: !is_foreign,
        });
    }
    Ok(damaged)
}

/// The name that the log's first segment must have had.
fn first_name(files: &LogFiles<'_>) -> Option<SegmentName> {
    let state = files.state;
    let (index, offset) = match state.purged {
        None => state
            .controls
            .first_key_value()
            .map(|(index, first)| (*index, first.offset))?,
        Some(purged) => {
            let snapshot = replica::snapshot(files.disk, files.dir, files.group);
            let snapshot = snapshot.filter(|snapshot| log_pos(&snapshot.last) == purged)?;
            (purged.index + 1, snapshot.next_offset)
        }
    };
    let first = PositionResolver::new(state, &[], offset)
        .position_of(index, offset)
        .ok()?;
    Some(SegmentName {
        base_offset: offset,
        first_index: first.index,
        term: first.term,
    })
}
