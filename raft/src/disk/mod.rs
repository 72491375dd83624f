//! The disk seam: files, directories, and the place where blocking work runs.
//!
//! Everything that Imprint keeps goes through [`Disk`] and [`DiskFile`]. [`RealDisk`] is the file system; [`SimDisk`] is a
//! model of one that forgets what was not synced. What a caller may rely on:
//!
//! * A write is durable after a later [`DiskFile::sync_data`] (or `sync_all`) of that file returned success.
//! * Creation, renaming and removal of a name is durable after [`Disk::sync_dir`] of its directory returned success.
//! * [`Disk::create_dir_all`] is durable when it returns.
//! * After a failed write or sync nothing is known of the file. Nobody retries: see [`Io::fatal`].
//!
//! Nothing here knows what the files hold.

mod cluster_mark;
mod end;
mod offload;
mod real;
pub mod sim;
mod space;
mod tails;
mod warm;
mod watched;
mod window;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
pub use cluster_mark::ClusterMark;
pub use offload::{InlineOffload, Offload, RealOffload, offloaded};
pub use real::RealDisk;
pub use sim::SimDisk;
pub use space::{LEFT_BYTES, Space, SpaceGate, SpaceLevel, is_no_space};
pub(crate) use tails::TailBudget;
pub use warm::{Cooling, DEFAULT_WARM_BYTES, DEFAULT_WARM_FILES, WarmFiles};
pub use watched::{DiskCounts, DiskWatch, PendingChange, WatchedDisk};
pub(crate) use window::{SCAN_BYTES, Window, is_lost, scan_len, unless_lost};

use crate::seams::Clock;
use end::End;
use watched::Home;

/// How [`Disk::open`] opens a file. All modes but `Read` allow writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// The file has to exist and is only read.
    Read,
    /// The file has to exist.
    Write,
    /// The file must not exist yet.
    CreateNew,
    /// The file is made if it is not there, and emptied if it is.
    Truncate,
}

/// Tells one file or directory from another, whatever its name is now. Means something only while a handle on the file is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    node: u64,
}

/// One file system.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Makes a directory and all above it, and syncs every directory that got a new name.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory in one that is there, durably. Nothing is done if there is one of that name.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// Names in a directory, sorted, without their path.
    fn list(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Gives a file or directory another name, replacing a file that has it.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file's name.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Whether a file or directory has this name. An unreadable parent is an error, never "no".
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Whether an ordinary file has this name: no directory, no pipe, no link to what isn't there.
    fn is_file(&self, path: &Path) -> io::Result<bool> {
        Ok(self.exists(path)? && self.list(path).is_err())
    }
    /// Which file has this name, if one has: that of an open [`DiskFile`], unless somebody took the name away from it.
    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>>;
    /// A file's length, without opening it.
    fn file_len(&self, path: &Path) -> io::Result<u64>;
    /// Takes an exclusive lock on a file, made if need be; `WouldBlock` if another process or caller has it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>>;
    /// As [`Disk::lock`], of a file that is there, for who writes nothing: also where nothing may be written.
    fn lock_to_read(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.lock(path)
    }
    /// Room on the file system that holds this file or directory.
    fn space(&self, path: &Path) -> io::Result<Space>;
}

/// One open file. All methods take `&self` and positions, so any number of threads may share it.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Reads at `pos` until `buf` is full or the file ends; returns how many bytes that were.
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize>;
    /// As [`DiskFile::read_at`], into a new buffer of up to `len` bytes.
    fn read_to_vec(&self, len: usize, pos: u64) -> io::Result<Vec<u8>> {
        let mut buf = vec![0; len];
        let got = self.read_at(&mut buf, pos)?;
        buf.truncate(got);
        Ok(buf)
    }
    /// Up to `len` bytes at `pos` from the page cache, without blocking. `None` if it has none, or the system can't tell.
    fn read_cached(&self, _len: usize, _pos: u64) -> Option<Vec<u8>> {
        None
    }
    /// Writes all parts one after the other from `pos` on.
    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()>;
    /// Makes the contents durable, with the metadata that is needed to read them back.
    fn sync_data(&self) -> io::Result<()>;
    /// Makes the contents and all metadata durable.
    fn sync_all(&self) -> io::Result<()>;
    /// Cuts the file, or extends it with zeros. Durable with the next sync.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Asks that what is in memory of the file and is on the medium already be read from there the next time. What was not
    /// written yet stays. A disk without a cache does nothing.
    fn drop_cached(&self) -> io::Result<()> {
        Ok(())
    }
    /// Which file this is.
    fn id(&self) -> io::Result<FileId>;
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Keeps room for so many bytes from `pos` on, which nobody else can take, and leaves the file's length as it is. A disk that can't
    /// does nothing.
    fn keep_room(&self, _pos: u64, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
    /// Takes up room for this many bytes, by writing zeros where the file system knows no shorter way.
    fn allocate(&self, len: u64) -> io::Result<()> {
        extend_with_zeros(self, len)
    }
}

