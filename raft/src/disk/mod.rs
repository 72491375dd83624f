//! The disk seam: files, directories, and the place where blocking work runs.
//!
//! All of a node's files but those of the meta store go through [`Disk`] and [`DiskFile`]. [`RealDisk`] is the file system;
//! [`SimDisk`] is a model of one that forgets what was not synced. What a caller may rely on:
//!
//! * A write is durable after a later [`DiskFile::sync_data`] (or `sync_all`) of that file returned success.
//! * Creation, renaming and removal of a name is durable after [`Disk::sync_dir`] of its directory returned success.
//! * [`Disk::create_dir_all`] is durable when it returns.
//! * After a failed write or sync nothing is known of the file: see [`Io::fatal`]. Only a write that found the disk full may
//!   be retried: see [`SpaceGate`].
//!
//! Nothing here knows what the files hold.

mod cluster_mark;
mod failure;
pub(crate) mod gate;
mod gated;
mod hanging;
mod offload;
mod read_ahead;
mod real;
#[cfg(target_os = "linux")]
mod shrink;
pub mod sim;
mod space;
mod tail_budget;
mod threads;
mod warm;
mod watched;
mod write_behind;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
pub use cluster_mark::ClusterMark;
pub(crate) use hanging::visit_each;
pub use hanging::{MAX_HANGING_REPLICAS, unless_hanging};
pub(crate) use offload::offloaded_on;
pub use offload::{InlineOffload, Offload, RealOffload, offloaded};
pub(crate) use read_ahead::{
    ReadAheadBuffer, SCAN_CHUNK_BYTES, ignore_media_error, is_damage, is_media_error, scan_len,
};
pub use real::RealDisk;
pub(crate) use real::os_error;
pub use sim::SimDisk;
pub use space::{LEFT_BYTES, Space, SpaceGate, SpaceLevel, is_no_space};
pub(crate) use tail_budget::TailBudget;
pub use warm::{DEFAULT_WARM_BYTES, DEFAULT_WARM_FILES, LruEntry, WarmFiles};
pub use watched::{DiskCounts, DiskWatch, PendingChange, WatchedDisk};
pub(crate) use write_behind::{WriteBehind, overlay};

use crate::seams::Clock;
use failure::FailureState;
use watched::DataDirIdentity;

/// The unit and alignment of a direct write.
pub(crate) const BLOCK_BYTES: usize = 4096;

/// How [`Disk::open`] opens a file. All modes but `Read` allow writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// The file has to exist and is only read.
    Read,
    /// The file has to exist.
    Write,
    /// As `Write`, for writes of whole blocks of `BLOCK_BYTES` and their syncs. They bypass the page cache if the file system allows.
    Direct,
    /// The file must not exist yet.
    CreateNew,
    /// The file is created if missing, and emptied otherwise.
    Truncate,
}

/// Identifies a file or directory across renames, by device and inode. Reliable only while the file is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

