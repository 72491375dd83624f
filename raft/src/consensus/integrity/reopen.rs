//! Replicas that the registry reopens by itself: after a repair, or once the other voters have answered for a replaced
//! volume.
//!
//! The original caller was told to wait, so a failed open (no disk space, no file descriptors) is retried here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::consensus::group::Group;
use crate::consensus::groups::{GroupSpec, Groups, OpenGroupError, SlotGuard};
use crate::disk::unless_hanging;
use crate::journal::Journal;

/// The delay before a failed open is retried.
const REOPEN_DELAY: Duration = Duration::from_secs(5);

/// Replicas that failed to reopen, each with the time of its next attempt.
#[derive(Default)]
pub(crate) struct ReopenRetries(Mutex<BTreeMap<u64, (Instant, GroupSpec)>>);

impl ReopenRetries {
    pub(crate) fn forget(&self, group: u64) {
        self.0.lock().remove(&group);
    }

    fn take_due(&self) -> Vec<GroupSpec> {
        let now = Instant::now();
        let mut missed = self.0.lock();
        let due = missed.extract_if(.., |_, (at, _)| *at <= now);
        due.map(|(_, (_, spec))| spec).collect()
    }
}

impl Groups {
    /// Opens a replica whose original caller will not try again, and schedules a retry if that fails. An open that hangs goes on
    /// in a task of its own.
    pub(crate) async fn open_with_retry(self: &Arc<Self>, spec: GroupSpec) {
        let (group, groups) = (spec.group_id, Arc::clone(self));
        let mut open = Box::pin(async move {
            let opened = match groups.lock_to_open(group).await {
                Ok(mut slot) => groups.open_locked_with_retry(&mut slot, spec).await,
                Err(slow) => Err(slow),
            };
            if let Err(error) = opened {
                tracing::warn!(group, %error, "could not reopen a replica");
            }
        });
        let hangs = || self.hanging_call(group).is_some();
        if unless_hanging(hangs, &mut open).await.is_none() {
            tokio::spawn(open);
        }
    }

    pub(in crate::consensus) async fn open_locked_with_retry(
        &self,
        slot: &mut SlotGuard<'_>,
        spec: GroupSpec,
    ) -> Result<Arc<Group>, OpenGroupError> {
        let group = spec.group_id;
        // The replica was dropped meanwhile. Opening it would recreate it without its votes.
        if self.assignments.own_replica_id(group) != Some(spec.replica_id) {
            let reason = "the replica was removed".to_owned();
            return Err(OpenGroupError::Raft { group, reason });
        }
        let again = spec.for_reopen();
        let opened = self.open_locked(slot, spec).await;
        if let Err(error) = &opened
            && !error.is_retried_automatically()
        {
            let next = (Instant::now() + REOPEN_DELAY, again);
            self.reopen_retries.0.lock().insert(next.1.group_id, next);
        }
        opened
    }

    /// Retries the failed opens that are due. Called periodically.
    pub(crate) async fn retry_failed_opens(self: &Arc<Self>) {
        for spec in self.reopen_retries.take_due() {
            self.open_with_retry(spec).await;
        }
    }

    /// Closes and reopens a replica, so that recovery runs and any damage in its active segment goes to repair.
    pub(crate) async fn close_for_repair(&self, group: &Arc<Group>) -> Result<(), String> {
        // Drain without recording a clean shutdown, so that the next open trusts no cached page. Unless the disk
        // failed, an error means that writes waiting for disk space were dropped; those were never acknowledged.
        self.reopen_after(group, async |journal| match journal.drain().await {
            Err(_) if !journal.io().has_failed() => Ok(()),
            drained => drained,
        })
        .await
    }

    /// Stops a replica, runs `change` on its journal, and reopens the replica even if `change` fails. A replica that turns out
    /// to be damaged goes to repair, which is not an error. `change` can use the journal's writer, and must run other jobs with
    /// [`ReplicaOwner::run_last_job`](crate::owner::ReplicaOwner::run_last_job).
    pub(crate) async fn reopen_after(
        &self,
        group: &Arc<Group>,
        change: impl AsyncFnOnce(&Arc<Journal>) -> std::io::Result<()>,
    ) -> Result<(), String> {
        let mut slot = self.slots.lock(group.id).await;
        if !self
            .get(group.id)
            .is_some_and(|open| Arc::ptr_eq(&open, group))
        {
            return Err("the replica was closed".to_owned());
        }
        self.stop_replica(&slot).await;
        let changed = change(&group.journal).await;
        slot.close_owner().await;
        let spec = group.reopen_spec.for_reopen();
        match self.open_locked_with_retry(&mut slot, spec).await {
            Ok(_) | Err(OpenGroupError::Damaged { .. }) => changed.map_err(|e| e.to_string()),
            Err(error) => Err(error.to_string()),
        }
    }
}
