//! The data directory: locked, identified, and with its state log open.
//!
//! A directory that has anything of a node but no identity is refused: whoever lost that file may
//! have lost others, and a node that votes under an old id with a new disk can undo what was
//! acknowledged. A new directory gets its state log before its identity, so that one with an
//! identity always has both.

use super::{OpenMeta, Seams};
use crate::config::keys;
use crate::config::{HostPort, NodeConfig, StorageConfig};
use crate::controller::cluster_settings::ClusterSettings;
use crate::disk_space::{Floors, FloorsError};
use crate::version::{
    LATEST, RECENT_PRODUCERS, SERVED_FROM, WAL_COMPRESSION,
    mark::{self, StartError},
};
use imprint_node_core::Core;
use imprint_node_core::tasks::{disk_monitor::keep_reserve, tiering::hold_if_restored};
use imprint_proto::ids::NodeId;
use imprint_raft::{
    datadir::{
        identity::{self, Identity, IdentityError},
        restored,
        version_mark::{self, Mark, MarkError},
    },
    disk::{DirLock, Disk, Io, is_no_space, offloaded},
    journal::set_aside_unknown_groups,
    meta::{MemMeta, MetaError, MetaStore},
    seams::Entropy,
    statelog::{Presence, StateLog, StateLogError, bump_terms},
};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// How often a lock that another process holds is tried, and the pause between.
const LOCK_TRIES: u32 = 30;
const LOCK_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// The meta store is opened where so much is free: it takes half of that when it is new.
const META_BYTES: u64 = 1 << 20;

