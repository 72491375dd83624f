//! Pipelined appends of one connection to any partition that this node leads.
//!
//! A partition has a [`Lane`] while the connection has batches in flight to it, so none is stored after one that failed. Unlike a
//! `SendStream`, the pipeline survives a failure: the next batch starts a new lane.

use super::{
    Produce,
    retries::{PartitionKey, Retries},
};
use crate::{
    backend::{Lane, ProposeError, Proposed, Replica},
    core::routing::lookup::Found,
    failure::Failure,
    permits::{AppendPermit, Wanted},
    request::CallContext,
};
use futures_util::future::BoxFuture;
use imprint_proto::{
    batch::{AdmittedBatch, ProducerStamp},
    ids::GroupId,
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

type Appended = Result<Proposed, Failure>;

pub(crate) struct Pipeline {
    produce: Arc<Produce>,
    lanes: HashMap<GroupId, Weak<SharedLane>>,
    retries: Arc<Mutex<Retries>>,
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
        mut batch: AdmittedBatch,
        mut permit: AppendPermit,
        context: &CallContext,
    ) -> BoxFuture<'static, Appended> {
        permit.settle(batch.batch_length());
        let (key, stamp) = (
            PartitionKey::of(&found.topic.name, found.index),
            batch.producer(),
        );
        if stamp.is_some_and(|stamp| self.retries.lock().arrive(key, stamp)) {
            batch = batch.starting_anywhere();
        }
        let proposed = self.propose(found, batch, permit, context).await;
        let (produce, group) = (Arc::clone(&self.produce), found.group());
        self.outcome(key, stamp, proposed, move |producer_id| {
            let replica = produce.node.replica(group);
            replica.is_some_and(|replica| replica.knows_producer(producer_id))
        })
    }

    /// The outcome of a batch that failed before it was submitted. Await it in order with those of [`Pipeline::submit`].
    pub fn refuse(
        &self,
        topic: &str,
        partition: u32,
        stamp: Option<ProducerStamp>,
        failure: Failure,
    ) -> BoxFuture<'static, Appended> {
        let key = PartitionKey::of(topic, partition);
        if let Some(stamp) = stamp {
            self.retries.lock().arrive(key, stamp);
        }
        self.outcome(key, stamp, Err(failure), |_| true)
    }

    fn outcome(
        &self,
        key: PartitionKey,
        stamp: Option<ProducerStamp>,
        proposed: Result<JoinHandle<Appended>, Failure>,
        is_known: impl FnOnce(u64) -> bool + Send + 'static,
    ) -> BoxFuture<'static, Appended> {
        let retries = Arc::clone(&self.retries);
        Box::pin(async move {
            let outcome = async { proposed?.await.map_err(Failure::outcome_unknown)? }.await;
            match stamp {
                Some(stamp) => retries.lock().review(key, stamp, outcome, is_known),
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
        produce.disks.check_room_of(found)?;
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
        let found = found.clone();
        // A task of its own, so that the permit is released with the outcome, whether or not the client reads or stays.
        Ok(tokio::spawn(async move {
            // Responses are in order, so waiting for the deadline would hold up the connection's other partitions.
            let outcome = tokio::select! {
                biased;
                outcome = outcome => outcome,
                () = produce.node.majority_lost(&found) => {
                    let detail = "the partition lost its majority".to_owned();
                    Err(ProposeError::Unknown { detail, deadline: false })
                }
            };
            shared.failed.fetch_or(outcome.is_err(), Ordering::Release);
            drop(permit);
            produce.record_outcome(outcome, found.topic.topic_id, bytes, messages, proposed_at)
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