/// The portable way to allocate disk space.
pub(crate) fn extend_with_zeros(file: &(impl DiskFile + ?Sized), len: u64) -> io::Result<()> {
    static PIECE: [u8; 64 << 10] = [0; 64 << 10];
    let mut at = file.len()?;
    while at < len {
        let piece = PIECE
            .len()
            .min(usize::try_from(len - at).unwrap_or(PIECE.len()));
        file.write_all_at(&[&PIECE[..piece]], at)?;
        at += piece as u64;
    }
    Ok(())
}

/// What is said where a node's data directory is not in its place any more.
pub fn moved_away(data: &Path) -> String {
    format!(
        "{}: the data directory was removed, moved or replaced while the node was running; put it back before the next start",
        data.display()
    )
}

/// Held for as long as the owner may use the directory; released when dropped.
pub trait DirLock: Send + Sync + fmt::Debug {}

/// What a failed write or sync calls, once per log: the process is expected to say why and to exit.
pub type FatalHook = Arc<dyn Fn(&str) + Send + Sync>;

/// What the storage modules need from outside.
#[derive(Clone)]
pub struct Io {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// Where blocking work runs.
    pub offload: Arc<dyn Offload>,
    /// Wall-clock time for stamps.
    pub clock: Arc<dyn Clock>,
    /// Called when a write or sync failed; see [`FatalHook`].
    pub on_fatal: FatalHook,
    /// The cache of open segments; one for all logs of a node.
    pub warm: Arc<WarmFiles>,
    /// The memory of all tail caches.
    pub(crate) tails: Arc<TailBudget>,
    /// What the disk is busy with.
    pub watch: Arc<DiskWatch>,
    /// Whether there is disk space on it, and who waits for some.
    pub space: Arc<SpaceGate>,
    /// The data directory, once the node has it.
    home: Arc<OnceLock<Home>>,
    /// Whose data it holds, once the node has joined a cluster.
    cluster: Arc<OnceLock<ClusterMark>>,
    /// What became of it.
    end: Arc<End>,
}

impl Io {
    /// Bundles the three seams and watches the disk; a fatal error is only logged until [`Io::with_fatal_hook`] says otherwise.
    pub fn new(disk: Arc<dyn Disk>, offload: Arc<dyn Offload>, clock: Arc<dyn Clock>) -> Self {
        let disk = WatchedDisk::over(disk, Arc::clone(&clock));
        let (watch, home) = (Arc::clone(disk.watch()), Arc::clone(disk.home()));
        Self {
            disk: Arc::new(disk),
            offload,
            clock,
            on_fatal: Arc::new(|_| {}),
            warm: Arc::default(),
            tails: Arc::new(TailBudget::new(u64::MAX)),
            watch,
            space: Arc::default(),
            home,
            cluster: Arc::default(),
            end: Arc::default(),
        }
    }

    /// Says that the data directory is there. From now on nobody makes it, and nothing in another one that took its place is made,
    /// renamed or removed: where somebody moved it away it is whole, and what is written in its old place would be missing there. The
    /// first call counts.
    pub fn has_home(&self, data: &Path) {
        let _ = self.home.set(Home {
            path: data.to_owned(),
            id: self.disk.file_id(data).ok().flatten(),
        });
    }

    /// Whether the data directory was removed, moved or replaced since. Blocks for a moment.
    pub fn has_lost_home(&self) -> bool {
        let home = self.home.get();
        home.is_some_and(|home| home.is_lost(self.disk.as_ref()))
    }

    /// Says which cluster the node belongs to. The first call counts: it belongs to no second one.
    pub fn has_joined(&self, cluster_id: [u8; 16]) {
        let _ = self.cluster.set(ClusterMark::of(cluster_id));
    }

    /// What small files of this node are marked with.
    pub fn cluster(&self) -> ClusterMark {
        self.cluster.get().copied().unwrap_or_default()
    }

    /// Bounds what stays open after use.
    #[must_use]
    pub fn with_warm_files(mut self, warm: WarmFiles) -> Self {
        self.warm = Arc::new(warm);
        self
    }

    /// Bounds the bytes in the tail caches of all journals together.
    #[must_use]
    pub fn with_tail_budget(mut self, bytes: u64) -> Self {
        self.tails = Arc::new(TailBudget::new(bytes));
        self
    }

