//! The owner of one replica, from one attempt to open it until it closes.
//!
//! A Raft group's id, its directory and its records in the state log all come back: the replica is reopened after a repair, or
//! the partition leaves the node and returns. So nothing works for a replica by those alone. Its tasks, disk jobs, changes of
//! files and state records go through its owner, and the next owner begins only once this one has closed.
//!
//! # How does a replica close?
//!
//! 1. [`ReplicaOwner::stop`] cancels the tasks, refuses new tasks and jobs, and waits for the jobs in flight. The journal's writer
//!    still takes work, such as a last truncation.
//! 2. [`ReplicaOwner::close`] refuses that too, waits for the rest, and releases the open files and cached entries.
//!
//! Work that was admitted runs to its end, so closing never leaves a half-done change. Afterwards every change is refused.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::disk::gate::{Admission, Closed, Gate, Work};
use crate::disk::{Disk, Io, offloaded, offloaded_on, parent, remove_if_there};
use crate::statelog::wal::Wal;
use crate::statelog::{CleanStop, Done, GroupState, LogPos, Record, StateLog};

/// The only subdirectory of a replica's directory.
pub(crate) const HISTORY_DIR: &str = "history";

pub(crate) struct ReplicaOwner {
    group: u64,
    replica: u64,
    gate: Arc<Gate>,
    io: Io,
    state_log: Arc<StateLog>,
    /// On a full disk, writes fail instead of waiting for space.
    fails_on_full_disk: AtomicBool,
    release: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    is_only_replica: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
}

impl ReplicaOwner {
    /// The caller must have closed the Raft group's previous owner on this node.
    pub fn new(io: &Io, state_log: Arc<StateLog>, group: u64, replica: u64) -> Arc<Self> {
        let gate = Arc::default();
        Arc::new(Self {
            group,
            replica,
            io: io.gated(&gate),
            gate,
            state_log,
            fails_on_full_disk: AtomicBool::new(false),
            release: Mutex::default(),
            is_only_replica: OnceLock::new(),
        })
    }

    /// An owner for whichever replica is stored. Its id is 0 if the state log has none.
    pub fn of_stored(io: &Io, state_log: Arc<StateLog>, group: u64) -> Arc<Self> {
        let replica = state_log.replica_marker(group).unwrap_or(0);
        Self::new(io, state_log, group, replica)
    }

    /// A new owner for the same replica. This one must have closed.
    pub fn successor(&self) -> Arc<Self> {
        Self::new(
            &self.io,
            Arc::clone(&self.state_log),
            self.group,
            self.replica,
        )
    }

    pub fn replica_id(&self) -> u64 {
        self.replica
    }

    pub fn group(&self) -> u64 {
        self.group
    }

    /// Sets what answers [`ReplicaOwner::is_only_replica`].
    pub fn ask_if_only_replica(&self, ask: impl Fn() -> bool + Send + Sync + 'static) {
        self.is_only_replica.get_or_init(|| Box::new(ask));
    }

    /// Whether the Raft group is known to have no other replica.
    pub fn is_only_replica(&self) -> bool {
        self.is_only_replica.get().is_some_and(|ask| ask())
    }

    /// The replica's disk and blocking pool.
    pub fn io(&self) -> &Io {
        &self.io
    }

    pub fn admit(&self, work: Work) -> Result<Admission, Closed> {
        self.gate.admit(work)
    }

    /// Spawns a task that ends with the replica.
    pub fn spawn(&self, task: impl Future<Output: Send> + Send + 'static) {
        self.gate.spawn(task);
    }

