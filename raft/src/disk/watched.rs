//! Instruments a disk: operations in flight, sync latency, bytes read and written. [`super::Io`] wraps every disk in it.
//!
//! The wrapper adds the file's path to the errors of writes and syncs. It also removes the "no space" error kind from a failed
//! sync, so that nobody retries it like a write: the file's state is unknown.
//!
//! Times come from the monotonic clock. This module must not know how a slow sync is handled.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use super::{DirLock, Disk, DiskFile, FileId, OpenMode, Space, is_no_space};
use crate::seams::Clock;

/// A write, sync or other modifying disk operation that is in flight.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingChange {
    /// The file or directory.
    pub path: PathBuf,
    /// The operation, such as "write" or "sync".
    pub what: &'static str,
    /// How long the operation has been running.
    pub pending: Duration,
}

/// A disk's cumulative counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DiskCounts {
    /// Completed syncs of files and directories, including failed ones.
    pub syncs: u64,
    /// Failed modifying operations of any kind.
    pub failures: u64,
    /// Bytes written to files.
    pub written_bytes: u64,
    /// Bytes read from files.
    pub read_bytes: u64,
}

type SyncObserver = Box<dyn Fn(Duration) + Send + Sync>;

/// A disk's counters and operations in flight, shared between the disk and its monitors.
pub struct DiskWatch {
    clock: Arc<dyn Clock>,
    /// Operations in flight by sequence number, so oldest first: start time in microseconds, operation and path.
    in_flight: Mutex<InFlightOps>,
    /// The same for reads that may wait for the device.
    reads_in_flight: Mutex<InFlightOps>,
    /// The same for calls that look at names and lengths. One that hangs does not make the disk slow.
    lookups_in_flight: Mutex<InFlightOps>,
    syncs: AtomicU64,
    failures: AtomicU64,
    written_bytes: AtomicU64,
    read_bytes: AtomicU64,
    /// Active segments that were repaired from the tail cache.
    pub(crate) rewritten_segments: AtomicU64,
    on_sync: OnceLock<SyncObserver>,
}

#[derive(Default)]
struct InFlightOps {
    next_sequence: u64,
    /// Bounded by the number of threads that do disk I/O at once.
    by_sequence: BTreeMap<u64, InFlightOp>,
}

