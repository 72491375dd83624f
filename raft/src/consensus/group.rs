//! One replica of one Raft group, as the rest of the node sees it.
//!
//! Invariants:
//! * A proposal is answered at most once, and an answer of "not leader" means that nothing was
//!   appended. Whatever else goes wrong after the hand-over to openraft is an unknown outcome.
//! * The high watermark never falls while the replica is open.
//! * A sleeping (quiesced) group is woken before it is written to or read linearizably.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use imprint_proto::batch::AdmittedBatch;
use imprint_proto::ids::NodeId;
use openraft::Raft;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{
    ClientWriteError, ForwardReason, ForwardToLeader, LinearizableReadError, RaftError,
};
use openraft::raft::ReadPolicy;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::freshness::Freshness;
use super::history::ReplicaHistory;
use super::integrity::compare::DisputedSegments;
use super::integrity::eligibility::LeaderEligibility;
use super::leadership::Metrics;
use super::leadership::{Crowd, LatestTerm, Quiescence, is_quorum};
use super::machine::GroupMachine;
use super::membership::assignments::ReplicaAssignments;
use super::network::Followers;
use super::repair::gaps::NewGaps;
use super::store::{DamagedReadPolicy, SnapshotInstallLock};
use super::times::{KnownTimes, Times};
use super::types::{AppRecord, Applied, LogId, TypeConfig, log_pos};
use crate::journal::{
    Journal, Judgement, ProducerRefusal, RollSettings, StoredBefore, TransactionRefusal,
    VoidOutcome,
};
use crate::owner::ReplicaOwner;
use crate::rpc::PeerTable;

pub(crate) type GroupRaft = Raft<TypeConfig, GroupMachine>;

/// The result of a committed proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// Offset of the first message.
    pub base_offset: u64,
    /// Offset of the last message.
    pub last_offset: u64,
    /// Server time stamped at append, microseconds since the Unix epoch.
    pub timestamp_us: u64,
    /// The leader's term.
    pub epoch: u64,
    /// The state machine's answer; empty for data groups.
    pub reply: Bytes,
    /// True if the batch was a producer's retry and was not stored again. The offsets and the timestamp are the original's.
    pub duplicate: bool,
}

/// Why a proposal failed.
#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was appended. Retry at the leader.
    #[error("this replica is not the leader; leader: {leader:?}")]
    NotLeader { leader: Option<NodeId> },
    /// The batch was not stored: the log's next offset is not the expected one.
    #[error("expected the next offset to be {expected}, it is {next}")]
    OffsetMismatch { expected: u64, next: u64 },
    /// The batch was not stored: it failed the idempotent producer checks.
    #[error(transparent)]
    Producer(ProducerRefusal),
    /// The batch was not stored: it failed the transaction checks.
    #[error(transparent)]
    Transaction(TransactionRefusal),
    /// The batch or trim was rejected for the given reason, and had no effect.
    #[error("the append refused the batch: {0}")]
    Refused(String),
    /// Nothing was appended: only committed offsets can be trimmed.
    #[error("can't trim up to offset {upto}: the committed offsets are {start}..{commit}")]
    TrimAboveCommit { upto: u64, start: u64, commit: u64 },
    /// Nothing was appended: the disk is full.
    #[error("the disk is full")]
    NoRoom,
    /// The batch may or may not be in the log.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
    /// The replica has stopped.
    #[error("the replica has stopped: {0}")]
    Stopped(String),
}

/// Why a linearizable read can't be served here.
#[derive(Debug, thiserror::Error)]
pub enum LinearizeError {
    #[error("this replica is not the leader; leader: {leader:?}")]
    NotLeader { leader: Option<NodeId> },
    #[error("leadership could not be confirmed within the deadline")]
    Timeout,
    #[error("leadership could not be confirmed: {0}")]
    Failed(String),
}

