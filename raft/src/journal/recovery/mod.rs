//! Recovery: opens a journal from its files, or returns an error that names the damage. It never guesses.
//!
//! # Which recovery decision follows from what is found?
//!
//! Sealed segments were synced before the next one was made; they are checked when they are read. The active one is walked:
//! by headers after a clean shutdown, else with the full check, to the end of its file. Let `E` be the offset after its good
//! batches, `B` whatever comes after them unless that is zeros to the end, and `S` what must be there: the durable synced
//! mark, or the offset of the last control entry, since a control entry is synced after its data.
//!
//! | | found | decision |
//! |---|---|---|
//! | a | an interrupted truncation | finished first |
//! | b | no `B`, `E >= S` | good |
//! | c | `B`, `E >= S` | torn: the bytes go to `quarantine/`, the segment is cut at `E` |
//! | d | `B`, `E < S` | corrupt: nothing is changed, the range is named |
//! | e | no `B`, `E < S` | corrupt: synced data is missing |
//! | f | the last segment holds no good batch, and `S` does not want one | it is removed (what it held is in quarantine); the one before is active, and must reach the removed one's base |
//! | g | no segment, `S` at or below where a log without segments begins | good, empty |
//! | h | no segment, `S` above that | corrupt: synced data is missing |
//! | i | the first segment begins above the log start offset | corrupt: a segment is missing |
//! | j | names out of order, or control entries where data stands | inconsistent: nothing is changed |
//! | k | clean shutdown recorded, but the active segment is not as recorded | as without a clean shutdown |
//! | l | control entries above the last data, in order, at offset `E` | good: they are the log's end |
//! | m | indexes missing after the last data, all of them purged | good: the next batch opens a segment |
//! | n | the committed mark above the log's end | taken back to the end |
//! | o | files that are not segments | left alone |
//! | p | segments that trim and purge have passed | the deletion is finished |
//! | r | a trim at or below the committed mark, above the log start offset | the log start offset rises to it, durably |
//! | q | segments of a group that the state log knows nothing of | inconsistent: without votes and control entries they are no log |
//! | r | zeros where the last batches were, `E >= S` | good: the log ends where they begin |
//! | s | a hole, good batches after it up to `S` or beyond | corrupt, as d; a rescue fetches the hole and keeps the rest |
//! | t | an older copy of the active segment | as e, because it ends below `S` |
//! | u | a sealed segment is damaged | good: found and marked by the first who reads or checks it, served around, repaired while open |
//! | v | a sealed segment's file is gone, its digest is there | good: marked as missing at once |
//! | w | valid batches in a sealed segment that are not those that were sealed: an older copy, another log's | good: whoever looks for a place in it marks the whole segment where length or stamps differ, else the next check |
//! | x | another partition's bytes | bad bytes like any others: by `S` in the active segment or as al, as u in a sealed one |
//! | y | a digest that is missing, can't be read, or is another segment's | good: it is unproved, see [`super::integrity::proof`]: checked soon, and given its digest again once others hold the same |
//! | z | a mark that is missing or can't be read | good: found again, or the whole segment counts as damaged until a check |
//! | aa | the control log is ahead of the segments: its last entry stands at an offset above `E` | corrupt, as e: data is synced before a control entry |
//! | ab | the control log is behind: a segment begins in a term that no control entry, purge or segment before it tells of | inconsistent: a term's first entry is synced before its data |
//! | ac | a sealed file that the disk does not give back (an input error, no permission) | good without it: the range is marked, the end is where it was |
//! | ad | the last file that the disk does not give back | an error; nothing is changed, and the log never ends before |
//! | ae | a segment that was being put together, or a small file that was being written | removed: what they replace is still there |
//! | af | a repaired segment with its mark, the power having gone between the two | good; the next check takes the mark away |
//! | ag | a mark in the active segment | walked in full also after a clean shutdown; what is marked had been synced, so it counts for `S`; if all that is good, the mark goes |
//! | ah | the file `producers` that ends before the log | good: what it lacks is read from the log |
//! | ai | the file `producers` is missing, can't be read, is another group's, or ends before the first entry; producers wrote | good: the table comes from a snapshot, else from all of the log that is there |
//! | aj | the file `producers` is ahead of the log | good: what it knows is committed, and passed over when it comes again |
//! | ak | producers wrote, and what the table has to be read from is damaged | good, but no producer's batch is taken before the journal was opened anew: the replica waits for its repair |
//! | al | `B`, `E >= S`, but `B` is a batch of this log that was written in full and changed since, or what no unfinished write leaves | as d: it may have been acknowledged before a mark told of it |
//! | am | a segment's name on what is none of this log's: renamed, a copy, empty inside of another one, put back after the log's end, another log's, a directory, a link to nothing | set aside, if names or digests tell of it or the journal doesn't open with it; what is missing then is missing as in any other way |
//! | an | the active segment ends well and lacks the very batch that was synced last: an older copy with other batches behind, another log's | set aside, as am; what it held is missing, and fetched |
//!
//! [`verdict`] decides the rows about the active segment, for `log check` too.
//!
//! A test checks that every row has a test of its letter. Both orders of a crash between any two writes are tested by power
//! cuts before each change of the disk, for appends, truncations, purges and trims, repairs and rescues.

