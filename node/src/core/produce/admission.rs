//! The checks that every batch passes, unary or streamed, and the accounting of its outcome.
//!
//! Any node checks the size and the disk space (`find_for`). Only the leader reads the batch (`admit`).

use super::Produce;
use crate::{
    backend::{ProducerRefusal, ProposeError, Proposed, Replica},
    controller::ControllerState,
    core::routing::{
        leader::propose_failure,
        lookup::{Found, partition_in},
    },
    failure::{Failure, Reason},
    request::CallContext,
    version::{CAPACITY, IDEMPOTENT_PRODUCERS},
};
use bytes::Bytes;
use imprint_proto::{
    batch::{AdmissionError, AdmittedBatch, PRODUCER_HEADER_KEY},
    limits::BatchLimits,
    v1,
};
use std::time::Duration;
use tokio::time::Instant;

/// Messages of a batch that are searched for a misplaced producer header: enough to catch a faulty client, at a fixed cost.
const SEARCHED_MESSAGES: usize = 16;
const WARN_EVERY: Duration = Duration::from_secs(60);

impl Produce {
    /// The partition that a batch is for, if it accepts that size and its replicas have disk space.
    pub(super) async fn find_for(
        &self,
        batch: &Bytes,
        topic: &str,
        partition: u32,
        context: &CallContext,
    ) -> Result<(Found, BatchLimits), Failure> {
        let (sizes, length) = (self.node.batch_sizes, batch.len() as u64);
        sizes.ceiling.check("batch", length)?;
        let look = |state: &ControllerState| {
            let found = partition_in(state, topic, partition)?;
            let limit = sizes.of_topic(&found.topic.settings);
            limit.check("batch", length)?;
            Ok((found, self.node.batch_limits_up_to(limit.bytes)))
        };
        let (found, limits) = self.router.look_up(context, look).await?;
        self.disks.check_room_of(&found)?;
        Ok((found, limits))
    }

    /// The leader's checks: disk space, layout and checksums, producer fencing, and the batch's transaction.
    pub(super) async fn admit(
        &self,
        batch: &Bytes,
        replica: &dyn Replica,
        partition_id: u64,
        limits: &BatchLimits,
        context: &CallContext,
    ) -> Result<AdmittedBatch, Failure> {
        self.disks.check_room(replica)?;
        let batch = AdmittedBatch::admit_transactional(batch.clone(), partition_id, limits)
            .map_err(|(error, _)| admission_failure(&error))?;
        self.check_producer(&batch, replica, context).await?;
        self.verifier.verify_batch(batch, replica, context).await
    }

    /// A batch that names its producer is for a cluster in which every node knows what that means. If another one has taken the
    /// producer's name over, it may ask for batches of old, but stores nothing new: the log itself knows that only where its
    /// successor has written.
    pub(super) async fn check_producer(
        &self,
        batch: &AdmittedBatch,
        replica: &dyn Replica,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let Some(stamp) = batch.producer() else {
            self.warn_of_misplaced_header(batch);
            return Ok(());
        };
        self.control
            .need_feature(IDEMPOTENT_PRODUCERS, context)
            .await?;
        let state = self.node.controller();
        if stamp.producer_id < state.sections.restore.first_producer_id {
            let message = format!(
                "producer id {} is from before the cluster was restored: restart the producer",
                stamp.producer_id
            );
            return Err(Failure::new(Reason::ProducerFenced, message));
        }
        if state.versions.is_on(CAPACITY) {
            // After a failure the old limit holds, and the next batch tries again.
            _ = replica
                .limit_producers(self.max_producers, context.deadline)
                .await;
        }
        match state.producers.successor(stamp.producer_id, stamp.epoch) {
            Some(epoch) if !replica.has_judged(batch) => {
                let refusal = ProducerRefusal::Fenced { epoch };
                Err(self.append_failure(ProposeError::Producer(refusal)))
            }
            _ => Ok(()),
        }
    }

    /// A producer header with the wrong key kind, or on a later message, is a valid user header, but its sender most likely
    /// expects deduplication.
    fn warn_of_misplaced_header(&self, batch: &AdmittedBatch) {
        let misplaced = batch.frames().take(SEARCHED_MESSAGES).find_map(|frame| {
            let mut headers = frame.headers().flatten();
            let header = headers.find(|header| header.key == PRODUCER_HEADER_KEY.as_bytes())?;
            Some((frame.offset_delta, header.key_kind))
        });
        let Some((message_index, key_kind)) = misplaced else {
            return;
        };
        let mut warned = self.header_warned.lock();
        if warned.is_none_or(|warned| warned.elapsed() >= WARN_EVERY) {
            *warned = Some(Instant::now());
            tracing::warn!(
                partition_id = batch.partition_id(), message_index, %key_kind,
                "a batch is not deduplicated: the header {PRODUCER_HEADER_KEY} needs a key of kind string and must be on the \
                 first message; see docs/clients.md"
            );
        }
    }

    /// Counts what came of a proposal.
    pub(super) fn record_outcome(
        &self,
        result: Result<Proposed, ProposeError>,
        topic_id: u64,
        bytes: u64,
        messages: u32,
        proposed_at: Instant,
    ) -> Result<Proposed, Failure> {
        match &result {
            Ok(proposed) if proposed.duplicate => self.node.metrics().repeated(),
            Ok(_) => {
                let metrics = self.node.metrics();
                metrics.appended(bytes, messages);
                metrics.commits.observe(proposed_at.elapsed());
                metrics.traffic.of(topic_id).bytes_in.inc_by(bytes);
            }
            Err(_) => {}
        }
        result.map_err(|error| self.append_failure(error))
    }

    pub(super) fn append_failure(&self, error: ProposeError) -> Failure {
        let of_producer = matches!(error, ProposeError::Producer(_));
        let failure = propose_failure(error);
        if of_producer {
            self.node.metrics().refused_producer(failure.reason.name());
        }
        failure
    }
}

/// What the client hears of a batch that is stored.
pub(super) fn acknowledgement(proposed: &Proposed, served_by: v1::NodeRef) -> v1::SendResponse {
    v1::SendResponse {
        base_offset: proposed.base_offset,
        last_offset: proposed.last_offset,
        base_timestamp_us: proposed.timestamp_us,
        leader_epoch: proposed.epoch,
        durability: v1::Durability::MajoritySynced as i32,
        served_by: Some(served_by),
        duplicate: proposed.duplicate,
        partition: None,
    }
}

/// What a broken rule of the batch layout means for the caller.
fn admission_failure(error: &AdmissionError) -> Failure {
    let reason = match error {
        AdmissionError::TooLarge { .. } | AdmissionError::TooManyMessages { .. } => {
            Reason::BatchTooLarge
        }
        AdmissionError::FrameChecksum { .. } | AdmissionError::BatchChecksum { .. } => {
            Reason::BatchChecksum
        }
        AdmissionError::AlreadyStamped { .. } => Reason::BatchStamped,
        _ => Reason::BatchMalformed,
    };
    let problem = match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    };
    Failure::field(reason, "batch", problem).with_fact("rule", error.rule())
}
