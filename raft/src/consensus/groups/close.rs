//! Closes replicas: to delete one, to reopen one, or to stop the node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::timeout;

use super::{Groups, OpenGroupError, SlotGuard};
use crate::consensus::group::Group;
use crate::journal::set_aside_orphan;
use crate::owner::ReplicaOwner;

/// A shutdown stops waiting once no replica has closed and no sync has ended for this long. Nothing else would end a process whose read hangs.
const SHUTDOWN_STALL_TIMEOUT: Duration = Duration::from_secs(15);

impl Drop for Groups {
    /// A task may hold its replica, such as one that waits for a majority to bootstrap with.
    fn drop(&mut self) {
        for group in self.open_replicas.get_mut().values() {
            group.owner().cancel_tasks();
        }
    }
}

impl Groups {
    /// Stops a replica and deletes its data. Waits for as long as one of its disk jobs hangs.
    pub async fn drop_group(&self, group_id: u64) -> Result<(), OpenGroupError> {
        self.remove_group(group_id, false).await
    }

    /// As [`Groups::drop_group`]. With `keep`, its data goes to quarantine.
    pub async fn remove_group(&self, group_id: u64, keep: bool) -> Result<(), OpenGroupError> {
        let mut slot = self.slots.lock(group_id).await;
        self.forget(group_id);
        self.stop_replica(&slot).await;
        // The deletion has an owner too, for which the next replica waits even if this call is cancelled.
        let owner = ReplicaOwner::of_stored(&self.io, Arc::clone(&self.state_log), group_id);
        slot.hand_over(&owner).await;
        // Waiting for other deletions is no fault of this replica.
        slot.end_closing();
        let permit = self.deletion_permits.acquire().await;
        slot.begin_deleting();
        let deleted = match keep {
            true => {
                let data = self.data_dir.clone();
                owner
                    .set_aside(move |io| set_aside_orphan(io, &data, group_id))
                    .await
            }
            false => owner.delete(self.group_dir(group_id)).await,
        };
        drop(permit);
        // A replica that is still stored must stay suspect.
        if owner.state().is_none() {
            self.forget_suspect(&owner).await;
        }
        slot.close_owner().await;
        deleted.map_err(|source| OpenGroupError::Io {
            group: group_id,
            source,
        })
    }

    /// Stops every replica; their files stay. Gives up on those whose disk jobs hang, which the next start then checks.
    pub async fn shutdown(&self) {
        let mut groups = self.slots.groups();
        groups.extend(self.replica_ids().into_keys());
        let closes = groups.into_iter().map(async |group_id| {
            let mut slot = self.slots.lock(group_id).await;
            self.forget(group_id);
            if let Some(group) = self.stop_replica(&slot).await
                && let Err(error) = group.journal.close().await
            {
                tracing::warn!(%error, "a journal did not close cleanly; the next start re-checks it");
            }
            slot.close_owner().await;
        });
        let mut closes = FuturesUnordered::from_iter(closes);
        loop {
            // All closes wait while the first one syncs every segment that has writes in the write-ahead log.
            let syncs = self.io.watch.counts().syncs;
            match timeout(SHUTDOWN_STALL_TIMEOUT, closes.next()).await {
                Ok(Some(())) => {}
                Err(_)
                    if self.io.watch.counts().syncs > syncs && self.io.watch.oldest().is_some() => {
                }
                Ok(None) | Err(_) => break,
            }
        }
        for slow in self.slots.slow_closes() {
            tracing::warn!(group = slow.group, reason = %slow, "a replica was not closed");
        }
    }

    /// Takes a replica out of service, and returns it if it was open. The caller then closes its owner.
    pub(in crate::consensus) async fn stop_replica(
        &self,
        slot: &SlotGuard<'_>,
    ) -> Option<Arc<Group>> {
        slot.begin_closing();
        self.offline_replicas.write().remove(&slot.group());
        let group = self.open_replicas.write().remove(&slot.group())?;
        group.stop().await;
        Some(group)
    }

    /// Forgets what outlasts a replica's reopening, so that nothing opens it again.
    fn forget(&self, group: u64) {
        self.open_errors.write().remove(&group);
        self.volume_replacement.forget(group);
        self.reopen_retries.forget(group);
        self.first_offsets.write().remove(&group);
        self.assignments.remove(group);
    }
}
