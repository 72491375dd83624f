//! Which accumulator a message goes to, also when the topic gains partitions, or is deleted and re-created under the producer.
//!
//! An accumulator belongs to one topic id. When the id changes, all accumulators are retired: each waits for the replies on its stream,
//! moves its remaining messages to the accumulators of the new topic and ends. New messages wait until all have ended. The
//! messages of one key are in one accumulator at any time, so they keep their order and land in one partition.

use super::accumulator::Accumulator;
use super::rebatch::{self, UnsentBatch};
use super::{ProduceError, Shared, batch_limit_of, sender};
use crate::error::ClientError;
use crate::partitioner::Partitioner;
use imprint_proto::v1;
use parking_lot::{Mutex, RwLock};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::{Notify, OnceCell};
use tokio::time::{Instant, sleep, timeout};

/// Messages for a partition that does not exist cause a lookup at most this often.
const MIN_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// How often a producer checks for added partitions.
const METADATA_REFRESH_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(super) enum PartitionChoice<'a> {
    Partition(u32),
    Key(&'a [u8]),
    /// No key or partition: use this counter modulo the partition count.
    RoundRobin(u32),
}

#[derive(Debug)]
struct RoutingTable {
    topic_id: u64,
    /// The caller's choice.
    partitioner: Partitioner,
    /// The topic's own, once it is settled.
    settled: Option<Partitioner>,
    /// Whether a message was to be placed by its key. From then on, lookups have the topic's partitioner settled.
    has_keys: bool,
    /// One per partition, created on its first message.
    accumulators: Vec<OnceLock<Arc<Accumulator>>>,
    /// Accumulators of deleted topics of the same name whose sender tasks still run, oldest first.
    retired_accumulators: Vec<Arc<Accumulator>>,
    /// Whether the producer was dropped.
    closed: bool,
}

impl RoutingTable {
    fn partitioner(&self) -> Partitioner {
        match self.partitioner {
            Partitioner::OfTopic => self.settled.unwrap_or(Partitioner::OfTopic),
            chosen => chosen,
        }
    }

    fn partition_count(&self) -> u32 {
        u32::try_from(self.accumulators.len()).unwrap_or(u32::MAX)
    }

    fn created_accumulators(&self) -> impl Iterator<Item = &Arc<Accumulator>> {
        self.accumulators.iter().filter_map(OnceLock::get)
    }

    /// Closes the accumulators of a dropped producer, but only when no retired accumulator can still move messages into them.
    fn close_if_producer_dropped(&self) {
        if self.closed && self.retired_accumulators.is_empty() {
            self.created_accumulators()
                .for_each(|accumulator| accumulator.close());
        }
    }
}

#[derive(Debug)]
pub(super) struct Router {
    shared: Arc<Shared>,
    table: RwLock<RoutingTable>,
    /// Set by [`Router::prepare_for_keys`]. Concurrent first messages share one call.
    ready_for_keys: OnceCell<()>,
    retired_sender_ended: Notify,
    last_lookup_at: Mutex<Option<Instant>>,
}

impl Router {
    pub fn new(shared: Arc<Shared>, topic: &v1::Topic) -> Arc<Router> {
        let router = Arc::new(Router {
            shared,
            table: RwLock::new(RoutingTable {
                topic_id: topic.topic_id,
                accumulators: vec![OnceLock::new(); topic.partitions.len()],
                retired_accumulators: Vec::new(),
                closed: false,
                partitioner: Partitioner::OfTopic,
                settled: Partitioner::of(topic),
                has_keys: false,
            }),
            ready_for_keys: OnceCell::new(),
            retired_sender_ended: Notify::new(),
            last_lookup_at: Mutex::default(),
        });
        tokio::spawn(Router::refresh_periodically(Arc::downgrade(&router)));
        router
    }

    async fn refresh_periodically(router: Weak<Router>) {
        loop {
            sleep(METADATA_REFRESH_INTERVAL).await;
            let Some(router) = router
                .upgrade()
                .filter(|router| !router.table.read().closed)
            else {
                return;
            };
            // If the lookup fails, keep the known partition count.
            let _ = router.refresh(None).await;
        }
    }

