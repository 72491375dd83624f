//! The client of a cluster that is copied, and of its copy. Each record holds its offset and the cluster that wrote it.

use std::cell::Cell;
use std::rc::Rc;

use imprint_client::{
    BatchBuilder, BatchLimits, Message, NewTopic, PollOptions, Position, SendOptions, TrimTopic,
};
use imprint_cluster_tests::load::payloads_in;

use super::{Actor, admin, sleep};
use crate::check::Invariant::{Custody, Liveness};
use crate::history::{note, require, violated};
use crate::plan::LocalRetention;
use crate::world::bucket::Site;

const TOPIC: &str = "archive";
const RECORD_BYTES: usize = 6000;

/// What a cluster's client knows of the log.
#[derive(Default, Clone)]
pub struct Archive {
    /// All offsets below this are acknowledged.
    end: Cell<u64>,
    /// The highest trim that was requested.
    start: Cell<u64>,
    /// The first offset that may differ between the two clusters.
    copied_at: Cell<u64>,
}

impl Archive {
    pub fn copy(&self) -> Self {
        self.copied_at.set(self.end.get());
        self.clone()
    }
}

fn payload(offset: u64, site: Site) -> Vec<u8> {
    let mut payload = vec![site as u8; RECORD_BYTES];
    payload[..8].copy_from_slice(&offset.to_be_bytes());
    payload
}

pub async fn set_up(actor: Actor) {
    let (admin, topic) = (
        actor.client.admin(),
        NewTopic {
            name: TOPIC.into(),
            partitions: 1,
            replication: 3,
            settings: admin::settings(Some(LocalRetention::SHORTEST)),
        },
    );
    let created = async {
        admin.set_tiering("s3://sim").await?;
        admin.create_topic(topic).await
    };
    if let Err(error) = created.await {
        violated!(Liveness, "a healthy cluster tiers no topic: {error}");
    }
}

/// Appends records, and now and then trims or reads old ones.
pub async fn write(actor: Actor, archive: Rc<Archive>, site: Site) {
    while actor.next_turn(30..250).await {
        let (start, end) = (archive.start.get(), archive.end.get());
        let mut batch = BatchBuilder::new(BatchLimits::default());
        let message = Message {
            payload: &payload(end, site),
            ..Message::default()
        };
        batch.push(message).expect("within the limits");
        let options = SendOptions {
            expected_offset: Some(end),
            ..SendOptions::default()
        };
        let batch = batch.build().expect("it has a message");
        match actor.client.send(TOPIC, 0, &batch, options).await {
            Err(error) if error.reason() != Some("OFFSET_MISMATCH") => {
                note!("{site:?} does not store {end}: {error}")
            }
            _ => archive.end.set(end + 1),
        }
        if start < end && actor.rng.one_in(30) {
            archive
                .start
                .set(actor.rng.within(start..(start + end).div_ceil(2)));
            note!("{site:?} trims before {}", archive.start.get());
            let trim = TrimTopic {
                topic: TOPIC.into(),
                partitions: Vec::new(),
                before: Position::Offset(archive.start.get()),
                dry_run: false,
            };
            let _ = actor.client.admin().trim_topic(trim).await;
        } else if start < end && actor.rng.one_in(4) {
            let (client, from) = (
                actor.client.clone(),
                Position::Offset(actor.rng.within(start..end)),
            );
            tokio::task::spawn_local(async move {
                client.poll(TOPIC, 0, from, PollOptions::default()).await
            });
        }
    }
}

pub async fn ask_if_paused(actor: Actor, is_paused: Rc<Cell<bool>>) {
    loop {
        match actor.client.admin().tiering().await {
            Ok(status) => return is_paused.set(status.paused),
            Err(_) => sleep(100).await,
        }
    }
}

/// Changes nothing unless the cluster is paused.
pub async fn resume(actor: Actor) {
    while let Err(error) = actor.client.admin().resume_tiering().await {
        note!("{actor} does not resume: {error}");
        sleep(100).await;
    }
}

/// Reads every record that neither this cluster has trimmed, nor the `other` while it had them too.
pub async fn read_all(actor: Actor, archive: Rc<Archive>, other: Option<Rc<Archive>>, site: Site) {
    // The record that was in flight during the copy may be in both.
    let shared_end = archive.copied_at.get() + 1;
    let lost = other.map_or(0, |other| other.start.get().min(shared_end));
    let mut next = archive.start.get().max(lost);
    note!("audit: {site:?} reads {next}..{}", archive.end.get());
    while next < archive.end.get() {
        let poll = actor
            .client
            .poll(TOPIC, 0, Position::Offset(next), PollOptions::default());
        let Ok(reply) = poll
            .await
            .inspect_err(|error| note!("{site:?} at {next}: {error}"))
        else {
            sleep(200).await;
            continue;
        };
        for found in payloads_in(reply.batches) {
            let is_own =
                found == payload(next, site) && (site == Site::Original || next + 1 >= shared_end);
            let is_shared = found == payload(next, Site::Original) && next < shared_end;
            require!(
                Custody,
                is_own || is_shared,
                "{site:?} serves another record at offset {next}"
            );
            next += 1;
        }
    }
}
