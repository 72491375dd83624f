//! The state log: Raft's persistent state for all Raft groups of a node, in one append-only log kept as two copies.
//!
//! Votes, control entries, purge positions and [`Checkpoint`]s are small, and many Raft groups write them at the same
//! time, so they share one log and its syncs. `a.log` and `b.log` hold the same bytes.
//!
//! * A record is durable when its `done` is called with `Ok`: both copies were written and synced.
//! * Appends that arrive while a sync is running share the next one. One sync at a time.
//! * Checkpoints ([`StateLog::note_synced`], [`StateLog::note_committed`]) are written with the next sync, or by
//!   [`StateLog::flush_lazy`]. Nobody waits for them, and only the latest of each Raft group is kept.
//! * When most of the file is obsolete it is compacted. Both new copies are written under temporary names and synced, then
//!   renamed one after the other. Copies of different generations can only mean a crash between the renames; the newer one is
//!   complete.
//! * The log can't tell a Raft group's replicas apart. Their records come through their owners, which refuse late ones.
//! * A failed write or sync is final: every pending and later append gets the error.
//! * A full disk is not a failure. The write waits at the [`crate::disk::SpaceGate`] and is retried when there may be space;
//!   its records are durable once both copies have them. A compaction that finds the disk full is put off until the log has
//!   doubled again.
//!
//! `scan` explains how corruption is told from a torn tail. The state log must not know segments or openraft.

pub(crate) mod frames;
pub(crate) mod history;
pub(crate) mod open;
mod peers;
pub mod record;
pub(crate) mod scan;
mod state;
mod terms;
pub(crate) mod types;
pub(crate) mod wal;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

pub use open::{Presence, StateLogError};
pub use peers::PeerStart;
pub use record::Record;
pub use state::{NodeState, drop_controls};
pub use terms::bump_terms;
pub use types::{
    Checkpoint, CleanStop, Control, ControlKind, GroupState, LogPos, PendingTruncation,
    RollSettings, VoteRecord,
};

use crate::disk::{DiskFile, Io, is_no_space};
use crate::planted::Bug;
use crate::seams::Entropy;

/// A completion callback. It is called once: with `Ok` when the write is durable, or with the error.
pub type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A log below this size is not worth compacting.
const MIN_COMPACTION_BYTES: u64 = 1 << 20;

/// Disk space reserved after the end of each copy. A trim or a topic's deletion must be recorded here before it can free any
/// space.
const RESERVED_BYTES: u64 = 256 << 10;

/// The durable Raft state of all Raft groups on a node: votes, control entries and checkpoints, in a log kept as two copies.
pub struct StateLog {
    io: Io,
    dir: PathBuf,
    inner: Mutex<Inner>,
    /// The state from all durable records. Only the flush job changes it.
    state: Mutex<NodeState>,
    /// The clean shutdown records of the previous run, by Raft group. Each is removed when it is read.
    clean_shutdowns: Mutex<BTreeMap<u64, CleanStop>>,
    pub(crate) wal: Arc<wal::Wal>,
    /// Set by [`StateLog::append_to_manifests`].
    manifest_changes: std::sync::OnceLock<()>,
}

struct Inner {
    queue: Vec<(Vec<Record>, Done)>,
    /// Each Raft group's latest checkpoint, whether durable or not.
    checkpoints: BTreeMap<u64, Checkpoint>,
    /// Raft groups whose checkpoint has changed since the last flush.
    dirty_checkpoints: BTreeSet<u64>,
    /// Only for [`Bug::ReturnedReplicaRecordsNothing`].
    dropped_groups: BTreeSet<u64>,
    peers: peers::PeerStarts,
    /// The next flush must write `peers`.
    peers_changed: bool,
    /// The durable marks. Only the flush job changes them.
    file_marks: history::FileMarks,
    /// The marks that the next flush must write.
    queued_file_marks: history::FileMarks,
    flush_requested: bool,
    /// Forces a compaction after the next flush, to recreate a copy that was removed or replaced.
    force_compaction: bool,
    flush_job_running: bool,
    failure_reason: Option<Arc<str>>,
    files: LogCopies,
}

#[derive(Clone)]
struct LogCopies {
    copies: [Arc<dyn DiskFile>; 2],
    generation: u64,
    len: u64,
    compacted_len: u64,
    /// Disk space is reserved up to this byte of each copy.
    reserved_to: u64,
}

