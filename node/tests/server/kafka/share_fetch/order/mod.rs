//! Queues that keep each key in order, with gRPC workers and share consumers.
//!
//! A message is named by its key and its offset: `a0`, or `-1` without a key. `a0*2` is its second delivery.

mod delivery;
mod log;
mod mode;

use super::*;
use crate::queues::{configure, state};
use imprint_client::v1::{
    self,
    QueueAction::{self, Accept, Reject, Release},
    QueueOrder,
};

const HOUR_MS: u32 = 3_600_000;
/// Of one fetch.
const MAX_MESSAGES: u32 = 100;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Grpc,
    Kafka,
}

const KINDS: [Kind; 2] = [Kind::Grpc, Kind::Kafka];

/// Runs a case on one node for both kinds of worker at once, each with a queue of its own.
async fn for_each_kind(
    topic_settings: &[(&str, &str)],
    case: impl AsyncFn(Queue<'_>, Member, Member),
) {
    let broker = &Broker::start().await;
    let run = async |kind: Kind| {
        let queue = Queue::create(broker, &format!("{kind:?}"), topic_settings).await;
        let (one, two) = (queue.member(kind, "one"), queue.member(kind, "two"));
        let (one, two) = (one.await, two.await);
        case(queue, one, two).await;
    };
    tokio::join!(Box::pin(run(Kind::Grpc)), Box::pin(run(Kind::Kafka)));
}

fn key_of(name: &str) -> Option<&[u8]> {
    Some(&name.as_bytes()[..1]).filter(|key| key != b"-")
}

fn offset_of(name: &str) -> u64 {
    name[1..].parse().expect("a key and an offset")
}

/// A message's payload is its name, and perhaps spaces.
fn keyed(name: &str, bytes: usize) -> Record {
    let mut payload = vec![b' '; bytes.max(name.len())];
    payload[..name.len()].copy_from_slice(name.as_bytes());
    Record {
        key: key_of(name).map(Bytes::copy_from_slice),
        ..record(1, &payload)
    }
}

fn batch_of(names: &str) -> Bytes {
    batch(&Vec::from_iter(names.split(' ').map(|name| keyed(name, 0))))
}

/// A topic of one partition, and the queue of the same name.
struct Queue<'a> {
    broker: &'a Broker,
    name: String,
}

impl<'a> Queue<'a> {
    fn existing(broker: &'a Broker, name: &str) -> Self {
        let name = name.to_owned();
        Self { broker, name }
    }

    /// It is ordered, it has no backoff, and its locks outlast any test.
    async fn create(broker: &'a Broker, name: &str, topic_settings: &[(&str, &str)]) -> Self {
        let topic = NewTopic {
            name: name.into(),
            partitions: 1,
            settings: owned(topic_settings),
            ..NewTopic::default()
        };
        broker.client.admin().create_topic(topic).await.unwrap();
        let queue = Self::existing(broker, name);
        let configured = queue.configure(|to| {
            to.set_order(QueueOrder::Key);
            to.lock_ms = Some(HOUR_MS);
            to.backoff = Some(v1::QueueBackoff::default());
            to.start = Some(v1::queue_settings::Start::Earliest(true));
        });
        configured.await;
        queue
    }

    async fn configure(&self, change: impl FnOnce(&mut v1::QueueSettings)) {
        let configured = configure(&self.broker.client, &self.name, change);
        configured.await.unwrap();
    }

    /// A released message then waits until a retry is asked for.
    async fn back_off(&self) {
        let pauses_ms = vec![HOUR_MS];
        self.configure(|to| to.backoff = Some(v1::QueueBackoff { pauses_ms }))
            .await;
    }

    async fn retry(&self) -> u64 {
        let queues = self.broker.client.queues();
        queues.retry(&self.name, None, &[]).await.unwrap()
    }

    async fn connect_to_leader(&self) -> Wire {
        let admin = self.broker.client.admin();
        let leader = eventually!("the partition has a leader", {
            let partitions = admin.describe_partitions(&self.name).await.ok()?;
            Some(partitions[0].leader_node).filter(|id| *id > 0)
        });
        self.broker.connect_to(leader.await as i32).await
    }

    async fn append(&self, batch: Bytes) {
        let mut wire = self.connect_to_leader().await;
        assert_eq!(wire.produce(&self.name, 0, batch).await.0, 0);
    }

    /// Each in a batch of its own.
    async fn write(&self, names: &str) {
        for name in names.split(' ') {
            self.append(batch_of(name)).await;
        }
    }