    pub fn set_partitioner(&self, partitioner: Partitioner) {
        self.table.write().partitioner = partitioner;
    }

    pub fn partitioner(&self) -> Partitioner {
        self.table.read().partitioner()
    }

    /// Has the topic's partitioner settled, if it is needed. That is done as late as possible, since it goes by the keys that
    /// others have written until then.
    pub async fn prepare_for_keys(&self) -> Result<(), ClientError> {
        if !self.ready_for_keys.initialized() {
            // Boxed to keep the future of every send small.
            Box::pin(self.ready_for_keys.get_or_try_init(|| self.settle())).await?;
        }
        Ok(())
    }

    /// Outlasts an outage of the partitions for as long as a message would.
    async fn settle(&self) -> Result<(), ClientError> {
        self.table.write().has_keys = true;
        let is_needed = || self.partitioner() == Partitioner::OfTopic && self.partition_count() > 1;
        let begun = Instant::now();
        while is_needed() {
            let outcome = self.refresh(None).await;
            let retries = match &outcome {
                // A lagging node may know an earlier topic, or a single partition, and settle nothing.
                Ok(()) => is_needed(),
                Err(error) => error.is_transient(),
            };
            if !retries || begun.elapsed() >= self.shared.options.delivery_timeout {
                return outcome;
            }
            sleep(MIN_LOOKUP_INTERVAL).await;
        }
        Ok(())
    }

    pub fn partition_count(&self) -> u32 {
        self.table.read().partition_count()
    }

    /// Fails if the partition does not exist. Refreshes the partition count first, at most once per `MIN_LOOKUP_INTERVAL`.
    pub async fn check_exists(&self, partition: u32) -> Result<(), ProduceError> {
        if partition < self.partition_count() {
            return Ok(());
        }
        let last = *self.last_lookup_at.lock();
        if last.is_none_or(|last| last.elapsed() >= MIN_LOOKUP_INTERVAL) {
            let patience = self.shared.client.options().attempt_timeout;
            // If the lookup fails, keep the known partition count. Boxed to keep the future of every send small.
            let _ = Box::pin(timeout(patience, self.refresh(None))).await;
            *self.last_lookup_at.lock() = Some(Instant::now());
        }
        self.choose_partition(&self.table.read(), PartitionChoice::Partition(partition))
            .map(drop)
    }

    /// Waits until no retired accumulators remain, then calls `push` with the target's accumulator. The accumulator cannot be retired during the
    /// call.
    pub async fn with_accumulator<T>(
        self: &Arc<Self>,
        target: PartitionChoice<'_>,
        push: impl FnOnce(&Accumulator) -> Result<T, ProduceError>,
    ) -> Result<T, ProduceError> {
        loop {
            let ended = {
                let table = self.table.read();
                if table.retired_accumulators.is_empty() {
                    return push(
                        self.accumulator_for(&table, self.choose_partition(&table, target)?),
                    );
                }
                self.retired_sender_ended.notified()
            };
            ended.await;
        }
    }

    /// Looks the topic up, adds accumulators for new partitions, and retires the accumulators if it was re-created.
    ///
    /// Topic ids only increase, so a lower id comes from a lagging node, unless the whole cluster was replaced. A lower id is
    /// accepted only if it equals `seen`, the id that a stream reported.
    pub async fn refresh(&self, seen: Option<u64>) -> Result<(), ClientError> {
        let shared = &self.shared;
        let topic = self.look_up().await?;
        let mut table = self.table.write();
        let (id, partitions) = (topic.topic_id, topic.partitions.len());
        if id == table.topic_id {
            table.settled = Partitioner::of(&topic).or(table.settled);
        }
        if id == table.topic_id && partitions > table.accumulators.len() {
            table.accumulators.resize_with(partitions, OnceLock::new);
        }
        if id == table.topic_id || (id < table.topic_id && Some(id) != seen) {
            return Ok(());
        }
        tracing::warn!(
            topic = &*shared.topic,
            partitions,
            "the topic was deleted and re-created"
        );
        let batch_bytes = shared.options.batch_bytes.min(batch_limit_of(&topic));
        shared.batch_bytes.store(batch_bytes, Ordering::Relaxed);
        (table.topic_id, table.settled) = (id, Partitioner::of(&topic));
        let old = std::mem::replace(&mut table.accumulators, vec![OnceLock::new(); partitions]);
        for accumulator in old.into_iter().filter_map(OnceLock::into_inner) {
            accumulator.retire();
            table.retired_accumulators.push(accumulator);
        }
        Ok(())
    }

