//! Recovers a replica whose journal does not open because synced data is corrupt or missing.
//!
//! A rescue lists the missing ranges and serves the valid batches to peers. It changes files only when asked: to repair from
//! peers ([`Rescue::mends`]), to truncate with a leader's permission ([`Rescue::cut_tail`]), or to start from a snapshot when
//! all peers have trimmed the range ([`Rescue::move_start`]). [`Journal::open`] is then tried again.
//!
//! Damage in the middle of a log does not prevent opening, and is repaired while the journal runs.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{OpenError, Recovery};
use crate::disk::{Io, OpenMode, ignore_media_error, is_media_error};
use crate::journal::integrity::damage::{BadRange, DamageKind, DamageMap, Sidecar};
use crate::journal::position_resolver::PositionResolver;
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::repair::validator::RepairValidator;
use crate::journal::repair::{Mend, MendError, RangeEnd, RepairBatch, RepairPlan};
use crate::journal::scan::reader::SegmentReader;
use crate::journal::segment::{Segment, SegmentName};
use crate::journal::{LogPos, RollSettings};
use crate::owner::ReplicaOwner;
use crate::statelog::{Control, ControlKind, GroupState, PendingTruncation, Record, StateLog};

/// A scan towards the offset that a peer wants notes its place this often.
const WAYPOINT_BYTES: u64 = 4 << 20;

/// Why a [`Rescue`] could not read or change the log.
#[derive(Debug, thiserror::Error)]
pub enum RescueError {
    /// The offset is not among the batches that verify and whose Raft indexes are known.
    #[error("offset {offset} is outside the verified range {from}..{to}")]
    NotCertain {
        /// The requested offset.
        offset: u64,
        /// Start of the verified range in that segment.
        from: u64,
        /// End of that range, exclusive.
        to: u64,
    },
    /// The truncation would remove an entry that is purged, and so committed.
    #[error("truncating at offset {offset} would remove the purged entry {purged}")]
    Purged {
        /// The requested offset.
        offset: u64,
        /// The purged position.
        purged: LogPos,
    },
    /// The files contradict each other.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// An I/O error.
    #[error("recovering a Raft group")]
    Io(#[from] io::Error),
}

/// The point of a leader's snapshot, from which [`Rescue::move_start`] restarts the log.
#[derive(Debug, Clone)]
pub struct StartCut {
    /// The last entry that the snapshot covers.
    pub upto: LogPos,
    /// The offset of the first message after `upto`.
    pub next_offset: u64,
    /// The last membership entry at or before `upto`.
    pub membership: Option<(LogPos, Bytes)>,
    /// The last settings entry at or before `upto`.
    pub settings: Option<(LogPos, RollSettings)>,
}

/// A corrupt or missing range that keeps the journal from opening.
struct UnrecoverableRange {
    name: Option<SegmentName>,
    range_end: RangeEnd,
    range: BadRange,
}

/// How far a segment has been verified. Lets the next read for a peer resume there.
#[derive(Clone, Copy)]
struct VerifyCursor {
    segment_base: u64,
    byte_position: u64,
    offset: u64,
    /// The lowest Raft index that the next batch can have.
    min_next_index: u64,
    last_timestamp_us: u64,
}

/// Access to a log that does not open because synced data is corrupt or missing: lists the damage, serves the valid batches to
/// peers, and repairs or truncates the log.
pub struct Rescue {
    io: Io,
    dir: Arc<Path>,
    owner: Arc<ReplicaOwner>,
    group: u64,
    group_state: GroupState,
    damage: DamageMap,
    segments: Vec<Arc<Segment>>,
    unrecoverable_ranges: Vec<UnrecoverableRange>,
    position_resolver: PositionResolver,
    cursor: Mutex<Option<VerifyCursor>>,
    /// By offset. The scan of a large segment outlasts the peer's request, which must find its work done when it is repeated.
    waypoints: Mutex<BTreeMap<u64, VerifyCursor>>,
}

impl std::fmt::Debug for Rescue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Rescue")
            .field("group", &self.group)
            .field("gaps", &self.unrecoverable_ranges.len())
            .finish_non_exhaustive()
    }
}

