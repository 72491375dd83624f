//! Where a group starts in partitions of which it has committed nothing.
//!
//! The member that takes them over finds that at once and tells the group before it hands anything out. Whoever
//! follows it there would count from the end of a longer log, and miss what came in between: a partition may wait
//! long for its first turn.

use crate::client::{Client, PollOptions, Position};
use crate::partition::TopicPartition;
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Longest time for all of them. One without a leader must not keep the member from the others: its reader finds the
/// start when there is one again, and nothing is written there before.
const FOUND_WITHIN: Duration = Duration::from_secs(2);
/// Partitions asked for at once.
const ASK_AT_ONCE: usize = 16;

/// The first offset to read of each partition, as its leader knows it. Those that did not answer are left out, as are all if
/// `start` is the first retained message, which is the same for whoever follows.
pub(super) async fn find(
    client: &Client,
    partitions: Vec<TopicPartition>,
    start: Position,
) -> BTreeMap<TopicPartition, u64> {
    if start == Position::First {
        return BTreeMap::new();
    }
    let options = PollOptions {
        max_bytes: 1,
        linearizable: true,
        ..PollOptions::default()
    };
    let client = &client.isolated();
    let until = Instant::now() + FOUND_WITHIN;
    let found = stream::iter(partitions).map(|partition| async move {
        let asked = client.poll(&partition.topic, partition.partition, start, options);
        let reply = timeout_at(until, asked).await.ok()?.ok()?;
        Some((partition, reply.position_offset))
    });
    let found = found.buffer_unordered(ASK_AT_ONCE);
    found.filter_map(std::future::ready).collect().await
}
