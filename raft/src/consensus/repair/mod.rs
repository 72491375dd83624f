//! Damage is repaired from other replicas.
//!
//! | what is damaged | what the replica does meanwhile | how it ends |
//! |---|---|---|
//! | a range of a sealed segment | votes and serves the rest; transfers leadership, and campaigns only if no other replica leads | the range is fetched, the segment rewritten and swapped in |
//! | synced data of the active segment, or a whole segment | is down, but serves its intact data | fetched, then opened |
//! | the same, but the leader never had it | down | truncated there: it was never committed |
//! | the same, but the leader has deleted that segment | down | reset to the leader's start offset |
//! | its end, and a leader has other entries there | closes | truncated where they diverge: see [`divergence`] |
//! | both copies of the manifest | is down | takes the leader's, then opened |
//! | a trimmed range of an only replica | as in the first two rows | replaced by a gap |
//! | nothing but a digest, which no replica confirms | as in the first row | the digest is rebuilt |
//! | a range that no replica has | down, or open with a damaged range; raises an alarm | an operator decides, offline |
//! | the same in a state machine's log, after that decision | down | truncated and fenced: see [`cut`] |
//! | nothing, but Raft has stopped on an error | reports it | reopened, with back-off |
//! | nothing, but the disk is full of data that the leader has trimmed | takes no data | trimmed here too: see [`free_space`] |
//!
//! Why may any replica supply the data, not only a leader? The control log, which is intact, says which term and index stand at
//! each offset. Two logs that agree on the term and index of an entry agree on its bytes, committed or not.
//!
//! This module must not know how a segment looks on disk.

pub(crate) mod cut;
mod divergence;
mod fetch;
mod free_space;
pub(crate) mod gaps;
mod offline_replica;
mod serve;
pub(super) mod sources;
mod stats;
mod unverified;
pub(crate) mod wire;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use imprint_proto::{ids::NodeId, pacing::Backoff};
use tokio::task::{self, JoinSet};
use tokio::time::Instant;

pub use offline_replica::DownGroup;
pub use stats::{RepairCounts, RepairStats};

pub(crate) use offline_replica::{DamagedLog, OfflineReplica};
pub(crate) use serve::{
    MAX_CONCURRENT_REPAIR_READS, acquire_permit, serve_read_log, serve_segment_digests,
    serve_snapshot_point,
};
pub(crate) use sources::RepairSources;

use super::group::Group;
use super::groups::Groups;
use super::integrity::eligibility::IneligibleReason;
use crate::causes::with_causes;
use crate::disk::gate::Closed;
use crate::disk::{Io, offloaded};
use crate::journal::{Mend, MendError};
use crate::timers;
use fetch::{FetchOutcome, drop_unconfirmed_digest, fetch_damaged_range, keep_fetched};
use sources::RepairReadMode;

const REPAIR_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The most concurrent repairs on a node. Each holds about 1 MiB of batches and writes a segment.
const MAX_CONCURRENT_REPAIRS: usize = 2;
/// So many more may wait for a hanging call, or a slow close or reopening of their replica.
const MAX_STALLED_REPAIRS: usize = 4;
/// The wait after a failed repair.
const RETRY: Backoff = Backoff::from_millis(1_000, 30_000);
/// The back-off when freeing disk space. It is short because the leader may trim at any moment.
const FREE_SPACE_RETRY: Backoff = Backoff::from_millis(1_000, 4_000);
/// How often a leader with a damaged log tries to transfer leadership.
pub(super) const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A replica with a damaged log campaigns anyway after this long without a leader: time for a few elections.
const DAMAGED_REPLICA_CAMPAIGNS_AFTER: Duration = Duration::from_secs(3);

/// A Raft group's id and the id of its replica.
type ReplicaKey = (u64, u64);

/// How an attempt on an open replica ended.
enum Attempt {
    Done,
    Failed,
    /// The replica must be reopened. That waits for its tasks, so it can't be done in one of them.
    NeedsReopen,
}

/// Leadership tracking for an open replica with a damaged log.
struct DamagedReplica {
    /// When this replica last knew the group to have a leader.
    leader_seen_at: Instant,
    last_transfer_at: Option<Instant>,
    /// The commit index at the previous check. A successor must have reached it: one that has not may be stuck at the damaged
    /// range.
    previous_commit_index: Option<u64>,
}

