//! The node's bucket. Every call to it goes through here, and has a timeout.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use imprint_proto::paging::all_pages;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cache::Cache;
use super::{TierConfig, TierCounts, TierError};
use crate::bucket::{Body, Bucket, BucketError};
use crate::consensus::catchup::CatchUpLimit;
use crate::disk::{DiskFile, Io, offloaded};
use crate::journal::LogPos;
use crate::journal::history::{FileHash, FileHasher, FileRef, ObjectId, Row};

const PUT_CHUNK_BYTES: u64 = 1 << 20;
/// The requests in flight while an object is read whole.
const PARTS_IN_FLIGHT: usize = 2;
/// The longest request, in ranges of the cache.
const RANGES_PER_PART: u64 = 4;

/// A history file's segment or index in the bucket.
#[derive(Debug, Clone)]
pub(super) struct Object {
    pub name: String,
    /// The name of its local copy.
    pub file_name: String,
    pub file: FileRef,
    pub prepare: LogPos,
}

impl Object {
    /// The two objects that the upload `id` makes of `row`.
    pub fn of_upload(group: u64, row: &Row, id: &ObjectId) -> Vec<Self> {
        let object = |(name, (file_name, file))| Self {
            name,
            file_name,
            file,
            prepare: id.prepare,
        };
        let names = id.names(group, row).into_iter();
        names.zip(row.files()).map(object).collect()
    }

    /// Empty unless `row` is uploaded.
    pub fn of_row(group: u64, row: &Row) -> Vec<Self> {
        let id = row.object.as_ref();
        id.map_or_else(Vec::new, |id| Self::of_upload(group, row, id))
    }

    pub fn of_file(group: u64, row: &Row, file: FileHash) -> Option<Self> {
        let mut objects = Self::of_row(group, row).into_iter();
        objects.find(|object| object.file.hash == file)
    }

    pub fn altered(&self) -> TierError {
        TierError::Altered {
            object: self.name.clone(),
        }
    }
}

pub(super) struct Store {
    bucket: Option<Arc<dyn Bucket>>,
    pub timeout: Duration,
    pub cache: Arc<Cache>,
    pub counts: Arc<Mutex<TierCounts>>,
    upload_limit: Arc<CatchUpLimit>,
}

impl Store {
    pub fn new(
        bucket: Option<Arc<dyn Bucket>>,
        config: &TierConfig,
        counts: Arc<Mutex<TierCounts>>,
    ) -> Self {
        Self {
            bucket,
            timeout: config.timeout,
            cache: Arc::new(Cache::new(config, Arc::clone(&counts))),
            counts,
            upload_limit: CatchUpLimit::new(config.upload_bytes_per_second),
        }
    }

    /// A store for whole objects of another bucket, with the same limits and counters.
    pub fn for_copy(&self, bucket: Arc<dyn Bucket>) -> Self {
        Self {
            bucket: Some(bucket),
            timeout: self.timeout,
            cache: Arc::clone(&self.cache),
            counts: Arc::clone(&self.counts),
            upload_limit: Arc::clone(&self.upload_limit),
        }
    }

    fn bucket(&self) -> Result<&dyn Bucket, TierError> {
        self.bucket.as_deref().ok_or(TierError::NoBucket)
    }

