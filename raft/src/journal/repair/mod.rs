//! Rebuilds a damaged or missing segment from its valid batches and those of other replicas.
//!
//! A [`Mend`] writes a new file from the first byte on. It copies valid runs and fills the holes with batches that pass
//! [`validator`]. Only [`Mend::finish`] and [`Mend::keep_fetched`] replace the old file, after the new one was synced and
//! verified:
//!
//! 1. the corrupt bytes are copied to `quarantine/` and synced;
//! 2. the new file is renamed over the old one, and the directory is synced;
//! 3. the damage mark is removed, unless the repair is partial.
//!
//! In an open journal the result must match the segment's digest; a closed one deletes a digest that does not match. Without a
//! digest, the segment is compared with other replicas: see [`super::integrity::unverified`]. A segment with a
//! [stand-in](super::gap) can't match, and gets a new digest.
//!
//! # What does a crash leave?
//!
//! Before the rename: the old state, and a file that the next start removes. After it: the new state, at worst with a mark that
//! the next check removes. If several segments are missing, each rename shrinks the gap and never splits it.
//!
//! Memory use is a read buffer, one batch and the list of runs, whatever the segment's size.

mod copy;
mod finish;
mod online;
mod partial;
mod rewrite;
mod stand_ins;
pub(crate) mod validator;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use imprint_proto::batch::{BatchError, StampedBatch};

use super::integrity::damage::{BadRange, DamageKind, Sidecar};
use super::scan::survey::{GoodRun, Piece, ScanTarget, scan_segment};
use super::segment::SegmentName;
use super::{Journal, LogPos};
use crate::disk::{ClusterMark, Disk, DiskFile, OpenMode, is_media_error};
use crate::journal::repair::validator::RepairValidator;

pub use finish::{MendError, Mended};

/// A batch sent from one replica to repair another, with the metadata that batches don't store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairBatch {
    /// The batch's Raft term and index.
    pub pos: LogPos,
    /// Base offset of the segment that holds the batch. It is the same on every replica.
    pub segment_base: u64,
    pub batch: StampedBatch,
}

/// The next range that a repair needs from a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    /// The first batch's term and index; `None` if unknown, because everything before it is missing too.
    pub from: Option<LogPos>,
    /// The first batch's base offset.
    pub offset: u64,
    /// End of the range, exclusive.
    pub upto_offset: u64,
}

/// One offset of an intact batch, and its server time. No unrelated log has both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IntactBatch {
    pub offset: u64,
    pub stamp_us: u64,
}

/// Why a repair refused an offered batch. It can continue from [`Mend::wanted`].
#[derive(Debug, thiserror::Error)]
pub enum OfferError {
    /// The repair is already complete.
    #[error("the repair needs no more batches")]
    NotWanted,
    /// The peer's segment begins before the requested offset. The repair now needs batches from that segment's start.
    #[error("the segment begins earlier: batches are needed from offset {segment_base}")]
    BeginsEarlier {
        /// The segment's base offset.
        segment_base: u64,
    },
    /// The batch's term, index or offset is not the expected one.
    #[error("batch of entry {found} at offset {offset}, expected {expected}")]
    WrongPlace {
        /// A description of the expected position.
        expected: String,
        /// The offered batch's term and index.
        found: LogPos,
        /// The offered batch's base offset.
        offset: u64,
    },
    /// The batch extends past the repaired range, or begins before the segment that it claims to be in.
    #[error(
        "batch {from_offset}..{to_offset} of the segment at {segment_base} does not fit into {base}..{end}"
    )]
    WrongSegment {
        /// The batch's first offset.
        from_offset: u64,
        /// The offset after the batch.
        to_offset: u64,
        /// The base offset of the segment that the peer named.
        segment_base: u64,
        /// Where the repaired range begins.
        base: u64,
        /// Where the repaired range ends.
        end: u64,
    },
    /// The batch fails verification, has the wrong base offset, or has a timestamp before the previous batch's.
    #[error("batch of entry {pos}")]
    Batch {
        /// The batch's term and index.
        pos: LogPos,
        source: BatchError,
    },
    /// Writing the new file failed.
    #[error("writing a repaired segment: {0}")]
    Io(#[from] io::Error),
}

/// Describes one repair. Built by an open journal or by a rescue.
#[derive(Clone)]
pub(crate) struct RepairPlan {
    pub disk: Arc<dyn Disk>,
    pub cluster: ClusterMark,
    pub dir: Arc<Path>,

    /// The damaged segment, or a missing one whose name is known.
    pub name: Option<SegmentName>,
    /// The range to fill.
    pub validator: RepairValidator,
    /// Whether the first segment may begin below `validator.start_offset`. True only for segments missing at the start of the log.
    pub may_start_before_range: bool,
    pub reuses_old_batches: bool,
}

/// What comes after the range that is repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RangeEnd {
    /// Another segment, which begins with this index.
    NextSegment { first_index: u64 },
    /// The end of the log. Valid batches that continue the range are kept, and the next recovery judges the rest.
    EndOfLog,
    /// The point of an interrupted truncation. Everything after it is discarded.
    TruncationPoint,
}

