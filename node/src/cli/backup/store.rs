//! Where backups are kept: a directory, or a prefix in a bucket.

use super::format::{BackupId, Chunk, DATA, Damage, INCOMPLETE, MANIFESTS, Manifest};
use crate::cli::{exit::CliError, output};
use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt;
use imprint_node_base::object_stores::{
    Access, FORMS, Location, Opened, Provider, Remote, SetupError,
};
use imprint_proto::batch::StampedBatch;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload, path::Path};
use parking_lot::Mutex;
use std::{collections::BTreeSet, fs, io, sync::Arc, time::Duration};

/// With a cluster's id, the name of the object that reserves a store for that cluster.
const CLAIM: &str = "imprint-cluster-";
const CLAIM_TEXT: &str = "Backups of an Imprint cluster. `imprint restore --list` shows them.\n";
/// A temporary file of this age belongs to no running backup.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, Args)]
pub struct StoreArgs {
    /// URL of an S3-compatible server [default: AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Without AWS_ACCESS_KEY_ID, use the role of this EC2 instance, ECS task or Kubernetes pod
    #[arg(long)]
    s3_role: bool,
    /// URL of the Azure storage account [default: that of the connection string, or Azure's]
    #[arg(long, value_name = "URL")]
    azure_endpoint: Option<String>,
    /// Without a key or token, use the managed or workload identity
    #[arg(long)]
    azure_role: bool,
    /// URL of Google Cloud Storage [default: Google's]
    #[arg(long, value_name = "URL")]
    gcs_endpoint: Option<String>,
    /// Without GOOGLE_APPLICATION_CREDENTIALS, use the service account of this instance or pod
    #[arg(long)]
    gcs_role: bool,
    /// The bucket's keys, read again when a request fails [default: the cloud's environment variables]
    #[arg(long, value_name = "FILE")]
    credentials_file: Option<String>,
}

impl StoreArgs {
    /// Fails if a flag is for another kind of store. A directory has no provider.
    fn access(&self, provider: Option<Provider>) -> Result<Access, String> {
        let mut access = Access {
            credentials_file: self.credentials_file.clone(),
            ..Access::default()
        };
        for (owner, endpoint, role) in [
            (Provider::S3, &self.s3_endpoint, self.s3_role),
            (Provider::Azure, &self.azure_endpoint, self.azure_role),
            (Provider::Gcs, &self.gcs_endpoint, self.gcs_role),
        ] {
            if provider == Some(owner) {
                (access.endpoint, access.may_use_role) = (endpoint.clone(), role);
            } else if endpoint.is_some() || role {
                let name = owner.name();
                return Err(format!(
                    "a --{name} flag does not fit this URL; the forms are {FORMS}"
                ));
            }
        }
        Ok(access)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Read,
    Write,
}

#[derive(Clone)]
pub struct Store {
    opened: Arc<Mutex<Arc<Opened>>>,
    source: Source,
    /// As the user wrote it.
    pub location: String,
}

#[derive(Clone)]
enum Source {
    Directory(String),
    Bucket(Arc<(Remote, Access)>),
}

impl Store {
    pub fn open(location: &str, args: &StoreArgs, mode: Mode) -> Result<Self, CliError> {
        let invalid = |problem| CliError::Usage(format!("the location of the backups: {problem}"));
        let (opened, source) = match Location::parse(location).map_err(invalid)? {
            Location::Directory(path) => {
                args.access(None).map_err(invalid)?;
                (directory(&path, mode)?, Source::Directory(path))
            }
            Location::Remote(remote) => {
                let access = args.access(Some(remote.provider)).map_err(invalid)?;
                (
                    bucket(location, &remote, &access)?,
                    Source::Bucket(Arc::new((remote, access))),
                )
            }
        };
        Ok(Self {
            opened: Arc::new(Mutex::new(Arc::new(opened))),
            source,
            location: location.to_owned(),
        })
    }

    /// The result is `None` if there is no such object. Keys may expire during a long run, so a request that fails is repeated if the
    /// credentials file has new ones.
    async fn request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        request: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> Result<Option<T>, CliError> {
        loop {
            let used = Arc::clone(&self.opened.lock());
            let error = match request(Arc::clone(&used.objects)).await {
                Ok(reply) => return Ok(Some(reply)),
                Err(object_store::Error::NotFound { .. }) => return Ok(None),
                Err(error) => error,
            };
            let renewed = match &self.source {
                Source::Bucket(bucket) => Opened::bucket(&bucket.0, &bucket.1).ok(),
                Source::Directory(_) => None,
            };
            match renewed.filter(|renewed| !renewed.has_same_keys(&used)) {
                Some(renewed) => *self.opened.lock() = Arc::new(renewed),
                None => return Err(self.unusable(&used.describe(&error))),
            }
        }
    }

