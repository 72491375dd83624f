//! A replica's `history/` directory, and which of its files are intact.
//!
//! Only the copier gives or removes a final name, except for the eviction and repair of uploaded history files.

mod erased;
mod tidy;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::HistoryStatus;
use crate::consensus::repair::RepairStats;
use crate::disk::{
    Disk, DiskFile, OpenMode, ignore_media_error, is_damage, is_media_error, offloaded,
    remove_if_there,
};
use crate::journal::history::{Built, FileHash, FileRef, LostMark, Manifest, Row};
use crate::journal::quarantine::{Quarantine, QuarantineReason};
use crate::journal::{Journal, LogPos, Pace};

const TEMPORARY_SUFFIX: &str = ".tmp";
/// A file is synced in parts of this size, since the syncs of the node's appends wait for each part.
const SYNC_EVERY_BYTES: u64 = 2 << 20;

pub(in crate::consensus) struct Directory {
    journal: Arc<Journal>,
    inventory: Mutex<Inventory>,
    /// Held while names change.
    changing_names: Mutex<()>,
    /// Held while a file and its entry in the inventory change or are compared. Taken before `changing_names`.
    comparing: Mutex<()>,
    pub copier_wake: Notify,
}

#[derive(Default)]
struct Inventory {
    /// Files that are durable under their final names, and not known to be damaged.
    intact: BTreeSet<FileHash>,
    /// Files that exist, and failed a check.
    damaged: BTreeSet<FileHash>,
    /// Cleared by any change of those two.
    totals: Option<Arc<totals::Totals>>,
    /// Files of which no replica had a good copy, with their manifest entries. Each stays until the file or a replacement is here.
    lost: BTreeMap<FileHash, Row>,
    to_check: BTreeSet<FileHash>,
    live_scratch_ids: BTreeSet<u64>,
    /// The files that this replica built for a manifest change, by their `.seg` hash.
    built: Option<(FileHash, Weak<Scratch>)>,
    /// The segments that this replica hashed for the adoption that it leads, with their paths.
    hashed_segments: Weak<Vec<(Built, PathBuf)>>,
    copy_error: String,
    change_failure: Option<ChangeFailure>,
    /// The end offset of a local segment that contradicts an adoption, and the alarm's text.
    alarm: Option<(u64, String)>,
}

/// Why this replica lacks a file of a pending manifest change.
#[derive(Debug, Clone)]
pub(super) struct ChangeFailure {
    pub prepare: LogPos,
    pub reason: String,
    /// The cause is on this node, so waiting is unlikely to help.
    pub is_refusal: bool,
}

/// Temporary names for a history file's segment and index. Files that still have them are deleted after this is dropped.
pub struct Scratch {
    pub(super) directory: Arc<Directory>,
    id: u64,
    /// What the finished file expands to, if it is compressed.
    pub(in crate::consensus) expansion: Option<FileRef>,
}

impl Scratch {
    pub(super) async fn reserve(directory: &Arc<Directory>, id: u64) -> io::Result<Self> {
        directory.inventory.lock().live_scratch_ids.insert(id);
        let scratch = Self {
            directory: Arc::clone(directory),
            id,
            expansion: None,
        };
        // An earlier process may have left these names as links to a segment, which writing to them would destroy.
        let paths = scratch.paths();
        let clear = move |directory: &Directory| {
            directory.change_names(|disk| {
                let remove = |path: &PathBuf| remove_if_there(disk, path).map(drop);
                paths.iter().try_for_each(remove)
            })
        };
        directory.run(clear).await?;
        Ok(scratch)
    }

    pub fn segment_path(&self) -> PathBuf {
        let name = format!("{}.seg{TEMPORARY_SUFFIX}", self.id);
        self.directory.path_of(&name)
    }

    pub fn index_path(&self) -> PathBuf {
        let name = format!("{}.idx{TEMPORARY_SUFFIX}", self.id);
        self.directory.path_of(&name)
    }

    /// Writes to `file`, which is one of the two, leaving the disk space that Raft needs. Blocks.
    pub fn write(&self, file: &dyn DiskFile, bytes: &[u8], at: u64) -> io::Result<()> {
        self.directory.write(file, bytes, at)
    }

