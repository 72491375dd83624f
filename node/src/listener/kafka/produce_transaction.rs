//! Transaction version 2 (KIP-890): a Produce request adds its partitions to the producer's transaction.
//!
//! Each batch is then verified as in version 1. Every transaction has an epoch of its own, so a late request adds nothing to the next.

use super::Call;
use crate::{
    access::Right, core::Found, failure::Failure, request::context::CallContext,
    transactions::ProducerEpoch,
};
use imprint_proto::{ids::GroupId, kafka::RecordBatch};
use kafka_protocol::messages::ProduceRequest;
use std::collections::BTreeMap;

/// The first version of Produce that adds partitions.
pub(super) const ADDS_PARTITIONS: i16 = 12;

/// The partitions that could not be added, and whose batches are therefore refused.
pub(super) type NotAdded = BTreeMap<GroupId, Failure>;

/// Adds, with one command, the partitions in which the transaction is not open yet.
pub(super) async fn add_partitions(
    call: &Call,
    id: &str,
    request: &ProduceRequest,
    context: &CallContext,
) -> NotAdded {
    let mut refused = NotAdded::new();
    let Some((producer, new)) = new_partitions(call, request, context).await else {
        return refused;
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
                Err(failure) => drop(refused.insert(found.group(), failure)),
            }
        }
        if accepted.is_empty() {
            return Ok(());
        }
        transactions
            .add_for_write(id, producer, &accepted, context)
            .await
    };
    if let Err(failure) = added.await {
        for found in &new {
            refused.entry(found.group()).or_insert(failure.clone());
        }
    }
    refused
}

/// Passes over the batches that will be refused anyway. A request has one producer.
async fn new_partitions(
    call: &Call,
    request: &ProduceRequest,
    context: &CallContext,
) -> Option<(ProducerEpoch, Vec<Found>)> {
    let (mut producer, mut new) = (None, Vec::new());
    for topic in &request.topic_data {
        let named = super::produce::topic_of(call, topic);
        for data in &topic.partition_data {
            tokio::task::consume_budget().await;
            let batch = data.records.as_ref().map(RecordBatch::parse);
            let batch = batch.and_then(Result::ok);
            let batch = batch.filter(RecordBatch::is_transactional);
            if let Some(stamp) = batch.and_then(|batch| batch.producer())
                && let Ok(found) = named
                    .partition(call, Right::Write, data.index, context)
                    .await
                && let Some(replica) = call.core.node.replica(found.group())
                && replica.is_leader()
                && !replica.has_open_transaction(stamp)
            {
                let (id, epoch) = (stamp.producer_id, stamp.epoch);
                producer.get_or_insert(ProducerEpoch { id, epoch });
                new.push(found);
            }
        }
    }
    Some((producer?, new))
}
