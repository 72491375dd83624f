//! The bucket seam over `object_store`: a cloud bucket, or a directory that all nodes share.
//!
//! Requests run on threads of their own. So signatures and TLS do not delay appends, and a hung mount cannot take the threads
//! of the data disk.

use super::{board::Requests, probe};
use crate::{
    config::{Settings, keys},
    object_stores::{Access, Location, Opened, Provider, SetupError},
};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::TryStreamExt;
use imprint_proto::paging::all_pages;
use imprint_raft::bucket::{Body, Bucket, BucketError};
use object_store::{
    MultipartUpload, ObjectStoreExt, PutPayload, PutResult, RetryConfig, UploadPart,
    WriteMultipart, path::Path,
};
use std::{
    fmt, fs,
    ops::Range,
    path::PathBuf,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{runtime::Runtime, sync::Mutex, task::spawn_blocking, time::Instant};
use tokio_util::task::AbortOnDropHandle;

/// A larger object is uploaded in parts of this size. S3 takes 10,000 parts, which is more than the largest segment.
const PART_BYTES: usize = 8 << 20;
const PARTS_IN_FLIGHT: usize = 2;
const MAX_BLOCKING_THREADS: usize = 32;
/// While requests fail, the credentials and certificates are read again this often.
const REOPEN_AFTER: Duration = Duration::from_secs(2);
/// Reads and uploads have retries of their own, and a reader should soon hear of an outage.
const MAX_RETRIES: usize = 2;
const RETRY_WITHIN: Duration = Duration::from_secs(10);
const MAX_ERROR_BYTES: usize = 1000;

/// Started by the first request.
static THREADS: LazyLock<std::io::Result<Runtime>> = LazyLock::new(|| {
    tokio::runtime::Builder::new_multi_thread()
        .thread_name("bucket")
        .worker_threads(crate::support::runtime::default_workers().min(4))
        .max_blocking_threads(MAX_BLOCKING_THREADS)
        .enable_all()
        .build()
});

type Page = (Vec<String>, Option<String>);

pub(super) struct ObjectBucket(Arc<Opener>);

struct Opener {
    url: String,
    settings: Settings,
    requests: Arc<Requests>,
    /// With the time at which it was opened.
    client: Mutex<Option<(Arc<Client>, Instant)>>,
}

struct Client {
    opened: Opened,
    /// `None` for a cloud bucket.
    directory: Option<PathBuf>,
    /// A temporary file that has not changed for this long belongs to no running upload. An erasure waits as long before it sweeps.
    abandoned_after: Duration,
    requests: Arc<Requests>,
    has_failed: AtomicBool,
}

impl fmt::Debug for ObjectBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ObjectBucket").field(&self.0.url).finish()
    }
}

fn unavailable(cause: impl ToString) -> BucketError {
    BucketError::Unavailable(cause.to_string())
}

impl ObjectBucket {
    pub fn new(url: &str, settings: &Settings, requests: Arc<Requests>) -> Self {
        Self(Arc::new(Opener {
            url: url.to_owned(),
            settings: settings.clone(),
            requests,
            client: Mutex::default(),
        }))
    }

    /// Runs a request on the bucket's threads. Dropping the future cancels it.
    async fn run<T, F>(
        &self,
        name: &str,
        request: impl FnOnce(Arc<Client>, Path) -> F + Send + 'static,
    ) -> Result<T, BucketError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, BucketError>> + Send,
    {
        let (opener, path) = (Arc::clone(&self.0), Path::parse(name).map_err(unavailable)?);
        let running = THREADS.as_ref().map_err(unavailable)?.spawn(async move {
            let client = opener.client().await?;
            client.check_mounted(&path).await?;
            request(client, path).await
        });
        AbortOnDropHandle::new(running).await.map_err(unavailable)?
    }
}

impl Opener {
    async fn client(self: Arc<Self>) -> Result<Arc<Client>, BucketError> {
        let mut slot = self.client.lock().await;
        if let Some((client, opened)) = &*slot
            && (!client.has_failed.load(Relaxed) || opened.elapsed() < REOPEN_AFTER)
        {
            return Ok(Arc::clone(client));
        }
        let opener = Arc::clone(&self);
        let client = spawn_blocking(move || opener.open()).await;
        let client = Arc::new(client.map_err(unavailable)??);
        *slot = Some((Arc::clone(&client), Instant::now()));
        Ok(client)
    }