    /// In the order of [`Row::files`].
    pub(super) fn paths(&self) -> [PathBuf; 2] {
        [self.segment_path(), self.index_path()]
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let directory = &self.directory;
        directory.inventory.lock().live_scratch_ids.remove(&self.id);
        directory.copier_wake.notify_one();
    }
}

impl std::fmt::Debug for Scratch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Scratch").field(&self.id).finish()
    }
}

/// The methods that only use memory.
impl Directory {
    pub(super) fn new(journal: Arc<Journal>) -> Self {
        Self {
            journal,
            inventory: Mutex::default(),
            changing_names: Mutex::default(),
            comparing: Mutex::default(),
            copier_wake: Notify::new(),
        }
    }

    pub(super) fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    pub(super) fn disk(&self) -> &dyn Disk {
        self.journal.io().disk.as_ref()
    }

    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.journal.history_dir().join(name)
    }

    /// Runs `job`, which may block.
    pub async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = Arc::clone(self);
        offloaded(self.journal.io(), move || job(&directory)).await?
    }

    pub(super) fn has(&self, file: FileHash) -> bool {
        self.inventory.lock().intact.contains(&file)
    }

    pub(super) fn has_files(&self, row: &Row) -> bool {
        self.inventory.lock().has_files(row)
    }

    pub(super) fn is_damaged(&self, file: FileHash) -> bool {
        self.inventory.lock().damaged.contains(&file)
    }

    pub(super) fn has_damage(&self) -> bool {
        !self.inventory.lock().damaged.is_empty()
    }

    /// The length of the files of `row` that are on this disk, intact or not.
    pub fn local_bytes(&self, row: &Row) -> u64 {
        self.inventory.lock().local_bytes(row)
    }

    /// Whether `row` is uploaded, and neither of its files is here.
    pub fn is_evicted(&self, row: &Row) -> bool {
        row.is_uploaded() && self.local_bytes(row) == 0
    }

    /// The files of `rows` that are absent or damaged, and not uploaded. Their manifest must be read first: see `take_unneeded`.
    pub(super) fn missing(&self, rows: &[Row]) -> Vec<FileRef> {
        self.inventory.lock().missing(rows)
    }

    pub(super) fn status(&self) -> HistoryStatus {
        let manifest = self.journal.manifest();
        let missing = &self.totals(&manifest).missing;
        let (start, step) = (self.journal.start_offset(), self.change_failure(&manifest));
        let inventory = self.inventory.lock();
        let copy_error = Some(&inventory.copy_error).filter(|error| !error.is_empty());
        let alarm = inventory.alarm.as_ref().filter(|(end, _)| start < *end);
        let error = copy_error.or(alarm.map(|(_, text)| text)).cloned();
        let refusal = step.filter(|step| step.is_refusal).map(|step| step.reason);
        let is_lost = |row: &&Row| {
            let mut files = [row.segment.hash, row.index.hash].into_iter();
            files
                .any(|file| inventory.lost.contains_key(&file) && !inventory.intact.contains(&file))
        };
        let rows = manifest
            .rows
            .iter()
            .take_while(|_| !inventory.lost.is_empty());
        HistoryStatus {
            lost: rows.filter(is_lost).cloned().collect(),
            missing_bytes: missing.iter().map(|file| file.bytes).sum(),
            missing: missing.iter().map(|file| file.hash).collect(),
            damaged: inventory.damaged.iter().copied().collect(),
            error: error.or(refusal).unwrap_or_default(),
        }
    }

    /// The last failure to obtain a file of the manifest change that is pending in `manifest`.
    pub(super) fn change_failure(&self, manifest: &Manifest) -> Option<ChangeFailure> {
        let pending = manifest.pending.as_ref()?;
        let failure = self.inventory.lock().change_failure.clone();
        failure.filter(|failure| failure.prepare == pending.id)
    }

    pub(super) fn set_change_failure(&self, failure: Option<ChangeFailure>) {
        self.inventory.lock().change_failure = failure;
    }

    pub(super) fn forget_lost(&self, file: FileHash) {
        self.inventory.lock().lost.remove(&file);
    }

    /// Returns whether the text changed.
    pub(super) fn set_copy_error(&self, error: &str) -> bool {
        std::mem::replace(&mut self.inventory.lock().copy_error, error.to_owned()) != error
    }

    /// Raises an alarm that lasts while the journal has offsets below `end`.
    pub(super) fn raise_alarm(&self, end: u64, text: String) {
        self.inventory.lock().alarm = Some((end, text));
    }

    /// Lets the copier take the files of `row` from `built`, which are hashed and synced, for as long as `built` exists.
    pub(super) fn offer(&self, row: &Row, built: &Arc<Scratch>) {
        self.inventory.lock().built = Some((row.segment.hash, Arc::downgrade(built)));
    }

    pub(super) fn offered(&self, row: &Row) -> Option<Arc<Scratch>> {
        let (hash, built) = self.inventory.lock().built.clone()?;
        built.upgrade().filter(|_| hash == row.segment.hash)
    }

    /// Spares the copier hashing these segments again, for as long as `hashed` exists.
    pub(super) fn offer_segments(&self, hashed: &Arc<Vec<(Built, PathBuf)>>) {
        self.inventory.lock().hashed_segments = Arc::downgrade(hashed);
    }

    /// `None` while the journal has damage, which may have been found after the segment was hashed.
    pub(super) fn offered_segment(&self, row: &Row) -> Option<(Built, PathBuf)> {
        let hashed = self.inventory.lock().hashed_segments.upgrade()?;
        let found = hashed.iter().find(|(built, _)| built.row == *row);
        found.filter(|_| !self.journal.is_damaged()).cloned()
    }

    pub(super) fn request_check(&self, file: FileHash) {
        self.inventory.lock().to_check.insert(file);
        self.copier_wake.notify_one();
    }
}

