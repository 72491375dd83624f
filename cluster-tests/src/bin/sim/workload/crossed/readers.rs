//! Committed readers, a consumer group and a queue's worker.

use std::collections::BTreeSet;
use std::time::Duration;

use imprint_client::{
    Client, GroupError, GroupOptions, Isolation, OnTrimmed, PollOptions, Position, SeekGroup,
    TopicPartition, v1,
};
use imprint_proto::batch::{StampedBatch, TransactionFilter, split_batches};
use imprint_proto::compaction::is_filler;

use super::{MAIN, Page, QUEUE, TRANSACTIONAL_GROUP, id_in};
use crate::check::Invariant::{Integrity, OnlyAnnounced};
use crate::check::Partition;
use crate::check::content::body;
use crate::check::crossed::{Id, id_of};
use crate::history::{note, require, violated};
use crate::workload::{Activity, Actor, kafka, sleep};

const READERS: &str = "readers";
/// It has no members.
const MANUAL: &str = "manual";

/// Also returns the high watermark.
async fn poll(
    client: &Client,
    partition: &Partition,
    from: u64,
    at_node: Option<u64>,
) -> Result<(Page, u64), String> {
    let client = client.with_isolation(Isolation::Committed);
    let options = PollOptions {
        at_node,
        linearizable: true,
        ..PollOptions::default()
    };
    let poll = |position| client.poll(&partition.topic, partition.index, position, options);
    let reply = match poll(Position::Offset(from)).await {
        Err(error) if error.reason() == Some("OFFSET_OUT_OF_RANGE") => poll(Position::First).await,
        reply => reply,
    };
    let reply = reply.map_err(|error| error.to_string())?;
    let (filter, mut messages) = (TransactionFilter::new(reply.aborted), Vec::new());
    for batch in split_batches(reply.batches) {
        let batch = batch.and_then(StampedBatch::verify_unbound);
        let batch = batch.unwrap_or_else(|error| violated!(Integrity, "{partition}: {error}"));
        if batch.marker().is_none() && !is_filler(&batch) {
            messages.extend(
                imprint_client::records_of(&batch)
                    .map(|record| (record.offset, id_of(body(&record)), filter.shows(&batch))),
            );
        }
    }
    Ok((
        Page {
            messages,
            next: reply.next_offset,
        },
        reply.commit_offset,
    ))
}

/// Reads from random offsets while the faults go on.
pub(super) async fn read_anywhere(actor: &Actor, has_kafka: bool) {
    let mut client = kafka::Client::new(actor);
    while actor.next_turn(1..300).await {
        let partition = actor.rng.pick(&actor.lasting());
        let give_ups = actor.ledger().give_ups;
        let from = actor
            .rng
            .within(0..actor.ledger().highest_acknowledged(&partition).unwrap_or(0) + 1);
        let (page, witness) = match has_kafka && actor.rng.one_in(2) {
            true => (client.read_page(&partition, from).await, "a fetch"),
            false => (
                poll(&actor.client, &partition, from, None)
                    .await
                    .ok()
                    .map(|it| it.0),
                "a poll",
            ),
        };
        let mut ledger = actor.ledger();
        for message in page
            .filter(|_| ledger.give_ups == give_ups)
            .into_iter()
            .flat_map(|it| it.messages)
        {
            // A replica that has not fetched a gap yet still knows the outcome of the lost marker.
            let (_, id, is_shown) = message;
            match is_shown && actor.nodes.len() > 1 && ledger.was_aborted_by_gap(id) {
                true => ledger.delivered(id, witness),
                false => ledger.read(&partition, message, witness),
            }
        }
    }
}

