//! [`crate::backend`] over the Raft groups, the peer table and formation.
//!
//! The only place where this crate touches a group or a journal. Everything that reads a disk runs
//! where the I/O seam says, never on the runtime's own threads.

use crate::{
    backend::*,
    consumer_groups::{GroupsMachine, Shards},
    controller::{ControllerState, Volumes},
    formation::{Formation, FoundingMember},
    version::{VersionBoard, mark},
};
use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::{
    batch::{AdmittedBatch, Ticket},
    ids::{GroupId, NodeId, ReplicaId},
    v1::AbortedTransaction,
};
use imprint_raft::causes::with_causes;
use imprint_raft::disk::offloaded;
use imprint_raft::{
    consensus::{self, Group, GroupSpec, Groups, NoMachine, OpenGroupError},
    disk::Io,
    journal::{self, BadRange, Journal, SegmentInfo},
    rpc::PeerTable,
    statelog::StateLog,
};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// A group's replica on this node.
struct RaftReplica {
    group: Arc<Group>,
    io: Io,
    peers: Arc<PeerTable>,
}

impl RaftReplica {
    fn journal(&self) -> &Arc<Journal> {
        self.group.journal()
    }

    /// A leader stamps nothing before its node has compared clocks: timestamps never decrease, so a wrong one would stay.
    /// A sole replica does not wait, since it needs no other node to commit.
    fn check_clock(&self) -> Result<(), ProposeError> {
        if !self.io.clock.is_set() && self.is_leader() && self.voter_nodes().len() > 1 {
            return Err(ProposeError::NotLeader { leader: None });
        }
        Ok(())
    }

    /// Runs something that may read the disk.
    async fn off_runtime<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Arc<Journal>) -> Result<T, journal::ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let journal = Arc::clone(self.journal());
        offloaded(&self.io, move || read(&journal))
            .await
            .map_err(|error| ReadError::Io(error.to_string()))?
            .map_err(read_error)
    }
}

fn in_pieces(read: journal::StampedRead) -> ReadBatches {
    let mut pieces = Vec::with_capacity(read.batches.len() * 2);
    for batch in &read.batches {
        let (header, blob) = batch.parts();
        pieces.extend([header.clone(), blob.clone()]);
    }
    ReadBatches {
        pieces,
        next_offset: read.next_offset,
        epochs: read.epochs,
    }
}

fn damaged_range(bad: BadRange) -> DamagedRange {
    DamagedRange {
        from_offset: bad.from_offset,
        to_offset: bad.to_offset,
        found: format!("{}: {}", bad.path.display(), bad.found),
    }
}

fn read_error(error: journal::ReadError) -> ReadError {
    let message = with_causes(&error);
    match error {
        journal::ReadError::BelowStart { offset, start, .. } => {
            ReadError::BelowStart { offset, start }
        }
        journal::ReadError::Corrupt { .. } => ReadError::Corrupt(message),
        _ => ReadError::Io(message),
    }
}

fn propose_error(error: consensus::ProposeError, deadline: Instant) -> ProposeError {
    use consensus::ProposeError as Raft;
    let detail = error.to_string();
    match error {
        Raft::NotLeader { leader } => ProposeError::NotLeader { leader },
        Raft::OffsetMismatch { expected, next } => ProposeError::OffsetMismatch { expected, next },
        Raft::Producer(refusal) => ProposeError::Producer(refusal),
        Raft::Refused(reason) => ProposeError::Refused(reason),
        Raft::NoRoom => ProposeError::NoRoom,
        Raft::TrimAboveCommit { .. } => ProposeError::Refused(detail),
        // A replica that stops may have appended what it was just given.
        Raft::Unknown(_) | Raft::Stopped(_) => ProposeError::Unknown {
            detail,
            deadline: Instant::now() >= deadline,
        },
    }
}

fn proposed(proposed: consensus::Proposed) -> Proposed {
    Proposed {
        base_offset: proposed.base_offset,
        last_offset: proposed.last_offset,
        timestamp_us: proposed.timestamp_us,
        epoch: proposed.epoch,
        reply: proposed.reply,
        duplicate: proposed.duplicate,
    }
}

#[async_trait]
impl Lane for consensus::Lane {
    fn is_open(&self) -> bool {
        consensus::Lane::is_open(self)
    }

