//! Rebuilds a damaged or missing segment from its valid batches and those of other replicas.
//!
//! A [`Mend`] writes a new file from the first byte on. It copies valid runs and fills the holes with batches that pass
//! [`accept`]. Only [`Mend::finish`] touches the old file, after the new one was synced and verified:
//!
//! 1. the corrupt bytes are copied to `quarantine/` and synced;
//! 2. the new file is renamed over the old one, and the directory is synced;
//! 3. the damage mark is removed.
//!
//! The result must match the segment's digest. Without one it is unproved: see [`super::integrity::proof`].
//!
//! # What does a crash leave?
//!
//! Before the rename: the old state, and a file that the next start removes. After it: the new state, at worst with a mark that
//! the next check removes. If several segments are missing, each rename shrinks the gap and never splits it.
//!
//! Memory use is a read buffer, one batch and the list of runs, whatever the segment's size.

pub(crate) mod accept;
mod copy;
mod finish;
mod online;
mod partly;
mod rewrite;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use imprint_proto::batch::{BatchError, StampedBatch};

use super::integrity::damage::{BadRange, Companion, DamageKind};
use super::scan::survey::{GoodRun, Order, Piece, survey};
use super::segment::SegmentName;
use super::{Journal, LogPos};
use crate::disk::{ClusterMark, Disk, DiskFile, OpenMode, is_lost};
use crate::journal::repair::accept::Acceptor;

pub use finish::{MendError, Mended};

/// A batch with its place, on its way from a replica that has it to one that lacks it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairBatch {
    /// Its place in Raft's log.
    pub pos: LogPos,
    /// First offset of the segment that holds it: the same on every replica.
    pub segment_base: u64,
    /// The batch.
    pub batch: StampedBatch,
}

/// What a repair needs next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    /// The place of the batch; `None` if nothing here tells it, because everything before is missing too.
    pub from: Option<LogPos>,
    /// Its first offset.
    pub offset: u64,
    /// Offset up to which batches are wanted.
    pub upto_offset: u64,
}

/// Why an offered batch was not taken. The mend stands where it stood.
#[derive(Debug, thiserror::Error)]
pub enum OfferError {
    /// All is there.
    #[error("the repair needs no more batches")]
    NotWanted,
    /// The peer's segment begins before what was asked for; the batches from there on are wanted now.
    #[error("the segment begins earlier: batches are needed from offset {segment_base}")]
    BeginsEarlier {
        /// Where it begins.
        segment_base: u64,
    },
    /// Another place than the control entries expect.
    #[error("batch of entry {found} at offset {offset}, expected {expected}")]
    WrongPlace {
        /// What was expected.
        expected: String,
        /// What came.
        found: LogPos,
        /// Its offset.
        offset: u64,
    },
    /// It goes beyond the segment, or names a segment that it can't be in.
    #[error(
        "batch {from_offset}..{to_offset} of the segment at {segment_base} does not fit into {base}..{end}"
    )]
    WrongSegment {
        /// The batch's first offset.
        from_offset: u64,
        /// The offset after it.
        to_offset: u64,
        /// The segment that it is said to be in.
        segment_base: u64,
        /// Where the repaired range begins.
        base: u64,
        /// Where it ends.
        end: u64,
    },
    /// The batch itself.
    #[error("batch of entry {pos}")]
    Batch {
        /// Its place.
        pos: LogPos,
        /// What is wrong with it.
        source: BatchError,
    },
    /// Writing it.
    #[error("writing a repaired segment: {0}")]
    Io(#[from] io::Error),
}

/// What is to be repaired: decided by whoever knows the log.
#[derive(Clone)]
pub(crate) struct Plan {
    pub disk: Arc<dyn Disk>,
    pub cluster: ClusterMark,
    pub dir: Arc<Path>,

    /// The damaged segment, or a missing one whose name is known.
    pub name: Option<SegmentName>,
    /// The range to fill.
    pub range: Acceptor,
    /// Whether the segment may begin below `base`: only for what is missing at the log's begin.
    pub may_begin_below: bool,
    /// Valid batches of the old file are used.
    pub trusted: bool,
}

/// What comes after the range that is repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Another segment, which begins with this index.
    Segment { first_index: u64 },
    /// The end of the log: what follows on is kept, and the next opening judges what is after that.
    Log,
    /// A cut that was begun: what is behind goes.
    Cut,
}

impl Ending {
    pub fn before(next: SegmentName) -> Self {
        let first_index = next.first_index;
        Self::Segment { first_index }
    }
}

/// A segment that is being written.
struct Output {
    name: SegmentName,
    file: Arc<dyn DiskFile>,
    len: u64,
}

/// See the module's text.
pub struct Mend {
    plan: Plan,
    source: Option<Arc<dyn DiskFile>>,
    /// Good runs that are not copied yet.
    runs: VecDeque<GoodRun>,
    /// What is bad of the old file.
    bad: Vec<BadRange>,
    outputs: Vec<Output>,
    /// Files that are removed again unless they are put in place.
    made: Vec<PathBuf>,
    range: Acceptor,
    fetched_batches: u64,
    fetched_bytes: u64,
    /// Byte of the old file after the last one copied.
    copied_to: u64,
    /// Whether the last offer was in its place, but older than what was copied before it.
    is_contradicted: bool,
    /// Set for a journal that goes on meanwhile.
    journal: Option<Arc<Journal>>,
}

impl std::fmt::Debug for Mend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mend")
            .field("group", &self.range.group)
            .field("base", &self.range.base)
            .field("end", &self.range.end)
            .field("at", &self.range.offset)
            .finish_non_exhaustive()
    }
}

