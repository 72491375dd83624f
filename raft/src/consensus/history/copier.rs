//! The task that makes a replica's `history/` match its manifest.
//!
//! A pass obtains the missing files, those of the pending manifest change first. The sources, in order, are this replica's
//! compaction output, its own segment, another replica, and what `rebuild` can derive. The pass then releases the journal's segments
//! that history covers, and deletes unneeded files. It skips uploaded files, so it never waits for the bucket. An idle copier uses no timer.

use imprint_proto::pacing::Backoff;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use super::History;
use super::directory::{ChangeFailure, Directory};
use super::download::download;
use super::rebuild::rebuild;
use crate::consensus::Group;
use crate::disk::{OpenMode, SpaceLevel, is_no_space, read_in_chunks};
use crate::journal::history::{Catalog, FileHash, Pending, Row};
use crate::journal::quarantine::QuarantineReason;

/// The pause after a pass that left work undone.
const RETRY: Backoff = Backoff::from_millis(20, 4_000);
/// The pause when a file is damaged on every replica. It is longer, since an attempt may read all copies. The first is short: a
/// copy can't be read while its replica replaces it with a repaired one.
const CORRUPT_RETRY: Backoff = Backoff::from_millis(2_000, 30_000);
/// A pass ends after obtaining this many history files, so that the files that they replace are deleted during a long catch-up.
/// A pass also ends after this many failures that would probably repeat for the next file.
const FILES_PER_PASS: usize = 64;

/// Why a file was not obtained.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("the disk is full")]
    DiskFull,
    #[error("the disk is low on space")]
    DiskLow,
    #[error("{0}")]
    Local(io::Error),
    #[error("the intact segment {} differs from the one that the leader adopts", .0.display())]
    Contradiction(PathBuf),
    #[error("{0}")]
    Unavailable(String),
    /// Every other replica has answered that its copy is damaged or absent.
    #[error("no replica has a good copy of {name}")]
    Lost {
        name: String,
        file: FileHash,
        is_damaged_everywhere: bool,
    },
    #[error("the manifest no longer names the file")]
    Obsolete,
}

impl From<io::Error> for CopyError {
    fn from(error: io::Error) -> Self {
        match is_no_space(&error) {
            true => Self::DiskFull,
            false => Self::Local(error),
        }
    }
}

impl CopyError {
    fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::DiskFull | Self::DiskLow | Self::Local(_) | Self::Contradiction(_)
        )
    }
}

/// When the next pass runs, least urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Next {
    WaitForChange,
    RetryCorrupt,
    Retry,
    Continue,
}

/// Runs until it is aborted. Holds the replica only during a pass.
pub(super) async fn run(replica: Weak<Group>) {
    let (mut pause, mut contradicted) = (RETRY.delay, BTreeSet::new());
    while let Some(held) = replica.upgrade() {
        let history = held.history();
        let directory = Arc::clone(&history.state.directory);
        let mut manifests = history.journal.watch_manifest();
        manifests.mark_unchanged();
        let manifest = history.journal.catalog();
        let mut pass = Pass {
            history,
            directory: &directory,
            manifest,
            contradicted: &mut contradicted,
        };
        let next = Box::pin(pass.run()).await;
        drop(held);
        pause = match next {
            Next::RetryCorrupt => pause.max(CORRUPT_RETRY.delay),
            _ => pause.min(RETRY.max),
        };
        // A failed pass wakes the copier itself, by dropping its scratch files. So only a new manifest cuts a pause short.
        let wait = async {
            match next {
                Next::WaitForChange => directory.copier_wake.notified().await,
                Next::RetryCorrupt | Next::Retry => tokio::time::sleep(pause).await,
                Next::Continue => tokio::task::yield_now().await,
            }
        };
        pause = tokio::select! {
            biased;
            Ok(()) = manifests.changed() => RETRY.delay,
            () = wait => match next {
                Next::RetryCorrupt | Next::Retry => CORRUPT_RETRY.doubled(pause),
                _ => RETRY.delay,
            },
        };
    }
}

struct Pass<'a> {
    history: History<'a>,
    directory: &'a Arc<Directory>,
    manifest: Arc<Catalog>,
    /// The adopted files, by `.seg` hash, whose local segment differs and is already quarantined; and the compressed files that
    /// the local plain one does not give.
    contradicted: &'a mut BTreeSet<FileHash>,
}