    async fn call<T>(
        &self,
        name: &str,
        call: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, TierError> {
        self.call_since(name, &Mutex::new(Instant::now()), call)
            .await
    }

    /// The timeout counts from `progress_at`, which the call may raise.
    async fn call_since<T>(
        &self,
        name: &str,
        progress_at: &Mutex<Instant>,
        call: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, TierError> {
        let mut call = std::pin::pin!(call);
        let result = loop {
            let since = *progress_at.lock();
            if let Ok(result) = tokio::time::timeout_at(since + self.timeout, &mut call).await {
                break result;
            }
            if *progress_at.lock() == since {
                let what = format!("no answer within {:?}", self.timeout);
                break Err(BucketError::Unavailable(what));
            }
        };
        result.map_err(|cause| {
            self.counts.lock().failed_calls += u64::from(cause != BucketError::Missing);
            let object = name.to_owned();
            TierError::Bucket { object, cause }
        })
    }

    /// Fails unless the bucket answers a read in `dir`.
    pub async fn probe(&self, dir: &str) -> Result<(), TierError> {
        let name = format!("{dir}/probe");
        match self.call(&name, self.bucket()?.get(&name, 0..1)).await {
            Ok(_)
            | Err(TierError::Bucket {
                cause: BucketError::Missing,
                ..
            }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Reads exactly `range`. A range that reaches the file's end also checks the object's length.
    pub async fn get(&self, object: &Object, range: Range<u64>) -> Result<Bytes, TierError> {
        let asked = range.start..range.end + u64::from(range.end == object.file.bytes);
        let get = self.bucket()?.get(&object.name, asked);
        let bytes = self.call(&object.name, get).await?;
        self.counts.lock().downloaded_bytes += bytes.len() as u64;
        match bytes.len() as u64 == range.end - range.start {
            true => Ok(bytes),
            false => Err(object.altered()),
        }
    }

    fn parts<'a>(
        &'a self,
        object: &'a Object,
        Range { start, end }: Range<u64>,
    ) -> BoxStream<'a, Result<Bytes, TierError>> {
        let len = RANGES_PER_PART * self.cache.range_bytes;
        let starts = stream::iter((start..end).step_by(len as usize));
        let gets = starts.map(move |at| self.get(object, at..end.min(at + len)));
        gets.buffered(PARTS_IN_FLIGHT).boxed()
    }

    /// As [`Store::get`], for a range of any length.
    pub async fn get_in_parts(&self, object: &Object, at: Range<u64>) -> Result<Bytes, TierError> {
        let mut parts: Vec<Bytes> = self.parts(object, at).try_collect().await?;
        Ok(match parts.len() {
            1 => parts.remove(0),
            _ => parts.concat().into(),
        })
    }

    /// The whole object, in parts that bypass the cache.
    pub fn download<'a>(&'a self, object: &'a Object) -> BoxStream<'a, Result<Bytes, TierError>> {
        self.parts(object, 0..object.file.bytes)
    }

    /// Reads the whole object, and compares its hash.
    pub async fn verify(&self, io: &Io, object: &Object) -> Result<(), TierError> {
        let (mut hasher, mut ranges) = (FileHasher::new(), self.download(object));
        while let Some(bytes) = ranges.try_next().await? {
            hasher = offloaded(io, move || hasher.with(&bytes)).await?;
        }
        match hasher.finish() == object.file.hash {
            true => Ok(()),
            false => Err(object.altered()),
        }
    }

    /// Uploads `file`, within the rate limit.
    pub async fn put(
        &self,
        io: &Io,
        object: &Object,
        file: Arc<dyn DiskFile>,
    ) -> Result<(), TierError> {
        let source = Arc::new(Source {
            io: io.clone(),
            file,
            len: object.file.bytes,
            limit: Arc::clone(&self.upload_limit),
            timeout: self.timeout,
            progress_at: Mutex::new(Instant::now()),
            error: Mutex::default(),
        });
        let put = self
            .bucket()?
            .put(&object.name, source.len, Arc::clone(&source).body());
        let result = self
            .call_since(&object.name, &source.progress_at, put)
            .await;
        if let Some(error) = source.error.lock().take() {
            return Err(TierError::Local(format!("{}: {error}", object.file_name)));
        }
        result?;
        self.counts.lock().uploaded_bytes += source.len;
        Ok(())
    }

    /// The last components of the names in `dir`, sorted. Each page has a timeout of its own.
    pub async fn list(&self, dir: &str) -> Result<Vec<String>, TierError> {
        let page =
            |token| async move { self.call(dir, self.bucket()?.list_page(dir, token)).await };
        let mut names = all_pages(page).await?;
        names.sort_unstable();
        Ok(names)
    }

    pub async fn delete(&self, name: String) -> Result<(), TierError> {
        self.call(&name, self.bucket()?.delete(&name)).await?;
        self.counts.lock().deleted_objects += 1;
        Ok(())
    }
}

/// The file that a put reads.
struct Source {
    io: Io,
    file: Arc<dyn DiskFile>,
    len: u64,
    limit: Arc<CatchUpLimit>,
    timeout: Duration,
    progress_at: Mutex<Instant>,
    /// Why the file could not be read.
    error: Mutex<Option<String>>,
}

impl Source {
    fn body(self: Arc<Self>) -> Body {
        let next = |(source, at): (Arc<Self>, u64)| async move {
            if at == source.len {
                return Ok(None);
            }
            let chunk = source.chunk(at).await;
            let chunk =
                chunk.inspect_err(|error| *source.error.lock() = Some(error.to_string()))?;
            let end = at + chunk.len() as u64;
            Ok::<_, io::Error>(Some((chunk, (source, end))))
        };
        stream::try_unfold((self, 0), next).boxed()
    }

    async fn chunk(&self, at: u64) -> io::Result<Bytes> {
        // Waiting for the rate limit counts as progress.
        loop {
            *self.progress_at.lock() = Instant::now();
            let allowed = tokio::time::timeout(self.timeout / 2, self.limit.wait_until_allowed());
            if allowed.await.is_ok() {
                break;
            }
        }
        let len = self
            .limit
            .read_chunk_bytes(PUT_CHUNK_BYTES.min(self.len - at));
        self.limit.charge(len);
        let file = Arc::clone(&self.file);
        let bytes = offloaded(&self.io, move || file.read_to_vec(len as usize, at)).await??;
        *self.progress_at.lock() = Instant::now();
        match bytes.is_empty() {
            true => Err(io::ErrorKind::UnexpectedEof.into()),
            false => Ok(bytes.into()),
        }
    }
}
