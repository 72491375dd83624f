//! Keeps the manifest in two copies, and applies committed entries to it.
//!
//! # What can a crash leave?
//!
//! A change is appended to `manifest.a`, or replaces it, and then the same happens to `manifest.b`; either way a crash leaves the
//! copy as it was before or after. The first change is then marked in the state log. Only after that is the new manifest
//! published, so nothing has acted on one that a start could miss.
//!
//! | found at a start | decision |
//! |---|---|
//! | no mark | no history: any copy is ignored, since its entries are still to be applied |
//! | a mark and a valid copy | the newer one counts, the committed entries after it are applied, and both are rewritten if needed |
//! | a mark and no valid copy | nothing is deleted, and the replica stays offline until it has the leader's manifest |
//!
//! A manifest from a leader may be ahead of this log. The entries that it covers are skipped when they arrive.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use imprint_proto::envelope;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{
    Catalog, Manifest, ManifestChange, ManifestError, ManifestHead, ManifestRecord, StoredManifest,
    copy_format,
};
use crate::disk::{ClusterMark, Disk, Io, is_media_error, offloaded, read_if_file, replace_file};
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::{ControlKind, Journal, LogPos};
use crate::owner::ReplicaOwner;

/// The directory of history files, in a Raft group's directory.
pub const DIR_NAME: &str = crate::owner::HISTORY_DIR;

const COPY_NAMES: [&str; 2] = ["manifest.a", "manifest.b"];

/// Whether a file in the history directory is a copy of the manifest, or an unfinished one.
pub fn is_manifest_file(name: &str) -> bool {
    COPY_NAMES.contains(&name.strip_suffix(".new").unwrap_or(name))
}

/// One replica's two manifest files. All methods block.
pub(crate) struct ManifestCopies<'a> {
    disk: &'a dyn Disk,
    group_dir: &'a Path,
    group: u64,
    cluster: ClusterMark,
}

/// What one manifest file holds.
#[derive(Debug)]
pub(crate) enum FoundCopy {
    Valid(Catalog),
    Missing,
    /// With the reason.
    Invalid(String),
}

/// When a leader's manifest replaces a replica's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replace {
    IfNewer,
    /// The replica's log has diverged, so its own may hold entries that the leader lacks.
    Always,
}

/// The newer of the valid copies.
pub(crate) fn newest_copy(found: &[(PathBuf, FoundCopy)]) -> Option<&Catalog> {
    let valid = found.iter().filter_map(|(_, copy)| match copy {
        FoundCopy::Valid(manifest) => Some(manifest),
        _ => None,
    });
    valid.max_by_key(|manifest| manifest.last)
}

impl<'a> ManifestCopies<'a> {
    pub fn new(disk: &'a dyn Disk, group_dir: &'a Path, group: u64, cluster: ClusterMark) -> Self {
        Self {
            disk,
            group_dir,
            group,
            cluster,
        }
    }

    pub fn of(io: &'a Io, group_dir: &'a Path, group: u64) -> Self {
        Self::new(&*io.disk, group_dir, group, io.cluster())
    }

    fn paths(&self) -> [PathBuf; 2] {
        COPY_NAMES.map(|name| self.group_dir.join(DIR_NAME).join(name))
    }

    /// Reads both files.
    pub fn read(&self) -> io::Result<Vec<(PathBuf, FoundCopy)>> {
        let read = |path: PathBuf| {
            let copy = match read_if_file(self.disk, &path) {
                Ok(None) => FoundCopy::Missing,
                Ok(Some(bytes)) => match self.decode(bytes) {
                    Ok(manifest) => FoundCopy::Valid(manifest),
                    Err(error) => FoundCopy::Invalid(error.to_string()),
                },
                Err(error) if is_media_error(&error) => FoundCopy::Invalid(error.to_string()),
                Err(error) => return Err(error),
            };
            Ok((path, copy))
        };
        self.paths().into_iter().map(read).collect()
    }