impl Groups {
    /// Repairs damaged groups until the node stops; spawn it once.
    pub async fn repair(self: Arc<Self>) {
        let mut running: JoinSet<(bool, Backoff)> = JoinSet::new();
        let mut busy: HashMap<task::Id, ReplicaKey> = HashMap::new();
        // When each replica's repair last failed, and the pause after that.
        let mut retries: BTreeMap<ReplicaKey, (Instant, Duration)> = BTreeMap::new();
        let mut holed: BTreeMap<u64, DamagedReplica> = BTreeMap::new();
        loop {
            while let Some(done) = running.try_join_next_with_id() {
                let (task, (repaired, backoff)) =
                    done.unwrap_or_else(|panic| (panic.id(), (false, RETRY)));
                let key = busy.remove(&task).expect("every repair is listed");
                let last = retries.remove(&key);
                if !repaired {
                    let pause = last.map_or(backoff.delay, |(_, pause)| backoff.doubled(pause));
                    retries.insert(key, (Instant::now(), pause));
                }
            }
            retries.retain(|(group, id), _| self.assignments.own_replica_id(*group) == Some(*id));
            self.update_leader_eligibility(&mut holed);
            // A repair that waits for its replica to close, or for a hanging call, must not keep others from starting.
            let slow = self.slots.slow_closes();
            let is_active = |(group, _): &&ReplicaKey| {
                slow.iter().all(|it| it.group != *group) && self.hanging_call(*group).is_none()
            };
            for work in self.pending_repair_tasks() {
                let key = work.replica();
                let due = retries
                    .get(&key)
                    .is_none_or(|(failed_at, pause)| failed_at.elapsed() >= *pause);
                let is_full = busy.values().filter(is_active).count() >= MAX_CONCURRENT_REPAIRS
                    || busy.len() >= MAX_CONCURRENT_REPAIRS + MAX_STALLED_REPAIRS;
                if is_full || busy.values().any(|other| *other == key) || !due {
                    continue;
                }
                let (groups, backoff) = (Arc::clone(&self), work.backoff());
                let repair = async move { (groups.run_repair_task(work).await, backoff) };
                busy.insert(running.spawn(repair).id(), key);
            }
            let is_idle = running.is_empty() && holed.is_empty();
            let factor = if is_idle { self.pause_factor() } else { 1 };
            timers::pause(REPAIR_CHECK_INTERVAL * factor).await;
        }
    }

    /// Keeps replicas with a damaged log from leading while another replica can. If all are damaged, or the intact ones lag, a
    /// damaged leader is better than none: writes do not need the damaged range.
    fn update_leader_eligibility(&self, holed: &mut BTreeMap<u64, DamagedReplica>) {
        holed.retain(|group, _| self.get(*group).is_some());
        for group in self.all() {
            if !group.journal().is_damaged() {
                if holed.remove(&group.id()).is_some() {
                    group.set_ineligible(IneligibleReason::DamagedRange, false);
                    group.set_repair_error(String::new());
                }
                continue;
            }
            let now = Instant::now();
            let holed = holed.entry(group.id()).or_insert(DamagedReplica {
                leader_seen_at: now,
                last_transfer_at: None,
                previous_commit_index: None,
            });
            let is_led = group.staleness(&self.peers);
            if is_led.is_some_and(|age| age < DAMAGED_REPLICA_CAMPAIGNS_AFTER) {
                holed.leader_seen_at = now;
            }
            let leaves_it = holed.leader_seen_at.elapsed() < DAMAGED_REPLICA_CAMPAIGNS_AFTER;
            if leaves_it != group.is_ineligible(IneligibleReason::DamagedRange) {
                group.set_ineligible(IneligibleReason::DamagedRange, leaves_it);
            }
            let committed = group.journal().committed().map_or(0, |pos| pos.index);
            let before = holed.previous_commit_index.replace(committed);
            let last = holed.last_transfer_at;
            let is_due = last.is_none_or(|at| at.elapsed() >= TRANSFER_RETRY_INTERVAL);
            if let Some(needed) = before.filter(|_| group.is_leader() && is_due) {
                holed.last_transfer_at = Some(now);
                self.transfer_from_damaged_leader(&group, needed);
            }
        }
    }

    /// Transfers leadership to a live voter that may lead and has matched index `needed`. Without one, this replica keeps
    /// leading.
    fn transfer_from_damaged_leader(&self, group: &Arc<Group>, needed: u64) {
        let others = group.successors(&self.peers).into_iter();
        let others = others.take_while(|(_, reached)| *reached >= needed);
        let nodes: Vec<NodeId> = others.map(|(node, _)| node).collect();
        let (owner, group) = (group.owner(), Arc::clone(group));
        owner.spawn(async move {
            for node in nodes {
                if group.transfer_leader(node).await {
                    tracing::warn!(
                        group = group.id(),
                        to = node.0,
                        "transferring leadership because the log is damaged"
                    );
                    return;
                }
            }
        });
    }

