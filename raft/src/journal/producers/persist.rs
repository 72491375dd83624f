//! Saves the producer table to the file `producers`, and restores it when the journal opens.
//!
//! The file covers a committed prefix of the log; later entries are replayed. To keep that short it is written when a sealed
//! segment is committed, every few MiB, and at close. If it is lost and the state log says that idempotent
//! producers wrote here, the table is rebuilt from a snapshot or the whole log.
//!
//! The file may be ahead of the log. Committed entries are the same on every replica, and a replica can't lead until it has
//! caught up, so entries that the table already covers are skipped when they arrive.
//!
//! Between those saves, each checkpoint overwrites `producers.recent` without a sync. That file only shortens the replay: it counts if the
//! log has its last entry, and only if `producers` or a snapshot's table is usable.

use std::io;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::record::{TableError, decode, encode};
use super::table::CommittedProducers;
use super::{Judgement, ProducerTable};
use crate::disk::{
    Disk, OpenMode, gate, is_no_space, read_if_there, remove_if_there, replace_file,
};
use crate::journal::config::OpenError;
use crate::journal::writer::Work;
use crate::journal::{Journal, JournalState, LogPos, SnapshotPoint, StoredEntry};
use crate::statelog::Record;
use imprint_proto::batch::AdmittedBatch;

/// The file's name in a group's directory.
pub(crate) const FILE_NAME: &str = "producers";
/// The table as of the last checkpoint, in the same format.
pub(crate) const RECENT_FILE: &str = "producers.recent";
/// An empty file beside it: the saved tables may contradict a gap.
pub(crate) const OUTDATED_FILE: &str = "outdated-producers";

/// Blocks.
pub(crate) fn mark_outdated(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    replace_file(disk, &dir.join(OUTDATED_FILE), &[])
}

/// Bytes appended between saves of the table, which is the most that a start after a crash replays: [`APPENDED_BYTES_PER_SAVED_BYTE`] times
/// the table's size, within these limits.
const SAVE_EVERY_BYTES: RangeInclusive<u64> = 4 << 20..=64 << 20;
const APPENDED_BYTES_PER_SAVED_BYTE: u64 = 32;

/// Bytes read at a time when the table is rebuilt from the log.
const REPLAY_CHUNK_BYTES: u64 = 4 << 20;

/// Tracks when the producer table was saved, and when the next save is due.
#[derive(Debug, Default)]
pub(in crate::journal) struct PersistState {
    /// The state log records that idempotent producers wrote to this log.
    producers_recorded_in_state_log: bool,
    /// The last entry that the saved file covers.
    saved_upto: Option<LogPos>,
    /// The indexes of the first and the last entry whose commit makes a save due.
    due_saves: Option<(u64, u64)>,
    /// Bytes appended since a save was last scheduled.
    bytes_since_save: u64,
    /// A save has been started, and has not taken the table yet.
    is_save_queued: bool,
    /// The table's size when it was last loaded, or encoded for a file.
    saved_bytes: u64,
    /// The table is incomplete, because entries that it must be rebuilt from are damaged.
    is_incomplete: bool,
}

impl PersistState {
    /// The state log record that says that idempotent producers wrote here; `None` if none did, or if it was already returned.
    /// Recovery ignores the table's file and sealed segments without it, so it must be durable before a segment is sealed.
    pub fn has_producers_record(&mut self, table: &ProducerTable, group: u64) -> Option<Record> {
        if self.producers_recorded_in_state_log || !table.has_state() {
            return None;
        }
        self.producers_recorded_in_state_log = true;
        Some(Record::Producers { group })
    }

    /// Whether log damage left the producer table incomplete ([`Journal::lacks_producers`]).
    pub fn is_incomplete(&self) -> bool {
        self.is_incomplete
    }

    /// Counts appended bytes. Returns whether a save is due.
    pub fn count_appended(&mut self, bytes: u64) -> bool {
        self.bytes_since_save += bytes;
        let (least, most) = SAVE_EVERY_BYTES.into_inner();
        self.bytes_since_save >= self.bytes_worth_a_save().clamp(least, most)
    }

