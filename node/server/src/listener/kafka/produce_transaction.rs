//! The partitions in which a Produce request opens its producer's transaction. The coordinator is asked once for all of them.
//!
//! In transaction version 2 (KIP-890) the request also adds them. Every transaction then has an epoch of its own, so a late request
//! adds nothing to the next.

use super::Call;
use crate::{
    access::Right,
    failure::{Failure, Reason},
    request::CallContext,
    transactions::ProducerEpoch,
};
use imprint_node_core::{Confirmation, Confirmations, Found, Pipeline};
use imprint_proto::{
    batch::ProducerStamp,
    ids::GroupId,
    kafka::{PRODUCER_AT, RecordBatch},
};
use imprint_raft::planted::Bug;
use kafka_protocol::messages::ProduceRequest;
use std::collections::BTreeMap;

/// The first version of Produce that adds partitions.
const ADDS_PARTITIONS: i16 = 12;

/// For each partition that this node led when the request arrived, whether its batch may be proposed.
type Led = BTreeMap<GroupId, Result<(), Failure>>;

#[derive(Default)]
pub(super) struct Participants {
    /// `None` if the request adds no partitions.
    led: Option<Led>,
    confirmations: Confirmations,
}

impl Participants {
    /// Adds the partitions in which the transaction is not open yet, or in version 1 has them confirmed.
    pub async fn of(
        call: &Call,
        pipeline: &Pipeline,
        id: &str,
        request: &ProduceRequest,
        context: &CallContext,
    ) -> Self {
        let (adds, mut led) = (call.version >= ADDS_PARTITIONS, Led::new());
        let confirmations = match new_partitions(call, request, &mut led, context).await {
            Some((producer, new)) if adds => add(call, id, producer, &new, &mut led, context).await,
            Some((producer, new)) => pipeline.confirm(producer, &new, context).await,
            None => Confirmations::new(),
        };
        let led = adds.then_some(led);
        Self { led, confirmations }
    }

    /// A partition that was not led here was not added. If it is by now, its batch would fail verification, which no client retries.
    pub fn check(&self, found: &Found) -> Result<Option<&Confirmation>, Failure> {
        match self.led.as_ref().map(|led| led.get(&found.group())) {
            Some(Some(Err(failure))) => Err(failure.clone()),
            Some(None) if !Bug::NewLeaderSkipsAdd.is_planted() => {
                let message = "this node did not lead the partition when the request arrived";
                Err(Failure::new(Reason::NotLeader, message))
            }
            _ => Ok(self.confirmations.get(&found.group())),
        }
    }
}

/// Adds partitions with one command, and notes their results in `led`.
async fn add(
    call: &Call,
    id: &str,
    producer: ProducerEpoch,
    new: &[Found],
    led: &mut Led,
    context: &CallContext,
) -> Confirmations {
    let added = async {
        let transactions = call.transactions(Right::Write, id)?;
        let names = new.iter().map(|one| (one.topic.name.as_str(), one.index));
        let names = Vec::from_iter(names);
        let checked = transactions.find_participants(&names, context).await?;
        let mut accepted = Vec::new();
        for (found, checked) in new.iter().zip(checked) {
            match checked {
                Ok(_) => accepted.push(found.clone()),
                Err(failure) => drop(led.insert(found.group(), Err(failure))),
            }
        }
        if accepted.is_empty() {
            return Ok(Confirmations::new());
        }
        transactions
            .add_for_batches(id, producer, &accepted, context)
            .await
    };
    let added = added.await;
    for found in new {
        led.entry(found.group())
            .or_insert_with(|| added.as_ref().map(drop).map_err(Failure::clone));
    }
    added.unwrap_or_default()
}

/// The partitions led here in which the transaction is not open yet; the others led here go into `led`. A request has one producer.
async fn new_partitions(
    call: &Call,
    request: &ProduceRequest,
    led: &mut Led,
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
            let stated = data.records.as_deref().and_then(stated_producer);
            let is_open = stated.is_some_and(|stamp| replica.has_open_transaction(stamp));
            let records = data.records.as_ref().filter(|_| !is_open);
            let batch = records.map(RecordBatch::parse);
            let batch = batch.and_then(Result::ok);
            let batch = batch.filter(RecordBatch::is_transactional);
            if let Some(stamp) = batch.and_then(|batch| batch.producer()) {
                let (id, epoch) = (stamp.producer_id, stamp.epoch);
                producer.get_or_insert(ProducerEpoch { id, epoch });
                new.push(found);
            } else {
                led.insert(found.group(), Ok(()));
            }
        }
    }
    Some((producer?, new))
}

/// The producer and epoch of a batch that is not checked yet. Most batches continue a transaction, and this spares them a checksum.
fn stated_producer(records: &[u8]) -> Option<ProducerStamp> {
    let (id, rest) = records.get(PRODUCER_AT..)?.split_first_chunk()?;
    Some(ProducerStamp {
        producer_id: u64::from_be_bytes(*id),
        epoch: u16::from_be_bytes(*rest.first_chunk()?),
        first_sequence: 0,
    })
}
