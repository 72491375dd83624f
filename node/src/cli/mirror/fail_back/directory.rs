//! The directory of a fail-back. A file is synced before the plan names it, and the plan before anything relies on it.
//!
//! ```text
//! plan.json
//! backup/                                 of the whole old cluster
//! lag/ID-TOPIC/PARTITION-FROM-TO.jsonl    records, as `consume -o json` writes them
//! lag/ID-TOPIC/PARTITION.progress         how far they are appended
//! ```

use crate::cli::{exit::CliError, output};
use imprint_node_base::support::{private_file, text_file};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{DirBuilder, File, TryLockError},
    io,
    ops::Range,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};

const PLAN: &str = "plan.json";
const MAX_JSON_BYTES: u64 = 256 << 20;

#[derive(Default, Serialize, Deserialize)]
pub struct Plan {
    pub link: String,
    pub standby_id: String,
    pub old_id: String,
    pub stage: Stage,
    /// Of the directory whose progress counts. A copy has another.
    pub inode: Option<u64>,
    /// What the link knew, by topic name.
    pub promotions: BTreeMap<String, Promotion>,
    /// Why the link had no mirror of a topic.
    pub skipped: BTreeMap<String, String>,
    /// What the last run of `save` could not read, and was told to go on without.
    pub unreadable: BTreeSet<String>,
    /// Where the backups are, unless in this directory.
    pub backups: Option<String>,
    /// The last backup that was verified.
    pub backup: String,
    /// By their ids in the old cluster.
    pub topics: BTreeMap<u64, Topic>,
    /// The mode that the standby's registry gets back after an import.
    pub registry_mode: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    #[default]
    Saving,
    Saved,
    Appended,
}

#[derive(Serialize, Deserialize)]
pub struct Promotion {
    /// Empty if the standby's release does not tell.
    pub source_topic_id: String,
    pub offsets: Vec<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Topic {
    pub name: String,
    /// The backup that it must be restored from, if the standby has no mirror of it.
    pub backup: Option<String>,
    /// The name under which its restore has begun.
    pub restoring: Option<String>,
    /// Its name at the standby, once it is there.
    pub target: Option<String>,
    /// By partition.
    pub lags: Vec<Lag>,
}

/// The records of a partition after those that the mirror or the backup has.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Lag {
    pub offsets: Range<u64>,
    pub files: Vec<Range<u64>>,
    pub records: u64,
    /// Offsets that the old cluster had deleted.
    pub missing: u64,
}

impl Lag {
    pub fn from_offset(offset: u64) -> Self {
        Self {
            offsets: offset..offset,
            ..Self::default()
        }
    }
}

/// Where the files of one partition are.
#[derive(Clone)]
pub struct LagFiles {
    directory: PathBuf,
    pub partition: u32,
}

impl LagFiles {
    pub fn records(&self, offsets: &Range<u64>) -> PathBuf {
        let (partition, Range { start, end }) = (self.partition, offsets);
        self.directory
            .join(format!("{partition}-{start}-{end}.jsonl"))
    }

    pub fn progress(&self) -> PathBuf {
        self.directory.join(format!("{}.progress", self.partition))
    }

    pub fn create_directory(&self) -> Result<(), CliError> {
        create_directory(&self.directory)
    }
}

pub struct Directory {
    path: PathBuf,
    pub plan: Plan,
    inode: u64,
    _lock: File,
}

impl Directory {
    /// The plan is empty if there is none yet.
    pub fn create(path: &Path) -> Result<Self, CliError> {
        create_directory(path)?;
        Self::open(path)
    }

    pub fn open(path: &Path) -> Result<Self, CliError> {
        let failed = |error| CliError::file(path, error);
        let lock = File::open(path).map_err(failed)?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => failed(io::Error::other("another command is using it")),
            TryLockError::Error(error) => failed(error),
        })?;
        let inode = lock.metadata().map_err(failed)?.ino();
        let mut plan: Plan = load(&path.join(PLAN))?;
        plan.inode = plan.inode.or(Some(inode));
        Ok(Self {
            path: path.to_owned(),
            plan,
            inode,
            _lock: lock,
        })
    }

    pub fn store(&self) -> Result<(), CliError> {
        store(&self.path.join(PLAN), &self.plan)
    }

    pub fn backups(&self) -> String {
        let own = || self.path.join("backup").display().to_string();
        self.plan.backups.clone().unwrap_or_else(own)
    }

    pub fn files(&self, (id, name): (u64, &str), partition: u32) -> LagFiles {
        let name = format!("{id}-{name:.200}").replace('/', "_");
        LagFiles {
            directory: self.path.join("lag").join(name),
            partition,
        }
    }

    pub fn check_stage(&self, needed: Stage) -> Result<(), CliError> {
        let step = match self.plan.stage {
            stage if stage >= needed => return Ok(()),
            Stage::Saving => "save",
            Stage::Saved | Stage::Appended => "append",
        };
        Err(CliError::Unusable(format!(
            "`imprint mirror fail-back {step}` has not finished in {}; run it first",
            self.path.display()
        )))
    }

    /// Only the directory knows what is appended, so a copy would append that again.
    pub fn check_original(&mut self, accepts_copy: bool) -> Result<(), CliError> {
        if self.plan.inode == Some(self.inode) {
            return Ok(());
        }
        if !accepts_copy {
            return Err(CliError::Unusable(format!(
                "{} is a copy, and would repeat what was appended from the original since it was made; \
                 use the original, or pass --accept-copy and use only this one from now on",
                self.path.display()
            )));
        }
        self.plan.inode = Some(self.inode);
        self.store()
    }

    pub fn warn_of_unreadable(&self) {
        for what in &self.plan.unreadable {
            output::say(&format!(
                "warning: only the old data directories may have {what}"
            ));
        }
    }

    pub fn check_standby(&self, cluster_id: &str) -> Result<(), CliError> {
        match is_same_cluster(cluster_id, &self.plan.standby_id) {
            true => Ok(()),
            false => Err(CliError::Unusable(format!(
                "{} is for the standby with cluster id {}, not for cluster {cluster_id}",
                self.path.display(),
                self.plan.standby_id
            ))),
        }
    }
}

/// Also after a forced recovery.
pub fn is_same_cluster(one: &str, other: &str) -> bool {
    use crate::cli::backup::origin;
    origin(one) == origin(other)
}

/// The default if there is no such file.
pub fn load<T: DeserializeOwned + Default>(path: &Path) -> Result<T, CliError> {
    match File::open(path).and_then(|file| text_file::read(file, MAX_JSON_BYTES)) {
        Ok(text) => text_file::json(&text)
            .map_err(|error| CliError::Fault(format!("{} is damaged: {error}", path.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        Err(error) => Err(CliError::file(path, error)),
    }
}

pub fn store(path: &Path, value: &impl Serialize) -> Result<(), CliError> {
    let bytes = serde_json::to_vec(value).map_err(io::Error::from)?;
    private_file::write(path, &bytes, private_file::SECRET)?;
    sync_parent(path)
}

pub fn sync_parent(path: &Path) -> Result<(), CliError> {
    let sync = || match std::path::absolute(path)?.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    };
    sync().map_err(|error| CliError::file(path, error))
}

fn create_directory(path: &Path) -> Result<(), CliError> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let missing = Vec::from_iter(path.ancestors().take_while(is_missing));
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|error| CliError::file(path, error))?;
    missing.into_iter().try_for_each(sync_parent)
}
