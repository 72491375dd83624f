//! Producers with and without transactions.

use std::collections::BTreeMap;
use std::time::Duration;

use imprint_client::{
    BatchBuilder, BatchLimits, ClientError, Message, RetryUnknown, SendOptions, v1,
};
use imprint_proto::batch::ProducerStamp;

use super::{MAIN, TRANSACTIONAL_GROUP};
use crate::check::Partition;
use crate::check::transactions::TransactionId;
use crate::history::note;
use crate::workload::Actor;
use crate::workload::kafka::crossed::Transactor;

/// The transactional ids.
pub(super) const NATIVE: [&str; 2] = ["native-a", "native-b"];
pub(super) const KAFKA: [&str; 2] = ["kafka-a", "kafka-b"];

type Identity = v1::TransactionalIdentity;

pub(super) async fn send(actor: &Actor) {
    while actor.next_turn(1..120).await {
        let partition = actor
            .rng
            .pick(&actor.ledger().partitions(|log| !log.is_deleted));
        _ = write(actor, &partition, None).await;
    }
}

/// Sends a batch, and returns its number of messages.
async fn write(
    actor: &Actor,
    partition: &Partition,
    within: Option<(TransactionId, ProducerStamp)>,
) -> Result<u32, ClientError> {
    let transaction = within.map(|(transaction, stamp)| (transaction, stamp.producer_id));
    let messages = Vec::from_iter(
        (0..actor.rng.pick(&[1, 1, 3])).map(|_| actor.new_message(partition, transaction)),
    );
    let mut builder = match within {
        Some(_) => BatchBuilder::for_transaction(BatchLimits::default()),
        None => BatchBuilder::new(BatchLimits::default()),
    };
    for (_, body) in &messages {
        let content = actor.content(body);
        let message = Message {
            payload: content.payload(),
            headers: &content.native_headers(),
            ..Message::default()
        };
        builder.push(message).expect("it fits");
    }
    let (batch, retry_unknown) = match within {
        Some((_, stamp)) => (builder.build_stamped(stamp), RetryUnknown::Yes),
        None => (builder.build(), RetryUnknown::No),
    };
    let (batch, options) = (
        batch.expect("it has a message"),
        SendOptions {
            retry_unknown,
            ..SendOptions::default()
        },
    );
    let stored = actor
        .client
        .send(&partition.topic, partition.index, &batch, options)
        .await?;
    for ((id, _), offset) in messages.iter().zip(stored.base_offset..) {
        actor.ledger().acknowledged(*id, Some(offset));
    }
    Ok(messages.len() as u32)
}

fn some_of(actor: &Actor, partitions: &[Partition]) -> Vec<Partition> {
    (0..actor.rng.within(1..5))
        .map(|_| actor.rng.pick(partitions))
        .collect()
}

async fn init(actor: &Actor, name: &str) -> Result<Identity, ClientError> {
    let timeout = Duration::from_millis(actor.transaction_timeout());
    actor.client.transactions().init(name, timeout).await
}

pub(super) async fn transact(actor: &Actor, name: &str, with_offsets: bool) {
    let mut identity = None;
    while actor.next_turn(1..100).await {
        let partitions = some_of(actor, &actor.ledger().partitions(|log| !log.is_deleted));
        let (with_offset, commit) = (with_offsets && actor.rng.one_in(3), !actor.rng.one_in(3));
        let next = match identity.take() {
            Some(producer) => {
                Box::pin(transaction(
                    actor,
                    producer,
                    &partitions,
                    with_offset,
                    commit,
                ))
                .await
            }
            None => init(actor, name).await,
        };
        identity = next
            .inspect_err(|error| note!("{name} starts again: {error}"))
            .ok();
    }
}

/// Returns the identity for the next one.
async fn transaction(
    actor: &Actor,
    producer: Identity,
    partitions: &[Partition],
    with_offset: bool,
    commit: bool,
) -> Result<Identity, ClientError> {
    let (calls, mut sequences) = (actor.client.transactions(), BTreeMap::new());
    let transaction = actor.ledger().outcomes.begin();
    note!("{actor} begins transaction {transaction} as {producer:?}");
    for partition in partitions {
        calls
            .add(&producer, &partition.topic, partition.index)
            .await?;
        let sequence = sequences.entry(partition.id).or_default();
        let stamp = ProducerStamp {
            producer_id: producer.producer_id,
            epoch: producer.epoch as u16,
            first_sequence: *sequence,
        };
        *sequence += write(actor, partition, Some((transaction, stamp))).await?;
        actor.linger().await;
    }
    if with_offset {
        let offset = v1::OffsetCommit {
            topic: MAIN.into(),
            metadata: transaction.to_string(),
            ..Default::default()
        };
        let offsets = v1::CommitOffsetsRequest {
            group: TRANSACTIONAL_GROUP.into(),
            offsets: vec![offset],
            ..Default::default()
        };
        calls.commit_offsets(&producer, offsets).await?;
        actor.linger().await;
    }
    if commit {
        actor.ledger().outcomes.request_commit(transaction);
    }
    let next = calls
        .end(v1::EndTransactionRequest {
            producer: Some(producer),
            commit,
            wait_for_markers: false,
        })
        .await?;
    actor.ledger().outcomes.ended(transaction, commit, "End");
    Ok(next)
}

pub(super) async fn transact_as_kafka(actor: &Actor, name: &'static str) {
    let mut producer = None;
    while actor.next_turn(1..100).await {
        let (partitions, commit) = (some_of(actor, &actor.lasting()), !actor.rng.one_in(3));
        producer = match producer {
            None => Transactor::init(actor, name).await,
            Some(mut producer) => Box::pin(producer.transact(&partitions, commit))
                .await
                .map(|()| producer),
        };
    }
}

/// Takes each transactional id, and commits to every partition.
pub(super) async fn commit_with_every_id(actor: &Actor, has_kafka: bool) {
    let partitions = actor.lasting();
    for name in NATIVE {
        let commit = async || {
            Box::pin(transaction(
                actor,
                init(actor, name).await?,
                &partitions,
                false,
                true,
            ))
            .await
        };
        actor.until_served(name, commit).await;
    }
    for name in KAFKA.into_iter().filter(|_| has_kafka) {
        let commit = async || {
            Box::pin(
                Transactor::init(actor, name)
                    .await?
                    .transact(&partitions, true),
            )
            .await
        };
        actor
            .until(name, async || {
                commit()
                    .await
                    .ok_or_else(|| "it does not commit".to_owned())
            })
            .await;
    }
}
