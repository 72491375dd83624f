//! Clients with default settings, each of whose operations must succeed in time although one node is sick (I26).
//!
//! They use topics of their own. The other clients run beside them, and check safety.

use std::time::Duration;

use futures_util::future::join_all;
use imprint_client::{
    BatchBuilder, BatchLimits, Client, ClientOptions, ConsumerOptions, Message, NewMessage,
    NewTopic, Position, ProducerOptions, SendOptions, TransactionOptions, TrimTopic, WorkerOptions,
    v1,
};

use super::{Actor, admin, kafka};
use crate::check::Invariant::{Availability, Liveness};
use crate::history::{note, violated};
use crate::world::{Millis, now};

/// Larger than a jumbo frame.
pub const PAYLOAD: &[u8] = &[0; 12_000];
/// Of the topics that are written and read, so that several nodes lead one.
pub const PARTITIONS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Writes to every partition, and reads that.
    WriteAndRead,
    CommitOffset,
    Transaction,
    /// Writes a message, and receives and accepts one.
    Queue,
    CreateTopic,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    pub operation: Operation,
    pub is_kafka: bool,
    pub within: Millis,
}

impl Probe {
    /// Of its topic, and of its group or transactional id.
    pub fn name(self) -> &'static str {
        match (self.operation, self.is_kafka) {
            (Operation::WriteAndRead, false) => "native-log",
            (Operation::WriteAndRead, true) => "kafka-log",
            (_, false) => "native-probe",
            (_, true) => "kafka-probe",
        }
    }

    pub async fn set_up(self, actor: Actor) {
        let mut topic = new_topic(self.name().into());
        match self.operation {
            Operation::WriteAndRead => topic.partitions = PARTITIONS,
            _ => drop(topic.settings.insert("transactions".into(), "true".into())),
        }
        if let Err(error) = actor.client.admin().create_topic(topic).await {
            violated!(Liveness, "a healthy cluster creates no topic: {error}");
        }
    }

    pub async fn run(self, actor: &Actor) {
        if self.is_kafka {
            return Box::pin(kafka::probes::run(self, actor)).await;
        }
        let (client, name) = (&actor.client_with(ClientOptions::default()), self.name());
        match self.operation {
            Operation::WriteAndRead => self.write_and_read(actor, client).await,
            Operation::CommitOffset => {
                self.repeat(actor, async || commit(client, name).await)
                    .await
            }
            Operation::Transaction => {
                self.repeat(actor, async || transact(client, name).await)
                    .await
            }
            Operation::Queue => self.work(actor, client).await,
            Operation::CreateTopic => {
                let create = async || {
                    let topic = new_topic(format!("{name}-{}", now()));
                    Ok(client.admin().create_topic(topic).await.map(drop)?)
                };
                self.repeat(actor, create).await;
            }
        }
    }

    /// Runs operations until the workload is over. Each is attempted until it succeeds.
    pub(super) async fn repeat(self, actor: &Actor, mut attempt: impl AsyncFnMut() -> Attempt) {
        let pause = match self.operation {
            Operation::CreateTopic => 500..2500,
            _ => 100..600,
        };
        let mut longest = 0;
        while actor.next_turn(pause.clone()).await {
            let began = now();
            let operation = async {
                while let Err(error) = attempt().await {
                    note!("{actor} tries again: {error}");
                    super::sleep(actor.rng.within(20..180)).await;
                }
            };
            let within = Duration::from_millis(self.within);
            if tokio::time::timeout(within, operation).await.is_err() {
                violated!(
                    Availability,
                    "{actor} is not served since {began} ms: {self:?}"
                );
            }
            longest = longest.max(now() - began);
        }
        note!("{actor} waited for at most {longest} ms: {self:?}");
    }

    async fn write_and_read(self, actor: &Actor, client: &Client) {
        let name = self.name();
        let options = ConsumerOptions {
            from: Position::First,
            ..ConsumerOptions::default()
        };
        let producer = client.producer(name, ProducerOptions::default()).await;
        let (Ok(producer), Ok(mut consumer)) = (producer, client.consumer(name, options).await)
        else {
            violated!(Liveness, "a healthy cluster serves no client");
        };
        let write = async |partition| -> Result<u64, Box<dyn std::error::Error>> {
            let message = NewMessage {
                partition: Some(partition),
                payload: PAYLOAD,
                ..NewMessage::default()
            };
            let stored = producer.send(message).await?.wait().await?;
            Ok(stored.offset.ok_or("the offset is unknown")?)
        };
        let mut read = [0; PARTITIONS as usize];
        let attempt = async || {
            let written = join_all((0..PARTITIONS).map(&write)).await;
            let written = Result::<Vec<_>, _>::from_iter(written)?;
            while written.iter().zip(read).any(|(at, next)| next <= *at) {
                let fetched = consumer.next().await.ok_or("the consumer has ended")??;
                read[fetched.partition as usize] = fetched.next_offset;
            }
            // A purge follows each trim, and blocks the Raft core while the disk hangs.
            let (admin, trim) = (client.admin(), trim_before(name, written));
            tokio::task::spawn_local(async move { admin.trim_topic(trim).await });
            Ok(())
        };
        self.repeat(actor, attempt).await;
    }

    async fn work(self, actor: &Actor, client: &Client) {
        let name = self.name();
        let Ok(mut worker) = client.worker(name, &[name], WorkerOptions::default()).await else {
            violated!(Liveness, "a healthy cluster serves no worker");
        };
        let mut builder = BatchBuilder::new(BatchLimits::default());
        let message = Message {
            payload: PAYLOAD,
            ..Message::default()
        };
        builder.push(message).expect("within the limits");
        let batch = builder.build().expect("it has a message");
        let attempt = async || {
            client.send(name, 0, &batch, SendOptions::default()).await?;
            let jobs = worker
                .next_batch_within(10, Duration::from_millis(300))
                .await?;
            let accepted = join_all(jobs.into_iter().map(|job| job.accept())).await;
            Ok(accepted.into_iter().next().ok_or("no job has come")??)
        };
        self.repeat(actor, attempt).await;
    }
}

pub(super) type Attempt = Result<(), Box<dyn std::error::Error>>;

fn new_topic(name: String) -> NewTopic {
    NewTopic {
        name,
        partitions: 1,
        replication: 3,
        settings: admin::settings(None),
    }
}

fn trim_before(topic: &str, offsets: Vec<u64>) -> TrimTopic {
    TrimTopic {
        topic: topic.into(),
        partitions: Vec::new(),
        before: Position::Offset(offsets.into_iter().min().unwrap_or(0)),
        dry_run: false,
    }
}

async fn commit(client: &Client, name: &str) -> Attempt {
    let offset = v1::OffsetCommit {
        topic: name.into(),
        ..Default::default()
    };
    let request = v1::CommitOffsetsRequest {
        group: name.into(),
        offsets: vec![offset],
        ..Default::default()
    };
    let results = client.groups().commit(request).await?;
    let refused = results.into_iter().find(|one| !one.reason.is_empty());
    refused.map_or(Ok(()), |one| Err(one.reason.into()))
}

async fn transact(client: &Client, name: &str) -> Attempt {
    let options = TransactionOptions::default();
    let mut producer = client.transactional_producer(name, options).await?;
    let message = NewMessage {
        payload: PAYLOAD,
        ..NewMessage::default()
    };
    producer.send(name, message).await?;
    Ok(producer.commit().await?)
}
