//! A node's disk, with latency, limited space, jobs that pause between their calls, and crashes between any two changes.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use imprint_raft::disk::sim::Call;
use imprint_raft::disk::{Disk, DiskWatch, Offload, OpenMode, SimDisk, Space};
use imprint_raft::journal::history::is_manifest_file;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::io_errors::IoErrors;
use super::job_thread::JobThread;
use super::{Millis, Rng, Stop, now};
use crate::check::lives::Lives;

pub const DATA_DIR: &str = "/data";
pub const CAPACITY_BYTES: u64 = 1 << 30;

type Job = Box<dyn FnOnce() + Send>;

pub fn group_dir(raft_group: u64) -> PathBuf {
    format!("{DATA_DIR}/groups/{raft_group:020}").into()
}

/// A change for [`SimDisk::rewrite`]. A segment's durable contents lack the byte while only the write-ahead log has synced it.
pub fn flip(at: usize, bit: usize) -> impl Fn(&mut Vec<u8>) {
    move |bytes| {
        if let Some(byte) = bytes.get_mut(at) {
            *byte ^= 1 << bit;
        }
    }
}

/// The Raft group whose directory is, or holds, `path`.
pub fn group_of(path: &Path) -> Option<u64> {
    let below = path.to_str()?.strip_prefix(DATA_DIR)?;
    below.strip_prefix("/groups/")?.get(..20)?.parse().ok()
}

pub fn state_dir() -> PathBuf {
    Path::new(DATA_DIR).join("state")
}

/// Every disk job takes this long, reads included.
#[derive(Debug, Clone, Copy)]
pub struct Stall {
    pub ms: Millis,
    /// It begins once a snapshot is written, so that it hits the purge.
    pub awaits_snapshot: bool,
}

/// Some jobs pause before some of their calls.
#[derive(Debug, Clone)]
pub struct Pauses {
    longest: Millis,
    rng: Rng,
}

impl Pauses {
    pub fn new(longest: Millis, rng: &Rng) -> Self {
        let rng = rng.fork();
        Self { longest, rng }
    }
}

pub struct Drive {
    pub disk: SimDisk,
    rng: Rng,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// By due time, then by order of submission.
    jobs: BTreeMap<(Millis, u64), Job>,
    submitted: u64,
    extra_latency: Millis,
    stall: Option<Stall>,
    /// Of the running process. It sees a stalled job as a sync in flight.
    watch: Option<Arc<DiskWatch>>,
    full: bool,
    /// How long the process lives on after its next write of a manifest, and then when it dies.
    manifest_stall: Option<Millis>,
    dies_at: Option<Millis>,
    /// From reading the write-ahead log until it is emptied.
    replaying: bool,
    /// The changes that still succeed, and what happens in place of the next.
    fuse: Option<(u64, Job)>,
    halted: bool,
    io_errors: IoErrors,
    /// Set once the process has exited after an I/O error.
    exit: Option<Stop>,
    /// The calls are not the node's.
    is_tampering: bool,
    pauses: Option<Pauses>,
    /// The next job that makes this call pauses for so long.
    awaited_call: Option<(Call, PathBuf, Millis)>,
    /// The last job that got a thread. While it lives, no other can pause.
    thread: Option<Arc<JobThread>>,
    /// Whether that job has paused in the files of a Raft group, where no other job can be waiting for it.
    is_paused_in_group: bool,
    lives: Lives,
}

impl State {
    fn paused_job(&self) -> Option<(Millis, &Arc<JobThread>)> {
        let thread = self.thread.as_ref()?;
        Some((thread.paused_until()?, thread))
    }

    fn gives_thread(&self) -> bool {
        let is_free = self.thread.as_ref().is_none_or(|job| job.has_ended());
        let is_drawn = || self.pauses.as_ref().is_some_and(|it| it.rng.one_in(8));
        is_free && !self.halted && (self.awaited_call.is_some() || is_drawn())
    }