    async fn submit(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Outcome, ProposeError> {
        let submitted = consensus::Lane::submit(self, batch, expected_offset, deadline).await;
        let submitted = submitted.map_err(|error| propose_error(error, deadline))?;
        Ok(Box::pin(async move {
            let outcome = submitted.outcome().await;
            outcome
                .map(proposed)
                .map_err(|error| propose_error(error, deadline))
        }))
    }
}

#[async_trait]
impl Replica for RaftReplica {
    fn replica_id(&self) -> ReplicaId {
        ReplicaId(self.group.replica_id())
    }

    fn leader(&self) -> Option<NodeId> {
        self.group.leader()
    }

    fn is_leader(&self) -> bool {
        self.group.is_leader()
    }

    fn epoch(&self) -> u64 {
        self.group.epoch()
    }

    fn offsets(&self) -> LogOffsets {
        // The commit point first: the others only rise meanwhile, so it can't be above the end.
        let commit = self.group.commit_offset();
        let journal = self.journal();
        LogOffsets {
            start: journal.start_offset(),
            commit,
            end: journal.next_offset(),
            synced: journal.synced_offset(),
        }
    }

    fn size(&self) -> (u64, u32) {
        let journal = self.journal();
        let segments = u32::try_from(journal.segments().len()).unwrap_or(u32::MAX);
        (journal.total_bytes(), segments)
    }

    fn producers(&self) -> u64 {
        self.journal().producers() as u64
    }

    fn open_transactions(&self) -> Option<(usize, usize)> {
        Some(self.journal().open_transactions())
    }

    fn producers_evicted(&self) -> u64 {
        self.journal().producers_evicted()
    }

    async fn limit_producers(
        &self,
        max: std::num::NonZeroU32,
        deadline: Instant,
    ) -> Result<(), ProposeError> {
        let limited = self.group.limit_producers(max, deadline).await;
        limited.map_err(|error| propose_error(error, deadline))
    }

    fn knows_producer(&self, producer_id: u64) -> bool {
        self.journal().knows_producer(producer_id)
    }

    fn has_judged(&self, batch: &AdmittedBatch) -> bool {
        self.journal().judge_early(batch).is_some()
    }

    fn has_transactions(&self) -> bool {
        self.journal().has_transactions()
    }

    fn stable_offset(&self, commit: u64) -> Option<u64> {
        self.journal().stable_offset(commit)
    }

    async fn aborted(
        &self,
        offsets: std::ops::Range<u64>,
    ) -> Result<Vec<AbortedTransaction>, ReadError> {
        let ranges = match self.journal().aborted_cached(offsets.clone()) {
            Some(ranges) => ranges,
            None => {
                self.off_runtime(move |journal| journal.aborted(offsets))
                    .await?
            }
        };
        let ranges = ranges.into_iter().map(|range| AbortedTransaction {
            producer_id: range.producer_id,
            first_offset: range.first_offset,
            marker_offset: range.marker_offset,
        });
        Ok(ranges.collect())
    }

    fn ticket_for(&self, batch: &AdmittedBatch) -> Option<Ticket> {
        self.journal().ticket_for(batch)
    }

    fn producer_states(&self) -> Vec<journal::ProducerState> {
        self.journal().producer_states()
    }

    fn watch_commit(&self) -> watch::Receiver<u64> {
        self.group.watch_commit()
    }

    async fn wait_leader(&self, deadline: Instant) -> Option<NodeId> {
        self.group.wait_leader(deadline).await
    }

    async fn propose(
        &self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        self.check_clock()?;
        let result = self.group.propose(batch, expected_offset, deadline).await;
        result
            .map(proposed)
            .map_err(|error| propose_error(error, deadline))
    }

    fn lane(&self) -> Result<Box<dyn Lane>, ProposeError> {
        self.check_clock()?;
        match self.group.lane() {
            Ok(lane) => Ok(Box::new(lane)),
            Err(error) => Err(propose_error(error, Instant::now())),
        }
    }

    async fn linearize(&self, deadline: Instant) -> Result<(), LinearizeError> {
        use consensus::LinearizeError as Raft;
        self.group.linearize(deadline).await.map_err(|error| {
            let detail = error.to_string();
            match error {
                Raft::NotLeader { leader } => LinearizeError::NotLeader { leader },
                Raft::Timeout | Raft::Failed(_) => LinearizeError::NotConfirmed(detail),
            }
        })
    }