    fn decode(&self, bytes: bytes::Bytes) -> Result<Catalog, ManifestError> {
        let stored = StoredManifest::decode(bytes)?;
        let record = &stored.record;
        if record.group != self.group || !self.cluster.agrees(ClusterMark(record.cluster)) {
            return Err(ManifestError::WrongOwner);
        }
        record.manifest.check()?;
        Ok(stored.into_catalog()?)
    }

    fn encode(&self, manifest: &Catalog) -> bytes::Bytes {
        envelope::encode_checked(&ManifestRecord {
            cluster: self.cluster.0,
            group: self.group,
            manifest: Manifest::clone(manifest),
            expansions: manifest.expansions(),
        })
    }

    /// Replaces one file and then the other, in the form that every release reads.
    fn write(&self, manifest: &Catalog) -> io::Result<()> {
        let bytes = self.encode(manifest);
        self.disk.create_dir_all(&self.group_dir.join(DIR_NAME))?;
        let replace = |path: &PathBuf| replace_file(self.disk, path, &[&bytes]);
        self.paths().iter().try_for_each(replace)
    }

    /// Appends `changes`, which lead from the entry `before` to `manifest`, to one file and then the other. A file that can't take
    /// them is replaced by one that can take the next.
    fn append(
        &self,
        before: LogPos,
        changes: &[ManifestChange],
        manifest: &Catalog,
    ) -> io::Result<()> {
        let mut record = None;
        for path in self.paths() {
            if !copy_format::append(self.disk, &path, before, changes)? {
                let record = record.get_or_insert_with(|| self.encode(manifest));
                let head = ManifestHead::before(record, manifest.last.unwrap_or(before));
                self.disk.create_dir_all(&self.group_dir.join(DIR_NAME))?;
                replace_file(self.disk, &path, &[&head, record])?;
            }
        }
        Ok(())
    }

    /// Writes `manifest` unless both copies in `found` hold it, and returns whether it did. Quarantines an invalid copy.
    pub fn repair(&self, found: &[(PathBuf, FoundCopy)], manifest: &Catalog) -> io::Result<bool> {
        let mut differs = false;
        for (path, copy) in found {
            differs |= !matches!(copy, FoundCopy::Valid(found) if found == manifest);
            let reason = match copy {
                FoundCopy::Valid(_) => continue,
                FoundCopy::Missing => "the file is missing",
                FoundCopy::Invalid(reason) => {
                    Quarantine::of(self.disk, self.group_dir, self.group)?
                        .move_file(QuarantineReason::Damaged, path)?;
                    reason
                }
            };
            tracing::warn!(group = self.group, path = %path.display(), reason, "writing a copy of the manifest");
        }
        if differs {
            self.write(manifest)?;
        }
        Ok(differs)
    }
}

/// Stores a leader's manifest for a replica that is not open.
pub(crate) async fn store_for_next_start(
    owner: &ReplicaOwner,
    group_dir: PathBuf,
    manifest: Catalog,
    replace: Replace,
) -> io::Result<()> {
    let (io, group, is_marked) = (owner.io(), owner.group(), owner.has_history());
    if manifest.last.is_none() && !is_marked {
        return Ok(());
    }
    let own_io = io.clone();
    let store = move || {
        let copies = ManifestCopies::of(&own_io, &group_dir, group);
        own_io.space.with_reserve(copies.disk, || {
            let found = copies.read()?;
            let is_kept = |own: &&Catalog| replace == Replace::IfNewer && own.last >= manifest.last;
            let own = newest_copy(&found).filter(|own| is_marked && is_kept(own));
            copies.repair(&found, own.unwrap_or(&manifest))
        })
    };
    owner.run_last_job(store).await?;
    owner.mark_history().await
}

