//! A replica's history: the files below its journal, which compaction, compression and tiering work on.
//!
//! Reads need none of this: the methods of [`Replica`] cover history and the journal alike.

use super::Replica;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use imprint_raft::bucket::Bucket;
use imprint_raft::consensus::history::{
    HistoryStatus, LocalRetention, Scratch, StepError, TierError, TierStatus,
};
use imprint_raft::journal::history::{Catalog, Manifest, Row, Sample, Step};
use imprint_raft::journal::{Journal, LogPos};
use imprint_raft::throttle::Throttle;
use std::{io, ops::Range, sync::Arc, time::Duration};

/// Asked before a step's Prepare, while it waits, and before its Commit. False ends the step.
pub type IsWanted<'a> = &'a (dyn Fn() -> bool + Send + Sync);

/// The history of one replica on this node.
#[async_trait]
pub trait History: Send + Sync {
    /// The default one if the partition has never had history.
    fn manifest(&self) -> Arc<Manifest>;
    /// The files that this replica lacks.
    fn status(&self) -> HistoryStatus;
    /// Reads all local files, as fast as `throttle` allows. Returns the names of the damaged and the lost ones, but not of those that are
    /// yet to be copied. Their repair follows. A bad copy of the manifest is rewritten at once.
    async fn check_files(&self, throttle: Arc<dyn Throttle>) -> io::Result<Vec<String>>;
    /// What the whole node has read from buckets.
    fn downloaded_bytes(&self) -> u64;
    /// The current term, if this replica leads. A step takes effect only in the term that it is given.
    fn leader_term(&self) -> Option<u64>;
    /// The first offset of the active segment, if that has messages and no committed roll entry closes it.
    fn open_segment(&self) -> Option<u64>;
    /// Adopts the next closed segments in one step, and returns their number. With none to adopt it wakes nothing.
    async fn adopt(&self, term: u64, is_wanted: IsWanted<'_>) -> Result<usize, StepError>;
    /// For reading the local files whole, and for its disk.
    fn local_journal(&self) -> Arc<Journal>;
    /// Has the row's files checked, and fetched again if they are damaged or missing.
    fn report_unreadable(&self, row: &Row);
    /// Reserves temporary names for the files of one row.
    async fn scratch(&self) -> io::Result<Scratch>;
    /// Replicates one step, whose output is in `built`, and returns the manifest after it.
    async fn run_step(
        &self,
        term: u64,
        step: Step,
        built: Option<Scratch>,
        is_wanted: IsWanted<'_>,
    ) -> Result<Arc<Manifest>, StepError>;
    /// Replaces a row that every replica has lost with one that has no records.
    async fn give_up(&self, term: u64, row: &Row) -> Result<(), StepError>;
    /// What is on the disk and in the bucket. Uses only memory.
    fn tier_status(&self) -> TierStatus;
    /// Deletes the objects that the manifest does not name, if a sweep found them so `interval` ago.
    async fn sweep(&self, prefix: &str, interval: Duration) -> Result<(), TierError>;
    /// Reads a row's objects, and describes each that is missing or altered.
    async fn verify_row(&self, row: &Row) -> Result<Vec<String>, TierError>;
    /// `None` if a read at `offset` would not wait for the bucket. Otherwise the load has begun, and outlives the future.
    /// Readers with different numbers take turns.
    fn remote_wait(&self, offset: u64, reader: u64) -> Option<BoxFuture<'static, ()>>;
    /// Drops the local copies of the uploaded rows that `keep` does not cover, and of any while the disk is low. Stops at
    /// the first upload whose Prepare entry fails `is_protected`.
    async fn evict(
        &self,
        keep: LocalRetention,
        is_protected: &(dyn Fn(LogPos) -> bool + Send + Sync),
    ) -> Result<(), TierError>;
    /// As [`History::verify_row`], for the copies of the objects in another bucket.
    async fn verify_copy(&self, row: &Row, copy: Arc<dyn Bucket>)
    -> Result<Vec<String>, TierError>;
    /// Uploads the next rows in one step, and returns their number. With none to upload it wakes nothing.
    /// No row that ends above offset `below` is uploaded for the first time.
    async fn upload(
        &self,
        term: u64,
        prefix: &str,
        below: u64,
        is_wanted: IsWanted<'_>,
    ) -> Result<usize, TierError>;
    /// The manifest, and which of its files are compressed.
    fn catalog(&self) -> Arc<Catalog> {
        self.local_journal().catalog()
    }
    /// The rows that are still to be compressed, oldest first. Uses only memory.
    fn files_to_compress(&self) -> Vec<Row>;
    /// Replaces the row's file with a compressed one unless it would shrink little, and returns the bytes saved.
    async fn compress(
        &self,
        term: u64,
        row: &Row,
        bytes_per_second: u64,
        is_wanted: IsWanted<'_>,
    ) -> Result<u64, StepError>;
    /// Compresses a few blocks of the committed `offsets`. Empty if they can't be read.
    async fn sample_compression(&self, offsets: Range<u64>) -> Sample;
}

impl dyn Replica + '_ {
    /// The committed offsets that compaction has not removed. An upper bound if a trim has cut into a compacted file.
    pub fn stored_records(&self) -> u64 {
        let log = self.offsets();
        let manifest = self.history().map(|history| history.manifest());
        let rows = manifest.iter().flat_map(|manifest| &manifest.rows);
        let offsets = |row: &Row| row.to.saturating_sub(row.from.max(log.start));
        let removed = rows.map(|row| offsets(row).saturating_sub(row.records));
        log.commit.saturating_sub(log.start + removed.sum::<u64>())
    }

    pub fn tier_status(&self) -> TierStatus {
        self.history().map(History::tier_status).unwrap_or_default()
    }

    /// The first offset from which on no read needs the bucket.
    pub fn local_start(&self) -> u64 {
        let has_uploads = self
            .history()
            .is_some_and(|history| history.manifest().has_uploads());
        let evicted_end = if has_uploads {
            self.tier_status().local_start
        } else {
            0
        };
        evicted_end.max(self.offsets().start)
    }

    /// See [`History::remote_wait`].
    pub fn remote_wait(&self, offset: u64, reader: u64) -> Option<BoxFuture<'static, ()>> {
        self.history()?.remote_wait(offset, reader)
    }

    /// Offsets below this are read from history files; 0 without history.
    pub fn history_end(&self) -> u64 {
        self.history().map_or(0, |history| history.manifest().end())
    }

    /// The Raft index of the compaction that wrote the file with this offset; 0 if none did.
    pub fn generation_at(&self, offset: u64) -> u64 {
        let generation = |history: &dyn History| history.manifest().row_at(offset)?.generation;
        self.history().and_then(generation).map_or(0, |id| id.index)
    }

    /// The newest compaction that wrote one of the files. Adoptions and uploads do not change it.
    pub fn last_generation(&self) -> Option<LogPos> {
        let manifest = self.history()?.manifest();
        manifest
            .rows
            .iter()
            .filter_map(|row| row.generation)
            .max_by_key(|id| id.index)
    }

    /// Changes whenever files enter history or are replaced. Reads between which it has not changed saw the same records.
    pub fn history_version(&self) -> Option<LogPos> {
        self.history()?.manifest().last_committed
    }
}