/// Reads up to `end`, and requires all that was due before. `note` gets each message.
async fn read_up_to(
    actor: &Actor,
    (partition, due, end): (&Partition, &BTreeSet<Id>, u64),
    witness: &str,
    mut read: impl AsyncFnMut(u64) -> Result<Page, String>,
    note: impl Fn((u64, Id, bool)),
) {
    let (mut next, mut found) = (0, BTreeSet::new());
    while next < end {
        let advance = async || {
            let page = read(next).await?;
            (page.next > next)
                .then_some(page)
                .ok_or_else(|| format!("it stays below {end}"))
        };
        let page = actor
            .until(&format!("{witness} at {partition}:{next}"), advance)
            .await;
        for (offset, id, is_shown) in page.messages {
            note((offset, id, is_shown));
            found.extend(is_shown.then_some(id));
        }
        next = page.next;
    }
    if let Some(missing) = actor.ledger().missing(partition, due, &found) {
        violated!(OnlyAnnounced, "{witness} lacks {missing}");
    }
}

async fn end_of(actor: &Actor, client: &Client, partition: &Partition) -> u64 {
    actor
        .until(&format!("the end of {partition}"), async || {
            poll(client, partition, 0, None).await
        })
        .await
        .1
}

/// On every replica, and through both protocols.
pub(super) async fn read_everything(actor: &Actor, has_kafka: bool) {
    let partitions = actor.ledger().partitions(|log| !log.is_deleted);
    for partition in &partitions {
        let due = actor.ledger().due(partition);
        let all = (
            partition,
            &due,
            end_of(actor, &actor.client, partition).await,
        );
        let topic = actor
            .until_served("the replicas", async || {
                actor.client.admin().get_topic(&partition.topic).await
            })
            .await;
        for replica in &topic.partitions[partition.index as usize].replicas {
            let witness = format!("a poll of n{}", replica.node_id);
            let read = async |from| {
                Ok(poll(&actor.client, partition, from, Some(replica.node_id))
                    .await?
                    .0)
            };
            read_up_to(actor, all, &witness, read, |message| {
                actor.ledger().read(partition, message, &witness)
            })
            .await;
        }
        if has_kafka {
            let mut client = kafka::Client::new(actor);
            let read = async |from| {
                client
                    .read_page(partition, from)
                    .await
                    .ok_or_else(|| "it fails".to_owned())
            };
            read_up_to(actor, all, "a fetch", read, |message| {
                actor.ledger().read(partition, message, "a fetch")
            })
            .await;
        }
    }
}

/// A mirror may have more than its source: what that has given up since.
pub(super) async fn read_mirror(actor: &Actor, standby: &Client, partition: &Partition) {
    let due = actor.ledger().due(partition);
    let all = (partition, &due, end_of(actor, standby, partition).await);
    let read = async |from| Ok(poll(standby, partition, from, None).await?.0);
    read_up_to(actor, all, "the mirror", read, |(_, id, _)| {
        actor.ledger().delivered(id, "the mirror")
    })
    .await;
}

/// Joins, reads for a while and leaves. Now and then an operator seeks the group back.
pub(super) async fn consume(actor: &Actor) {
    loop {
        actor.next_turn(1..400).await;
        if let Err(error) = Box::pin(session(actor)).await {
            note!("{actor} lost the consumer group: {error}");
        } else if !actor.is_over() && actor.rng.one_in(3) {
            let seek = SeekGroup {
                group: READERS.into(),
                topic: MAIN.into(),
                partitions: Vec::new(),
                to: Position::First,
                dry_run: false,
            };
            _ = actor.client.groups().seek(seek).await;
        }
    }
}

async fn session(actor: &Actor) -> Result<(), GroupError> {
    let options = GroupOptions {
        commit_every: Some(Duration::from_millis(300)),
        session_timeout: Duration::from_secs(2),
        on_trimmed: OnTrimmed::Start,
        ..GroupOptions::default()
    };
    let client = actor.client.with_isolation(Isolation::Committed);
    let mut consumer = client.group_consumer(READERS, &[MAIN], options).await?;
    while actor.is_over() || actor.shared.activity.get() == Activity::Busy && !actor.rng.one_in(40)
    {
        for message in consumer
            .next_batch_within(20, Duration::from_millis(300))
            .await?
        {
            let (id, mut ledger) = (id_of(body(&message.record())), actor.ledger());
            ledger.delivered(id, "the consumer group");
            ledger.consumed.insert(id);
        }
    }
    consumer.close().await
}