/// A group commit: the records that are written to both copies with one sync each.
struct GroupCommit {
    bytes: Bytes,
    pos: u64,
    file_marks: history::FileMarks,
    records: Vec<Record>,
    callbacks: Vec<Done>,
}

/// Joins the two parallel writes of a group commit. The one that finishes last completes it.
struct Completion {
    writes_remaining: AtomicUsize,
    error: Mutex<Option<io::Error>>,
    group_commit: Mutex<Option<GroupCommit>>,
}

enum CopyOutcome {
    OtherCopyPending,
    BothCopiesDone,
    /// The disk is full. The write will be retried when there may be space.
    WaitingForSpace,
}

/// The key under which the state log waits for disk space. Journals use their Raft group ids.
const SPACE_WAITER_KEY: u64 = u64::MAX;

fn failed_error(reason: &str) -> io::Error {
    io::Error::other(format!("the state log has failed: {reason}"))
}

impl Inner {
    fn discard_dropped_checkpoints(&mut self, records: &[Record]) {
        for record in records {
            if let Record::Dropped { group } = record {
                self.checkpoints.remove(group);
                self.dirty_checkpoints.remove(group);
                if Bug::ReturnedReplicaRecordsNothing.is_planted() {
                    self.dropped_groups.insert(*group);
                }
            }
        }
    }
}

impl StateLog {
    /// Appends records; they are written in the order of calls. `done` is called when they are durable.
    pub fn append(self: &Arc<Self>, records: Vec<Record>, done: Done) {
        let refused = {
            let mut inner = self.inner.lock();
            match inner.failure_reason.clone() {
                Some(reason) => Some((reason, done)),
                None => {
                    inner.discard_dropped_checkpoints(&records);
                    inner.queue.push((records, done));
                    None
                }
            }
        };
        match refused {
            Some((reason, done)) => done(Err(failed_error(&reason))),
            None => self.start_flush_job(),
        }
    }

    /// As [`StateLog::append`], but waits until the records are durable.
    pub async fn append_synced(self: &Arc<Self>, records: Vec<Record>) -> io::Result<()> {
        let (tell, told) = tokio::sync::oneshot::channel();
        self.append(records, Box::new(move |result| drop(tell.send(result))));
        told.await.unwrap_or_else(|_| Err(failed_error("stopped")))
    }

    /// As [`StateLog::append`], but blocks until the records are durable.
    pub fn append_blocking(self: &Arc<Self>, records: Vec<Record>) -> io::Result<()> {
        let (tell, told) = std::sync::mpsc::channel();
        self.append(records, Box::new(move |result| drop(tell.send(result))));
        self.io.offload.before_blocking();
        told.recv().unwrap_or_else(|_| Err(failed_error("stopped")))
    }

    /// Records a Raft group's synced offset, and the hash of the last synced batch's header if known. They become durable with
    /// the next sync.
    pub fn note_synced(&self, group: u64, synced_offset: u64, last_header: Option<u64>) {
        self.update_checkpoint(group, |marks| {
            (marks.synced_offset, marks.last_header) = (synced_offset, last_header);
        });
    }

    /// Records a Raft group's commit position. It becomes durable with the next sync.
    pub fn note_committed(&self, group: u64, committed: LogPos) {
        self.update_checkpoint(group, |marks| marks.committed = Some(committed));
    }

    fn update_checkpoint(&self, group: u64, change: impl Fn(&mut Checkpoint)) {
        let mut inner = self.inner.lock();
        if inner.dropped_groups.contains(&group) {
            return;
        }
        change(inner.checkpoints.entry(group).or_default());
        inner.dirty_checkpoints.insert(group);
    }

    /// Starts a flush if any checkpoint is not durable yet. The node calls this every 100 ms.
    pub fn flush_lazy(self: &Arc<Self>) {
        {
            let mut inner = self.inner.lock();
            if inner.dirty_checkpoints.is_empty() || inner.failure_reason.is_some() {
                return;
            }
            inner.flush_requested = true;
        }
        self.start_flush_job();
    }

