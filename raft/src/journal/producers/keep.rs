//! Saves the producer table to the file `producers`, and restores it when the journal opens.
//!
//! The file covers a committed prefix of the log; later entries are replayed. To keep that short it is written when a sealed
//! segment is committed, every [`SAVE_EVERY_BYTES`], and at close. If it is lost and the state log says that idempotent
//! producers wrote here, the table is rebuilt from a snapshot or the whole log.
//!
//! The file may be ahead of the log. Committed entries are the same on every replica, and a replica can't lead until it has
//! caught up, so entries that the table already covers are skipped when they arrive.

use std::io;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::record::{TableError, decode, encode};
use super::table::Committed;
use super::{Judgement, ProducerTable};
use crate::disk::{is_no_space, read_if_there, remove_if_there, replace_file};
use crate::journal::config::OpenError;
use crate::journal::writer::Work;
use crate::journal::{Cut, Inner, Journal, LogPos, StoredEntry};
use crate::statelog::Record;
use imprint_proto::batch::AdmittedBatch;

/// The file's name in a group's directory.
pub(crate) const FILE_NAME: &str = "producers";

/// A start after a crash reads at most about so much twice, and one file is written for so much data.
const SAVE_EVERY_BYTES: u64 = 64 << 20;

/// What is read at a time when the table is found again.
const READ_BYTES: u64 = 4 << 20;

/// What is known of the table's file.
#[derive(Debug, Default)]
pub(in crate::journal) struct Keeping {
    /// The state log knows that producers wrote here.
    noted: bool,
    /// The file covers the log up to here.
    saved: Option<LogPos>,
    /// To be written once this entry is committed.
    save_at: Option<u64>,
    /// Appended since the last time.
    grown_bytes: u64,
    /// The log has a hole where the table has to be read from.
    lacks: bool,
}

impl Keeping {
    /// The record that has to be durable before the table's file counts, or before a segment with a producer's batch is
    /// closed: `None` if it is, or if no producer wrote.
    pub fn note(&mut self, table: &ProducerTable, group: u64) -> Option<Record> {
        if self.noted || table.is_empty() {
            return None;
        }
        self.noted = true;
        Some(Record::Producers { group })
    }

    /// See [`Journal::lacks_producers`].
    pub fn lacks(&self) -> bool {
        self.lacks
    }

    /// So many bytes were appended; says whether it is time to save the table.
    pub fn grew(&mut self, bytes: u64) -> bool {
        self.grown_bytes += bytes;
        self.grown_bytes >= SAVE_EVERY_BYTES
    }

    /// The table is to be saved when this entry is committed.
    pub fn save_at(&mut self, index: u64) {
        self.grown_bytes = 0;
        self.save_at = Some(index).filter(|_| self.noted);
    }
}

impl Inner {
    /// Entries up to there are committed; says whether the table is to be saved.
    pub(in crate::journal) fn commit_producers(&mut self, upto: LogPos) -> bool {
        // A position that this log has not reached yet says nothing of the entries that are here.
        if self.shape.term_at(upto.index) != Some(upto.term) {
            return false;
        }
        self.producers.commit(upto);
        let due = self.keeping.save_at.is_some_and(|at| at <= upto.index);
        if due {
            self.keeping.save_at = None;
        }
        due && !self.closed
    }
}

/// Tables that others have kept of the same log, such as snapshots: asked for only if the own file is of no use.
pub type SpareTables<'a> = &'a dyn Fn() -> Vec<Bytes>;

impl Journal {
    /// What is certain of a batch before it is appended: that it was stored, or that it never will be. Says nothing of new
    /// ones, nor of those before which something is missing yet.
    pub fn judge_early(&self, batch: &AdmittedBatch) -> Option<Judgement> {
        let stamp = batch.producer().filter(|_| batch.marker().is_none())?;
        self.inner.lock().producers.judge_by_committed(stamp, batch)
    }

    /// How many producers are known here.
    pub fn producers(&self) -> usize {
        self.inner.lock().producers.len()
    }

    /// How many producers were evicted before they expired, since the journal was opened.
    pub fn producers_evicted(&self) -> u64 {
        self.inner.lock().producers.evicted
    }

    /// The content of the void entry that sets the producer table's limit, if one is due.
    pub(crate) fn producer_limit_entry(&self, wanted: NonZeroU32) -> Option<Bytes> {
        self.inner.lock().producers.limit_entry(wanted)
    }