    /// Replaces what is called after a failed write or sync.
    #[must_use]
    pub fn with_fatal_hook(mut self, hook: FatalHook) -> Self {
        self.on_fatal = hook;
        self
    }

    /// Reports a failed write or sync: it is logged, the last words are written if that takes no longer than a moment, then
    /// the hook decides. From here on nothing is acknowledged. `group` is the one whose file failed, if it was one's. Called
    /// without locks.
    pub fn fatal(&self, group: Option<u64>, what: &str) {
        self.end.note();
        tracing::error!(
            reason = what,
            "a write or sync failed: no more writes are accepted"
        );
        self.end.come(self.offload.as_ref(), group, what);
        (self.on_fatal)(what);
    }

    /// Whether a write or sync has failed: nothing may be acknowledged any more.
    pub fn has_failed(&self) -> bool {
        self.end.has_failed()
    }

    /// Has `words` called, with the group and the reason, before the hook of a failed write or sync. May block. The first
    /// caller is heard, later ones are not.
    pub fn set_last_words(&self, words: impl Fn(Option<u64>, &str) + Send + Sync + 'static) {
        self.end.set_last_words(Box::new(words));
    }

    /// Does a write that harms nothing when it is done again: where there is no disk space it waits for some. Any other failure is
    /// final for the process. Once `ends` says so, a failure of either kind is the caller's alone.
    pub async fn patiently(
        &self,
        group: u64,
        write: impl Fn() -> io::Result<()> + Send + Sync + 'static,
        ends: impl Fn() -> bool,
    ) -> io::Result<()> {
        let write = Arc::new(write);
        loop {
            let (tell, told) = tokio::sync::oneshot::channel();
            let (io, job) = (self.clone(), Arc::clone(&write));
            self.offload.run(Box::new(move || {
                let written = io.space.with_reserve(io.disk.as_ref(), || job());
                // Nobody hears it when the waiting task was cancelled.
                let _ = tell.send(written);
            }));
            let written = told.await;
            let written = written.unwrap_or_else(|_| Err(io::Error::other("the job did not run")));
            let Err(error) = written else { return Ok(()) };
            // Whoever ends has closed what was to be written: that says nothing of the disk.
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
                // Nobody hears it when the waiting task was cancelled.
                let _ = wake.send(());
            });
            // A gate that is gone lets nobody wait.
            let _ = woken.await;
        }
    }

    /// Replaces a small file, with the help of the reserve where there is no disk space. Any other failure is final for the process.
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

/// Bytes that [`in_parts`] reads at a time.
const PART_BYTES: usize = 1 << 20;

/// Gives a range of a file part by part, each with its position. Stops at the first error, its own or the reader's.
pub(crate) fn in_parts(
    file: &dyn DiskFile,
    range: std::ops::Range<u64>,
    mut each: impl FnMut(&[u8], u64) -> io::Result<()>,
) -> io::Result<()> {
    let mut buf = vec![0; PART_BYTES];
    let mut at = range.start;
    while at < range.end {
        let left = usize::try_from(range.end - at).unwrap_or(PART_BYTES);
        let part = &mut buf[..left.min(PART_BYTES)];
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

/// Reads a whole small file, if it is there. One that goes meanwhile is not there.
pub fn read_if_there(disk: &dyn Disk, path: &Path) -> io::Result<Option<Bytes>> {
    match read_file(disk, path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => Ok(Some(read?.into())),
    }
}

/// As [`read_if_there`], for a file that is rebuilt where it is missing: a directory or a pipe with its name is not it, and who writes
/// the file puts it in its place. Not for marks of what a node may not do: what has such a name might have been one.
pub fn read_if_file(disk: &dyn Disk, path: &Path) -> io::Result<Option<Bytes>> {
    match read_if_there(disk, path) {
        Err(_) if !disk.is_file(path)? => Ok(None),
        read => read,
    }
}

/// Removes a file, if it is there, and says whether it was: a directory with its name is not it. The caller syncs the directory.
pub fn remove_if_there(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let is_there = disk.exists(path)? && disk.list(path).is_err();
    if is_there {
        disk.remove_file(path)?;
    }
    Ok(is_there)
}

/// Replaces a small file so that a crash leaves the old or the new contents: written aside, synced, renamed, directory
/// synced.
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

/// Somebody has made a directory where a file belongs. It keeps what is in it, under another name.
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

/// The directory that a path lies in.
pub fn parent(path: &Path) -> io::Result<&Path> {
    path.parent().ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{} has no parent directory", path.display()),
        )
    })
}
