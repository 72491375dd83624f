//! Missing and altered objects, and damaged copies of uploaded history files.
//!
//! | found | what a replica does |
//! |---|---|
//! | its own copy is damaged | fetches it from a peer, or else from the bucket |
//! | an object is missing or altered | tells its peers; keeps its copy, or fetches one from a peer; a leader then uploads the file again |
//! | neither the bucket nor a peer has an index | fetches the history file, and rebuilds the index from it |
//! | neither the bucket nor a peer has the file | reports the history file as lost, so that an operator can give it up |
//!
//! The repair runs beside the copier, which must not wait for the bucket.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::TryStreamExt;
use imprint_proto::pacing::Backoff;
use tokio::time::{Instant, timeout_at};

use super::TierError;
use super::store::Object;
use crate::bucket::{Bucket, BucketError};
use crate::consensus::Group;
use crate::consensus::history::copier::CopyError;
use crate::consensus::history::download::download;
use crate::consensus::history::rpc::Purpose;
use crate::consensus::history::{Directory, History};
use crate::journal::history::{FileHash, Row};

/// The pause after a pass that failed.
const RETRY: Backoff = Backoff::from_millis(250, 16_000);
/// The pause before altered objects are read whole again. It starts over when another is found.
const RECHECK: Backoff = Backoff::from_millis(2_000, 3_600_000);
/// A pass ends after this many history files have failed.
const FAILURES_PER_PASS: usize = 64;

/// What is wrong with an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Missing,
    /// Some of its bytes failed a check, which may have been the network's fault.
    Suspect,
    /// The object had the wrong hash. It is read whole again if an operator or a peer asks, and at each [`Recheck`].
    Altered,
}

/// When a replica next reads its altered objects. The network may have altered the bytes, and then nobody replaces the object.
struct Recheck {
    files: BTreeSet<FileHash>,
    at: Instant,
    pause: Duration,
}

impl Recheck {
    /// The recheck of the `files` that are altered after a pass, which has read those of `last` if it `was_due`.
    fn next(last: Option<Self>, was_due: bool, files: BTreeSet<FileHash>) -> Option<Self> {
        if files.is_empty() {
            return None;
        }
        let pause = match last.filter(|last| files.is_subset(&last.files)) {
            None => RECHECK.delay,
            Some(last) if was_due => RECHECK.doubled(last.pause),
            Some(last) => return Some(Self { files, ..last }),
        };
        let at = Instant::now() + pause;
        Some(Self { files, at, pause })
    }
}

/// Runs until it is aborted. Holds the replica only during a pass.
pub(in crate::consensus::history) async fn run(replica: Weak<Group>) {
    let wake = |held: Arc<Group>| Arc::clone(&held.history().state.tier.repair_wake);
    let Some(wake) = replica.upgrade().map(wake) else {
        return;
    };
    let mut recheck: Option<Recheck> = None;
    loop {
        match &recheck {
            Some(next) => _ = timeout_at(next.at, wake.notified()).await,
            None => wake.notified().await,
        }
        let mut backoff = RETRY;
        loop {
            let Some(held) = replica.upgrade() else {
                return;
            };
            let history = held.history();
            let is_due = recheck
                .as_ref()
                .is_some_and(|next| next.at <= Instant::now());
            if is_due {
                let altered = history.altered_files();
                history.state.tier.to_check.lock().extend(altered);
            }
            let is_done = Box::pin(history.repair_uploaded_files()).await;
            recheck = Recheck::next(recheck, is_due, history.altered_files());
            if is_done {
                break;
            }
            drop(held);
            tokio::time::sleep(backoff.advance()).await;
        }
    }
}

