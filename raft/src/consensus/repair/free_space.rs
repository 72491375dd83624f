//! Frees space on a full disk by trimming what the leader has trimmed.
//!
//! A follower with a full disk accepts no batches, so it never reaches a trim entry that follows them in the log. It
//! asks the leader for its start offset instead. The trim up to there is committed, so the follower may perform it
//! early, as far as it has applied the log. It takes the leader's manifest first, which also frees history files.
//!
//! A write that is blocked on disk space also blocks the trim or reset queued after it. Such a replica is reopened
//! without those entries, which it never acknowledged.
//!
//! Logs of state machines are skipped: they are small, and snapshots compact them.

use std::sync::Arc;
use std::time::Duration;

use super::Attempt;
use crate::consensus::group::Group;
use crate::consensus::groups::Groups;
use crate::disk::offloaded;

/// A trim is a few small writes. One that takes longer than this may be queued after a write that waits for disk space.
const TRIM_TIMEOUT: Duration = Duration::from_secs(1);

impl Group {
    /// Whether this is a running follower on a full disk whose log a trim could shorten.
    pub(super) fn trim_could_free_space(&self) -> bool {
        self.is_out_of_space()
            && !self.has_state_machine
            && !self.is_leader()
            && !self.has_stopped()
    }
}

impl Groups {
    /// Trims the log towards the leader's start offset. It counts as done if that made progress, or should be retried at once.
    pub(super) async fn free_space_by_trim(&self, group: &Arc<Group>) -> Attempt {
        let journal = Arc::clone(group.journal());
        let forgotten = offloaded(group.journal().io(), move || {
            journal.remove_trimmed_sidecars()
        })
        .await;
        if let Ok(Err(error)) = forgotten {
            tracing::warn!(group = group.id(), %error, "could not free space on a full disk");
        }
        let Some(leader) = group.leader().filter(|leader| *leader != self.node_id) else {
            return Attempt::Failed;
        };
        let Some(answer) = self.repair_sources(group).leader_start(leader).await else {
            return Attempt::Failed;
        };
        let journal = group.journal();
        let installed = journal.install_catalog(answer.manifest);
        if !matches!(
            tokio::time::timeout(TRIM_TIMEOUT, installed).await,
            Ok(Ok(()))
        ) {
            return Attempt::Failed;
        }
        if answer.start_offset <= journal.start_offset() {
            return Attempt::Failed;
        }
        if journal.is_waiting_for_disk_space() {
            tracing::info!(
                group = group.id(),
                "the disk is full and its leader has trimmed the log: reopening the replica without its blocked writes"
            );
            return Attempt::NeedsReopen;
        }
        let upto = answer.start_offset.min(group.commit_offset());
        if upto <= journal.start_offset() {
            return Attempt::Failed;
        }
        match tokio::time::timeout(TRIM_TIMEOUT, journal.trim(upto)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(group = group.id(), %error, "a log on a full disk could not be trimmed");
                return Attempt::Failed;
            }
            // Probably queued after a write that waits for disk space. The next attempt detects that.
            Err(_) => return Attempt::Done,
        }
        tracing::info!(
            group = group.id(),
            upto,
            "the disk is full: trimming to the leader's start offset"
        );
        group.machine.wake_snapshot_task();
        Attempt::Done
    }
}
