//! Pipelined appends of one Kafka connection to any partition that this node leads.
//!
//! A partition has a [`ProposalPipeline`] while the connection has batches in flight to it, so none is stored after one that failed. Unlike a
//! `SendStream`, the pipeline survives a failure: the next batch starts a new lane.

use super::{
    Produce,
    append::{Target, append_failure},
    records::Refused,
    retries::{PartitionKey, Retries},
};
use crate::{Confirmation, Confirmations, routing::lookup::Found};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_node_base::{
    clients::Event, failure::Failure, permits::AppendPermit, request::CallContext,
};
use imprint_node_state::{
    backend::{ProposalPipeline, Proposed, Replica},
    controller::settings::TopicSettings,
    transactions::ProducerEpoch,
};
use imprint_proto::{
    batch::{AdmittedBatch, ProducerStamp},
    ids::GroupId,
    kafka::RecordBatch,
};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::task::JoinHandle;

type Appended = Result<Proposed, Failure>;

/// A batch that was proposed or refused. It holds no slice of the request's buffer.
pub struct Submission {
    /// Await the outcomes in the order of submission.
    pub outcome: BoxFuture<'static, Appended>,
    /// Consumers get the time of the append instead of the records' own.
    pub log_append_time: bool,
    /// The positions in the batch of the records for which it was refused.
    pub refused_records: Vec<u32>,
}

pub struct Pipeline {
    produce: Arc<Produce>,
    lanes: HashMap<GroupId, Weak<SharedLane>>,
    retries: Arc<Mutex<Retries>>,
}

/// Kept alive by the batches in flight.
struct SharedLane {
    lane: tokio::sync::Mutex<Box<dyn ProposalPipeline>>,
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

    /// Asks once for all partitions in which a request's batches would open the producer's transaction.
    pub async fn confirm(
        &self,
        producer: ProducerEpoch,
        partitions: &[Found],
        context: &CallContext,
    ) -> Confirmations {
        let verifier = &self.produce.verifier;
        verifier.confirm_writes(producer, partitions, context).await
    }

    /// Admits a record batch and proposes it. Waits for the byte budgets, but not for the outcome. `topic` is the name or id in the request.
    ///
    /// # Errors
    /// The batch's header is invalid, so it has no place in a producer's sequence.
    pub async fn submit(
        &mut self,
        topic: &[u8],
        found: &Found,
        records: &Bytes,
        confirmation: Option<&Confirmation>,
        context: &CallContext,
    ) -> Result<Submission, Failure> {
        let (topic_id, bytes) = (found.topic.topic_id, records.len() as u64);
        let records = RecordBatch::parse(records).map_err(|error| Refused::from(error).failure)?;
        let produce = Arc::clone(&self.produce);
        let settings = TopicSettings::of(&found.topic.settings);
        let (stamp, policy) = (records.producer(), produce.policy(found, &settings));
        let key = PartitionKey::of(topic, found.index);
        let admitted = produce
            .admit_records(found, &settings, records, policy, context)
            .await;
        let (mut batch, permit) = match admitted {
            Ok(admitted) => admitted,
            Err(refused) => return Ok(self.refused(key, stamp, refused)),
        };
        if stamp.is_some_and(|stamp| self.retries.lock().arrive(key, stamp)) {
            batch = batch.starting_anywhere();
        }
        let proposed = self
            .propose(found, batch, permit, confirmation, context)
            .await;
        if proposed.is_ok() {
            context.note(Event::Produced { topic_id, bytes });
        }
        let group = found.group();
        let outcome = self.outcome(key, stamp, proposed, move |producer_id| {
            let replica = produce.node.replica(group);
            replica.is_some_and(|replica| replica.knows_producer(producer_id))
        });
        Ok(Submission {
            outcome,
            log_append_time: policy.log_append_time,
            refused_records: Vec::new(),
        })
    }

    /// Notes a batch whose partition could not be looked up or added to its transaction, and which its producer will retry.
    pub fn refuse(
        &self,
        topic: &[u8],
        partition: u32,
        records: &Bytes,
        failure: Failure,
    ) -> Submission {
        let records = RecordBatch::parse(records).ok();
        let stamp = records.and_then(|records| records.producer());
        self.refused(PartitionKey::of(topic, partition), stamp, failure.into())
    }

    fn refused(
        &self,
        key: PartitionKey,
        stamp: Option<ProducerStamp>,
        refused: Refused,
    ) -> Submission {
        if let Some(stamp) = stamp {
            self.retries.lock().arrive(key, stamp);
        }
        Submission {
            outcome: self.outcome(key, stamp, Err(refused.failure), |_| true),
            log_append_time: false,
            refused_records: refused.records,
        }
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
        confirmation: Option<&Confirmation>,
        context: &CallContext,
    ) -> Result<JoinHandle<Appended>, Failure> {
        let produce = Arc::clone(&self.produce);
        produce.node.check_not_stopping()?;
        let replica = produce.node.open_replica(found.group())?;
        let shared = self.lane(found.group(), replica.as_ref())?;
        produce.disks.check_room_of(found)?;
        let mut lane = shared.lane.lock().await;
        let target = Target {
            found,
            replica,
            lane: Some(lane.as_mut()),
            expected_offset: None,
            confirmation,
            is_erasure: false,
        };
        let pending = produce.append(batch, target, context).await;
        drop(lane);
        let pending = pending.map_err(|refused| {
            shared.failed.fetch_or(refused.by_lane, Ordering::Release);
            refused.failure
        })?;
        let found = found.clone();
        // A task of its own, so that the permit is released with the outcome, whether or not the client reads or stays.
        Ok(tokio::spawn(async move {
            // Responses are in order, so waiting for the deadline would hold up the connection's other partitions.
            let outcome = tokio::select! {
                biased;
                outcome = pending.outcome() => outcome,
                () = produce.node.majority_lost(&found) => {
                    Err(Failure::outcome_unknown("the partition lost its majority"))
                }
            };
            shared.failed.fetch_or(outcome.is_err(), Ordering::Release);
            drop(permit);
            outcome
        }))
    }

    fn lane(&mut self, group: GroupId, replica: &dyn Replica) -> Result<Arc<SharedLane>, Failure> {
        let in_use = self.lanes.get(&group).and_then(Weak::upgrade);
        if let Some(shared) = in_use.filter(|shared| !shared.failed.load(Ordering::Acquire)) {
            return Ok(shared);
        }
        let lane = replica
            .lane()
            .map_err(|error| append_failure(self.produce.node.metrics(), error))?;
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