/// This node's replica of one Raft group.
pub struct Group {
    pub(crate) id: u64,
    pub(crate) replica: u64,
    pub(crate) raft: GroupRaft,
    /// For reading only. `raft.metrics()` would clone a receiver each time.
    pub(super) metrics: WatchReceiverOf<TypeConfig, Metrics>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) high_watermark: watch::Receiver<u64>,
    pub(crate) quiescence: Quiescence,
    pub(super) latest_term: Arc<LatestTerm>,
    pub(super) crowd: Arc<Crowd>,
    pub(super) followers: Arc<Followers>,
    pub(super) peers: Arc<PeerTable>,
    /// Bounds the heartbeats that were answered but that openraft has not finished.
    pub(super) heartbeat_permits: Arc<Semaphore>,
    pub(super) freshness_tracker: Freshness,
    pub(super) install_lock: SnapshotInstallLock,
    /// True if the group has a state machine, so that snapshots compact its log instead of trims.
    pub(super) has_state_machine: bool,
    /// See [`super::Machine::followers_may_lag`].
    pub(super) followers_may_lag: bool,
    pub(super) machine: GroupMachine,
    pub(super) history: ReplicaHistory,
    pub(super) known_times: KnownTimes,
    pub(super) assignments: Arc<ReplicaAssignments>,
    /// The reasons, if any, why this replica must not lead.
    pub(crate) leader_eligibility: LeaderEligibility,
    /// Only of a suspect replica.
    pub(crate) election: parking_lot::Mutex<super::integrity::longest_log::Election>,
    /// Set when a leader's log contradicts an entry that is committed here.
    pub(crate) has_diverged: AtomicBool,
    /// Why the last repair attempt failed; empty if none did.
    pub(crate) repair_error: parking_lot::Mutex<String>,
    /// Why replication is blocked on an entry that is damaged at the leader; empty if it is not.
    pub(super) replication_blocked_reason: parking_lot::Mutex<String>,
    /// Segments whose bytes differ between replicas, with no majority.
    pub(super) disputed_segments: parking_lot::Mutex<DisputedSegments>,
    /// The gaps on which the replicas may not agree yet.
    pub(super) new_gaps: parking_lot::Mutex<NewGaps>,
    /// Whether a log read that hits damage fails or waits for the repair.
    pub(crate) damaged_read_policy: watch::Sender<DamagedReadPolicy>,
    /// The spec for reopening this replica after a repair.
    pub(crate) reopen_spec: super::groups::GroupSpec,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group")
            .field("id", &self.id)
            .field("replica", &self.replica)
            .finish_non_exhaustive()
    }
}

/// The message id of a state machine command that is accepted on a full disk.
pub const RESERVE_COMMAND_ID: u128 = u128::MAX;

/// The most retries of a proposal that openraft rejected because the leader lease had expired.
const LEASE_RETRIES: u32 = 3;

impl Group {
    /// The group's id: the partition id, or 0 for the controller.
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn replica_id(&self) -> u64 {
        self.replica
    }

    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    pub(crate) fn owner(&self) -> &Arc<ReplicaOwner> {
        self.journal.owner()
    }

    /// Whether openraft's core has stopped, normally because of a fatal error.
    pub fn has_stopped(&self) -> bool {
        self.metrics.borrow_watched().running_state.is_err()
    }

    /// Why the last repair failed, or else why replication is blocked on damage at the leader. Empty if neither applies.
    pub fn unrepaired(&self) -> String {
        let unrepaired = self.repair_error.lock().clone();
        match unrepaired.is_empty() {
            true => self.replication_blocked_reason.lock().clone(),
            false => unrepaired,
        }
    }

    pub(crate) fn set_repair_error(&self, reason: String) {
        *self.repair_error.lock() = reason;
    }

    /// Whether the local log contains this entry or has been purged past it.
    pub(crate) fn log_contains(&self, id: &LogId) -> bool {
        let pos = log_pos(id);
        let purged = self.journal.purged();
        purged >= Some(pos) || self.journal.term_at(pos.index) == Some(pos.term)
    }

