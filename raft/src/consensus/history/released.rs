//! The public history and tiering methods of [`Group`]. Each only delegates; [`History`] has the code and its documentation.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_proto::ids::NodeId;

use super::proposer::Proposer;
use super::{History, HistoryState, HistoryStatus, Scratch, StepError};
use super::{LocalRetention, Swept, TierError, TierStatus};
use crate::consensus::Group;
use crate::journal::history::{FileCopies, FileHash, LogReader, Manifest, RemoteFiles, Row, Step};
use crate::throttle::{Throttle, Unthrottled};

#[doc(hidden)]
impl Group {
    pub(in crate::consensus) fn history(&self) -> History<'_> {
        History {
            group: self.id,
            replica: self.replica,
            journal: &self.journal,
            peers: &self.peers,
            state: &self.history,
            raft: Proposer(self),
        }
    }

    pub fn history_status(&self) -> HistoryStatus {
        self.history().status()
    }

    pub fn history_bytes(&self) -> u64 {
        self.history().bytes_to_copy()
    }

    pub fn report_history_damage(&self, file: FileHash) {
        self.history().report_damage(file);
    }

    pub async fn check_history_files(&self) -> Vec<FileHash> {
        self.history().check_files(Arc::new(Unthrottled)).await
    }

    #[doc(hidden)]
    pub async fn check_history_files_throttled(
        &self,
        throttle: Arc<dyn Throttle>,
    ) -> Vec<FileHash> {
        self.history().check_files(throttle).await
    }

    #[doc(hidden)]
    pub fn downloaded_bytes(&self) -> u64 {
        self.history().downloaded_bytes()
    }

    pub async fn history_scratch(&self) -> io::Result<Scratch> {
        self.history().scratch().await
    }

    pub async fn adopt(
        self: &Arc<Self>,
        term: u64,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<usize, StepError> {
        self.history().adopt(term, is_wanted).await
    }

    pub async fn run_history_step(
        self: &Arc<Self>,
        term: u64,
        step: Step,
        built: Option<Scratch>,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<Arc<Manifest>, StepError> {
        self.history().change(term, step, built, is_wanted).await
    }

    pub async fn give_up_row(self: &Arc<Self>, term: u64, row: &Row) -> Result<(), StepError> {
        self.history().give_up(term, row, self.log()).await
    }

    pub fn history_sources(&self) -> Vec<NodeId> {
        self.history().raft.other_nodes()
    }

    pub async fn read_history_file(
        &self,
        node: NodeId,
        file: FileHash,
        bytes: Range<u64>,
    ) -> Result<Bytes, String> {
        self.history().read_for_client(node, file, bytes).await
    }

    pub async fn history_state_of(&self, node: NodeId) -> Result<HistoryState, String> {
        self.history().state_of(node).await
    }

    pub async fn upload(
        self: &Arc<Self>,
        term: u64,
        prefix: &str,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<usize, TierError> {
        self.upload_below(term, prefix, u64::MAX, is_wanted).await
    }

    /// As [`Group::upload`]. No file that ends above offset `below` is uploaded for the first time.
    pub async fn upload_below(
        &self,
        term: u64,
        prefix: &str,
        below: u64,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<usize, TierError> {
        self.history()
            .upload(term, (prefix, below), is_wanted)
            .await
    }

    pub fn files_to_compress(&self) -> Vec<Row> {
        self.history().files_to_compress()
    }

    pub async fn compress_row(
        self: &Arc<Self>,
        term: u64,
        row: &Row,
        bytes_per_second: u64,
        is_wanted: impl Fn() -> bool + Send + Sync,
    ) -> Result<u64, StepError> {
        self.history()
            .compress(term, (self.log(), row), bytes_per_second, is_wanted)
            .await
    }

    pub async fn evict(&self, keep: LocalRetention) -> Result<u64, TierError> {
        self.evict_protected(keep, |_| true).await
    }

    /// As [`Group::evict`], up to the first upload whose Prepare entry fails `is_protected`.
    pub async fn evict_protected(
        &self,
        keep: LocalRetention,
        is_protected: impl Fn(crate::journal::LogPos) -> bool + Send + Sync,
    ) -> Result<u64, TierError> {
        self.history().evict(keep, is_protected).await
    }

    pub async fn sweep(&self, prefix: &str, interval: Duration) -> Result<Swept, TierError> {
        self.history().sweep(prefix, interval).await
    }

    pub async fn verify_row(&self, row: &Row) -> Result<Vec<String>, TierError> {
        self.history().verify_objects(row).await
    }

    /// As [`Group::verify_row`], for the copies of the objects in another bucket. What it finds is no fault of this replica's objects.
    pub async fn verify_copy(
        &self,
        row: &Row,
        copy: Arc<dyn crate::bucket::Bucket>,
    ) -> Result<Vec<String>, TierError> {
        self.history().verify_copy(row, copy).await
    }

    pub fn tier_status(&self) -> TierStatus {
        self.history().tier_status()
    }

    /// Reads the whole log, wherever its files are.
    pub fn log(self: &Arc<Self>) -> LogReader<'_> {
        LogReader::new(&self.journal, self)
    }

    /// `None` if a read at `offset` would not wait for the bucket. Otherwise the load is queued, and continues if the future is
    /// dropped. Call again when the future ends. Never blocks.
    pub fn remote_wait(self: &Arc<Self>, offset: u64) -> Option<BoxFuture<'static, ()>> {
        self.remote_wait_for(offset, super::tier::ANY_READER)
    }

    /// As [`Group::remote_wait`]. Readers with different numbers take turns.
    pub fn remote_wait_for(&self, offset: u64, reader: u64) -> Option<BoxFuture<'static, ()>> {
        self.history().remote_wait(offset, reader)
    }
}

#[async_trait]
impl FileCopies for Arc<Group> {
    fn peers(&self) -> Vec<NodeId> {
        self.history_sources()
    }

    async fn read_at(&self, peer: NodeId, file: FileHash, bytes: Range<u64>) -> io::Result<Bytes> {
        let read = self.history().read_for_client(peer, file, bytes).await;
        read.map_err(io::Error::other)
    }

    fn report_damage(&self, file: FileHash) {
        self.report_history_damage(file);
    }

    fn remote(&self) -> Option<&dyn RemoteFiles> {
        Some(self)
    }
}