    async fn read(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Result<ReadBatches, ReadError> {
        // What is in memory needs no thread that may block.
        if let Some(read) = self.try_read(offset, below, max_bytes) {
            return Ok(read);
        }
        let read = self.off_runtime(move |journal| journal.read_stamped(offset, below, max_bytes));
        read.await.map(in_pieces)
    }

    fn try_read(&self, offset: u64, below: u64, max_bytes: u64) -> Option<ReadBatches> {
        let read = self.journal().try_read_stamped(offset, below, max_bytes);
        read.map(in_pieces)
    }

    async fn batch_length(&self, offset: u64) -> Option<u64> {
        if let Some(read) = self.journal().read_stamped_cached(offset, u64::MAX, 0) {
            return Some(read.batches.first()?.len());
        }
        let stored = self.off_runtime(move |journal| Ok(journal.stored_batch_length(offset)));
        stored.await.ok()?
    }

    fn end_of_epoch(&self, epoch: u64) -> (u64, u64) {
        self.journal().end_of_epoch(epoch)
    }

    fn staleness(&self) -> Option<Duration> {
        self.group.staleness(&self.peers)
    }

    async fn offset_for_time(&self, timestamp_us: u64) -> Result<u64, ReadError> {
        self.off_runtime(move |journal| journal.offset_for_time(timestamp_us))
            .await
    }

    fn segments(&self) -> Vec<SegmentSummary> {
        let summary = |info: SegmentInfo| SegmentSummary {
            base_offset: info.base_offset,
            end_offset: info.end_offset,
            bytes: info.bytes,
            sealed: info.sealed,
        };
        self.journal().segments().into_iter().map(summary).collect()
    }

    fn active_segment(&self) -> Option<u64> {
        self.journal().active_segment()
    }

    async fn stamp_at(&self, offset: u64) -> Result<Option<u64>, ReadError> {
        let stamp = move |journal: &Arc<Journal>| {
            let read = journal.read_stamped(offset, journal.next_offset(), 1)?;
            Ok(read.batches.first().map(|batch| batch.base_timestamp()))
        };
        match self.off_runtime(stamp).await {
            Err(ReadError::BelowStart { .. }) => Ok(None),
            other => other,
        }
    }

    fn roll_settings(&self) -> RollSettings {
        let roll = self.group.roll_settings();
        RollSettings {
            segment_bytes: roll.segment_bytes,
            segment_span_us: roll.segment_span_us,
        }
    }

    async fn trim(&self, upto: u64, deadline: Instant) -> Result<u64, ProposeError> {
        let trimmed = self.group.trim(upto, deadline).await;
        trimmed.map_err(|error| propose_error(error, deadline))
    }

    async fn change_roll(&self, roll: RollSettings, deadline: Instant) -> Result<(), ProposeError> {
        let settings = journal::RollSettings {
            segment_bytes: roll.segment_bytes,
            segment_span_us: roll.segment_span_us,
        };
        let changed = self.group.change_roll(settings, deadline).await;
        changed.map_err(|error| propose_error(error, deadline))
    }

    async fn digest(&self, upto: u64) -> Result<LogDigest, ReadError> {
        let digest = self
            .off_runtime(move |journal| journal.digest(upto))
            .await?;
        let infos = self.journal().segments();
        let segments: Vec<SegmentDigest> = digest
            .segments
            .iter()
            .zip(&digest.segment_bytes)
            .map(|(segment, bytes)| {
                let whole = |info: &&SegmentInfo| {
                    info.base_offset == segment.base_offset && info.end_offset == segment.end_offset
                };
                let info = infos.iter().find(whole);
                SegmentDigest {
                    base_offset: segment.base_offset,
                    end_offset: segment.end_offset,
                    bytes: *bytes,
                    digest: segment.xxh3,
                    sealed: info.is_some_and(|info| info.sealed),
                }
            })
            .collect();
        Ok(LogDigest {
            start_offset: digest.base_offset,
            bytes: segments.iter().map(|segment| segment.bytes).sum(),
            digest: digest.xxh3,
            segments,
        })
    }

    fn damage(&self) -> Vec<DamagedRange> {
        self.journal()
            .damage()
            .into_iter()
            .map(damaged_range)
            .collect()
    }

    fn unrepaired(&self) -> String {
        self.group.unrepaired()
    }

    fn disputed(&self) -> Vec<u64> {
        self.group.disputed()
    }

    fn has_stopped(&self) -> bool {
        self.group.has_stopped()
    }

    async fn step_down(&self) -> bool {
        if !self.is_leader() {
            return false;
        }
        for (node, _) in self.group.successors(&self.peers) {
            if self.group.transfer_leader(node).await {
                return true;
            }
        }
        false
    }

    async fn step_down_to(&self, node: NodeId) -> bool {
        self.is_leader() && self.group.transfer_leader(node).await
    }

    fn replication_progress(&self) -> crate::backend::ReplicationProgress {
        self.group.replication_progress()
    }

    fn voter_nodes(&self) -> Vec<NodeId> {
        let members = self.group.members().into_iter();
        members
            .filter_map(|(_, node, voter)| voter.then_some(node))
            .collect()
    }
}

/// How long a member that shouldn't lead first waits before it founds the group in the other's place.
const STAND_IN_AFTER: Duration = Duration::from_secs(2);

/// When a member founds a group that has nothing yet.
pub(super) fn bootstrap_delay(preferred: bool) -> Duration {
    if preferred {
        Duration::ZERO
    } else {
        STAND_IN_AFTER
    }
}

/// The groups of this node.
pub(super) struct RaftReplicas {
    pub groups: Arc<Groups>,
    pub state: Arc<StateLog>,
    pub io: Io,
    pub peers: Arc<PeerTable>,
    /// Where the state of consumer groups is seen.
    pub shards: Arc<Shards>,
}

#[async_trait]
impl Replicas for RaftReplicas {
    fn get(&self, group: GroupId) -> Option<Arc<dyn Replica>> {
        let group = self.groups.get(group.0)?;
        if group.is_renewing() {
            return None;
        }
        Some(Arc::new(RaftReplica {
            group,
            io: self.io.clone(),
            peers: Arc::clone(&self.peers),
        }))
    }