    /// Lookups by server time, which read nothing when they are repeated.
    pub fn times(self: &Arc<Self>) -> Times<'_> {
        Times(self)
    }

    pub(crate) fn raft(&self) -> &GroupRaft {
        &self.raft
    }

    /// The current leader's node, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        let metrics = self.metrics.borrow_watched();
        let heard = self.latest_term.ahead_of(&metrics);
        let leader = heard.map_or(metrics.current_leader, |heard| heard.leader)?;
        let membership = metrics.membership_config.membership();
        membership
            .get_node(&leader)
            .map(|node| NodeId(node.node_id))
            // A replica that is catching up may not have reached the entry that added the leader.
            .or_else(|| {
                let has_log = metrics.membership_config.log_id().is_some();
                self.assignments
                    .node_of(self.id, leader)
                    .filter(|_| has_log)
            })
    }

    /// True when this replica leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.with_metrics(|m| self.leads(m))
    }

    /// The current term.
    pub fn epoch(&self) -> u64 {
        let metrics = self.metrics.borrow_watched();
        let heard = self.latest_term.ahead_of(&metrics);
        heard.map_or(metrics.current_term, |heard| heard.term)
    }

    /// The members: replica id, node id, whether it votes.
    pub fn members(&self) -> Vec<(u64, NodeId, bool)> {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let voters: Vec<u64> = membership.voter_ids().collect();
        membership
            .nodes()
            .map(|(id, node)| (*id, NodeId(node.node_id), voters.contains(id)))
            .collect()
    }

    /// True when the group is quiesced on this node.
    pub fn is_asleep(&self) -> bool {
        self.quiescence.is_asleep()
    }

    /// The high watermark: the first offset that this replica does not know to be committed.
    pub fn commit_offset(&self) -> u64 {
        *self.high_watermark.borrow()
    }

    /// Subscribes to the high watermark. Also counts as a reader, so that the leader sends commit notices without delay.
    pub fn watch_commit(&self) -> watch::Receiver<u64> {
        self.record_read();
        self.high_watermark.clone()
    }

    /// Waits until the high watermark is above `offset`. False if the deadline passes or the replica closes first.
    pub async fn wait_commit_above(&self, offset: u64, deadline: Instant) -> bool {
        let mut commit = self.watch_commit();
        let wait = commit.wait_for(|point| *point > offset);
        matches!(tokio::time::timeout_at(deadline, wait).await, Ok(Ok(_)))
    }

    /// Waits until this replica knows a leader, and returns the leader's node. `None` if the deadline passes or Raft stops
    /// first.
    pub async fn wait_leader(&self, deadline: Instant) -> Option<NodeId> {
        let mut metrics = self.raft.metrics();
        loop {
            let heard = self.latest_term.changed();
            // The leader's replica id may be known before the membership entry that names its node arrives.
            if let Some(node) = self.leader() {
                return Some(node);
            }
            tokio::select! {
                biased;
                changed = tokio::time::timeout_at(deadline, metrics.changed()) => changed.ok()?.ok()?,
                () = heard => {}
            }
        }
    }

    /// Appends a batch and waits until it is committed. An idempotent producer's retry gets the original offsets.
    ///
    /// If the deadline passes, the batch may still be committed later.
    pub async fn propose(
        &self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let messages = batch.span();
        if let Some(known) = self.outcome_from_producer_state(&batch) {
            return known;
        }
        if batch.marker().is_some() && self.new_gaps.lock().may_be_filled {
            return Err(ProposeError::Transaction(TransactionRefusal::Unconfirmed));
        }
        if self.is_out_of_space() && !self.may_use_reserved_space(batch.marker(), batch.frames()) {
            return Err(ProposeError::NoRoom);
        }
        let record = || AppRecord::Admitted {
            batch: batch.clone(),
            expected_offset,
            turn: None,
        };
        let (epoch, applied) = self.propose_and_wait(record, deadline).await?;
        to_proposed(epoch, messages, applied)
    }

    /// The outcome, if committed producer state already decides it. This keeps retries from adding entries to the log.
    pub(super) fn outcome_from_producer_state(
        &self,
        batch: &AdmittedBatch,
    ) -> Option<Result<Proposed, ProposeError>> {
        let messages = batch.span();
        match self.journal.judge_early(batch)? {
            Judgement::New => None,
            Judgement::Refused(why) => Some(Err(ProposeError::Producer(why))),
            Judgement::Repeat(stored) => {
                let repeat = duplicate_result(self.epoch(), messages, stored);
                // The producer table learns of a commit just before the high watermark moves. Acknowledge only readable
                // offsets.
                (repeat.last_offset < self.commit_offset()).then_some(Ok(repeat))
            }
        }
    }

    /// Advances the start offset to `upto` on all replicas, and returns the new start offset, which may already have been
    /// higher. Only whole segments and history files are deleted, but reads below the start offset fail at once.
    ///
    /// If the deadline passes, the trim may still happen.
    pub async fn trim(&self, upto: u64, deadline: Instant) -> Result<u64, ProposeError> {
        if self.has_state_machine {
            let reason = "this log is compacted by snapshots and cannot be trimmed".into();
            return Err(ProposeError::Refused(reason));
        }
        let (start, commit) = (self.journal.log_start(), self.commit_offset());
        if self.is_leader() && upto > commit {
            return Err(ProposeError::TrimAboveCommit {
                upto,
                start,
                commit,
            });
        }
        if self.is_leader() && upto <= start {
            return Ok(start);
        }
        let stable = self.journal.stable_offset(commit).unwrap_or(start);
        if self.is_leader() && upto > stable {
            return Err(ProposeError::Refused(format!(
                "can't trim before offset {upto}: a transaction is open from offset {stable}"
            )));
        }
        match self
            .propose_and_wait(|| AppRecord::Trim { upto }, deadline)
            .await?
        {
            (_, Applied::Trimmed { start_offset }) => Ok(start_offset),
            (_, other) => Err(unexpected_result(&other)),
        }
    }

    /// Replicates new segment roll settings, which apply to later batches on all replicas.
    pub async fn change_roll(
        &self,
        settings: RollSettings,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        self.propose_and_wait(|| AppRecord::Settings(settings), deadline)
            .await
            .map(drop)
    }

    /// Limits the producer table to `max` producers on all replicas. Appends an entry only once the limit makes a difference.
    /// Every node must support logical version 4.
    pub async fn limit_producers(
        &self,
        max: std::num::NonZeroU32,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        if let Some(entry) = self.journal.producer_limit_entry(max) {
            // Boxed, since every batch of a producer comes here.
            Box::pin(self.propose_and_wait(|| AppRecord::Void(entry.clone()), deadline)).await?;
        }
        Ok(())
    }

    /// Makes all replicas forget the producers of a restored log that ends at offset `end`. Has no effect once a producer has
    /// written after it. Every node must support logical version 4.
    pub async fn forget_producers(&self, end: u64, deadline: Instant) -> Result<(), ProposeError> {
        let entry = || AppRecord::Void(crate::journal::producers::forget_entry(end));
        self.propose_and_wait(entry, deadline).await.map(drop)
    }

    /// The segment roll settings that apply to this replica's next batch.
    pub fn roll_settings(&self) -> RollSettings {
        self.journal.roll_settings()
    }

    /// Proposes a record and waits until it is applied here. Returns the entry's term and the result of applying it.
    pub(super) async fn propose_and_wait(
        &self,
        record: impl Fn() -> AppRecord,
        deadline: Instant,
    ) -> Result<(u64, Applied), ProposeError> {
        self.wake();
        let mut tries = 0;
        loop {
            let Some(term) = self.published_term() else {
                let leader = self.leader();
                return Err(ProposeError::NotLeader { leader });
            };
            let write = self.unless_deposed(term, self.raft.client_write(record()));
            let error = match tokio::time::timeout_at(deadline, write).await {
                Ok(Some(Ok(response))) => {
                    return Ok((response.log_id.leader_id.term, response.data));
                }
                Ok(Some(Err(error))) => error,
                Ok(None) => return Err(deposed()),
                Err(_) => return Err(ProposeError::Unknown("the deadline passed".into())),
            };
            if !lease_expired(&error) || tries == LEASE_RETRIES || !self.renew_lease(deadline).await
            {
                return Err(propose_error(error));
            }
            tries += 1;
        }
    }

    /// The current term, unless the core is still saving a later one and so takes no request.
    fn published_term(&self) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let is_current = self.latest_term.ahead_of(&metrics).is_none();
        is_current.then_some(metrics.current_term)
    }

    /// Confirms by a round trip to a majority that this replica leads, and waits until everything
    /// acknowledged before the call is visible here.
    pub async fn linearize(&self, deadline: Instant) -> Result<(), LinearizeError> {
        self.wake();
        if !self.followers_may_lag {
            // The reader may be on a follower.
            self.followers.pacing.hurry();
        }
        if self.is_isolated_leader() {
            return Err(LinearizeError::Failed("no majority answered".into()));
        }
        let not_leader = || LinearizeError::NotLeader {
            leader: self.leader().filter(|_| !self.is_leader()),
        };
        let term = self.published_term().ok_or_else(not_leader)?;
        let confirm = self.unless_deposed(term, self.read_index());
        match tokio::time::timeout_at(deadline, confirm).await {
            Ok(Some(Ok(()))) => Ok(()),
            Ok(None) => Err(not_leader()),
            Ok(Some(Err(error))) => Err(match error.into_forward_to_leader() {
                Some(forward) => LinearizeError::NotLeader {
                    leader: leader_node(&forward),
                },
                None => LinearizeError::Failed("no majority answered".into()),
            }),
            Err(_) => Err(LinearizeError::Timeout),
        }
    }

    /// Repeats openraft's ReadIndex until [`super::leadership::Confirmations`] agrees, which is nearly always the first time.
    async fn read_index(
        &self,
    ) -> Result<(), RaftError<TypeConfig, LinearizableReadError<TypeConfig>>> {
        let begun = Instant::now();
        loop {
            let term = self.epoch();
            self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await?;
            let confirmations = &self.followers.confirmations;
            let confirms = |id| id == self.replica || confirmations.has_confirmed_since(id, begun);
            // Replies in a later term say nothing about this read index.
            if self.with_metrics(|m| m.current_term == term && is_quorum(m, confirms)) {
                return Ok(());
            }
        }
    }

    /// Stops Raft and the replica's other tasks, and waits for its disk jobs. Only the journal's writer still takes work.
    pub(crate) async fn stop(&self) {
        self.damaged_read_policy
            .send_replace(DamagedReadPolicy::ReplicaStopping);
        // A write that waits for disk space would block the shutdown of openraft's core.
        self.journal.stop_waiting();
        // A core that panicked has stopped too.
        let _ = self.raft.shutdown().await;
        self.machine.end_high_watermark();
        self.owner().stop().await;
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        self.owner().cancel_tasks();
    }
}

