//! [`History`] over a Raft group, and the peers from which its reader gets files that are missing or damaged here.

use super::RaftReplica;
use crate::backend::{History, IsWanted};
use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::ids::NodeId;
use imprint_raft::consensus::history::{HistoryStatus, Scratch, StepError};
use imprint_raft::journal::Journal;
use imprint_raft::journal::history::{FileCopies, FileHash, Manifest, Row, Step};
use std::{collections::BTreeSet, io, ops::Range, sync::Arc};

#[async_trait]
impl History for RaftReplica {
    fn manifest(&self) -> Arc<Manifest> {
        self.journal().manifest()
    }

    fn status(&self) -> HistoryStatus {
        self.group.history_status()
    }

    async fn check_files(&self) -> io::Result<Vec<String>> {
        self.journal().repair_manifest_copies().await?;
        // Read first: a file that a later step names may not be here yet.
        let (manifest, before) = (self.journal().manifest(), self.group.history_status());
        let mut bad = BTreeSet::from_iter(self.group.check_history_files().await);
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
        self.group.adopt(term, is_wanted).await
    }

    fn local_journal(&self) -> Arc<Journal> {
        Arc::clone(self.journal())
    }

    fn report_unreadable(&self, row: &Row) {
        for file in [row.segment, row.index] {
            self.group.report_history_damage(file.hash);
        }
    }

    async fn scratch(&self) -> io::Result<Scratch> {
        self.group.history_scratch().await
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
        let step = self.group.run_history_step(term, step, built, is_wanted);
        step.await
    }

    async fn give_up(&self, term: u64, row: &Row) -> Result<(), StepError> {
        self.group.give_up_row(term, row).await
    }
}

#[async_trait]
impl FileCopies for RaftReplica {
    fn peers(&self) -> Vec<NodeId> {
        self.group.history_sources()
    }

    async fn read_at(&self, peer: NodeId, file: FileHash, bytes: Range<u64>) -> io::Result<Bytes> {
        let read = self.group.read_history_file(peer, file, bytes).await;
        read.map_err(io::Error::other)
    }

    fn report_damage(&self, file: FileHash) {
        self.group.report_history_damage(file);
    }
}