type InFlightOp = (u64, &'static str, Arc<Path>);

impl DiskWatch {
    fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            in_flight: Mutex::default(),
            reads_in_flight: Mutex::default(),
            lookups_in_flight: Mutex::default(),
            syncs: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
            read_bytes: AtomicU64::new(0),
            rewritten_segments: AtomicU64::new(0),
            on_sync: OnceLock::new(),
        }
    }

    /// The change that has been in flight for the longest time.
    pub fn oldest(&self) -> Option<PendingChange> {
        self.oldest_of(&self.in_flight)
    }

    /// The change or read that has been in flight for the longest time.
    pub fn slowest(&self) -> Option<PendingChange> {
        let both = [&self.in_flight, &self.reads_in_flight].map(|ops| self.oldest_of(ops));
        both.into_iter().flatten().max_by_key(|op| op.pending)
    }

    /// The calls of any kind that have been in flight for at least `least`.
    pub(crate) fn pending_for(&self, least: Duration) -> Vec<PendingChange> {
        let mut found = Vec::new();
        for ops in [
            &self.in_flight,
            &self.reads_in_flight,
            &self.lookups_in_flight,
        ] {
            let ops = ops.lock();
            let all = ops.by_sequence.values().map(|op| self.describe(op));
            found.extend(all.take_while(|op| op.pending >= least));
        }
        found
    }

    fn oldest_of(&self, ops: &Mutex<InFlightOps>) -> Option<PendingChange> {
        Some(self.describe(ops.lock().by_sequence.values().next()?))
    }

    fn describe(&self, (begun, what, path): &InFlightOp) -> PendingChange {
        let micros = self.clock.steady_micros().saturating_sub(*begun);
        PendingChange {
            path: path.to_path_buf(),
            what,
            pending: Duration::from_micros(micros),
        }
    }

    pub fn counts(&self) -> DiskCounts {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        DiskCounts {
            syncs: get(&self.syncs),
            failures: get(&self.failures),
            written_bytes: get(&self.written_bytes),
            read_bytes: get(&self.read_bytes),
        }
    }

    /// Reports the duration of every sync to `observer`. Only the first call has an effect.
    pub fn observe_syncs(&self, observer: impl Fn(Duration) + Send + Sync + 'static) {
        // A second observer would be another node on the same disk, and either one will do.
        let _ = self.on_sync.set(Box::new(observer));
    }

    fn begin(&self, ops: &Mutex<InFlightOps>, path: &Arc<Path>, what: &'static str) -> u64 {
        let op = (self.clock.steady_micros(), what, Arc::clone(path));
        let mut ops = ops.lock();
        let id = ops.next_sequence;
        ops.next_sequence += 1;
        ops.by_sequence.insert(id, op);
        id
    }

    /// Counts a sync as in flight until the result is called. For simulated disks, whose operations take no time themselves.
    pub fn simulate_sync(self: &Arc<Self>, path: &Path) -> impl FnOnce() + Send + use<> {
        let id = self.begin(&self.in_flight, &path.into(), "sync");
        let watch = Arc::clone(self);
        move || drop(watch.in_flight.lock().by_sequence.remove(&id))
    }

    fn track<T>(
        &self,
        ops: &Mutex<InFlightOps>,
        (what, path): (&'static str, &Arc<Path>),
        act: impl FnOnce() -> T,
    ) -> T {
        let id = self.begin(ops, path, what);
        let result = act();
        ops.lock().by_sequence.remove(&id);
        result
    }

    fn track_read<T>(&self, path: &Arc<Path>, read: impl FnOnce() -> T) -> T {
        self.track(&self.reads_in_flight, ("read", path), read)
    }

    fn track_lookup<T>(&self, path: impl Into<Arc<Path>>, look: impl FnOnce() -> T) -> T {
        self.track(&self.lookups_in_flight, ("lookup", &path.into()), look)
    }

    /// Runs a modifying operation, tracking it while in flight and counting a failure.
    fn track_mutation<T>(
        &self,
        path: &Arc<Path>,
        what: &'static str,
        act: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let result = self.track(&self.in_flight, (what, path), act);
        if result.is_err() {
            self.failures.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    fn track_sync(&self, path: &Arc<Path>, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let begun = self.clock.steady_micros();
        let result = self.track_mutation(path, "sync", act);
        let took = self.clock.steady_micros().saturating_sub(begun);
        self.syncs.fetch_add(1, Ordering::Relaxed);
        if let Some(observer) = self.on_sync.get() {
            observer(Duration::from_micros(took));
        }
        result.map_err(|error| {
            if is_no_space(&error) {
                io::Error::other(error.to_string())
            } else {
                error
            }
        })
    }
}

impl fmt::Debug for DiskWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskWatch")
            .field("counts", &self.counts())
            .finish_non_exhaustive()
    }
}

/// A [`Disk`] wrapper that records operations in flight, sync latency and byte counts in a [`DiskWatch`].
#[derive(Debug, Clone)]
pub struct WatchedDisk {
    inner: Arc<dyn Disk>,
    watch: Arc<DiskWatch>,
    data_dir: Arc<OnceLock<DataDirIdentity>>,
}

#[derive(Debug)]
pub(super) struct DataDirIdentity {
    pub path: PathBuf,
    /// The directory's id when it was registered; `None` if the disk reported none.
    pub id: Option<FileId>,
}

impl DataDirIdentity {
    /// Whether the directory was removed, moved or replaced. False if the disk cannot tell.
    pub fn is_lost(&self, disk: &dyn Disk) -> bool {
        self.id.is_some() && disk.file_id(&self.path).is_ok_and(|now| now != self.id)
    }
}

impl WatchedDisk {
    /// Wraps `inner`, timing its operations with `clock`.
    pub fn over(inner: Arc<dyn Disk>, clock: Arc<dyn Clock>) -> Self {
        Self {
            inner,
            watch: Arc::new(DiskWatch::new(clock)),
            data_dir: Arc::default(),
        }
    }

