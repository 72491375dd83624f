//! Drops a replica's copies of uploaded history files. Each replica decides alone.
//!
//! Just before an eviction, the bucket must show this node both objects with the right length. So nothing is evicted during an
//! outage, or on a node that has the wrong bucket or credentials.
//!
//! The oldest voter also reads them whole and compares their hashes. So one copy stays if an object has changed since its upload,
//! at the price of one download. It is not the leader's task, since every replica might then evict while it follows.

use super::TierError;
use super::store::Object;
use crate::consensus::history::{Directory, History};
use crate::disk::SpaceLevel;
use crate::journal::LogPos;
use crate::journal::history::Row;
use crate::planted::Bug;

/// Which uploaded history files a replica keeps on its disk. The default is all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalRetention {
    /// A history file is evicted once its last server time is below this.
    pub before_us: Option<u64>,
    /// A history file is evicted if at least this much of the log stays on the disk.
    pub bytes: Option<u64>,
    /// History files are evicted, whatever their age, until this much is freed. This lets a node act before its disk is low.
    pub shortfall_bytes: u64,
    /// The prefix of new objects. A history file under another prefix is evicted only if the disk is low: the cluster of
    /// which this one is a copy may delete its objects.
    pub prefix: String,
}

impl History<'_> {
    /// Evicts the uploaded files that `keep` does not cover, and any while the disk is low, oldest first. Returns the bytes freed.
    /// It stops at an upload that fails `is_protected`, which is given the upload's Prepare entry.
    pub async fn evict(
        &self,
        keep: LocalRetention,
        is_protected: impl Fn(LogPos) -> bool + Send + Sync,
    ) -> Result<u64, TierError> {
        let (manifest, directory) = (self.journal.manifest(), &self.state.directory);
        let totals = directory.totals(&manifest);
        let may_evict = totals.evictable_bytes > 0 || Bug::EvictBeforeUpload.is_planted();
        let Some(first) = totals.first_local.filter(|_| may_evict) else {
            return Ok(0);
        };
        let (local, mut freed) = (self.local_bytes(), 0);
        // A history file may share its disk space with a segment that the journal still serves.
        let released = self.journal.start_offset();
        for row in manifest.rows[first..]
            .iter()
            .take_while(|row| row.to <= released)
        {
            let bytes = directory.local_bytes(row);
            if bytes == 0 || !row.is_uploaded() && !Bug::EvictBeforeUpload.is_planted() {
                continue;
            }
            let is_low = self.journal.io().space.level() != SpaceLevel::Enough;
            if row.is_under_other_prefix(&keep.prefix) && !is_low {
                continue;
            }
            let is_due = keep.before_us.is_some_and(|time| row.last_stamp_us < time)
                || keep
                    .bytes
                    .is_some_and(|kept| local.saturating_sub(freed + bytes) >= kept)
                || freed < keep.shortfall_bytes
                || is_low;
            if !is_due
                || row
                    .object
                    .as_ref()
                    .is_some_and(|id| !is_protected(id.prepare))
            {
                break;
            }
            if !self.is_in_bucket(row).await? {
                continue;
            }
            let row = row.clone();
            directory
                .run(move |directory: &Directory| directory.evict(&row))
                .await?;
            self.tier_store().counts.lock().evicted_bytes += bytes;
            freed += bytes;
        }
        Ok(freed)
    }

    /// False if an object of `row` is missing or altered.
    async fn is_in_bucket(&self, row: &Row) -> Result<bool, TierError> {
        let (store, own) = (self.tier_store(), self.journal.owner().replica_id());
        let is_oldest = self.raft.voters().all(|(replica, _)| replica >= own);
        for object in Object::of_row(self.group, row) {
            if self.has_fault(row) {
                break;
            }
            if is_oldest {
                self.verify_object(&object).await?;
                continue;
            }
            let len = object.file.bytes;
            let error = store.get(&object, len.saturating_sub(1)..len).await.err();
            self.note_get(&object, error.as_ref());
            if let Some(error) = error.filter(|_| !self.has_fault(row)) {
                return Err(error);
            }
        }
        Ok(!self.has_fault(row))
    }
}
