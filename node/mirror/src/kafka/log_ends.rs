//! Reads where the leaders' logs end.
//!
//! A consumer's ListOffsets stops at the high watermark. With the replica id of debugging tools it gives the log's end, and needs only
//! Describe on the topic too.

use super::{Cluster, KafkaSource, survey::list_log_ends};
use crate::source::{LogEnd, LogEnds};
use futures_util::future::join_all;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, timeout_at};

pub(super) async fn log_ends(source: &KafkaSource, topics: &[&str], within: Duration) -> LogEnds {
    let (began, deadline) = (Instant::now(), Instant::now() + within);
    let mut ends = LogEnds::from_iter(topics.iter().map(|name| ((*name).to_owned(), Vec::new())));
    // The metadata that is at hand may name a former leader, or lack a partition.
    for since in [None, Some(began)] {
        let Ok(Ok(cluster)) = timeout_at(deadline, source.cluster(since)).await else {
            break;
        };
        read(source, &cluster, &mut ends, deadline).await;
        if ends
            .values()
            .all(|ends| !ends.is_empty() && ends.iter().all(Option::is_some))
        {
            break;
        }
    }
    ends
}

/// Fills in the ends that are unknown.
async fn read(source: &KafkaSource, cluster: &Cluster, ends: &mut LogEnds, deadline: Instant) {
    let mut led = BTreeMap::<&str, Vec<_>>::new();
    for (name, topic) in &cluster.topics {
        let Some(ends) = ends.get_mut(name) else {
            continue;
        };
        ends.resize(topic.partitions.len(), None);
        for (one, _) in topic
            .partitions
            .iter()
            .zip(ends)
            .filter(|(_, end)| end.is_none())
        {
            if let Some(address) = cluster.brokers.get(&one.leader_id.0) {
                led.entry(address).or_default().push((
                    name.as_str(),
                    one.partition_index,
                    one.leader_epoch,
                ));
            }
        }
    }
    let ask = async |address: &str, partitions: &[(&str, i32, i32)]| {
        timeout_at(deadline, list_log_ends(&source.pool(address), partitions))
            .await
            .ok()?
            .ok()
    };
    let answers = join_all(
        led.iter()
            .map(|(address, partitions)| ask(address, partitions)),
    )
    .await;
    for ((name, index), offset) in answers.into_iter().flatten().flatten() {
        let index = usize::try_from(index).unwrap_or(usize::MAX);
        let known = cluster
            .topics
            .get(&name)
            .and_then(|topic| topic.partitions.get(index));
        if let Some((end, one)) = ends
            .get_mut(&name)
            .and_then(|ends| ends.get_mut(index))
            .zip(known)
        {
            *end = Some(LogEnd {
                offset,
                replicas: one.replica_nodes.len(),
                in_sync: one.isr_nodes.len(),
            });
        }
    }
}