    /// Blocks.
    fn open(&self) -> Result<Client, BucketError> {
        let (opened, directory) = match super::location(&self.url).map_err(unavailable)? {
            Location::Directory(path) => {
                if let Err(error) = crate::support::private_file::close_to_others(path.as_ref()) {
                    tracing::warn!(%error, "other users of this machine can read the bucket's directory");
                }
                let opened = Opened::directory(&path);
                let opened = opened.map_err(|error| unavailable(format!("{path}: {error}")))?;
                (opened, Some(path.into()))
            }
            Location::Remote(remote) => {
                let (access, name) = (self.access(remote.provider), remote.provider.name());
                let opened = Opened::bucket(&remote, &access).map_err(|error| match error {
                    SetupError::NoCredentials => BucketError::Denied(format!(
                        "no credentials: set tier.{name}_credentials_file or tier.{name}_role"
                    )),
                    error => unavailable(error),
                })?;
                (opened, None)
            }
        };
        Ok(Client {
            opened,
            directory,
            abandoned_after: self.settings.get(keys::TIER_TIMEOUT),
            requests: Arc::clone(&self.requests),
            has_failed: AtomicBool::new(false),
        })
    }

    fn access(&self, provider: Provider) -> Access {
        let (endpoint, credentials_file, role) = match provider {
            Provider::S3 => (
                keys::TIER_S3_ENDPOINT,
                keys::TIER_S3_CREDENTIALS_FILE,
                keys::TIER_S3_ROLE,
            ),
            Provider::Azure => (
                keys::TIER_AZURE_ENDPOINT,
                keys::TIER_AZURE_CREDENTIALS_FILE,
                keys::TIER_AZURE_ROLE,
            ),
            Provider::Gcs => (
                keys::TIER_GCS_ENDPOINT,
                keys::TIER_GCS_CREDENTIALS_FILE,
                keys::TIER_GCS_ROLE,
            ),
        };
        let settings = &self.settings;
        Access {
            endpoint: settings.get(endpoint),
            region: settings.get(keys::TIER_S3_REGION),
            credentials_file: settings.get(credentials_file),
            ca_file: settings
                .get(keys::TIER_S3_CA_FILE)
                .filter(|_| provider == Provider::S3),
            may_use_role: settings.get(role),
            retry: RetryConfig {
                max_retries: MAX_RETRIES,
                retry_timeout: RETRY_WITHIN,
                ..RetryConfig::default()
            },
        }
    }
}

impl Client {
    fn failed(&self, error: &object_store::Error) -> BucketError {
        use object_store::Error::{PermissionDenied, Unauthenticated};
        self.has_failed.store(true, Relaxed);
        let text = self.opened.describe(error);
        let text = crate::support::escape::line(&text[..text.floor_char_boundary(MAX_ERROR_BYTES)])
            .to_string();
        match error {
            PermissionDenied { .. } | Unauthenticated { .. } => BucketError::Denied(text),
            _ => BucketError::Unavailable(text),
        }
    }

    /// An empty mount point would take uploads that no other node sees, and report every object as missing. The proof of
    /// access leaves a mark behind, which tells the two apart.
    async fn check_mounted(&self, path: &Path) -> Result<(), BucketError> {
        let is_probe = path.as_ref().starts_with(probe::DIRECTORY);
        let Some(root) = self.directory.as_ref().filter(|_| !is_probe) else {
            return Ok(());
        };
        let mark = root.join(probe::path(probe::SHARED_MARK));
        tokio::fs::metadata(&mark).await.map(drop).map_err(|error| {
            unavailable(format!(
                "{}: {error}; mount the shared directory, or if it is mounted, create this empty directory again",
                mark.display()
            ))
        })
    }

