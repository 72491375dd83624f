//! Clients that append.

pub(crate) mod zeros;

use std::error::Error;
use std::time::Duration;

use futures_util::{StreamExt, future::join_all};
use imprint_client::{
    BatchBuilder, BatchLimits, Delivery, Message, NewMessage, Outcome, ProduceError, Producer,
    ProducerBatch, ProducerOptions, SendOptions, records_of,
};
use imprint_proto::batch::StampedBatch;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{Actor, sleep};
use crate::check::Invariant::{AcknowledgedIsStored, NoDuplicate};
use crate::check::content::{Content, HEADER_BODY_BYTES, Keys};
use crate::check::{MessageId, Partition};
use crate::history::{note, require};

/// Messages of one producer whose replies are awaited at a time.
const IN_FLIGHT: usize = 16;

/// More than a key map of 1 KiB holds, so that a pass meets only these.
const NEW_KEYS: usize = 50;

type InFlight = (Partition, MessageId, Delivery);

impl Actor {
    /// Large enough to fill several segments with few messages.
    fn message_len(&self) -> usize {
        self.rng.pick(&[16, 300, 2000, 6000, 12_000]) * self.scale()
    }

    fn acknowledged(&self, partition: &Partition, id: MessageId, offset: Option<u64>, epoch: u64) {
        note!("{self} {partition} {id:?} acknowledged at {offset:?} in epoch {epoch}");
        self.log(partition).acknowledged(id, offset);
    }

    fn failed(&self, partition: &Partition, id: MessageId, outcome: Outcome, error: &dyn Error) {
        note!("{self} {partition} {id:?} failed, {outcome:?}: {error}");
        if outcome != Outcome::Unknown {
            self.log(partition).refused(id);
        }
    }
}

/// Runs one producer after another. With a name, each is a new epoch of the same producer id.
pub async fn produce(actor: &Actor) {
    let options = ProducerOptions {
        name: actor.rng.pick(&[String::new(), actor.to_string()]),
        batch_bytes: 16 << 10,
        delivery_timeout: Duration::from_secs(actor.rng.pick(&[2, 30])),
        ..ProducerOptions::default()
    };
    while actor.next_turn(1..100).await {
        let topic = actor.any_partition().topic;
        let producer = match actor.client.producer(&topic, options.clone()).await {
            Ok(producer) => producer,
            Err(error) => {
                note!("{actor} gets no producer: {error}");
                actor.check_retriable("a new producer", &error, &[]);
                continue;
            }
        };
        let (sent, in_flight) = mpsc::channel(1);
        let replies = ReceiverStream::new(in_flight).for_each_concurrent(IN_FLIGHT, |message| {
            await_reply(actor, message, options.delivery_timeout)
        });
        tokio::join!(feed(actor, &producer, &topic, sent), replies);
    }
}

async fn feed(actor: &Actor, producer: &Producer, topic: &str, sent: mpsc::Sender<InFlight>) {
    while !actor.rng.one_in(20) && actor.next_turn(1..300).await {
        let index = actor.rng.within(0..producer.partitions().into()) as u32;
        let partition = actor.model().log_named(topic, index).partition.clone();
        for _ in 0..actor.rng.pick(&[1, 1, 2, 8]) {
            let (id, payload) = actor
                .log(&partition)
                .new_message(actor.message_len(), Some(actor.id));
            note!("{actor} {partition} {id:?} produce");
            let content = actor.content(&payload);
            let message = NewMessage {
                partition: Some(index),
                payload: content.payload(),
                headers: &content.native_headers(),
                ..NewMessage::default()
            };
            match producer.send(message).await {
                Ok(delivery) => sent
                    .send((partition.clone(), id, delivery))
                    .await
                    .expect("replies are awaited"),
                Err(error) => return actor.failed(&partition, id, error.outcome(), &error),
            }
        }
    }
}

async fn await_reply(actor: &Actor, (partition, id, delivery): InFlight, timeout: Duration) {
    match actor.within(timeout, delivery.wait()).await {
        Ok(stored) => actor.acknowledged(&partition, id, stored.offset, stored.epoch),
        Err(error) => {
            if let ProduceError::Call(error) = &error {
                actor.check_retriable("a message", error, &[]);
            }
            actor.failed(&partition, id, error.outcome(), &error);
        }
    }
}

pub async fn send(actor: &Actor) {
    while actor.next_turn(1..500).await {
        let partition = actor.any_partition();
        let behind = actor.rng.within(0..2);
        let expected = actor
            .rng
            .one_in(4)
            .then(|| actor.log(&partition).end().saturating_sub(behind));
        send_one(actor, &partition, expected).await;
    }
}

/// A compacted partition gets several small messages at a time, so that keys repeat.
pub async fn send_steadily(actor: &Actor) {
    let write = |partition: Partition| async move {
        while actor.next_turn(40..260).await {
            let lens = match actor.is_compacted() {
                true => vec![300; 4],
                false => vec![actor.message_len()],
            };
            send_batch(actor, &partition, &lens, |body| actor.content(body), None).await;
        }
    };
    join_all(actor.partitions().into_iter().map(write)).await;
}

