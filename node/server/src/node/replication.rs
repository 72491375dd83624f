//! [`crate::backend`] over the Raft groups, the peer table and formation.
//!
//! The only place where this crate touches a group or a journal. Everything that reads a disk runs
//! where the I/O seam says, never on the runtime's own threads.

mod cluster_view;
mod counts;
mod history;
mod replicas;

pub(super) use cluster_view::Formed;
pub(super) use counts::{disk_counts, repair_counts};
pub(super) use replicas::RaftReplicas;

use crate::backend::{lane::*, *};
use async_trait::async_trait;
use imprint_node_state::compaction::bytes_of;
use imprint_proto::{
    batch::{AdmittedBatch, Ticket},
    ids::{NodeId, ReplicaId},
    v1::AbortedTransaction,
};
use imprint_raft::causes::with_causes;
use imprint_raft::disk::offloaded;
use imprint_raft::{
    consensus::{self, Group},
    disk::Io,
    journal::{
        self, BadRange, Journal, SegmentInfo,
        history::{Catalog, LogReader},
    },
    rpc::PeerTable,
    throttle::Throttle,
};
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

struct RaftReplica {
    group: Arc<Group>,
    io: Arc<Io>,
    peers: Arc<PeerTable>,
}

impl RaftReplica {
    fn journal(&self) -> &Arc<Journal> {
        self.group.journal()
    }

    fn log(&self) -> LogReader<'_> {
        self.group.log()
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
        offloaded(self.journal().io(), move || read(&journal))
            .await
            .map_err(|error| ReadError::Io(error.to_string()))?
            .map_err(read_error)
    }
}

fn summary(info: SegmentInfo) -> SegmentSummary {
    SegmentSummary {
        base_offset: info.base_offset,
        end_offset: info.end_offset,
        bytes: info.bytes,
        sealed: info.sealed,
    }
}