impl Pass<'_> {
    async fn run(&mut self) -> Next {
        let (next, error) = match self.match_manifest().await {
            Ok(outcome) => outcome,
            Err(error) => (Next::Retry, format!("history files: {error}")),
        };
        if self.directory.set_copy_error(&error) && !error.is_empty() {
            let group = self.history.group;
            tracing::warn!(group, %error, "a replica lacks history files; retrying");
        }
        next
    }

    /// Also returns why a history file is still missing, or an empty string.
    async fn match_manifest(&mut self) -> io::Result<(Next, String)> {
        let checked = self.run_requested_checks().await;
        self.free_space().await?;
        let manifest = Arc::clone(&self.manifest);
        let for_change = match &manifest.pending {
            Some(pending) => self.obtain_outputs(pending).await,
            None => Next::WaitForChange,
        };
        let (for_files, error) = self.obtain_files(&manifest.rows).await;
        let for_journal = self.release_segments().await?;
        self.tidy().await?;
        // A file that can't be checked does not hold up the others.
        checked?;
        Ok((for_change.max(for_files).max(for_journal), error))
    }

    async fn run_requested_checks(&self) -> io::Result<()> {
        let stats = Arc::clone(&self.history.state.node.stats);
        let check = move |directory: &Directory| directory.run_requested_checks(&stats);
        self.directory.run(check).await
    }

    /// Frees disk space before anything is copied.
    async fn free_space(&self) -> io::Result<()> {
        let has_manifests = self.tidy().await?;
        if self.directory.has_damage() {
            self.history.state.tier.repair_wake.notify_one();
        }
        if !has_manifests {
            self.history.journal.repair_manifest_copies().await?;
        }
        self.release_segments().await.map(drop)
    }

    async fn tidy(&self) -> io::Result<bool> {
        let keeps_replaced = self.keeps_replaced();
        let tidy = move |directory: &Directory| directory.tidy(keeps_replaced);
        self.directory.run(tidy).await
    }

    /// Whether a replaced file or segment stays until its replacement is here. A disk that is low on space relies on the other
    /// voters instead; after a forced recovery there are none.
    fn keeps_replaced(&self) -> bool {
        self.history.journal.io().space.level() == SpaceLevel::Enough
            || self.history.raft.voters().count() <= 1
    }

    async fn obtain_outputs(&mut self, pending: &Pending) -> Next {
        let mut outputs = pending.step.outputs.iter();
        while let Some(row) = outputs.find(|row| !self.directory.has_files(row)) {
            let _permit = self.history.state.node.change_permits.acquire().await;
            let Err(error) = self.obtain(row, Some(pending)).await else {
                continue;
            };
            self.directory.set_change_failure(Some(ChangeFailure {
                prepare: pending.id,
                reason: error.to_string(),
                is_refusal: error.is_refusal(),
            }));
            return Next::Retry;
        }
        self.directory.set_change_failure(None);
        Next::WaitForChange
    }

    async fn obtain_files(&mut self, rows: &[Row]) -> (Next, String) {
        let (mut next, mut reason, mut obtained) = (Next::WaitForChange, String::new(), 0);
        let mut failures = 0;
        for row in rows {
            if self.directory.has_files(row) || row.is_uploaded() {
                continue;
            }
            // Each pass obtains at least one history file, so that frequent manifest changes do not starve the catch-up.
            let is_outdated = self.history.journal.manifest().last != self.manifest.last;
            if obtained == FILES_PER_PASS || obtained > 0 && is_outdated {
                return (Next::Continue, reason);
            }
            let _permit = self.history.state.node.catch_up_permits.acquire().await;
            let error = match self.obtain(row, None).await {
                Ok(()) => {
                    obtained += 1;
                    continue;
                }
                Err(CopyError::Obsolete) => return (Next::Continue, reason),
                Err(error) => error,
            };
            if reason.is_empty() {
                reason = format!("offsets {}..{}: {error}", row.from, row.to);
            }
            if let CopyError::Lost {
                file,
                is_damaged_everywhere,
                ..
            } = error
            {
                if let Err(error) = self.directory.set_lost(file, row).await {
                    reason = format!("offsets {}..{}: {error}", row.from, row.to);
                }
                // An attempt to rebuild an index reads a whole file too.
                if is_damaged_everywhere || file == row.index.hash {
                    next = next.max(Next::RetryCorrupt);
                    continue;
                }
            }
            (next, failures) = (Next::Retry, failures + 1);
            if is_outdated || failures == FILES_PER_PASS {
                break;
            }
        }
        (next, reason)
    }

    /// Obtains the missing segment and index of `row`, which is in the manifest or an output of `pending`.
    async fn obtain(&mut self, row: &Row, pending: Option<&Pending>) -> Result<(), CopyError> {
        if let Some(built) = self.directory.offered(row) {
            let row = row.clone();
            let install =
                move |directory: &Directory| install_files(directory, &row, built.paths());
            return Ok(self.directory.run(install).await?);
        }
        let is_adopted = pending.map_or(self.manifest.is_adopted(row), |p| p.step.is_adoption());
        if is_adopted && self.adopt_own_segment(row, pending).await? {
            return Ok(());
        }
        for (name, file) in row.files() {
            if self.directory.has(file.hash) {
                continue;
            }
            let downloaded = download(self.history, &name, file).await;
            let is_unavailable = matches!(
                downloaded,
                Err(CopyError::Lost { .. } | CopyError::Unavailable(_))
            );
            if !(is_unavailable && pending.is_none() && self.rebuild(row).await?) {
                downloaded?;
            }
        }
        Ok(())
    }

    /// Derives the missing files of `row` from local ones. False if that is not possible.
    async fn rebuild(&mut self, row: &Row) -> io::Result<bool> {
        Ok(self.rebuild_compressed(row).await?
            || self.directory.has(row.segment.hash) && self.history.rebuild_index(row).await?)
    }

    /// Makes the files of a compressed `row` from the plain file that it replaced. False if that is not possible.
    async fn rebuild_compressed(&mut self, row: &Row) -> io::Result<bool> {
        let plain = self.manifest.plain_row(row);
        let Some(plain) = plain.filter(|_| !self.contradicted.contains(&row.segment.hash)) else {
            return Ok(false);
        };
        let (wanted, scratch) = (row.clone(), self.history.scratch().await?);
        let build = move |directory: &Directory| match rebuild(directory, &wanted, &plain, scratch)?
        {
            Some(built) => install_files(directory, &wanted, built.paths()).map(|()| true),
            None => Ok(false),
        };
        match self.directory.run(build).await {
            // Reading the whole file again would give the same result.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let (group, from) = (self.history.group, row.from);
                tracing::warn!(group, from, %error, "a compressed history file can't be made from the plain one");
                self.contradicted.insert(row.segment.hash);
                Ok(false)
            }
            // After any other error the batches may still be here, so the file must not count as lost.
            built => built,
        }
    }

    /// Makes the files of `row` from the journal's segment. False if they have to be downloaded.
    async fn adopt_own_segment(
        &mut self,
        row: &Row,
        pending: Option<&Pending>,
    ) -> Result<bool, CopyError> {
        let journal = self.history.journal;
        if !journal.has_segment(row.from)
            || journal.closed_end() < row.to
            || self.contradicted.contains(&row.segment.hash)
        {
            return Ok(false);
        }
        if journal.synced_offset() < row.to {
            let reason = "the segment is still being written".to_owned();
            return Err(CopyError::Unavailable(reason));
        }
        // Until a later batch is committed, the journal may still extend the file with zeros, or cut those off.
        let is_final =
            self.history.raft.high_watermark() > row.to && journal.synced_offset() > row.to;
        let scratch = self.history.scratch().await?;
        let wanted = row.clone();
        let adopt = move |directory: &Directory| {
            adopt_segment(directory, &wanted, is_final, scratch.paths())
        };
        let (path, differs) = match self.directory.run(adopt).await? {
            Adoption::Done => return Ok(true),
            Adoption::NoUsableSegment => return Ok(false),
            Adoption::OtherSegment(path) => (path, true),
            Adoption::OtherIndex(path) => (path, false),
        };
        let error = CopyError::Contradiction(path.clone());
        tracing::error!(group = self.history.group, %error, "replicas disagree: run imprint verify");
        self.directory.raise_alarm(row.to, error.to_string());
        if pending.is_some() {
            return Err(error);
        }
        // A majority has the leader's bytes.
        if differs {
            let keep = move |directory: &Directory| quarantine_segment(directory, &path);
            self.directory.run(keep).await?;
        }
        self.contradicted.insert(row.segment.hash);
        Ok(false)
    }

    /// Raises the journal's start to the first missing history file that its segments may still serve, or to the history end.
    async fn release_segments(&self) -> io::Result<Next> {
        let journal = self.history.journal;
        let (start, keeps_replaced) = (journal.start_offset(), self.keeps_replaced());
        let is_awaited = |row: &&Row| {
            row.to > start
                && !row.is_uploaded()
                && (keeps_replaced || self.manifest.is_adopted(row))
                && !self.directory.has_files(row)
        };
        let rows = &self.manifest.rows;
        let upto = rows.iter().find(is_awaited).map(|row| row.from);
        let upto = upto.unwrap_or(self.manifest.end());
        if upto > start {
            self.history.raft.release_segments(upto).await?;
        }
        // A manifest that came with a snapshot is ahead of the log for a while.
        Ok(match journal.start_offset() < upto {
            true => Next::Retry,
            false => Next::WaitForChange,
        })
    }
}

