//! Replicas that are too damaged to open. Their intact data still serves other replicas; the rest is fetched, and then
//! they open.
//!
//! Invariants:
//! * Raft does not run on such a replica, so it neither votes nor campaigns.
//! * It is truncated or reset only on the answer of a leader that has just confirmed its leadership.
//! * It is not reset while the leader has the damaged segment too, but can't read it. The leader may then need this log.
//! * Its start moves to the leader's only after it has stored the leader's manifest.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::fetch::{
    FetchOutcome, LeaderVerdict, UnavailableRange, fetch_damaged_range, keep_fetched,
};
use super::format_error_chain;
use super::sources::{RepairReadMode, RepairSources};
use crate::consensus::groups::{GroupSpec, Groups};
use crate::consensus::snapshot::{LogReset, NEWEST_FILE_NAME, decode_log_reset_point};
use crate::disk::gate::Closed;
use crate::disk::offloaded;
use crate::disk::replace_file;
use crate::journal::history::{Catalog, Replace, store_for_next_start};
use crate::journal::{BadRange, Journal, Mend, RepairBatch, Rescue};
use crate::owner::ReplicaOwner;
use crate::statelog::Record;

/// A replica that is offline until its damaged log is repaired.
pub(crate) struct OfflineReplica {
    pub owner: Arc<ReplicaOwner>,
    pub group: u64,
    pub damaged_log: DamagedLog,
    pub(super) since: Instant,
    /// The spec for reopening the replica.
    spec: GroupSpec,
    /// Why the replica is still offline, as shown to operators.
    status: Mutex<String>,
}

/// Access to the damaged log of an offline replica.
#[derive(Clone)]
pub(crate) enum DamagedLog {
    /// The journal failed to open, so its files are read directly.
    Unopened(Arc<Rescue>),
    /// The journal opened, but the replica could not start because of a damaged range or a lost manifest.
    Opened(Arc<Journal>),
}

impl DamagedLog {
    fn damaged_ranges(&self) -> Vec<BadRange> {
        match self {
            Self::Unopened(rescue) => rescue.damage(),
            Self::Opened(journal) => journal.damage(),
        }
    }

    pub(crate) fn start_and_end_offset(&self) -> (u64, u64) {
        match self {
            Self::Unopened(rescue) => (rescue.start_offset(), rescue.end_offset()),
            Self::Opened(journal) => (journal.start_offset(), journal.next_offset()),
        }
    }

    /// Reads intact batches for another replica's repair, on request also from `unverified` segments. Blocks.
    pub(crate) fn read(
        &self,
        from_offset: u64,
        max_bytes: u64,
        unverified: bool,
    ) -> Result<Vec<RepairBatch>, String> {
        match self {
            Self::Unopened(rescue) => rescue
                .read(from_offset, max_bytes)
                .map_err(format_error_chain),
            Self::Opened(journal) => journal
                .read_for_peer(from_offset, max_bytes, unverified)
                .map_err(format_error_chain),
        }
    }

    /// Begins the repair of each damaged or missing segment. Blocks.
    fn begin_repairs(&self) -> Result<Vec<Mend>, String> {
        match self {
            Self::Unopened(rescue) => rescue.mends().map_err(format_error_chain),
            Self::Opened(journal) => {
                let mut bases: Vec<u64> = journal
                    .damage()
                    .iter()
                    .map(|bad| bad.segment_base)
                    .collect();
                bases.dedup();
                bases
                    .into_iter()
                    .map(|base| journal.mend(base).map_err(format_error_chain))
                    .collect()
            }
        }
    }
}

/// Whether the active segment is damaged. It cannot be repaired while the journal is open.
fn is_active_segment_damaged(journal: &Journal) -> bool {
    let segments = journal.segments();
    let active = segments.last().filter(|segment| !segment.sealed);
    let damage = journal.damage();
    active.is_some_and(|active| {
        damage
            .iter()
            .any(|bad| bad.segment_base == active.base_offset)
    })
}

/// The status of a replica that is out of service, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DownGroup {
    pub group: u64,
    /// The missing or corrupt ranges of its log.
    pub ranges: Vec<BadRange>,
    /// What the replica is waiting for, or why its repair has failed so far.
    pub state: String,
}

impl OfflineReplica {
    pub(crate) fn new(owner: Arc<ReplicaOwner>, spec: GroupSpec, patient: DamagedLog) -> Arc<Self> {
        Arc::new(Self {
            owner,
            group: spec.group_id,
            damaged_log: patient,
            since: Instant::now(),
            spec,
            status: Mutex::new("the damaged data will be fetched from another replica".to_owned()),
        })
    }

    pub(crate) fn describe(&self) -> DownGroup {
        DownGroup {
            group: self.group,
            ranges: self.damaged_log.damaged_ranges(),
            state: self.status.lock().clone(),
        }
    }