    /// For a request that names no existing object.
    async fn bucket_request<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        request: impl Fn(Arc<dyn ObjectStore>) -> F,
    ) -> Result<T, CliError> {
        let reply = self.request(request).await?;
        reply.ok_or_else(|| self.unusable("there is no such bucket"))
    }

    fn unusable(&self, why: &str) -> CliError {
        CliError::Unusable(format!("{}: {why}", self.location))
    }

    /// Reserves an empty store for a cluster, or finds it reserved for that cluster or for the one that it was recovered from.
    pub async fn claim(&self, cluster_id: &str) -> Result<(), CliError> {
        let own = format!("{CLAIM}{cluster_id}");
        let mut names = self.top_level().await?;
        if names.is_empty() {
            self.put(&own, PutPayload::from(CLAIM_TEXT)).await?;
            // Another cluster's backup may have started at the same moment.
            names = self.top_level().await?;
        }
        let claims = Vec::from_iter(names.iter().filter_map(|name| name.strip_prefix(CLAIM)));
        let foreign = claims.iter().find(|id| origin(id) != origin(cluster_id));
        let found = match (foreign, claims.first(), names.first()) {
            (Some(other), ..) => format!("backups of another cluster, {other}"),
            (None, None, Some(name)) => format!("other files, such as {name:?}"),
            (None, Some(earlier), _) if !names.contains(&own) => {
                output::say(&format!(
                    "this cluster continues the backups of {earlier} after a forced recovery"
                ));
                return self.put(&own, PutPayload::from(CLAIM_TEXT)).await;
            }
            _ => return Ok(()),
        };
        Err(CliError::Unusable(format!(
            "{} holds {found}; choose an empty directory or prefix",
            self.location
        )))
    }

    async fn top_level(&self) -> Result<Vec<String>, CliError> {
        let list =
            |objects: Arc<dyn ObjectStore>| async move { objects.list_with_delimiter(None).await };
        let listed = self.bucket_request(list).await?;
        let files = listed.objects.into_iter().map(|object| object.location);
        let names = files.chain(listed.common_prefixes).map(String::from);
        // S3 consoles store a folder as an object with an empty name.
        Ok(names
            .filter(|name| !matches!(name.as_str(), "" | "lost+found"))
            .collect())
    }

    async fn list<T: Ord>(
        &self,
        prefix: &str,
        parse: fn(&ObjectMeta) -> Option<T>,
    ) -> Result<BTreeSet<T>, CliError> {
        self.bucket_request(|objects| {
            let listed = objects.list(Some(&Path::from(prefix)));
            let parsed =
                listed.try_filter_map(move |object| std::future::ready(Ok(parse(&object))));
            parsed.try_collect()
        })
        .await
    }

    /// The complete backups, oldest first.
    pub async fn backups(&self) -> Result<BTreeSet<BackupId>, CliError> {
        self.backups_in(MANIFESTS).await
    }

    /// The backups that lack something, oldest first.
    pub async fn incomplete_backups(&self) -> Result<BTreeSet<BackupId>, CliError> {
        self.backups_in(INCOMPLETE).await
    }

    async fn backups_in(&self, dir: &str) -> Result<BTreeSet<BackupId>, CliError> {
        self.list(dir, |object| BackupId::from_path(object.location.as_ref()))
            .await
    }

    /// The chunks that have their full length.
    pub async fn chunks(&self) -> Result<BTreeSet<Chunk>, CliError> {
        self.list(DATA, |object| {
            Chunk::from_path(object.location.as_ref()).filter(|chunk| chunk.bytes == object.size)
        })
        .await
    }

    /// Stores an object atomically and durably.
    pub async fn put(&self, path: &str, payload: PutPayload) -> Result<(), CliError> {
        let (path, payload) = (&Path::from(path), &payload);
        let put =
            self.bucket_request(|objects| async move { objects.put(path, payload.clone()).await });
        put.await.map(drop)
    }

    pub async fn delete(&self, path: &str) -> Result<(), CliError> {
        let path = &Path::from(path);
        self.request(|objects| async move { objects.delete(path).await })
            .await
            .map(drop)
    }