pub(crate) mod active;
mod cut;
mod end;
pub(crate) mod foreign;
mod rescue;
mod sealed;
mod sidecars;
pub(crate) mod verdict;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use rescue::{Rescue, RescueError, StartCut};

use imprint_proto::ids::Offset;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::config::{JournalConfig, OpenError};
use super::integrity::damage::DamageBook;
use super::integrity::proof::Unproved;
use super::places::Places;
use super::pointers::Pointers;
use super::producers::{Keeping, ProducerTable, SpareTables};
use super::quarantine::{Quarantine, Reason};
use super::shape::Shape;
use super::tail::TailCache;
use super::writer::{Queue, Work};
use super::{Inner, Journal, RollSettings};
use crate::disk::{ClusterMark, Disk, Io};
use crate::journal::recovery::active::Examined;
use crate::journal::scan::walk::Check;
use crate::journal::segment::Segment;
use crate::statelog::{CleanStop, GroupState, Record, StateLog};

/// One Raft group's files, and what the state log says about them.
pub(crate) struct Opening<'a> {
    pub disk: &'a dyn Disk,
    pub dir: &'a Path,
    pub group: u64,
    pub kept: &'a GroupState,
    clean: Option<CleanStop>,
    damage: &'a DamageBook,
    cluster: ClusterMark,
    /// How closely an offline tool reads; `None` in a node.
    offline: Option<Check>,
}

/// What opening made of the files.
struct Recovered {
    shape: Shape,
    /// Whether a batch of the active segment names its producer, where its batches were read.
    names_producer: bool,
    /// Offsets of the active segment of which only headers were read.
    unread: Option<Range<u64>>,
    /// First offsets of the sealed segments without a digest.
    unproved: BTreeSet<u64>,
}

impl Journal {
    /// Opens the journal in `dir`, or begins a new one. Blocks; see the module's table for what it decides.
    pub fn open(
        io: Io,
        dir: PathBuf,
        state: Arc<StateLog>,
        group: u64,
        cfg: JournalConfig,
    ) -> Result<Arc<Self>, OpenError> {
        Self::open_with(io, dir, state, group, cfg, &Vec::new)
    }

    /// As [`Journal::open`], with tables of producers that somebody else has kept of this log.
    pub fn open_with(
        io: Io,
        dir: PathBuf,
        state: Arc<StateLog>,
        group: u64,
        cfg: JournalConfig,
        spare: SpareTables<'_>,
    ) -> Result<Arc<Self>, OpenError> {
        let wrap = |source| OpenError::Io {
            path: dir.clone(),
            source,
        };
        state.wal.release(group).map_err(wrap)?;
        let known = state.group(group);
        let is_known = known.is_some();
        let kept = known.unwrap_or_default();
        let disk = Arc::clone(&io.disk);
        let clean = state.take_clean_stop(group);
        let damage = DamageBook::default();
        let opening = Opening {
            disk: disk.as_ref(),
            dir: &dir,
            group,
            kept: &kept,
            clean,
            damage: &damage,
            cluster: io.cluster(),
            offline: None,
        };
        if disk.is_file(&dir).map_err(wrap)? {
            let quarantine = Quarantine::of(disk.as_ref(), &dir, group);
            let aside = quarantine.and_then(|aside| aside.take(Reason::Foreign, &dir));
            aside.map_err(wrap)?;
        }
        disk.create_dir_all(&dir).map_err(wrap)?;
        if let Some(cut) = kept.cut {
            opening.finish_cut(cut)?;
            state
                .append_blocking(vec![Record::CutDone { group }])
                .map_err(wrap)?;
        }
        if !is_known && !opening.segments()?.is_empty() {
            let found = "these segments' Raft group is not in the state log".to_owned();
            return Err(opening.inconsistent(&dir, found));
        }
        if kept.clean.is_some() {
            // Closed earlier in this run: what was recorded then is no promise for the next run.
            state.append_blocking(vec![Record::Opened]).map_err(wrap)?;
        }
        if opening.suspects_strangers().map_err(wrap)? {
            opening.set_strangers_aside().map_err(wrap)?;
        }
        let Recovered {
            mut shape,
            names_producer,
            unread,
            unproved,
        } = match opening.recover(cfg.initial_roll()) {
            Err(OpenError::Corrupt(_) | OpenError::Inconsistent { .. })
                if opening.set_strangers_aside().map_err(wrap)? =>
            {
                opening.recover(cfg.initial_roll())?
            }
            recovered => recovered?,
        };
        if shape.follow_trims(shape.pointers.committed()) {
            let start_offset = shape.start_offset();
            let start = Record::Start {
                group,
                start_offset,
            };
            state.append_blocking(vec![start]).map_err(wrap)?;
        }
        let inner = Inner {
            shape,
            producers: ProducerTable::default(),
            keeping: Keeping::default(),
            tail: TailCache::new(Arc::clone(&io.tails)),
            queue: Queue::default(),
            vote: kept.vote,
            failed: None,
            closed: false,
            dropped: false,
            stop_waiting: false,
            unread,
        };
        let inner = Mutex::new(inner);
        let journal = Arc::new(Self {
            io,
            dir: dir.into(),
            group,
            cfg,
            state,
            inner,
            damage,
            unproved: Unproved::new(unproved),
            aborted: Mutex::default(),
            room: Notify::new(),
        });
        journal.finish_trim()?;
        journal.find_producers(kept.producers, names_producer, spare)?;
        Ok(journal)
    }

