//! Joins workers, and spares a busy one the call to its group's coordinator in each Receive.
//!
//! # What if the worker has left through another node?
//!
//! Leave returns only after [`TRUSTED`], so a later Receive joins again. One with acknowledgements relies on an older join. But
//! Leave releases the worker's messages, so the acknowledgements then fail, and that Receive joins afterwards.

use crate::{Found, configs::ShareConfigs, coordinator::ShareWorker, queues::Queues};
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_proto::v1;
use parking_lot::Mutex;
use prost::Message;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

/// For this long after a join began, the worker counts as a member without proof.
pub(super) const TRUSTED: Duration = Duration::from_millis(100);
/// A join is relied on for at most this part of the heartbeat interval.
const PER_HEARTBEAT: u32 = 4;
/// They take under 1 MiB.
const MAX_JOINS: usize = 10_000;

/// When the last successful join through this node began, by the hash of all that the worker says of itself.
#[derive(Default)]
pub(in crate::queues) struct Joins(Mutex<BTreeMap<u128, Instant>>);

fn key_of(worker: &v1::QueueWorker) -> u128 {
    xxh3_128(&worker.encode_to_vec())
}

impl Joins {
    /// `None` unless the worker's session is sure to last until its next heartbeat.
    pub(super) fn age(&self, worker: &v1::QueueWorker, configs: &ShareConfigs) -> Option<Duration> {
        let key = key_of(worker);
        let age = self.0.lock().get(&key)?.elapsed();
        (age < configs.heartbeat_interval / PER_HEARTBEAT).then_some(age)
    }

    fn insert(&self, worker: &v1::QueueWorker, began: Instant) {
        let (key, mut joins) = (key_of(worker), self.0.lock());
        if joins.len() >= MAX_JOINS {
            joins.clear();
        }
        joins.insert(key, began);
    }
}

impl Queues {
    /// The partitions of the worker's topics, if the queue may read them.
    pub(super) async fn partitions_for(
        &self,
        worker: &v1::QueueWorker,
        configs: &ShareConfigs,
        context: &CallContext,
    ) -> Result<Vec<Found>, Failure> {
        (worker.topics.iter()).try_for_each(|topic| configs.check_topic(topic))?;
        let dead_letters = configs.dead_letter_topic.as_ref();
        if let Some(topic) = dead_letters.filter(|topic| worker.topics.contains(topic)) {
            let problem =
                format!("{topic:?} is the queue's dead-letter topic, so dead letters would loop");
            return Err(Failure::invalid("worker.topics", problem));
        }
        let mut partitions = Vec::new();
        for topic in &worker.topics {
            let all = self.router.chosen_partitions(topic, &[], context).await?;
            all.first()
                .map_or(Ok(()), |found| configs.check_work(&found.topic))?;
            partitions.extend(all);
        }
        Ok(partitions)
    }

    /// Returns the heartbeat interval.
    pub(super) async fn join_as(
        &self,
        worker: &v1::QueueWorker,
        context: &CallContext,
    ) -> Result<Duration, Failure> {
        let member = ShareWorker {
            group: worker.group.clone(),
            member_id: worker.member_id.clone(),
            client: worker.client.clone(),
            topics: worker.topics.iter().cloned().collect(),
        };
        let began = Instant::now();
        let interval = Box::pin(self.groups.join_share_group(member, context)).await?;
        self.joins.insert(worker, began);
        Ok(interval)
    }
}