pub(crate) struct ManifestStore {
    /// The durable manifest.
    current: watch::Sender<Arc<Manifest>>,
    /// The same, with its compressed files. It changes under the lock of `current`.
    catalog: Mutex<Arc<Catalog>>,
    /// The state log says that there is history, but neither copy is valid.
    is_lost: bool,
    /// Held for a whole change.
    changing: tokio::sync::Mutex<()>,
    /// The last manifest that was written in full. Held by a job that writes the files, which may outlive a cancelled change.
    written: Mutex<Option<LogPos>>,
}

/// A committed control entry.
type Control = (LogPos, ControlKind);

/// `manifest` after the entries; `None` if none concerns it. Fails on an entry that this release can't decode.
fn applied(manifest: &Catalog, entries: &[Control]) -> io::Result<Option<Catalog>> {
    let is_change = |(pos, kind): &Control| manifest.is_changed_by(*pos, kind);
    if !entries.iter().any(is_change) {
        return Ok(None);
    }
    let mut next = manifest.clone();
    for (pos, kind) in entries {
        next.apply(*pos, kind).map_err(|error| {
            io::Error::other(format!("history entry {pos} can't be decoded: {error}"))
        })?;
    }
    Ok(Some(next))
}

impl ManifestStore {
    /// Loads the manifest as the table above says, and applies `committed`, the log's committed control entries. Blocks.
    pub fn open(
        copies: &ManifestCopies<'_>,
        owner: &ReplicaOwner,
        committed: &[Control],
    ) -> io::Result<Self> {
        let is_marked = owner.has_history();
        let found = if is_marked { copies.read()? } else { vec![] };
        let stored = newest_copy(&found).cloned();
        let is_lost = is_marked && stored.is_none();
        let mut manifest = stored.unwrap_or_default();
        if is_lost {
            tracing::error!(
                group = copies.group,
                ?found,
                "no copy of the manifest is valid"
            );
        } else {
            let skips = crate::planted::Bug::StartSkipsHistory.is_planted();
            manifest = applied(&manifest, if skips { &[] } else { committed })?.unwrap_or(manifest);
            copies.repair(&found, &manifest)?;
        }
        if !is_marked && manifest.last.is_some() {
            copies.write(&manifest)?;
            owner.mark_history_blocking()?;
        }
        Ok(Self {
            current: watch::Sender::new(Arc::clone(manifest.manifest())),
            catalog: Mutex::new(Arc::new(manifest)),
            is_lost,
            changing: tokio::sync::Mutex::default(),
            written: Mutex::default(),
        })
    }
}

impl Journal {
    /// The durable manifest. It may be ahead of this log.
    pub fn manifest(&self) -> Arc<Manifest> {
        Arc::clone(&self.manifest_store.current.borrow())
    }