    fn pending_repair_tasks(&self) -> Vec<RepairTask> {
        let down = self
            .all_offline()
            .into_iter()
            .map(RepairTask::OfflineReplica);
        let forked = self.all().into_iter().filter(|group| group.has_diverged());
        // After a disk failure every replica stops and the process exits, so none is reopened.
        let goes_on = !self.io().has_failed();
        let stopped = self.all().into_iter();
        let stopped = stopped.filter(|group| goes_on && group.has_stopped());
        let down = down.chain(forked.map(RepairTask::DivergedLog));
        let down = down.chain(stopped.map(RepairTask::StoppedReplica));
        let (holed, sound): (Vec<_>, Vec<_>) = self
            .all()
            .into_iter()
            .partition(|group| group.journal().is_damaged());
        let down = down.chain(holed.into_iter().map(RepairTask::DamagedSegments));
        let full = sound
            .into_iter()
            .filter(|group| group.trim_could_free_space());
        down.chain(full.map(RepairTask::FreeDiskSpace)).collect()
    }

    async fn run_repair_task(&self, work: RepairTask) -> bool {
        match work {
            RepairTask::OfflineReplica(down) => self.repair_offline(&down).await,
            RepairTask::DamagedSegments(group) => {
                self.attempt(&group, self.repair_segments(&group)).await
            }
            RepairTask::DivergedLog(group) => self.repair_divergence(&group).await,
            RepairTask::StoppedReplica(group) => self.reopen_stopped_replica(&group).await,
            RepairTask::FreeDiskSpace(group) => {
                self.attempt(&group, self.free_space_by_trim(&group)).await
            }
        }
    }

    /// Runs a repair until it ends or the replica closes. False if it should be retried after a pause.
    async fn attempt(&self, group: &Arc<Group>, repair: impl Future<Output = Attempt>) -> bool {
        match group.owner().run(repair).await {
            Ok(Attempt::Done) | Err(Closed) => true,
            Ok(Attempt::Failed) => false,
            Ok(Attempt::NeedsReopen) => match self.close_for_repair(group).await {
                // The replica is closed now, so its repair does not wait for the next round.
                Ok(()) => match self.offline_replica(group.id) {
                    Some(down) => self.repair_offline(&down).await,
                    None => true,
                },
                Err(reason) => {
                    tracing::warn!(group = group.id, %reason, "a replica was not reopened for its repair");
                    false
                }
            },
        }
    }

    /// Reopens a replica whose Raft core stopped on an error. Always returns false, so that the caller backs off: the same
    /// error may stop the replica again.
    async fn reopen_stopped_replica(&self, group: &Arc<Group>) -> bool {
        tracing::error!(
            group = group.id,
            "a replica has stopped unexpectedly; reopening it"
        );
        if let Err(reason) = self.close_for_repair(group).await {
            tracing::error!(group = group.id, %reason, "a replica that has stopped did not open");
        }
        false
    }

    /// Repairs every damaged segment of an open replica.
    async fn repair_segments(&self, group: &Arc<Group>) -> Attempt {
        let followed = group.journal().follow_trims().await;
        if let Err(error) = followed {
            // The same error also stops the replica.
            tracing::warn!(group = group.id(), %error, "a damaged log could not be trimmed");
            return Attempt::Failed;
        }
        let sources = self.repair_sources(group);
        let mut bases: Vec<u64> = group
            .journal()
            .damage()
            .iter()
            .map(|bad| bad.segment_base)
            .collect();
        bases.dedup();
        let mut outcome = Attempt::Done;
        for base in bases {
            match self.repair_segment(group, base, &sources).await {
                Ok(bytes) => {
                    tracing::info!(
                        group = group.id(),
                        segment = base,
                        bytes,
                        "a damaged segment was repaired from other replicas"
                    );
                }
                Err(SegmentRepairError::Active) => return Attempt::NeedsReopen,
                // The other replicas may be able to serve more soon.
                Err(SegmentRepairError::Partial) => {}
                Err(reason) => {
                    self.repair_stats.record_failed_repair();
                    tracing::warn!(group = group.id(), segment = base, %reason, "a damaged segment could not be repaired yet");
                    group.set_repair_error(reason.to_string());
                    outcome = Attempt::Failed;
                }
            }
        }
        match group.journal().lacks_producers() {
            true => Attempt::NeedsReopen,
            false => outcome,
        }
    }