    /// Records the leader's start offset, which is past the damage. It takes effect at the next open.
    async fn record_leader_start_offset(&self, start_offset: u64) -> Result<(), String> {
        let group = self.group;
        tracing::warn!(
            group,
            start_offset,
            "the leader has trimmed the damaged range: trimming it here too"
        );
        let start = Record::Start {
            group,
            start_offset,
        };
        let recorded = self.owner.record_synced(vec![start]).await;
        recorded.map_err(format_error_chain)
    }

    fn note_failed_repair(&self, reason: String) {
        tracing::warn!(group = self.group, %reason, "a damaged group stays down");
        *self.status.lock() = reason;
    }
}

/// The effect of acting on the leader's verdict about a range that no replica could serve.
enum VerdictEffect {
    /// The log was truncated or reset, so any remaining damage must be found again.
    LogReplaced,
    /// The damaged range was trimmed. Other damaged ranges still need repair.
    RangeTrimmed,
}

impl Groups {
    /// Makes one attempt to repair and reopen an offline replica. True if it opened or made progress, so that no back-off is
    /// needed.
    pub(crate) async fn repair_offline(&self, down: &Arc<OfflineReplica>) -> bool {
        match down.owner.run(self.prepare_reopen(down)).await {
            // Each open may find further damage. A repaired segment still counts as progress.
            Ok(Ok(mended)) => self.reopen(down).await || mended > 0,
            Ok(Err(reason)) => {
                down.note_failed_repair(reason);
                false
            }
            Err(Closed) => true,
        }
    }

    /// Fetches what keeps the replica from opening, and returns how many segments were repaired in whole or in part.
    async fn prepare_reopen(&self, down: &Arc<OfflineReplica>) -> Result<usize, String> {
        let sources = RepairSources {
            group: down.group,
            nodes: self.assignments.other_nodes(down.group),
            peers: Arc::clone(&self.peers),
        };
        if let DamagedLog::Opened(journal) = &down.damaged_log
            && down.settle_cut(self, journal, &sources).await?
        {
            return Ok(0);
        }
        match &down.damaged_log {
            DamagedLog::Opened(journal) if journal.lacks_manifest() => {
                match self.fetch_leader_manifest(down, &sources).await {
                    Ok(()) => Ok(0),
                    Err(reason) => Err(format!(
                        "both copies of its manifest are lost or damaged, and {reason}"
                    )),
                }
            }
            // Reopening runs recovery on the whole active segment, and sends the log to repair as one that failed to open.
            DamagedLog::Opened(journal) if is_active_segment_damaged(journal) => Ok(0),
            _ => self.fetch_damaged_ranges(down, &sources).await,
        }
    }

    /// Stores the current leader's manifest, which covers every committed entry.
    async fn fetch_leader_manifest(
        &self,
        down: &OfflineReplica,
        sources: &RepairSources,
    ) -> Result<(), String> {
        let (_, answer) = sources.find_leader().await?;
        self.store_leader_manifest(&down.owner, answer.manifest, Replace::IfNewer)
            .await
            .map_err(format_error_chain)
    }

    /// Stores a leader's manifest for a replica that is not open.
    pub(super) async fn store_leader_manifest(
        &self,
        owner: &ReplicaOwner,
        manifest: Catalog,
        replace: Replace,
    ) -> std::io::Result<()> {
        store_for_next_start(owner, self.group_dir(owner.group()), manifest, replace).await
    }

    /// Fetches the damaged ranges, and returns how many segments were repaired in whole or in part.
    async fn fetch_damaged_ranges(
        &self,
        down: &Arc<OfflineReplica>,
        sources: &RepairSources,
    ) -> Result<usize, String> {
        let mut mended = 0;
        let (io, patient) = (down.owner.io(), down.damaged_log.clone());
        let mends = offloaded(io, move || patient.begin_repairs()).await;
        for mend in mends.map_err(format_error_chain)?? {
            match fetch_damaged_range(&down.owner, mend, sources, RepairReadMode::ConfirmLeader)
                .await?
            {
                (mend, FetchOutcome::Complete) => {
                    self.install_repaired_segment(io, mend)
                        .await
                        .map_err(format_error_chain)?;
                    mended += 1;
                }
                (mend, FetchOutcome::Unavailable(stuck)) => {
                    if keep_fetched(io, mend).await? {
                        // Keep the partial repair and start over. This replica can now serve the others more, which may
                        // unblock their repairs and then its own. A log may also be truncated only where everything before is
                        // intact.
                        return Ok(mended + 1);
                    }
                    match self.apply_leader_verdict(down, sources, stuck).await? {
                        VerdictEffect::LogReplaced => return Ok(mended),
                        VerdictEffect::RangeTrimmed => {}
                    }
                }
            }
        }
        Ok(mended)
    }