/// The first offset in a history file's name, or the id in a temporary one.
fn leading_number(name: &str) -> Option<u64> {
    name.split(['-', '.']).next()?.parse().ok()
}

impl Inventory {
    /// The manifest's history files, except uploaded ones that are neither here nor among `names`: there may be tens of thousands.
    fn unevicted_files<'a>(&self, manifest: &'a Manifest, names: &[String]) -> Vec<&'a Row> {
        let listed: BTreeSet<u64> = names
            .iter()
            .filter_map(|name| leading_number(name))
            .collect();
        let is_here = |row: &Row| {
            listed.contains(&row.from)
                || self.exists(row.segment.hash)
                || self.exists(row.index.hash)
        };
        let rows = manifest.named_rows();
        rows.filter(|row| !row.is_uploaded() || is_here(row))
            .collect()
    }

    fn local_bytes(&self, row: &Row) -> u64 {
        let files = [row.segment, row.index].into_iter();
        files
            .filter(|file| self.exists(file.hash))
            .map(|file| file.bytes)
            .sum()
    }

    fn missing(&self, rows: &[Row]) -> Vec<FileRef> {
        let rows = rows.iter().filter(|row| !row.is_uploaded());
        rows.flat_map(|row| [row.segment, row.index])
            .filter(|file| !self.intact.contains(&file.hash))
            .collect()
    }

    /// Returns whether the file was intact.
    fn forget(&mut self, file: FileHash) -> bool {
        let was_intact = self.intact.remove(&file);
        if self.damaged.remove(&file) || was_intact {
            self.totals = None;
        }
        was_intact
    }

    fn exists(&self, file: FileHash) -> bool {
        self.intact.contains(&file) || self.damaged.contains(&file)
    }

    fn has_files(&self, row: &Row) -> bool {
        self.intact.contains(&row.segment.hash) && self.intact.contains(&row.index.hash)
    }
}

/// The methods that block.
impl Directory {
    pub(super) fn change_names<T>(
        &self,
        change: impl FnOnce(&dyn Disk) -> io::Result<T>,
    ) -> io::Result<T> {
        let _changing = self.changing_names.lock();
        change(self.disk())
    }

