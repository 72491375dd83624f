//! Clients with default settings, each of whose operations must succeed in time although one node is sick (I26) or links are
//! cut (I43).
//!
//! They use topics of their own. The other clients run beside them, and check safety.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use imprint_client::{
    AckError, BatchBuilder, BatchLimits, Client, ClientOptions, ConsumeError, ConsumerOptions,
    GroupError, GroupEvents, GroupOptions, Message, NewMessage, NewTopic, Position, ProduceError,
    ProducerOptions, SendOptions, TransactionOptions, TrimTopic, WorkerOptions, v1,
};
use imprint_proto::batch::ProducerBatch;
use kafka_protocol::ResponseError;
use tokio::sync::mpsc;

use super::{Actor, admin, kafka};
use crate::check::Invariant::{Availability, Liveness};
use crate::history::{note, violated};
use crate::world::{Millis, now};

/// Larger than a jumbo frame.
pub const PAYLOAD: &[u8] = &[0; 12_000];
/// Fails an attempt, and is no error that the client has got.
pub(super) const EMPTY_POLL: &str = "no job has come";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Writes to every partition, and reads that.
    WriteAndRead,
    CommitOffset,
    Transaction,
    /// Writes a message, and receives and accepts one.
    Queue,
    CreateTopic,
    /// A native member receives a message and commits. A Kafka member of either protocol joins, gets the partition and leaves.
    GroupMember,
    /// Kafka's protocol has no such request.
    RegisterSchema,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// Of its topic, and of its group or transactional id.
    pub name: &'static str,
    pub partitions: u32,
    pub replication: u32,
    pub operation: Operation,
    pub is_kafka: bool,
    pub within: Millis,
}

impl Probe {
    fn topic(self, name: String) -> NewTopic {
        NewTopic {
            name,
            partitions: self.partitions,
            replication: self.replication,
            settings: admin::settings(None),
        }
    }

    /// As [`Probe::set_up`], during the faults.
    pub async fn create_topic(self, actor: &Actor) {
        let create = async || match actor
            .client
            .admin()
            .create_topic(self.topic(self.name.into()))
            .await
        {
            Err(error) if error.reason() != Some("TOPIC_EXISTS") => Err(error.into()),
            _ => Ok(()),
        };
        self.complete(actor, create).await;
    }

    pub async fn set_up(self, actor: Actor) {
        let mut topic = self.topic(self.name.into());
        if self.operation != Operation::WriteAndRead {
            topic.settings.insert("transactions".into(), "true".into());
        }
        if let Err(error) = actor.client.admin().create_topic(topic).await {
            violated!(Liveness, "a healthy cluster creates no topic: {error}");
        }
    }

