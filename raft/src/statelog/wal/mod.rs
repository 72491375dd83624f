//! The write-ahead log (WAL): one write and one sync for the appends of all Raft groups.
//!
//! A commit is durable once its copy is here, and its segment gets it later. A checkpoint completes and syncs the segments, and empties
//! the WAL; a start repeats its writes before any recovery. Two files take turns, so that a checkpoint delays no append.
//!
//! Invariant: **every write in the WAL may be repeated at any time.** Whoever truncates or recreates a segment calls
//! [`Wal::checkpoint_group`] first. Since no record cancels another, a damaged WAL can lose writes but never bring back truncated ones. The
//! replay reports damage, and recovery detects any loss below the synced offset.
//!
//! From logical version 8 both files always exist, so a missing one is damage, and each frame has a trailer.
//!
//! A checkpoint costs a sync for each segment, however little that has got. So the files may grow with the Raft groups that they
//! cover, which keeps the syncs per byte low. A start empties them, and they return to their size when they are first needed.
//!
//! Frames that shrink are compressed, since a volume limits bytes as well as operations.
//!
//! A checkpoint leaves the old frames in the file. [`Wal::erase_group`] zeroes a Raft group's, so that no value outlives its compaction here.

mod file;
mod frame;
mod header;
pub(crate) mod replay;
mod scan;
mod search;
mod trailer;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::disk::{DiskFile, Io, SpaceLevel, WriteBehind, is_no_space};
use crate::seams::Entropy;
use file::WalFile;
use frame::Frame;

/// The files' names in the state log's directory.
pub(crate) const FILE_NAMES: [&str; 2] = ["a.wal", "b.wal"];

/// A larger commit syncs its segment, which adds at most a quarter to it. Five full batches of a Java producer are smaller.
const MAX_WRITE_BYTES: u64 = 96 << 10;
/// The log is checkpointed after so many ticks without an append, so that a quiet node does not depend on it.
const IDLE_TICKS: u32 = 4;
/// No more writes are added to a frame once it has this size.
const MAX_FRAME_BYTES: u64 = 1 << 20;
/// After a frame that did not shrink, so many are written without an attempt.
const FRAMES_BETWEEN_ATTEMPTS: u32 = 15;
/// Places in a file have 32 bits.
const MAX_FILE_BYTES: u64 = 1 << 31;
/// A growing file gets its first size once more for each `GROUPS_PER_SIZE` Raft groups above `GROUPS_WITHOUT_GROWTH`.
const GROUPS_WITHOUT_GROWTH: usize = 48;
const GROUPS_PER_SIZE: usize = 16;
const MAX_GROWTH: usize = 16;
/// A file grows to at most this fraction of the free disk space.
const FREE_BYTES_PER_BYTE: u64 = 16;
/// So many segments share a commit of the file system's journal.
const MAX_SYNCED_TOGETHER: usize = 16;

/// A commit that its segment holds in memory.
pub(crate) struct UnsyncedWrite {
    pub group: u64,
    pub path: Arc<Path>,
    pub file: Arc<WriteBehind>,
    pub pos: u64,
    pub parts: Vec<Bytes>,
    pub done: Box<dyn FnOnce(WalOutcome) + Send>,
}

/// Whether the WAL made an [`UnsyncedWrite`] durable.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WalOutcome {
    Durable,
    /// The WAL could not take the write, so the caller must sync the segment itself.
    Declined,
    /// The disk has failed, and [`Io::fatal`] was called.
    Failed,
}

/// Gives a Raft group's next commit. The WAL's job calls it just before a sync.
pub(crate) type NextCommitFn = Box<dyn FnOnce() -> Option<UnsyncedWrite> + Send>;

/// The node's write-ahead log.
pub(crate) struct Wal {
    io: Io,
    data_dir: PathBuf,
    settings: OnceLock<WalSettings>,
    queue: Mutex<SyncQueue>,
    /// Locked during an append, a checkpoint or an erasure.
    files: [Mutex<WalFile>; 2],
    /// Set by each file's first checkpoint. Until then it has no writes, so nobody needs to wait while it gets its size.
    is_created: [AtomicBool; 2],
    /// A file's size before this start, and the Raft groups that the node had at the start.
    earlier: OnceLock<(u64, usize)>,
    /// The Raft groups that the next erasure covers.
    to_erase: Mutex<BTreeSet<u64>>,
}

struct WalSettings {
    /// The size at which a file is created.
    file_bytes: u64,
    grows: bool,
    entropy: Arc<dyn Entropy>,
}