    /// The data directory, which must not be recreated or replaced once it is registered.
    pub(super) fn data_dir(&self) -> &Arc<OnceLock<DataDirIdentity>> {
        &self.data_dir
    }

    /// Fails if `path` is under the data directory and that directory was removed, moved or replaced.
    fn check_data_dir(&self, path: &Path) -> io::Result<()> {
        let home = self
            .data_dir
            .get()
            .filter(|home| path.starts_with(&home.path));
        match home.filter(|home| home.is_lost(self.inner.as_ref())) {
            Some(lost) => Err(io::Error::other(super::moved_away(&lost.path))),
            None => Ok(()),
        }
    }

    fn create_dirs_under(&self, home: &Path, path: &Path) -> io::Result<()> {
        let mut missing: Vec<&Path> = path.ancestors().take_while(|dir| *dir != home).collect();
        while let Some(dir) = missing.pop() {
            self.inner.create_dir(dir).map_err(|error| {
                let is_gone = error.kind() == io::ErrorKind::NotFound;
                let gone = || io::Error::new(error.kind(), super::moved_away(home));
                if is_gone { gone() } else { error }
            })?;
        }
        Ok(())
    }

    pub fn watch(&self) -> &Arc<DiskWatch> {
        &self.watch
    }

    fn track_mutation<T>(
        &self,
        path: &Path,
        what: &'static str,
        act: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.watch.track_mutation(&path.into(), what, || {
            self.check_data_dir(path)?;
            act()
        })
    }
}

