//! [`History`] over a Raft group.

use super::RaftReplica;
use crate::backend::{History, IsWanted};
use crate::support::btree;
use async_trait::async_trait;
use futures_util::future::BoxFuture;
use imprint_raft::bucket::Bucket;
use imprint_raft::consensus::history::{
    HistoryStatus, LocalRetention, Scratch, StepError, TierError, TierStatus,
};
use imprint_raft::journal::history::{Manifest, Row, Sample, Step};
use imprint_raft::journal::{Journal, LogPos};
use imprint_raft::throttle::Throttle;
use std::{io, ops::Range, sync::Arc, time::Duration};

#[async_trait]
impl History for RaftReplica {
    fn manifest(&self) -> Arc<Manifest> {
        self.journal().manifest()
    }

    fn status(&self) -> HistoryStatus {
        self.group.history().status()
    }

    fn downloaded_bytes(&self) -> u64 {
        self.group.history().downloaded_bytes()
    }

    async fn check_files(&self, throttle: Arc<dyn Throttle>) -> io::Result<Vec<String>> {
        self.journal().repair_manifest_copies().await?;
        // Read first: a file that a later step names may not be here yet.
        let (manifest, before) = (self.journal().manifest(), self.group.history().status());
        let mut bad = btree::set(self.group.history().check_files(throttle).await);
        if self.group.has_stopped() && !bad.is_empty() {
            return Err(io::Error::other("the replica has stopped"));
        }
        for awaited in before.missing {
            if !before.damaged.contains(&awaited) {
                bad.remove(&awaited);
            }
        }
        let files = manifest.rows.iter().flat_map(Row::files);
        let names = files.filter_map(|(name, file)| bad.contains(&file.hash).then_some(name));
        Ok(names.collect())
    }

    fn leader_term(&self) -> Option<u64> {
        self.group.leader_term()
    }

    fn open_segment(&self) -> Option<u64> {
        let journal = self.journal();
        let base = journal.active_segment()?;
        (journal.closed_end().max(base) < journal.next_offset()).then_some(base)
    }

    async fn adopt(&self, term: u64, is_wanted: IsWanted<'_>) -> Result<usize, StepError> {
        self.group.history().adopt(term, is_wanted).await
    }

    fn local_journal(&self) -> Arc<Journal> {
        Arc::clone(self.journal())
    }

    fn report_unreadable(&self, row: &Row) {
        for file in [row.segment, row.index] {
            self.group.history().report_damage(file.hash);
        }
    }

    async fn scratch(&self) -> io::Result<Scratch> {
        self.group.history().scratch().await
    }

    async fn run_step(
        &self,
        term: u64,
        step: Step,
        built: Option<Scratch>,
        is_wanted: IsWanted<'_>,
    ) -> Result<Arc<Manifest>, StepError> {
        // The Commit of a pass records the time from which its tombstones expire.
        self.check_clock().map_err(|_| StepError::NotLeader)?;
        self.group
            .history()
            .change(term, step, built, is_wanted)
            .await
    }

    async fn give_up(&self, term: u64, row: &Row) -> Result<(), StepError> {
        self.group
            .history()
            .give_up(term, row, self.group.log())
            .await
    }

    fn tier_status(&self) -> TierStatus {
        self.group.history().tier_status()
    }

    async fn sweep(&self, prefix: &str, interval: Duration) -> Result<(), TierError> {
        self.group.history().sweep(prefix, interval).await.map(drop)
    }

    async fn verify_row(&self, row: &Row) -> Result<Vec<String>, TierError> {
        self.group.history().verify_objects(row).await
    }

    fn remote_wait(&self, offset: u64, reader: u64) -> Option<BoxFuture<'static, ()>> {
        self.group.history().remote_wait(offset, reader)
    }

    async fn evict(
        &self,
        keep: LocalRetention,
        is_protected: &(dyn Fn(LogPos) -> bool + Send + Sync),
    ) -> Result<(), TierError> {
        self.group
            .history()
            .evict(keep, is_protected)
            .await
            .map(drop)
    }

    async fn verify_copy(
        &self,
        row: &Row,
        copy: Arc<dyn Bucket>,
    ) -> Result<Vec<String>, TierError> {
        self.group.history().verify_copy(row, copy).await
    }

    async fn upload(
        &self,
        term: u64,
        prefix: &str,
        below: u64,
        is_wanted: IsWanted<'_>,
    ) -> Result<usize, TierError> {
        self.group
            .history()
            .upload(term, (prefix, below), is_wanted)
            .await
    }

    fn files_to_compress(&self) -> Vec<Row> {
        self.group.history().files_to_compress()
    }

    async fn compress(
        &self,
        term: u64,
        row: &Row,
        bytes_per_second: u64,
        is_wanted: IsWanted<'_>,
    ) -> Result<u64, StepError> {
        self.group
            .history()
            .compress(term, (self.group.log(), row), bytes_per_second, is_wanted)
            .await
    }

    async fn sample_compression(&self, offsets: Range<u64>) -> Sample {
        self.log()
            .sample_compression(offsets)
            .await
            .unwrap_or_default()
    }
}

/// The server time at `offset` if the row's messages came at a steady rate. It is exact at both ends.
pub(super) fn estimate_stamp(row: &Row, offset: u64) -> u64 {
    let (before, all) = (offset - row.from, (row.to - 1 - row.from).max(1));
    let span_us = row.last_stamp_us.saturating_sub(row.first_stamp_us);
    row.first_stamp_us + (u128::from(span_us) * u128::from(before) / u128::from(all)) as u64
}
