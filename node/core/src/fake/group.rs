//! One group of the cluster in memory, with what its replicas answer.

use async_trait::async_trait;
use bytes::Bytes;
use imprint_node_state::backend::*;
use imprint_proto::{batch::Ticket, v1::AbortedTransaction};
use imprint_proto::{
    batch::{AdmittedBatch, StampedBatch},
    ids::{NodeId, ReplicaId},
};
use imprint_raft::{consensus::Machine, journal::LogPos};
use imprint_raft::{journal::StampedRead, throttle::Throttle};
use parking_lot::Mutex;
use std::ops::Range;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// One group over all nodes.
pub struct FakeGroup {
    pub id: u64,
    pub state: Mutex<GroupState>,
    /// While true, what is submitted through a lane is stored and not answered.
    pub outcomes_held: watch::Sender<bool>,
    leader: watch::Sender<Option<u64>>,
}

#[derive(Default)]
pub struct GroupState {
    pub batches: Vec<StampedBatch>,
    pub epoch: u64,
    /// Each epoch with its first offset.
    pub epochs: Vec<(u64, u64)>,
    /// First kept offset; every batch is a segment of its own, the last one active.
    pub start: u64,
    pub roll: Option<RollSettings>,
    /// Stamp of the next batch; 0: one second and the offset.
    pub time_us: u64,
    /// Every trim that was proposed.
    pub trims: Vec<u64>,
    /// How often a replica was asked to confirm that it leads.
    pub read_indexes: u64,
    /// Nodes whose commit point and state stand still.
    pub lagging: BTreeSet<u64>,
    /// Nodes that can't read what they stored.
    pub damaged: BTreeSet<u64>,
    /// Offsets whose server time can't be read.
    pub damaged_stamps: BTreeSet<u64>,
    /// Nodes whose reads never return.
    pub hanging: BTreeSet<u64>,
    /// How long a search by time takes to return what it found.
    pub search_delay: Option<Duration>,
    /// The next proposal is answered with this.
    pub fail_next: Option<ProposeError>,
    commits: BTreeMap<u64, watch::Sender<u64>>,
    machines: BTreeMap<u64, FakeMachine>,
}

struct FakeMachine {
    machine: Box<dyn Machine>,
    /// How many batches it has applied.
    applied: usize,
}

impl FakeMachine {
    /// Gives the answer to the last one.
    fn follow(&mut self, batches: &[StampedBatch]) -> Bytes {
        let mut answer = Bytes::new();
        for batch in &batches[self.applied..] {
            answer = self.machine.apply(batch);
            self.applied += 1;
            let index = self.applied as u64;
            self.machine.reached(LogPos { term: 1, index });
        }
        answer
    }
}

impl FakeGroup {
    pub fn new(id: u64, leader: u64) -> Arc<Self> {
        Arc::new(Self {
            id,
            state: Mutex::new(GroupState {
                epoch: 1,
                epochs: vec![(1, 0)],
                ..GroupState::default()
            }),
            outcomes_held: watch::Sender::new(false),
            leader: watch::Sender::new(Some(leader)),
        })
    }

    pub fn set_leader(&self, leader: Option<u64>) {
        {
            let mut state = self.state.lock();
            state.epoch += 1;
            let began = (state.epoch, state.end());
            state.epochs.push(began);
        }
        self.leader.send_replace(leader);
    }

    pub fn leader(&self) -> Option<u64> {
        *self.leader.borrow()
    }

    fn end(&self) -> u64 {
        self.state.lock().end()
    }

    /// Has a node's state machine start again, as when its replica is reopened, and lag after `batches`.
    pub fn begin_replay(&self, node: u64, batches: usize) {
        let state = &mut *self.state.lock();
        let replayed = state.machines.get_mut(&node).expect("a machine");
        (replayed.machine, replayed.applied) = (replayed.machine.fresh(), 0);
        replayed.follow(&state.batches[..batches]);
        state.commits[&node].send_replace(state.batches[batches - 1].next_offset());
        state.lagging.insert(node);
    }

