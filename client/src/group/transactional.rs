//! Commits a group member's offsets as part of a producer's transaction.

use super::delivery_count::CommitMetadata;
use super::{GroupConsumer, Received};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use crate::producer::TransactionalProducer;
use imprint_proto::v1;
use std::collections::BTreeMap;

impl TransactionalProducer {
    /// Adds the offsets after `messages` to the transaction. `consumer` must have delivered them, and must have
    /// [`commit_every`](crate::GroupOptions::commit_every) off.
    ///
    /// # Errors
    /// `STALE_GENERATION`, `NOT_OWNER` or `UNKNOWN_MEMBER` after a rebalance, `INVALID_TRANSACTION_STATE` if `commit_every` is
    /// on, or an error of [`Transactions::commit_offsets`](crate::Transactions::commit_offsets). The offsets do not take
    /// effect, and the transaction must be [aborted](Self::abort).
    pub async fn send_offsets(
        &mut self,
        consumer: &GroupConsumer,
        messages: &[Received],
    ) -> Result<(), ClientError> {
        let requests = consumer.transactional_commits(messages);
        self.add_offsets(requests.ok_or("the consumer commits by itself: set commit_every to None"))
            .await
    }
}

impl GroupConsumer {
    /// The commit requests for `messages`, one per generation in which they were read, so that a later reassignment fences
    /// them. `None` if auto-commit is on.
    fn transactional_commits(
        &self,
        messages: &[Received],
    ) -> Option<Vec<v1::CommitOffsetsRequest>> {
        if self.options.commit_every.is_some() {
            return None;
        }
        let mut generations: BTreeMap<u64, BTreeMap<&TopicPartition, u64>> = BTreeMap::new();
        for message in messages {
            let next = generations
                .entry(message.generation)
                .or_default()
                .entry(&message.partition)
                .or_default();
            *next = message.next_offset.max(*next);
        }
        let offset = |(partition, next_offset): (&TopicPartition, u64)| {
            self.commits.assume_committed(partition);
            v1::OffsetCommit {
                topic: partition.topic.to_string(),
                partition: partition.partition,
                next_offset,
                metadata: self
                    .commits
                    .encode_metadata(partition, CommitMetadata::default()),
            }
        };
        let requests =
            generations
                .into_iter()
                .map(|(generation, offsets)| v1::CommitOffsetsRequest {
                    group: self.group.to_string(),
                    member_id: self.member_id.clone(),
                    generation,
                    offsets: offsets.into_iter().map(offset).collect(),
                });
        Some(requests.collect())
    }
}