    /// Checks whether a copy was removed, moved or replaced, and if so schedules a rewrite of both. Blocks briefly.
    pub fn keep_names(self: &Arc<Self>) {
        let files = self.inner.lock().files.clone();
        let disk = self.io.disk.as_ref();
        let named = |(name, file): (&&str, &Arc<dyn DiskFile>)| {
            let there = disk.file_id(&self.dir.join(name));
            // If the check itself fails, assume that the file is in place.
            there.map_or(true, |there| file.id().map_or(true, |id| there == Some(id)))
        };
        if open::COPY_FILE_NAMES.iter().zip(&files.copies).all(named) {
            return;
        }
        {
            let mut inner = self.inner.lock();
            // If a compaction finished meanwhile, the check compared the old files.
            if inner.files.generation != files.generation || inner.failure_reason.is_some() {
                return;
            }
            (inner.force_compaction, inner.flush_requested) = (true, true);
        }
        tracing::error!(
            dir = %self.dir.display(),
            "a copy of the state log was removed, moved or replaced: rewriting both; leave the files of a running node alone"
        );
        self.start_flush_job();
    }

    /// A Raft group's durable state. Checkpoints that are not flushed yet are not included.
    pub fn group(&self, group: u64) -> Option<GroupState> {
        self.state.lock().groups.get(&group).cloned()
    }

    /// The ids of all Raft groups that have state here.
    pub fn groups(&self) -> Vec<u64> {
        self.state.lock().groups.keys().copied().collect()
    }

    /// The id of this node's replica of the Raft group, if it was recorded.
    pub fn replica_marker(&self, group: u64) -> Option<u64> {
        self.state
            .lock()
            .groups
            .get(&group)
            .and_then(|state| state.replica)
    }

    /// Durably records the id of this node's replica of the Raft group.
    pub async fn set_replica_marker(self: &Arc<Self>, group: u64, replica: u64) -> io::Result<()> {
        self.append_synced(vec![Record::Replica { group, replica }])
            .await
    }

    /// Where the Raft group's log ended, if the previous run closed it cleanly. Later calls return `None`.
    pub fn take_clean_stop(&self, group: u64) -> Option<CleanStop> {
        self.clean_shutdowns.lock().remove(&group)
    }

    /// Lets the journals share syncs through a write-ahead log of this size, which is created when it is first needed. Binaries
    /// before logical version 3 don't replay it. The first call counts; less than 16 KiB leaves it off.
    pub fn share_syncs(&self, wal_bytes: u64, entropy: Arc<dyn Entropy>) {
        self.wal.enable(wal_bytes, false, entropy);
    }

    /// As [`Self::share_syncs`], with a log that grows to at most 16 times this size if many Raft groups write.
    pub fn share_syncs_growing(&self, wal_bytes: u64, entropy: Arc<dyn Entropy>) {
        self.wal.enable(wal_bytes, true, entropy);
    }

    /// Lets the write-ahead log compress its frames and add trailers, once a record says so that binaries before logical version 8
    /// refuse. Their offline repair ignores the directory's version, and would end its replay at the first such frame and delete the
    /// rest. The record also says that both files exist.
    pub fn compress_shared_syncs(self: &Arc<Self>) {
        if self.has_wal_of_version_8() {
            return self.wal.enable_version_8();
        }
        let log = Arc::clone(self);
        self.io.offload.run(Box::new(move || {
            if let Err(error) = log.wal.create_files() {
                return tracing::warn!(%error, "the write-ahead log keeps its old format until the next start");
            }
            {
let mut inner = log.inner.lock();
inner.queued_file_marks.has_wal_of_version_8 = !inner.file_marks.has_wal_of_version_8;
}
            let wal = Arc::clone(&log.wal);
            let enable = move |recorded: io::Result<()>| {
                if recorded.is_ok() {
                    wal.enable_version_8();
                }
            };
            log.append(Vec::new(), Box::new(enable));
        }));
    }

    /// The size of one copy.
    pub fn len_bytes(&self) -> u64 {
        self.inner.lock().files.len
    }

    fn start_flush_job(self: &Arc<Self>) {
        {
            let mut inner = self.inner.lock();
            if inner.flush_job_running {
                return;
            }
            inner.flush_job_running = true;
        }
        let log = Arc::clone(self);
        self.io.offload.run(Box::new(move || log.run_flush_job()));
    }