    /// Trims, truncates or resets the log as the leader's verdict allows. Without a verdict, returns why the repair is stuck.
    async fn apply_leader_verdict(
        &self,
        down: &Arc<OfflineReplica>,
        sources: &RepairSources,
        stuck: UnavailableRange,
    ) -> Result<VerdictEffect, String> {
        let offset = stuck.wanted.offset;
        // A client could write what looks like a fence to any other log.
        let keeps_state = !down.spec.machine.snapshot().is_empty();
        if keeps_state
            && stuck.leader_verdict == LeaderVerdict::Undecided
            && down.follow_cut(self, sources, offset).await?
        {
            return Ok(VerdictEffect::LogReplaced);
        }
        if let DamagedLog::Opened(journal) = &down.damaged_log {
            match stuck.leader_verdict {
                LeaderVerdict::Trimmed { start_offset, .. }
                    if start_offset <= journal.next_offset() =>
                {
                    self.fetch_leader_manifest(down, sources).await?;
                    down.record_leader_start_offset(start_offset).await?;
                    return Ok(VerdictEffect::RangeTrimmed);
                }
                LeaderVerdict::Trimmed {
                    is_stored: true, ..
                }
                | LeaderVerdict::Undecided => return Err(stuck.to_string()),
                // No other replica has the range. Drain the journal before its files are reset or truncated below.
                LeaderVerdict::Trimmed { .. } | LeaderVerdict::NeverCommitted { .. } => {
                    journal.drain().await.map_err(format_error_chain)?;
                }
            }
        }
        match stuck.leader_verdict {
            LeaderVerdict::NeverCommitted { leader } => {
                tracing::warn!(
                    group = down.group,
                    offset,
                    leader = leader.0,
                    "the damaged entries were never committed: truncating the log"
                );
                self.with_rescue(down, move |rescue| {
                    rescue.cut_tail(offset).map_err(format_error_chain)
                })
                .await?;
                Ok(VerdictEffect::LogReplaced)
            }
            LeaderVerdict::Trimmed {
                leader,
                start_offset,
                end_offset,
                is_stored: false,
            } => {
                tracing::warn!(
                    group = down.group,
                    start_offset,
                    leader = leader.0,
                    "the leader has trimmed the damaged range: resetting the log to the leader's start offset"
                );
                let snapshot = sources
                    .read_snapshot(leader)
                    .await
                    .map_err(format_error_chain)?;
                let LogReset {
                    manifest,
                    file,
                    cut,
                } = decode_log_reset_point(snapshot).map_err(format_error_chain)?;
                self.store_leader_manifest(&down.owner, manifest, Replace::IfNewer)
                    .await
                    .map_err(format_error_chain)?;
                let (io, dir) = (down.owner.io().clone(), self.group_dir(down.group));
                let (suspects, group) = (Arc::clone(&self.suspect_replicas), down.group);
                self.with_rescue(down, move |rescue| {
                    let suspected = suspects.mark_suspect_before_reset(&io, group, end_offset);
                    suspected.map_err(format_error_chain)?;
                    // Write the snapshot before moving the log's start, in the same order as a snapshot installation.
                    replace_file(&*io.disk, &dir.join(NEWEST_FILE_NAME), &[&file])
                        .map_err(format_error_chain)?;
                    rescue.move_start(cut).map_err(format_error_chain)
                })
                .await?;
                Ok(VerdictEffect::LogReplaced)
            }
            LeaderVerdict::Trimmed { .. } | LeaderVerdict::Undecided => Err(stuck.to_string()),
        }
    }

    /// Rescans an offline replica's files, and runs `change` on them in a blocking job.
    pub(super) async fn with_rescue(
        &self,
        down: &OfflineReplica,
        change: impl FnOnce(Rescue) -> Result<(), String> + Send + 'static,
    ) -> Result<(), String> {
        let (owner, dir) = (Arc::clone(&down.owner), self.group_dir(down.group));
        let changed = offloaded(down.owner.io(), move || {
            let rescue = Rescue::open_owned(owner, dir).map_err(format_error_chain)?;
            change(rescue)
        });
        changed.await.map_err(format_error_chain)?
    }

    async fn reopen(&self, down: &Arc<OfflineReplica>) -> bool {
        let mut slot = self.slots.lock(down.group).await;
        let current = self.offline_replica(down.group);
        if !current.is_some_and(|current| Arc::ptr_eq(&current, down)) {
            return true;
        }
        self.stop_replica(&slot).await;
        slot.close_owner().await;
        match self
            .open_locked_with_retry(&mut slot, down.spec.for_reopen())
            .await
        {
            Ok(_) => {
                tracing::info!(
                    group = down.group,
                    "a damaged group was repaired and is open again"
                );
                true
            }
            // If damage remains, the open has registered the replica as offline again.
            Err(error) => {
                tracing::warn!(group = down.group, %error, "a repaired group did not open");
                false
            }
        }
    }
}

impl std::fmt::Display for UnavailableRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let wanted = &self.wanted;
        write!(
            f,
            "no replica gave offsets {}..{}",
            wanted.offset, wanted.upto_offset
        )?;
        if let Some(from) = wanted.from {
            write!(f, " from entry {from} on")?;
        }
        for (node, what) in &self.peer_errors {
            write!(f, "; node {node}: {what}")?;
        }
        if let LeaderVerdict::Trimmed { start_offset, .. } = self.leader_verdict {
            write!(
                f,
                "; offsets below {start_offset} are trimmed, so giving those up loses no message"
            )?;
        }
        Ok(())
    }
}