impl Rescue {
    /// Scans the files of a Raft group whose journal did not open. Blocks.
    pub fn open(io: Io, dir: PathBuf, state: Arc<StateLog>, group: u64) -> Result<Self, OpenError> {
        Self::open_owned(ReplicaOwner::of_stored(&io, state, group), dir)
    }

    /// As [`Rescue::open`], for the replica of `owner`.
    pub(crate) fn open_owned(owner: Arc<ReplicaOwner>, dir: PathBuf) -> Result<Self, OpenError> {
        let (group, kept) = (owner.group(), owner.state().unwrap_or_default());
        let mut rescue = Self {
            io: owner.io().clone(),
            dir: dir.into(),
            owner,
            group,
            group_state: kept,
            damage: DamageMap::default(),
            segments: Vec::new(),
            unrecoverable_ranges: Vec::new(),
            position_resolver: PositionResolver::default(),
            cursor: Mutex::default(),
            waypoints: Mutex::default(),
        };
        rescue
            .owner
            .wal()
            .checkpoint_group(group)
            .map_err(|e| rescue.recovery().io_error(e))?;
        let segments = rescue.recovery().list_segments()?;
        let names: Vec<_> = segments.iter().map(|segment| segment.name).collect();
        rescue.position_resolver = PositionResolver::new(
            &rescue.group_state,
            &names,
            rescue.group_state.recovery_point(),
        );
        rescue.unrecoverable_ranges = rescue
            .find_gaps(&segments)
            .map_err(|e| rescue.recovery().io_error(e))?;
        rescue.segments = segments;
        Ok(rescue)
    }