    fn sync_names(&self) -> io::Result<()> {
        self.sync_dir(&self.journal.history_dir())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let synced = self.change_names(|disk| Ok(disk.sync_dir(dir)))?;
        synced.inspect_err(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                let what = format!("{}: {error}", dir.display());
                self.journal.io().fatal(Some(self.journal.group()), &what);
            }
        })
    }

    /// Updates the inventory from the directory, and returns the names in it.
    pub(super) fn list(&self) -> io::Result<Vec<String>> {
        let _comparing = self.comparing.lock();
        let dir = self.journal.history_dir();
        let names = match self.disk().list(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.change_names(|disk| disk.create_dir(&dir))?;
                Vec::new()
            }
            listed => listed?,
        };
        let manifest = self.journal.manifest();
        let mut found = Vec::new();
        let rows = self.inventory.lock().unevicted_files(&manifest, &names);
        for row in rows {
            for (name, file) in row.files() {
                if names.binary_search(&name).is_err() {
                    self.forget_vanished(&name, file.hash);
                } else if self.inventory.lock().exists(file.hash) {
                    continue;
                } else if names.binary_search(&LostMark::name_for(row)).is_ok() {
                    // Its length does not show that someone has restored it.
                    found.push((file.hash, false));
                    self.request_check(file.hash);
                } else {
                    let len = ignore_media_error(self.disk().file_len(&self.path_of(&name)))?;
                    found.push((file.hash, len == Some(file.bytes)));
                    if len.is_none() {
                        self.request_check(file.hash);
                    }
                }
            }
        }
        if !found.is_empty() {
            // An earlier process may have ended between a rename and its sync.
            self.sync_names()?;
        }
        for (file, is_intact) in found {
            self.set_intact(file, is_intact);
        }
        Ok(names)
    }

    fn forget_vanished(&self, name: &str, file: FileHash) {
        if self.inventory.lock().forget(file) {
            let group = self.journal.group();
            tracing::error!(group, name, "a history file was removed or moved");
        }
    }

    fn set_intact(&self, file: FileHash, is_intact: bool) {
        let inventory = &mut *self.inventory.lock();
        let (add, remove) = match is_intact {
            true => (&mut inventory.intact, &mut inventory.damaged),
            false => (&mut inventory.damaged, &mut inventory.intact),
        };
        add.insert(file);
        remove.remove(&file);
        inventory.totals = None;
    }

    /// Hashes the files for which a check was requested. A check that fails stays requested.
    pub(super) fn run_requested_checks(&self, stats: &RepairStats) -> io::Result<()> {
        let requested = std::mem::take(&mut self.inventory.lock().to_check);
        let (manifest, mut result) = (self.journal.manifest(), Ok(()));
        for hash in requested {
            let Some((name, file)) = find_file(&manifest, hash) else {
                continue;
            };
            let _comparing = self.comparing.lock();
            let (path, was_intact) = (self.path_of(&name), self.has(hash));
            if !was_intact && !self.is_damaged(hash) {
                continue;
            }
            match self.is_intact_on_device(&path, file, &mut |_| true) {
                Ok(is_intact) => self.set_intact(hash, is_intact),
                Err(error) => {
                    self.inventory.lock().to_check.insert(hash);
                    result = Err(io::Error::other(format!("can't check {name}: {error}")));
                }
            }
            if was_intact && self.is_damaged(hash) {
                let (group, path) = (self.journal.group(), path.display());
                tracing::error!(group, %path, "a history file is damaged");
                stats.record_damage_found();
            }
        }
        result
    }

    /// False once the replica is closing, or its manifest no longer has `row`.
    pub fn keeps(&self, row: &Row) -> bool {
        self.journal.owner().check_wanted().is_ok()
            && self.journal.manifest().row_at(row.from) == Some(row)
    }

    /// Hashes the files of `row`, and returns those that are not known to be intact, unless evicted. The copier checks a finding again.
    pub fn scrub(&self, row: &Row, pace: Pace<'_>) -> Vec<FileHash> {
        let mut bad = Vec::new();
        for (name, file) in row.files() {
            let is_intact = self.is_intact_on_device(&self.path_of(&name), file, pace);
            let needs_check = match &is_intact {
                Ok(is_intact) => *is_intact != self.has(file.hash),
                Err(error) => error.kind() != io::ErrorKind::Interrupted,
            };
            if needs_check {
                self.request_check(file.hash);
            }
            let is_evicted = self
                .journal
                .manifest()
                .row_at(row.from)
                .is_some_and(Row::is_uploaded)
                && !self.inventory.lock().exists(file.hash);
            if !is_intact.unwrap_or(false) && !is_evicted {
                bad.push(file.hash);
            }
        }
        bad
    }

    /// An error says nothing about the file: `pace` stopped the check, or the process is out of some resource.
    fn is_intact_on_device(&self, path: &Path, file: FileRef, pace: Pace<'_>) -> io::Result<bool> {
        let checked = self.disk().open(path, OpenMode::Read).and_then(|open| {
            open.drop_cached()?;
            file.matches(open.as_ref(), pace)
        });
        match checked {
            Err(error) if is_media_error(&error) => Ok(false),
            checked => checked,
        }
    }

    /// As [`Journal::build_from_segment`], and has the journal record any damage, so that it is repaired.
    pub(super) fn build_from_segment(&self, offsets: Range<u64>) -> io::Result<(Built, PathBuf)> {
        let base = offsets.start;
        let built = self.journal.build_from_segment(offsets);
        if built.as_ref().is_err_and(is_damage) && !self.journal.is_damaged() {
            // A segment that is not sealed, or gone, can't be checked. The caller has the first error.
            let _ = self.journal.check_segment(base, &mut |_| true);
        }
        built
    }

    /// Opens a file, and fails with `InvalidData` unless it has this length and hash.
    pub(super) fn verify(&self, path: &Path, file: FileRef) -> io::Result<Arc<dyn DiskFile>> {
        let open = self.disk().open(path, OpenMode::Read)?;
        if !file.matches(open.as_ref(), &mut |_| true)? {
            let what = format!("{} does not have the hash {}", path.display(), file.hash);
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        Ok(open)
    }

    /// Checks a temporary file's length and hash, and syncs it.
    pub(super) fn verify_and_sync(&self, path: &Path, file: FileRef) -> io::Result<()> {
        self.verify(path, file)?.sync_all()
    }

    /// Creates a temporary file, or replaces it.
    pub(super) fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.change_names(|disk| {
            // Never truncate: the name may be a link to a segment.
            remove_if_there(disk, path)?;
            disk.open(path, OpenMode::CreateNew)
        })
    }

    /// Writes to a temporary file, leaving the disk space that Raft needs.
    pub(super) fn write(&self, file: &dyn DiskFile, bytes: &[u8], at: u64) -> io::Result<()> {
        let (space, dir) = (&self.journal.io().space, self.journal.dir());
        // The earlier bytes went to the device while the caller prepared these.
        if at > 0 && (at + bytes.len() as u64) / SYNC_EVERY_BYTES > at / SYNC_EVERY_BYTES {
            file.sync_data()?;
        }
        let write = || file.write_all_at(&[bytes], at);
        space.with_room(self.disk(), dir, bytes.len() as u64, write)?;
        file.start_writeback();
        Ok(())
    }

    /// Gives a hashed and synced temporary file its final name, durably. A damaged file of that name is quarantined.
    pub(super) fn install(&self, temporary: &Path, name: &str, file: FileHash) -> io::Result<()> {
        let (path, _comparing) = (self.path_of(name), self.comparing.lock());
        self.change_names(|disk| {
            if self.is_damaged(file) && disk.exists(&path)? {
                self.quarantine()?
                    .move_file(QuarantineReason::Damaged, &path)?;
            }
            disk.rename(temporary, &path)
        })?;
        self.sync_names()?;
        self.set_intact(file, true);
        Ok(())
    }

    /// Deletes the files of `row`, the index first. No sync is needed: an eviction that a crash undoes is repeated.
    pub(super) fn evict(&self, row: &Row) -> io::Result<()> {
        let _comparing = self.comparing.lock();
        self.change_names(|disk| {
            for (name, file) in row.files().into_iter().rev() {
                self.inventory.lock().forget(file.hash);
                remove_if_there(disk, &self.path_of(&name))?;
            }
            Ok(())
        })
    }

    pub(super) fn quarantine(&self) -> io::Result<Quarantine<'_>> {
        Quarantine::of(self.disk(), self.journal.dir(), self.journal.group())
    }
}

/// The name and length of a file that `manifest` names.
pub(super) fn find_file(manifest: &Manifest, hash: FileHash) -> Option<(String, FileRef)> {
    let has = |row: &&Row| row.segment.hash == hash || row.index.hash == hash;
    let mut files = manifest.named_rows().find(has)?.files().into_iter();
    files.find(|(_, file)| file.hash == hash)
}