    fn open_groups(&self) -> Vec<GroupId> {
        let all = self.groups.all();
        let ids = all.iter().map(|group| GroupId(group.id()));
        ids.filter(|id| id.0 != 0).collect()
    }

    fn stored_groups(&self) -> Vec<GroupId> {
        let ids = self.state.groups().into_iter().map(GroupId);
        ids.filter(|id| id.0 != 0).collect()
    }

    fn down(&self) -> Vec<DownReplica> {
        let down = self.groups.down_groups().into_iter();
        down.map(|down| DownReplica {
            group: GroupId(down.group),
            damage: down.ranges.into_iter().map(damaged_range).collect(),
            state: down.state,
        })
        .collect()
    }

    async fn open(&self, replica: OpenReplica) -> Result<(), ReplicaError> {
        let delay = bootstrap_delay(replica.preferred);
        self.start(replica, Some(delay)).await
    }

    async fn join(&self, replica: OpenReplica) -> Result<(), ReplicaError> {
        self.start(replica, None).await
    }

    fn set_first_offset(&self, group: GroupId, offset: u64) {
        self.groups.set_first_offset(group.0, offset);
    }

    async fn skip_renewal(&self, group: GroupId) -> Result<(), ReplicaError> {
        let skipped = self.groups.skip_renewal(group.0).await;
        skipped.map_err(|error| ReplicaError(error.to_string()))
    }

    fn replica_ids(&self) -> BTreeMap<u64, u64> {
        self.groups.replica_ids()
    }

    fn reassign(&self, group: GroupId, nodes: BTreeMap<u64, NodeId>) {
        self.groups.reassign(group.0, nodes);
    }

    async fn remove(&self, group: GroupId) -> Result<(), ReplicaError> {
        let dropped = self.groups.drop_group(group.0).await;
        dropped.map_err(|error| ReplicaError(with_causes(&error)))
    }
}

impl RaftReplicas {
    async fn start(
        &self,
        replica: OpenReplica,
        bootstrap_delay: Option<Duration>,
    ) -> Result<(), ReplicaError> {
        let members = replica.members.into_iter();
        let spec = GroupSpec {
            group_id: replica.group.0,
            replica_id: replica.replica.0,
            members: members.map(|(id, node)| (id.0, node)).collect(),
            bootstrap_delay,
            machine: match replica.state {
                LogState::Messages => Box::new(NoMachine),
                LogState::Groups => match self.shards.transactions.machine(replica.group) {
                    Some(machine) => Box::new(machine),
                    None => Box::new(self.shards.machine(replica.group)),
                },
            },
            segment_bytes: replica.roll.segment_bytes,
            segment_span_us: replica.roll.segment_span_us,
        };
        match self.groups.open_group(spec).await {
            // Kept there, it opens by itself.
            Ok(_) | Err(OpenGroupError::Renewing { .. }) => Ok(()),
            Err(error) => Err(ReplicaError(with_causes(&error))),
        }
    }
}

/// What formation knows, and what is noted of it on the disk.
pub(super) struct Formed {
    pub groups: Arc<Groups>,
    pub formation: Arc<Formation>,
    pub versions: Arc<VersionBoard>,
    pub io: Io,
    pub data_dir: PathBuf,
}

#[async_trait]
impl ClusterView for Formed {
    fn cluster_id(&self) -> Option<[u8; 16]> {
        self.formation.cluster_id()
    }