    /// Runs `work`, unless the replica stops first. It must not wait for that stop. The tasks that openraft spawns meanwhile end
    /// with the replica.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Closed> {
        self.gate.run(work).await
    }

    /// Fails while a close waits for the work in flight. A long job asks this between its steps.
    pub fn check_wanted(&self) -> Result<(), Closed> {
        match self.gate.is_draining() {
            true => Err(Closed),
            false => Ok(()),
        }
    }

    /// Stops waiting for disk space: a write that is waiting fails now, and so do later ones that find the disk full.
    pub fn stop_waiting(&self) {
        self.fails_on_full_disk.store(true, SeqCst);
        self.io.space.retry_one(self.group);
    }

    pub fn fails_on_full_disk(&self) -> bool {
        self.fails_on_full_disk.load(SeqCst)
    }

    /// Runs an idempotent write in a job, and repeats it while the disk is full.
    pub async fn write_patiently(
        &self,
        write: impl Fn() -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let ends = || self.fails_on_full_disk();
        self.io.patiently(self.group, write, ends).await
    }

    /// Sets what frees the replica's open files and cached entries once it has closed. It may block.
    pub fn release_with(&self, release: impl FnOnce() + Send + 'static) {
        *self.release.lock() = Some(Box::new(release));
    }

    /// For a replica that is dropped without a close.
    pub fn cancel_tasks(&self) {
        self.gate.cancel_tasks();
    }

    /// The first step of closing.
    pub async fn stop(&self) {
        self.gate.stop();
        self.stop_waiting();
        self.gate.drained().await;
    }

    /// Runs a job even after [`ReplicaOwner::stop`], for whoever has stopped the replica.
    pub async fn run_last_job<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let admission = self.admit(Work::Log)?;
        let job = move || {
            let _admission = admission;
            job()
        };
        offloaded_on(self.io.node_offload(), job).await?
    }

    /// Refuses all new work at once.
    pub fn begin_close(&self) {
        self.gate.close();
    }

    /// Refuses all new work, and returns when nothing of the replica is left running. Repeating or cancelling this is safe.
    pub async fn close(&self) {
        self.begin_close();
        self.stop().await;
        let release = self.release.lock().take();
        if let Some(release) = release {
            // The job fails only if the runtime is shutting down.
            let _ = offloaded_on(self.io.node_offload(), release).await;
        }
    }

    /// Takes the replica out of the state log, and then has its directory moved away.
    pub async fn set_aside(
        self: &Arc<Self>,
        move_files: impl FnOnce(&Io) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        self.drop_state().await?;
        let owner = Arc::clone(self);
        offloaded(&self.io, move || move_files(&owner.io)).await?
    }

    /// Deletes the replica: first its state, so that a partly deleted one never votes, then its directory. After a crash between
    /// the two, the next start quarantines the directory.
    pub async fn delete(self: &Arc<Self>, dir: PathBuf) -> io::Result<()> {
        self.drop_state().await?;
        let (group, owner) = (self.group, Arc::clone(self));
        let remove = move || {
            let disk = owner.io.disk.as_ref();
            if !disk.exists(&dir)? {
                return Ok(());
            }
            remove_files(disk, &dir.join(HISTORY_DIR))?;
            remove_files(disk, &dir)?;
            disk.remove_dir_all(&dir)?;
            owner.wal().erase_group(group);
            disk.sync_dir(parent(&dir)?)
        };
        offloaded(&self.io, remove).await?
    }

    /// Takes the replica out of the write-ahead log, and then out of the state log. A full disk can refuse the first, and only a
    /// replica that still has its state is tried again.
    async fn drop_state(self: &Arc<Self>) -> io::Result<()> {
        let (group, owner) = (self.group, Arc::clone(self));
        if self.wal().has_writes_of(group) {
            offloaded(&self.io, move || owner.wal().checkpoint_group(group)).await??;
        }
        self.record_synced(vec![Record::Dropped { group }]).await
    }
}

/// Removes a directory's files one at a time. One call for all of a large replica would pass for a stuck disk.
fn remove_files(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.exists(dir)? {
        for path in disk.list(dir)?.iter().map(|name| dir.join(name)) {
            if disk.is_file(&path)? {
                remove_if_there(disk, &path)?;
            }
        }
    }
    Ok(())
}

/// The replica's part of the state log.
impl ReplicaOwner {
    /// The durable state; `None` if the Raft group has none here.
    pub fn state(&self) -> Option<GroupState> {
        self.state_log.group(self.group)
    }

    pub fn take_clean_stop(&self) -> Option<CleanStop> {
        self.state_log.take_clean_stop(self.group)
    }

    pub fn has_history(&self) -> bool {
        self.state_log.has_history(self.group)
    }

    pub fn appends_to_manifests(&self) -> bool {
        self.state_log.appends_to_manifests()
    }

    pub fn wal(&self) -> &Arc<Wal> {
        &self.state_log.wal
    }

    /// Appends records, and calls `done` when they are durable or refused.
    pub fn record(&self, records: Vec<Record>, done: Done) {
        let admission = match self.admit(Work::Step) {
            Ok(admission) => admission,
            Err(closed) => return done(Err(closed.into())),
        };
        let done = move |result| {
            done(result);
            drop(admission);
        };
        self.state_log.append(records, Box::new(done));
    }

    pub async fn record_synced(&self, records: Vec<Record>) -> io::Result<()> {
        let (tell, told) = tokio::sync::oneshot::channel();
        self.record(records, Box::new(move |result| drop(tell.send(result))));
        told.await.map_err(|_| Closed)?
    }

    pub fn record_blocking(&self, records: Vec<Record>) -> io::Result<()> {
        let _admission = self.admit(Work::Step)?;
        self.state_log.append_blocking(records)
    }

    /// See [`StateLog::note_synced`].
    pub fn note_synced(&self, synced_offset: u64, last_header: Option<u64>) {
        if let Ok(_admission) = self.admit(Work::Step) {
            self.state_log
                .note_synced(self.group, synced_offset, last_header);
        }
    }

    /// See [`StateLog::note_committed`].
    pub fn note_committed(&self, committed: LogPos) {
        if let Ok(_admission) = self.admit(Work::Step) {
            self.state_log.note_committed(self.group, committed);
        }
    }

    /// Marks the Raft group as having history, and waits until that is durable.
    pub async fn mark_history(&self) -> io::Result<()> {
        let _admission = self.admit(Work::Step)?;
        match self.state_log.queue_history_mark(self.group) {
            true => self.record_synced(Vec::new()).await,
            false => Ok(()),
        }
    }

    /// As [`ReplicaOwner::mark_history`], but blocks.
    pub fn mark_history_blocking(&self) -> io::Result<()> {
        let _admission = self.admit(Work::Step)?;
        match self.state_log.queue_history_mark(self.group) {
            true => self.record_blocking(Vec::new()),
            false => Ok(()),
        }
    }
}