    /// The appended bytes beside which a save of the table costs little.
    pub fn bytes_worth_a_save(&self) -> u64 {
        self.saved_bytes * APPENDED_BYTES_PER_SAVED_BYTE
    }

    /// Whether checkpoints could save the table more often than its synced saves do.
    fn is_small(&self) -> bool {
        self.bytes_worth_a_save() < *SAVE_EVERY_BYTES.start()
    }

    /// Schedules a save for when the entry at `index` is committed.
    pub fn schedule_save_at(&mut self, index: u64) {
        self.bytes_since_save = 0;
        if self.producers_recorded_in_state_log {
            // The first one stays, or appends that are always ahead of the commits would put off the save for ever.
            let first = self.due_saves.map_or(index, |(first, _)| first.min(index));
            self.due_saves = Some((first, index));
        }
    }
}

impl JournalState {
    /// Commits the producer table up to `upto`. Returns whether a save is due.
    pub(in crate::journal) fn commit_producers(&mut self, upto: LogPos) -> bool {
        // If this log does not have that entry yet, the entries that it does have may still be truncated.
        if self.metadata.term_at(upto.index) != Some(upto.term) {
            return false;
        }
        self.producers.commit(upto);
        let saves = &mut self.producer_persistence.due_saves;
        let Some((_, last)) = saves.take_if(|(first, _)| *first <= upto.index) else {
            return false;
        };
        *saves = (last > upto.index).then_some((last, last));
        !std::mem::replace(&mut self.producer_persistence.is_save_queued, true)
    }
}

/// Returns encoded producer tables of the same log, such as those in snapshots. Called only if the file `producers` is
/// unusable.
pub type SpareTables<'a> = &'a dyn Fn() -> Vec<Bytes>;

impl Journal {
    /// Checks a batch against the committed producer state, before it is proposed. Returns only final results: a duplicate or a
    /// refusal. `None` if only the append can decide, as for a new batch, a marker, or a sequence gap that batches in flight may fill.
    pub fn judge_early(&self, batch: &AdmittedBatch) -> Option<Judgement> {
        let stamp = batch.producer().filter(|_| batch.marker().is_none())?;
        self.inner.lock().producers.judge_by_committed(stamp, batch)
    }

    /// The number of producers in the committed producer table.
    pub fn producers(&self) -> usize {
        self.inner.lock().producers.len()
    }

    /// How many producers were evicted before they expired, since the journal was opened.
    pub fn producers_evicted(&self) -> u64 {
        self.inner.lock().producers.eviction_count
    }

    /// The content of the void entry that sets the producer table's limit, if one is due.
    pub(crate) fn producer_limit_entry(&self, wanted: NonZeroU32) -> Option<Bytes> {
        self.inner.lock().producers.limit_entry(wanted)
    }

    /// Whether the producer table has this producer, counting uncommitted batches.
    pub fn knows_producer(&self, producer_id: u64) -> bool {
        self.inner.lock().producers.knows(producer_id)
    }

    /// Whether the producer table is incomplete because the log is damaged. Idempotent producers' batches are then refused,
    /// until the journal is reopened or installs a snapshot.
    pub fn lacks_producers(&self) -> bool {
        self.inner.lock().producer_persistence.is_incomplete
    }

    /// Has the replica reopened with a table that is rebuilt from the log. Blocks.
    pub(crate) fn outdate_producers(&self) -> io::Result<()> {
        mark_outdated(self.io.disk.as_ref(), &self.dir)?;
        self.inner.lock().producer_persistence.is_incomplete = true;
        Ok(())
    }

    /// The table for a snapshot that covers the log up to `applied`; empty if no producer ever wrote.
    pub fn producer_table(&self, applied: LogPos) -> Bytes {
        let mut inner = self.inner.lock();
        inner.producers.commit(applied);
        match inner.producer_persistence.producers_recorded_in_state_log
            || inner.producers.has_state()
        {
            true => encode(self.group, self.io.cluster(), inner.producers.committed()),
            false => Bytes::new(),
        }
    }

