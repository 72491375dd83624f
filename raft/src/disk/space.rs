//! Free disk space, and what a writer does without any.
//!
//! A write that fails for lack of space can be repeated as long as no sync came between. The writer releases the reserve file
//! and retries. If that fails too, it parks its work at the [`SpaceGate`] until the disk monitor calls [`SpaceGate::retry`]. No
//! thread blocks meanwhile.
//!
//! * Without a monitor ([`SpaceGate::attend`]), a full disk is as fatal as any other failure. Once the gate is closed, the
//!   write fails and the process goes on.
//! * A sync that reports "no space" has failed and is never retried.
//! * Each writer parks at most one job, which bounds the waiters.
//!
//! The gate must not know the configured floors, or what is waiting.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Disk;

/// The free and total space of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes that this process may still write.
    pub free_bytes: u64,
    /// The size of the file system.
    pub total_bytes: u64,
}

/// How short of space a disk is. The numbers are sent between nodes and must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[repr(u8)]
pub enum SpaceLevel {
    /// At or above the soft floor.
    #[default]
    Enough = 0,
    /// Below the soft floor: the node should be given no new data.
    Low = 1,
    /// Below the hard floor, or a write failed for lack of space: new messages are refused.
    Full = 2,
}

impl SpaceLevel {
    /// Decodes a level. Unknown numbers count as `Full`.
    pub fn from_number(number: u8) -> Self {
        match number {
            0 => Self::Enough,
            1 => Self::Low,
            _ => Self::Full,
        }
    }

    /// The level's name for display.
    pub fn name(self) -> &'static str {
        match self {
            Self::Enough => "enough",
            Self::Low => "low",
            Self::Full => "full",
        }
    }
}

/// Whether the error means a full disk or an exceeded disk quota.
pub fn is_no_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// The bytes that message data leaves free on a full disk, for votes, trims, markers, the controller's log and the next start.
/// Without them nothing could be deleted.
pub const LEFT_BYTES: u64 = 2 << 20;

type SpaceCallback = Box<dyn FnOnce() + Send>;

/// Tracks a node's free space level, and parks the writes that wait for disk space.
#[derive(Default)]
pub struct SpaceGate {
    level: AtomicU8,
    exhausted: AtomicBool,
    /// Bytes of data after which the monitor is woken; 0: never.
    bytes_until_wake: AtomicU64,
    has_monitor: AtomicBool,
    closed: AtomicBool,
    disk_full_count: AtomicU64,
    inner: Mutex<Inner>,
    monitor_wake: Notify,
}

#[derive(Default)]
struct Inner {
    /// The path of the reserve file, until a full disk frees it.
    reserve_file: Option<PathBuf>,
    waiters: Vec<(u64, SpaceCallback)>,
    nodes_low_on_space: BTreeSet<NodeId>,
}

impl SpaceGate {
    /// The level that the disk monitor last set, or `Full` if a write has failed for lack of space since.
    pub fn level(&self) -> SpaceLevel {
        SpaceLevel::from_number(self.level.load(Ordering::Acquire))
    }

    pub fn is_full(&self) -> bool {
        self.level() == SpaceLevel::Full
    }

    /// Called by the disk monitor.
    pub fn set_level(&self, level: SpaceLevel) {
        self.level.store(level as u8, Ordering::Release);
    }

