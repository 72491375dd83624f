//! Which lane a message goes to, also when the topic gains partitions, or is deleted and re-created under the producer.
//!
//! A lane belongs to one topic id. When the id changes, all lanes are retired: each waits for the replies on its stream,
//! moves its remaining messages to the lanes of the new topic and ends. New messages wait until all have ended. The
//! messages of one key are in one lane at any time, so they keep their order and land in one partition.

use super::accumulator::Accumulator;
use super::rebatch::{self, Unsent};
use super::{ProduceError, Shared, batch_limit_of, sender};
use crate::error::ClientError;
use crate::partitioner::Partitioner;
use imprint_proto::v1;
use parking_lot::{Mutex, RwLock};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Messages for a partition that does not exist cause a lookup at most this often.
const LOOK_UP_EVERY: Duration = Duration::from_secs(1);
/// How often a producer checks for added partitions.
const REFRESH_EVERY: Duration = Duration::from_secs(5);

/// How a message's partition is chosen.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'a> {
    Partition(u32),
    Key(&'a [u8]),
    /// No key or partition: use this counter modulo the partition count.
    Any(u32),
}

#[derive(Debug)]
struct Table {
    topic_id: u64,
    partitioner: Partitioner,
    /// One per partition, created on its first message.
    lanes: Vec<OnceLock<Arc<Accumulator>>>,
    /// Lanes of deleted topics of the same name whose sender tasks still run, oldest first.
    retired: Vec<Arc<Accumulator>>,
    /// Whether the producer was dropped.
    closed: bool,
}

impl Table {
    fn partitions(&self) -> u32 {
        u32::try_from(self.lanes.len()).unwrap_or(u32::MAX)
    }

    fn started(&self) -> impl Iterator<Item = &Arc<Accumulator>> {
        self.lanes.iter().filter_map(OnceLock::get)
    }

    /// Closes the lanes of a dropped producer, but only when no retired lane can still move messages into them.
    fn close_if_due(&self) {
        if self.closed && self.retired.is_empty() {
            self.started().for_each(|lane| lane.close());
        }
    }
}

#[derive(Debug)]
pub(super) struct Router {
    shared: Arc<Shared>,
    table: RwLock<Table>,
    retired_ended: Notify,
    looked_up: Mutex<Option<Instant>>,
}

impl Router {
    pub fn new(shared: Arc<Shared>, topic: &v1::Topic) -> Arc<Router> {
        let router = Arc::new(Router {
            shared,
            table: RwLock::new(Table {
                topic_id: topic.topic_id,
                lanes: vec![OnceLock::new(); topic.partitions.len()],
                retired: Vec::new(),
                closed: false,
                partitioner: Partitioner::default(),
            }),
            retired_ended: Notify::new(),
            looked_up: Mutex::default(),
        });
        tokio::spawn(Router::refresh_periodically(Arc::downgrade(&router)));
        router
    }

    async fn refresh_periodically(router: Weak<Router>) {
        loop {
            sleep(REFRESH_EVERY).await;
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

    pub fn partitions(&self) -> u32 {
        self.table.read().partitions()
    }

    /// Fails if the partition does not exist. Refreshes the partition count first, at most once per `LOOK_UP_EVERY`.
    pub async fn check_exists(&self, partition: u32) -> Result<(), ProduceError> {
        if partition < self.partitions() {
            return Ok(());
        }
        let last = *self.looked_up.lock();
        if last.is_none_or(|last| last.elapsed() >= LOOK_UP_EVERY) {
            let patience = self.shared.client.options().attempt_timeout;
            // If the lookup fails, keep the known partition count. Boxed to keep the future of every send small.
            let _ = Box::pin(timeout(patience, self.refresh(None))).await;
            *self.looked_up.lock() = Some(Instant::now());
        }
        self.choose(&self.table.read(), Target::Partition(partition))
            .map(drop)
    }

    /// Waits until no retired lanes remain, then calls `push` with the target's lane. The lane cannot be retired during the
    /// call.
    pub async fn with_lane<T>(
        self: &Arc<Self>,
        target: Target<'_>,
        push: impl FnOnce(&Accumulator) -> Result<T, ProduceError>,
    ) -> Result<T, ProduceError> {
        loop {
            let ended = {
                let table = self.table.read();
                if table.retired.is_empty() {
                    return push(self.lane(&table, self.choose(&table, target)?));
                }
                self.retired_ended.notified()
            };
            ended.await;
        }
    }

    /// Looks the topic up, adds lanes for new partitions, and retires the lanes if it was re-created.
    ///
    /// Topic ids only increase, so a lower id comes from a lagging node, unless the whole cluster was replaced. A lower id is
    /// accepted only if it equals `seen`, the id that a stream reported.
    pub async fn refresh(&self, seen: Option<u64>) -> Result<(), ClientError> {
        let shared = &self.shared;
        let topic = shared.client.admin().get_topic(&shared.topic).await?;
        let mut table = self.table.write();
        let (id, partitions) = (topic.topic_id, topic.partitions.len());
        if id == table.topic_id && partitions > table.lanes.len() {
            table.lanes.resize_with(partitions, OnceLock::new);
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
        table.topic_id = id;
        let old = std::mem::replace(&mut table.lanes, vec![OnceLock::new(); partitions]);
        for lane in old.into_iter().filter_map(OnceLock::into_inner) {
            lane.retire();
            table.retired.push(lane);
        }
        Ok(())
    }

    /// Moves a retired lane's messages to the current lanes.
    pub fn reroute(self: &Arc<Self>, from: &Accumulator, unsent: Vec<Unsent>) {
        let table = self.table.read();
        for batch in unsent {
            let route = |target: Target<'_>| Ok(&**self.lane(&table, self.choose(&table, target)?));
            rebatch::split(from, batch, route, Accumulator::requeue);
        }
    }

    /// Called by each lane's task as it ends.
    pub fn lane_ended(&self, lane: &Arc<Accumulator>) {
        let mut table = self.table.write();
        if lane.is_retired() {
            table.retired.retain(|other| !Arc::ptr_eq(other, lane));
            table.close_if_due();
            self.retired_ended.notify_waiters();
        } else if table.closed {
            // Remove the lane: if it were retired later, no task would be left to take it off the retired list.
            table.lanes[lane.partition as usize].take();
        }
    }

    /// Calls `visit` with every lane, under a lock that keeps messages from moving between lanes.
    pub fn for_each_lane(&self, visit: impl FnMut(&Arc<Accumulator>)) {
        #[allow(clippy::readonly_write_lock, reason = "excludes `reroute`")]
        let table = self.table.write();
        table.retired.iter().chain(table.started()).for_each(visit);
    }

    /// Marks the producer as dropped. Accepted messages are still sent.
    pub fn close(&self) {
        let mut table = self.table.write();
        table.closed = true;
        table.close_if_due();
    }

    fn choose(&self, table: &Table, target: Target<'_>) -> Result<u32, ProduceError> {
        let count = table.partitions();
        let partition = match target {
            Target::Partition(partition) => partition,
            Target::Key(key) => table.partitioner.partition(key, count),
            Target::Any(turn) => turn % count.max(1),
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

    fn lane<'a>(self: &Arc<Self>, table: &'a Table, partition: u32) -> &'a Arc<Accumulator> {
        table.lanes[partition as usize].get_or_init(|| {
            let lane = Accumulator::new(&self.shared, table.topic_id, partition);
            tokio::spawn(sender::run(Arc::clone(self), Arc::clone(&lane)));
            lane
        })
    }
}