    pub async fn run(self, actor: &Actor) {
        if self.is_kafka {
            return Box::pin(kafka::probes::run(self, actor)).await;
        }
        let (client, name) = (&actor.client_with(ClientOptions::default()), self.name);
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
            Operation::GroupMember => Box::pin(self.consume_in_group(actor, client)).await,
            Operation::RegisterSchema => {
                self.repeat(actor, async || register(client, name).await)
                    .await
            }
            Operation::Queue => self.work(actor, client).await,
            Operation::CreateTopic => {
                let create = async || {
                    let topic = self.topic(format!("{name}-{}", now()));
                    // It gives up sooner on a topic that was placed across a cut.
                    let client = actor.known.map_or(client, |_| &actor.client);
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
            self.complete(actor, &mut attempt).await;
            longest = longest.max(now() - began);
        }
        note!("{actor} waited for at most {longest} ms: {self:?}");
    }

    /// Attempts one operation until it succeeds.
    async fn complete<T>(self, actor: &Actor, mut attempt: impl AsyncFnMut() -> Attempt<T>) -> T {
        let began = now();
        actor.model().quorums.waiting.insert(self.name, began);
        let operation = async {
            loop {
                let error = match attempt().await {
                    Ok(value) => return value,
                    Err(error) => error,
                };
                note!("{actor} tries again: {error}");
                if actor.known.is_some() {
                    check_retriable(actor, self.name, &*error);
                }
                super::sleep(actor.rng.within(20..180)).await;
            }
        };
        let within = Duration::from_millis(self.within);
        let Ok(value) = tokio::time::timeout(within, operation).await else {
            violated!(
                Availability,
                "{actor} is not served since {began} ms: {self:?}"
            );
        };
        actor.model().quorums.waiting.remove(self.name);
        value
    }

    async fn write_and_read(self, actor: &Actor, client: &Client) {
        let name = self.name;
        let options = ConsumerOptions {
            from: Position::First,
            ..ConsumerOptions::default()
        };
        let connect = async || {
            let mut producing = ProducerOptions::default();
            if actor.known.is_some() {
                // A run lasts until a producer without a quorum has failed.
                producing.delivery_timeout = client.options().deadline;
            }
            let producer = client.producer(name, producing).await?;
            Ok((producer, client.consumer(name, options.clone()).await?))
        };
        let (producer, mut consumer) = self.complete(actor, connect).await;
        let write = async |partition| -> Result<u64, Box<dyn std::error::Error>> {
            let message = NewMessage {
                partition: Some(partition),
                payload: PAYLOAD,
                ..NewMessage::default()
            };
            let stored = producer.send(message).await?.wait().await?;
            Ok(stored.offset.ok_or("the offset is unknown")?)
        };
        let mut read = vec![0; self.partitions as usize];
        let attempt = async || {
            let written = join_all((0..self.partitions).map(&write)).await;
            let written = Result::<Vec<_>, _>::from_iter(written)?;
            while written.iter().zip(&read).any(|(at, next)| next <= at) {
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

    async fn consume_in_group(self, actor: &Actor, client: &Client) {
        let (name, batch) = (self.name, batch());
        let (sender, mut errors) = mpsc::channel(1);
        let join = async || {
            let options = GroupOptions {
                events: Arc::new(TransientErrors(sender.clone())),
                ..GroupOptions::default()
            };
            Ok(client.group_consumer(name, &[name], options).await?)
        };
        let mut member = self.complete(actor, join).await;
        let attempt = async || {
            client.send(name, 0, &batch, SendOptions::default()).await?;
            tokio::select! {
                biased;
                received = member.next_batch(10) => received?,
                Some(error) = errors.recv() => return Err(error.into()),
            };
            Ok(member.commit().await?)
        };
        self.repeat(actor, attempt).await;
    }

    async fn work(self, actor: &Actor, client: &Client) {
        let name = self.name;
        let Ok(mut worker) = client.worker(name, &[name], WorkerOptions::default()).await else {
            violated!(Liveness, "a healthy cluster serves no worker");
        };
        let batch = batch();
        let attempt = async || {
            client.send(name, 0, &batch, SendOptions::default()).await?;
            let jobs = worker
                .next_batch_within(10, Duration::from_millis(300))
                .await?;
            let accepted = join_all(jobs.into_iter().map(|job| job.accept())).await;
            Ok(accepted.into_iter().next().ok_or(EMPTY_POLL)??)
        };
        self.repeat(actor, attempt).await;
    }
}

/// A group member retries these itself, and tells its application through a callback.
struct TransientErrors(mpsc::Sender<GroupError>);

impl GroupEvents for TransientErrors {
    fn trouble(&self, error: &GroupError) {
        if error.is_transient() {
            let _ = self.0.try_send(error.clone());
        }
    }
}

pub(super) type Attempt<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Errors of other types are the probes' own, such as an empty poll.
fn check_retriable(actor: &Actor, name: &str, error: &(dyn std::error::Error + 'static)) {
    let call = match (error.downcast_ref(), error.downcast_ref()) {
        (Some(ProduceError::Call(error)), _)
        | (_, Some(AckError::Failed(error) | AckError::Unknown(error))) => Some(error),
        _ => error.downcast_ref(),
    };
    let verdicts = [
        error.downcast_ref().map(ResponseError::is_retriable),
        error.downcast_ref().map(ConsumeError::is_transient),
        error.downcast_ref().map(GroupError::is_transient),
        error.is::<ProduceError>().then_some(false),
    ];
    match call {
        Some(error) => actor.check_retriable(name, error, &[]),
        None if verdicts.contains(&Some(false)) => actor.unexplained(name, error),
        None => {}
    }
    if error.to_string() != EMPTY_POLL {
        actor.refused();
    }
}

fn batch() -> ProducerBatch {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    let message = Message {
        payload: PAYLOAD,
        ..Message::default()
    };
    builder.push(message).expect("within the limits");
    builder.build().expect("it has a message")
}

async fn register(client: &Client, name: &str) -> Attempt {
    let schema = v1::Schema {
        text: r#""long""#.into(),
        ..Default::default()
    };
    let request = v1::RegisterSchemaRequest {
        subject: format!("{name}-{}", now()),
        schema: Some(schema),
        ..Default::default()
    };
    Ok(client.schemas().register(request).await.map(drop)?)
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
