//! Pipelined appends of one connection to any partition that this node leads.
//!
//! A partition has a [`Lane`] while the connection has batches in flight to it, so none is stored after one that failed. Unlike a
//! `SendStream`, the pipeline survives a failure: the next batch starts a new lane.

use super::Produce;
use crate::{
    backend::{Lane, Proposed, Replica},
    core::routing::lookup::Found,
    failure::{Failure, Reason},
    permits::{AppendPermit, Wanted},
    request::CallContext,
};
use futures_util::future::BoxFuture;
use imprint_proto::{
    batch::{AdmittedBatch, ProducerStamp},
    ids::GroupId,
    limits::BatchLimits,
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::{task::JoinHandle, time::Instant};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

type Appended = Result<Proposed, Failure>;

pub(crate) struct Pipeline {
    produce: Arc<Produce>,
    lanes: HashMap<GroupId, Weak<SharedLane>>,
    retries: Arc<Mutex<DueRetries>>,
}

/// Kept alive by the batches in flight.
struct SharedLane {
    lane: tokio::sync::Mutex<Box<dyn Lane>>,
    failed: AtomicBool,
}

impl Pipeline {
    pub fn new(produce: Arc<Produce>) -> Self {
        Self {
            produce,
            lanes: HashMap::new(),
            retries: Arc::default(),
        }
    }

    pub fn limits(&self, found: &Found) -> BatchLimits {
        self.produce.limits_of(found)
    }

    /// Waits until the byte budgets allow a batch.
    pub async fn reserve(
        &self,
        found: &Found,
        bytes: u64,
        context: &CallContext,
    ) -> Result<AppendPermit, Failure> {
        let wanted = Wanted {
            partition_id: found.group().0,
            bytes,
            connection: context.connection.as_ref(),
        };
        self.produce
            .budgets
            .take_when_free(wanted, context.deadline)
            .await
    }

    /// Proposes a batch without waiting for it. Await the outcomes in the order of submission.
    pub async fn submit(
        &mut self,
        found: &Found,
        batch: AdmittedBatch,
        mut permit: AppendPermit,
        context: &CallContext,
    ) -> BoxFuture<'static, Appended> {
        permit.settle(batch.batch_length());
        let (key, stamp) = (
            PartitionKey::of(&found.topic.name, found.index),
            batch.producer(),
        );
        let proposed = self.propose(found, batch, permit, context).await;
        self.outcome(key, stamp, proposed)
    }

    /// The outcome of a batch that failed temporarily before it was submitted. Await it in order with those of [`Pipeline::submit`].
    pub fn refuse(
        &self,
        topic: &str,
        partition: u32,
        stamp: Option<ProducerStamp>,
        failure: Failure,
    ) -> BoxFuture<'static, Appended> {
        self.outcome(PartitionKey::of(topic, partition), stamp, Err(failure))
    }

    fn outcome(
        &self,
        key: PartitionKey,
        stamp: Option<ProducerStamp>,
        proposed: Result<JoinHandle<Appended>, Failure>,
    ) -> BoxFuture<'static, Appended> {
        let retries = Arc::clone(&self.retries);
        Box::pin(async move {
            let outcome = async { proposed?.await.map_err(Failure::outcome_unknown)? }.await;
            match stamp {
                Some(stamp) => retries.lock().review(key, stamp, outcome),
                None => outcome,
            }
        })
    }

    async fn propose(
        &mut self,
        found: &Found,
        batch: AdmittedBatch,
        permit: AppendPermit,
        context: &CallContext,
    ) -> Result<JoinHandle<Appended>, Failure> {
        let produce = Arc::clone(&self.produce);
        produce.node.check_not_stopping()?;
        let replica = produce.node.open_replica(found.group())?;
        let shared = self.lane(found.group(), replica.as_ref())?;
        produce.disks.check_room_of(&found.nodes())?;
        produce.disks.check_room(replica.as_ref())?;
        produce
            .check_producer(&batch, replica.as_ref(), context)
            .await?;
        let batch = produce
            .verifier
            .verify_batch(batch, replica.as_ref(), context)
            .await?;
        let (bytes, messages) = (batch.batch_length(), batch.message_count());
        let proposed_at = Instant::now();
        let submitted = shared
            .lane
            .lock()
            .await
            .submit(batch, None, context.deadline)
            .await;
        let outcome = submitted.map_err(|error| {
            shared.failed.store(true, Ordering::Release);
            produce.append_failure(error)
        })?;
        let topic_id = found.topic.topic_id;
        // A task of its own, so that the permit is released with the outcome, whether or not the client reads or stays.
        Ok(tokio::spawn(async move {
            let outcome = outcome.await;
            shared.failed.fetch_or(outcome.is_err(), Ordering::Release);
            drop(permit);
            produce.record_outcome(outcome, topic_id, bytes, messages, proposed_at)
        }))
    }

    fn lane(&mut self, group: GroupId, replica: &dyn Replica) -> Result<Arc<SharedLane>, Failure> {
        let in_use = self.lanes.get(&group).and_then(Weak::upgrade);
        if let Some(shared) = in_use.filter(|shared| !shared.failed.load(Ordering::Acquire)) {
            return Ok(shared);
        }
        let lane = replica
            .lane()
            .map_err(|error| self.produce.append_failure(error))?;
        let shared = Arc::new(SharedLane {
            lane: tokio::sync::Mutex::new(lane),
            failed: AtomicBool::new(false),
        });
        if self.lanes.len() == self.lanes.capacity() {
            self.lanes.retain(|_, lane| lane.strong_count() > 0);
        }
        self.lanes.insert(group, Arc::downgrade(&shared));
        Ok(shared)
    }
}