    fn pause_before(&mut self, call: Call, path: &Path) -> Option<Millis> {
        let is_awaited = |it: &mut (Call, PathBuf, Millis)| it.0 == call && it.1 == path;
        let awaited = self.awaited_call.take_if(is_awaited);
        let time = awaited.map(|(.., time)| time).or_else(|| {
            let Pauses { longest, rng } = self.pauses.as_ref()?;
            rng.one_in(4).then(|| rng.within(0..*longest))
        })?;
        self.is_paused_in_group = group_of(path).is_some();
        self.lives.job_pauses_before(call, path);
        Some(time)
    }

    fn fault(&mut self, call: Call, path: &Path) -> Option<io::Error> {
        if self.is_tampering {
            return None;
        }
        if path.extension().is_some_and(|kind| kind == "wal") {
            self.replaying = matches!(call, Call::Open | Call::Stat | Call::Read)
                && (self.replaying || call == Call::Read);
        }
        if !self.halted
            && let Some(error) = self.io_errors.fail(call, path)
        {
            return Some(error);
        }
        if matches!(call, Call::Open | Call::Stat | Call::Read) {
            return None;
        }
        if call == Call::Reserve {
            return self.full.then(|| io::ErrorKind::StorageFull.into());
        }
        match self.fuse.take() {
            Some((0, on_halt)) => {
                self.halted = true;
                on_halt();
            }
            fuse => self.fuse = fuse.map(|(left, on_halt)| (left - 1, on_halt)),
        }
        if self.halted {
            return Some(io::Error::other("the node has crashed"));
        }
        let name = path.file_name().and_then(|name| name.to_str());
        if let Some(stall) = &mut self.stall {
            stall.awaits_snapshot &= !name.is_some_and(|name| name.starts_with("snapshot"));
        }
        if call == Call::Write && name.is_some_and(is_manifest_file) {
            if let Some(stall) = self.manifest_stall.take() {
                self.dies_at = Some(now() + stall);
            }
            if self.dies_at.is_some() {
                return Some(io::ErrorKind::StorageFull.into());
            }
        }
        // The state log and the small files live on the space that data leaves free. A replay is assumed to fit into the reserve:
        // otherwise the node refuses to start, which the storage tests cover.
        let refused = self.full
            && !self.replaying
            && call == Call::Write
            && path.starts_with(Path::new(DATA_DIR).join("groups"));
        refused.then(|| io::ErrorKind::StorageFull.into())
    }
}

impl Drive {
    /// Copies the files as a snapshot of a frozen file system has them.
    pub fn copy_to(&self, to: &Self) -> std::io::Result<()> {
        for path in self.disk.files() {
            to.disk.create_dir_all(imprint_raft::disk::parent(&path)?)?;
            let file = to.disk.open(&path, OpenMode::CreateNew)?;
            file.write_all_at(&[&self.disk.contents(&path)?], 0)?;
            file.sync_all()?;
            path.ancestors()
                .skip(1)
                .try_for_each(|dir| to.disk.sync_dir(dir))?;
        }
        Ok(())
    }

    pub fn new(rng: Rng) -> Self {
        let (disk, state) = (SimDisk::new(), Arc::<Mutex<State>>::default());
        let hooked = Arc::clone(&state);
        disk.set_fault(Some(Box::new(move |call, path| {
            hooked.lock().fault(call, path)
        })));
        disk.honour_reservations(|path| group_of(path).is_some());
        let (observed, own) = (Arc::clone(&state), disk.clone());
        disk.observe_calls(move |call, path| {
            if let Some(job) = JobThread::current().filter(|job| job.may_pause()) {
                let time = observed.lock().pause_before(call, path);
                time.into_iter().for_each(|time| job.pause(time));
                observed.lock().lives.job_resumes();
            }
            observed.lock().lives.check_call(&own, call, path);
        });
        let drive = Self { disk, rng, state };
        drive.set_free_bytes(CAPACITY_BYTES);
        drive.erase();
        drive
    }

