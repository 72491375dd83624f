//! A disk in memory that forgets what was not synced.
//!
//! # What does it model?
//!
//! * A file has its contents as the running system sees them and a durable state; writes and truncations are pending
//!   until the file is synced. A sync of one file says nothing of another.
//! * A directory's names are durable after `sync_dir` of that directory. Changes of names are kept in order: after a crash
//!   a prefix of the unsynced ones is there, as on a journalling file system. Making a directory is durable at once, and
//!   does not count as a change.
//! * [`SimDisk::crash`] is a power cut: [`Loss`] says what happens to what was pending. Handles and locks from before are
//!   dead: their reads, writes and syncs fail.
//! * [`SimDisk::power_off_at`] makes every change from the n-th on fail, so that a test can stop a program between any two
//!   of them. Reads still succeed, since they change nothing.
//!
//! Everything is kept in ordered maps and drawn from the caller's seed: the same calls give the same disk.

mod changes;
mod file;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};

use super::{DirLock, Disk, DiskFile, FileId, OpenMode, Space};
use changes::{ContentChange, NameChange, SplitMix, apply_change, surviving_changes};
use file::SimFile;

/// How a power cut treats unsynced changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// All are lost.
    DropAll,
    /// Each write survives or is lost independently.
    KeepSome,
    /// As `KeepSome`, and a write may be torn at sector boundaries.
    Tear,
    /// All survive.
    KeepAll,
}

/// The kinds of calls that a fault hook sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    /// `open` in a mode that creates or empties the file, or `link` with the new path.
    Create,
    /// `open` of an existing file, `list`, `exists` or `space`.
    Open,
    /// `file_len` or `file_id`.
    Stat,
    /// A positioned read, or `len`.
    Read,
    /// A positioned write.
    Write,
    /// `set_len` or `allocate`.
    SetLen,
    /// `keep_room`, where [`SimDisk::honour_reservations`] applies.
    Reserve,
    /// `sync_data` or `sync_all`.
    Sync,
    /// `rename`; the path is the old one.
    Rename,
    /// `remove_file` or `remove_dir_all`.
    Remove,
    /// `sync_dir`.
    SyncDir,
}

impl Call {
    fn is_mutating(self) -> bool {
        !matches!(self, Self::Open | Self::Stat | Self::Read | Self::Reserve)
    }
}

/// Decides whether a call fails.
pub type FaultHook = Box<dyn FnMut(Call, &Path) -> Option<io::Error> + Send>;

type CallObserver = Box<dyn Fn(Call, &Path) + Send + Sync>;

/// An in-memory disk that loses unsynced changes in a simulated power cut. Clones share the same disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    observer: Arc<OnceLock<CallObserver>>,
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimDisk")
    }
}

#[derive(Default)]
struct State {
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    inode_by_path: BTreeMap<PathBuf, u64>,
    durable_inode_by_path: BTreeMap<PathBuf, u64>,
    unsynced_name_changes: Vec<NameChange>,
    dirs: BTreeSet<PathBuf>,
    locks: BTreeSet<PathBuf>,
    boot_count: u64,
    mutation_count: u64,
    power_off_at_mutation: Option<u64>,
    sync_counts: BTreeMap<PathBuf, u64>,
    fault_hook: Option<FaultHook>,
    ignores_syncs: bool,
    open_files: usize,
    space: Option<Space>,
    reserves_for: Option<fn(&Path) -> bool>,
}

#[derive(Default)]
struct Inode {
    path: PathBuf,
    contents: Vec<u8>,
    durable_contents: Vec<u8>,
    unsynced_changes: Vec<ContentChange>,
    /// The length set by `allocate`, which stores no bytes.
    allocated_len: u64,
    /// The bytes whose writes cannot find the disk full.
    reserved: Range<u64>,
}

