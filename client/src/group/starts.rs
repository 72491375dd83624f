//! Where a consumer group starts in partitions that have no committed offset.
//!
//! | the partition | start |
//! |---|---|
//! | was added after the group's first commit in its topic, says the coordinator | offset 0, so that `on_trimmed` applies |
//! | was added after this member joined | its beginning |
//! | holds nothing older than the group's commits in its topic | its beginning |
//! | any other | the configured position |
//!
//! The first three rows keep a group that started at the end from skipping what is written to an added partition. The third
//! compares times because a missing commit alone proves nothing: members that start together commit one after the other.
//!
//! The new owner resolves the start and commits it before it delivers anything. Its successor would otherwise count from
//! the end of a longer log.

use crate::client::{Client, PollOptions, Position};
use crate::error::ClientError;
use crate::partition::TopicPartition;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Time limit for resolving all start positions, so that a leaderless partition does not delay the others.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CONCURRENT_CALLS: usize = 16;

/// The start position of a partition without a committed offset.
#[derive(Debug, Clone, Copy)]
pub(super) enum Start {
    /// An offset confirmed by the partition's leader.
    Resolved(u64),
    /// The partition's reader resolves this position, as when the lookup has failed or timed out.
    Unresolved(Position),
}

#[derive(Debug)]
pub(super) struct StartResolver {
    client: Client,
    configured_position: Position,
    /// Each topic's partition count when the member joined. Empty if every partition starts at its beginning anyway.
    partition_counts_at_join: BTreeMap<String, u32>,
}

impl StartResolver {
    pub async fn new(
        client: &Client,
        topics: &[&str],
        configured: Position,
    ) -> Result<StartResolver, ClientError> {
        let mut counts = BTreeMap::new();
        if configured != Position::First {
            for topic in topics {
                let count = client.topic_ids(topic, 0).await?.partitions.len();
                counts.insert((*topic).to_owned(), count.try_into().unwrap_or(u32::MAX));
            }
        }
        Ok(StartResolver {
            client: client.isolated(),
            configured_position: configured,
            partition_counts_at_join: counts,
        })
    }

    /// Whether the partition was added after the member joined, and would not start at its beginning otherwise.
    pub fn was_added_after_join(&self, partition: &TopicPartition) -> bool {
        let count = self.partition_counts_at_join.get(&*partition.topic);
        count.is_some_and(|count| partition.partition >= *count)
    }

    /// The start of each partition. Empty if the configured position is `First`, which needs no early commit because the next
    /// owner would resolve it the same way.
    pub async fn resolve_all(
        &self,
        group: &str,
        partitions: Vec<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, Start>, ClientError> {
        if self.configured_position == Position::First || partitions.is_empty() {
            return Ok(BTreeMap::new());
        }
        let commits = &self.oldest_commit_times(group, &partitions).await?;
        let until = Instant::now() + RESOLVE_TIMEOUT;
        let found = stream::iter(partitions).map(|partition| async move {
            let oldest_commit = commits.get(&*partition.topic).copied();
            let start = self.start_of(&partition, oldest_commit, until).await;
            (partition, start)
        });
        Ok(found.buffer_unordered(MAX_CONCURRENT_CALLS).collect().await)
    }

    /// The server time of the oldest committed offset, in each topic of `partitions` that has one.
    async fn oldest_commit_times(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<String, u64>, ClientError> {
        let topics: BTreeSet<&str> = partitions.iter().map(|one| &*one.topic).collect();
        let mut all = Vec::new();
        for topic in topics {
            let count = self
                .partition_counts_at_join
                .get(topic)
                .copied()
                .unwrap_or(0);
            all.extend((0..count).map(|index| TopicPartition::new(topic, index)));
        }
        let mut oldest = BTreeMap::new();
        for commit in self.client.groups().committed(group, &all).await? {
            let time = oldest.entry(commit.topic).or_insert(u64::MAX);
            *time = commit.committed_at_us.min(*time);
        }
        Ok(oldest)
    }

    async fn start_of(
        &self,
        partition: &TopicPartition,
        oldest_commit_us: Option<u64>,
        until: Instant,
    ) -> Start {
        let mut position = self.configured_position;
        if self.was_added_after_join(partition) {
            position = Position::First;
        } else if let Some(since) = oldest_commit_us.map(Position::Timestamp) {
            match self.resolve(partition, since, until).await {
                Some((offset, log_start)) if offset <= log_start => return Start::Resolved(offset),
                Some(_) => {}
                // Starting at the commit's time reads all of a new partition, and replays no history of an old one.
                None => return Start::Unresolved(since),
            }
        }
        match self.resolve(partition, position, until).await {
            Some((offset, _)) => Start::Resolved(offset),
            None => Start::Unresolved(position),
        }
    }

    /// The position's offset and the log's start offset, if the leader confirms them in time.
    async fn resolve(
        &self,
        partition: &TopicPartition,
        position: Position,
        until: Instant,
    ) -> Option<(u64, u64)> {
        let options = PollOptions {
            max_bytes: 1,
            linearizable: true,
            ..PollOptions::default()
        };
        let TopicPartition { topic, partition } = partition;
        let asked = self.client.poll(topic, *partition, position, options);
        let reply = timeout_at(until, asked).await.ok()?.ok()?;
        Some((reply.position_offset, reply.start_offset))
    }
}
