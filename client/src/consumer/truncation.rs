//! Notices when what was read is no longer in the log.
//!
//! Only committed messages are served, and what is committed stays. A log is truncated all the same when
//! a majority of its replicas lost their disks, or old copies of them were put back. A reader that went
//! on as if nothing had happened would leave its caller with messages that nobody else ever sees.
//!
//! How is it seen? Every offset was written in a leader's epoch, and within an epoch a log only grows. So
//! as long as replies continue in the epoch that the last one ended in, nothing can be gone. When another
//! epoch begins, the cluster is asked where the last one ended: at or above what was read, all is well.
//! Below it, one confirmed look at the last offset read decides, since a node that is behind may answer
//! as well: the offset holds a message of the same epoch, or the log was truncated.

use super::ConsumeError;
use crate::client::{Client, PollOptions, Position};
use crate::partition::TopicPartition;
use imprint_proto::v1;
use tonic::Code;

/// Up to where a reader has read, and in which epoch.
#[derive(Debug, Default)]
pub(super) struct LastRead {
    /// `None`: nothing yet, or from a server that doesn't say.
    epoch: Option<u64>,
    next_offset: u64,
}

impl LastRead {
    /// Takes note of a reply's last epoch and end.
    pub fn note(&mut self, last: Option<&v1::EpochRange>, next_offset: u64) {
        self.epoch = last.map(|range| range.epoch);
        self.next_offset = next_offset;
    }

    /// The epoch of what was read last; 0 if unknown.
    pub fn epoch(&self) -> u64 {
        self.epoch.unwrap_or(0)
    }

    /// Fails if what was read is gone. `next` is the epoch that the next reply begins in; `None`: there
    /// is no such reply, since the log ends below.
    pub async fn check(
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
        if ended >= self.next_offset || self.is_there(client, topic, *partition, epoch).await? {
            return Ok(());
        }
        Err(ConsumeError::Truncated {
            partition: *partition,
            from: ended,
            read_to: self.next_offset,
            epoch,
        })
    }

    /// Whether the last offset read holds a message of the epoch it was read in, as a confirmed leader
    /// has it. One that was trimmed since counts as there: nothing speaks against it.
    async fn is_there(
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
            .poll(topic, partition, Position::Offset(last), options)
            .await;
        match polled {
            Ok(reply) => Ok(reply.epochs.first().is_some_and(|one| one.epoch == epoch)),
            Err(error) => match error.offsets() {
                Some((start, _)) => Ok(last < start),
                None => Err(error.into()),
            },
        }
    }
}