    /// Loads the producer table from a snapshot. Returns the state log record, if any, that must be synced with the
    /// installation.
    pub(in crate::journal) fn load_producers_from_snapshot(
        &self,
        inner: &mut JournalState,
        cut: &SnapshotPoint,
    ) -> Option<Record> {
        let table = match cut.producers.is_empty() {
            true => Ok(CommittedProducers::empty_at(cut.upto)),
            false => decode(self.group, self.io.cluster(), cut.producers.clone()),
        };
        // This can't fail: the table was validated when the snapshot was received.
        let table = table.unwrap_or_else(|_| CommittedProducers::empty_at(cut.upto));
        inner.producers.replace_committed_unless_older(table);
        inner.producer_persistence.is_incomplete = false;
        inner
            .producer_persistence
            .has_producers_record(&inner.producers, self.group)
    }

    /// Saves the table beside the writer, so that no append waits for it.
    pub(in crate::journal) fn queue_producer_save(self: &Arc<Self>) {
        let Ok(admission) = self.owner.admit(gate::Work::Log) else {
            return;
        };
        let journal = Arc::clone(self);
        self.io.run_admitted(admission, move || {
            if let Err(error) = journal.write_producer_table() {
                let reason = error.to_string();
                journal.enqueue(vec![Work::FileOp(Box::new(|_| {
                    Err(io::Error::other(reason))
                }))]);
            }
        });
    }

    /// Returns the work that records in the state log, once, that idempotent producers wrote here. The table's file is written
    /// first: a start that finds the record without the file treats the table as lost, and a trimmed log then accepts any first
    /// sequence.
    pub(in crate::journal) fn plan_record_has_producers(
        &self,
        inner: &mut JournalState,
    ) -> Vec<Work> {
        let Some(record) = inner
            .producer_persistence
            .has_producers_record(&inner.producers, self.group)
        else {
            return Vec::new();
        };
        let save = Work::FileOp(Box::new(Self::write_producer_table));
        vec![save, Work::AppendToStateLog(vec![record])]
    }

    /// The work that saves the producer table at close; empty if the file is up to date.
    pub(in crate::journal) fn plan_save_producers_at_close(
        &self,
        inner: &mut JournalState,
    ) -> Vec<Work> {
        let mut work = self.plan_record_has_producers(inner);
        if work.is_empty()
            && inner.producer_persistence.producers_recorded_in_state_log
            && inner.producer_persistence.saved_upto < inner.producers.committed().last_applied()
        {
            work.push(Work::FileOp(Box::new(Self::write_producer_table)));
        }
        work
    }

    fn producers_path(&self) -> PathBuf {
        self.dir.join(FILE_NAME)
    }