/// The offset from which the journal's segments count, instead of history files.
fn segments_from(catalog: &Catalog) -> u64 {
    catalog.rows.last().map_or(0, |row| row.to)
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
            start: journal.log_start(),
            commit,
            end: journal.next_offset(),
            synced: journal.synced_offset(),
        }
    }

    fn size(&self) -> (u64, u32) {
        let catalog = self.journal().catalog();
        let later = self.journal().oldest_segments(segments_from(&catalog), 0).1;
        let (bytes, files) = match catalog.has_uploads() {
            true => {
                let status = self.group.history().tier_status();
                let evicted = catalog
                    .rows
                    .partition_point(|row| row.to <= status.local_start);
                (status.local_bytes, catalog.rows.len() - evicted)
            }
            false => {
                let files = catalog.rows.iter().map(|row| row.segment.bytes);
                (files.sum::<u64>() + later.bytes, catalog.rows.len())
            }
        };
        (
            bytes,
            u32::try_from(files + later.count).unwrap_or(u32::MAX),
        )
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

    async fn forget_producers(&self, end: u64, deadline: Instant) -> Result<(), ProposeError> {
        let forgotten = self.group.forget_producers(end, deadline).await;
        forgotten.map_err(|error| propose_error(error, deadline))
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

    async fn aborted(&self, offsets: Range<u64>) -> Result<Vec<AbortedTransaction>, ReadError> {
        let ranges = self.log().aborted(offsets).await.map_err(read_error)?;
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

    fn ticket_holds(&self, producer_id: u64, ticket: Ticket) -> bool {
        self.journal().ticket_holds(producer_id, ticket)
    }

    fn has_open_transaction(&self, stamp: imprint_proto::batch::ProducerStamp) -> bool {
        self.journal().has_open_transaction(stamp)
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
        outcome(result, deadline)
    }

    fn lane(&self) -> Result<Box<dyn ProposalPipeline>, ProposeError> {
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
    ) -> Result<journal::StampedRead, ReadError> {
        let read = self.log().read(offset, below, max_bytes).await;
        read.map_err(read_error)
    }

    fn tail_batches(&self, offsets: Range<u64>, max_bytes: u64) -> Option<journal::StampedRead> {
        let journal = self.journal();
        (offsets.start >= journal.manifest().end()).then_some(())?;
        journal.read_stamped_cached(offsets.start, offsets.end, max_bytes)
    }

    fn try_batches(&self, offsets: Range<u64>, max_bytes: u64) -> Option<journal::StampedRead> {
        self.log().try_read(offsets.start, offsets.end, max_bytes)
    }

    async fn batches_at_most(
        &self,
        offsets: Range<u64>,
        max_bytes: u64,
    ) -> Result<Result<journal::StampedRead, u64>, ReadError> {
        let log = self.log();
        let read = log.read_at_most(offsets.start, offsets.end, max_bytes);
        read.await.map_err(read_error)
    }

    fn end_of_epoch(&self, epoch: u64) -> (u64, u64) {
        self.log().end_of_epoch(epoch)
    }

    fn staleness(&self) -> Option<Duration> {
        self.group.staleness(&self.peers)
    }

    async fn offset_for_time(&self, timestamp_us: u64) -> Result<u64, ReadError> {
        let found = self.group.times().offset_for_time(timestamp_us).await;
        found.map_err(read_error)
    }

    async fn step_by_record_time(
        &self,
        offsets: Range<u64>,
        target_ms: Option<i64>,
        max_bytes: u64,
    ) -> Option<journal::TimeStep> {
        let log = self.log();
        log.step_by_record_time(offsets, target_ms, max_bytes).await
    }

    fn segments(&self) -> Vec<SegmentSummary> {
        self.log().segments().into_iter().map(summary).collect()
    }

    fn oldest_segments(&self, offset: u64, max: usize) -> (Vec<SegmentSummary>, u64) {
        let catalog = self.journal().catalog();
        let rows = &catalog.rows[catalog.rows.partition_point(|row| row.to <= offset)..];
        let (first, others) = rows.split_at(max.min(rows.len()));
        let from = offset.max(segments_from(&catalog));
        let (segments, rest) = self.journal().oldest_segments(from, max - first.len());
        let files = first.iter().map(|row| SegmentSummary {
            base_offset: row.from,
            end_offset: row.to,
            bytes: catalog.plain_bytes(row),
            sealed: true,
        });
        let listed = files.chain(segments.into_iter().map(summary));
        (listed.collect(), bytes_of(&catalog, others) + rest.bytes)
    }

    fn active_segment(&self) -> Option<u64> {
        self.journal().active_segment()
    }

    async fn stamp_at(&self, offset: u64) -> Result<Option<u64>, ReadError> {
        // Retention and the lag of consumer groups must not wait for the bucket.
        let manifest = self.journal().manifest();
        if let Some(row) = manifest.row_at(offset)
            && row.is_uploaded()
            && (manifest.log_start..self.group.history().tier_status().local_start)
                .contains(&offset)
        {
            return Ok(Some(history::estimate_stamp(row, offset)));
        }
        let found = self.group.times().stamp_at(offset).await;
        found.map_err(read_error)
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

    async fn digest(&self, upto: u64, throttle: Arc<dyn Throttle>) -> Result<LogDigest, ReadError> {
        let digest = self
            .off_runtime(move |journal| journal.digest_throttled(upto, &*throttle))
            .await?;
        let infos = self.journal().segments();
        let segments: Vec<SegmentDigest> = digest
            .segments
            .iter()
            .zip(&digest.segment_bytes)
            .map(|(segment, bytes)| {
                let at = infos.partition_point(|info| info.base_offset < segment.base_offset);
                let whole = |info: &&SegmentInfo| {
                    info.base_offset == segment.base_offset && info.end_offset == segment.end_offset
                };
                let info = infos.get(at).filter(whole);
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

    fn history(&self) -> Option<&dyn History> {
        Some(self)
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
