//! Clients of tiered topics: they read old offsets and times, and delete a topic that has objects.

use imprint_client::{
    BatchBuilder, BatchLimits, ClientError, Message, NewTopic, PollOptions, Position, SendOptions,
};

use super::kafka::consumer::Cursor;
use super::readers::check_refusal;
use super::{Actor, admin, kafka, sleep};
use crate::check::Invariant::{DenseOffsets, Liveness};
use crate::check::Partition;
use crate::history::{note, require, violated};
use crate::plan::LocalRetention;
use crate::world::Host;

pub async fn set_up(actor: Actor) {
    if let Err(error) = actor.client.admin().set_tiering("s3://sim").await {
        violated!(Liveness, "a healthy cluster takes no bucket: {error}");
    }
}

/// Reads from random places of the tiered partitions, or of all if none is tiered, through both protocols.
pub async fn read_old(actor: &Actor) {
    let (rng, mut client) = (&actor.rng, kafka::Client::new(actor));
    while actor.next_turn(1..200).await {
        let tiered = Some(actor.model().tiered_partitions()).filter(|all| !all.is_empty());
        let partition = rng.pick(&tiered.unwrap_or_else(|| actor.partitions()));
        let (offset, node) = {
            let log = actor.log(&partition);
            if log.seen == 0 {
                continue;
            }
            let nodes = Vec::from_iter(log.voters.keys().copied());
            let start = log.trim_acknowledged.min(log.seen - 1);
            (rng.within(start..log.seen), rng.pick(&nodes))
        };
        match rng.within(0..4) {
            0 => _ = poll(actor, &partition, node, offset).await,
            1 => seek_server_time(actor, &partition, node, offset).await,
            2 => _ = Cursor::new(partition, offset, -1).poll(&mut client).await,
            _ => _ = client.seek_record_time(&partition, offset).await,
        }
    }
}

/// Looks for a few offsets and times from all over each log, on every replica.
pub async fn search_everywhere(actor: Actor) {
    let mut client = kafka::Client::new(&actor);
    for partition in actor.partitions() {
        let kept = {
            let log = actor.log(&partition);
            log.trim_requested..log.seen
        };
        let nodes = Vec::from_iter(actor.log(&partition).voters.keys().copied());
        for offset in kept.clone().step_by(kept.count() / 6 + 1) {
            for node in &nodes {
                poll(&actor, &partition, *node, offset).await;
                seek_server_time(&actor, &partition, *node, offset).await;
            }
            client.seek_record_time(&partition, offset).await;
        }
    }
}

/// Returns once each replica, and a Kafka consumer, has got from the start to the end of each tiered partition.
pub async fn read_to_the_end(actor: Actor) {
    let partitions = actor.model().tiered_partitions();
    for partition in partitions {
        let end = actor.log(&partition).end();
        let nodes = Vec::from_iter(actor.log(&partition).voters.keys().copied());
        for node in nodes {
            let mut next = 0;
            while next < end {
                let from = next;
                next = poll(&actor, &partition, node, from).await;
                if next == from {
                    sleep(100).await;
                }
            }
        }
        let (mut client, mut cursor) = (kafka::Client::new(&actor), Cursor::new(partition, 0, -1));
        while cursor.offset < end {
            cursor.poll(&mut client).await;
        }
    }
}

/// Returns the offset at which to go on.
async fn poll(actor: &Actor, partition: &Partition, node: Host, from: u64) -> u64 {
    let options = PollOptions {
        at_node: Some(node.0),
        ..PollOptions::default()
    };
    let (topic, at) = (&partition.topic, Position::Offset(from));
    let poll = actor
        .client
        .poll_stored(topic, partition.index, at, options);
    match actor.call(poll).await {
        Ok(reply) => {
            let next = reply.next_offset;
            note!("{actor} {partition} read {from}..{next} on {node}");
            actor.log(partition).read_reply(from, &reply);
            next
        }
        Err(error) => {
            note!("{actor} {partition} poll at {from} on {node}: {error}");
            check_refusal(actor, partition, from, &error);
            error.offsets().map_or(from, |(start, _)| start.max(from))
        }
    }
}

/// Polls at the server time of the record at `offset`.
async fn seek_server_time(actor: &Actor, partition: &Partition, node: Host, offset: u64) {
    let (time_us, first) = actor.log(partition).first_with_server_time_of(offset);
    let options = PollOptions {
        at_node: Some(node.0),
        linearizable: actor.rng.one_in(2),
        max_bytes: 1,
        ..PollOptions::default()
    };
    let (topic, at) = (&partition.topic, Position::Timestamp(time_us));
    let poll = actor
        .client
        .poll_stored(topic, partition.index, at, options);
    let reply = match actor.call(poll).await {
        Ok(reply) => reply,
        Err(error) => return note!("{actor} {partition} poll at {time_us} us on {node}: {error}"),
    };
    let (mut log, found) = (actor.log(partition), reply.position_offset);
    note!("{actor} {partition} has {time_us} us at offset {found} on {node}");
    // A replica that lags stops at its high watermark.
    require!(
        DenseOffsets,
        found <= first.max(log.trim_requested) && (found >= first || !options.linearizable),
        "{partition}: {node} finds the server time {time_us} at offset {found}, not at {first}"
    );
    log.read_reply(found, &reply);
}

/// Creates a tiered topic, writes to it for a while and deletes it, again and again. Returns once the last one is gone.
pub async fn drop_topics(actor: &Actor) {
    // Each has its own name, since a deletion with an unknown outcome may still take effect.
    let mut number = 0;
    while actor.next_turn(1..1000).await {
        number += 1;
        let name = format!("temporary-{number}");
        if let Err(error) = fill(actor, &name).await {
            note!("{actor} fails on {name}: {error}");
        }
        while let Err(error) = actor.client.admin().delete_topic(&name).await
            && error.reason() != Some("TOPIC_NOT_FOUND")
        {
            note!("{actor} does not delete {name}: {error}");
            sleep(200).await;
        }
    }
}

async fn fill(actor: &Actor, name: &str) -> Result<(), ClientError> {
    let new = NewTopic {
        name: name.into(),
        partitions: 1,
        replication: 3,
        settings: admin::settings(Some(LocalRetention::SHORTEST)),
    };
    let topic = actor.client.admin().create_topic(new).await?;
    let (id, mut builder) = (
        topic.partitions[0].partition_id,
        BatchBuilder::new(BatchLimits::default()),
    );
    let message = Message {
        payload: &[0; 30_000],
        ..Message::default()
    };
    builder.push(message).expect("within the limits");
    let batch = builder.build().expect("it has a message");
    note!("{actor} has created {name}, Raft group {id}");
    for _ in 0..actor.rng.within(4..12) {
        let send = actor.client.send(name, 0, &batch, SendOptions::default());
        if send.await.is_err() || !actor.next_turn(100..500).await {
            break;
        }
    }
    note!("{actor} deletes {name}");
    actor.model().objects.dropped.insert(id);
    Ok(())
}