enum Adoption {
    Done,
    /// The journal has no such segment, or it is damaged, or its transactions have not ended here yet.
    NoUsableSegment,
    /// The segment at this path is intact, but has other bytes.
    OtherSegment(PathBuf),
    /// The bytes are the same, but the aborted ranges are not.
    OtherIndex(PathBuf),
}

/// Hashes the journal's segment, and installs it as the files of `row`: by a link if `is_final`, or else by a copy. Blocks.
fn adopt_segment(
    directory: &Directory,
    row: &Row,
    is_final: bool,
    temporary: [PathBuf; 2],
) -> io::Result<Adoption> {
    let build = || directory.build_from_segment(row.offsets());
    let (built, segment) = match directory.offered_segment(row).map_or_else(build, Ok) {
        Ok(found) => found,
        Err(error) => {
            let (group, from) = (directory.journal().group(), row.from);
            tracing::debug!(group, from, %error, "a segment can't be adopted here");
            return Ok(Adoption::NoUsableSegment);
        }
    };
    if built.row.segment != row.segment {
        return Ok(Adoption::OtherSegment(segment));
    }
    if built.row.index != row.index {
        return Ok(Adoption::OtherIndex(segment));
    }
    let [segment_copy, index_copy] = &temporary;
    let disk = directory.disk();
    if is_final && disk.file_len(&segment)? == row.segment.bytes {
        directory.change_names(|disk| disk.link(&segment, segment_copy))?;
        disk.open(segment_copy, OpenMode::Read)?.sync_all()?;
    } else if directory.journal().io().space.is_full() {
        return Err(io::ErrorKind::StorageFull.into());
    } else {
        let (from, to) = (
            disk.open(&segment, OpenMode::Read)?,
            directory.create(segment_copy)?,
        );
        let write = |chunk: &[u8], at| directory.write(to.as_ref(), chunk, at);
        read_in_chunks(from.as_ref(), 0..row.segment.bytes, write)?;
        directory.verify_and_sync(segment_copy, row.segment)?;
    }
    let index = directory.create(index_copy)?;
    directory.write(index.as_ref(), &built.index, 0)?;
    index.sync_all()?;
    install_files(directory, row, temporary)?;
    Ok(Adoption::Done)
}

/// Renames a hashed and synced segment and index to their final names, skipping one that is already intact. Blocks.
fn install_files(directory: &Directory, row: &Row, temporary: [PathBuf; 2]) -> io::Result<()> {
    for (path, (name, file)) in temporary.iter().zip(row.files()) {
        if !directory.has(file.hash) {
            directory.install(path, &name, file.hash)?;
        }
    }
    Ok(())
}

/// Copies a segment into the quarantine; the journal deletes the original. Blocks.
fn quarantine_segment(directory: &Directory, path: &Path) -> io::Result<()> {
    let file = directory.disk().open(path, OpenMode::Read)?;
    let (reason, all) = (QuarantineReason::Foreign, 0..file.len()?);
    let quarantine = directory.quarantine()?;
    quarantine.copy_range(reason, path, file.as_ref(), all)
}
