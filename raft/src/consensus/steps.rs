//! Proposes the entries that change the manifest, and releases the segments that history has taken over.

use std::io;
use std::sync::Arc;

use tokio::time::Instant;

use super::group::{Group, ProposeError, unexpected_result};
use super::types::{AppRecord, Applied};
use crate::journal::LogPos;
use crate::journal::history::{Commit, CompressedStep, Expansions, HistoryEntry, Manifest, Step};

impl Group {
    /// Makes `step` the pending step on all replicas, which cancels any earlier one. Returns its Prepare entry's position.
    ///
    /// If the deadline passes, the step may still become pending. Every node must support the feature `compaction`.
    pub async fn prepare_step(
        &self,
        step: Step,
        deadline: Instant,
    ) -> Result<LogPos, ProposeError> {
        self.prepare_with(step, Expansions::default(), deadline)
            .await
    }

    /// As [`Group::prepare_step`], given what the compressed outputs expand to.
    pub(super) async fn prepare_with(
        &self,
        mut step: Step,
        expansions: Expansions,
        deadline: Instant,
    ) -> Result<LogPos, ProposeError> {
        if self.has_state_machine {
            let reason = "the log of a state machine has no history".into();
            return Err(ProposeError::Refused(reason));
        }
        let check = |manifest: &Manifest, step: &Step| {
            let fits = manifest.check_step(step);
            fits.map_err(|fault| ProposeError::Refused(format!("the step is invalid: {fault}")))
        };
        if self.is_leader() {
            check(&self.journal.manifest(), &step)?;
        }
        if let (true, Some(first), Some(last)) = (
            step.is_adoption(),
            step.outputs.first(),
            step.outputs.last(),
        ) {
            step.epochs = self.journal.leader_epochs(first.from..last.to);
        }
        let entry = match (step.clone(), expansions.files.is_empty()) {
            (step, true) => HistoryEntry::Prepare(step),
            (step, false) => HistoryEntry::PrepareCompressed(CompressedStep { step, expansions }),
        };
        let (id, manifest) = self.propose_history(entry, deadline).await?;
        // A trim may have come between.
        check(&manifest, &step)?;
        let is_pending = manifest.pending.as_ref().is_some_and(|it| it.id == id);
        match is_pending || step.is_empty() {
            true => Ok(id),
            false => Err(ProposeError::Refused("the step was cancelled".into())),
        }
    }

    /// Makes the step of the entry `prepare` take effect. False if the Commit was void: the step was cancelled, a trim removed
    /// one of its rows, or the term has changed since.
    ///
    /// The caller must have made sure that a majority of the voters has the step's files.
    pub async fn commit_step(
        &self,
        prepare: LogPos,
        deadline: Instant,
    ) -> Result<bool, ProposeError> {
        // A time that is too early would remove tombstones too soon.
        let now_us = self.journal.io().clock.now_micros();
        let commit = HistoryEntry::Commit(Commit {
            prepare,
            time_us: now_us.max(self.journal.last_timestamp_us()),
            log_start: self.journal.log_start(),
        });
        let (_, manifest) = self.propose_history(commit, deadline).await?;
        Ok(manifest.last_committed == Some(prepare))
    }

    /// Returns the entry's position, and the manifest after it.
    async fn propose_history(
        &self,
        entry: HistoryEntry,
        deadline: Instant,
    ) -> Result<(LogPos, Arc<Manifest>), ProposeError> {
        let payload = entry.encode();
        let record = || AppRecord::Void(payload.clone());
        match self.propose_and_wait(record, deadline).await? {
            (_, Applied::History { pos, manifest }) => Ok((pos, manifest)),
            (_, other) => Err(unexpected_result(&other)),
        }
    }

    /// Raises the journal's start towards `upto`, so that its segments below are purged and deleted. Call this once the
    /// history files below `upto` are durable here.
    ///
    /// It stops at the history end. While the manifest is ahead of the log, it also stops at the high watermark.
    pub async fn release_segments(&self, upto: u64) -> io::Result<()> {
        let manifest = self.journal.manifest();
        let mut upto = upto.min(manifest.end());
        if !manifest.last.is_some_and(|last| self.journal.holds(last)) {
            upto = upto.min(self.commit_offset());
        }
        if upto > self.journal.start_offset() {
            self.journal.trim_and_wake_readers(upto).await?;
            self.machine.wake_snapshot_task();
        }
        Ok(())
    }
}
