//! Notices that a reader has outlived its log: the cluster was restored from a backup or from copied directories.
//!
//! A restore keeps partition ids and reuses leader epochs, so `truncation` cannot see it. Timestamps can: they never decrease
//! within a partition, and a restore keeps them. If a message before the reader's position is newer than the last one that it
//! read, the log was cut there and has grown again. A restore that includes everything read is no error.
//!
//! The lookup costs a call, so it is made only after the reader may have reached another process.

use crate::client::{Client, PollOptions, Position};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use imprint_proto::batch::StampedBatch;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;

/// The longest wait for a call that reading can do without.
const OPTIONAL_CALL: Duration = Duration::from_secs(1);

/// The batch before the reader's position.
#[derive(Debug, Clone, Copy)]
struct Anchor {
    timestamp_us: u64,
    next_offset: u64,
}

#[derive(Debug, Default)]
pub(super) struct Continuity {
    anchor: Option<Anchor>,
    /// Whether the anchor has yet to be compared with the log that is served now.
    pub in_doubt: bool,
}

impl Continuity {
    /// Takes note of the last batch read.
    pub fn note(&mut self, batch: &StampedBatch) {
        self.anchor = Some(Anchor {
            timestamp_us: batch.base_timestamp(),
            next_offset: batch.next_offset(),
        });
    }

    /// For a reader that starts at the end of the log: takes note of the batch at `last_offset`, if it can be read.
    pub async fn note_end(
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
        let polled = client.poll(&partition.topic, partition.partition, position, options);
        if let Ok(Ok(reply)) = timeout(OPTIONAL_CALL, polled).await
            && let Ok(batch) = StampedBatch::verify(reply.batches, partition_id)
        {
            self.note(&batch);
        }
    }

    /// The offsets before the reader's position that hold other messages now, if any. `next` is the batch that was just served.
    pub async fn replaced(
        &mut self,
        client: &Client,
        partition: &TopicPartition,
        next: Option<&StampedBatch>,
    ) -> Result<Option<std::ops::Range<u64>>, ClientError> {
        let is_unproven = |anchor: &Anchor| {
            self.in_doubt && next.is_none_or(|next| next.base_timestamp() > anchor.timestamp_us)
        };
        let Some(anchor) = self.anchor.filter(is_unproven) else {
            self.in_doubt = false;
            return Ok(None);
        };
        let (partitions, after) = ([partition.partition], anchor.timestamp_us.saturating_add(1));
        let lookup = client.offsets_for_time(&partition.topic, &partitions, after);
        let answer = match next {
            Some(_) => lookup.await,
            // At the end of the log the lookup needs a leader, and nothing is skipped by asking again with the next reply.
            None => match timeout(OPTIONAL_CALL, lookup).await {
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
        self.in_doubt = early.is_some();
        let found = early.filter(|newer| newer.found);
        Ok(found.map(|newer| newer.offset..anchor.next_offset))
    }
}