/// The file system operations that storage uses, so that tests can replace them.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a directory and its missing ancestors, durably.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory in an existing parent, durably. Succeeds if it already exists.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Names in a directory, sorted, without their path.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Renames a file or directory, replacing any file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Makes the contents of `from` available at `to`, which must not exist: by a hard link if the disk has those, or else by a
    /// copy. Neither file may be written afterwards. The caller syncs the new file and its directory.
    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        copy_file(self, from, to)
    }
    /// Unlinks a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes earlier creations, renames and removals in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Whether a file or directory exists at `path`. An unreadable parent is an error, never `false`.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Whether `path` is a regular file, as opposed to a directory, a pipe or a dangling link.
    fn is_file(&self, path: &Path) -> io::Result<bool> {
        Ok(self.exists(path)? && self.list(path).is_err())
    }
    /// The id of the file at `path`, if any. Comparing it with [`DiskFile::id`] shows whether an open file was moved or
    /// replaced.
    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>>;
    /// A file's length, without opening it.
    fn file_len(&self, path: &Path) -> io::Result<u64>;
    /// Locks a file exclusively, creating it if needed. Fails with `WouldBlock` if it is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>>;
    /// As [`Disk::lock`], for read-only callers. The file must exist, and the file system may be read-only.
    fn lock_to_read(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.lock(path)
    }
    /// The free and total space of the file system that holds `path`.
    fn space(&self, path: &Path) -> io::Result<Space>;
    /// How many more files the file system that holds `path` can create; `None` if it does not count them.
    fn free_inodes(&self, _path: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

/// One open file. All methods take `&self` and positions, so any number of threads may share it.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Reads at `pos` until `buf` is full or the file ends. Returns the number of bytes read.
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize>;
    /// As [`DiskFile::read_at`], into a new buffer of up to `len` bytes.
    fn read_to_vec(&self, len: usize, pos: u64) -> io::Result<Vec<u8>> {
        let mut buf = vec![0; len];
        let got = self.read_at(&mut buf, pos)?;
        buf.truncate(got);
        Ok(buf)
    }
    /// Reads up to `len` bytes at `pos` from the page cache, without blocking. `None` if they are not cached or that is
    /// unsupported.
    fn read_cached(&self, _len: usize, _pos: u64) -> Option<Vec<u8>> {
        None
    }
    /// Writes `parts` consecutively, starting at `pos`.
    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()>;
    /// As [`DiskFile::write_all_at`], for bytes that were accepted earlier. They are written also after their replica has closed.
    fn write_held_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        self.write_all_at(parts, pos)
    }
    /// Asks the system to start writing the file's dirty pages, so that the next sync has less to wait for. Promises nothing.
    fn start_writeback(&self) {}
    /// Makes the contents durable, with the metadata that is needed to read them back.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes the contents and all metadata durable.
    fn sync_all(&self) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros. Durable after the next sync.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Asks the system to drop the file's clean pages from the page cache, so that the next read comes from the device. Dirty
    /// pages stay. The default does nothing.
    fn drop_cached(&self) -> io::Result<()> {
        Ok(())
    }
    fn id(&self) -> io::Result<FileId>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Reserves disk space for `bytes` at `pos` without changing the file's length. Does nothing where that is unsupported.
    fn keep_room(&self, _pos: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
    /// Extends the file to `len` bytes of allocated disk space, by writing zeros if the file system has no faster way.
    fn allocate(&self, len: u64) -> io::Result<()> {
        extend_with_zeros(self, len)
    }
}

/// The portable way to allocate disk space.
pub(crate) fn extend_with_zeros(file: &(impl DiskFile + ?Sized), len: u64) -> io::Result<()> {
    write_zeros(file, file.len()?..len)
}

/// Writes zeros to `bytes`, without a sync.
pub(crate) fn write_zeros(
    file: &(impl DiskFile + ?Sized),
    bytes: std::ops::Range<u64>,
) -> io::Result<()> {
    static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
    let end = bytes.end;
    bytes.step_by(ZEROS.len()).try_for_each(|at| {
        let len = (end - at).min(ZEROS.len() as u64) as usize;
        file.write_all_at(&[&ZEROS[..len]], at)
    })
}

pub(crate) fn copy_file(disk: &(impl Disk + ?Sized), from: &Path, to: &Path) -> io::Result<()> {
    let source = disk.open(from, OpenMode::Read)?;
    let copy = disk.open(to, OpenMode::CreateNew)?;
    read_in_chunks(source.as_ref(), 0..source.len()?, |chunk, at| {
        copy.write_all_at(&[chunk], at)
    })
}

/// The error text for a data directory that was removed, moved or replaced under a running node.
pub fn moved_away(data: &Path) -> String {
    format!(
        "{}: the data directory was removed, moved or replaced while the node was running; put it back before the next start",
        data.display()
    )
}

/// Held for as long as the owner may use the directory; released when dropped.
pub trait DirLock: Send + Sync + fmt::Debug {}

/// Called with the reason after a write or sync has failed. It is expected to report the failure and exit the process.
pub type FatalHook = Arc<dyn Fn(&str) + Send + Sync>;