    /// Lets every lagging node catch up.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.lagging.clear();
        state.apply();
        let end = state.end();
        state.commits.values().for_each(|commit| {
            commit.send_replace(end);
        });
    }
}

impl GroupState {
    fn end(&self) -> u64 {
        self.batches.last().map_or(0, StampedBatch::next_offset)
    }

    fn kept(&self) -> impl Iterator<Item = &StampedBatch> + Clone {
        let start = self.start;
        self.batches.iter().filter(move |b| b.next_offset() > start)
    }

    /// The batch with the same sequence of the same producer.
    fn stored_before(&self, batch: &AdmittedBatch) -> Option<Proposed> {
        let stamp = batch.producer()?;
        let same = |stored: &&StampedBatch| stored.producer() == Some(stamp);
        let stored = self.batches.iter().find(same)?;
        Some(Proposed {
            base_offset: stored.base_offset(),
            last_offset: stored.next_offset() - 1,
            timestamp_us: stored.base_timestamp(),
            epoch: self.epoch,
            reply: Bytes::new(),
            duplicate: true,
        })
    }

    /// Has every node that doesn't lag apply what is new to it; gives their answers to the last batch.
    fn apply(&mut self) -> BTreeMap<u64, Bytes> {
        let (batches, lagging) = (&self.batches, &self.lagging);
        let machines = self.machines.iter_mut();
        let current = machines.filter(|(node, _)| !lagging.contains(node));
        current
            .map(|(node, machine)| (*node, machine.follow(batches)))
            .collect()
    }

    fn append(&mut self, leader: u64, batch: AdmittedBatch) -> Proposed {
        let time = match self.time_us {
            0 => 1_000_000 + self.end(),
            time => time,
        };
        let stamped = batch.stamp(self.end(), time).expect("room");
        self.batches.push(stamped.clone());
        let reply = self.apply().remove(&leader).unwrap_or_default();
        for (node, commit) in &self.commits {
            if !self.lagging.contains(node) {
                commit.send_replace(stamped.next_offset());
            }
        }
        Proposed {
            base_offset: stamped.base_offset(),
            last_offset: stamped.next_offset() - 1,
            timestamp_us: time,
            epoch: self.epoch,
            reply,
            duplicate: false,
        }
    }
}

#[derive(Clone)]
pub struct FakeReplica {
    node: u64,
    group: Arc<FakeGroup>,
}

impl FakeReplica {
    /// Gives a node a replica with all that is stored, and with a state that follows from here on.
    pub fn host(node: u64, group: &Arc<FakeGroup>, machine: Option<Box<dyn Machine>>) -> Self {
        let mut state = group.state.lock();
        let (end, applied) = (state.end(), state.batches.len());
        state.commits.insert(node, watch::Sender::new(end));
        if let Some(machine) = machine {
            let machine = FakeMachine { machine, applied };
            state.machines.insert(node, machine);
        }
        let group = Arc::clone(group);
        Self { node, group }
    }

    fn commit(&self) -> watch::Receiver<u64> {
        self.group.state.lock().commits[&self.node].subscribe()
    }

    fn place(
        &self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
    ) -> Result<Proposed, ProposeError> {
        if !self.is_leader() {
            return Err(ProposeError::NotLeader {
                leader: self.leader(),
            });
        }
        let mut state = self.group.state.lock();
        if let Some(error) = state.fail_next.take() {
            return Err(error);
        }
        if let Some(stored) = state.stored_before(&batch) {
            return Ok(stored);
        }
        let next = state.end();
        match expected_offset {
            Some(expected) if expected != next => {
                Err(ProposeError::OffsetMismatch { expected, next })
            }
            _ => Ok(state.append(self.node, batch)),
        }
    }
}

