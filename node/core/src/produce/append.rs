//! The leader's append: from an admitted batch to its outcome. `unary`, `stream` and `pipeline` all end here.
//!
//! ```text
//! AdmittedBatch ─▶ hold ─▶ mirror ─▶ tenant ─▶ disk space ─▶ producer fencing ─▶ transaction ─▶ propose ─▶ Pending ─▶ outcome, metrics
//! ```
//!
//! The callers differ in where they wait for the [`Pending`] batch. Each keeps the batch's byte permit until then, even if its
//! client has left, since the batch is still in the log's queue.

use super::Produce;
use crate::{
    Confirmation,
    control::Control,
    routing::{leader::propose_failure, lookup::Found, query::questions},
};
use imprint_node_base::{
    failure::{Failure, Reason},
    metrics::Metrics,
    request::CallContext,
};
use imprint_node_state::{
    backend::{Outcome, ProducerRefusal, ProposalPipeline, ProposeError, Proposed, Replica},
    controller::{ControllerState, TopicRecord, mirrors::MirrorsRecord},
};
use imprint_proto::{
    batch::{AdmittedBatch, PRODUCER_HEADER_KEY},
    v1,
};
use imprint_raft::planted::Bug;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// Messages of a batch that are searched for a misplaced producer header: enough to catch a faulty client, at a fixed cost.
const SEARCHED_MESSAGES: usize = 16;
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Where a batch is appended.
pub(super) struct Target<'a> {
    pub found: &'a Found,
    pub replica: Arc<dyn Replica>,
    /// Orders the batch after others in flight. Without a lane, it is proposed when its outcome is awaited.
    pub lane: Option<&'a mut (dyn ProposalPipeline + 'static)>,
    pub expected_offset: Option<u64>,
    pub confirmation: Option<&'a Confirmation>,
    /// An erasure's tombstone passes a hold, and a full tenant's limit.
    pub is_erasure: bool,
}

/// Why nothing was appended.
pub(super) struct NotAppended {
    pub failure: Failure,
    /// The batch passed the checks, and its lane refused it.
    pub by_lane: bool,
}

impl From<Failure> for NotAppended {
    fn from(failure: Failure) -> Self {
        Self {
            failure,
            by_lane: false,
        }
    }
}

/// A batch in flight.
pub(super) struct Pending {
    outcome: Outcome,
    control: Arc<Control>,
    topic: Arc<TopicRecord>,
    bytes: u64,
    messages: u32,
    proposed_at: Instant,
}

impl Produce {
    /// Checks a batch against the partition's state and proposes it.
    #[expect(clippy::result_large_err, reason = "little more than a `Failure`")]
    pub(super) async fn append(
        &self,
        batch: AdmittedBatch,
        target: Target<'_>,
        context: &CallContext,
    ) -> Result<Pending, NotAppended> {
        let (replica, metrics) = (target.replica, self.node.metrics());
        let (topic, group) = (&target.found.topic.name, target.found.group());
        if !self.router.knows_topics.load(Ordering::Acquire) {
            Box::pin(self.control.recall_marks(context)).await?;
        }
        let is_held = self.held.borrow().contains(&group);
        if is_held && !target.is_erasure {
            Box::pin(self.await_release(group)).await;
        }
        let (mirrors, is_tenant_full) = {
            let state = self.node.controller.borrow();
            let is_full = self.node.check_tenant_space(&state, topic).is_err();
            (Arc::clone(&state.sections.mirrors), is_full)
        };
        let batch = self
            .check_mirror(batch, &mirrors, target.found, context)
            .await?;
        if is_tenant_full && !target.is_erasure {
            Box::pin(self.check_full_tenant(&batch, topic, replica.as_ref(), context)).await?;
        }
        self.disks.check_room(replica.as_ref())?;
        self.check_producer(&batch, replica.as_ref(), context)
            .await?;
        let batch = self
            .verifier
            .verify_batch(batch, replica.as_ref(), target.confirmation, context)
            .await?;
        let (bytes, messages) = (batch.batch_length(), batch.span());
        let (expected, deadline) = (target.expected_offset, context.deadline);
        // A refusal by the log leaves an entry that every replica keeps in memory. A producer's retry must get its first offsets.
        if let Some(expected) = expected.filter(|_| batch.producer().is_none()) {
            let offsets = replica.offsets();
            if expected < offsets.commit {
                let next = offsets.end;
                let mismatch = ProposeError::OffsetMismatch { expected, next };
                return Err(append_failure(metrics, mismatch).into());
            }
        }
        let proposed_at = Instant::now();
        let outcome: Outcome = match target.lane {
            Some(lane) => {
                let submitted = lane.submit(batch, expected, deadline).await;
                submitted.map_err(|error| NotAppended {
                    failure: append_failure(metrics, error),
                    by_lane: true,
                })?
            }
            None => Box::pin(async move { replica.propose(batch, expected, deadline).await }),
        };
        Ok(Pending {
            outcome,
            control: Arc::clone(&self.control),
            topic: Arc::clone(&target.found.topic),
            bytes,
            messages,
            proposed_at,
        })
    }