    async fn look_up(&self) -> Result<v1::Topic, ClientError> {
        let (admin, name) = (self.shared.client.admin(), &*self.shared.topic);
        let follows_topic = || {
            let table = self.table.read();
            table.has_keys && table.partitioner == Partitioner::OfTopic
        };
        if !follows_topic() {
            let topic = admin.get_topic(name).await?;
            // The first key may have come meanwhile.
            if !follows_topic() {
                return Ok(topic);
            }
        }
        admin.get_settled_topic(name).await
    }

    /// Moves a retired accumulator's messages to the current accumulators.
    pub fn reroute(self: &Arc<Self>, from: &Accumulator, unsent: Vec<UnsentBatch>) {
        let table = self.table.read();
        for batch in unsent {
            let route = |target: PartitionChoice<'_>| {
                Ok(&**self.accumulator_for(&table, self.choose_partition(&table, target)?))
            };
            rebatch::split_and_route(from, batch, route, Accumulator::requeue);
        }
    }

    /// Called by each accumulator's task as it ends.
    pub fn on_sender_ended(&self, accumulator: &Arc<Accumulator>) {
        let mut table = self.table.write();
        if accumulator.is_retired() {
            table
                .retired_accumulators
                .retain(|other| !Arc::ptr_eq(other, accumulator));
            table.close_if_producer_dropped();
            self.retired_sender_ended.notify_waiters();
        } else if table.closed {
            // Remove the accumulator: if it were retired later, no task would be left to take it off the retired list.
            table.accumulators[accumulator.partition as usize].take();
        }
    }

    /// Calls `visit` with every accumulator, under a lock that keeps messages from moving between accumulators.
    pub fn for_each_accumulator(&self, visit: impl FnMut(&Arc<Accumulator>)) {
        #[allow(clippy::readonly_write_lock, reason = "excludes `reroute`")]
        let table = self.table.write();
        table
            .retired_accumulators
            .iter()
            .chain(table.created_accumulators())
            .for_each(visit);
    }

    /// Marks the producer as dropped. Accepted messages are still sent.
    pub fn close(&self) {
        let mut table = self.table.write();
        table.closed = true;
        table.close_if_producer_dropped();
    }

    fn choose_partition(
        &self,
        table: &RoutingTable,
        target: PartitionChoice<'_>,
    ) -> Result<u32, ProduceError> {
        let count = table.partition_count();
        let partition = match target {
            PartitionChoice::Partition(partition) => partition,
            PartitionChoice::Key(key) => table.partitioner().partition(key, count),
            PartitionChoice::RoundRobin(turn) => turn % count.max(1),
        };
        if partition < count {
            return Ok(partition);
        }
        let topic = self.shared.topic.to_string();
        Err(ProduceError::UnknownPartition {
            topic,
            partition,
            count,
        })
    }

    fn accumulator_for<'a>(
        self: &Arc<Self>,
        table: &'a RoutingTable,
        partition: u32,
    ) -> &'a Arc<Accumulator> {
        table.accumulators[partition as usize].get_or_init(|| {
            let accumulator = Accumulator::new(&self.shared, table.topic_id, partition);
            tokio::spawn(sender::run(Arc::clone(self), Arc::clone(&accumulator)));
            accumulator
        })
    }
}
