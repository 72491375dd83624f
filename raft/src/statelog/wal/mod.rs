//! The write-ahead log (WAL): one sync for the small appends of many Raft groups.
//!
//! A batch is always written to its segment. While several groups wait for syncs, the segment's sync is replaced by a copy of the
//! write in the WAL. A checkpoint syncs the segments and empties the WAL; a start repeats its writes before any recovery. Two files
//! take turns, so that a checkpoint delays no append.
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

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::disk::{DiskFile, Io, SpaceLevel, is_no_space};
use crate::seams::Entropy;
use file::WalFile;
use frame::Frame;

/// The files' names in the state log's directory.
pub(crate) const FILE_NAMES: [&str; 2] = ["a.wal", "b.wal"];

/// The WAL comes into use when this many Raft groups are syncing small writes at the same time.
const MIN_CONCURRENT_SYNCERS: usize = 3;
/// The WAL goes out of use after this many consecutive syncs that served at most one Raft group.
const MAX_UNSHARED_SYNCS: u32 = 64;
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

/// A segment write that is done, but not synced.
pub(crate) struct UnsyncedWrite {
    pub group: u64,
    pub path: Arc<Path>,
    pub file: Weak<dyn DiskFile>,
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

/// Does a Raft group's segment write. The WAL's job calls it just before a sync, so that it includes the latest appends.
pub(crate) type SegmentWriteFn = Box<dyn FnOnce() -> Option<UnsyncedWrite> + Send>;

/// A guard that a Raft group holds while it syncs small writes itself. The reference count measures contention.
pub(crate) type SyncerGuard = Arc<()>;

/// The node's write-ahead log, which lets small appends of many Raft groups share one sync.
pub(crate) struct Wal {
    io: Io,
    data_dir: PathBuf,
    settings: OnceLock<WalSettings>,
    concurrent_syncers: SyncerGuard,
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
    pending_writes: VecDeque<SegmentWriteFn>,
    job_running: bool,
    unshared_syncs_until_bypass: u32,
    current_file: usize,
    is_version_8: bool,
    /// So many compressible frames are written without an attempt to compress them.
    frames_until_attempt: u32,
}

impl Wal {
    /// Creates a disabled WAL, without touching the disk. `dir` must be directly inside the data directory.
    pub(super) fn new(io: Io, dir: &Path) -> Arc<Self> {
        Arc::new(Self {
            io,
            data_dir: dir.parent().unwrap_or(dir).to_owned(),
            settings: OnceLock::new(),
            concurrent_syncers: Arc::default(),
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

    pub fn register_syncer(&self) -> SyncerGuard {
        let contender = Arc::clone(&self.concurrent_syncers);
        if Arc::strong_count(&contender) > MIN_CONCURRENT_SYNCERS && self.settings.get().is_some() {
            self.queue.lock().unshared_syncs_until_bypass = MAX_UNSHARED_SYNCS;
        }
        contender
    }

    /// Whether small writes should go to [`Wal::submit`].
    pub fn is_in_use(&self) -> bool {
        self.io.space.level() == SpaceLevel::Enough
            && self.queue.lock().unshared_syncs_until_bypass > 0
    }

    /// Queues `writer` for the next shared sync. The caller must hold no lock, because the job may run inline.
    pub fn submit(self: &Arc<Self>, writer: SegmentWriteFn) {
        let mut queue = self.queue.lock();
        queue.pending_writes.push_back(writer);
        if !std::mem::replace(&mut queue.job_running, true) {
            drop(queue);
            let wal = Arc::clone(self);
            self.io.offload.run(Box::new(move || wal.run_sync_job()));
        }
    }

    /// Checkpoints every WAL file that has writes of this Raft group. Writes in flight are not covered. Blocks.
    pub fn checkpoint_group(&self, group: u64) -> io::Result<()> {
        self.lock_created_files()
            .filter(|file| file.has_writes_of(group))
            .try_for_each(|file| self.checkpoint(file))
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
            let (mut frame, mut writes) = (Frame::new(), Vec::new());
            while frame.len() < limit
                && let Some(writer) = next()
            {
                let Some(write) = writer() else { continue };
                match frame.push(&self.data_dir, &write) {
                    Some(()) => writes.push(write),
                    None => (write.done)(WalOutcome::Declined),
                }
            }
            let served = writes.len();
            if served > 0 {
                self.apply_version_8(&mut frame);
                let outcome = self.append(&mut frame, &writes);
                writes.into_iter().for_each(|write| (write.done)(outcome));
            }
            let mut queue = self.queue.lock();
            queue.unshared_syncs_until_bypass = match served {
                0 | 1 => queue.unshared_syncs_until_bypass.saturating_sub(1),
                _ => MAX_UNSHARED_SYNCS,
            };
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

    fn append(self: &Arc<Self>, frame: &mut Frame, writes: &[UnsyncedWrite]) -> WalOutcome {
        let current = self.queue.lock().current_file;
        for index in [current, 1 - current] {
            let Some(mut file) = self.files[index]
                .try_lock()
                .filter(|file| !file.needs_checkpoint)
            else {
                continue;
            };
            match file.append(frame, writes) {
                Ok(true) => {
                    self.queue.lock().current_file = index;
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
        let emptied = self.empty(&mut file);
        // Before the file is unlocked, and so before its first write.
        self.is_created[index].store(true, Ordering::SeqCst);
        if let Err(error) = emptied {
            self.fail(file, &error);
        }
    }

    fn checkpoint(&self, mut file: MutexGuard<'_, WalFile>) -> io::Result<()> {
        let done = self.empty(&mut file);
        done.inspect_err(|error| self.fail(file, error))
    }

    fn empty(&self, file: &mut WalFile) -> io::Result<()> {
        let bytes = self.next_size(file);
        let before = file.len();
        let done = file.checkpoint(&self.io, bytes, self.settings().entropy.next_u64());
        if before > 0 && file.len() > before {
            tracing::info!(
                bytes = file.len(),
                "a file of the write-ahead log has grown"
            );
        }
        done
    }

    /// The least size of a file after its checkpoint. A full one grows to at most twice its size, and a new one to its size before the start.
    fn next_size(&self, file: &WalFile) -> u64 {
        let WalSettings {
            file_bytes, grows, ..
        } = *self.settings();
        if !grows || !file.needs_checkpoint || self.io.space.level() != SpaceLevel::Enough {
            return file_bytes;
        }
        let (most, groups) = match file.len() {
            0 => self.earlier.get().copied().unwrap_or_default(),
            len => (2 * len, file.groups()),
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
