//! Takes a snapshot when one is due, then purges the Raft entries that it covers.
//!
//! One task per replica. It runs when the state has grown, or an applied entry may let a segment go: a trim, a roll entry, the first
//! retained batch or a term's start. It also runs at start-up, to finish a snapshot without its purge or a purge without its record.
//!
//! openraft purges only up to the last snapshot that its core knows, so the task waits for that. [`super::machine`]
//! decides how far to purge. openraft defers a purge while a lagging follower still needs the entries, and forgets it if the
//! leader steps down meanwhile. A partition's segments would then stay, so its task asks until the purge is done.

use std::time::Duration;

use openraft::errors::Fatal;
use openraft::metrics::WaitError;

use super::group::GroupRaft;
use super::machine::GroupMachine;
use super::snapshot::SnapshotPosition;
use super::types::{TypeConfig, log_id};

/// How long to wait for a snapshot to be built, and then for openraft's core to report it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a partition's deferred purge is asked for again.
const PURGE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The most snapshots in one run. More than one is needed only if the log grows as fast as they are written.
const SNAPSHOTS_PER_RUN: usize = 4;

/// Spawns the snapshot task, which runs once immediately.
pub(super) fn spawn(raft: GroupRaft, machine: &GroupMachine) {
    machine.wake_snapshot_task();
    let task = SnapshotTask {
        raft,
        machine: machine.clone(),
    };
    machine.journal().owner().spawn(task.run());
}

struct SnapshotTask {
    raft: GroupRaft,
    machine: GroupMachine,
}

impl SnapshotTask {
    /// Runs until openraft's core stops.
    async fn run(self) {
        loop {
            let woken = self.machine.wait_for_snapshot_wake();
            if self.pending_purge().is_some() && !self.machine.has_state_machine() {
                let _ = tokio::time::timeout(PURGE_RETRY_INTERVAL, woken).await;
            } else {
                woken.await;
            }
            // Boxed, so that the waiting task stays small.
            if Box::pin(self.snapshot_and_purge()).await.is_err() {
                return;
            }
        }
    }

    async fn snapshot_and_purge(&self) -> Result<(), Fatal<TypeConfig>> {
        for _ in 0..SNAPSHOTS_PER_RUN {
            if !self.machine.wants_snapshot() {
                break;
            }
            let mut built = self.machine.watch_newest_snapshot();
            built.mark_unchanged();
            self.raft.trigger().snapshot().await?;
            // openraft ignores the trigger while another snapshot is being built. The next iteration then triggers again.
            let _ = tokio::time::timeout(SNAPSHOT_TIMEOUT, built.changed()).await;
        }
        match self.pending_purge() {
            Some(target) => self.purge(target).await,
            None => Ok(()),
        }
    }

    fn pending_purge(&self) -> Option<SnapshotPosition> {
        let purged = self.machine.journal().purged();
        let target = self.machine.purge_target();
        target.filter(|target| Some(target.pos) > purged)
    }

    async fn purge(&self, target: SnapshotPosition) -> Result<(), Fatal<TypeConfig>> {
        let wanted = Some(log_id(target.pos));
        let known = self.raft.wait(Some(SNAPSHOT_TIMEOUT));
        let known = known.metrics(|m| m.snapshot >= wanted, "the core knows the snapshot");
        match known.await {
            Ok(_) => {}
            Err(WaitError::ShuttingDown) => return Err(Fatal::Stopped),
            // The next run tries again.
            Err(WaitError::Timeout(..)) => return Ok(()),
        }
        if !self.machine.has_state_machine() {
            // openraft ignores an index that it was asked for before, and lowers this one to its snapshot's.
            return self.raft.trigger().purge_log(u64::MAX).await;
        }
        let trimmed = self.machine.journal().trim(target.next_offset).await;
        if trimmed.is_err() {
            // The journal has already reported its failure.
            return Ok(());
        }
        self.raft.trigger().purge_log(target.pos.index).await
    }
}