/// A hash of a partition's name, since a failed lookup gives no id and the name may be long.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct PartitionKey(u64);

impl PartitionKey {
    fn of(topic: &str, partition: u32) -> Self {
        Self(xxh3_64_with_seed(
            &partition.to_le_bytes(),
            xxh3_64(topic.as_bytes()),
        ))
    }
}

/// Per connection, about half a mebibyte: a client can name any number of partitions that do not exist.
const MAX_DUE_RETRIES: usize = 10_000;

/// Per partition, the first batch that failed temporarily and that its producer will send again.
///
/// The batches after it have a sequence gap until then. Told so, a client would renumber them or give up.
#[derive(Default)]
struct DueRetries(HashMap<PartitionKey, ProducerStamp>);

impl DueRetries {
    fn review(&mut self, key: PartitionKey, stamp: ProducerStamp, outcome: Appended) -> Appended {
        let follows_due = self.0.get(&key).is_some_and(|due| {
            (due.producer_id, due.epoch) == (stamp.producer_id, stamp.epoch) && *due != stamp
        });
        match outcome.as_ref().map_err(|failure| failure.reason) {
            Err(Reason::SequenceGap) if follows_due => {
                return Err(Failure::new(
                    Reason::NotReady,
                    "an earlier batch must be retried first",
                ));
            }
            Ok(_)
            | Err(Reason::SequenceGap | Reason::SequenceReused | Reason::DuplicateSequence) => {
                _ = self.0.remove(&key)
            }
            Err(_) if follows_due || self.0.len() >= MAX_DUE_RETRIES => {}
            Err(_) => _ = self.0.insert(key, stamp),
        }
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_temporary_only_while_an_earlier_batch_is_due() {
        let mut retries = DueRetries::default();
        let mut review = |first_sequence, reason| {
            let stamp = ProducerStamp {
                producer_id: 1,
                epoch: 0,
                first_sequence,
            };
            let outcome = retries.review(PartitionKey(1), stamp, Err(Failure::new(reason, "")));
            outcome.expect_err("a failure").reason
        };
        assert_eq!(review(5, Reason::NotLeader), Reason::NotLeader);
        assert_eq!(review(6, Reason::NotLeader), Reason::NotLeader);
        assert_eq!(review(7, Reason::SequenceGap), Reason::NotReady);
        assert_eq!(review(5, Reason::SequenceGap), Reason::SequenceGap);
        assert_eq!(review(6, Reason::SequenceGap), Reason::SequenceGap);
    }
}
