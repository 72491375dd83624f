//! A node's disk and blocking pool as one replica sees them: every job and every change passes its [`Gate`].
//!
//! Reads and syncs change nothing and always pass. So do held bytes: the write-ahead log completes a replica's files as it closes.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::gate::{Admission, Closed, Gate, Work};
use super::{DirLock, Disk, DiskFile, FileId, Io, Offload, OpenMode, Space};

/// A disk, a file or a blocking pool behind a gate.
#[derive(Debug)]
struct Gated<T: ?Sized> {
    gate: Arc<Gate>,
    inner: Arc<T>,
}

/// What [`Io::gated`] has replaced.
pub(super) struct Gating {
    pub gate: Arc<Gate>,
    disk: Arc<dyn Disk>,
    offload: Arc<dyn Offload>,
}

impl Io {
    /// This node's I/O behind `gate`, in place of any other gate. A refused job is dropped.
    pub(crate) fn gated(&self, gate: &Arc<Gate>) -> Self {
        let (disk, offload) = match &self.gating {
            Some(gating) => (&gating.disk, &gating.offload),
            None => (&self.disk, &self.offload),
        };
        Self {
            disk: Arc::new(Gated::new(gate, Arc::clone(disk))),
            offload: Arc::new(Gated::new(gate, Arc::clone(offload))),
            gating: Some(Arc::new(Gating {
                gate: Arc::clone(gate),
                disk: Arc::clone(disk),
                offload: Arc::clone(offload),
            })),
            ..self.clone()
        }
    }

    /// The blocking pool without any gate, for work that has its admission already.
    pub(crate) fn node_offload(&self) -> &dyn Offload {
        let gating = self.gating.as_ref();
        gating.map_or(&self.offload, |it| &it.offload).as_ref()
    }

    /// Runs a job on a segment thread, and keeps `admission` until it ends.
    pub(crate) fn run_admitted(&self, admission: Admission, job: impl FnOnce() + Send + 'static) {
        self.run_on_segment_thread(holding(admission, job));
    }
}

fn holding(admission: Admission, job: impl FnOnce() + Send + 'static) -> Box<dyn FnOnce() + Send> {
    Box::new(move || {
        job();
        drop(admission);
    })
}

impl<T: ?Sized> Gated<T> {
    fn new(gate: &Arc<Gate>, inner: Arc<T>) -> Self {
        let gate = Arc::clone(gate);
        Self { gate, inner }
    }

    fn change<R>(&self, change: impl FnOnce(&T) -> io::Result<R>) -> io::Result<R> {
        let _admission = self.gate.admit(Work::Step)?;
        change(&self.inner)
    }
}

impl Offload for Gated<dyn Offload> {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        match self.gate.admit(Work::Background) {
            Ok(admission) => self.inner.run(holding(admission, job)),
            Err(Closed) => drop(job),
        }
    }

    fn pause(&self, time: Duration) {
        self.inner.pause(time);
    }

    fn before_blocking(&self) {
        self.inner.before_blocking();
    }
}

impl Disk for Gated<dyn Disk> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = match mode {
            OpenMode::Read | OpenMode::Write | OpenMode::Direct => self.inner.open(path, mode),
            OpenMode::CreateNew | OpenMode::Truncate => self.change(|disk| disk.open(path, mode)),
        };
        Ok(Arc::new(Gated::new(&self.gate, file?)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(|disk| disk.create_dir_all(path))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.change(|disk| disk.create_dir(path))
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.inner.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|disk| disk.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(|disk| disk.link(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.change(|disk| disk.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(|disk| disk.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.sync_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn is_file(&self, path: &Path) -> io::Result<bool> {
        self.inner.is_file(path)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        self.inner.file_id(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.inner.file_len(path)
    }

    fn free_inodes(&self, path: &Path) -> io::Result<Option<u64>> {
        self.inner.free_inodes(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.change(|disk| disk.lock(path))
    }

    fn lock_to_read(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.inner.lock_to_read(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.inner.space(path)
    }
}

impl DiskFile for Gated<dyn DiskFile> {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        self.inner.read_at(buf, pos)
    }

    fn read_to_vec(&self, len: usize, pos: u64) -> io::Result<Vec<u8>> {
        self.inner.read_to_vec(len, pos)
    }

    fn read_cached(&self, len: usize, pos: u64) -> Option<Vec<u8>> {
        self.inner.read_cached(len, pos)
    }

    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        self.change(|file| file.write_all_at(parts, pos))
    }

    fn write_held_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        self.inner.write_held_at(parts, pos)
    }

    fn start_writeback(&self) {
        self.inner.start_writeback();
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.inner.sync_all()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.set_len(len))
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.inner.drop_cached()
    }

    fn id(&self) -> io::Result<FileId> {
        self.inner.id()
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn keep_room(&self, pos: u64, bytes: u64) -> io::Result<()> {
        self.change(|file| file.keep_room(pos, bytes))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.allocate(len))
    }
}
