//! A client that writes keys to a topic of its own, also in transactions, erases them, and works on the topic as a queue. Whenever it
//! hears that an erasure is done, it searches all disks (I55).

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use imprint_client::v1::ErasureState;
use imprint_client::{
    BatchBuilder, BatchLimits, HeaderValue, KEY_HEADER, Message, NewMessage, NewTopic, PollOptions,
    Position, SendOptions, TransactionOptions, UserHeader, WorkerOptions, v1,
};
use imprint_raft::disk::SimDisk;

use super::{Actor, operator, sleep};
use crate::check::Invariant::{Erased, Liveness};
use crate::history::{note, report_counts, require, violated};
use crate::world::Host;
use crate::world::drive::{DATA_DIR, state_dir};

const TOPIC: &str = "erased";
const PARTITIONS: u32 = 4;
/// Without compression, a search of the bytes finds every value.
const SETTINGS: [(&str, &str); 3] = [
    ("segment_bytes", "64KiB"),
    ("compression", "uncompressed"),
    ("compress_history", "false"),
];

pub async fn set_up(actor: Actor, is_compacted: bool) {
    let policy = is_compacted.then_some(("cleanup_policy", "compact"));
    let settings = SETTINGS.into_iter().chain(policy);
    let topic = NewTopic {
        name: TOPIC.into(),
        partitions: PARTITIONS,
        replication: 3,
        settings: settings
            .map(|(key, value)| (key.into(), value.into()))
            .collect(),
    };
    if let Err(error) = actor.client.admin().create_topic(topic).await {
        violated!(Liveness, "a healthy cluster creates no topic: {error}");
    }
    let queue = v1::QueueSettings {
        lock_ms: Some(2_000),
        delivery_limit: Some(2),
        start: Some(v1::queue_settings::Start::Earliest(true)),
        order: actor
            .rng
            .pick(&[v1::QueueOrder::Unspecified, v1::QueueOrder::Key])
            .into(),
        ..Default::default()
    };
    if let Err(error) = actor.client.queues().configure(TOPIC, queue).await {
        violated!(Liveness, "a healthy cluster configures no queue: {error}");
    }
}

struct Eraser {
    actor: Actor,
    disks: Vec<(Host, SimDisk)>,
    /// By the id of a running erasure, the values that were acknowledged before it began.
    running: BTreeMap<u64, Vec<String>>,
    /// The acknowledged values that no erasure may remove.
    kept: Vec<String>,
    /// The values of the erasures that are done.
    erased: BTreeSet<String>,
    delivered: BTreeSet<String>,
    done: usize,
    /// The erased values that a search had found on some disk before.
    found_before: usize,
}

/// Returns once the workload is over, every erasure is done, and all other values were read.
pub async fn run(actor: Actor, disks: Vec<(Host, SimDisk)>) {
    let mut eraser = Eraser {
        actor,
        disks,
        running: BTreeMap::new(),
        kept: Vec::new(),
        erased: BTreeSet::new(),
        delivered: BTreeSet::new(),
        done: 0,
        found_before: 0,
    };
    let mut round = 0;
    while eraser.actor.next_turn(50..500).await {
        round += 1;
        eraser.erase(round).await;
        eraser.check_progress().await;
        eraser.work(false).await;
        if eraser.actor.rng.one_in(5) {
            let (admin, factor) = (eraser.actor.client.admin(), eraser.actor.rng.pick(&[2, 3]));
            let moved = admin.set_replication(TOPIC, factor, false).await;
            note!("{TOPIC} gets {factor} replicas: {}", moved.is_ok());
        }
    }
    while !eraser.running.is_empty()
        || !matches!(operator::unfinished(&eraser.actor).await, Ok(None))
    {
        sleep(100).await;
        eraser.check_progress().await;
    }
    eraser.require_kept().await;
    while !eraser
        .kept
        .iter()
        .all(|value| eraser.delivered.contains(value))
    {
        // Deliveries that were lost on their way count as failed.
        _ = eraser.actor.client.queues().retry(TOPIC, None, &[]).await;
        eraser.work(true).await;
    }
    report_counts(&[
        ("erasures", eraser.done),
        ("jobs", eraser.delivered.len()),
        ("values found before their erasure", eraser.found_before),
    ]);
}

impl Eraser {
    /// Writes a new value to any partition, and returns it if that was acknowledged.
    async fn write(&self, key: &str) -> Option<String> {
        let (rng, value) = (&self.actor.rng, self.new_value());
        let headers = [UserHeader::new(
            KEY_HEADER,
            HeaderValue::Raw(key.as_bytes()),
        )];
        let message = Message {
            payload: value.as_bytes(),
            headers: &headers,
            ..Message::default()
        };
        let mut builder = BatchBuilder::new(BatchLimits::default());
        builder.push(message).expect("within the limits");
        let batch = builder.build().expect("it has a message");
        let (client, partition) = (&self.actor.client, rng.index(PARTITIONS as usize) as u32);
        let sent = client.send(TOPIC, partition, &batch, SendOptions::default());
        sent.await.ok().map(|_| value)
    }