    /// Whether the producer is known at the log's end.
    pub fn knows_producer(&self, producer_id: u64) -> bool {
        self.inner.lock().producers.knows(producer_id)
    }

    /// Whether a batch of a producer can't be judged here, because what came before it lies in a hole of the log. Stays so
    /// until the journal is opened again.
    pub fn lacks_producers(&self) -> bool {
        self.inner.lock().keeping.lacks
    }

    /// The table for a snapshot that covers the log up to `applied`; empty if no producer ever wrote.
    pub fn producer_table(&self, applied: LogPos) -> Bytes {
        let mut inner = self.inner.lock();
        inner.producers.commit(applied);
        match inner.keeping.noted || !inner.producers.is_empty() {
            true => encode(self.group, self.io.cluster(), inner.producers.committed()),
            false => Bytes::new(),
        }
    }

    /// The table of a log that begins after a snapshot. Gives what has to be durable with it.
    pub(in crate::journal) fn adopt_producers(
        &self,
        inner: &mut Inner,
        cut: &Cut,
    ) -> Option<Record> {
        let table = match cut.producers.is_empty() {
            true => Ok(Committed::nobody(cut.upto)),
            false => decode(self.group, self.io.cluster(), cut.producers.clone()),
        };
        // Whoever received the snapshot has read it before.
        let table = table.unwrap_or_else(|_| Committed::nobody(cut.upto));
        inner.producers.adopt(table);
        inner.keeping.lacks = false;
        inner.keeping.note(&inner.producers, self.group)
    }

    /// Has the table written, if there is one.
    pub(in crate::journal) fn save_producers(self: &Arc<Self>) {
        self.enqueue(vec![Work::Disk(Box::new(Self::write_producers))]);
    }

    /// Tells the state log, once, that producers wrote here. The file is written first: a start that finds the record without
    /// it takes the table for lost, and a trimmed log then accepts any first sequence.
    pub(in crate::journal) fn note_producers(&self, inner: &mut Inner) -> Vec<Work> {
        let Some(record) = inner.keeping.note(&inner.producers, self.group) else {
            return Vec::new();
        };
        let save = Work::Disk(Box::new(Self::write_producers));
        vec![save, Work::State(vec![record])]
    }

    /// What closing has to do about the table: nothing if the file has it all.
    pub(in crate::journal) fn producers_at_close(&self, inner: &mut Inner) -> Vec<Work> {
        let mut work = self.note_producers(inner);
        if work.is_empty()
            && inner.keeping.noted
            && inner.keeping.saved < inner.producers.committed().upto()
        {
            work.push(Work::Disk(Box::new(Self::write_producers)));
        }
        work
    }