/// The disk, blocking pool and clock of a node, and the state that all its logs share.
#[derive(Clone)]
pub struct Io {
    pub disk: Arc<dyn Disk>,
    /// Where blocking work runs.
    pub offload: Arc<dyn Offload>,
    /// The wall clock for batch timestamps.
    pub clock: Arc<dyn Clock>,
    /// Called when a write or sync failed; see [`FatalHook`].
    pub on_fatal: FatalHook,
    /// The cache of open segments; one for all logs of a node.
    pub warm: Arc<WarmFiles>,
    pub(crate) tail_cache_budget: Arc<TailBudget>,
    threads: Arc<threads::SegmentThreads>,
    /// Disk counters and the operations in flight.
    pub watch: Arc<DiskWatch>,
    /// The free space level, and the writes that wait for disk space.
    pub space: Arc<SpaceGate>,
    /// The data directory, once [`Io::has_home`] has set it.
    data_dir: Arc<OnceLock<DataDirIdentity>>,
    /// Set once the node has joined a cluster.
    cluster: Arc<OnceLock<ClusterMark>>,
    /// Set by [`Io::index_record_times`].
    time_indexes: Arc<OnceLock<()>>,
    /// Set by [`Io::save_recent_producers`].
    recent_producers: Arc<OnceLock<()>>,
    /// Whether a write or sync has failed, and the callback that records the failure.
    failure_state: Arc<FailureState>,
    /// Set in the copy that belongs to one replica.
    gating: Option<Arc<gated::Gating>>,
}

impl Io {
    /// Wraps `disk` in a [`WatchedDisk`]. A fatal error does not exit the process until [`Io::with_fatal_hook`] sets a hook
    /// that does.
    pub fn new(disk: Arc<dyn Disk>, offload: Arc<dyn Offload>, clock: Arc<dyn Clock>) -> Self {
        let disk = WatchedDisk::over(disk, Arc::clone(&clock));
        let (watch, home) = (Arc::clone(disk.watch()), Arc::clone(disk.data_dir()));
        Self {
            disk: Arc::new(disk),
            offload,
            clock,
            on_fatal: Arc::new(|_| {}),
            warm: Arc::default(),
            tail_cache_budget: Arc::new(TailBudget::new(u64::MAX)),
            threads: Arc::default(),
            watch,
            space: Arc::default(),
            data_dir: home,
            cluster: Arc::default(),
            time_indexes: Arc::default(),
            recent_producers: Arc::default(),
            failure_state: Arc::default(),
            gating: None,
        }
    }

    /// Registers the existing data directory. Only the first call has an effect.
    ///
    /// The directory is never recreated afterwards, and if another takes its path, nothing is created, renamed or removed in
    /// that one. A directory that was moved away is consistent, and would lack anything written at its old path.
    pub fn has_home(&self, data: &Path) {
        let _ = self.data_dir.set(DataDirIdentity {
            path: data.to_owned(),
            id: self.disk.file_id(data).ok().flatten(),
        });
    }

    /// Whether the data directory was removed, moved or replaced since [`Io::has_home`]. Blocks briefly.
    pub fn has_lost_home(&self) -> bool {
        let home = self.data_dir.get();
        home.is_some_and(|home| home.is_lost(self.disk.as_ref()))
    }

    /// Records the node's cluster. Only the first call has an effect.
    pub fn has_joined(&self, cluster_id: [u8; 16]) {
        let _ = self.cluster.set(ClusterMark::of(cluster_id));
    }

    /// Lets checkpoints save producer tables. Binaries before logical version 9 would leave an outdated one after a repair.
    pub fn save_recent_producers(&self) {
        let _ = self.recent_producers.set(());
    }

    pub(crate) fn saves_recent_producers(&self) -> bool {
        self.recent_producers.get().is_some()
    }

    /// The cluster mark for this node's sidecar files; 0 before it has joined.
    pub fn cluster(&self) -> ClusterMark {
        self.cluster.get().copied().unwrap_or_default()
    }