    /// Whether the disk is full and most of the space below the hard floor is gone too.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.is_full() && self.exhausted.load(Ordering::Acquire)
    }

    /// Called by the disk monitor. While the disk is full and exhausted, replicas append only entries needed to free space.
    pub fn set_exhausted(&self, exhausted: bool) {
        self.exhausted.store(exhausted, Ordering::Release);
    }

    /// Called by the disk monitor with the nodes that report `Low` or `Full`.
    pub fn set_short_nodes(&self, nodes: BTreeSet<NodeId>) {
        self.inner.lock().nodes_low_on_space = nodes;
    }

    pub(crate) fn is_node_low_on_space(&self, node: NodeId) -> bool {
        self.inner.lock().nodes_low_on_space.contains(&node)
    }

    /// Completes [`SpaceGate::news`] after `bytes` more bytes of data are written. 0 disables this.
    pub fn wake_after(&self, bytes: u64) {
        self.bytes_until_wake.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn count_written(&self, bytes: u64) {
        let count = |left: u64| (left > 0).then(|| left.saturating_sub(bytes));
        let before = self
            .bytes_until_wake
            .try_update(Ordering::Relaxed, Ordering::Relaxed, count);
        if before.is_ok_and(|left| left <= bytes) {
            self.monitor_wake.notify_one();
        }
    }

    /// Declares that a disk monitor will call [`SpaceGate::retry`], which allows writers to wait for space.
    pub fn attend(&self) {
        self.has_monitor.store(true, Ordering::Release);
    }

    /// Registers an existing reserve file, which is deleted to free space when a write finds the disk full.
    pub fn set_reserve(&self, path: PathBuf) {
        self.inner.lock().reserve_file = Some(path);
    }

    /// Whether a reserve file is registered and has not been freed.
    pub fn has_reserve(&self) -> bool {
        self.inner.lock().reserve_file.is_some()
    }

    /// How many writes have failed for lack of space.
    pub fn hits(&self) -> u64 {
        self.disk_full_count.load(Ordering::Relaxed)
    }

    /// Records that a write failed for lack of space: sets the level to `Full` if a monitor is running, and deletes the
    /// reserve file. True if that freed space, so that a retry may succeed.
    pub fn hit(&self, disk: &dyn Disk) -> bool {
        self.disk_full_count.fetch_add(1, Ordering::Relaxed);
        self.set_exhausted(true);
        if self.has_monitor.load(Ordering::Acquire) && !self.is_full() {
            self.set_level(SpaceLevel::Full);
            // Wake the monitor only on the change to `Full`. Otherwise waiting writers would retry in a busy loop.
            self.monitor_wake.notify_one();
        }
        let reserve = self.inner.lock().reserve_file.take();
        let Some(path) = reserve else { return false };
        match disk.remove_file(&path) {
            Ok(()) => {
                tracing::warn!(path = %path.display(), "no space left on the disk: the reserve is freed");
                true
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the reserve can't be freed");
                false
            }
        }
    }

    /// Runs an idempotent write. If the disk is full, frees the reserve file and tries once more.
    pub fn with_reserve<T>(
        &self,
        disk: &dyn Disk,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        match write() {
            Err(error) if is_no_space(&error) && self.hit(disk) => write(),
            other => other,
        }
    }

    /// As [`SpaceGate::with_reserve`], for `bytes` of message data in `dir`. While the level is `Full`, fails if the write
    /// would leave less than [`LEFT_BYTES`] free.
    pub fn with_room<T>(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        bytes: u64,
        write: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        self.with_reserve(disk, || {
            if self.is_full() && disk.space(dir)?.free_bytes < bytes.saturating_add(LEFT_BYTES) {
                let left = format!(
                    "the disk is full: its last {LEFT_BYTES} bytes are reserved for Raft state"
                );
                return Err(io::Error::new(io::ErrorKind::StorageFull, left));
            }
            write().inspect(|_| self.count_written(bytes))
        })
    }

    /// Whether `error` is a full disk and a monitor is running, so that the writer may wait instead of failing. If the gate is
    /// closed the writer gives up, which is not a disk failure either.
    pub fn may_pass(&self, error: &io::Error) -> bool {
        is_no_space(error) && self.has_monitor.load(Ordering::Acquire)
    }

    /// Parks `waiter` until there may be disk space. If the gate is closed, `waiter` runs at once and must give up. `key` is
    /// for [`SpaceGate::retry_one`].
    pub fn wait(&self, key: u64, waiter: impl FnOnce() + Send + 'static) {
        let waiter: SpaceCallback = Box::new(waiter);
        let mut inner = self.inner.lock();
        if self.closed.load(Ordering::Acquire) {
            drop(inner);
            return waiter();
        }
        inner.waiters.push((key, waiter));
    }

    /// The number of parked writes.
    pub fn waiting(&self) -> usize {
        self.inner.lock().waiters.len()
    }

    /// Whether work with this key waits for disk space.
    pub fn is_waiting(&self, key: u64) -> bool {
        self.inner.lock().waiters.iter().any(|(of, _)| *of == key)
    }

    /// Wakes all parked writes. They park again if the disk is still full.
    pub fn retry(&self) {
        let waiting = std::mem::take(&mut self.inner.lock().waiters);
        waiting.into_iter().for_each(|(_, waiter)| waiter());
    }

    /// Wakes the writes parked under `key`.
    pub fn retry_one(&self, key: u64) {
        let mut inner = self.inner.lock();
        let (these, others) = std::mem::take(&mut inner.waiters)
            .into_iter()
            .partition(|(of, _)| *of == key);
        inner.waiters = others;
        drop(inner);
        let these: Vec<(u64, SpaceCallback)> = these;
        these.into_iter().for_each(|(_, waiter)| waiter());
    }

    /// For shutdown: wakes all parked writes, and parks no more.
    pub fn close(&self) {
        {
            let _inner = self.inner.lock();
            self.closed.store(true, Ordering::Release);
        }
        self.retry();
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Completes when a failed write has raised the level to `Full`, or the count of [`SpaceGate::wake_after`] is reached. An
    /// event since the last call counts.
    pub async fn news(&self) {
        self.monitor_wake.notified().await;
    }
}

impl fmt::Debug for SpaceGate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SpaceGate")
            .field("level", &self.level())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::super::{OpenMode, SimDisk};
    use super::*;

    fn no_space() -> io::Error {
        io::ErrorKind::StorageFull.into()
    }

    #[test]
    fn nobody_waits_where_nobody_watches() {
        let gate = SpaceGate::default();
        assert!(!gate.may_pass(&no_space()));
        gate.attend();
        assert!(gate.may_pass(&no_space()));
        assert!(!gate.may_pass(&io::Error::other("broken")));
    }

    #[test]
    fn data_leaves_the_last_of_a_full_disk() {
        let (disk, dir) = (SimDisk::new(), Path::new("/data"));
        disk.create_dir_all(dir).expect("made");
        let gate = SpaceGate::default();
        gate.attend();
        let free = |free_bytes| {
            disk.set_space(Space {
                free_bytes,
                total_bytes: 10 * LEFT_BYTES,
            });
        };
        let write = |bytes| gate.with_room(&disk, dir, bytes, || Ok(()));
        free(0);
        write(10).expect("not known to be full: the disk itself says so");
        gate.set_level(SpaceLevel::Full);
        free(LEFT_BYTES + 9);
        assert!(is_no_space(&write(10).expect_err("one byte short")));
        write(9).expect("room enough");
    }

    #[test]
    fn the_monitor_is_woken_once_when_its_bytes_are_written() {
        use futures_util::FutureExt;
        let (disk, gate) = (SimDisk::new(), SpaceGate::default());
        let wakes = |bytes| {
            let written = gate.with_room(&disk, Path::new("/"), bytes, || Ok(()));
            written.expect("not full");
            gate.news().now_or_never().is_some()
        };
        gate.wake_after(100);
        assert_eq!([60, 60, 60].map(wakes), [false, true, false]);
    }

    #[test]
    fn the_reserve_is_freed_once_and_the_write_tried_again() {
        let disk = SimDisk::new();
        let path = Path::new("/data/reserve");
        disk.create_dir_all(Path::new("/data")).expect("made");
        disk.open(path, OpenMode::CreateNew).expect("made");
        let gate = SpaceGate::default();
        gate.attend();
        gate.set_reserve(path.to_owned());
        let mut tries = 0;
        let mut write = || {
            tries += 1;
            if tries == 1 { Err(no_space()) } else { Ok(()) }
        };
        gate.with_reserve(&disk, &mut write).expect("room now");
        assert!(!disk.exists(path).expect("a live disk"));
        assert!(gate.is_full());
        let again = gate.with_reserve(&disk, || Err::<(), _>(no_space()));
        assert!(is_no_space(&again.expect_err("no reserve any more")));
        assert_eq!(gate.hits(), 2);
    }

    #[test]
    fn closing_ends_the_wait_and_later_waits() {
        let gate = SpaceGate::default();
        gate.attend();
        let ran = Arc::new(AtomicU64::new(0));
        let waiter = |ran: &Arc<AtomicU64>| {
            let ran = Arc::clone(ran);
            move || {
                ran.fetch_add(1, Ordering::Relaxed);
            }
        };
        gate.wait(1, waiter(&ran));
        gate.wait(2, waiter(&ran));
        gate.retry_one(2);
        assert_eq!((ran.load(Ordering::Relaxed), gate.waiting()), (1, 1));
        gate.close();
        assert_eq!((ran.load(Ordering::Relaxed), gate.waiting()), (2, 0));
        gate.wait(3, waiter(&ran));
        assert_eq!(ran.load(Ordering::Relaxed), 3);
    }
}