impl Disk for WatchedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let open = || self.inner.open(path, mode);
        let inner = match mode {
            OpenMode::Read => self.watch.track_lookup(path, open)?,
            OpenMode::Write | OpenMode::Direct => self.watch.track_lookup(path, || {
                // Checked afterwards, so that no file of another directory can get through in between.
                let opened = open();
                self.check_data_dir(path).and(opened)
            })?,
            OpenMode::CreateNew | OpenMode::Truncate => {
                self.track_mutation(path, "create", open)?
            }
        };
        Ok(Arc::new(WatchedFile {
            inner,
            path: path.into(),
            sync_failed: Mutex::new(false),
            watch: Arc::clone(&self.watch),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.track_mutation(path, "create", || match self.data_dir.get() {
            Some(home) if path.starts_with(&home.path) => self.create_dirs_under(&home.path, path),
            _ => self.inner.create_dir_all(path),
        })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.track_mutation(path, "create", || self.inner.create_dir(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.watch.track_lookup(path, || self.inner.list(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.track_mutation(from, "rename", || self.inner.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.track_mutation(to, "create", || self.inner.link(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.track_mutation(path, "remove", || self.inner.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.track_mutation(path, "remove", || self.inner.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.watch
            .track_sync(&path.into(), || self.inner.sync_dir(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.watch.track_lookup(path, || self.inner.exists(path))
    }

    fn is_file(&self, path: &Path) -> io::Result<bool> {
        self.watch.track_lookup(path, || self.inner.is_file(path))
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        self.watch.track_lookup(path, || self.inner.file_id(path))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.watch.track_lookup(path, || self.inner.file_len(path))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.inner.lock(path)
    }

    fn lock_to_read(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.inner.lock_to_read(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.inner.space(path)
    }

    fn free_inodes(&self, path: &Path) -> io::Result<Option<u64>> {
        self.inner.free_inodes(path)
    }
}

#[derive(Debug)]
struct WatchedFile {
    inner: Arc<dyn DiskFile>,
    path: Arc<Path>,
    /// Makes a sync failure permanent. The system reports it only once per handle, and a journal shares its handle with
    /// checkpoints.
    sync_failed: Mutex<bool>,
    watch: Arc<DiskWatch>,
}

impl WatchedFile {
    fn with_error_context<T>(&self, what: &str, result: io::Result<T>) -> io::Result<T> {
        result.map_err(|error| {
            let text = format!("{}: {what}: {error}", self.path.display());
            io::Error::new(error.kind(), text)
        })
    }

    fn track_mutation(
        &self,
        what: &'static str,
        act: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.with_error_context(what, self.watch.track_mutation(&self.path, what, act))
    }

    fn track_sync(&self, act: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut failed = self.sync_failed.lock();
        let synced = match *failed {
            true => Err(io::Error::other("an earlier sync failed")),
            false => self.watch.track_sync(&self.path, act),
        };
        *failed = synced.is_err();
        self.with_error_context("sync", synced)
    }
}

impl DiskFile for WatchedFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let read = || self.inner.read_at(buf, pos);
        let got = self.watch.track_read(&self.path, read)?;
        self.watch
            .read_bytes
            .fetch_add(got as u64, Ordering::Relaxed);
        Ok(got)
    }

    fn read_to_vec(&self, len: usize, pos: u64) -> io::Result<Vec<u8>> {
        let read = || self.inner.read_to_vec(len, pos);
        let buf = self.watch.track_read(&self.path, read)?;
        self.watch
            .read_bytes
            .fetch_add(buf.len() as u64, Ordering::Relaxed);
        Ok(buf)
    }

    fn read_cached(&self, len: usize, pos: u64) -> Option<Vec<u8>> {
        let buf = self.inner.read_cached(len, pos)?;
        self.watch
            .read_bytes
            .fetch_add(buf.len() as u64, Ordering::Relaxed);
        Some(buf)
    }

    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        self.track_mutation("write", || self.inner.write_all_at(parts, pos))?;
        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        self.watch.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn start_writeback(&self) {
        self.inner.start_writeback();
    }

    fn sync_data(&self) -> io::Result<()> {
        self.track_sync(|| self.inner.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.track_sync(|| self.inner.sync_all())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.track_mutation("set the length", || self.inner.set_len(len))
    }

    fn keep_room(&self, pos: u64, bytes: u64) -> io::Result<()> {
        self.track_mutation("preallocate", || self.inner.keep_room(pos, bytes))
    }

    fn id(&self) -> io::Result<FileId> {
        self.watch
            .track_lookup(Arc::clone(&self.path), || self.inner.id())
    }

    fn len(&self) -> io::Result<u64> {
        self.watch
            .track_lookup(Arc::clone(&self.path), || self.inner.len())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.track_mutation("allocate", || self.inner.allocate(len))
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.watch
            .track_lookup(Arc::clone(&self.path), || self.inner.drop_cached())
    }
}

#[cfg(test)]
mod tests {
    use super::super::sim::Call;
    use super::super::{RealDisk, SimDisk};
    use super::*;
    use crate::seams::SystemClock;

    #[derive(Debug, Default)]
    struct Hands(AtomicU64);

    impl Clock for Hands {
        fn now_micros(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn watched() -> (SimDisk, WatchedDisk, Arc<Hands>) {
        let (sim, clock) = (SimDisk::new(), Arc::new(Hands::default()));
        let disk = WatchedDisk::over(Arc::new(sim.clone()), Arc::clone(&clock) as _);
        disk.create_dir_all(Path::new("/d")).expect("made");
        (sim, disk, clock)
    }

    #[test]
    fn a_lock_to_read_writes_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("lock");
        let disk = WatchedDisk::over(Arc::new(RealDisk), Arc::new(SystemClock));
        assert!(disk.lock_to_read(&path).is_err(), "the file is not created");
        disk.open(&path, OpenMode::CreateNew).expect("made");
        let _lock = disk.lock_to_read(&path).expect("not locked yet");
        assert_eq!(disk.file_len(&path).expect("readable"), 0);
    }

    #[test]
    fn a_directory_that_was_moved_away_is_not_made_again() {
        let (sim, disk, _) = watched();
        let (home, inside) = (Path::new("/d/home"), Path::new("/d/home/groups/7"));
        disk.create_dir_all(home).expect("made");
        let known = DataDirIdentity {
            path: home.into(),
            id: None,
        };
        disk.data_dir().set(known).expect("the first");
        disk.create_dir_all(inside).expect("made");
        disk.remove_dir_all(&home.join("groups")).expect("removed");
        disk.create_dir_all(inside)
            .expect("its own may be made again");
        disk.remove_dir_all(home).expect("removed");
        let refused = disk.create_dir_all(inside).expect_err("it is gone");
        assert!(refused.to_string().contains("/d/home: the data directory"));
        assert!(!sim.exists(home).expect("readable"));
    }

    #[test]
    fn nothing_is_changed_in_a_directory_that_took_the_data_directorys_place() {
        let dir = tempfile::tempdir().expect("a directory");
        let (home, moved) = (dir.path().join("home"), dir.path().join("moved"));
        let disk = WatchedDisk::over(Arc::new(RealDisk), Arc::new(SystemClock));
        disk.create_dir_all(&home).expect("made");
        let id = disk.file_id(&home).expect("known");
        let path = home.clone();
        disk.data_dir()
            .set(DataDirIdentity { path, id })
            .expect("the first");
        let file = home.join("file");
        disk.open(&file, OpenMode::CreateNew).expect("made");
        disk.rename(&home, &moved).expect("a free name");
        RealDisk.create_dir_all(&home).expect("made");
        RealDisk.open(&file, OpenMode::CreateNew).expect("made");
        let other = home.join("other");
        let refused = [
            disk.open(&file, OpenMode::Write).map(drop),
            disk.open(&file, OpenMode::Direct).map(drop),
            disk.open(&file, OpenMode::Truncate).map(drop),
            disk.open(&other, OpenMode::CreateNew).map(drop),
            disk.create_dir_all(&other),
            disk.create_dir(&other),
            disk.rename(&file, &other),
            disk.remove_file(&file),
        ];
        for refused in refused {
            let error = refused.expect_err("it is another directory");
            assert!(error.to_string().contains("was removed, moved or replaced"));
        }
        assert_eq!(disk.list(&home).expect("readable"), ["file"]);
    }

    #[test]
    fn a_sync_that_hangs_is_seen_with_its_age_and_gone_when_it_returns() {
        let (sim, disk, clock) = watched();
        let file = disk
            .open(Path::new("/d/f"), OpenMode::CreateNew)
            .expect("made");
        file.write_all_at(&[b"abc", b"de"], 0).expect("written");
        let (watch, hands) = (Arc::clone(disk.watch()), Arc::clone(&clock));
        let seen: Arc<Mutex<Option<PendingChange>>> = Arc::default();
        let found = Arc::clone(&seen);
        sim.set_fault(Some(Box::new(move |call, _| {
            if call == Call::Sync {
                hands.0.fetch_add(1_500_000, Ordering::Relaxed);
                *found.lock() = watch.oldest();
            }
            None
        })));
        let told = Arc::new(Mutex::new(Vec::new()));
        let tell = Arc::clone(&told);
        disk.watch()
            .observe_syncs(move |took| tell.lock().push(took));
        file.sync_data().expect("synced");
        let oldest = seen.lock().take().expect("it was under way");
        assert_eq!(oldest.path, Path::new("/d/f"));
        assert_eq!(oldest.pending, Duration::from_millis(1_500));
        assert_eq!(disk.watch().oldest(), None);
        assert_eq!(*told.lock(), [Duration::from_millis(1_500)]);
        let counts = disk.watch().counts();
        assert_eq!((counts.syncs, counts.written_bytes), (1, 5));
    }

    #[test]
    fn errors_name_the_file_and_a_sync_never_says_no_space() {
        let (sim, disk, _) = watched();
        let file = disk
            .open(Path::new("/d/f"), OpenMode::CreateNew)
            .expect("made");
        sim.set_fault(Some(Box::new(|call, _| {
            matches!(call, Call::Sync | Call::Write).then(|| io::ErrorKind::StorageFull.into())
        })));
        let write = file.write_all_at(&[b"x"], 0).expect_err("no space");
        assert!(is_no_space(&write) && write.to_string().contains("/d/f"));
        let sync = file.sync_data().expect_err("no space");
        assert!(!is_no_space(&sync) && sync.to_string().contains("/d/f"));
        assert_eq!(disk.watch().counts().failures, 2);
        sim.set_fault(None);
        file.sync_data().expect_err("a failed sync is final");
    }
}