    /// Writes a value of each key in one transaction, which ends in either way or is left open. Returns the values that were stored,
    /// and whether it has committed.
    async fn transact(&self, keys: [&str; 2]) -> ([Option<String>; 2], bool) {
        let (mut options, mut values) = (TransactionOptions::default(), [None, None]);
        options.timeout = Duration::from_secs(5);
        let Ok(mut producer) = self
            .actor
            .client
            .transactional_producer(TOPIC, options)
            .await
        else {
            return (values, false);
        };
        for (key, stored) in keys.into_iter().zip(&mut values) {
            let value = self.new_value();
            let message = NewMessage {
                key: Some(key.as_bytes()),
                payload: value.as_bytes(),
                ..NewMessage::default()
            };
            if let Ok(topic) = producer.topic(TOPIC).await
                && let Ok(delivery) = topic.send(message).await
            {
                *stored = delivery.wait().await.ok().map(|_| value);
            }
        }
        let is_committed = match self.actor.rng.index(4) {
            0 => false,
            1 => {
                _ = producer.abort().await;
                false
            }
            _ => producer.commit().await.is_ok(),
        };
        (values, is_committed)
    }

    /// Takes some jobs. Unless it `accepts_all`, it fails on some, which then wait or are kept.
    async fn work(&mut self, accepts_all: bool) {
        let Ok(mut worker) = self
            .actor
            .client
            .worker(TOPIC, &[TOPIC], WorkerOptions::default())
            .await
        else {
            return sleep(100).await;
        };
        let most = if accepts_all {
            100
        } else {
            1 + self.actor.rng.index(6)
        };
        for job in worker
            .next_batch_within(most, Duration::from_millis(300))
            .await
            .unwrap_or_default()
        {
            let value = String::from_utf8_lossy(&job.payload).into_owned();
            require!(
                Erased,
                !self.erased.contains(&value),
                "a worker gets {value}, whose erasure is done"
            );
            self.delivered.insert(value);
            _ = match accepts_all || self.actor.rng.one_in(2) {
                true => job.accept().await,
                false => job.release().await,
            };
        }
        _ = worker.close().await;
    }

    fn new_value(&self) -> String {
        format!("{:016x}", self.actor.rng.within(0..u64::MAX))
    }

    async fn erase(&mut self, round: u32) {
        let key = format!("key-{round}");
        // At the same time, so that they share syncs through the write-ahead log.
        let (first, second, third, other) = {
            let other_key = format!("other-{round}");
            tokio::join!(
                self.write(&key),
                self.write(&key),
                self.write(&key),
                self.write(&other_key)
            )
        };
        self.kept.extend(other);
        let mut values = Vec::from_iter([first, second, third].into_iter().flatten());
        let mut is_settled = values.len() == 3;
        if self.actor.rng.one_in(2) {
            let ([own, other], is_committed) =
                self.transact([&key, &format!("third-{round}")]).await;
            is_settled &= own.is_some();
            values.extend(own);
            self.kept.extend(other.filter(|_| is_committed));
        }
        self.work(false).await;
        let found = values.iter().filter(|value| self.find(value).is_some());
        let found = found.count();
        let admin = self.actor.client.admin();
        match admin.erase_key(TOPIC, key.as_bytes()).await {
            Ok(begun) => {
                let id = begun.erasure.unwrap_or_default().id;
                note!("erasure {id} of {key} has begun");
                // A write with an unknown outcome could still arrive, and supersede the later value.
                if is_settled {
                    let later = self.write(&key).await;
                    self.kept.extend(later);
                }
                self.running.insert(id, values);
                self.found_before += found;
            }
            Err(error) => note!("{key} is not erased: {error}"),
        }
    }

    async fn check_progress(&mut self) {
        let admin = self.actor.client.admin();
        for erasure in admin.erasures(TOPIC).await.unwrap_or_default() {
            let id = erasure.id;
            if erasure.state() != ErasureState::Done {
                note!("erasure {id} waits: {}", erasure.detail);
                break;
            }
            let Some(values) = self.running.remove(&id) else {
                continue;
            };
            note!("erasure {id} is done");
            self.done += 1;
            for value in values {
                if let Some(place) = self.find(&value) {
                    violated!(Erased, "erasure {id} is done, and {place} has {value}");
                }
                self.erased.insert(value);
            }
        }
    }

    /// A file outside the quarantine that has the value, now or after a power loss.
    fn find(&self, value: &str) -> Option<String> {
        let has_value = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(value);
        let mut found = None;
        for (host, disk) in &self.disks {
            for dir in [Path::new(DATA_DIR).join("groups"), state_dir()] {
                disk.visit_durable(&dir, |name, bytes| {
                    if has_value(bytes) {
                        found = Some(format!("the synced {name} of {host}"));
                    }
                });
                for path in disk.files().iter().filter(|path| path.starts_with(&dir)) {
                    if has_value(&disk.contents(path).unwrap_or_default()) {
                        found = Some(format!("{} of {host}", path.display()));
                    }
                }
            }
        }
        found
    }

    async fn require_kept(&self) {
        let mut stored = Vec::new();
        for partition in 0..PARTITIONS {
            let mut offset = 0;
            loop {
                let options = PollOptions {
                    linearizable: true,
                    ..PollOptions::default()
                };
                let (client, at) = (&self.actor.client, Position::Offset(offset));
                let Ok(reply) = client.poll(TOPIC, partition, at, options).await else {
                    sleep(100).await;
                    continue;
                };
                stored.extend_from_slice(&reply.batches);
                offset = reply.next_offset;
                if offset >= reply.commit_offset {
                    break;
                }
            }
        }
        let stored = String::from_utf8_lossy(&stored);
        for value in &self.kept {
            require!(
                Erased,
                stored.contains(value.as_str()),
                "{value} is gone, and no erasure covers it"
            );
        }
    }
}
