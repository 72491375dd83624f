//! Detects log truncation: messages that were already read are no longer in the log.
//!
//! Only committed messages are served, but even those are lost if a majority of replicas lose their disks or are restored from
//! old copies. The caller must be told, since it has seen messages that no other consumer will.
//!
//! Within one leader epoch a log only grows, so no check is needed while replies stay in the same epoch. When the epoch
//! changes, the reader asks where the previous one ended. An end below the reader's position may come from a lagging node, so
//! a linearizable read of the last offset decides: unless it still has the same epoch, the log was truncated.

use super::ConsumeError;
use crate::client::{Client, PollOptions, Position};
use crate::partition::TopicPartition;
use imprint_proto::v1;
use tonic::Code;

/// The end offset and leader epoch of the last batch read.
#[derive(Debug, Default)]
pub(super) struct LastRead {
    /// `None` before the first batch, or if the server does not report epochs.
    epoch: Option<u64>,
    next_offset: u64,
}

impl LastRead {
    /// Records a reply's last epoch and end offset.
    pub fn record(&mut self, last: Option<&v1::EpochRange>, next_offset: u64) {
        self.epoch = last.map(|range| range.epoch);
        self.next_offset = next_offset;
    }

    /// The leader epoch of the last batch read; 0 if unknown.
    pub fn epoch(&self) -> u64 {
        self.epoch.unwrap_or(0)
    }

    /// Fails with `Truncated` if messages already read have left the log. `next` is the first epoch of the new reply, or
    /// `None` if the log now ends before the reader's position.
    pub async fn check_truncation(
        &self,
        client: &Client,
        partition: &TopicPartition,
        next: Option<&v1::EpochRange>,
    ) -> Result<(), ConsumeError> {
        let Some(epoch) = self.epoch else {
            return Ok(());
        };
        if next.is_some_and(|next| next.epoch == epoch) {
            return Ok(());
        }
        let TopicPartition { topic, partition } = partition;
        let ended = match client.offset_for_epoch(topic, *partition, epoch).await {
            Ok(answer) => answer.end_offset,
            Err(error) if error.code() == Code::Unimplemented => return Ok(()),
            Err(error) => return Err(error.into()),
        };
        if ended >= self.next_offset
            || self
                .last_offset_survives(client, topic, *partition, epoch)
                .await?
        {
            return Ok(());
        }
        Err(ConsumeError::Truncated {
            partition: *partition,
            from: ended,
            read_to: self.next_offset,
            epoch,
        })
    }

    /// Whether a linearizable read finds the last offset read still in `epoch`. An offset that was trimmed since counts as
    /// present.
    async fn last_offset_survives(
        &self,
        client: &Client,
        topic: &str,
        partition: u32,
        epoch: u64,
    ) -> Result<bool, ConsumeError> {
        let last = self.next_offset.saturating_sub(1);
        let options = PollOptions {
            max_bytes: 1,
            linearizable: true,
            ..PollOptions::default()
        };
        let polled = client
            .poll_stored(topic, partition, Position::Offset(last), options)
            .await;
        match polled {
            // A compacted batch may begin in an earlier epoch.
            Ok(reply) => {
                let found = reply.epochs.iter().rfind(|one| one.start_offset <= last);
                Ok(found
                    .or(reply.epochs.first())
                    .is_some_and(|one| one.epoch == epoch))
            }
            Err(error) => match error.offsets() {
                Some((start, _)) => Ok(last < start),
                None => Err(error.into()),
            },
        }
    }
}