    /// Flushes until nothing is queued. Exactly one such job exists while `flush_job_running` is set.
    fn run_flush_job(self: Arc<Self>) {
        while let Some((flight, files)) = self.next_group_commit() {
            let landing = Arc::new(Completion {
                writes_remaining: AtomicUsize::new(2),
                error: Mutex::new(None),
                group_commit: Mutex::new(Some(flight)),
            });
            let (log, second) = (Arc::clone(&self), Arc::clone(&landing));
            let file = Arc::clone(&files.copies[1]);
            self.io.offload.run(Box::new(move || {
                if let CopyOutcome::BothCopiesDone = log.write_copy(&second, &file) {
                    log.run_flush_job();
                }
            }));
            match self.write_copy(&landing, &files.copies[0]) {
                CopyOutcome::BothCopiesDone => {}
                CopyOutcome::OtherCopyPending | CopyOutcome::WaitingForSpace => return,
            }
        }
    }

    /// Retries a copy's write after the disk was full.
    fn retry_copy(self: Arc<Self>, landing: Arc<Completion>, file: Arc<dyn DiskFile>) {
        let offload = Arc::clone(&self.io.offload);
        offload.run(Box::new(move || {
            if let CopyOutcome::BothCopiesDone = self.write_copy(&landing, &file) {
                self.run_flush_job();
            }
        }));
    }

    /// Reserves [`RESERVED_BYTES`] of disk space after the end of both copies, if at most half of that is left.
    fn reserve_space(&self) {
        let files = self.inner.lock().files.clone();
        if files.len + RESERVED_BYTES / 2 < files.reserved_to {
            return;
        }
        let mut kept = files
            .copies
            .iter()
            .map(|copy| copy.keep_room(files.len, RESERVED_BYTES));
        // A failure is ignored here: a later write reports the full disk.
        if kept.all(|kept| kept.is_ok()) {
            let mut inner = self.inner.lock();
            if inner.files.generation == files.generation {
                inner.files.reserved_to = files.len + RESERVED_BYTES;
            }
        }
    }

    /// Encodes everything that is queued as the next group commit. If nothing is, clears `flush_job_running` and returns `None`.
    fn next_group_commit(&self) -> Option<(GroupCommit, LogCopies)> {
        let mut inner = self.inner.lock();
        if inner.queue.is_empty() && !inner.flush_requested {
            inner.flush_job_running = false;
            return None;
        }
        inner.flush_requested = false;
        let unflushed = std::mem::take(&mut inner.dirty_checkpoints);
        let lazy: Vec<_> = unflushed
            .into_iter()
            .filter_map(|g| inner.checkpoints.get(&g).map(|marks| (g, *marks)))
            .collect();
        let queued = std::mem::take(&mut inner.queue);
        let files = inner.files.clone();
        let peers = std::mem::take(&mut inner.peers_changed).then(|| inner.peers.clone());
        let file_marks = std::mem::take(&mut inner.queued_file_marks);
        drop(inner);
        let marks = |(group, marks)| Record::Checkpoint { group, marks };
        let mut records: Vec<_> = lazy.into_iter().map(marks).collect();
        let mut dones = Vec::with_capacity(queued.len());
        for (more, done) in queued {
            records.extend(more);
            dones.push(done);
        }
        let mut bytes = BytesMut::new();
        record::encode_flush(files.len, peers.as_ref(), &mut bytes);
        record::encode_file_marks(&file_marks, &mut bytes);
        records
            .iter()
            .for_each(|record| record::encode_into(record, &mut bytes));
        Some((
            GroupCommit {
                bytes: bytes.freeze(),
                pos: files.len,
                file_marks,
                records,
                callbacks: dones,
            },
            files,
        ))
    }