fn duplicate_result(epoch: u64, messages: u32, stored: StoredBefore) -> Proposed {
    let last_offset = stored.base_offset.saturating_add(u64::from(messages));
    Proposed {
        base_offset: stored.base_offset,
        last_offset: last_offset.saturating_sub(1),
        timestamp_us: stored.stamp_us,
        epoch,
        reply: Bytes::new(),
        duplicate: true,
    }
}

pub(super) fn to_proposed(
    epoch: u64,
    messages: u32,
    applied: Applied,
) -> Result<Proposed, ProposeError> {
    match applied {
        Applied::Batch {
            base_offset,
            next_offset,
            base_timestamp_us,
            reply,
        } => Ok(Proposed {
            base_offset,
            last_offset: next_offset.saturating_sub(1),
            timestamp_us: base_timestamp_us,
            epoch,
            reply,
            duplicate: false,
        }),
        Applied::Voided(outcome) => Err(match VoidOutcome::decode(outcome) {
            Ok(VoidOutcome::Repeat(stored)) => {
                return Ok(duplicate_result(epoch, messages, stored));
            }
            Ok(VoidOutcome::Producer(why)) => ProposeError::Producer(why),
            Ok(VoidOutcome::OffsetMismatch { expected, next }) => {
                ProposeError::OffsetMismatch { expected, next }
            }
            Ok(VoidOutcome::SEQUENCE_TOO_OLD) => ProposeError::Unknown(
                "the batch is older than all that the partition remembers of its producer".into(),
            ),
            Ok(VoidOutcome::Other { kind }) => match TransactionRefusal::of_kind(kind) {
                Some(refusal) => ProposeError::Transaction(refusal),
                None => ProposeError::Refused(format!("unknown reason {kind}")),
            },
            Ok(other) => ProposeError::Refused(format!("{other:?}")),
            Err(e) => ProposeError::Refused(format!("the recorded reason can't be decoded: {e}")),
        }),
        other => Err(unexpected_result(&other)),
    }
}

/// The next leader may have the entry, so this is never "not leader".
pub(super) fn deposed() -> ProposeError {
    ProposeError::Unknown("this replica has lost its leadership".into())
}

pub(super) fn unexpected_result(applied: &Applied) -> ProposeError {
    ProposeError::Unknown(format!("applying the entry answered: {applied}"))
}

type WriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

fn lease_expired(error: &WriteError) -> bool {
    error
        .forward_to_leader()
        .is_some_and(|forward| forward.reason == ForwardReason::LeaseExpired)
}

pub(super) fn propose_error(error: WriteError) -> ProposeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            ProposeError::NotLeader {
                leader: leader_node(&forward),
            }
        }
        RaftError::APIError(other) => ProposeError::Unknown(other.to_string()),
        RaftError::Fatal(fatal) => ProposeError::Stopped(fatal.to_string()),
    }
}

fn leader_node(forward: &ForwardToLeader<TypeConfig>) -> Option<NodeId> {
    forward
        .leader_node
        .as_ref()
        .map(|node| NodeId(node.node_id))
}