impl RangeEnd {
    pub fn before(next: SegmentName) -> Self {
        let first_index = next.first_index;
        Self::NextSegment { first_index }
    }
}

/// A new segment file that the repair is writing.
struct OutputSegment {
    name: SegmentName,
    file: Arc<dyn DiskFile>,
    len: u64,
}

/// Where a batch of the new file came from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Written {
    Copied,
    Fetched,
    StandIn,
}

/// A repair in progress: rebuilds a segment in a new file, from the old file's valid batches and those fetched from peers.
pub struct Mend {
    plan: RepairPlan,
    old_file: Option<Arc<dyn DiskFile>>,
    /// Valid runs of the old file that are not copied yet.
    valid_ranges_to_copy: VecDeque<GoodRun>,
    damaged_ranges: Vec<BadRange>,
    outputs: Vec<OutputSegment>,
    /// Temporary files, deleted on drop unless the repair finished.
    temp_files: Vec<PathBuf>,
    validator: RepairValidator,
    fetched_batches: u64,
    fetched_bytes: u64,
    /// The position in the old file after the last copied batch.
    old_file_position: u64,
    last_written: Written,
    has_stand_in: bool,
    /// A fetched stand-in may contradict the producer table.
    casts_doubt: bool,
    /// Whether the last offered batch had the right position, but an earlier timestamp than the batch before it, after some
    /// were copied from the old file.
    has_timestamp_conflict: bool,
    /// Set if the journal is open during the repair.
    journal: Option<Arc<Journal>>,
}

impl std::fmt::Debug for Mend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mend")
            .field("group", &self.validator.group)
            .field("base", &self.validator.start_offset)
            .field("end", &self.validator.end_offset)
            .field("at", &self.validator.next_offset)
            .finish_non_exhaustive()
    }
}

impl Mend {
    /// Scans the old file and copies its valid batches up to the first hole. Blocks; reads the whole segment.
    pub(crate) fn begin(
        plan: RepairPlan,
        journal: Option<Arc<Journal>>,
    ) -> Result<Self, MendError> {
        let mut mend = Self {
            old_file: None,
            valid_ranges_to_copy: VecDeque::new(),
            damaged_ranges: Vec::new(),
            outputs: Vec::new(),
            temp_files: Vec::new(),
            validator: plan.validator.clone(),
            fetched_batches: 0,
            fetched_bytes: 0,
            old_file_position: 0,
            last_written: Written::Copied,
            has_stand_in: false,
            casts_doubt: false,
            has_timestamp_conflict: false,
            journal,
            plan,
        };
        mend.scan_old_file()?;
        mend.copy_valid_ranges()?;
        Ok(mend)
    }

    /// Whether the last offer was refused because its timestamp is before that of the preceding local batch. One of the two
    /// belongs to another log. If most replicas' offers are refused like this, it is the local one: call [`Mend::begin_anew`].
    pub fn is_contradicted(&self) -> bool {
        self.has_timestamp_conflict
    }

    /// Restarts the repair without reusing any batch of the old file. Blocks; reads that file.
    pub fn begin_anew(self) -> Result<Self, MendError> {
        let plan = RepairPlan {
            reuses_old_batches: false,
            ..self.plan.clone()
        };
        let journal = self.journal.clone();
        // Dropping deletes the temporary files, whose names the new repair reuses.
        drop(self);
        Self::begin(plan, journal)
    }

    /// The first offset of the range under repair.
    pub fn base_offset(&self) -> u64 {
        self.validator.start_offset
    }