    async fn get(&self, path: &str, length: Option<u64>) -> Result<Bytes, CliError> {
        let read = self.request(|objects| async move {
            let object = objects.get(&Path::from(path)).await?;
            match length.is_none_or(|length| length == object.meta.size) {
                true => object.bytes().await.map(Some),
                false => Ok(None),
            }
        });
        let found = read
            .await?
            .ok_or_else(|| CliError::Fault(format!("{path} is missing")))?;
        found.ok_or_else(|| damaged(path, &Damage::Name))
    }

    /// Reads a chunk's last byte. A listing also shows chunks that are archived, or that this user may not read.
    pub async fn check_readable(&self, chunk: &Chunk) -> Result<(), CliError> {
        let (path, last) = (
            &Path::from(chunk.path()),
            &(chunk.bytes.saturating_sub(1)..chunk.bytes),
        );
        let why = match self
            .request(|objects| async move { objects.get_range(path, last.clone()).await })
            .await
        {
            Ok(Some(_)) => return Ok(()),
            Ok(None) => "it is missing".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(CliError::Unusable(format!(
            "cannot read {path}, which this backup needs: {why}; make it readable or delete it, and run the backup again"
        )))
    }

    pub async fn manifest(&self, id: BackupId) -> Result<Manifest, CliError> {
        let path = id.path();
        Manifest::decode(id, &self.get(&path, None).await?).map_err(|damage| match damage {
            Damage::Format(_) => CliError::Unusable(format!("backup {id}: {damage}")),
            _ => damaged(&path, &damage),
        })
    }

    /// Starts to read and verify a chunk. Damage is a [`CliError::Fault`].
    pub fn batches(
        &self,
        chunk: Chunk,
    ) -> impl Future<Output = Result<Vec<StampedBatch>, CliError>> + use<> {
        let store = self.clone();
        let reading = tokio::spawn(async move {
            let bytes = store.get(&chunk.path(), Some(chunk.bytes)).await?;
            let decoded = tokio::task::spawn_blocking(move || chunk.decode(bytes)).await;
            decoded
                .map_err(io::Error::from)?
                .map_err(|damage| damaged(&chunk.path(), &damage))
        });
        async move { reading.await.map_err(io::Error::from)? }
    }

    /// Removes the half-written chunks, named `CHUNK#NUMBER`, that killed runs left in a directory. Best effort.
    pub fn remove_temporary_files(&self) {
        let entries = |dir: std::path::PathBuf| fs::read_dir(dir).into_iter().flatten().flatten();
        let Source::Directory(root) = &self.source else {
            return;
        };
        let partitions = entries(std::path::Path::new(root).join(DATA));
        for file in partitions.flat_map(|partition| entries(partition.path())) {
            if file.file_name().to_string_lossy().contains(".batches#")
                && let Ok(modified) = file.metadata().and_then(|file| file.modified())
                && modified.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)
            {
                let _ = fs::remove_file(file.path());
            }
        }
    }
}

/// The first half of a cluster id, which a forced recovery keeps.
pub fn origin(cluster_id: &str) -> &str {
    cluster_id.get(..16).unwrap_or(cluster_id)
}

fn damaged(path: &str, damage: &Damage) -> CliError {
    CliError::Fault(format!("{path} is damaged: {damage}"))
}

fn directory(path: &str, mode: Mode) -> Result<Opened, CliError> {
    let open = || -> io::Result<Opened> {
        if mode == Mode::Write {
            // A backup holds every message and the password verifiers, and `object_store` takes no file mode.
            imprint_node_base::support::private_file::withhold(0o077);
            create_durably(&std::path::absolute(path)?)?;
        }
        Opened::directory(path)
    };
    open().map_err(|error| {
        let path = path.to_owned();
        match error.kind() {
            io::ErrorKind::NotFound => CliError::NoSuchFile { path },
            _ => CliError::File { path, error },
        }
    })
}

fn create_durably(dir: &std::path::Path) -> io::Result<()> {
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
    fs::create_dir_all(dir)?;
    let mut parents = dir.ancestors().skip(1).take(missing);
    parents.try_for_each(|parent| fs::File::open(parent)?.sync_all())
}

fn bucket(url: &str, remote: &Remote, access: &Access) -> Result<Opened, CliError> {
    Opened::bucket(remote, access).map_err(|error| {
        let variables = match remote.provider {
            Provider::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Provider::Azure => "AZURE_STORAGE_CONNECTION_STRING",
            Provider::Gcs => "GOOGLE_APPLICATION_CREDENTIALS",
        };
        CliError::Usage(match error {
            SetupError::NoCredentials => format!(
                "{url}: {error}: set {variables}, or pass --credentials-file or --{}-role",
                remote.provider.name()
            ),
            _ => format!("{url}: {error}"),
        })
    })
}