/// Some batches have more messages than a queue may have in flight.
pub async fn send_bursts(actor: &Actor) {
    while actor.next_turn(300..3000).await {
        let lens = vec![HEADER_BODY_BYTES; actor.rng.pick(&[10, 40, 120])];
        let partition = actor.any_partition();
        send_batch(actor, &partition, &lens, |body| actor.content(body), None).await;
    }
}

/// A hot key begins with more messages than a small window holds.
pub async fn send_keys(actor: &Actor) {
    let mut burst = (actor.shared.keys.get() == Some(Keys::Hot)).then_some(150);
    while actor.next_turn(10..140).await {
        let count = burst.take().unwrap_or(actor.rng.pick(&[1, 1, 3, 8]));
        let (partition, lens) = (actor.any_partition(), vec![HEADER_BODY_BYTES; count]);
        send_batch(actor, &partition, &lens, |body| actor.content(body), None).await;
    }
}

/// Returns once the partition has acknowledged a write.
pub async fn probe(actor: Actor, partition: Partition) {
    while !send_one(&actor, &partition, None).await {
        sleep(20).await;
    }
}

/// Returns once a partition has acknowledged a batch of new keys. Among other writes, nearly every pass finds something to remove.
pub async fn insert_new_keys(actor: Actor) {
    let (partition, lens) = (actor.any_partition(), [HEADER_BODY_BYTES; NEW_KEYS]);
    while !send_batch(
        &actor,
        &partition,
        &lens,
        |body| Content::inserted(body),
        None,
    )
    .await
    {
        sleep(20).await;
    }
}

async fn send_one(actor: &Actor, partition: &Partition, expected_offset: Option<u64>) -> bool {
    let lens = [actor.message_len()];
    send_batch(
        actor,
        partition,
        &lens,
        |body| actor.content(body),
        expected_offset,
    )
    .await
}

/// Sends a message of each length. True if they were acknowledged.
async fn send_batch(
    actor: &Actor,
    partition: &Partition,
    lens: &[usize],
    content: impl Fn(&[u8]) -> Content<'_>,
    expected_offset: Option<u64>,
) -> bool {
    let (mut builder, mut ids) = (BatchBuilder::new(BatchLimits::default()), Vec::new());
    for len in lens {
        let (id, payload) = actor.log(partition).new_message(*len, None);
        note!("{actor} {partition} {id:?} send");
        let content = content(&payload);
        let message = Message {
            id: 0,
            origin_timestamp_us: 1,
            payload: content.payload(),
            headers: &content.native_headers(),
        };
        builder.push(message).expect("within the limits");
        ids.push(id);
    }
    let batch = builder.build().expect("it has a message");
    let options = SendOptions {
        expected_offset,
        ..SendOptions::default()
    };
    let reply = actor
        .call(
            actor
                .client
                .send(&partition.topic, partition.index, &batch, options),
        )
        .await;
    if let Err(error) = &reply {
        actor.check_retriable(
            "Send",
            error,
            expected_offset.map(|_| "OFFSET_MISMATCH").as_slice(),
        );
    }
    for (position, id) in (0..).zip(ids) {
        match &reply {
            Ok(reply) => {
                let offset = reply.base_offset + position;
                actor.acknowledged(partition, id, Some(offset), reply.leader_epoch);
                let expected = expected_offset.map_or(offset, |first| first + position);
                require!(
                    AcknowledgedIsStored,
                    offset == expected,
                    "{partition}: {id:?} is at {offset}, not at the expected {expected}"
                );
            }
            Err(error) => actor.failed(partition, id, error.outcome(), error),
        }
    }
    reply.is_ok()
}

pub async fn duplicate(actor: &Actor) {
    while actor.next_turn(100..800).await {
        let partition = actor.any_partition();
        let mut batches = actor.log(&partition).batches.clone();
        // A replica that has forgotten a producer would accept its first batch again.
        let any_sequence = actor.rng.one_in(2);
        batches.retain(|batch| {
            let stamp = batch.producer().filter(|_| !batch.is_transactional());
            stamp.is_some_and(|stamp| any_sequence || stamp.first_sequence == 0)
        });
        if batches.is_empty() {
            continue;
        }
        let stored = actor.rng.pick(&batches);
        let (offset, batch) = (
            stored.base_offset(),
            as_sent(&stored).expect("it was built before"),
        );
        let send = actor.client.send(
            &partition.topic,
            partition.index,
            &batch,
            SendOptions::default(),
        );
        let reply = actor.call(send).await.map(|reply| reply.base_offset);
        note!("{actor} {partition} repeats the batch at {offset}: {reply:?}");
        if let Ok(again) = reply {
            require!(
                NoDuplicate,
                again == offset,
                "{partition}: the batch at offset {offset} was stored again at {again}"
            );
        }
    }
}

fn as_sent(stored: &StampedBatch) -> Option<ProducerBatch> {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    let plain = stored.expand(0).next()?.ok()?;
    for record in records_of(&plain) {
        let headers: Vec<_> = record.typed_headers().map(|one| one.decoded()).collect();
        let message = Message {
            id: record.id(),
            origin_timestamp_us: record.origin_timestamp_us,
            payload: record.payload(),
            headers: &headers,
        };
        builder.push(message).ok()?;
    }
    builder.build_stamped(stored.producer()?).ok()
}