    async fn member(&self, kind: Kind, id: &str) -> Member {
        let consumer = match kind {
            Kind::Grpc => None,
            Kind::Kafka => {
                let mut wire = self.connect_to_leader().await;
                let session = Session::new(&self.name, id, id_of(&mut wire, &self.name).await);
                Some(Worker { wire, session })
            }
        };
        Member {
            client: self.broker.client.clone(),
            worker: v1::QueueWorker {
                group: self.name.clone(),
                member_id: id.into(),
                topics: vec![self.name.clone()],
                ..Default::default()
            },
            consumer,
        }
    }

    async fn state(&self) -> v1::QueuePartition {
        state(&self.broker.client, &self.name).await
    }

    /// Waits until the description has exactly this offset as a blocker. `idle` asks for messages meanwhile, and gets none.
    async fn wait_blocked(&self, idle: &mut Member, offset: u64, blocked: u64) {
        eventually!(format!("{blocked} are blocked behind offset {offset}"), {
            idle.expect("").await;
            eventually::check(self.state().await, |state| {
                let blockers = state.blockers.iter().map(|one| (one.offset, one.blocked));
                state.blocked == blocked && blockers.eq([(offset, blocked)])
            })
        })
        .await;
    }
}

fn owned<T: FromIterator<(String, String)>>(settings: &[(&str, &str)]) -> T {
    let pairs = settings.iter();
    pairs.map(|&(name, to)| (name.into(), to.into())).collect()
}

/// A worker that makes single calls.
struct Member {
    client: Client,
    worker: v1::QueueWorker,
    /// With this, it speaks Kafka's protocol.
    consumer: Option<Worker>,
}

fn delivery(offset: u64, payload: &[u8], deliveries: u32) -> String {
    let name = str::from_utf8(payload.trim_ascii_end()).expect("a name");
    assert_eq!(offset_of(name), offset, "{name}");
    match deliveries {
        1 => name.to_owned(),
        _ => format!("{name}*{deliveries}"),
    }
}

impl Member {
    /// `None` after a failure. Without a wait, it still gets what is there.
    async fn fetch(&mut self, max_wait_ms: u32) -> Option<Vec<String>> {
        let Some(consumer) = &mut self.consumer else {
            let request = v1::ReceiveRequest {
                worker: Some(self.worker.clone()),
                max_messages: MAX_MESSAGES,
                max_wait_ms,
                ..Default::default()
            };
            let reply = self.client.queues().receive(request).await.ok()?;
            let name = |one: &v1::QueueMessage| delivery(one.offset, &one.payload, one.deliveries);
            return Some(reply.messages.iter().map(name).collect());
        };
        let mut request = consumer.session.fetch(MAX_MESSAGES as i32, &[]);
        request.max_wait_ms = max_wait_ms as i32;
        let answers = consumer.exchange(&request).await;
        let name = |(record, count): (Record, i16)| {
            delivery(record.offset as u64, &record.value.unwrap(), count as u32)
        };
        let succeeded = answers.iter().all(|one| one.error_code == 0);
        succeeded.then(|| answers.iter().flat_map(delivered).map(name).collect())
    }

    /// Waits for these deliveries, in any order, and checks that there is no other.
    async fn expect(&mut self, names: &str) {
        let (mut expected, mut got) = (Vec::from_iter(names.split_whitespace()), Vec::new());
        let who = format!("{} of {}", self.worker.member_id, self.worker.group);
        eventually!(format!("{who} gets {names:?}"), {
            let is_complete = got.len() >= expected.len();
            got.extend(self.fetch(if is_complete { 0 } else { 1000 }).await?);
            is_complete.then_some(())
        })
        .await;
        expected.sort_unstable();
        got.sort_unstable();
        assert_eq!(got, expected, "{who}");
    }

    async fn finish(&mut self, action: QueueAction, name: &str) {
        let offset = offset_of(name);
        if let Some(consumer) = &mut self.consumer {
            let kind = match action {
                Accept => ACCEPT,
                Release => RELEASE,
                Reject => REJECT,
                other => panic!("{other:?} finishes nothing"),
            };
            let acks = [(offset as i64, offset as i64, &[kind][..])];
            return assert_eq!(consumer.acknowledge(&acks).await, 0, "{name}");
        }
        let request = v1::AcknowledgeRequest {
            group: self.worker.group.clone(),
            member_id: self.worker.member_id.clone(),
            topic: self.worker.group.clone(),
            offsets: vec![offset],
            action: action.into(),
            ..Default::default()
        };
        self.client.queues().acknowledge(request).await.unwrap();
    }

    /// Finishes a message, and then gets exactly `next`.
    async fn step(&mut self, action: QueueAction, name: &str, next: &str) {
        self.finish(action, name).await;
        self.expect(next).await;
    }
}