    fn producers_path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    /// Without room it is left for another time: the file before is as good, but older.
    fn write_producers(&self) -> io::Result<()> {
        let (bytes, upto) = {
            let inner = self.inner.lock();
            let committed = inner.producers.committed();
            (
                encode(self.group, self.io.cluster(), committed),
                committed.upto(),
            )
        };
        if bytes.is_empty() {
            return Ok(());
        }
        let (disk, path) = (self.io.disk.as_ref(), self.producers_path());
        match replace_file(disk, &path, &[&bytes]) {
            Ok(()) => self.inner.lock().keeping.saved = upto,
            Err(error) if is_no_space(&error) => {
                tracing::warn!(group = self.group, %error, "the producer table could not be saved");
                // What was written of it takes room, too.
                remove_if_there(disk, &path.with_extension("new"))?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Finds the table when the journal opens. `named`: the walk over the active segment met a producer. Costs nothing where no
    /// producer ever wrote.
    pub(in crate::journal) fn find_producers(
        &self,
        noted: bool,
        named: bool,
        spare: SpareTables<'_>,
    ) -> Result<(), OpenError> {
        if !noted && !named {
            return Ok(());
        }
        let known = match noted {
            true => self.known_table(spare)?,
            false => None,
        };
        let from = {
            let mut inner = self.inner.lock();
            inner.keeping.noted = noted;
            let shape = &inner.shape;
            // Before it was noted only the active segment can name one.
            let active = shape
                .segments
                .back()
                .map(|segment| segment.name.first_index);
            let begin = shape
                .first_index()
                .max(active.filter(|_| !noted).unwrap_or(0));
            let from = known.as_ref().and_then(Committed::upto);
            let from = from.map_or(begin, |upto| upto.index.saturating_add(1));
            let begins_late = inner.shape.pointers.purged().is_some();
            match known {
                Some(table) => inner.producers.adopt(table),
                None if noted && begins_late => inner.producers.forget_everybody(),
                None => {}
            }
            from
        };
        self.read_producers(from)
    }

    /// The newest saved table that the log goes on from.
    fn known_table(&self, spare: SpareTables<'_>) -> Result<Option<Committed>, OpenError> {
        let path = self.producers_path();
        let disk = self.io.disk.as_ref();
        let own = match read_if_there(disk, &path) {
            Ok(Some(bytes)) => {
                decode(self.group, self.io.cluster(), bytes).map_err(|error| error.to_string())
            }
            Ok(None) => Err("it is missing".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        let own = own.and_then(|table| match self.goes_on_from(&table) {
            true => Ok(table),
            false => Err("the log does not continue from it".to_owned()),
        });
        let reason = match own {
            Ok(table) => {
                self.inner.lock().keeping.saved = table.upto();
                return Ok(Some(table));
            }
            Err(reason) => reason,
        };
        let spare = spare()
            .into_iter()
            .filter_map(|bytes| self.read_spare(bytes));
        let spare = spare.max_by_key(Committed::upto);
        tracing::warn!(
            group = self.group, path = %path.display(), reason, from_snapshot = spare.is_some(),
            "rebuilding the producer table from the log"
        );
        Ok(spare)
    }

    fn read_spare(&self, bytes: Bytes) -> Option<Committed> {
        let table: Result<Committed, TableError> = decode(self.group, self.io.cluster(), bytes);
        table.ok().filter(|table| self.goes_on_from(table))
    }

    /// Whether the log has every entry after a table, and the table is of this log.
    fn goes_on_from(&self, table: &Committed) -> bool {
        let Some(upto) = table.upto() else {
            return false;
        };
        let inner = self.inner.lock();
        let shape = &inner.shape;
        let reaches_back = shape.first_index() <= upto.index.saturating_add(1);
        let ahead = shape
            .pointers
            .last()
            .is_none_or(|last| last.index < upto.index);
        reaches_back && (ahead || shape.term_at(upto.index) == Some(upto.term))
    }

    /// The first index of the segment that the log begins in. Those before it wait for Raft to let them go.
    pub(crate) fn first_index_kept(&self) -> u64 {
        let inner = self.inner.lock();
        let shape = &inner.shape;
        if shape.segments.is_empty() {
            return shape.first_index();
        }
        let first = shape.segment_by_offset(shape.start_offset());
        first.map_or(0, |segment| segment.name.first_index)
    }

    /// Whether an entry was trimmed: nobody may have it any more.
    pub(crate) fn begins_behind(&self, index: u64) -> bool {
        self.first_index_kept() > index
    }

    /// Reads the log from an entry on. What is damaged and trimmed is passed over: its producers are forgotten.
    fn read_producers(&self, from: u64) -> Result<(), OpenError> {
        let mut from = from;
        loop {
            let entries = match self.read(from, u64::MAX, READ_BYTES) {
                Ok(entries) => entries,
                Err(_) if self.is_damaged() && self.begins_behind(from) => {
                    from = self.first_index_kept();
                    self.inner.lock().producers.forget_everybody();
                    continue;
                }
                Err(error) if self.is_damaged() => {
                    tracing::error!(group = self.group, %error, "the producer table can't be rebuilt: the log is damaged");
                    self.inner.lock().keeping.lacks = true;
                    return Ok(());
                }
                Err(source) => {
                    let path = self.dir.to_path_buf();
                    return Err(OpenError::Io { path, source });
                }
            };
            let Some(last) = entries.last().map(StoredEntry::pos) else {
                return Ok(());
            };
            from = last.index.saturating_add(1);
            let mut inner = self.inner.lock();
            for entry in &entries {
                match entry {
                    StoredEntry::Data { pos, batch } => inner.producers.record(pos.index, batch),
                    StoredEntry::Control { pos, kind } => {
                        inner.producers.record_control(pos.index, kind);
                    }
                }
            }
            if let Some(committed) = inner.shape.pointers.committed() {
                inner.commit_producers(committed.min(last));
            }
        }
    }
}