    async fn put(&self, path: &Path, len: u64, mut body: Body) -> Result<(), BucketError> {
        let (objects, failed) = (&self.opened.objects, |error| self.failed(&error));
        self.requests.put.fetch_add(1, Relaxed);
        if len <= PART_BYTES as u64 {
            let chunks: Vec<Bytes> = body.try_collect().await.map_err(unavailable)?;
            let stored = objects.put(path, PutPayload::from_iter(chunks)).await;
            return stored.map(drop).map_err(failed);
        }
        let upload = AbortUnfinished {
            upload: Some(objects.put_multipart(path).await.map_err(failed)?),
            requests: Arc::clone(&self.requests),
        };
        let mut parts = WriteMultipart::new_with_chunk_size(Box::new(upload), PART_BYTES);
        while let Some(chunk) = body.try_next().await.map_err(unavailable)? {
            parts.put(chunk);
            parts
                .wait_for_capacity(PARTS_IN_FLIGHT)
                .await
                .map_err(failed)?;
        }
        parts.finish().await.map(drop).map_err(failed)
    }

    async fn get(&self, path: &Path, range: Range<u64>) -> Result<Bytes, BucketError> {
        let objects = &self.opened.objects;
        self.requests.get.fetch_add(1, Relaxed);
        let error = match objects.get_range(path, range.clone()).await {
            Ok(bytes) => return Ok(bytes),
            Err(object_store::Error::NotFound { .. }) => return Err(BucketError::Missing),
            Err(error) => error,
        };
        // `object_store` has no error of its own for a range past the end.
        let is_past_end = match self.directory {
            Some(_) => objects
                .head(path)
                .await
                .is_ok_and(|file| file.size <= range.start),
            None => self
                .opened
                .describe(&error)
                .contains("416 Range Not Satisfiable"),
        };
        is_past_end
            .then(Bytes::new)
            .ok_or_else(|| self.failed(&error))
    }

    async fn list_page(&self, dir: &Path, token: Option<String>) -> Result<Page, BucketError> {
        if let Some(root) = self.directory.as_ref().filter(|_| dir.parts().count() > 1) {
            let (dir, abandoned_after) = (root.join(dir.as_ref()), self.abandoned_after);
            spawn_blocking(move || tidy(&dir, abandoned_after))
                .await
                .map_err(unavailable)?;
        }
        self.requests.list.fetch_add(1, Relaxed);
        let page = self.opened.list_page(dir, token).await;
        page.map_err(|error| self.failed(&error))
    }

    async fn delete(&self, path: &Path) -> Result<(), BucketError> {
        self.requests.delete.fetch_add(1, Relaxed);
        match self.opened.objects.delete(path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&error)),
        }
    }
}

/// Removes the files, named `OBJECT#NUMBER`, that killed uploads left in a partition's directory, and the directory if it is
/// empty. Best effort. Blocks.
fn tidy(dir: &std::path::Path, abandoned_after: Duration) {
    for file in fs::read_dir(dir).into_iter().flatten().flatten() {
        let age = || file.metadata().ok()?.modified().ok()?.elapsed().ok();
        if file.file_name().to_string_lossy().contains('#') && age() > Some(abandoned_after) {
            let _ = fs::remove_file(file.path());
        }
    }
    let _ = fs::remove_dir(dir);
}

/// S3 keeps, and charges for, the parts of an upload that is neither completed nor aborted.
#[derive(Debug)]
struct AbortUnfinished {
    /// `None` once it is completed.
    upload: Option<Box<dyn MultipartUpload>>,
    requests: Arc<Requests>,
}

impl AbortUnfinished {
    fn for_request(&mut self) -> &mut dyn MultipartUpload {
        self.requests.put.fetch_add(1, Relaxed);
        self.upload
            .as_deref_mut()
            .expect("the upload has not ended")
    }
}

#[async_trait]
impl MultipartUpload for AbortUnfinished {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.for_request().put_part(data)
    }

    async fn complete(&mut self) -> object_store::Result<PutResult> {
        let stored = self.for_request().complete().await?;
        self.upload = None;
        Ok(stored)
    }

    /// The abort is left to `drop`, where it goes on if the caller is cancelled.
    async fn abort(&mut self) -> object_store::Result<()> {
        Ok(())
    }
}