    fn recovery(&self) -> Recovery<'_> {
        Recovery {
            disk: self.io.disk.as_ref(),
            dir: &self.dir,
            group: self.group,
            group_state: &self.group_state,
            clean_shutdown: None,
            damage: &self.damage,
            cluster: self.io.cluster(),
            offline_scan_depth: None,
        }
    }

    /// Collects the ranges that keep the journal from opening.
    fn find_gaps(&self, segments: &[Arc<Segment>]) -> io::Result<Vec<UnrecoverableRange>> {
        let opening = self.recovery();
        opening.load_damaged_ranges(segments)?;
        let (segments, synced, mut ending) = match self.group_state.cut {
            Some(cut) if cut.whole => return Ok(Vec::new()),
            Some(cut) => {
                let kept = segments.partition_point(|s| s.name.base_offset < cut.offset);
                (&segments[..kept], cut.offset, RangeEnd::TruncationPoint)
            }
            None => (
                segments,
                opening.recovery_point(segments),
                RangeEnd::EndOfLog,
            ),
        };
        let front = opening.missing_leading_range(segments, synced);
        let front = front.filter(|range| range.from_offset < range.to_offset);
        let mut gaps = Vec::from_iter(front.map(|range| {
            UnrecoverableRange {
                name: None,
                range_end: segments
                    .first()
                    .map_or(ending, |first| RangeEnd::before(first.name)),
                range,
            }
        }));
        for found in opening.examine_tail_segments(segments, synced)? {
            // A start moves a foreign segment to quarantine; its offsets are then missing.
            let damage = found
                .damage()
                .filter(|range| range.kind != DamageKind::Foreign);
            let name = Some(found.segment.name);
            gaps.extend(damage.map(|range| UnrecoverableRange {
                name,
                range_end: ending,
                range,
            }));
            ending = RangeEnd::before(found.segment.name);
        }
        Ok(gaps)
    }

    /// The ranges that keep the journal from opening, and all other marked ranges, in offset order.
    pub fn damage(&self) -> Vec<BadRange> {
        let gaps = self
            .unrecoverable_ranges
            .iter()
            .map(|gap| gap.range.clone());
        let marked = self.damage.all();
        let others = marked.into_iter().filter(|range| {
            let same = |gap: &UnrecoverableRange| gap.range.holds(range.from_offset);
            !self.unrecoverable_ranges.iter().any(same)
        });
        let mut all: Vec<BadRange> = gaps.chain(others).collect();
        all.sort_by_key(|range| range.from_offset);
        all
    }

    /// Log start offset, as the state log has it.
    pub fn start_offset(&self) -> u64 {
        self.group_state.start_offset
    }

    /// The recovery point: all data below this offset was synced here.
    pub fn end_offset(&self) -> u64 {
        self.group_state.recovery_point()
    }

    /// Starts a repair for each range that keeps the journal from opening. Blocks; reads the damaged segments.
    pub fn mends(&self) -> Result<Vec<Mend>, MendError> {
        self.unrecoverable_ranges
            .iter()
            .map(|gap| self.begin_gap_repair(gap))
            .collect()
    }

    fn begin_gap_repair(&self, gap: &UnrecoverableRange) -> Result<Mend, MendError> {
        let base = gap
            .name
            .map_or(gap.range.from_offset, |name| name.base_offset);
        let first_index = match gap.name {
            Some(name) => Some(name.first_index),
            None => self.first_index_of_log(base),
        };
        let marks = self.damage.of_segment(base);
        let plan = RepairPlan {
            disk: Arc::clone(&self.io.disk),
            cluster: self.io.cluster(),
            dir: Arc::clone(&self.dir),
            name: gap.name,
            may_start_before_range: gap.name.is_none() && base > 0,
            validator: RepairValidator::new(
                self.group,
                base..gap.range.to_offset,
                first_index,
                gap.range_end,
                self.position_resolver.clone(),
            ),
            reuses_old_batches: marks.iter().all(|range| range.kind != DamageKind::Foreign),
        };
        Mend::begin(plan, None)
    }

    /// The lowest index that the first batch can have. Known only if the log starts at offset 0 and was never purged.
    fn first_index_of_log(&self, base: u64) -> Option<u64> {
        let first = self.group_state.controls.iter().next();
        let known = base == 0 && self.group_state.purged.is_none();
        first
            .filter(|(_, control)| known && control.offset == 0)
            .map(|(index, _)| *index)
    }

    /// Reads batches for a peer's repair, starting with the one that holds `from_offset`: up to `max_bytes`, but at least one.
    /// Stops at damage, because the Raft indexes after it are unknown. Blocks.
    pub fn read(&self, from_offset: u64, max_bytes: u64) -> Result<Vec<RepairBatch>, RescueError> {
        let mut out: Vec<RepairBatch> = Vec::new();
        let (mut at, mut left) = (from_offset, max_bytes);
        while let Some(segment) = self.segment_of(at) {
            let before = out.len();
            self.read_segment(segment, at, &mut left, &mut out)?;
            let Some(last) = out.last().filter(|_| out.len() > before && left > 0) else {
                break;
            };
            at = last.batch.next_offset();
        }
        if out.is_empty() {
            let from = self
                .segment_of(from_offset)
                .map_or(from_offset, |s| s.name.base_offset);
            let to = self.cursor.lock().map_or(from, |cursor| cursor.offset);
            return Err(RescueError::NotCertain {
                offset: from_offset,
                from,
                to,
            });
        }
        Ok(out)
    }

    fn segment_of(&self, offset: u64) -> Option<&Arc<Segment>> {
        let behind = self
            .segments
            .partition_point(|segment| segment.name.base_offset <= offset);
        self.segments.get(behind.checked_sub(1)?)
    }

    fn cursor_at_start(segment: &Segment) -> VerifyCursor {
        VerifyCursor {
            segment_base: segment.name.base_offset,
            byte_position: 0,
            offset: segment.name.base_offset,
            min_next_index: segment.name.first_index,
            last_timestamp_us: 0,
        }
    }

    /// Verifies batches from the nearest known place, or from the segment's start, and adds those that end after offset `from` to `out`.
    fn read_segment(
        &self,
        segment: &Segment,
        from: u64,
        left: &mut u64,
        out: &mut Vec<RepairBatch>,
    ) -> Result<(), RescueError> {
        let waypoint = self
            .waypoints
            .lock()
            .range(..=from)
            .next_back()
            .map(|(_, at)| *at);
        let known = [*self.cursor.lock(), waypoint].into_iter().flatten();
        let known =
            known.filter(|c| c.segment_base == segment.name.base_offset && c.offset <= from);
        let known = known.max_by_key(|c| c.offset);
        let mut cursor = known.unwrap_or_else(|| Self::cursor_at_start(segment));
        let Some(file) = ignore_media_error(self.io.disk.open(&segment.path(), OpenMode::Read))?
        else {
            return Ok(());
        };
        let offsets = cursor.offset..u64::MAX;
        let mut reader = SegmentReader::resume(
            &*file,
            self.group,
            cursor.byte_position,
            offsets,
            cursor.last_timestamp_us,
        )?;
        loop {
            *self.cursor.lock() = Some(cursor);
            // Only a foreign mark stops the read. Under any other mark, a batch that verifies has been repaired since.
            let mark = self.damage.range_at(cursor.offset);
            let is_foreign = mark.is_some_and(|range| range.kind == DamageKind::Foreign);
            let place = self
                .position_resolver
                .position_of(cursor.min_next_index, cursor.offset);
            let (Ok(batch), Ok(pos), false) = (reader.next_batch()?, place, is_foreign) else {
                return Ok(());
            };
            if batch.next_offset() > from {
                if !out.is_empty() && batch.len() > *left {
                    *left = 0;
                    return Ok(());
                }
                *left = left.saturating_sub(batch.len());
                out.push(RepairBatch {
                    pos,
                    segment_base: segment.name.base_offset,
                    batch: batch.clone(),
                });
            } else if cursor.byte_position % WAYPOINT_BYTES + batch.len() >= WAYPOINT_BYTES {
                self.waypoints.lock().insert(cursor.offset, cursor);
            }
            cursor.byte_position += batch.len();
            cursor.offset = batch.next_offset();
            cursor.min_next_index = pos.index + 1;
            cursor.last_timestamp_us = batch.base_timestamp();
        }
    }

    /// Truncates the log at `offset`, which must be the end of a verified batch, and quarantines the removed bytes. They may
    /// include acknowledged messages, so call this only with the leader's permission. Blocks.
    pub fn cut_tail(self, offset: u64) -> Result<(), RescueError> {
        self.cut_tail_as(offset, QuarantineReason::TruncatedByLeader)
    }

    /// As [`Rescue::cut_tail`], for entries that an operator has given up.
    pub(crate) fn give_up_tail(self, offset: u64) -> Result<(), RescueError> {
        self.cut_tail_as(offset, QuarantineReason::AbandonedByOperator)
    }

    fn cut_tail_as(self, offset: u64, if_committed: QuarantineReason) -> Result<(), RescueError> {
        let first = self.segments.first();
        let mut index = first.map_or(0, |segment| segment.name.first_index);
        let mut byte = 0;
        if first.is_none_or(|segment| segment.name.base_offset < offset) {
            let end = self.verify_up_to(offset)?;
            (index, byte) = (end.min_next_index, end.byte_position);
        }
        // Keep the control entries at the truncation offset: they are in the state log, and not damaged.
        while self
            .group_state
            .controls
            .get(&index)
            .is_some_and(|c| c.offset <= offset)
        {
            index += 1;
        }
        if let Some(purged) = self
            .group_state
            .purged
            .filter(|purged| purged.index >= index)
        {
            return Err(RescueError::Purged { offset, purged });
        }
        let reason = match self.group_state.marks.committed {
            Some(committed) if committed.index >= index => if_committed,
            _ => QuarantineReason::Uncommitted,
        };
        self.quarantine_tail(reason, offset, byte)?;
        let cut = PendingTruncation {
            offset,
            whole: false,
        };
        let group = self.group;
        self.owner.record_blocking(vec![Record::CutBegin {
            group,
            from_index: index,
            cut,
            purged: None,
        }])?;
        self.owner.note_synced(offset, None);
        self.recovery().finish_truncation(cut)?;
        self.owner
            .record_blocking(vec![Record::CutDone { group }])?;
        Ok(())
    }

    /// The cursor just after the verified batch that ends at `offset`.
    fn verify_up_to(&self, offset: u64) -> Result<VerifyCursor, RescueError> {
        let last = offset.saturating_sub(1);
        let nowhere = |from, to| RescueError::NotCertain { offset, from, to };
        let segment = self
            .segment_of(last)
            .ok_or_else(|| nowhere(offset, offset))?;
        *self.cursor.lock() = None;
        self.waypoints.lock().clear();
        let mut out = Vec::new();
        self.read_segment(segment, last, &mut 0, &mut out)?;
        let reached = *self.cursor.lock();
        let reached = reached.unwrap_or_else(|| Self::cursor_at_start(segment));
        match out.first() {
            Some(placed) if placed.batch.next_offset() == offset => Ok(VerifyCursor {
                min_next_index: placed.pos.index + 1,
                offset,
                ..reached
            }),
            _ => Err(nowhere(segment.name.base_offset, reached.offset)),
        }
    }

    fn quarantine_tail(&self, reason: QuarantineReason, offset: u64, byte: u64) -> io::Result<()> {
        let disk = self.io.disk.as_ref();
        let quarantine = Quarantine::of(disk, &self.dir, self.group)?;
        for segment in &self.segments {
            let holds = self.segment_of(offset.saturating_sub(1));
            let cut_here = holds.is_some_and(|holds| Arc::ptr_eq(holds, segment));
            let from = match (segment.name.base_offset >= offset, cut_here) {
                (true, _) => 0,
                (false, true) => byte,
                (false, false) => continue,
            };
            let path = segment.path();
            let file = match disk.open(&path, OpenMode::Read) {
                Ok(file) => file,
                Err(error) if is_media_error(&error) => continue,
                Err(error) => return Err(error),
            };
            let len = file.len()?;
            if from < len {
                quarantine.copy_range(reason, &path, file.as_ref(), from..len)?;
            }
        }
        Ok(())
    }

    /// Quarantines all segments and restarts the log from a leader's snapshot point. For when all peers have trimmed the
    /// missing range. Blocks.
    pub fn move_start(self, cut: StartCut) -> Result<(), RescueError> {
        let group = self.group;
        let whole = PendingTruncation {
            offset: cut.next_offset,
            whole: true,
        };
        let mut records = vec![Record::CutBegin {
            group,
            from_index: 0,
            cut: whole,
            purged: Some(cut.upto),
        }];
        let membership = cut
            .membership
            .map(|(pos, bytes)| (pos, ControlKind::Membership(bytes)));
        let settings = cut
            .settings
            .map(|(pos, settings)| (pos, ControlKind::Settings(settings)));
        let controls = membership.into_iter().chain(settings);
        records.extend(controls.map(|(pos, kind)| Record::Control {
            group,
            index: pos.index,
            control: Control {
                term: pos.term,
                offset: cut.next_offset,
                kind,
            },
        }));
        self.owner.record_blocking(records)?;
        self.owner.note_synced(cut.next_offset, None);
        let disk = self.io.disk.as_ref();
        let quarantine = Quarantine::of(disk, &self.dir, group)?;
        for segment in self.segments.iter().rev() {
            let path = segment.path();
            Sidecar::remove_all(disk, &path)?;
            quarantine.move_file(QuarantineReason::BelowLogStart, &path)?;
        }
        self.recovery().finish_truncation(whole)?;
        self.owner
            .record_blocking(vec![Record::CutDone { group }])?;
        Ok(())
    }
}