    /// Writes and syncs one copy. If the other copy is done too, completes the group commit.
    fn write_copy(
        self: &Arc<Self>,
        landing: &Arc<Completion>,
        file: &Arc<dyn DiskFile>,
    ) -> CopyOutcome {
        let flown = landing
            .group_commit
            .lock()
            .as_ref()
            .map(|flight| (flight.bytes.clone(), flight.pos));
        if let Some((bytes, pos)) = flown {
            let write = || file.write_all_at(&[&bytes], pos);
            let written = self.io.space.with_reserve(self.io.disk.as_ref(), write);
            match written {
                Err(error) if self.io.space.may_pass(&error) && !self.io.space.is_closed() => {
                    tracing::debug!(%error, "the state log is waiting for disk space");
                    let (log, landing) = (Arc::clone(self), Arc::clone(landing));
                    let file = Arc::clone(file);
                    let again = move || log.retry_copy(landing, file);
                    self.io.space.wait(SPACE_WAITER_KEY, again);
                    return CopyOutcome::WaitingForSpace;
                }
                written => {
                    if let Err(error) = written.and_then(|()| file.sync_data()) {
                        landing.error.lock().get_or_insert(error);
                    }
                }
            }
        }
        if landing.writes_remaining.fetch_sub(1, Ordering::AcqRel) > 1 {
            return CopyOutcome::OtherCopyPending;
        }
        let flight = landing.group_commit.lock().take();
        let error = landing.error.lock().take();
        match (flight, error) {
            // Another log's sync failed meanwhile. The node is stopping, and must acknowledge no more votes.
            (Some(flight), None) if self.io.has_failed() => {
                self.fail_pending_appends("the disk has failed", flight.callbacks);
            }
            (Some(flight), None) => self.complete_commit(flight),
            (Some(flight), Some(error)) => self.fail_after_write_error(&error, flight.callbacks),
            (None, _) => {}
        }
        CopyOutcome::BothCopiesDone
    }

    fn complete_commit(&self, flight: GroupCommit) {
        let len = {
            let mut state = self.state.lock();
            flight.records.iter().for_each(|record| state.apply(record));
            flight.pos + flight.bytes.len() as u64
        };
        let (compacted_len, wanted) = {
            let mut inner = self.inner.lock();
            inner.files.len = len;
            inner.file_marks.add(&flight.file_marks);
            for record in &flight.records {
                inner.file_marks.forget_if_dropped(record);
                if let Record::Dropped { group } = record {
                    self.clean_shutdowns.lock().remove(group);
                }
            }
            (
                inner.files.compacted_len,
                std::mem::take(&mut inner.force_compaction),
            )
        };
        flight.callbacks.into_iter().for_each(|done| done(Ok(())));
        let worth_it = wanted || len > MIN_COMPACTION_BYTES.max(compacted_len.saturating_mul(2));
        if worth_it && let Err(error) = self.compact() {
            if is_no_space(&error) {
                tracing::warn!(%error, "no disk space to compact the state log");
                self.inner.lock().files.compacted_len = len;
                return;
            }
            self.fail_fatally(&format!("compacting the state log: {error}"), Vec::new());
            return;
        }
        self.reserve_space();
    }

    fn compact(&self) -> io::Result<()> {
        let state = self.state.lock().clone();
        let generation = self.inner.lock().files.generation + 1;
        self.io.disk.create_dir_all(&self.dir)?;
        let (disk, peers) = (self.io.disk.as_ref(), self.inner.lock().peers.clone());
        let marks = self.inner.lock().file_marks.clone();
        let files = open::write_copies(disk, &self.dir, generation, &state, &peers, &marks)?;
        self.inner.lock().files = files;
        Ok(())
    }

    /// Fails the state log after a write error. Only a full disk, which is no longer waited for at shutdown, is not fatal to
    /// the process.
    fn fail_after_write_error(&self, error: &io::Error, dones: Vec<Done>) {
        let reason = format!("state log: {error}");
        if self.io.space.may_pass(error) {
            self.fail_pending_appends(&reason, dones);
        } else {
            self.fail_fatally(&reason, dones);
        }
    }

    fn fail_fatally(&self, reason: &str, dones: Vec<Done>) {
        self.inner
            .lock()
            .failure_reason
            .get_or_insert_with(|| reason.into());
        self.io.fatal(None, reason);
        self.fail_pending_appends(reason, dones);
    }

    /// Marks the state log as failed, and passes the error to `dones` and to every queued append.
    fn fail_pending_appends(&self, reason: &str, dones: Vec<Done>) {
        let queued = {
            let mut inner = self.inner.lock();
            inner.failure_reason.get_or_insert_with(|| reason.into());
            inner.flush_requested = false;
            std::mem::take(&mut inner.queue)
        };
        for done in dones
            .into_iter()
            .chain(queued.into_iter().map(|(_, done)| done))
        {
            done(Err(failed_error(reason)));
        }
    }
}

impl fmt::Debug for StateLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateLog")
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}