impl Mend {
    /// Looks at what is there and begins. Blocks; reads the whole segment.
    pub(crate) fn begin(plan: Plan, journal: Option<Arc<Journal>>) -> Result<Self, MendError> {
        let mut mend = Self {
            source: None,
            runs: VecDeque::new(),
            bad: Vec::new(),
            outputs: Vec::new(),
            made: Vec::new(),
            range: plan.range.clone(),
            fetched_batches: 0,
            fetched_bytes: 0,
            copied_to: 0,
            is_contradicted: false,
            journal,
            plan,
        };
        mend.look()?;
        mend.copy_runs()?;
        Ok(mend)
    }

    /// Whether the last offer was refused because what is here is younger than what should follow on it. One of the two is
    /// another log's: if most replicas say so, it is the one here, and [`Mend::begin_anew`] does without it.
    pub fn is_contradicted(&self) -> bool {
        self.is_contradicted
    }

    /// Begins again, without anything of the old file. Blocks; reads it.
    pub fn begin_anew(self) -> Result<Self, MendError> {
        let plan = Plan {
            trusted: false,
            ..self.plan.clone()
        };
        let journal = self.journal.clone();
        // It removes what it has written.
        drop(self);
        Self::begin(plan, journal)
    }

    /// First offset of what is repaired.
    pub fn base_offset(&self) -> u64 {
        self.range.base
    }

    /// Finds the good runs of the old file.
    fn look(&mut self) -> Result<(), MendError> {
        let Some(name) = self.plan.name else {
            return Ok(());
        };
        let path = self.plan.dir.join(name.file_name());
        let file = match self.plan.disk.open(&path, OpenMode::Read) {
            Ok(file) => file,
            Err(error) if is_lost(&error) => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        file.drop_cached()?;
        let sealed = matches!(self.range.ending, Ending::Segment { .. });
        let order = Order {
            path: &path,
            group: self.range.group,
            offsets: name.base_offset..if sealed { self.range.end } else { u64::MAX },
            sealed,
        };
        for piece in survey(file.as_ref(), &order)?.pieces {
            match piece {
                Piece::Good(run) if self.plan.trusted => self.runs.push_back(run),
                Piece::Good(_) => {}
                Piece::Bad(range) => self.bad.push(range),
            }
        }
        if !self.plan.trusted {
            self.bad = vec![BadRange::whole(
                path,
                name.base_offset..self.range.end,
                DamageKind::Foreign,
                "old or foreign content",
            )];
        }
        self.source = Some(file);
        Ok(())
    }

    /// What is needed next; `None` when nothing is, and [`Mend::finish`] can be called.
    pub fn wanted(&self) -> Option<Wanted> {
        if self.range.offset >= self.range.end {
            return None;
        }
        let next_run = self.runs.front().map_or(u64::MAX, |run| run.from_offset);
        Some(Wanted {
            from: self.range.expected().and_then(Result::ok),
            offset: self.range.offset,
            upto_offset: next_run.min(self.range.end),
        })
    }

    /// Takes a batch if it is exactly the one that is wanted.
    pub fn offer(&mut self, offered: RepairBatch) -> Result<(), OfferError> {
        if self.wanted().is_none() {
            return Err(OfferError::NotWanted);
        }
        self.find_begin(&offered)?;
        let checked = self.range.check(&offered);
        self.is_contradicted = self.copied_to > 0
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
        // While good runs follow in the same file no segment can end.
        let begins = segment_base == batch.base_offset() && self.runs.is_empty();
        if begins && self.outputs.last().is_some_and(|out| out.len > 0) {
            self.begin_output(pos)?;
        }
        self.write(pos, &batch)?;
        self.fetched_batches += 1;
        self.fetched_bytes += batch.len();
        self.copy_runs()?;
        Ok(())
    }

    /// A segment missing at the log's begin starts where the peer's does.
    fn find_begin(&mut self, offered: &RepairBatch) -> Result<(), OfferError> {
        let segment_base = offered.segment_base;
        let fresh = self.outputs.is_empty() && self.plan.may_begin_below;
        if !fresh || segment_base > self.range.base {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.range.offset, segment_base);
        self.range.base = segment_base;
        if before > segment_base && offered.batch.base_offset() != segment_base {
            return Err(OfferError::BeginsEarlier { segment_base });
        }
        Ok(())
    }

    fn begin_output(&mut self, pos: LogPos) -> io::Result<()> {
        let fresh = SegmentName {
            base_offset: self.range.offset,
            first_index: pos.index,
            term: pos.term,
        };
        let named = self
            .plan
            .name
            .filter(|name| name.base_offset == self.range.offset);
        let name = named.unwrap_or(fresh);
        let path = Companion::Mend.path(&self.plan.dir.join(name.file_name()));
        // Whoever took the files may have taken the directory too.
        self.plan.disk.create_dir_all(&self.plan.dir)?;
        let file = self.plan.disk.open(&path, OpenMode::Truncate)?;
        self.made.push(path);
        self.outputs.push(Output { name, file, len: 0 });
        Ok(())
    }

    /// Adds a checked batch in its place.
    fn write(&mut self, pos: LogPos, batch: &StampedBatch) -> io::Result<()> {
        if self.outputs.is_empty() {
            self.begin_output(pos)?;
        }
        let (header, blob) = batch.parts();
        if let Some(out) = self.outputs.last_mut() {
            out.file.write_all_at(&[header, blob], out.len)?;
            out.len += batch.len();
        }
        self.range.advance(pos, batch);
        Ok(())
    }
}
