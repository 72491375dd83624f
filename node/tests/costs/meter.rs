//! A disk and a bucket in memory, which count what they are asked for.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use imprint_raft::{
    bucket::{Body, Bucket, BucketError},
    disk::{DirLock, Disk, DiskFile, FileId, OpenMode, SimDisk, Space},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    path::Path,
    sync::{Arc, Weak},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Segments and history files.
    Log,
    /// Their copies in the bucket.
    Object,
    /// What is preallocated after a segment's last batch.
    Zeros,
    /// What is derived from one of those, on disk or in the bucket.
    Index,
    /// Looking at a name, without opening its file.
    Stat,
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    RaftGroup(u64),
    Bucket,
    /// The files outside the replicas' directories.
    Node,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unit {
    BytesRead,
    BytesWritten,
    Calls,
}

/// Longer than the zeros in any payload.
const ZERO_PAGE: [u8; 4096] = [0; 4096];

type Account = (Place, Kind);

fn account_of(path: &Path) -> Account {
    let mut below = path.iter().skip_while(|part| *part != "groups").skip(1);
    let raft_group = below.next().and_then(|id| id.to_str()?.parse().ok());
    let place = raft_group.map_or(Place::Node, Place::RaftGroup);
    (place, kind_of(&path.to_string_lossy(), Kind::Log))
}

fn kind_of(name: &str, data: Kind) -> Kind {
    match [".idx", ".aborted", ".digest"].map(|end| name.contains(end)) {
        [false, false, false] if name.contains(".seg") => data,
        [false, false, false] => Kind::Other,
        _ => Kind::Index,
    }
}

/// The sums of a whole cluster.
#[derive(Debug, Default)]
pub struct Meter(Mutex<BTreeMap<(Place, Kind, Unit), u64>>);

impl Meter {
    pub fn take(&self) -> BTreeMap<(Place, Kind, Unit), u64> {
        std::mem::take(&mut self.0.lock())
    }

    fn add(&self, (place, kind): Account, unit: Unit, amount: usize) {
        *self.0.lock().entry((place, kind, unit)).or_default() += amount as u64;
    }
}

/// One process's view of a disk or file. Once `process` is gone, every call fails.
#[derive(Debug)]
pub struct Metered<T> {
    pub inner: T,
    pub meter: Arc<Meter>,
    pub process: Weak<()>,
}

impl<T> Metered<T> {
    fn call(&self, account: Account) -> io::Result<&T> {
        if self.process.strong_count() == 0 {
            return Err(io::Error::other("the process was killed"));
        }
        self.meter.add(account, Unit::Calls, 1);
        Ok(&self.inner)
    }
}

impl Metered<SimDisk> {
    fn on(&self, path: &Path) -> io::Result<&SimDisk> {
        self.call(account_of(path))
    }

    fn stat(&self, path: &Path) -> io::Result<&SimDisk> {
        self.call((account_of(path).0, Kind::Stat))
    }
}

impl Disk for Metered<SimDisk> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Metered {
            inner: (self.on(path)?.open(path, mode)?, account_of(path)),
            meter: Arc::clone(&self.meter),
            process: self.process.clone(),
        }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.on(path)?.create_dir_all(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.on(path)?.create_dir(path)
    }

    /// Counts a call for each name.
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        let names = self.stat(path)?.list(path)?;
        let account = (account_of(path).0, Kind::Stat);
        self.meter.add(account, Unit::Calls, names.len());
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.on(to)?.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.on(to)?.link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.on(path)?.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.on(path)?.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.on(path)?.sync_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.stat(path)?.exists(path)
    }

    fn file_id(&self, path: &Path) -> io::Result<Option<FileId>> {
        self.stat(path)?.file_id(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.stat(path)?.file_len(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        self.on(path)?.lock(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.stat(path)?.space(path)
    }
}

type File = Metered<(Arc<dyn DiskFile>, Account)>;

impl File {
    fn file(&self) -> io::Result<&dyn DiskFile> {
        Ok(self.call(self.inner.1)?.0.as_ref())
    }
}

impl DiskFile for File {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let bytes = self.file()?.read_at(buf, pos)?;
        let (place, kind) = self.inner.1;
        let zeros = buf[..bytes].rchunks(ZERO_PAGE.len());
        let zeros = zeros.take_while(|page| kind == Kind::Log && **page == ZERO_PAGE);
        let zeros = zeros.count() * ZERO_PAGE.len();
        self.meter.add((place, Kind::Zeros), Unit::BytesRead, zeros);
        self.meter.add(self.inner.1, Unit::BytesRead, bytes - zeros);
        Ok(bytes)
    }

    fn write_all_at(&self, parts: &[&[u8]], pos: u64) -> io::Result<()> {
        self.file()?.write_all_at(parts, pos)?;
        let bytes = parts.iter().map(|part| part.len()).sum();
        self.meter.add(self.inner.1, Unit::BytesWritten, bytes);
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file()?.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file()?.sync_all()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file()?.set_len(len)
    }

    fn id(&self) -> io::Result<FileId> {
        self.inner.0.id()
    }

    fn len(&self) -> io::Result<u64> {
        self.file()?.len()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.file()?.allocate(len)
    }
}

#[derive(Debug)]
pub struct MeteredBucket {
    pub objects: Mutex<BTreeMap<String, Bytes>>,
    pub meter: Arc<Meter>,
}

impl MeteredBucket {
    fn count(&self, name: &str, unit: Unit, amount: usize) {
        let account = (Place::Bucket, kind_of(name, Kind::Object));
        self.meter.add(account, Unit::Calls, 1);
        self.meter.add(account, unit, amount);
    }
}

#[async_trait]
impl Bucket for MeteredBucket {
    async fn put(&self, name: &str, _len: u64, body: Body) -> Result<(), BucketError> {
        let chunks = body.try_collect::<Vec<Bytes>>().await;
        let chunks = chunks.map_err(|error| BucketError::Unavailable(error.to_string()))?;
        let bytes = Bytes::from(chunks.concat());
        self.count(name, Unit::BytesWritten, bytes.len());
        self.objects.lock().insert(name.to_owned(), bytes);
        Ok(())
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let part = self.objects.lock().get(name).map(|bytes| {
            let within = |at: u64| bytes.len().min(at as usize);
            bytes.slice(within(range.start)..within(range.end))
        });
        self.count(name, Unit::BytesRead, part.as_ref().map_or(0, Bytes::len));
        part.ok_or(BucketError::Missing)
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>, BucketError> {
        let child = |name: &String| {
            let rest = name.strip_prefix(dir)?.strip_prefix('/')?;
            rest.split('/').next().map(str::to_owned)
        };
        let names = BTreeSet::from_iter(self.objects.lock().keys().filter_map(child));
        let account = (Place::Bucket, Kind::Stat);
        self.meter.add(account, Unit::Calls, 1 + names.len());
        Ok(Vec::from_iter(names))
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.count(name, Unit::BytesWritten, 0);
        self.objects.lock().remove(name);
        Ok(())
    }
}