    fn controller_nodes(&self) -> Vec<NodeId> {
        let Some(record) = self.formation.record() else {
            return Vec::new();
        };
        let mut members = Vec::from_iter(record.joined());
        if let Some(controller) = self.groups.get(0) {
            let raft = controller.members();
            let votes = |member: &&FoundingMember| {
                raft.contains(&(member.replica_id, NodeId(member.node_id), true))
            };
            // The log of a replica that is catching up may name only former members.
            if members.iter().any(votes) {
                members.retain(votes);
            }
        }
        members
            .iter()
            .map(|member| NodeId(member.node_id))
            .collect()
    }

    async fn follow_members(&self, state: &ControllerState) -> Result<(), String> {
        let followed = self.formation.follow_state(state).await;
        followed.map_err(|error| error.to_string())
    }

    fn waiting_for(&self) -> String {
        self.formation.waiting_for()
    }

    async fn note_versions(&self, active: u32, noted: u32) -> Result<(), String> {
        mark::note(&self.io, &self.data_dir, &self.versions, active, noted).await
    }

    async fn follow_volumes(&self, volumes: &Volumes) -> Result<(), String> {
        let followed = self.formation.follow(volumes).await;
        followed.map_err(|error| error.to_string())
    }
}

impl consensus::Machine for crate::controller::ControllerMachine {
    fn fresh(&self) -> Box<dyn consensus::Machine> {
        Box::new(self.anew())
    }

    fn apply(&mut self, batch: &imprint_proto::batch::StampedBatch) -> Bytes {
        self.apply_batch(batch)
    }

    fn snapshot(&self) -> Bytes {
        self.encode_state()
    }

    fn restore(&mut self, snapshot: Bytes) -> Result<(), String> {
        self.restore_state(snapshot)
    }
}

impl consensus::Machine for GroupsMachine {
    fn fresh(&self) -> Box<dyn consensus::Machine> {
        Box::new(self.anew())
    }

    fn apply(&mut self, batch: &imprint_proto::batch::StampedBatch) -> Bytes {
        self.apply_batch(batch)
    }

    fn snapshot(&self) -> Bytes {
        self.encode_state()
    }

    fn restore(&mut self, snapshot: Bytes) -> Result<(), String> {
        self.restore_state(snapshot)
    }
}

/// The disk's counters, for the metrics page.
pub(super) fn disk_counts(io: &Io) -> Vec<(&'static str, &'static str, u64)> {
    let counts = io.watch.counts();
    vec![
        ("disk_syncs", "Syncs of files and directories", counts.syncs),
        (
            "disk_failures",
            "Failed disk modifications, including those out of space",
            counts.failures,
        ),
        (
            "disk_written_bytes",
            "Bytes written to files",
            counts.written_bytes,
        ),
        (
            "disk_read_bytes",
            "Bytes read from files",
            counts.read_bytes,
        ),
        (
            "disk_no_space",
            "Writes that failed for lack of disk space",
            io.space.hits(),
        ),
    ]
}

/// The counters of repair and scrub, for the metrics page.
pub(super) fn repair_counts(groups: &Groups) -> Vec<(&'static str, &'static str, u64)> {
    let counts = groups.repair_counts();
    vec![
        (
            "segments_repaired",
            "Damaged segments repaired from other replicas or from memory",
            counts.segments_repaired,
        ),
        (
            "repair_bytes_fetched",
            "Bytes fetched from other replicas for repairs",
            counts.bytes_fetched,
        ),
        ("repair_failures", "Failed repair attempts", counts.failures),
        (
            "segments_scrubbed",
            "Sealed segments verified by the scrub",
            counts.segments_scrubbed,
        ),
        (
            "scrub_bytes",
            "Bytes read by the scrub",
            counts.bytes_scrubbed,
        ),
        (
            "scrub_findings",
            "Segments that the scrub found damaged",
            counts.scrub_findings,
        ),
    ]
}