impl Drop for AbortUnfinished {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(threads)) = (self.upload.take(), THREADS.as_ref()) {
            threads.spawn(async move { upload.abort().await });
        }
    }
}

#[async_trait]
impl Bucket for ObjectBucket {
    async fn put(&self, name: &str, len: u64, body: Body) -> Result<(), BucketError> {
        self.run(name, move |client, path| async move {
            client.put(&path, len, body).await
        })
        .await
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.run(name, |client, path| async move {
            client.get(&path, range).await
        })
        .await
    }

    async fn list(&self, dir: &str) -> Result<Vec<String>, BucketError> {
        all_pages(|token| self.list_page(dir, token)).await
    }

    async fn list_page(&self, dir: &str, token: Option<String>) -> Result<Page, BucketError> {
        self.run(dir, |client, dir| async move {
            client.list_page(&dir, token).await
        })
        .await
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.run(
            name,
            |client, path| async move { client.delete(&path).await },
        )
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tiering::probe::{BucketProbe, Prober};
    use futures_util::{StreamExt, stream};
    use imprint_proto::ids::NodeId;

    fn directory() -> (tempfile::TempDir, ObjectBucket) {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join(probe::path(probe::SHARED_MARK))).unwrap();
        let bucket = ObjectBucket::new(
            dir.path().to_str().unwrap(),
            &Settings::default(),
            Arc::default(),
        );
        (dir, bucket)
    }

    #[tokio::test]
    async fn a_listing_removes_what_a_killed_upload_left_once_its_timeout_has_passed() {
        let (dir, bucket) = directory();
        let timeout = Settings::default().get(keys::TIER_TIMEOUT);
        let [killed, running] = ["killed#1", "running#1"].map(|it| dir.path().join("p/1").join(it));
        fs::create_dir_all(dir.path().join("p/1")).unwrap();
        fs::write(&running, "a value").unwrap();
        let file = fs::File::create(&killed).unwrap();
        let written = file.metadata().unwrap().modified().unwrap();
        file.set_modified(written - timeout).unwrap();
        assert_eq!(bucket.list("p/1").await.unwrap(), [""; 0]);
        assert!(!killed.exists() && running.exists());
    }

    #[tokio::test]
    async fn a_large_object_is_stored_whole_or_not_at_all() {
        let ((_dir, bucket), len) = (directory(), 17 << 20);
        let chunks = || stream::iter((0..17).map(|byte| Ok(Bytes::from(vec![byte; 1 << 20]))));
        let broken = chunks()
            .take(12)
            .chain(stream::iter([Err(std::io::Error::other("bad sector"))]));
        assert!(bucket.put("p/1/broken", len, broken.boxed()).await.is_err());
        bucket
            .put("p/1/whole", len, chunks().boxed())
            .await
            .unwrap();
        assert_eq!(bucket.list("p").await.unwrap(), ["1"]);
        assert_eq!(bucket.list("p/1").await.unwrap(), ["whole"]);
        let edge = PART_BYTES as u64;
        for (range, bytes) in [
            (edge - 1..edge + 1, &[7, 8][..]),
            (len - 1..len + 9, &[16]),
            (len..len + 1, &[]),
        ] {
            assert_eq!(bucket.get("p/1/whole", range).await.unwrap(), bytes);
        }
        assert_eq!(
            bucket.get("p/1/broken", 0..1).await,
            Err(BucketError::Missing)
        );
    }

    #[tokio::test]
    async fn a_node_with_a_directory_of_its_own_fails_the_proof() {
        let ((_shared, writers), (_own, others)) = (directory(), directory());
        let deadline = Instant::now() + Duration::from_secs(60);
        let [writer, other] = [&writers, &others].map(|bucket| Prober { bucket, deadline });
        let probe = BucketProbe {
            url: String::new(),
            shared: "random".into(),
            writer: 1,
        };
        writer.write(&probe.shared).await.unwrap();
        assert_eq!(writer.prove(&probe, NodeId(1)).await, Ok(()));
        let problem = other.prove(&probe, NodeId(2)).await.unwrap_err();
        assert!(problem.ends_with("the same store"), "{problem}");
    }
}