    /// A mirror takes no batch. After its promotion, a producer that has not restarted may have the id of a local one.
    async fn check_mirror(
        &self,
        batch: AdmittedBatch,
        mirrors: &MirrorsRecord,
        found: &Found,
        context: &CallContext,
    ) -> Result<AdmittedBatch, Failure> {
        let Some(mirror) = mirrors.of(&found.topic) else {
            return Ok(batch);
        };
        // Clients do not retry the refusal, so it must not come from outdated metadata.
        let is_writable =
            |state: &ControllerState| state.sections.mirrors.check_writable(&found.topic);
        Box::pin(self.router.look_up(&questions(context), is_writable)).await?;
        let may_be_foreign = batch
            .producer()
            .is_some_and(|stamp| stamp.producer_id < mirror.first_producer_id);
        Ok(
            match may_be_foreign && !Bug::MirrorMatchesBySequence.is_planted() {
                true => batch.matching_contents(),
                false => batch,
            },
        )
    }

    /// A batch with a producer id needs the feature. A producer whose name was taken over may retry stored batches, but stores
    /// nothing new: the log itself fences it only in partitions where its successor has written.
    async fn check_producer(
        &self,
        batch: &AdmittedBatch,
        replica: &dyn Replica,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let Some(stamp) = batch.producer() else {
            self.warn_of_misplaced_header(batch);
            return Ok(());
        };
        let state = self.node.controller();
        if stamp.producer_id < state.sections.restore.first_producer_id {
            let message = format!(
                "producer id {} is from before the cluster was restored: restart the producer",
                stamp.producer_id
            );
            return Err(Failure::new(Reason::ProducerFenced, message));
        }
        // After a failure the old limit holds, and the next batch tries again.
        _ = replica
            .limit_producers(self.node.batch_settings().max_producers, context.deadline)
            .await;
        match state.producers.successor(stamp.producer_id, stamp.epoch) {
            Some(epoch) if !replica.has_judged(batch) => {
                let refusal = ProducerRefusal::Fenced { epoch };
                Err(append_failure(
                    self.node.metrics(),
                    ProposeError::Producer(refusal),
                ))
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
}

impl Pending {
    /// Waits until the batch is committed or has failed, and counts it.
    pub async fn outcome(self) -> Result<Proposed, Failure> {
        let metrics = self.control.node.metrics();
        let outcome = self.outcome.await;
        let proposed = outcome.map_err(|error| append_failure(metrics, error))?;
        if proposed.duplicate {
            metrics.repeated();
        } else {
            metrics.appended(self.bytes, self.messages);
            metrics.commits.observe(self.proposed_at.elapsed());
            let traffic = metrics.traffic.of(self.topic.topic_id);
            traffic.bytes_in.inc_by(self.bytes);
        }
        self.control.keep_topic(&self.topic).await?;
        Ok(proposed)
    }

    /// Waits for a batch that follows a failed one in its lane. It is not stored, and not counted.
    pub async fn discard(self) {
        let _ = self.outcome.await;
    }
}

pub(super) fn append_failure(metrics: &Metrics, error: ProposeError) -> Failure {
    let of_producer = matches!(error, ProposeError::Producer(_));
    let failure = propose_failure(error);
    if of_producer {
        metrics.refused_producer(failure.reason.name());
    }
    failure
}

/// The response for a stored batch.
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