#[async_trait]
impl Replica for FakeReplica {
    fn replica_id(&self) -> ReplicaId {
        ReplicaId(1000 + self.node)
    }

    fn leader(&self) -> Option<NodeId> {
        self.group.leader().map(NodeId)
    }

    fn is_leader(&self) -> bool {
        self.group.leader() == Some(self.node)
    }

    fn epoch(&self) -> u64 {
        self.group.state.lock().epoch
    }

    fn offsets(&self) -> LogOffsets {
        let commit = *self.commit().borrow();
        let end = if self.is_leader() {
            self.group.end()
        } else {
            commit
        };
        LogOffsets {
            start: self.group.state.lock().start,
            commit,
            end,
            synced: end,
        }
    }

    fn size(&self) -> (u64, u32) {
        let state = self.group.state.lock();
        let kept = state.kept();
        let segments = kept.clone().count() as u32;
        (kept.map(StampedBatch::len).sum(), segments)
    }

    fn producers(&self) -> u64 {
        let state = self.group.state.lock();
        let stamps = state.batches.iter().filter_map(StampedBatch::producer);
        let ids: BTreeSet<u64> = stamps.map(|stamp| stamp.producer_id).collect();
        ids.len() as u64
    }

    fn has_judged(&self, batch: &AdmittedBatch) -> bool {
        let state = self.group.state.lock();
        let mut stamps = state.batches.iter().filter_map(StampedBatch::producer);
        batch
            .producer()
            .is_some_and(|own| stamps.any(|stamp| stamp == own))
    }

    fn watch_commit(&self) -> watch::Receiver<u64> {
        self.commit()
    }

    async fn wait_leader(&self, deadline: Instant) -> Option<NodeId> {
        let mut leader = self.group.leader.subscribe();
        let known = leader.wait_for(Option::is_some);
        let known = tokio::time::timeout_at(deadline, known).await.ok()?.ok()?;
        known.map(NodeId)
    }

    async fn propose(
        &self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        _deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        // As in a real log, another proposal can come first.
        tokio::task::yield_now().await;
        self.place(batch, expected_offset)
    }

    fn lane(&self) -> Result<Box<dyn ProposalPipeline>, ProposeError> {
        if !self.is_leader() {
            let leader = self.leader();
            return Err(ProposeError::NotLeader { leader });
        }
        Ok(Box::new(FakeLane {
            replica: self.clone(),
            epoch: self.epoch(),
            broken: false,
        }))
    }

    async fn linearize(&self, _deadline: Instant) -> Result<(), LinearizeError> {
        self.group.state.lock().read_indexes += 1;
        if self.is_leader() {
            let lags = self.group.state.lock().lagging.contains(&self.node);
            return match lags {
                true => Err(LinearizeError::NotConfirmed("lags".into())),
                false => Ok(()),
            };
        }
        Err(LinearizeError::NotLeader {
            leader: self.leader(),
        })
    }

    async fn read(
        &self,
        offset: u64,
        below: u64,
        max_bytes: u64,
    ) -> Result<StampedRead, ReadError> {
        if self.group.state.lock().hanging.contains(&self.node) {
            std::future::pending::<()>().await;
        }
        let state = self.group.state.lock();
        if offset < state.start {
            let start = state.start;
            return Err(ReadError::BelowStart { offset, start });
        }
        if state.damaged.contains(&self.node) {
            return Err(ReadError::Corrupt(format!("offset {offset}")));
        }
        let mut read = StampedRead {
            next_offset: offset,
            batches: Vec::new(),
            epochs: Vec::new(),
        };
        let mut bytes = 0;
        for batch in &state.batches {
            let wanted = batch.next_offset() > offset && batch.next_offset() <= below;
            if wanted && (bytes == 0 || bytes + batch.len() <= max_bytes) {
                bytes += batch.len();
                read.next_offset = batch.next_offset();
                read.batches.push(batch.clone());
            }
        }
        read.epochs = vec![(state.epoch, offset)];
        Ok(read)
    }