    /// Scans the old file for valid and damaged ranges.
    fn scan_old_file(&mut self) -> Result<(), MendError> {
        let Some(name) = self.plan.name else {
            return Ok(());
        };
        let path = self.plan.dir.join(name.file_name());
        let file = match self.plan.disk.open(&path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if is_media_error(&error) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        file.drop_cached()?;
        let sealed = matches!(self.validator.range_end, RangeEnd::NextSegment { .. });
        let order = ScanTarget {
            path: &path,
            group: self.validator.group,
            offsets: name.base_offset..if sealed {
                self.validator.end_offset
            } else {
                u64::MAX
            },
            sealed,
        };
        for piece in scan_segment(file.as_ref(), &order)?.pieces {
            match piece {
                Piece::Good(run) if self.plan.reuses_old_batches => {
                    self.valid_ranges_to_copy.push_back(run)
                }
                Piece::Good(_) => {}
                Piece::Bad(range) => self.damaged_ranges.push(range),
            }
        }
        if !self.plan.reuses_old_batches {
            self.damaged_ranges = vec![BadRange::from_segment_start(
                path,
                name.base_offset..self.validator.end_offset,
                DamageKind::Foreign,
                "old or foreign content",
            )];
        }
        self.old_file = Some(file);
        Ok(())
    }

    /// The next range to fetch; `None` once the repair is complete and [`Mend::finish`] can be called.
    pub fn wanted(&self) -> Option<Wanted> {
        if self.validator.next_offset >= self.validator.end_offset {
            return None;
        }
        let next_run = self
            .valid_ranges_to_copy
            .front()
            .map_or(u64::MAX, |run| run.from_offset);
        Some(Wanted {
            from: self.validator.expected_position().and_then(Result::ok),
            offset: self.validator.next_offset,
            upto_offset: next_run.min(self.validator.end_offset),
        })
    }

    /// Some intact batches of the segment, in order: the one before the wanted range, and both ends of the next valid runs.
    pub(crate) fn intact_batches(&self) -> Vec<IntactBatch> {
        const RUNS: usize = 4;
        let at = &self.validator;
        let before =
            (at.next_offset > at.start_offset).then(|| (at.next_offset - 1, at.last_timestamp_us));
        let after = self.valid_ranges_to_copy.iter().take(RUNS).flat_map(|run| {
            [
                (run.from_offset, run.first_stamp_us),
                (run.to_offset - 1, run.last_stamp_us),
            ]
        });
        let all = before.into_iter().chain(after);
        Vec::from_iter(all.map(|(offset, stamp_us)| IntactBatch { offset, stamp_us }))
    }

    /// Whether the scan of the old file has found an intact batch under one of these marks.
    fn reads_within(&self, marks: &[BadRange]) -> bool {
        let copied = self.validator.start_offset..self.validator.next_offset;
        let left = self.valid_ranges_to_copy.iter();
        let mut intact = left
            .map(|run| run.from_offset..run.to_offset)
            .chain([copied]);
        intact.any(|run| {
            let mut marks = marks.iter();
            marks.any(|mark| mark.from_offset.max(run.start) < mark.to_offset.min(run.end))
        })
    }

    /// Writes a peer's batch if it is exactly the next one, then copies any valid local batches that follow it.
    pub fn offer(&mut self, offered: RepairBatch) -> Result<(), OfferError> {
        if self.wanted().is_none() {
            return Err(OfferError::NotWanted);
        }
        self.adopt_peer_base_offset(&offered)?;
        let checked = self.validator.check(&offered);
        self.has_timestamp_conflict = self.old_file_position > 0
            && matches!(
                checked,
                Err(OfferError::Batch {
                    source: BatchError::TimeBackwards { .. },
                    ..
                })
            );
        checked?;
        let RepairBatch {
            pos,
            segment_base,
            batch,
        } = offered;
        // Start a new file at the peer's segment boundary, unless valid runs of the old file are still to come.
        let begins = segment_base == batch.base_offset() && self.valid_ranges_to_copy.is_empty();
        if begins && self.outputs.last().is_some_and(|out| out.len > 0) {
            self.begin_output(pos)?;
        }
        self.write(pos, &batch)?;
        self.last_written = match batch.is_stand_in() {
            true => Written::StandIn,
            false => Written::Fetched,
        };
        self.casts_doubt |= batch.casts_doubt();
        self.fetched_batches += 1;
        self.fetched_bytes += batch.len();
        self.copy_valid_ranges()?;
        Ok(())
    }

    /// For a segment missing at the start of the log, moves the start of the range back to the base offset of the peer's
    /// segment.
    fn adopt_peer_base_offset(&mut self, offered: &RepairBatch) -> Result<(), OfferError> {
        let segment_base = offered.segment_base;
        let fresh = self.outputs.is_empty() && self.plan.may_start_before_range;
        if !fresh || segment_base > self.validator.start_offset {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.validator.next_offset, segment_base);
        self.validator.start_offset = segment_base;
        if before > segment_base && offered.batch.base_offset() != segment_base {
            return Err(OfferError::BeginsEarlier { segment_base });
        }
        Ok(())
    }

    fn begin_output(&mut self, pos: LogPos) -> io::Result<()> {
        let fresh = SegmentName {
            base_offset: self.validator.next_offset,
            first_index: pos.index,
            term: pos.term,
        };
        let named = self
            .plan
            .name
            .filter(|name| name.base_offset == self.validator.next_offset);
        let name = named.unwrap_or(fresh);
        let path = Sidecar::RepairOutput.path(&self.plan.dir.join(name.file_name()));
        // The directory may have been deleted along with the segments.
        self.plan.disk.create_dir_all(&self.plan.dir)?;
        let file = self.plan.disk.open(&path, OpenMode::Truncate)?;
        self.temp_files.push(path);
        self.outputs.push(OutputSegment { name, file, len: 0 });
        Ok(())
    }

    /// Appends an accepted batch to the new file.
    fn write(&mut self, pos: LogPos, batch: &StampedBatch) -> io::Result<()> {
        if self.outputs.is_empty() {
            self.begin_output(pos)?;
        }
        let (header, blob) = batch.parts();
        if let Some(out) = self.outputs.last_mut() {
            out.file.write_all_at(&[header, blob], out.len)?;
            out.len += batch.len();
        }
        self.has_stand_in |= batch.is_stand_in();
        self.validator.advance(pos, batch);
        Ok(())
    }
}
