//! Offsets in transactions: validates them, and makes fetches wait for them.

use super::{Coordinator, check, leader::GroupCoordinator, members::facts};
use crate::routing::lookup::Found;
use imprint_node_base::{
    failure::{Failure, Subreason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::consumer_groups::{CommitOffsets, NewOffset, TopicOffsets};
use imprint_proto::v1;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::Instant;

/// How long a fetch waits for transactions before the client is told to retry.
const STABLE_WAIT: Duration = Duration::from_secs(1);
const LOOK_EVERY: Duration = Duration::from_millis(10);

impl Coordinator {
    /// The partition of `@groups` that takes part in transactions with this group's offsets.
    pub async fn offsets_partition(
        &self,
        group: &str,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        check::any_group(group)?;
        Box::pin(self.group_place_or_make(group, context)).await
    }

    /// A native commit as one command, if all its offsets are valid.
    pub(crate) async fn whole_commit(
        &self,
        request: v1::CommitOffsetsRequest,
        context: &CallContext,
    ) -> Result<CommitOffsets, Failure> {
        check::commit(&request)?;
        let names: Vec<_> = request
            .offsets
            .iter()
            .map(|offset| (offset.topic.as_str(), offset.partition))
            .collect();
        let found = Box::pin(self.find_all(names.into_iter(), context)).await?;
        let mut topics = BTreeMap::new();
        for (found, offset) in found.into_iter().zip(request.offsets) {
            let found = found?;
            Box::pin(self.check_committable(&found, offset.next_offset, context)).await?;
            let topic = topics
                .entry(found.topic.topic_id)
                .or_insert_with(|| TopicOffsets {
                    topic: facts(&found.topic),
                    offsets: Vec::new(),
                });
            topic.offsets.push(NewOffset {
                partition: offset.partition,
                next_offset: offset.next_offset,
                metadata: offset.metadata,
            });
        }
        Ok(CommitOffsets {
            group: request.group,
            member_id: request.member_id,
            generation: request.generation,
            seek: false,
            topics: topics.into_values().collect(),
        })
    }
}

impl GroupCoordinator {
    /// Waits for the transactions that have offsets pending in the requested partitions, so that a new owner does not repeat
    /// their work. Later transactions don't matter: the previous owner is fenced by now.
    pub async fn wait_stable(
        &self,
        request: &v1::FetchOffsetsRequest,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let asked = btree::set(
            request
                .partitions
                .iter()
                .map(|one| (one.topic.as_str(), one.partition)),
        );
        let transactions: BTreeSet<(u64, u64)> = self.shard.read(|state| {
            let mut pending = state.pending.of_group(&request.group);
            pending.retain(|(_, topic, partition)| {
                asked.is_empty() || asked.contains(&(*topic, *partition))
            });
            pending
                .into_iter()
                .map(|(transaction, ..)| transaction)
                .collect()
        });
        let until = Instant::now() + STABLE_WAIT.min(context.left() / 2);
        while self.shard.read(|state| {
            transactions
                .iter()
                .any(|one| state.pending.commits.contains_key(one))
        }) {
            if Instant::now() >= until {
                let message = format!(
                    "consumer group {:?} has offsets in an open transaction: see `imprint transaction list`",
                    request.group
                );
                return Err(Subreason::UnstableOffsets.failure(message));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}