    fn end_of_epoch(&self, epoch: u64) -> (u64, u64) {
        let state = self.group.state.lock();
        let later = state.epochs.iter().find(|(began, _)| *began > epoch);
        let found = state.epochs.iter().rfind(|(began, _)| *began <= epoch);
        (
            found.map_or(0, |(began, _)| *began),
            later.map_or(state.end(), |(_, offset)| *offset),
        )
    }

    fn staleness(&self) -> Option<Duration> {
        if self.is_leader() {
            return Some(Duration::ZERO);
        }
        let lags = self.group.state.lock().lagging.contains(&self.node);
        (!lags).then_some(Duration::from_millis(7))
    }

    async fn offset_for_time(&self, timestamp_us: u64) -> Result<u64, ReadError> {
        let (offset, delay) = {
            let state = self.group.state.lock();
            let mut batches = state.batches.iter();
            let found = batches.find(|b| b.base_timestamp() >= timestamp_us);
            let offset = found.map_or_else(|| state.end(), StampedBatch::base_offset);
            (offset, state.search_delay)
        };
        if let Some(delay) = delay {
            tokio::time::sleep(delay).await;
        }
        Ok(offset)
    }

    fn segments(&self) -> Vec<SegmentSummary> {
        let state = self.group.state.lock();
        let end = state.end();
        let summary = |batch: &StampedBatch| SegmentSummary {
            base_offset: batch.base_offset(),
            end_offset: batch.next_offset(),
            bytes: batch.len(),
            sealed: batch.next_offset() < end,
        };
        state.kept().map(summary).collect()
    }

    fn active_segment(&self) -> Option<u64> {
        self.segments().last().map(|segment| segment.base_offset)
    }

    async fn stamp_at(&self, offset: u64) -> Result<Option<u64>, ReadError> {
        let state = self.group.state.lock();
        if state.damaged_stamps.contains(&offset) {
            return Err(ReadError::Corrupt("a checksum does not match".into()));
        }
        let holds = |batch: &&StampedBatch| batch.next_offset() > offset;
        let found = state.kept().find(holds);
        Ok(found.map(StampedBatch::base_timestamp))
    }

    fn roll_settings(&self) -> RollSettings {
        self.group.state.lock().roll.expect("opened")
    }

    async fn trim(&self, upto: u64, _deadline: Instant) -> Result<u64, ProposeError> {
        let leader = self.leader();
        let mut state = self.group.state.lock();
        if leader != Some(NodeId(self.node)) {
            return Err(ProposeError::NotLeader { leader });
        }
        state.trims.push(upto);
        state.start = state.start.max(upto);
        Ok(state.start)
    }

    async fn change_roll(&self, roll: RollSettings, _: Instant) -> Result<(), ProposeError> {
        self.group.state.lock().roll = Some(roll);
        Ok(())
    }

    async fn digest(&self, upto: u64, _: Arc<dyn Throttle>) -> Result<LogDigest, ReadError> {
        let state = self.group.state.lock();
        let below = state.batches.iter().filter(|b| b.next_offset() <= upto);
        let bytes: Vec<u8> = below.flat_map(|b| b.to_contiguous().to_vec()).collect();
        let digest = bytes
            .iter()
            .fold(7, |sum: u64, b| sum.wrapping_mul(31) + u64::from(*b));
        Ok(LogDigest {
            start_offset: state.start,
            bytes: bytes.len() as u64,
            digest,
            segments: Vec::new(),
        })
    }

    fn damage(&self) -> Vec<DamagedRange> {
        Vec::new()
    }

    fn unrepaired(&self) -> String {
        String::new()
    }

    fn disputed(&self) -> Vec<u64> {
        Vec::new()
    }

    fn has_stopped(&self) -> bool {
        false
    }

    async fn step_down(&self) -> bool {
        false
    }