/// Commits rising offsets.
pub(super) async fn commit(actor: &Actor) {
    while actor.next_turn(1..200).await {
        let partition = &actor.main()[0];
        let give_ups = actor.ledger().give_ups;
        let next_offset = actor.ledger().highest_acknowledged(partition).unwrap_or(0);
        if commit_offset(actor, next_offset).await == Ok(true)
            && actor.ledger().give_ups == give_ups
        {
            actor.ledger().committed_offset = next_offset;
        }
    }
}

/// Whether it was accepted.
async fn commit_offset(actor: &Actor, next_offset: u64) -> Result<bool, String> {
    let offset = v1::OffsetCommit {
        topic: MAIN.into(),
        next_offset,
        ..Default::default()
    };
    let request = v1::CommitOffsetsRequest {
        group: MANUAL.into(),
        offsets: vec![offset],
        ..Default::default()
    };
    let results = actor
        .client
        .groups()
        .commit(request)
        .await
        .map_err(|error| error.to_string())?;
    Ok(results.iter().all(|result| result.reason.is_empty()))
}

/// No committed offset has gone back unannounced, none is an aborted transaction's, and none stays pending.
pub(super) async fn audit_offsets(actor: &Actor) {
    let (due, partitions) = (
        actor.ledger().committed_offset,
        [TopicPartition::new(MAIN, 0)],
    );
    let fetch = async || match actor.client.groups().committed(MANUAL, &partitions).await {
        Err(error) if error.reason() == Some("GROUP_NOT_FOUND") => Ok(0),
        found => Ok(found?.first().map_or(0, |offset| offset.next_offset)),
    };
    let found = actor.until_served("the committed offset", fetch).await;
    require!(
        OnlyAnnounced,
        found >= due,
        "the committed offset fell from {due} to {found}"
    );
    let stable = kafka::Client::new(actor)
        .committed_offset(TRANSACTIONAL_GROUP, &actor.main()[0])
        .await;
    if let Some(transaction) = stable.and_then(|found| found.metadata?.parse().ok()) {
        actor
            .ledger()
            .outcomes
            .ended(transaction, true, "the committed offset");
    }
}

/// Accepts every message.
pub(super) async fn work(actor: &Actor) {
    let queues = actor.client.queues();
    let worker = v1::QueueWorker {
        group: QUEUE.into(),
        member_id: "worker".into(),
        topics: vec![MAIN.into()],
        client: actor.to_string(),
    };
    loop {
        actor.next_turn(1..100).await;
        let request = v1::ReceiveRequest {
            worker: Some(worker.clone()),
            max_messages: 20,
            max_wait_ms: 200,
            ..Default::default()
        };
        let messages = queues.receive(request).await.map(|reply| reply.messages);
        let messages = messages
            .inspect_err(|error| note!("the worker receives nothing: {error}"))
            .unwrap_or_default();
        let id_of = |it: &v1::QueueMessage| {
            id_in(
                &it.payload,
                it.headers
                    .iter()
                    .map(|header| (header.key.as_ref(), &header.value[..])),
            )
        };
        for id in messages.iter().map(id_of) {
            let mut ledger = actor.ledger();
            ledger.delivered(id, "the queue");
            ledger.queued.insert(id);
            require!(
                OnlyAnnounced,
                !ledger.accepted.contains(&id),
                "the queue delivers the accepted message {id}"
            );
        }
        sleep(actor.rng.pick(&[0, 0, 100])).await;
        for messages in messages.chunk_by(|one, next| one.partition == next.partition) {
            let give_ups = actor.ledger().give_ups;
            let request = v1::AcknowledgeRequest {
                group: QUEUE.into(),
                member_id: worker.member_id.clone(),
                topic: MAIN.into(),
                partition: messages[0].partition,
                offsets: messages.iter().map(|it| it.offset).collect(),
                action: v1::QueueAction::Accept.into(),
                ..Default::default()
            };
            if queues.acknowledge(request).await.is_ok() && actor.ledger().give_ups == give_ups {
                actor.ledger().accepted.extend(messages.iter().map(id_of));
            }
        }
    }
}
