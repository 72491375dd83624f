//! Where backups are kept: a directory, or a prefix in an S3 bucket.

use super::format::{BackupId, Chunk, DATA, Damage, MANIFESTS, Manifest};
use crate::cli::{exit::CliError, output};
use crate::object_stores::{self, S3Access, SetupError};
use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt;
use imprint_proto::batch::StampedBatch;
use imprint_raft::causes::with_causes;
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt, PutPayload, aws::AmazonS3Builder, path::Path,
};
use std::{collections::BTreeSet, fs, io, sync::Arc, time::Duration};

/// With a cluster's id, the name of the object that reserves a store for that cluster.
const CLAIM: &str = "imprint-cluster-";
const CLAIM_TEXT: &str = "Backups of an Imprint cluster. `imprint restore --list` shows them.\n";
/// A temporary file of this age belongs to no running backup.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

#[derive(Debug, Args)]
pub struct StoreArgs {
    /// URL of an S3-compatible server [default: AWS_ENDPOINT_URL, or Amazon S3]
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// Without AWS_ACCESS_KEY_ID, use the role of this EC2 instance, ECS task or Kubernetes pod
    #[arg(long)]
    s3_role: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Read,
    Write,
}

#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// As the user wrote it.
    pub location: String,
}

impl Store {
    pub fn open(location: &str, args: &StoreArgs, mode: Mode) -> Result<Self, CliError> {
        let objects = match location.split_once("://") {
            Some(("s3", rest)) => bucket(rest, args)?,
            None if !location.is_empty() && args.s3_endpoint.is_none() && !args.s3_role => {
                directory(location, mode)?
            }
            _ => {
                return Err(CliError::Usage(format!(
                    "{location:?}: expected s3://BUCKET/PREFIX, or a directory and no --s3 flag"
                )));
            }
        };
        let location = location.to_owned();
        Ok(Self { objects, location })
    }

    fn failed(&self, error: &object_store::Error) -> CliError {
        CliError::Unusable(format!("{}: {}", self.location, with_causes(error)))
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
                    "warning: this cluster continues the backups of {earlier} after a forced recovery; they may hold messages that it lost"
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
        let listed = self.objects.list_with_delimiter(None).await;
        let listed = listed.map_err(|error| self.failed(&error))?;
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
        let (mut objects, mut found) = (
            self.objects.list(Some(&Path::from(prefix))),
            BTreeSet::new(),
        );
        while let Some(object) = objects.try_next().await.map_err(|e| self.failed(&e))? {
            found.extend(parse(&object));
        }
        Ok(found)
    }

    /// The complete backups, oldest first.
    pub async fn backups(&self) -> Result<BTreeSet<BackupId>, CliError> {
        self.list(MANIFESTS, |object| {
            BackupId::from_path(object.location.as_ref())
        })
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
        let stored = self.objects.put(&Path::from(path), payload).await;
        stored.map(drop).map_err(|error| self.failed(&error))
    }

    pub async fn delete(&self, path: &str) -> Result<(), CliError> {
        match self.objects.delete(&Path::from(path)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.failed(&error)),
        }
    }

    async fn get(&self, path: &str, length: Option<u64>) -> Result<Bytes, CliError> {
        match self.objects.get(&Path::from(path)).await {
            Ok(object) if length.is_some_and(|length| length != object.meta.size) => {
                Err(damaged(path, &Damage::Name))
            }
            Ok(object) => object.bytes().await.map_err(|error| self.failed(&error)),
            Err(object_store::Error::NotFound { .. }) => {
                Err(CliError::Fault(format!("{path} is missing")))
            }
            Err(error) => Err(self.failed(&error)),
        }
    }

    /// Reads a chunk's last byte. A listing also shows chunks that are archived, or that this user may not read.
    pub async fn check_readable(&self, chunk: &Chunk) -> Result<(), CliError> {
        let (path, last) = (chunk.path(), chunk.bytes.saturating_sub(1)..chunk.bytes);
        let read = self.objects.get_range(&Path::from(&*path), last).await;
        read.map(drop).map_err(|error| {
            CliError::Unusable(format!(
                "cannot read {path}, which this backup needs: {}; make it readable or delete it, and run the backup again",
                self.failed(&error)
            ))
        })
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
        let partitions = entries(std::path::Path::new(&self.location).join(DATA));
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
fn origin(cluster_id: &str) -> &str {
    cluster_id.get(..16).unwrap_or(cluster_id)
}

fn damaged(path: &str, damage: &Damage) -> CliError {
    CliError::Fault(format!("{path} is damaged: {damage}"))
}

fn directory(path: &str, mode: Mode) -> Result<Arc<dyn ObjectStore>, CliError> {
    let open = || -> io::Result<Arc<dyn ObjectStore>> {
        if mode == Mode::Write {
            // A backup holds every message and the password verifiers, and `object_store` takes no file mode.
            #[allow(unsafe_code, reason = "the standard library has no umask")]
            // SAFETY: umask takes an integer and cannot fail.
            unsafe {
                libc::umask(0o077);
            }
            create_durably(&std::path::absolute(path)?)?;
        }
        Ok(Arc::new(object_stores::directory(path)?))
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

fn bucket(location: &str, args: &StoreArgs) -> Result<Arc<dyn ObjectStore>, CliError> {
    let access = S3Access {
        builder: AmazonS3Builder::from_env(),
        endpoint: args.s3_endpoint.clone(),
        may_use_role: args.s3_role,
    };
    object_stores::bucket(location, access).map_err(|error| {
        let remedy = match error {
            SetupError::NoCredentials => {
                ": set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --s3-role"
            }
            _ => "",
        };
        CliError::Usage(format!("s3://{location}: {error}{remedy}"))
    })
}