    /// Row p. Only the files: the control entries go with the next trim or purge.
    fn finish_trim(&self) -> Result<(), OpenError> {
        let has_expired = self.inner.lock().shape.expired() > 0;
        if !has_expired {
            return Ok(());
        }
        for work in self.drop_expired() {
            let done = match work {
                Work::State(records) => self.state.append_blocking(records),
                Work::Disk(act) => act(self),
                _ => Ok(()),
            };
            done.map_err(|source| OpenError::Io {
                path: self.dir.to_path_buf(),
                source,
            })?;
        }
        Ok(())
    }
}

impl<'a> Opening<'a> {
    /// For the offline tools, which use only the methods that change no file.
    pub(crate) fn offline(
        disk: &'a dyn Disk,
        dir: &'a Path,
        group: u64,
        kept: &'a GroupState,
        damage: &'a DamageBook,
        check: Check,
    ) -> Self {
        Self {
            disk,
            dir,
            group,
            kept,
            clean: kept.clean,
            damage,
            cluster: ClusterMark::default(),
            offline: Some(check),
        }
    }

    fn io(&self, source: io::Error) -> OpenError {
        OpenError::Io {
            path: self.dir.to_owned(),
            source,
        }
    }

    fn inconsistent(&self, path: &Path, found: String) -> OpenError {
        OpenError::Inconsistent {
            path: path.to_owned(),
            found,
        }
    }

    /// Rows b to p. No file changes until everything has been judged.
    fn recover(&self, initial_roll: RollSettings) -> Result<Recovered, OpenError> {
        let wrap = |error| self.io(error);
        let segments = self.segments()?;
        self.check_names(&segments)?;
        self.load_marks(&segments).map_err(wrap)?;
        let synced = self.must_have(&segments);
        if let Some(range) = self.missing_front(&segments, synced) {
            return Err(OpenError::Corrupt(range));
        }
        let mut tail = self.examine(&segments, synced).map_err(wrap)?;
        if let Some(error) = tail.iter_mut().find_map(|found| found.unreadable.take()) {
            return Err(wrap(error));
        }
        let shape = self.shape(&segments, &tail, initial_roll)?;
        let active = tail.last().filter(|found| found.walked.last.is_some());
        let names_producer = active.is_some_and(|active| active.walked.names_producer);
        let unread = active.filter(|active| active.trusted);
        let unread =
            unread.map(|active| active.segment.name.base_offset..active.walked.next_offset);
        for found in tail {
            self.apply(found).map_err(wrap)?;
        }
        self.measure_sealed(&shape).map_err(wrap)?;
        let unproved = self.tidy(&shape).map_err(wrap)?;
        Ok(Recovered {
            shape,
            names_producer,
            unread,
            unproved,
        })
    }

    /// The log that these segments and findings amount to, or why a start refuses them. Does no I/O.
    pub(crate) fn shape(
        &self,
        segments: &[Arc<Segment>],
        tail: &[Examined],
        initial_roll: RollSettings,
    ) -> Result<Shape, OpenError> {
        if let Some(range) = tail.iter().find_map(Examined::damage) {
            return Err(OpenError::Corrupt(range));
        }
        let first_base = segments.first().map_or(0, |first| first.name.base_offset);
        let end = tail
            .last()
            .map_or(self.kept.empty_end, |found| found.walked.next_offset);
        let last_batch = tail.last().and_then(|found| found.walked.last);
        let empty = tail.iter().filter(|found| found.walked.last.is_none());
        let segments = &segments[..segments.len() - empty.count()];
        let names: Vec<_> = segments.iter().map(|segment| segment.name).collect();
        let Places { controls, terms } = Places::new(self.kept, &names, end);
        let mut shape = Shape {
            controls,
            terms,
            last_stamp: last_batch.map_or(0, |spot| spot.stamp),
            segments: segments.iter().cloned().collect(),
            ..Shape::new(initial_roll)
        };
        shape.find_roll();
        let last = self.place_end(&mut shape, last_batch.map(|spot| spot.index), end)?;
        let start = self.kept.start_offset.max(first_base);
        shape.pointers = Pointers::recovered(self.kept, last, Offset(start)..Offset(end));
        Ok(shape)
    }
}