impl State {
    fn begin_call(&mut self, call: Call, path: &Path) -> io::Result<()> {
        if call.is_mutating() {
            self.mutation_count += 1;
            if self
                .power_off_at_mutation
                .is_some_and(|at| self.mutation_count >= at)
            {
                return Err(io::Error::other("the power is off"));
            }
        }
        match self.fault_hook.as_mut().and_then(|hook| hook(call, path)) {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.inode_by_path);
        self.unsynced_name_changes.push(change);
    }

    fn inode_mut(&mut self, id: u64) -> io::Result<&mut Inode> {
        self.inodes
            .get_mut(&id)
            .ok_or_else(|| io::Error::other("the file is gone"))
    }

    fn inode_at(&mut self, path: &Path) -> io::Result<&mut Inode> {
        let id = self.inode_by_path.get(path).copied();
        self.inode_mut(id.ok_or_else(|| not_found(path))?)
    }

    fn cut_power(&mut self, loss: Loss, draw: &mut SplitMix) {
        let kept = match loss {
            Loss::DropAll => 0,
            Loss::KeepAll => self.unsynced_name_changes.len(),
            Loss::KeepSome | Loss::Tear => draw.below(self.unsynced_name_changes.len() + 1),
        };
        let pending = std::mem::take(&mut self.unsynced_name_changes);
        for change in &pending[..kept] {
            change.apply(&mut self.durable_inode_by_path);
        }
        self.inode_by_path = self.durable_inode_by_path.clone();
        for path in self.inode_by_path.keys() {
            self.dirs
                .extend(path.ancestors().skip(1).map(Path::to_owned));
        }
        for node in self.inodes.values_mut() {
            for change in surviving_changes(&node.unsynced_changes, loss, draw) {
                apply_change(&mut node.durable_contents, &change);
            }
            node.unsynced_changes.clear();
            node.contents = node.durable_contents.clone();
        }
        let reachable: BTreeSet<u64> = self.inode_by_path.values().copied().collect();
        self.inodes.retain(|id, _| reachable.contains(id));
        self.locks.clear();
        self.power_off_at_mutation = None;
        self.boot_count += 1;
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{}: not found", path.display()),
    )
}

