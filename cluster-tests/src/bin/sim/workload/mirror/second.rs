//! A second Imprint cluster as a source: its messages keep their ids and both of their times.

use imprint_client::v1::{self, link_source::Kind};
use imprint_client::{
    Client, ClientOptions, NewMessage, NewTopic, PollOptions, Position, ProducerOptions,
};
use imprint_proto::batch::{StampedBatch, split_batches};

use super::Run;
use crate::check::Invariant::MirrorRecords;
use crate::history::require;
use crate::workload::{connect, sleep};
use crate::world::{CLIENT_PORT, Host};

const TOPIC: &str = "native";

/// The offset, server time, id and payload of each message.
async fn messages(client: &Client) -> Option<Vec<(u64, u64, u128, Vec<u8>)>> {
    let (mut messages, mut next) = (Vec::new(), 0);
    loop {
        let options = PollOptions {
            linearizable: true,
            ..PollOptions::default()
        };
        let reply = client
            .with_isolation(Default::default())
            .poll(TOPIC, 0, Position::Offset(next), options)
            .await
            .ok()?;
        for batch in split_batches(reply.batches) {
            let batch = batch
                .and_then(StampedBatch::verify_unbound)
                .expect("a valid batch");
            let frames = batch.frames().map(|frame| {
                (
                    frame.offset(batch.base_offset()),
                    batch.base_timestamp(),
                    frame.id,
                    frame.payload.to_vec(),
                )
            });
            messages.extend(frames);
        }
        next = reply.next_offset;
        if next >= reply.commit_offset {
            return Some(messages);
        }
    }
}

/// Writes until the faults first end, and then promotes the mirror.
pub async fn run(run: &Run, host: Host) {
    let (rng, here) = (&run.actor.rng, &run.actor.client);
    let there = connect(&[host], &run.actor.network, ClientOptions::default(), rng);
    let settings = [(
        "compression".to_owned(),
        rng.pick(&["uncompressed", "zstd"]).to_owned(),
    )]
    .into();
    let new = NewTopic {
        name: TOPIC.into(),
        partitions: 1,
        replication: 1,
        settings,
    };
    let producer = loop {
        _ = there.admin().create_topic(new.clone()).await;
        match there.producer(TOPIC, ProducerOptions::default()).await {
            Ok(producer) => break producer,
            Err(_) => sleep(100).await,
        }
    };
    run.create_link(
        "standby",
        Kind::Imprint(format!("{host}:{CLIENT_PORT}")),
        TOPIC,
    )
    .await;
    while run.is_writing.get() {
        let payload = "text ".repeat(rng.index(200));
        drop(
            producer
                .send(NewMessage {
                    payload: payload.as_bytes(),
                    ..NewMessage::default()
                })
                .await,
        );
        sleep(rng.within(0..150)).await;
    }
    _ = producer.close().await;
    let request = v1::PromoteMirrorsRequest {
        mirrors: Some(v1::MirrorSelection {
            link: "standby".into(),
            topics: Vec::new(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let promoted = run
        .in_time("the standby is promoted", async || {
            here.mirrors()
                .promote(request.clone())
                .await
                .ok()
                .filter(|promoted| promoted.done)
        })
        .await;
    require!(
        MirrorRecords,
        promoted.topics == [TOPIC],
        "the standby differs: {:?}",
        promoted.verification
    );
    let (theirs, ours) = run
        .in_time("both clusters are read", async || {
            messages(&there).await.zip(messages(here).await)
        })
        .await;
    require!(
        MirrorRecords,
        theirs == ours,
        "the standby has {} messages, which are not the source's {}",
        ours.len(),
        theirs.len()
    );
}
