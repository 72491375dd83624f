//! The leader's manifest change for an upload: Prepare, put each file, read it back, Commit.
//!
//! An upload counts no copies, so it does not keep the voters from changing. A failed one is cancelled like any other manifest
//! change, and the sweep deletes its objects.

use std::time::Duration;

use super::TierError;
use super::store::{Object, Store};
use crate::consensus::history::{Directory, History, StepError};
use crate::disk::OpenMode;
use crate::journal::history::{MAX_PREFIX_BYTES, MAX_STEP_ROWS, ObjectId, Row, Step, object_dir};

/// An upload takes no further history file once it has this many bytes, so that little work is lost if it fails.
const UPLOAD_BYTES: u64 = 64 << 20;
/// How often a running upload checks that it can still be committed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl History<'_> {
    /// Uploads the next history files that end by offset `below` in one manifest change, as the leader of `term`, and returns their
    /// number. With none to upload, the Raft group is not woken. `is_wanted` is asked before the Prepare, while uploading, and before the Commit.
    pub async fn upload(
        &self,
        term: u64,
        (prefix, below): (&str, u64),
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<usize, TierError> {
        if !(1..=MAX_PREFIX_BYTES).contains(&prefix.len()) {
            let what = format!("the prefix {prefix:?} must have 1 to {MAX_PREFIX_BYTES} bytes");
            return Err(TierError::Local(what));
        }
        if self.files_to_upload(prefix, below).is_empty() {
            return Ok(0);
        }
        let _permit = self.state.node.tier.upload_permits.acquire().await;
        let store = self.tier_store();
        // During an outage, an attempt then costs no Raft entry and delays no adoption.
        store.probe(&object_dir(prefix, self.group)).await?;
        let _only_change = self.state.change_lock.lock().await;
        self.check_still_wanted(term, &is_wanted)?;
        let rows = self.files_to_upload(prefix, below);
        if rows.is_empty() {
            return Ok(0);
        }
        let prepared = self.raft.prepare(Step::upload(&rows, prefix));
        let prepare = prepared.await.map_err(StepError::from)?;
        if prepare.term != term {
            return Err(StepError::NotLeader.into());
        }
        let id = ObjectId {
            prefix: prefix.to_owned(),
            prepare,
        };
        let mut transfer = Box::pin(self.put_files(&store, &rows, &id));
        loop {
            let done = tokio::time::timeout(CHECK_INTERVAL, &mut transfer).await;
            // First, since a trim also deletes the files.
            self.check_still_pending(prepare, &is_wanted)?;
            if let Ok(result) = done {
                result?;
                break;
            }
        }
        let committed = self.raft.commit(prepare);
        match committed.await.map_err(StepError::from)? {
            true => Ok(rows.len()),
            false => Err(StepError::Void.into()),
        }
    }

    /// The first consecutive history files that are here, and have no good objects under `prefix`.
    fn files_to_upload(&self, prefix: &str, below: u64) -> Vec<Row> {
        let is_due = |row: &&Row| {
            (!row.is_uploaded()
                || row.is_under_other_prefix(prefix)
                || !self.bad_objects(row).is_empty())
                && (row.to <= below || row.is_uploaded())
                && self.state.directory.has_files(row)
        };
        let (manifest, mut bytes) = (self.journal.manifest(), 0);
        let totals = self.state.directory.totals(&manifest);
        let first = match self.has_faults() || totals.local_prefixes.iter().any(|it| it != prefix) {
            true => totals.first_local,
            false => totals.first_waiting,
        };
        let rows = first
            .map_or(&[][..], |first| &manifest.rows[first..])
            .iter();
        rows.skip_while(|row| !is_due(row))
            .take_while(is_due)
            .take_while(|row| {
                let fits = bytes < UPLOAD_BYTES;
                bytes += row.segment.bytes;
                fits
            })
            .take(MAX_STEP_ROWS)
            .cloned()
            .collect()
    }

    async fn put_files(&self, store: &Store, rows: &[Row], id: &ObjectId) -> Result<(), TierError> {
        for row in rows {
            for object in Object::of_upload(self.group, row, id) {
                let result = self.put_and_read_back(store, &object).await;
                if matches!(result, Err(TierError::Local(_) | TierError::Altered { .. })) {
                    // The local file may be the cause.
                    self.report_damage(object.file.hash);
                }
                result?;
            }
        }
        Ok(())
    }

    async fn put_and_read_back(&self, store: &Store, object: &Object) -> Result<(), TierError> {
        let (io, name) = (self.journal.io(), object.file_name.clone());
        let open = move |directory: &Directory| {
            directory
                .disk()
                .open(&directory.path_of(&name), OpenMode::Read)
        };
        let file = self.state.directory.run(open).await?;
        store.put(io, object, file).await?;
        store.verify(io, object).await
    }
}