    /// Has all journals save an index beside each segment, from now on. Call it only when no binary
    /// that would leave those files behind can start in this directory.
    pub fn index_record_times(&self) {
        let _ = self.time_indexes.set(());
    }

    pub(crate) fn indexes_record_times(&self) -> bool {
        self.time_indexes.get().is_some()
    }

    /// Replaces the cache of open segments, to set its limits.
    #[must_use]
    pub fn with_warm_files(mut self, warm: WarmFiles) -> Self {
        self.warm = Arc::new(warm);
        self
    }

    /// Bounds the bytes in the tail caches of all journals together.
    #[must_use]
    pub fn with_tail_budget(mut self, bytes: u64) -> Self {
        self.tail_cache_budget = Arc::new(TailBudget::new(bytes));
        self
    }

    /// Sets the hook that is called after a failed write or sync.
    #[must_use]
    pub fn with_fatal_hook(mut self, hook: FatalHook) -> Self {
        self.on_fatal = hook;
        self
    }

    /// Reports a failed write or sync, after which nothing is acknowledged. Logs the failure, runs the [`Io::set_fatal_hook`]
    /// callback with a timeout, then calls `on_fatal`. `group` is the Raft group that owns the failed file, if any. The caller
    /// must hold no locks.
    pub fn fatal(&self, group: Option<u64>, what: &str) {
        // A closed replica's changes are refused, which says nothing about the disk.
        if self.gating.as_ref().is_some_and(|it| it.gate.is_closed()) {
            return;
        }
        self.failure_state.mark_failed();
        tracing::error!(
            reason = what,
            "a write or sync failed: no more writes are accepted"
        );
        self.failure_state
            .record_and_wait(self.node_offload(), group, what);
        (self.on_fatal)(what);
    }

    /// Whether a write or sync has failed: nothing may be acknowledged any more.
    pub fn has_failed(&self) -> bool {
        self.failure_state.has_failed()
    }

    /// Sets the fatal hook that records a failed write or sync before `on_fatal` exits the process. It gets the Raft group and
    /// the reason, and may block. Only the first call has an effect.
    pub fn set_fatal_hook(&self, words: impl Fn(Option<u64>, &str) + Send + Sync + 'static) {
        self.failure_state.set_recorder(Box::new(words));
    }

    /// Runs an idempotent write, retrying while it waits for disk space. Any other failure is fatal to the process. Once
    /// `ends` returns true, every error is simply returned.
    pub async fn patiently(
        &self,
        group: u64,
        write: impl Fn() -> io::Result<()> + Send + Sync + 'static,
        ends: impl Fn() -> bool,
    ) -> io::Result<()> {
        let write = Arc::new(write);
        loop {
            let (io, job) = (self.clone(), Arc::clone(&write));
            let attempt = move || io.space.with_reserve(io.disk.as_ref(), || job());
            let written = offloaded(self, attempt).await?;
            let Err(error) = written else { return Ok(()) };
            if ends() {
                return Err(error);
            }
            if !self.space.may_pass(&error) {
                self.fatal(Some(group), &format!("Raft group {group}: {error}"));
                return Err(error);
            }
            if self.space.is_closed() {
                return Err(error);
            }
            tracing::debug!(group, %error, "a write is waiting for disk space");
            let (wake, woken) = tokio::sync::oneshot::channel();
            self.space.wait(group, move || {
                // The receiver is gone if the waiting task was cancelled.
                let _ = wake.send(());
            });
            // A dropped waiter ends the wait too.
            let _ = woken.await;
        }
    }

    /// Replaces a small file atomically, freeing the reserve file if the disk is full. Errors other than a full disk are fatal
    /// to the process.
    pub fn replace_file(&self, group: Option<u64>, path: &Path, parts: &[&[u8]]) -> io::Result<()> {
        let disk = self.disk.as_ref();
        let replace = || replace_file(disk, path, parts);
        let replaced = self.space.with_reserve(disk, replace);
        if let Err(error) = &replaced
            && !is_no_space(error)
        {
            self.fatal(group, &format!("{}: {error}", path.display()));
        }
        replaced
    }
}