    /// Repairs a segment from the other replicas, and returns the bytes fetched. If the result does not match the segment's
    /// digest, each replica is tried alone, since some may hold a stale or foreign copy. If a majority holds the same bytes,
    /// the local digest is wrong and is discarded.
    async fn repair_segment(
        &self,
        group: &Arc<Group>,
        base: u64,
        sources: &RepairSources,
    ) -> Result<u64, SegmentRepairError> {
        if drop_unconfirmed_digest(group.journal(), base, sources).await {
            return Ok(0);
        }
        match self.repair_segment_from(group, base, sources).await {
            Err(SegmentRepairError::DigestMismatch(_)) => {}
            mended => return mended,
        }
        let (mut unlike, mut reason) = (Vec::new(), String::new());
        for node in sources.nodes_live_first() {
            match self
                .repair_segment_from(group, base, &sources.only_from(node))
                .await
            {
                Ok(bytes) => return Ok(bytes),
                Err(failure) => {
                    reason = format!("node {}: {failure}", node.0);
                    unlike.extend(failure.mismatched_hash().map(|hash| (node, hash)));
                }
            }
        }
        let all = sources.nodes.len() + 1;
        let same = |hash: u64| unlike.iter().filter(|(_, other)| *other == hash).count();
        let Some((node, _)) = unlike.iter().find(|(_, hash)| same(*hash) > all / 2) else {
            return Err(reason.into());
        };
        let journal = Arc::clone(group.journal());
        let disowned = offloaded(group.journal().io(), move || journal.mark_foreign(base)).await;
        disowned
            .map_err(format_error_chain)?
            .map_err(format_error_chain)?;
        self.repair_segment_from(group, base, &sources.only_from(*node))
            .await
    }

    async fn repair_segment_from(
        &self,
        group: &Arc<Group>,
        base: u64,
        sources: &RepairSources,
    ) -> Result<u64, SegmentRepairError> {
        let (io, journal) = (group.journal().io(), Arc::clone(group.journal()));
        let begun = offloaded(io, move || journal.mend(base)).await;
        let mend = match begun.map_err(format_error_chain)? {
            Err(MendError::Active(_)) => return Err(SegmentRepairError::Active),
            begun => begun.map_err(format_error_chain)?,
        };
        match fetch_damaged_range(group.owner(), mend, sources, RepairReadMode::VerifiedOnly)
            .await?
        {
            (mend, FetchOutcome::Complete) => self.install_repaired_segment(io, mend).await,
            (mend, FetchOutcome::Unavailable(stuck)) => match keep_fetched(io, mend).await? {
                true => Err(SegmentRepairError::Partial),
                false => Err(stuck.to_string().into()),
            },
        }
    }

    /// Replaces the damaged segment with the repaired one, and returns the bytes fetched.
    async fn install_repaired_segment(
        &self,
        io: &Io,
        mend: Mend,
    ) -> Result<u64, SegmentRepairError> {
        let finished = offloaded(io, move || mend.finish()).await;
        let mended = match finished.map_err(format_error_chain)? {
            Err(MendError::Unlike { found, .. }) => {
                return Err(SegmentRepairError::DigestMismatch(found.xxh3));
            }
            finished => finished.map_err(format_error_chain)?,
        };
        self.repair_stats.record_repair(mended.fetched_bytes);
        Ok(mended.fetched_bytes)
    }

    pub(crate) fn repair_sources(&self, group: &Group) -> RepairSources {
        let mut nodes = self.assignments.other_nodes(group.id);
        let first = group.new_gaps.lock().source;
        nodes.sort_by_key(|node| Some(*node) != first);
        RepairSources {
            group: group.id(),
            nodes,
            peers: Arc::clone(&self.peers),
        }
    }
}

fn format_error_chain(error: impl std::error::Error) -> String {
    with_causes(&error)
}

#[derive(Debug, thiserror::Error)]
enum SegmentRepairError {
    /// The rebuilt segment has this hash, which differs from the saved digest.
    #[error("its copy, with hash {0:016x}, does not match the sealed segment's digest")]
    DigestMismatch(u64),
    #[error("the active segment is repaired only while its replica is closed")]
    Active,
    #[error("only a part of the segment could be fetched")]
    Partial,
    #[error("{0}")]
    Other(String),
}

impl SegmentRepairError {
    fn mismatched_hash(&self) -> Option<u64> {
        match self {
            Self::DigestMismatch(hash) => Some(*hash),
            Self::Active | Self::Partial | Self::Other(_) => None,
        }
    }
}

impl From<String> for SegmentRepairError {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

enum RepairTask {
    OfflineReplica(Arc<OfflineReplica>),
    DamagedSegments(Arc<Group>),
    DivergedLog(Arc<Group>),
    StoppedReplica(Arc<Group>),
    FreeDiskSpace(Arc<Group>),
}

impl RepairTask {
    fn replica(&self) -> ReplicaKey {
        match self {
            Self::OfflineReplica(down) => (down.group, down.owner.replica_id()),
            Self::DamagedSegments(group)
            | Self::DivergedLog(group)
            | Self::StoppedReplica(group)
            | Self::FreeDiskSpace(group) => (group.id, group.replica),
        }
    }

    fn backoff(&self) -> Backoff {
        match self {
            Self::FreeDiskSpace(_) => FREE_SPACE_RETRY,
            _ => RETRY,
        }
    }
}
