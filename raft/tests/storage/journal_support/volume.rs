//! A model of ext4 on a cloud volume, which counts what the device gets and makes syncs take their time.
//!
//! A sync writes the file's dirty pages. If the file has grown, the file system's journal follows, in the amounts that a loop
//! device shows. Segments and the write-ahead log keep no contents, so that a test can write gigabytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use imprint_raft::disk::{DirLock, Disk, DiskFile, FileId, OpenMode, Space};
use parking_lot::Mutex;

use super::timeline::Timeline;

const BYTES_PER_US: u64 = 125;
const OPERATIONS_PER_SECOND: u64 = 3_000;
pub const SYNC_US: u64 = 2_000;

const PAGE: u64 = 4096;
/// A commit of the file system's journal takes two operations, two pages, and one page for each file. Two more pages record
/// blocks that were not allocated beforehand.
const COMMIT_PAGES: u64 = 2;
const ALLOCATION_PAGES: u64 = 2;
/// Syncs that start within this time share a commit.
const COMMIT_US: u64 = 1_000;

#[derive(Debug, Default, Clone, Copy)]
pub struct Counts {
    /// All that the device got.
    pub bytes: u64,
    pub operations: u64,
    pub segment_syncs: u64,
    pub wal_bytes: u64,
}

#[derive(Debug, Clone)]
pub struct Volume {
    disk: Arc<dyn Disk>,
    time: Timeline,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    counts: Counts,
    files: BTreeMap<PathBuf, Pages>,
    busy_until_us: u64,
    commit_open_until_us: u64,
}

#[derive(Debug, Default)]
struct Pages {
    dirty: BTreeSet<u64>,
    len: u64,
    synced_len: u64,
    allocated_len: u64,
}

impl Volume {
    pub fn new(disk: Arc<dyn Disk>, time: Timeline) -> Self {
        let state = Arc::default();
        Self { disk, time, state }
    }

    /// The counts since the last call.
    pub fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.state.lock().counts)
    }

    /// Bytes that are allocated beyond the ends of segments.
    pub fn reserved_bytes(&self) -> u64 {
        let state = self.state.lock();
        let segments = state.files.iter().filter(|(path, _)| is(path, "seg"));
        let reserved = segments.map(|(_, file)| file.allocated_len.saturating_sub(file.len));
        reserved.sum()
    }
}

impl State {
    /// Returns when the sync ends.
    fn sync(&mut self, path: &Path, now_us: u64) -> u64 {
        let file = self.files.entry(path.to_owned()).or_default();
        let mut pages = std::mem::take(&mut file.dirty).len() as u64;
        let mut operations = 1.max(pages.div_ceil(64));
        if std::mem::replace(&mut file.synced_len, file.len) < file.len {
            pages += 1;
            if now_us >= self.commit_open_until_us {
                self.commit_open_until_us = now_us + COMMIT_US;
                operations += 2;
                pages += COMMIT_PAGES + ALLOCATION_PAGES * u64::from(file.len > file.allocated_len);
            }
        }
        self.counts.bytes += pages * PAGE;
        self.counts.operations += operations;
        self.counts.segment_syncs += u64::from(is(path, "seg"));
        let busy_us =
            (pages * PAGE / BYTES_PER_US).max(operations * 1_000_000 / OPERATIONS_PER_SECOND);
        let start_us = self.busy_until_us.max(now_us);
        self.busy_until_us = start_us + busy_us;
        self.busy_until_us.max(start_us + SYNC_US)
    }
}

fn is(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}

#[derive(Debug)]
struct File {
    inner: Arc<dyn DiskFile>,
    path: PathBuf,
    volume: Volume,
}

impl File {
    fn pages<T>(&self, change: impl FnOnce(&mut Pages) -> T) -> T {
        let mut state = self.volume.state.lock();
        change(state.files.entry(self.path.clone()).or_default())
    }

    fn keeps_contents(&self) -> bool {
        !is(&self.path, "seg") && !is(&self.path, "wal")
    }
}

impl DiskFile for File {
    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum::<u64>();
        self.pages(|file| {
            file.dirty.extend(pos / PAGE..(pos + bytes).div_ceil(PAGE));
            file.len = file.len.max(pos + bytes);
        });
        if self.keeps_contents() {
            return self.inner.write_all_at(parts, pos);
        }
        let counts = &mut self.volume.state.lock().counts;
        if is(&self.path, "wal") {
            counts.wal_bytes += bytes;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let (time, now_us) = (&self.volume.time, self.volume.time.now());
        let end_us = self.volume.state.lock().sync(&self.path, now_us);
        if !time.is_running() {
            self.volume.state.lock().busy_until_us = now_us;
        }
        time.sleep(end_us - now_us);
        self.inner.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn keep_room(&self, pos: u64, bytes: u64) -> io::Result<()> {
        self.pages(|file| file.allocated_len = file.allocated_len.max(pos + bytes));
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.pages(|file| (file.len, file.allocated_len) = (len, len));
        match self.keeps_contents() {
            true => self.inner.set_len(len),
            false => Ok(()),
        }
    }

    fn len(&self) -> io::Result<u64> {
        match self.keeps_contents() {
            true => self.inner.len(),
            false => Ok(self.pages(|file| file.len)),
        }
    }

    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.inner.read_at(buf, pos)
    }

    fn id(&self) -> io::Result<FileId> {
        self.inner.id()
    }
}

macro_rules! forward {
    ($($name:ident($($path:ident),+) -> $result:ty;)+) => {$(
        fn $name(&self, $($path: &Path),+) -> io::Result<$result> {
            self.disk.$name($($path),+)
        }
    )+};
}

impl Disk for Volume {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(File {
            inner: self.disk.open(path, mode)?,
            path: path.to_owned(),
            volume: self.clone(),
        }))
    }

    forward! {
        create_dir_all(path) -> ();
        create_dir(path) -> ();
        list(path) -> Vec<String>;
        rename(from, to) -> ();
        remove_file(path) -> ();
        remove_dir_all(path) -> ();
        sync_dir(path) -> ();
        exists(path) -> bool;
        file_id(path) -> Option<FileId>;
        file_len(path) -> u64;
        lock(path) -> Box<dyn DirLock>;
        space(path) -> Space;
    }
}