impl SimDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a power cut and a reboot. Open files and locks become invalid.
    pub fn crash(&self, seed: u64, loss: Loss) {
        self.state.lock().cut_power(loss, &mut SplitMix(seed));
    }

    /// Simulates a process crash. Open files and locks become invalid; unsynced changes stay visible and unsynced.
    pub fn kill_process(&self) {
        let mut state = self.state.lock();
        state.locks.clear();
        state.boot_count += 1;
    }

    /// Shows `visit` the name and the synced bytes of each durable file in `dir` and its subdirectories, in path order,
    /// without copying them. `visit` must not use the disk.
    pub fn visit_durable(&self, dir: &Path, mut visit: impl FnMut(&str, &[u8])) {
        let state = self.state.lock();
        let from_dir = state.durable_inode_by_path.range(dir.to_owned()..);
        for (path, id) in from_dir.take_while(|(path, _)| path.starts_with(dir)) {
            let name = path.file_name().and_then(|name| name.to_str());
            if let (Some(name), Some(node)) = (name, state.inodes.get(id)) {
                visit(name, &node.durable_contents);
            }
        }
    }

    /// The number of changes attempted so far: creates, writes, truncations, syncs, renames and removals.
    pub fn changes(&self) -> u64 {
        self.state.lock().mutation_count
    }

    /// From the `n`-th change on, counted as by [`SimDisk::changes`], every change fails until [`SimDisk::crash`].
    pub fn power_off_at(&self, n: u64) {
        self.state.lock().power_off_at_mutation = Some(n);
    }

    /// Lets `hook` decide on each call whether it fails.
    pub fn set_fault(&self, hook: Option<FaultHook>) {
        self.state.lock().fault_hook = hook;
    }

    /// Calls `observer` before each call, also one that makes a directory. No lock is held, so it may block or inspect the disk.
    /// Only the first observer counts.
    pub fn observe_calls(&self, observer: impl Fn(Call, &Path) + Send + Sync + 'static) {
        let _ = self.observer.set(Box::new(observer));
    }

    fn announce(&self, call: Call, path: &Path) {
        if let Some(observer) = self.observer.get() {
            observer(call, path);
        }
    }

    fn begin(&self, call: Call, path: &Path) -> io::Result<MutexGuard<'_, State>> {
        self.announce(call, path);
        let mut state = self.state.lock();
        state.begin_call(call, path)?;
        Ok(state)
    }

    /// How often this file or directory was synced.
    pub fn syncs(&self, path: &Path) -> u64 {
        self.state
            .lock()
            .sync_counts
            .get(path)
            .copied()
            .unwrap_or(0)
    }

    /// How many files are held open.
    pub fn open_files(&self) -> usize {
        self.state.lock().open_files
    }

    /// Makes syncs succeed without making anything durable, to check that a test detects data loss.
    pub fn ignore_syncs(&self, lies: bool) {
        self.state.lock().ignores_syncs = lies;
    }

    /// Sets the result of [`Disk::space`]. Writes fail for lack of space only if a fault hook makes them.
    pub fn set_space(&self, space: Space) {
        self.state.lock().space = Some(space);
    }

    /// Lets `keep_room` work for these files: a write into its bytes ignores a hook that reports a full disk. Others get nothing, as
    /// on a file system without that call.
    pub fn honour_reservations(&self, applies: fn(&Path) -> bool) {
        self.state.lock().reserves_for = Some(applies);
    }

    /// The contents that a power cut now would leave, if every unsynced change were lost.
    pub fn durable_contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut state = self.state.lock();
        let id = *state
            .durable_inode_by_path
            .get(path)
            .ok_or_else(|| not_found(path))?;
        Ok(state.inode_mut(id)?.durable_contents.clone())
    }

    /// Inverts the byte at `pos` in both the durable and the cached contents. Fails if `pos` is past the end.
    pub fn rot(&self, path: &Path, pos: u64) -> io::Result<()> {
        let len = self.contents(path)?.len() as u64;
        if pos >= len {
            let what = format!("{}: {len} bytes, none at {pos}", path.display());
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, what));
        }
        self.rewrite(path, |bytes| {
            let byte = usize::try_from(pos).ok().and_then(|pos| bytes.get_mut(pos));
            if let Some(byte) = byte {
                *byte = !*byte;
            }
        })
    }

    /// Applies `change` to both the durable and the cached contents of a file, bypassing fault hooks and counters.
    pub fn rewrite(&self, path: &Path, change: impl Fn(&mut Vec<u8>)) -> io::Result<()> {
        let mut state = self.state.lock();
        let node = state.inode_at(path)?;
        change(&mut node.contents);
        change(&mut node.durable_contents);
        Ok(())
    }

    /// The contents as the running system sees them.
    pub fn contents(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut state = self.state.lock();
        Ok(state.inode_at(path)?.contents.clone())
    }

    /// The paths of all files, sorted.
    pub fn files(&self) -> Vec<PathBuf> {
        self.state.lock().inode_by_path.keys().cloned().collect()
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let makes = matches!(mode, OpenMode::CreateNew | OpenMode::Truncate);
        let mut state = self.begin(if makes { Call::Create } else { Call::Open }, path)?;
        let there = state.inode_by_path.get(path).copied();
        let node = match (there, mode) {
            (Some(_), OpenMode::CreateNew) => return Err(io::ErrorKind::AlreadyExists.into()),
            (None, OpenMode::Read | OpenMode::Write | OpenMode::Direct) => {
                return Err(not_found(path));
            }
            (Some(node), OpenMode::Truncate) => {
                let file = state.inode_mut(node)?;
                file.contents.clear();
                file.unsynced_changes.push(ContentChange::SetLen(0));
                node
            }
            (Some(node), _) => node,
            (None, _) => {
                if !path.parent().is_some_and(|dir| state.dirs.contains(dir)) {
                    return Err(not_found(path));
                }
                let node = state.next_inode;
                state.next_inode += 1;
                state.inodes.insert(
                    node,
                    Inode {
                        path: path.to_owned(),
                        ..Inode::default()
                    },
                );
                state.change_name(NameChange::Link(path.to_owned(), node));
                node
            }
        };
        state.open_files += 1;
        Ok(Arc::new(SimFile {
            disk: self.clone(),
            inode: node,
            opened_in_boot: state.boot_count,
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.announce(Call::Create, path);
        let mut state = self.state.lock();
        let mut at = Some(path);
        while let Some(dir) = at {
            state.dirs.insert(dir.to_owned());
            at = dir.parent();
        }
        Ok(())
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.announce(Call::Create, path);
        let mut state = self.state.lock();
        let above = super::parent(path)?;
        if !state.dirs.contains(above) {
            return Err(not_found(path));
        }
        state.dirs.insert(path.to_owned());
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let state = self.begin(Call::Open, path)?;
        if !state.dirs.contains(path) {
            return Err(not_found(path));
        }
        let all = state
            .inode_by_path
            .keys()
            .chain(state.dirs.iter())
            .filter(|p| p.parent() == Some(path));
        let names: BTreeSet<String> = all
            .filter_map(|p| p.file_name())
            .map(|n| n.to_string_lossy().into_owned())
            .collect();
        Ok(names.into_iter().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin(Call::Rename, from)?;
        if let Some(node) = state.inode_by_path.get(from).copied() {
            state.change_name(NameChange::Rename(from.to_owned(), to.to_owned()));
            state.inode_mut(node)?.path = to.to_owned();
            return Ok(());
        }
        if !state.dirs.remove(from) {
            return Err(not_found(from));
        }
        state.dirs.insert(to.to_owned());
        state.change_name(NameChange::RenameTree(from.to_owned(), to.to_owned()));
        Ok(())
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.begin(Call::Create, to)?;
        let node = state.inode_by_path.get(from).copied();
        let node = node.ok_or_else(|| not_found(from))?;
        if state.inode_by_path.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if !to.parent().is_some_and(|dir| state.dirs.contains(dir)) {
            return Err(not_found(to));
        }
        state.change_name(NameChange::Link(to.to_owned(), node));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(Call::Remove, path)?;
        if !state.inode_by_path.contains_key(path) {
            return Err(not_found(path));
        }
        state.change_name(NameChange::Remove(path.to_owned()));
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(Call::Remove, path)?;
        state.change_name(NameChange::RemoveTree(path.to_owned()));
        state.dirs.retain(|dir| !dir.starts_with(path));
        Ok(())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.begin(Call::SyncDir, path)?;
        *state.sync_counts.entry(path.to_owned()).or_default() += 1;
        if state.ignores_syncs {
            return Ok(());
        }
        let pending = std::mem::take(&mut state.unsynced_name_changes);
        let (done, left): (Vec<_>, Vec<_>) =
            pending.into_iter().partition(|change| change.touches(path));
        for change in &done {
            change.apply(&mut state.durable_inode_by_path);
        }
        state.unsynced_name_changes = left;
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.begin(Call::Open, path)?;
        Ok(state.inode_by_path.contains_key(path) || state.dirs.contains(path))
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        let state = self.begin(Call::Stat, path)?;
        let node = state.inode_by_path.get(path).copied();
        Ok(node.map(|node| FileId {
            device: 0,
            inode: node,
        }))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        let mut state = self.begin(Call::Stat, path)?;
        Ok(state.inode_at(path)?.contents.len() as u64)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let mut state = self.state.lock();
        if !state.locks.insert(path.to_owned()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(SimLock {
            disk: self.clone(),
            path: path.to_owned(),
            opened_in_boot: state.boot_count,
        }))
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let state = self.begin(Call::Open, path)?;
        Ok(state.space.unwrap_or(Space {
            free_bytes: 1 << 40,
            total_bytes: 1 << 40,
        }))
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    opened_in_boot: u64,
}

impl DirLock for SimLock {}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state.lock();
        if state.boot_count == self.opened_in_boot {
            state.locks.remove(&self.path);
        }
    }
}