#[derive(Default)]
struct SyncQueue {
    /// At most one for each Raft group.
    pending_writes: VecDeque<NextCommitFn>,
    job_running: bool,
    /// The Raft groups that have writes in each file. Nobody waits for a checkpoint to learn that.
    groups: [BTreeSet<u64>; 2],
    /// Each Raft group's segments that may hold bytes in memory. This keeps those for a checkpoint, even if their journal is dropped.
    unwritten: BTreeMap<u64, Vec<Arc<WriteBehind>>>,
    /// The calls of [`Wal::tick`] since the last append.
    idle_ticks: u32,
    current_file: usize,
    is_version_8: bool,
    /// So many compressible frames are written without an attempt to compress them.
    frames_until_attempt: u32,
}

impl SyncQueue {
    fn keep_unwritten(&mut self, group: u64, file: Arc<WriteBehind>) {
        let files = self.unwritten.entry(group).or_default();
        files.retain(|other| !Arc::ptr_eq(other, &file) && other.holds_bytes());
        files.push(file);
    }
}

impl Wal {
    /// Creates a disabled WAL, without touching the disk. `dir` must be directly inside the data directory.
    pub(super) fn new(io: Io, dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            io,
            data_dir: dir.parent().unwrap_or(dir).to_owned(),
            settings: OnceLock::new(),
            queue: Mutex::default(),
            files: FILE_NAMES.map(|name| Mutex::new(WalFile::new(dir.join(name)))),
            is_created: Default::default(),
            earlier: OnceLock::new(),
            to_erase: Mutex::default(),
        })
    }

    pub(super) fn enable(&self, bytes: u64, grows: bool, entropy: Arc<dyn Entropy>) {
        let file_bytes = MAX_FILE_BYTES.min(bytes / FILE_NAMES.len() as u64);
        if file_bytes >= file::MIN_FILE_BYTES {
            self.settings.get_or_init(|| WalSettings {
                file_bytes,
                grows,
                entropy,
            });
        }
    }

    /// Lets growing files begin at `file_bytes`, as far as so many Raft groups need that.
    pub(super) fn resume_at(&self, file_bytes: u64, groups: usize) {
        self.earlier.get_or_init(|| (file_bytes, groups));
    }

    /// Creates the files that are not in use, without frames. Blocks.
    pub(super) fn create_files(&self) -> io::Result<()> {
        let disk = self.io.disk.as_ref();
        let create = |file: &Mutex<WalFile>| file.lock().create(disk);
        self.files.iter().try_for_each(create)
    }

    /// Starts to compress frames, and to give them trailers.
    pub(super) fn enable_version_8(&self) {
        self.queue.lock().is_version_8 = true;
    }

    /// The largest commit for [`Wal::submit`]. 0 if the log is off, and while disk space is low.
    pub fn max_write_bytes(&self) -> u64 {
        let settings = self.settings.get();
        let settings = settings.filter(|_| self.io.space.level() == SpaceLevel::Enough);
        settings.map_or(0, |it| MAX_WRITE_BYTES.min(it.file_bytes / 4))
    }

    /// Has all segments written, checkpoints an idle log, and tries again to use a file that found the disk full. The node calls this
    /// every second. The caller must hold no lock, because the jobs may run inline.
    pub fn tick(self: &Arc<Self>) {
        let (unwritten, has_become_idle) = {
            let mut queue = self.queue.lock();
            queue.idle_ticks = queue.idle_ticks.saturating_add(1);
            (
                std::mem::take(&mut queue.unwritten),
                queue.idle_ticks == IDLE_TICKS,
            )
        };
        for (group, files) in unwritten {
            let wal = Arc::clone(self);
            self.io.run_on_segment_thread(move || {
                for file in files {
                    file.flush_or_fail(group);
                    if file.holds_bytes() {
                        wal.queue.lock().keep_unwritten(group, file);
                    }
                }
            });
        }
        if has_become_idle {
            let wal = Arc::clone(self);
            let job = move || {
                // It reports any failure but a full disk itself.
                if wal.checkpoint_if(|groups| !groups.is_empty()).is_err() {
                    wal.queue.lock().idle_ticks = 0;
                }
            };
            self.io.offload.run(Box::new(job));
        }
        for mut file in self.files.iter().filter_map(Mutex::try_lock) {
            file.retry_after_full_disk();
        }
    }

    /// Queues `writer` for the next shared sync. The caller must hold no lock, because the job may run inline.
    pub fn submit(self: &Arc<Self>, writer: NextCommitFn) {
        let mut queue = self.queue.lock();
        queue.pending_writes.push_back(writer);
        if !std::mem::replace(&mut queue.job_running, true) {
            drop(queue);
            let wal = Arc::clone(self);
            let job = move || wal.run_sync_job();
            self.io.offload.run_after_ready_tasks(Box::new(job));
        }
    }

    /// Checkpoints every WAL file that has writes of this Raft group. Writes in flight are not covered. Blocks.
    pub fn checkpoint_group(&self, group: u64) -> io::Result<()> {
        self.checkpoint_if(|groups| groups.contains(&group))?;
        // A file that stays open keeps its disk space after a deletion.
        if let Some(files) = self.queue.lock().unwritten.get_mut(&group) {
            files.retain(|file| file.holds_bytes());
        }
        Ok(())
    }

    /// Whether [`Wal::checkpoint_group`] has anything to sync.
    pub fn has_writes_of(&self, group: u64) -> bool {
        let queue = self.queue.lock();
        queue.groups.iter().any(|groups| groups.contains(&group))
    }

    /// `is_due` gets the Raft groups that have writes in a file.
    fn checkpoint_if(&self, is_due: impl Fn(&BTreeSet<u64>) -> bool) -> io::Result<()> {
        let is_due = |index: usize| is_due(&self.queue.lock().groups[index]);
        for index in (0..FILE_NAMES.len()).filter(|index| is_due(*index)) {
            let mut file = self.files[index].lock();
            if !is_due(index) {
                continue;
            }
            let emptied = self.empty(index, &mut file);
            if !emptied.inspect_err(|error| self.fail(file, error))? {
                let what = "no disk space for the batches of the write-ahead log";
                return Err(io::Error::new(io::ErrorKind::StorageFull, what));
            }
        }
        Ok(())
    }

    /// Locks each file that may hold writes, in turn.
    fn lock_created_files(&self) -> impl Iterator<Item = MutexGuard<'_, WalFile>> {
        let files = self.files.iter().zip(&self.is_created);
        let created = files.filter(|(_, is_created)| is_created.load(Ordering::SeqCst));
        created.map(|(file, _)| file.lock())
    }

    /// Removes every copy of this Raft group's earlier writes, in the background. One file at a time, so appends use the other.
    /// The caller must hold no lock, because the job may run inline.
    pub fn erase_group(self: &Arc<Self>, group: u64) {
        if self.settings.get().is_none() {
            return;
        }
        self.to_erase.lock().insert(group);
        let wal = Arc::clone(self);
        self.io.offload.run(Box::new(move || {
            // The erasures that wait for these locks become one.
            wal.lock_created_files().for_each(drop);
            wal.erase_pending();
        }));
    }

    fn erase_pending(&self) {
        let groups = std::mem::take(&mut *self.to_erase.lock());
        // Any other failure is reported to `Io::fatal`, and the next start empties the files.
        if let Err(error) = self.erase_now(&groups)
            && is_no_space(&error)
        {
            // Only on a copy-on-write file system. The next erasure tries again.
            tracing::warn!(%error, "no disk space to zero the write-ahead log");
            self.to_erase.lock().extend(groups);
        }
    }

    /// As [`Wal::erase_group`], and returns when the zeros are durable. Blocks.
    pub fn erase_now(&self, groups: &BTreeSet<u64>) -> io::Result<()> {
        for group in groups {
            self.checkpoint_group(*group)?;
        }
        self.lock_created_files()
            .try_for_each(|file| self.zero(file, groups))
    }

    fn zero(&self, mut file: MutexGuard<'_, WalFile>, groups: &BTreeSet<u64>) -> io::Result<()> {
        if groups.is_empty() {
            return Ok(());
        }
        if file.has_failed {
            return Err(io::Error::other("the disk has failed"));
        }
        let zeroed = file.zero_old_writes(groups);
        if let Err(error) = &zeroed
            && !is_no_space(error)
        {
            self.fail(file, error);
        }
        zeroed
    }

    fn settings(&self) -> &WalSettings {
        self.settings.get().expect("only an enabled WAL is used")
    }

    fn run_sync_job(self: Arc<Self>) {
        let limit = MAX_FRAME_BYTES.min(self.settings().file_bytes / 4);
        let next = || self.queue.lock().pending_writes.pop_front();
        loop {
            let (mut writes, mut bytes) = (Vec::new(), 0);
            while bytes < limit
                && let Some(next_commit) = next()
            {
                let Some(write) = next_commit() else { continue };
                bytes += write
                    .parts
                    .iter()
                    .map(|part| part.len() as u64)
                    .sum::<u64>();
                writes.push(write);
            }
            if !writes.is_empty() {
                let outcome = self.append(&writes, bytes);
                writes.into_iter().for_each(|write| (write.done)(outcome));
            }
            let mut queue = self.queue.lock();
            if queue.pending_writes.is_empty() {
                queue.job_running = false;
                return;
            }
        }
    }

    fn apply_version_8(&self, frame: &mut Frame) {
        let queue = self.queue.lock();
        let waiting = queue.frames_until_attempt;
        frame.has_trailer = queue.is_version_8;
        drop(queue);
        if !frame.has_trailer || !frame.is_compressible() || waiting == 0 && frame.compress() {
            return;
        }
        let next = waiting.checked_sub(1).unwrap_or(FRAMES_BETWEEN_ATTEMPTS);
        self.queue.lock().frames_until_attempt = next;
    }

    /// `bytes` is the length of all their batches.
    fn append(self: &Arc<Self>, writes: &[UnsyncedWrite], bytes: u64) -> WalOutcome {
        let mut frame = Frame::new(writes.len(), bytes);
        for write in writes {
            let path = write.path.strip_prefix(&self.data_dir).ok();
            let Some(path) = path.and_then(Path::to_str) else {
                return WalOutcome::Declined;
            };
            frame.push(write.group, path, write.pos, &write.parts);
        }
        self.apply_version_8(&mut frame);
        let current = self.queue.lock().current_file;
        for index in [current, 1 - current] {
            let Some(mut file) = self.files[index]
                .try_lock()
                .filter(|file| !file.needs_checkpoint)
            else {
                continue;
            };
            match file.append(&mut frame, writes) {
                Ok(true) => {
                    let mut queue = self.queue.lock();
                    (queue.current_file, queue.idle_ticks) = (index, 0);
                    for write in writes {
                        queue.groups[index].insert(write.group);
                        queue.keep_unwritten(write.group, Arc::clone(&write.file));
                    }
                    return WalOutcome::Durable;
                }
                Ok(false) => {
                    file.needs_checkpoint = true;
                    drop(file);
                    let wal = Arc::clone(self);
                    let job = move || wal.make_room(index);
                    self.io.offload.run(Box::new(job));
                }
                Err(error) => {
                    self.fail(file, &error);
                    return WalOutcome::Failed;
                }
            }
        }
        WalOutcome::Declined
    }

    /// Checkpoints a file that is full, or creates it. A failure is reported to `Io::fatal`.
    fn make_room(&self, index: usize) {
        let mut file = self.files[index].lock();
        let emptied = self.empty(index, &mut file);
        // Before the file is unlocked, and so before its first write.
        self.is_created[index].store(true, Ordering::SeqCst);
        if let Err(error) = emptied {
            self.fail(file, &error);
        }
    }

    /// Returns false if a segment lacks disk space.
    fn empty(&self, index: usize, file: &mut WalFile) -> io::Result<bool> {
        let groups = self.queue.lock().groups[index].len();
        let bytes = self.next_size(file, groups);
        let before = file.len();
        if !file.checkpoint(&self.io, bytes, self.settings().entropy.next_u64())? {
            return Ok(false);
        }
        self.queue.lock().groups[index].clear();
        if before > 0 && file.len() > before {
            tracing::info!(
                bytes = file.len(),
                "a file of the write-ahead log has grown"
            );
        }
        Ok(true)
    }

    /// The least size of a file after its checkpoint. A full one grows to at most twice its size, and a new one to its size before the start.
    fn next_size(&self, file: &WalFile, groups: usize) -> u64 {
        let WalSettings {
            file_bytes, grows, ..
        } = *self.settings();
        if !grows || !file.needs_checkpoint || self.io.space.level() != SpaceLevel::Enough {
            return file_bytes;
        }
        let (most, groups) = match file.len() {
            0 => self.earlier.get().copied().unwrap_or_default(),
            len => (2 * len, groups),
        };
        let growth = 1 + groups.saturating_sub(GROUPS_WITHOUT_GROWTH) / GROUPS_PER_SIZE;
        let wanted = file_bytes * growth.min(MAX_GROWTH) as u64;
        let wanted = wanted.min(most).min(MAX_FILE_BYTES);
        if wanted <= file.len() {
            return file_bytes;
        }
        let free_bytes = self
            .io
            .disk
            .space(&self.data_dir)
            .map_or(0, |space| space.free_bytes);
        wanted.min(free_bytes / FREE_BYTES_PER_BYTE).max(file_bytes)
    }

    fn fail(&self, mut file: MutexGuard<'_, WalFile>, error: &io::Error) {
        (file.needs_checkpoint, file.has_failed) = (true, true);
        drop(file);
        if !self.io.has_failed() {
            self.io.fatal(None, &format!("write-ahead log: {error}"));
        }
    }
}

/// Syncs files. The device gets the writes of `at_once` of them at the same time, and the file system then commits their metadata together.
fn sync_together(
    mut files: impl Iterator<Item = io::Result<Arc<dyn DiskFile>>>,
    at_once: usize,
) -> io::Result<()> {
    loop {
        let some: Vec<_> = files.by_ref().take(at_once).collect::<io::Result<_>>()?;
        if some.is_empty() {
            return Ok(());
        }
        some.iter().for_each(|file| file.start_writeback());
        some.iter().try_for_each(|file| file.sync_data())?;
    }
}
