//! Writers whose payloads look like the unused end of a segment: empty, all zeros, or ending in zeros.
//!
//! Such a payload can't name its message, so a label does: in the message id, or in a header where the library chooses that id.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use imprint_client::{
    BatchBuilder, BatchLimits, HeaderValue, Message, NewMessage, Producer, ProducerOptions,
    SendOptions, UserHeader,
};

use super::await_reply;
use crate::check::{LABEL_HEADER, Partition};
use crate::history::note;
use crate::workload::{Actor, sleep};

const LENS: [usize; 6] = [1, 40, 40, 600, 5000, 12_000];
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

fn payload(actor: &Actor, len: usize) -> Bytes {
    let (len, filled) = match actor.rng.within(0..6) {
        0 => (0, 0),
        1 | 2 => (len, 0),
        3 | 4 => (len, actor.rng.index(len)),
        _ => (len, len),
    };
    let mut payload = vec![0xa5; filled];
    payload.resize(len, 0);
    payload.into()
}

/// Sends batches without a producer id, and without a header after their last payload.
pub(crate) async fn send(actor: &Actor) {
    let write = |partition: Partition| async move {
        while actor.next_turn(30..220).await {
            let lens = vec![actor.rng.pick(&LENS); actor.rng.pick(&[1, 1, 1, 3])];
            send_batch(actor, &partition, &lens).await;
        }
    };
    join_all(actor.partitions().into_iter().map(write)).await;
}

/// Returns once the partition reaches beyond `end`.
pub(crate) async fn write_beyond(actor: Actor, partition: Partition, end: u64) {
    while actor.log(&partition).end() <= end {
        send_batch(&actor, &partition, &[8; 20]).await;
        sleep(10).await;
    }
}

async fn send_batch(actor: &Actor, partition: &Partition, lens: &[usize]) {
    let (mut builder, mut ids) = (BatchBuilder::new(BatchLimits::default()), Vec::new());
    for len in lens {
        let payload = payload(actor, *len);
        let id = actor
            .log(partition)
            .new_labelled_message(payload.clone(), None);
        note!("{actor} {partition} {id:?} send");
        let message = Message {
            id: id.label(),
            origin_timestamp_us: 1,
            payload: &payload,
            headers: &[],
        };
        builder.push(message).expect("within the limits");
        ids.push(id);
    }
    let batch = builder.build().expect("it has a message");
    let (topic, options) = (&partition.topic, SendOptions::default());
    let sent = actor.client.send(topic, partition.index, &batch, options);
    match actor.call(sent).await {
        Ok(reply) => {
            for (offset, id) in (reply.base_offset..).zip(ids) {
                actor.acknowledged(partition, id, Some(offset), reply.leader_epoch);
            }
        }
        Err(error) => {
            actor.check_retriable("Send", &error, &[]);
            for id in ids {
                actor.failed(partition, id, error.outcome(), &error);
            }
        }
    }
}

/// Runs an idempotent producer for each partition. Each batch has one message, and so ends with the producer's header.
pub(crate) async fn produce(actor: &Actor) {
    let options = &ProducerOptions {
        delivery_timeout: DELIVERY_TIMEOUT,
        ..ProducerOptions::default()
    };
    let write = |partition: Partition| async move {
        while actor.next_turn(1..100).await {
            match actor
                .client
                .producer(&partition.topic, options.clone())
                .await
            {
                Ok(producer) => feed(actor, &producer, &partition).await,
                Err(error) => {
                    note!("{actor} gets no producer: {error}");
                    actor.check_retriable("a new producer", &error, &[]);
                }
            }
        }
    };
    join_all(actor.partitions().into_iter().map(write)).await;
}

async fn feed(actor: &Actor, producer: &Producer, partition: &Partition) {
    while !actor.rng.one_in(40) && actor.next_turn(30..220).await {
        let payload = payload(actor, actor.rng.pick(&LENS));
        let id = actor
            .log(partition)
            .new_labelled_message(payload.clone(), Some(actor.id));
        note!("{actor} {partition} {id:?} produce");
        let label = id.label().to_be_bytes();
        let message = NewMessage {
            partition: Some(partition.index),
            payload: &payload,
            headers: &[UserHeader::new(LABEL_HEADER, HeaderValue::Raw(&label))],
            ..NewMessage::default()
        };
        match producer.send(message).await {
            Ok(delivery) => {
                await_reply(actor, (partition.clone(), id, delivery), DELIVERY_TIMEOUT).await;
            }
            Err(error) => return actor.failed(partition, id, error.outcome(), &error),
        }
    }
}