    /// Makes this a new volume.
    pub fn erase(&self) {
        let data = Path::new(DATA_DIR);
        self.disk.remove_dir_all(data).expect("no process runs");
        self.disk.sync_dir(Path::new("/")).expect("no process runs");
        // The meta store is in memory. Without its directory, a restart would look like a restore from a backup.
        let made = self.disk.create_dir_all(&data.join("meta"));
        made.expect("no process runs");
    }

    /// Gives a file these contents, or deletes it, whatever faults the disk has.
    pub fn tamper(&self, path: &Path, contents: Option<&[u8]>) {
        self.state.lock().is_tampering = true;
        let done = match contents {
            None => self.disk.remove_file(path),
            Some(contents) => {
                // It may exist already.
                let _ = self.disk.open(path, OpenMode::CreateNew);
                self.disk.rewrite(path, |bytes| contents.clone_into(bytes))
            }
        };
        done.expect("its directory exists");
        self.state.lock().is_tampering = false;
    }

    /// `None` ends the pauses, also that of a job that waits.
    pub fn set_pauses(&self, pauses: Option<Pauses>) {
        let mut state = self.state.lock();
        if let (None, Some(job)) = (&pauses, &state.thread) {
            job.end_pause();
        }
        state.pauses = pauses;
    }

    /// Pauses the next job that is about to make this call.
    pub fn pause_next(&self, call: Call, path: PathBuf, time: Millis) {
        self.state.lock().awaited_call = Some((call, path, time));
    }

    /// Whether the data directory has a file of this name.
    pub(crate) fn has_marker(&self, name: &str) -> bool {
        self.disk.contents(&Path::new(DATA_DIR).join(name)).is_ok()
    }

    pub fn has_paused_job(&self) -> bool {
        self.state.lock().paused_job().is_some()
    }

    /// Each disk job takes up to this much longer.
    pub fn set_extra_latency(&self, latency: Millis) {
        self.state.lock().extra_latency = latency;
    }

    /// `None` ends the stall, also for the jobs that wait.
    pub fn set_stall(&self, stall: Option<Stall>) {
        let mut state = self.state.lock();
        state.stall = stall;
        let jobs = std::mem::take(&mut state.jobs).into_iter();
        let latest = stall.map_or(now(), |_| Millis::MAX);
        state.jobs = BTreeMap::from_iter(jobs.map(|((due, id), job)| ((due.min(latest), id), job)));
    }

    pub(super) fn report_to(&self, watch: &Arc<DiskWatch>) {
        self.state.lock().watch = Some(Arc::clone(watch));
    }

    /// Without the files of the Raft groups after `last_group`.
    pub fn used_bytes(&self, last_group: u64) -> u64 {
        let len = |path: &PathBuf| {
            self.disk
                .contents(path)
                .map_or(0, |bytes| bytes.len() as u64)
        };
        let counts = |path: &&PathBuf| group_of(path).is_none_or(|group| group <= last_group);
        self.disk.files().iter().filter(counts).map(len).sum()
    }

