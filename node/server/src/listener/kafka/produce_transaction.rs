//! Transaction version 2 (KIP-890): a Produce request adds its partitions to the producer's transaction.
//!
//! Each batch is then verified as in version 1. Every transaction has an epoch of its own, so a late request adds nothing to the next.

use super::Call;
use crate::{
    access::Right,
    core::Found,
    failure::{Failure, Reason},
    request::context::CallContext,
    transactions::ProducerEpoch,
};
use imprint_proto::{ids::GroupId, kafka::RecordBatch};
use imprint_raft::planted::Bug;
use kafka_protocol::messages::ProduceRequest;
use std::collections::BTreeMap;

/// The first version of Produce that adds partitions.
pub(super) const ADDS_PARTITIONS: i16 = 12;

/// For each partition that this node led when the request arrived, whether its batch may be proposed.
#[derive(Default)]
pub(super) struct Participants(BTreeMap<GroupId, Result<(), Failure>>);

impl Participants {
    /// Any other partition was not added. If this node leads it by now, its batch would fail verification, which no client retries.
    pub fn check(&self, found: &Found) -> Result<(), Failure> {
        self.0.get(&found.group()).cloned().unwrap_or_else(|| {
            if Bug::NewLeaderSkipsAdd.is_planted() {
                return Ok(());
            }
            let message = "this node did not lead the partition when the request arrived";
            Err(Failure::new(Reason::NotLeader, message))
        })
    }
}

/// Adds, with one command, the partitions in which the transaction is not open yet.
pub(super) async fn add_partitions(
    call: &Call,
    id: &str,
    request: &ProduceRequest,
    context: &CallContext,
) -> Participants {
    let mut led = Participants::default();
    let Some((producer, new)) = new_partitions(call, request, &mut led, context).await else {
        return led;
    };
    let added = async {
        let transactions = call.transactions(Right::Write, id)?;
        let names = new.iter().map(|one| (one.topic.name.as_str(), one.index));
        let names = Vec::from_iter(names);
        let checked = transactions.find_participants(&names, context).await?;
        let mut accepted = Vec::new();
        for (found, checked) in new.iter().zip(checked) {
            match checked {
                Ok(_) => accepted.push(found.clone()),
                Err(failure) => drop(led.0.insert(found.group(), Err(failure))),
            }
        }
        if accepted.is_empty() {
            return Ok(());
        }
        transactions
            .add_for_write(id, producer, &accepted, context)
            .await
    };
    let added = added.await;
    for found in &new {
        led.0.entry(found.group()).or_insert_with(|| added.clone());
    }
    led
}

/// The partitions led here that must be added; the others led here go into `led`. A request has one producer.
async fn new_partitions(
    call: &Call,
    request: &ProduceRequest,
    led: &mut Participants,
    context: &CallContext,
) -> Option<(ProducerEpoch, Vec<Found>)> {
    let (mut producer, mut new) = (None, Vec::new());
    for topic in &request.topic_data {
        let named = super::produce::topic_of(call, topic);
        for data in &topic.partition_data {
            tokio::task::consume_budget().await;
            let Ok(found) = named
                .partition(call, Right::Write, data.index, context)
                .await
            else {
                continue;
            };
            let replica = call.core.node.replica(found.group());
            let Some(replica) = replica.filter(|replica| replica.is_leader()) else {
                continue;
            };
            let batch = data.records.as_ref().map(RecordBatch::parse);
            let batch = batch.and_then(Result::ok);
            let batch = batch.filter(RecordBatch::is_transactional);
            if let Some(stamp) = batch.and_then(|batch| batch.producer())
                && !replica.has_open_transaction(stamp)
            {
                let (id, epoch) = (stamp.producer_id, stamp.epoch);
                producer.get_or_insert(ProducerEpoch { id, epoch });
                new.push(found);
            } else {
                led.0.insert(found.group(), Ok(()));
            }
        }
    }
    Some((producer?, new))
}