    /// Writes the committed table to its file. On a full disk the save is skipped: the old file stays valid, with more to
    /// replay.
    fn write_producer_table(&self) -> io::Result<()> {
        let _one_save = self.producer_file.lock();
        let (bytes, upto) = {
            let mut inner = self.inner.lock();
            inner.producer_persistence.is_save_queued = false;
            let committed = inner.producers.committed();
            (
                encode(self.group, self.io.cluster(), committed),
                committed.last_applied(),
            )
        };
        if bytes.is_empty() {
            return Ok(());
        }
        let (disk, path) = (self.io.disk.as_ref(), self.producers_path());
        match replace_file(disk, &path, &[&bytes]) {
            Ok(()) => {
                let persistence = &mut self.inner.lock().producer_persistence;
                (persistence.saved_upto, persistence.saved_bytes) = (upto, bytes.len() as u64);
            }
            Err(error) if is_no_space(&error) => {
                tracing::warn!(group = self.group, %error, "the producer table could not be saved");
                // Free the space that the partial file takes.
                remove_if_there(disk, &path.with_extension("new"))?;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The encoded table for a checkpoint, unless that would save nothing or cost too much.
    fn recent_table(&self) -> Option<Bytes> {
        let mut inner = self.inner.lock();
        let (saves, table) = (&inner.producer_persistence, inner.producers.committed());
        let is_used = saves.producers_recorded_in_state_log || inner.producers.has_state();
        let is_new = saves.saved_upto < table.last_applied();
        if !is_used || !is_new || saves.is_incomplete || !saves.is_small() {
            return None;
        }
        let bytes = encode(self.group, self.io.cluster(), table);
        inner.producer_persistence.saved_bytes = bytes.len() as u64;
        inner.producer_persistence.is_small().then_some(bytes)
    }

    /// Overwrites [`RECENT_FILE`] in place, since file systems write a file at once if it was emptied or renamed over another.
    pub(in crate::journal) fn write_recent_producers(&self) -> io::Result<()> {
        let may_write = self.io.saves_recent_producers() && !self.io.space.is_full();
        let Some(bytes) = may_write.then(|| self.recent_table()).flatten() else {
            return Ok(());
        };
        let (disk, path) = (self.io.disk.as_ref(), self.dir.join(RECENT_FILE));
        let file = match disk.open(&path, OpenMode::Write) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                disk.open(&path, OpenMode::CreateNew)?
            }
            opened => opened?,
        };
        file.write_all_at(&[&bytes], 0)?;
        match file.len()? > bytes.len() as u64 {
            true => file.set_len(bytes.len() as u64),
            false => Ok(()),
        }
    }

    /// The table of the last checkpoint, if the log has its last entry. One that is ahead of the log is removed: after a loss of synced
    /// entries, others could take their positions.
    fn load_recent_table(&self) -> io::Result<Option<CommittedProducers>> {
        let (disk, path) = (self.io.disk.as_ref(), self.dir.join(RECENT_FILE));
        let bytes = read_if_there(disk, &path).ok().flatten();
        let Some(table) = bytes.and_then(|bytes| self.decode_fallback_table(bytes)) else {
            return Ok(None);
        };
        let is_in_log = |upto: LogPos| self.term_at(upto.index) == Some(upto.term);
        if table.last_applied().is_some_and(is_in_log) {
            return Ok(Some(table));
        }
        disk.remove_file(&path)?;
        disk.sync_dir(&self.dir).map(|()| None)
    }

    /// Restores the producer table when the journal opens. `noted`: the state log records idempotent producers. `named`:
    /// recovery saw one in the active segment. The table stays empty if neither is set.
    pub(in crate::journal) fn restore_producers(
        &self,
        noted: bool,
        named: bool,
        spare: SpareTables<'_>,
    ) -> Result<(), OpenError> {
        let recent = self.load_recent_table().map_err(|source| OpenError::Io {
            path: self.dir.join(RECENT_FILE),
            source,
        })?;
        if !noted && !named {
            return Ok(());
        }
        let known = match noted {
            true => self.load_saved_table(spare)?,
            false => None,
        };
        let known = match noted && known.is_none() {
            // Removing the saved tables is the way to have them rebuilt.
            true => None,
            false => recent
                .into_iter()
                .chain(known)
                .max_by_key(CommittedProducers::last_applied),
        };
        let from = {
            let mut inner = self.inner.lock();
            inner.producer_persistence.producers_recorded_in_state_log = noted;
            let shape = &inner.metadata;
            // Without the state log's record, only the active segment can have producers' batches.
            let active = shape
                .segments
                .back()
                .map(|segment| segment.name.first_index);
            let begin = shape
                .first_index()
                .max(active.filter(|_| !noted).unwrap_or(0));
            let from = known.as_ref().and_then(CommittedProducers::last_applied);
            let from = from.map_or(begin, |upto| upto.index.saturating_add(1));
            let begins_late = inner.metadata.pointers.purged().is_some();
            match known {
                Some(table) => inner.producers.replace_committed_unless_older(table),
                None if noted && begins_late => inner.producers.assume_all_evicted(),
                None => {}
            }
            from
        };
        self.replay_producers_from(from)
    }

    /// The saved table from which to replay the log: the file `producers` if it is usable, otherwise the newest usable spare.
    fn load_saved_table(
        &self,
        spare: SpareTables<'_>,
    ) -> Result<Option<CommittedProducers>, OpenError> {
        let path = self.producers_path();
        let disk = self.io.disk.as_ref();
        let own = match read_if_there(disk, &path) {
            Ok(Some(bytes)) => {
                self.inner.lock().producer_persistence.saved_bytes = bytes.len() as u64;
                decode(self.group, self.io.cluster(), bytes).map_err(|error| error.to_string())
            }
            Ok(None) => Err("the file is missing".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        let own = own.and_then(|table| match self.log_continues_from(&table) {
            true => Ok(table),
            false => Err("the log does not continue from the saved table".to_owned()),
        });
        let reason = match own {
            Ok(table) => {
                self.inner.lock().producer_persistence.saved_upto = table.last_applied();
                return Ok(Some(table));
            }
            Err(reason) => reason,
        };
        let spare = spare()
            .into_iter()
            .filter_map(|bytes| self.decode_fallback_table(bytes));
        let spare = spare.max_by_key(CommittedProducers::last_applied);
        tracing::warn!(
            group = self.group, path = %path.display(), reason, from_snapshot = spare.is_some(),
            "rebuilding the producer table from the log"
        );
        Ok(spare)
    }

    fn decode_fallback_table(&self, bytes: Bytes) -> Option<CommittedProducers> {
        let table: Result<CommittedProducers, TableError> =
            decode(self.group, self.io.cluster(), bytes);
        table.ok().filter(|table| self.log_continues_from(table))
    }

    /// Whether the table matches this log, and no entry after it has been purged.
    fn log_continues_from(&self, table: &CommittedProducers) -> bool {
        let Some(upto) = table.last_applied() else {
            return false;
        };
        let inner = self.inner.lock();
        let shape = &inner.metadata;
        let reaches_back = shape.first_index() <= upto.index.saturating_add(1);
        let ahead = shape
            .pointers
            .last()
            .is_none_or(|last| last.index < upto.index);
        reaches_back && (ahead || shape.term_at(upto.index) == Some(upto.term))
    }

    /// The first index of the segment that holds the log start offset. Earlier segments are trimmed, and wait for Raft to purge
    /// them.
    pub(crate) fn first_retained_index(&self) -> u64 {
        let inner = self.inner.lock();
        let shape = &inner.metadata;
        if shape.segments.is_empty() {
            return shape.first_index();
        }
        let first = shape.segment_by_offset(shape.start_offset());
        first.map_or(0, |segment| segment.name.first_index)
    }

    /// Whether the entry at `index` is before the first retained segment, so that every replica may have deleted it.
    pub(crate) fn is_trimmed_index(&self, index: u64) -> bool {
        self.first_retained_index() > index
    }

    /// Replays the log into the table, starting at index `from`. Damaged entries that are also trimmed are skipped, and any
    /// producer may then have been forgotten.
    fn replay_producers_from(&self, from: u64) -> Result<(), OpenError> {
        let mut from = from;
        loop {
            let entries = match self.read(from, u64::MAX, REPLAY_CHUNK_BYTES) {
                Ok(entries) => entries,
                Err(_) if self.is_damaged() && self.is_trimmed_index(from) => {
                    from = self.first_retained_index();
                    self.inner.lock().producers.assume_all_evicted();
                    continue;
                }
                Err(error) if self.is_damaged() => {
                    tracing::error!(group = self.group, %error, "the producer table can't be rebuilt: the log is damaged");
                    self.inner.lock().producer_persistence.is_incomplete = true;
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
                    StoredEntry::Data { pos, batch } => {
                        inner.producers.record(pos.index, batch);
                        inner.producer_persistence.count_appended(batch.len());
                        inner.count_for_checkpoint(pos.index, batch.len());
                    }
                    StoredEntry::Control { pos, kind } => {
                        inner.producers.record_control(pos.index, kind);
                    }
                }
            }
            if let Some(committed) = inner.metadata.pointers.committed() {
                inner.commit_producers(committed.min(last));
            }
        }
    }
}