impl fmt::Debug for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Io")
            .field("disk", &self.disk)
            .field("clock", &self.clock)
            .finish_non_exhaustive()
    }
}

/// Whether the process or the system may open no more files.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    matches!(os_error(error), Some(ENFILE | EMFILE))
}

/// Reads exactly `buf.len()` bytes at `pos`; a file that ends before is an `UnexpectedEof` error.
pub fn read_exact_at(file: &dyn DiskFile, buf: &mut [u8], pos: u64) -> io::Result<()> {
    let got = file.read_at(buf, pos)?;
    if got == buf.len() {
        return Ok(());
    }
    let what = format!(
        "wanted {} bytes at {pos}, the file ends after {got} of them",
        buf.len()
    );
    Err(io::Error::new(io::ErrorKind::UnexpectedEof, what))
}

const READ_CHUNK_BYTES: usize = 1 << 20;

/// Reads `range` in chunks and calls `each` with every chunk and its position. Stops at the first error from either.
pub(crate) fn read_in_chunks(
    file: &dyn DiskFile,
    range: std::ops::Range<u64>,
    mut each: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut buf = vec![0; READ_CHUNK_BYTES];
    let mut at = range.start;
    while at < range.end {
        let left = usize::try_from(range.end - at).unwrap_or(READ_CHUNK_BYTES);
        let part = &mut buf[..left.min(READ_CHUNK_BYTES)];
        read_exact_at(file, part, at)?;
        each(part, at)?;
        at += part.len() as u64;
    }
    Ok(())
}

/// Reads a whole file. Only for files that are small by construction.
pub fn read_file(disk: &dyn Disk, path: &Path) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    read_exact_at(file.as_ref(), &mut bytes, 0)?;
    Ok(bytes)
}

/// Reads a whole small file, or returns `None` if it does not exist.
pub fn read_if_there(disk: &dyn Disk, path: &Path) -> io::Result<Option<Bytes>> {
    match read_file(disk, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(Some(read?.into())),
    }
}

/// As [`read_if_there`], but a directory or pipe at `path` also counts as missing. Use this only for files that are rebuilt
/// when missing, never for markers that restrict the node: the path may once have held such a marker.
pub fn read_if_file(disk: &dyn Disk, path: &Path) -> io::Result<Option<Bytes>> {
    match read_if_there(disk, path) {
        Err(_) if !disk.is_file(path)? => Ok(None),
        read => read,
    }
}

/// Removes the file at `path`, if any, and returns whether there was one. Leaves a directory alone. The caller syncs the
/// parent.
pub fn remove_if_there(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let is_there = disk.exists(path)? && disk.list(path).is_err();
    if is_there {
        disk.remove_file(path)?;
    }
    Ok(is_there)
}

/// Replaces a small file atomically: writes and syncs a temporary file, renames it, and syncs the directory.
pub fn replace_file(disk: &dyn Disk, path: &Path, parts: &[&[u8]]) -> io::Result<()> {
    let mut aside = path.as_os_str().to_owned();
    aside.push(".new");
    let aside = Path::new(&aside);
    let file = disk.open(aside, OpenMode::Truncate)?;
    file.write_all_at(parts, 0)?;
    file.sync_all()?;
    match disk.rename(aside, path) {
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
            move_directory_away(disk, path)?;
            disk.rename(aside, path)?;
        }
        renamed => renamed?,
    }
    disk.sync_dir(parent(path)?)
}

/// Renames a directory that occupies a file's path to `<path>.no-file-<n>`, keeping its contents.
fn move_directory_away(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    for n in 1.. {
        let mut away = path.as_os_str().to_owned();
        away.push(format!(".no-file-{n}"));
        let away = Path::new(&away);
        if !disk.exists(away)? {
            tracing::warn!(path = %path.display(), away = %away.display(), "a directory where a file belongs was moved away");
            return disk.rename(path, away);
        }
    }
    Ok(())
}

/// The parent directory of `path`, or an `InvalidInput` error if it has none.
pub fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{} has no parent directory", path.display()),
        )
    })
}