    /// [`Journal::manifest`], and which of its files are compressed.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.manifest_store.catalog.lock())
    }

    pub fn watch_manifest(&self) -> watch::Receiver<Arc<Manifest>> {
        self.manifest_store.current.subscribe()
    }

    /// Whether this replica has a manifest.
    pub fn has_history(&self) -> bool {
        self.manifest_store.current.borrow().last.is_some()
    }

    pub fn history_dir(&self) -> PathBuf {
        self.dir.join(DIR_NAME)
    }

    /// The log start offset that clients see. Without history it is [`Journal::start_offset`].
    pub fn log_start(&self) -> u64 {
        let journal_start = self.start_offset();
        let manifest = self.manifest_store.current.borrow();
        manifest.log_start_with(journal_start)
    }

    /// The manifest as it will be if every entry of this log is committed.
    pub(crate) fn manifest_at_log_end(&self) -> io::Result<Catalog> {
        let last = self.last();
        let entries = self.inner.lock().metadata.trims_and_voids(last);
        let current = self.catalog();
        Ok(applied(&current, &entries)?.unwrap_or_else(|| Catalog::clone(&current)))
    }

    /// Whether both copies of the manifest are lost or damaged. The replica must not run then.
    pub(crate) fn lacks_manifest(&self) -> bool {
        self.manifest_store.is_lost
    }

    /// Stores a peer's manifest, if it is newer than this one. It must name no compressed file that this replica does not know of.
    pub async fn install_manifest(self: &Arc<Self>, manifest: Manifest) -> io::Result<()> {
        self.install_catalog(Catalog::of(manifest, self.catalog().expansions()))
            .await
    }

    /// Stores a peer's catalog, if it is newer than this one.
    pub(crate) async fn install_catalog(self: &Arc<Self>, catalog: Catalog) -> io::Result<()> {
        self.change_manifest(&[], |own| Ok((own.last < catalog.last).then_some(catalog)))
            .await
    }

    /// Applies committed control entries to the manifest, durably. Every earlier entry must have been applied.
    pub(crate) async fn apply_to_manifest(self: &Arc<Self>, entries: &[Control]) -> io::Result<()> {
        self.change_manifest(entries, |own| applied(own, entries))
            .await
    }

    /// `change` applies `entries`, or else replaces the manifest.
    async fn change_manifest(
        self: &Arc<Self>,
        entries: &[Control],
        change: impl FnOnce(&Catalog) -> io::Result<Option<Catalog>>,
    ) -> io::Result<()> {
        let store = &self.manifest_store;
        if store.is_lost {
            return Err(io::Error::other("no copy of the manifest is valid"));
        }
        let _changing = store.changing.lock().await;
        let own = self.catalog();
        let Some(next) = change(&own)?.map(Arc::new) else {
            return Ok(());
        };
        let entries = entries
            .iter()
            .filter(|(pos, kind)| own.is_changed_by(*pos, kind));
        let changes =
            Vec::from_iter(entries.filter_map(|(pos, kind)| ManifestChange::of(*pos, kind)));
        let before = own.last.filter(|_| self.owner.appends_to_manifests());
        let write = move |copies: &ManifestCopies<'_>, next: &Catalog| match before {
            Some(before) => copies.append(before, &changes, next),
            None => copies.write(next),
        };
        self.write_manifest(Arc::clone(&next), write).await?;
        self.owner.mark_history().await?;
        store.current.send_modify(|current| {
            *current = Arc::clone(next.manifest());
            *store.catalog.lock() = next;
        });
        Ok(())
    }

    /// Rewrites the manifest if a copy is lost or damaged. Returns whether it did.
    pub async fn repair_manifest_copies(self: &Arc<Self>) -> io::Result<bool> {
        let _changing = self.manifest_store.changing.lock().await;
        if !self.has_history() {
            return Ok(false);
        }
        let journal = Arc::clone(self);
        let found = offloaded(&self.io, move || journal.manifest_copies().read()).await??;
        let is_valid = |(_, copy): &(_, FoundCopy)| matches!(copy, FoundCopy::Valid(_));
        if found.iter().all(is_valid) {
            return Ok(false);
        }
        let repair = |copies: &ManifestCopies<'_>, manifest: &Catalog| {
            copies.repair(&copies.read()?, manifest).map(drop)
        };
        self.write_manifest(self.catalog(), repair).await?;
        Ok(true)
    }

    fn manifest_copies(&self) -> ManifestCopies<'_> {
        ManifestCopies::of(&self.io, &self.dir, self.group)
    }

    /// Runs `write` in a job, waiting for disk space if needed.
    async fn write_manifest(
        self: &Arc<Self>,
        manifest: Arc<Catalog>,
        write: impl Fn(&ManifestCopies<'_>, &Catalog) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<()> {
        let journal = Arc::clone(self);
        let job = move || {
            let mut written = journal.manifest_store.written.lock();
            // A cancelled change may have written a newer manifest, which covers this one.
            if *written <= manifest.last {
                write(&journal.manifest_copies(), &manifest)?;
                *written = manifest.last;
            }
            Ok(())
        };
        self.owner.write_patiently(job).await
    }
}