    async fn step_down_to(&self, node: NodeId) -> bool {
        self.group.set_leader(Some(node.0));
        true
    }

    fn voter_nodes(&self) -> Vec<NodeId> {
        let state = self.group.state.lock();
        state.commits.keys().map(|node| NodeId(*node)).collect()
    }

    fn tail_batches(&self, _offsets: Range<u64>, _max_bytes: u64) -> Option<StampedRead> {
        None
    }

    fn try_batches(&self, _offsets: Range<u64>, _max_bytes: u64) -> Option<StampedRead> {
        None
    }

    async fn batches_at_most(
        &self,
        offsets: Range<u64>,
        max_bytes: u64,
    ) -> Result<Result<StampedRead, u64>, ReadError> {
        self.read(offsets.start, offsets.end, max_bytes)
            .await
            .map(Ok)
    }

    async fn step_by_record_time(
        &self,
        _offsets: Range<u64>,
        _target_ms: Option<i64>,
        _max_bytes: u64,
    ) -> Option<imprint_raft::journal::TimeStep> {
        None
    }

    fn oldest_segments(&self, offset: u64, max: usize) -> (Vec<SegmentSummary>, u64) {
        let mut listed = self.segments();
        listed.retain(|segment| segment.end_offset > offset);
        let rest = listed.drain(max.min(listed.len())..);
        let bytes = rest.map(|segment| segment.bytes).sum();
        (listed, bytes)
    }

    fn has_transactions(&self) -> bool {
        false
    }

    fn stable_offset(&self, commit: u64) -> Option<u64> {
        Some(commit)
    }

    async fn aborted(&self, _offsets: Range<u64>) -> Result<Vec<AbortedTransaction>, ReadError> {
        Ok(Vec::new())
    }

    fn ticket_for(&self, _batch: &AdmittedBatch) -> Option<Ticket> {
        None
    }

    fn ticket_holds(&self, _producer_id: u64, _ticket: Ticket) -> bool {
        false
    }

    fn has_open_transaction(&self, _stamp: imprint_proto::batch::ProducerStamp) -> bool {
        false
    }

    fn producer_states(&self) -> Vec<imprint_raft::journal::ProducerState> {
        Vec::new()
    }

    fn open_transactions(&self) -> Option<(usize, usize)> {
        None
    }

    fn producers_evicted(&self) -> u64 {
        0
    }

    async fn limit_producers(
        &self,
        _max: std::num::NonZeroU32,
        _deadline: Instant,
    ) -> Result<(), ProposeError> {
        Ok(())
    }

    async fn forget_producers(&self, _end: u64, _deadline: Instant) -> Result<(), ProposeError> {
        Ok(())
    }

    fn knows_producer(&self, producer_id: u64) -> bool {
        let states = self.producer_states();
        states.iter().any(|state| state.producer_id == producer_id)
    }

    fn replication_progress(&self) -> ReplicationProgress {
        ReplicationProgress::default()
    }

    fn history(&self) -> Option<&dyn History> {
        None
    }
}

struct FakeLane {
    replica: FakeReplica,
    epoch: u64,
    broken: bool,
}

#[async_trait]
impl ProposalPipeline for FakeLane {
    fn is_open(&self) -> bool {
        self.replica.is_leader() && self.replica.epoch() == self.epoch
    }

    async fn submit(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        _deadline: Instant,
    ) -> Result<Outcome, ProposeError> {
        if !self.is_open() {
            self.broken = true;
            return Err(ProposeError::NotLeader { leader: None });
        }
        let placed = match self.broken {
            true => Err(ProposeError::Refused("out of turn".into())),
            false => self.replica.place(batch, expected_offset),
        };
        self.broken |= placed.is_err();
        let mut held = self.replica.group.outcomes_held.subscribe();
        Ok(Box::pin(async move {
            // The sender is in the group, which the cluster keeps.
            let _ = held.wait_for(|held| !held).await;
            placed
        }))
    }
}