    /// At zero, writes to a Raft group's files fail, unless their space is reserved.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        self.state.lock().full = free_bytes == 0;
        self.disk.set_space(Space {
            free_bytes,
            total_bytes: CAPACITY_BYTES,
        });
    }

    /// From the next write of a manifest on there is no space for one, and the process is killed `stall` later. `None` ends that.
    pub fn set_manifest_stall(&self, stall: Option<Millis>) {
        let mut state = self.state.lock();
        (state.manifest_stall, state.dies_at) = (stall, None);
    }

    pub(super) fn dies_at(&self) -> Option<Millis> {
        self.state.lock().dies_at
    }

    /// Lets `changes` more changes succeed. The next one calls `on_halt`, and it and all later ones fail.
    pub(super) fn halt_after(&self, changes: u64, on_halt: impl FnOnce() + Send + 'static) {
        self.state.lock().fuse = Some((changes, Box::new(on_halt)));
    }

    pub(crate) fn io_errors(&self) -> MappedMutexGuard<'_, IoErrors> {
        MutexGuard::map(self.state.lock(), |state| &mut state.io_errors)
    }

    /// Takes no more changes from a process that exits. False if no I/O error entitles it to that.
    pub(super) fn halt_for_exit(&self) -> bool {
        let mut state = self.state.lock();
        state.exit = state.io_errors.allowed_exit();
        state.halted |= state.exit.is_some();
        state.exit.is_some()
    }

    pub(super) fn exit(&self) -> Option<Stop> {
        self.state.lock().exit
    }

    pub(super) fn halt(&self) {
        self.state.lock().halted = true;
    }

    pub(super) fn is_halted(&self) -> bool {
        self.state.lock().halted
    }

    /// Runs the jobs that a process has left after its shutdown.
    pub(super) fn finish_after_shutdown(&self) {
        self.state.lock().lives.has_shut_down = true;
        self.run_jobs(Millis::MAX);
    }

    /// Lets the paused job of a crashed process run into the disk's errors.
    pub(super) fn finish_paused_job(&self) {
        let thread = self.state.lock().thread.clone();
        while let Some(job) = thread.as_ref().filter(|job| !job.has_ended()) {
            job.resume(false);
        }
    }

    /// Drops the jobs of a dead process and gets ready for the next one.
    pub(super) fn reset(&self) {
        while self.take_job(Millis::MAX).is_some() {}
        let mut state = self.state.lock();
        (state.fuse, state.halted, state.dies_at) = (None, false, None);
        (state.lives, state.exit) = (Lives::default(), None);
    }

    pub(super) fn next_due(&self) -> Option<Millis> {
        let state = self.state.lock();
        let queued = state.jobs.first_key_value().map(|(key, _)| key.0);
        let paused = state.paused_job().map(|(until, _)| until);
        queued.into_iter().chain(paused).min()
    }

    pub(super) fn run_jobs(&self, due_by: Millis) {
        loop {
            if let Some(job) = self.take_paused(|_, until| until <= due_by) {
                job.resume(true);
            } else if let Some(job) = self.take_job(due_by) {
                if self.state.lock().gives_thread() {
                    self.state.lock().thread = Some(JobThread::new(job));
                } else if catch_unwind(AssertUnwindSafe(job)).is_err() {
                    return;
                }
            } else {
                return;
            }
        }
    }

    fn take_paused(&self, is_wanted: impl Fn(&State, Millis) -> bool) -> Option<Arc<JobThread>> {
        let state = self.state.lock();
        let (until, job) = state.paused_job()?;
        is_wanted(&state, until).then(|| Arc::clone(job))
    }

    fn take_job(&self, due_by: Millis) -> Option<Job> {
        let mut state = self.state.lock();
        let first = state.jobs.first_entry()?;
        (first.key().0 <= due_by).then(|| first.remove())
    }
}

impl Offload for Drive {
    fn run(&self, mut job: Job) {
        let mut state = self.state.lock();
        state.submitted += 1;
        let mut due = now() + self.rng.within(0..3 + state.extra_latency);
        if let Some(stall) = state.stall.filter(|stall| !stall.awaits_snapshot)
            && let Some(watch) = &state.watch
        {
            let (end_sync, stalled) = (watch.simulate_sync(Path::new(DATA_DIR)), job);
            due += stall.ms;
            job = Box::new(move || {
                end_sync();
                stalled();
            });
        }
        let key = (due, state.submitted);
        state.jobs.insert(key, job);
    }

    fn before_blocking(&self) {
        if self.is_halted() {
            // The process is dead, and must not block the simulation while it handles the disk's errors.
            resume_unwind(Box::new(()));
        }
        if let Some(job) = self.take_paused(|state, _| !state.is_paused_in_group) {
            job.resume(false);
        }
        while let Some(job) = self.take_job(Millis::MAX) {
            job();
        }
    }
}