/// The methods that only use memory.
impl History<'_> {
    fn fault(&self, object: &Object) -> Option<Fault> {
        let faults = self.state.tier.faults.lock();
        faults.get(&(object.file.hash, object.prepare)).copied()
    }

    fn altered_files(&self) -> BTreeSet<FileHash> {
        let faults = self.state.tier.faults.lock();
        let altered = faults.iter().filter(|(_, fault)| **fault == Fault::Altered);
        altered.map(|((file, _), _)| *file).collect()
    }

    /// Whether any object is bad or suspect.
    pub(super) fn has_faults(&self) -> bool {
        !self.state.tier.faults.lock().is_empty()
    }

    /// Whether an object of `row` is bad or suspect.
    pub(super) fn has_fault(&self, row: &Row) -> bool {
        let faults = self.state.tier.faults.lock();
        row.object.as_ref().is_some_and(|id| {
            let mut files = [row.segment.hash, row.index.hash].into_iter();
            files.any(|file| faults.contains_key(&(file, id.prepare)))
        })
    }

    /// The names of the objects of `row` that are known to be missing or altered.
    pub(super) fn bad_objects(&self, row: &Row) -> Vec<String> {
        if !self.has_fault(row) {
            return Vec::new();
        }
        let objects = Object::of_row(self.group, row).into_iter();
        objects
            .filter(|object| self.is_bad(object))
            .map(|object| object.name)
            .collect()
    }

    fn is_bad(&self, object: &Object) -> bool {
        matches!(self.fault(object), Some(Fault::Missing | Fault::Altered))
    }

    pub(super) fn set_fault(&self, object: &Object, fault: Option<Fault>) {
        let (tier, before) = (&self.state.tier, self.fault(object));
        if before == fault || (before, fault) == (Some(Fault::Altered), Some(Fault::Suspect)) {
            return;
        }
        let (key, was_bad) = ((object.file.hash, object.prepare), self.is_bad(object));
        match fault {
            Some(fault) => drop(tier.faults.lock().insert(key, fault)),
            None => {
                tier.faults.lock().remove(&key);
                self.state.directory.forget_lost(object.file.hash);
            }
        }
        if self.is_bad(object) {
            tracing::error!(
                group = self.group,
                object = object.name,
                ?fault,
                "an object in the bucket is bad"
            );
        }
        if self.is_bad(object) != was_bad {
            tier.unreported.lock().insert(object.file.hash);
        }
        tier.repair_wake.notify_one();
    }

    /// Schedules a check of the object of `file`, which a peer has found bad, or good again.
    pub(in crate::consensus::history) fn suspect_object(&self, file: FileHash) {
        let manifest = self.journal.manifest();
        let mut rows = manifest.rows.iter();
        let row = rows.find(|row| row.segment.hash == file || row.index.hash == file);
        let Some(object) = row.and_then(|row| Object::of_file(self.group, row, file)) else {
            return;
        };
        match self.fault(&object) {
            None => self.set_fault(&object, Some(Fault::Suspect)),
            Some(Fault::Altered) => {
                self.state.tier.to_check.lock().insert(file);
                self.state.tier.repair_wake.notify_one();
            }
            // These are checked anyway.
            Some(Fault::Missing | Fault::Suspect) => {}
        }
    }

    /// Updates the fault of `object` from the result of reading a range.
    pub(super) fn note_get(&self, object: &Object, error: Option<&TierError>) {
        let fault = match error {
            Some(TierError::Bucket {
                cause: BucketError::Missing,
                ..
            }) => Fault::Missing,
            Some(TierError::Altered { .. }) => Fault::Suspect,
            // The object is back, but its content is not known.
            None if self.fault(object) == Some(Fault::Missing) => Fault::Suspect,
            _ => return,
        };
        self.set_fault(object, Some(fault));
    }

    /// Reads the objects of `row` whole, and describes each that is missing or altered. Fails if the bucket does not answer.
    pub async fn verify_objects(&self, row: &Row) -> Result<Vec<String>, TierError> {
        let mut bad = Vec::new();
        for object in Object::of_row(self.group, row) {
            if let Some(found) = self.verify_object(&object).await? {
                bad.push(found.to_string());
                // Even if the fault was known: a peer may have restarted since.
                self.state.tier.unreported.lock().insert(object.file.hash);
                self.state.tier.repair_wake.notify_one();
            }
        }
        // A trim and a sweep may have come meanwhile.
        bad.retain(|_| self.journal.manifest().row_at(row.from) == Some(row));
        Ok(bad)
    }

    /// As [`History::verify_objects`] in another bucket, and without recording anything.
    pub async fn verify_copy(
        &self,
        row: &Row,
        copy: Arc<dyn Bucket>,
    ) -> Result<Vec<String>, TierError> {
        let (store, mut bad) = (self.tier_store().for_copy(copy), Vec::new());
        for object in Object::of_row(self.group, row) {
            match store.verify(self.journal.io(), &object).await {
                Err(
                    found @ (TierError::Altered { .. }
                    | TierError::Bucket {
                        cause: BucketError::Missing,
                        ..
                    }),
                ) => {
                    bad.push(found.to_string());
                }
                result => result?,
            }
        }
        Ok(bad)
    }

    /// Has the peers check the objects whose state has changed, so that the leader and the replicas with a copy repair them.
    async fn report_objects(&self) {
        let files = std::mem::take(&mut *self.state.tier.unreported.lock());
        for file in files {
            for peer in self.raft.other_nodes() {
                // A peer that misses this finds out when it reads or evicts the file.
                let _ = self
                    .read_chunk(peer, file, 0..1, Purpose::CheckObject)
                    .await;
            }
        }
    }

    /// Hashes the object, and records and returns its fault.
    pub(super) async fn verify_object(
        &self,
        object: &Object,
    ) -> Result<Option<TierError>, TierError> {
        let found = self
            .tier_store()
            .verify(self.journal.io(), object)
            .await
            .err();
        let fault = match &found {
            None => None,
            Some(TierError::Bucket {
                cause: BucketError::Missing,
                ..
            }) => Some(Fault::Missing),
            Some(TierError::Altered { .. }) => Some(Fault::Altered),
            Some(error) => return Err(error.clone()),
        };
        self.set_fault(object, fault);
        Ok(found)
    }

    /// Returns whether nothing is left to retry.
    async fn repair_uploaded_files(&self) -> bool {
        let (manifest, directory, tier) = (
            self.journal.manifest(),
            &self.state.directory,
            &self.state.tier,
        );
        let is_damaged = |row: &Row| {
            directory.is_damaged(row.segment.hash) || directory.is_damaged(row.index.hash)
        };
        let mut failures = Vec::new();
        for row in &manifest.rows {
            if failures.len() < FAILURES_PER_PASS
                && row.is_uploaded()
                && (self.has_fault(row) || is_damaged(row))
            {
                let _permit = self.state.node.tier.repair_permits.acquire().await;
                if let Err(error) = self.repair_files(row).await {
                    failures.push(format!("offsets {}..{}: {error}", row.from, row.to));
                }
            }
        }
        self.forget_replaced_objects();
        self.report_objects().await;
        let error = failures.into_iter().next().unwrap_or_default();
        let before = std::mem::replace(&mut *tier.repair_error.lock(), error.clone());
        if before != error && !error.is_empty() {
            tracing::warn!(group = self.group, %error, "an uploaded history file can't be repaired; retrying");
        }
        // A missing object may come back, as when a shared directory is mounted late.
        error.is_empty()
            && tier
                .faults
                .lock()
                .values()
                .all(|fault| *fault == Fault::Altered)
    }

    fn forget_replaced_objects(&self) {
        let mut faults = self.state.tier.faults.lock();
        let manifest = self.journal.manifest();
        let keys = |row: &Row| {
            let prepare = row.object.as_ref()?.prepare;
            Some([(row.segment.hash, prepare), (row.index.hash, prepare)])
        };
        let named: BTreeSet<_> = manifest.rows.iter().filter_map(keys).flatten().collect();
        faults.retain(|key, _| named.contains(key));
    }

    async fn repair_files(&self, row: &Row) -> Result<(), String> {
        let (mut objects, directory) = (Object::of_row(self.group, row), &self.state.directory);
        for object in &objects {
            let (to_check, file) = (&self.state.tier.to_check, object.file.hash);
            let is_due = matches!(self.fault(object), Some(Fault::Missing | Fault::Suspect))
                || to_check.lock().contains(&file);
            // If the bucket does not answer, the next pass asks again.
            if is_due && self.verify_object(object).await.is_ok() {
                to_check.lock().remove(&file);
            }
        }
        let needs_upload = objects.iter().any(|object| self.is_bad(object));
        // The other file is of use only with the bad one.
        objects.sort_by_key(|object| !self.is_bad(object));
        for object in &objects {
            let file = object.file.hash;
            if directory.is_damaged(file) || needs_upload && !directory.has(file) {
                self.restore_file(row, object).await?;
            }
        }
        Ok(())
    }

    async fn restore_file(&self, row: &Row, object: &Object) -> Result<(), String> {
        let from_peers = match download(*self, &object.file_name, object.file).await {
            Ok(()) | Err(CopyError::Obsolete) => return Ok(()),
            Err(error @ (CopyError::Lost { .. } | CopyError::Unavailable(_))) => error,
            Err(error) => return Err(error.to_string()),
        };
        if !self.is_bad(object) {
            let error = self.copy_from_bucket(object).await.err();
            self.note_get(object, error.as_ref());
            return error.map_or(Ok(()), |error| Err(format!("{from_peers}; {error}")));
        }
        let directory = &self.state.directory;
        if object.file == row.index {
            let batches = Object::of_file(self.group, row, row.segment.hash);
            if let Some(batches) = batches.filter(|it| !directory.has(it.file.hash)) {
                Box::pin(self.restore_file(row, &batches)).await?;
            }
            let rebuilt = self.rebuild_index(row).await;
            if rebuilt
                .map_err(|error| format!("object {} can't be rebuilt: {error}", object.name))?
            {
                return Ok(());
            }
        }
        if matches!(from_peers, CopyError::Lost { .. }) {
            let noted = directory.set_lost(object.file.hash, row).await;
            noted.map_err(|error| format!("{from_peers}; {error}"))?;
        }
        Err(format!(
            "object {} is missing or altered, and {from_peers}",
            object.name
        ))
    }

    async fn copy_from_bucket(&self, object: &Object) -> Result<(), TierError> {
        let (store, directory) = (self.tier_store(), &self.state.directory);
        let scratch = self.scratch().await?;
        let path = scratch.segment_path();
        let output = directory
            .run(move |directory: &Directory| directory.create(&path))
            .await?;
        let (mut ranges, mut at) = (store.download(object), 0);
        while let Some(bytes) = ranges.try_next().await? {
            let (output, len) = (Arc::clone(&output), bytes.len() as u64);
            let write = move |directory: &Directory| directory.write(output.as_ref(), &bytes, at);
            directory.run(write).await?;
            at += len;
        }
        let (name, file) = (object.file_name.clone(), object.file);
        let is_repair = directory.is_damaged(file.hash);
        let install = move |directory: &Directory| {
            directory.verify_and_sync(&scratch.segment_path(), file)?;
            directory.install(&scratch.segment_path(), &name, file.hash)
        };
        match directory.run(install).await {
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                return Err(object.altered());
            }
            installed => installed?,
        }
        if is_repair {
            self.state.node.stats.record_repair(file.bytes);
            tracing::info!(group = self.group, file = %file.hash, "a damaged history file was repaired from the bucket");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::history::FileRef;

    #[tokio::test]
    async fn the_pause_grows_with_each_recheck_until_another_object_is_altered() {
        let mut recheck = None;
        for (was_due, files, seconds) in [
            (false, "a", Some(2)),
            (true, "a", Some(4)),
            (false, "a", Some(4)),
            (true, "a", Some(8)),
            (false, "ab", Some(2)),
            (true, "b", Some(4)),
            (true, "", None),
        ] {
            let files = files.bytes().map(|name| FileRef::of(&[name]).hash);
            recheck = Recheck::next(recheck, was_due, files.collect());
            assert_eq!(recheck.as_ref().map(|next| next.pause.as_secs()), seconds);
        }
    }
}
