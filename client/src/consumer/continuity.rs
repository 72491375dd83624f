//! Detects that the cluster was restored, from a backup or copied directories, to a point before the reader's position.
//!
//! A restore keeps partition ids and reuses leader epochs, so `truncation` cannot detect it. Timestamps can: they never
//! decrease within a partition, and a restore keeps them. If a message before the reader's position is newer than the last one
//! read, the log was cut there and has grown again. A restore that includes everything read is not an error.
//!
//! The check costs a call, so it runs only after the reader may have reconnected to another server process.

use crate::client::{Client, PollOptions, Position};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use imprint_proto::batch::StampedBatch;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

/// Timeout for calls whose failure does not stop reading.
const BEST_EFFORT_CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Timestamp and end offset of the last batch before the reader's position.
#[derive(Debug, Clone, Copy)]
struct LastBatch {
    timestamp_us: u64,
    next_offset: u64,
}

#[derive(Debug, Default)]
pub(super) struct ContinuityCheck {
    last_batch: Option<LastBatch>,
    /// Set after a reconnect, until the anchor has been checked against the current log.
    pub needs_check: bool,
}

impl ContinuityCheck {
    /// Makes the last batch read the anchor.
    pub fn record_last_batch(&mut self, batch: &StampedBatch) {
        self.last_batch = Some(LastBatch {
            timestamp_us: batch.base_timestamp(),
            next_offset: batch.next_offset(),
        });
    }

    /// Makes the batch at `last_offset` the anchor, if it can be read. For a reader that starts at the end of the log.
    pub async fn record_batch_at_log_end(
        &mut self,
        client: &Client,
        (partition, partition_id): (&TopicPartition, u64),
        last_offset: u64,
    ) {
        let options = PollOptions {
            max_bytes: 1,
            ..PollOptions::default()
        };
        let position = Position::Offset(last_offset);
        let polled = client.poll_stored(&partition.topic, partition.partition, position, options);
        if let Ok(Ok(reply)) = timeout(BEST_EFFORT_CALL_TIMEOUT, polled).await
            && let Ok(batch) = StampedBatch::verify(reply.batches, partition_id)
        {
            self.record_last_batch(&batch);
        }
    }

    /// The offsets before the reader's position that now hold different messages, if any. `next` is the first batch of the new
    /// reply.
    pub async fn replaced_offsets(
        &mut self,
        client: &Client,
        partition: &TopicPartition,
        next: Option<&StampedBatch>,
    ) -> Result<Option<std::ops::Range<u64>>, ClientError> {
        let is_unproven = |anchor: &LastBatch| {
            self.needs_check && next.is_none_or(|next| next.base_timestamp() > anchor.timestamp_us)
        };
        let Some(anchor) = self.last_batch.filter(is_unproven) else {
            self.needs_check = false;
            return Ok(None);
        };
        let (partitions, after) = ([partition.partition], anchor.timestamp_us.saturating_add(1));
        let lookup = client.offsets_for_time(&partition.topic, &partitions, after);
        let answer = match next {
            Some(_) => lookup.await,
            // The lookup needs a leader. The reply is empty, so the check can safely wait for the next one.
            None => match timeout(BEST_EFFORT_CALL_TIMEOUT, lookup).await {
                Ok(Ok(offsets)) => Ok(offsets),
                _ => return Ok(None),
            },
        };
        let newer = match answer {
            Ok(offsets) => offsets.into_iter().next(),
            Err(error) if error.code() == Code::Unimplemented => None,
            Err(error) => return Err(error),
        };
        let early = newer.filter(|newer| newer.offset < anchor.next_offset);
        self.needs_check = early.is_some();
        let found = early.filter(|newer| newer.found);
        Ok(found.map(|newer| newer.offset..anchor.next_offset))
    }
}