/// Why the data directory can't be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(
        "{}: there is data but no identity file; restore it, or start with an empty directory after \
         `imprint member replace`",
        path.display()
    )]
    IdentityLost { path: PathBuf },
    #[error(transparent)]
    StateLog(#[from] StateLogError),
    #[error("the meta store, which may be deleted, can't be opened: {0:?}")]
    Meta(#[from] MetaError),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{}: the disk is full, and startup needs a few KiB and inodes, within any quota: free space outside the data directory, or enlarge the disk",
        .0.display()
    )]
    NoRoom(PathBuf),
    #[error(transparent)]
    Floors(#[from] FloorsError),
    /// The binary can't run in this directory; nothing was written.
    #[error(transparent)]
    Version(#[from] StartError),
    #[error(transparent)]
    Mark(#[from] MarkError),
}

/// An open data directory.
pub(super) struct Storage {
    pub identity: Identity,
    pub state: Arc<StateLog>,
    /// What can be rebuilt.
    pub meta: Arc<dyn MetaStore>,
    /// It may have been put back from a copy, with all others of its cluster.
    pub maybe_restored: bool,
    /// The time of the first start after a recent restore.
    pub restored_us: Option<u64>,
    /// How far the time by which data expires had come in the last run.
    pub expiry_time_us: Option<u64>,
    /// The cluster's settings, as of the last run.
    pub settings: Option<ClusterSettings>,
    /// It was restored, and the controller may not have paused tiering yet.
    pub holds_tiering: bool,
    /// The logical version that the directory is of.
    pub mark: Mark,
    /// Of the disk that the directory is on.
    pub floors: Floors,
    /// Held as long as the node lives.
    _lock: Box<dyn DirLock>,
}

impl Storage {
    pub async fn open(config: &NodeConfig, seams: &Seams) -> Result<Self, StorageError> {
        let (io, entropy) = (seams.io.clone(), Arc::clone(&seams.entropy));
        let (dir, node) = (config.data_dir.clone(), config.node_id);
        let path = dir.clone();
        let open_meta = seams.open_meta;
        let (storage, latest) = (config.storage.clone(), config.max_version);
        offloaded(&seams.io, move || {
            let mark = check_version(&io, &dir, latest)?;
            let opened = open(&io, entropy.as_ref(), open_meta, &dir, node, &storage)?;
            // Another process may have had the directory until the lock was taken.
            let again = version_mark::load(io.disk.as_ref(), &dir)?;
            let mark = if again == Mark::default() {
                mark
            } else {
                again
            };
            mark::check(mark, &dir, latest, LATEST)?;
            // Replicas save the indexes that their recovery builds.
            if mark.active >= SERVED_FROM {
                io.index_record_times();
            }
            Ok(Self { mark, ..opened })
        })
        .await
        .map_err(|source| StorageError::Io { path, source })?
    }

    /// Writes down what only lazily becomes durable, and lets go of the files.
    pub async fn close(self) {
        self.state.flush_lazy();
        self.meta.close();
    }
}

/// Enables each format once no binary without it can start in this directory.
pub(super) async fn enable_formats(state: Arc<StateLog>, io: Io, core: Arc<Core>) {
    core.node.until_served().await;
    let (settings, entropy) = (&core.node.settings, Arc::clone(&core.parts.entropy));
    let wal_bytes = settings.get(keys::STORAGE_WAL_BYTES);
    match settings.is_given(keys::STORAGE_WAL_BYTES) {
        true => state.share_syncs(wal_bytes, entropy),
        false => state.share_syncs_growing(wal_bytes, entropy),
    }
    io.index_record_times();
    state.append_to_manifests();
    let mut states = core.parts.controller.clone();
    let active = states.wait_for(|state| state.versions.is_on(WAL_COMPRESSION));
    if active.await.is_ok() {
        state.compress_shared_syncs();
    }
    let active = states.wait_for(|state| state.versions.is_on(RECENT_PRODUCERS));
    if active.await.is_ok() {
        io.save_recent_producers();
    }
}

/// Before anything is written, the lock file included.
fn check_version(io: &Io, dir: &Path, latest: u32) -> Result<Mark, StorageError> {
    let disk = io.disk.as_ref();
    let mark = version_mark::load(disk, dir)?;
    mark::check(mark, dir, latest, LATEST)?;
    Ok(mark)
}

fn io_error(path: &Path, source: io::Error) -> StorageError {
    let path = path.to_owned();
    StorageError::Io { path, source }
}

/// A process that was killed holds its lock until the system has cleared it away.
fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DirLock>, IdentityError> {
    for _ in 0..LOCK_TRIES {
        match identity::lock(disk, dir) {
            Err(IdentityError::InUse { .. }) => std::thread::sleep(LOCK_AGAIN_AFTER),
            locked => return locked,
        }
    }
    identity::lock(disk, dir)
}

fn open(
    io: &Io,
    entropy: &dyn Entropy,
    open_meta: OpenMeta,
    dir: &Path,
    node: NodeId,
    config: &StorageConfig,
) -> Result<Storage, StorageError> {
    let disk = io.disk.as_ref();
    let lock = lock(disk, dir)?;
    let floors = floors(io, dir, config)?;
    let known = identity::load(disk, dir)?;
    let wrap = |source| io_error(dir, source);
    let has_data = disk.exists(&dir.join("groups")).map_err(wrap)?;
    if known.is_none() && has_data {
        return Err(StorageError::IdentityLost {
            path: dir.to_owned(),
        });
    }
    let presence = match known {
        Some(_) => Presence::MustExist,
        None => Presence::MayBeNew,
    };
    let state = StateLog::open_with(io.clone(), &dir.join("state"), presence)?;
    set_aside_unknown_groups(io, dir, &state)
        .map_err(|source| io_error(&dir.join("groups"), source))?;
    let identity = begin_run(io, dir, node, entropy).map_err(|error| match error {
        IdentityError::Io { source, .. } if is_no_space(&source) => {
            StorageError::NoRoom(dir.to_owned())
        }
        error => error.into(),
    })?;
    let is_restored = restored::is_marked(disk, dir).map_err(wrap)?;
    let maybe_restored =
        known.is_some() && (is_restored || restored::has_lost_meta(disk, dir).map_err(wrap)?);
    if maybe_restored {
        // Nobody votes in terms that others may know already.
        bump_terms(&state, entropy).map_err(wrap)?;
    }
    let holds_tiering = hold_if_restored(disk, dir, is_restored).map_err(wrap)?;
    let restored_us = restored::first_start_us(disk, dir, io.clock.now_micros()).map_err(wrap)?;
    if is_restored {
        state.forget_peer_starts().map_err(wrap)?;
        restored::finish(disk, dir).map_err(wrap)?;
    }
    io.has_home(dir);
    if let Some(cluster) = identity.cluster_id {
        io.has_joined(cluster);
    }
    Ok(Storage {
        identity,
        state,
        meta: meta_store(io, dir, open_meta)?,
        maybe_restored,
        restored_us,
        expiry_time_us: imprint_raft::datadir::expiry_time::load(disk, dir),
        settings: imprint_node_core::tasks::cluster_settings::load(disk, dir),
        holds_tiering,
        mark: Mark::default(),
        floors,
        _lock: lock,
    })
}

/// What is in the store can be rebuilt, so a disk without room for it is no reason not to start.
fn meta_store(
    io: &Io,
    dir: &Path,
    open_meta: OpenMeta,
) -> Result<Arc<dyn MetaStore>, StorageError> {
    let space = io.disk.space(dir).map_err(|source| io_error(dir, source))?;
    if space.free_bytes < META_BYTES {
        let free_bytes = space.free_bytes;
        tracing::warn!(
            free_bytes,
            "no disk space for the meta store: its contents are kept in memory until the next stop"
        );
        return Ok(Arc::new(MemMeta::default()));
    }
    Ok(open_meta(dir)?)
}

/// Notes the new run; on a full disk with the help of the reserve.
fn begin_run(
    io: &Io,
    dir: &Path,
    node: NodeId,
    entropy: &dyn Entropy,
) -> Result<Identity, IdentityError> {
    let disk = io.disk.as_ref();
    match identity::begin_run(disk, dir, node, entropy) {
        Err(IdentityError::Io { source, .. }) if is_no_space(&source) && io.space.hit(disk) => {
            identity::begin_run(disk, dir, node, entropy)
        }
        other => other,
    }
}

/// How much room has to be there, and the reserve; first of all, so that a start on a full disk has the reserve to use.
fn floors(io: &Io, dir: &Path, config: &StorageConfig) -> Result<Floors, StorageError> {
    let space = io.disk.space(dir).map_err(|source| io_error(dir, source))?;
    let floors = Floors::resolve(config, space.total_bytes)?;
    keep_reserve(io, dir, &floors);
    Ok(floors)
}

/// The same number for the same list of seeds, on every build (FNV-1a).
pub(super) fn hash_of_seeds(seeds: &[HostPort]) -> u64 {
    seeds
        .iter()
        .flat_map(|seed| format!("{seed}\n").into_bytes())
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        })
}
