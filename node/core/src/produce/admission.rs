//! Admission of a native batch, unary or streamed.
//!
//! Any node checks the size and the disk space (`find_for`). Only the leader reads the batch (`admit`). Unlike Kafka records,
//! native messages need no key in a compacted topic, and are packed only if the topic names a codec.

use super::Produce;
use crate::{
    batch_size::SizeLimit,
    routing::lookup::{Found, partition_by_id},
};
use bytes::Bytes;
use imprint_client::group::is_dead_letter_header;
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::{AppendPermit, Wanted},
    request::CallContext,
};
use imprint_node_state::controller::{
    ControllerState, is_internal,
    settings::{Compression, TopicSettings},
};
use imprint_proto::{
    batch::{AdmissionError, AdmittedBatch},
    limits::BatchLimits,
};

impl Produce {
    /// The partition that a batch is for, if it accepts that size and its replicas have disk space.
    pub(super) async fn find_for(
        &self,
        batch: &Bytes,
        topic: (&str, u64),
        partition: u32,
        context: &CallContext,
    ) -> Result<(Found, BatchLimits), Failure> {
        let sizes = self.node.batch_sizes();
        self.check_size(batch, sizes.ceiling)?;
        let look = |state: &ControllerState| {
            let found = partition_by_id(state, topic, partition)?;
            let limit = sizes.of_topic(&TopicSettings::of(&found.topic.settings));
            let limit = self.check_size(batch, limit)?;
            Ok((found, self.node.batch_limits_up_to(limit.bytes)))
        };
        let (found, limits) = self.router.look_up(context, look).await?;
        self.disks.check_room_of(&found)?;
        Ok((found, limits))
    }

    /// Returns the limit that holds for this batch. It reads only a batch that is slightly too large, and may be a dead letter.
    fn check_size(&self, batch: &Bytes, limit: SizeLimit) -> Result<SizeLimit, Failure> {
        let Err(refusal) = limit.check("batch", batch.len() as u64) else {
            return Ok(limit);
        };
        let wider = limit.for_dead_letter();
        let read =
            AdmittedBatch::admit(batch.clone(), 0, &self.node.batch_limits_up_to(wider.bytes));
        let is_dead_letter = read.is_ok_and(|read| {
            let mut headers = read.frames().flat_map(|frame| frame.headers().flatten());
            read.message_count() == 1 && headers.any(|header| is_dead_letter_header(header.key))
        });
        is_dead_letter.then_some(wider).ok_or(refusal)
    }

    /// Checks the batch's layout and checksums, and compresses it if its topic says so.
    pub(super) async fn admit(
        &self,
        batch: &Bytes,
        found: &Found,
        limits: &BatchLimits,
        context: &CallContext,
    ) -> Result<AdmittedBatch, Failure> {
        let batch = AdmittedBatch::admit_transactional(batch.clone(), found.group().0, limits)
            .map_err(|(error, _)| admission_failure(&error))?;
        let settings = TopicSettings::of(&found.topic.settings);
        let Some(codec) = self
            .compression(found, &settings)
            .and_then(Compression::codec)
        else {
            return Ok(batch);
        };
        let bytes = batch.batch_length();
        // For a copy of the frames, and the output.
        let memory = 2 * bytes;
        Box::pin(self.run_codec(memory, bytes, context, move || batch.compress(codec))).await
    }

    /// Compresses or decompresses up to `work_bytes`, once the codecs' budget has `memory` free.
    pub(super) async fn run_codec<T: Send + 'static>(
        &self,
        memory: u64,
        work_bytes: u64,
        context: &CallContext,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let free = self.inflate_budget.take_when_free(memory);
        let Ok(permit) = tokio::time::timeout_at(context.deadline, free).await else {
            let message = "the memory for compressing and decompressing batches is in use (limits.max_inflated_bytes)";
            return Err(Failure::new(Reason::OverloadedBytes, message));
        };
        // The permit goes with the work, which continues if the client leaves.
        let (result, _permit) = self
            .node
            .compute(work_bytes, move || (work(), permit))
            .await?;
        Ok(result)
    }

    /// The topic's setting, or `None` if nothing may be packed there.
    pub(super) fn compression(
        &self,
        found: &Found,
        settings: &TopicSettings,
    ) -> Option<Compression> {
        (!is_internal(&found.topic.name)).then_some(settings.compression)
    }

    /// Waits until the byte budgets allow a batch.
    pub(super) async fn reserve(
        &self,
        found: &Found,
        bytes: u64,
        context: &CallContext,
    ) -> Result<AppendPermit, Failure> {
        let wanted = wanted(found, bytes, context);
        self.budgets.take_when_free(wanted, context.deadline).await
    }
}

/// A batch's claim on the byte budgets.
pub(super) fn wanted<'a>(found: &Found, bytes: u64, context: &'a CallContext) -> Wanted<'a> {
    Wanted {
        partition_id: found.group().0,
        bytes,
        connection: context.connection.as_ref(),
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
