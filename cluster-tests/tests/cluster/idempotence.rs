//! Idempotent producers against a cluster in trouble: every batch is sent until it is acknowledged, some again afterwards, and
//! each is in the log once.
//!
//! `IDEMPOTENCE_SECONDS` sets how long (default 25; 600 in the long run).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use imprint_client::{
    Client, ClientOptions, PollOptions, Position, RetryUnknown, SendOptions, TrimTopic, v1,
};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_corpus::eventually;
use imprint_proto::batch::{
    BatchBuilder, Message, ProducerBatch, ProducerStamp, StampedBatch, split_batches,
};
use imprint_proto::limits::BatchLimits;
use tokio::task::JoinSet;

const TOPIC: &str = "payments";
const PRODUCERS: usize = 4;
/// Batches that a producer has under way.
const IN_FLIGHT: usize = 5;
/// Of so many acknowledged batches back some are sent again: less than what a partition remembers.
const AGAIN: usize = 20;

fn seconds() -> u64 {
    let seconds = std::env::var("IDEMPOTENCE_SECONDS").ok();
    seconds.map_or(25, |text| {
        text.parse().expect("IDEMPOTENCE_SECONDS is a number")
    })
}

async fn init_producer(cluster: &Cluster, name: &str) -> v1::InitProducerResponse {
    let given = cluster.init_producer(1, name).await;
    given.expect("the cluster is ready")
}

/// A batch whose messages name their producer and their sequence.
fn batch(stamp: ProducerStamp, messages: u32) -> ProducerBatch {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    for n in 0..messages {
        let text = format!(
            "{} {} {:200}",
            stamp.producer_id,
            stamp.first_sequence + n,
            ""
        );
        let message = Message {
            payload: text.as_bytes(),
            ..Message::default()
        };
        builder.push(message).expect("within the limits");
    }
    builder.build_stamped(stamp).expect("messages")
}

/// A batch and where it is known to be.
struct Sent {
    first_sequence: u32,
    messages: u32,
    batch: ProducerBatch,
    offset: Option<u64>,
}

struct Producer {
    id: u64,
    client: Client,
    sent: Vec<Sent>,
    /// Index of the first that is not acknowledged.
    first_open: usize,
    repeats: u64,
}

impl Producer {
    fn push(&mut self) {
        let last = self.sent.last();
        let first_sequence = last.map_or(0, |last| last.first_sequence + last.messages);
        let stamp = ProducerStamp {
            producer_id: self.id,
            epoch: 0,
            first_sequence,
        };
        let messages = 1 + first_sequence % 3;
        self.sent.push(Sent {
            first_sequence,
            messages,
            batch: batch(stamp, messages),
            offset: None,
        });
    }

    /// Sends what is open, and one that is not, all at once.
    async fn round(&mut self) {
        let mut indexes: Vec<usize> = (self.first_open..self.sent.len()).collect();
        let back = rand::random_range(1..=AGAIN);
        indexes.extend(self.first_open.checked_sub(back));
        let options = SendOptions {
            retry_unknown: RetryUnknown::Yes,
            ..SendOptions::default()
        };
        let sends = indexes.iter().map(|at| {
            let batch = &self.sent[*at].batch;
            self.client.send(TOPIC, 0, batch, options)
        });
        for (at, answer) in indexes.iter().zip(join_all(sends).await) {
            let sent = &mut self.sent[*at];
            let who = format!("producer {}, sequence {}", self.id, sent.first_sequence);
            let stored = match answer {
                Ok(stored) => stored,
                // One before it is still open, or nobody answered for long: it comes again.
                Err(error) if error.is_transient() => continue,
                Err(error) => panic!("{who}: {error}"),
            };
            if let Some(offset) = sent.offset {
                assert!(stored.duplicate, "{who}: stored a second time");
                assert_eq!(stored.base_offset, offset, "{who}");
            }
            let last = stored.base_offset + u64::from(sent.messages) - 1;
            assert_eq!(stored.last_offset, last, "{who}");
            sent.offset = Some(stored.base_offset);
            self.repeats += u64::from(stored.duplicate);
        }
        let open = self.sent.iter().skip(self.first_open);
        self.first_open += open.take_while(|sent| sent.offset.is_some()).count();
    }

    async fn run(mut self, stop: Arc<AtomicBool>, acknowledged: Arc<AtomicU64>) -> Self {
        let mut stopped_at = None;
        while !stop.load(Ordering::Acquire) || self.first_open < self.sent.len() {
            let stops = stop.load(Ordering::Acquire);
            while !stops && self.sent.len() < self.first_open + IN_FLIGHT {
                self.push();
            }
            let before = self.first_open;
            self.round().await;
            let more = (self.first_open - before) as u64;
            acknowledged.fetch_add(more, Ordering::AcqRel);
            if stops {
                let since = stopped_at.get_or_insert_with(Instant::now);
                assert!(
                    since.elapsed() < PATIENCE,
                    "producer {} never ends",
                    self.id
                );
            }
        }
        self
    }
}

/// What happens to the cluster, one after the other.
async fn trouble(cluster: &mut Cluster, round: u64) {
    match round % 4 {
        0 => {
            let leader = cluster.leader_of(TOPIC).await;
            cluster.kill(leader);
            tokio::time::sleep(Duration::from_secs(2)).await;
            cluster.start_node(leader);
        }
        1 => {
            let leader = cluster.leader_of(TOPIC).await;
            cluster.links.isolate(leader);
            tokio::time::sleep(Duration::from_secs(3)).await;
            cluster.links.heal();
        }
        2 => {
            // What is kept is more than what producers may send again.
            let trim = TrimTopic {
                topic: TOPIC.to_owned(),
                partitions: Vec::new(),
                before: Position::Last(200),
                dry_run: false,
            };
            let trimmed = cluster.client().admin().trim_topic(trim).await;
            assert!(trimmed.expect("a ready cluster")[0].reason.is_empty());
        }
        _ => {
            cluster.kill_all();
            (1..=3).for_each(|id| cluster.start_node(id));
        }
    }
    cluster.wait_ready().await;
}

/// The kept batches of a node's replica: by producer their first sequences and offsets. Then the end of the log.
async fn stored_on(cluster: &Cluster, node: u64) -> (BTreeMap<u64, Vec<(u32, u64)>>, u64) {
    let client = cluster.client();
    let mut found: BTreeMap<u64, Vec<(u32, u64)>> = BTreeMap::new();
    let mut position = Position::First;
    loop {
        let options = PollOptions {
            at_node: Some(node),
            ..PollOptions::default()
        };
        let reply = client.poll(TOPIC, 0, position, options).await;
        let reply = reply.expect("every node serves");
        if reply.batches.is_empty() {
            return (found, reply.next_offset);
        }
        position = Position::Offset(reply.next_offset);
        for bytes in split_batches(reply.batches) {
            let batch = StampedBatch::verify_unbound(bytes.expect("whole")).expect("sound");
            let stamp = batch.producer().expect("nobody else writes here");
            let own = found.entry(stamp.producer_id).or_default();
            own.push((stamp.first_sequence, batch.base_offset()));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_batch_of_a_producer_that_never_gives_up_is_stored_once_and_in_order() {
    let mut cluster = Cluster::start().await;
    cluster.wait_version(2).await;
    cluster
        .create_topic(TOPIC, &[("segment_bytes", "64KiB")])
        .await;
    let (stop, acknowledged) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let mut running = JoinSet::new();
    for _ in 0..PRODUCERS {
        let producer = Producer {
            id: init_producer(&cluster, "").await.producer_id,
            client: cluster.client_with(ClientOptions {
                deadline: Duration::from_secs(2),
                attempt_timeout: Duration::from_secs(1),
                ..ClientOptions::default()
            }),
            sent: Vec::new(),
            first_open: 0,
            repeats: 0,
        };
        running.spawn(producer.run(Arc::clone(&stop), Arc::clone(&acknowledged)));
    }
    let begin = Instant::now();
    let mut rounds = 0;
    while begin.elapsed() < Duration::from_secs(seconds()) || rounds < 4 {
        let goal = acknowledged.load(Ordering::Acquire) + 100;
        eventually!(
            "acknowledgements go on",
            acknowledged.load(Ordering::Acquire),
            |count| *count >= goal
        )
        .await;
        trouble(&mut cluster, rounds).await;
        rounds += 1;
    }
    stop.store(true, Ordering::Release);
    let mut producers = Vec::new();
    while let Some(producer) = running.join_next().await {
        producers.push(producer.expect("nothing was wrong"));
    }

    let messages = producers.iter().flat_map(|p| &p.sent);
    let messages: u64 = messages.map(|sent| u64::from(sent.messages)).sum();
    let repeats: u64 = producers.iter().map(|p| p.repeats).sum();
    println!("{rounds} rounds of trouble, {messages} messages, {repeats} repeats answered");
    assert!(repeats > 0);
    for node in 1..=3 {
        eventually!(
            "the replica has everything",
            cluster.client().offsets(TOPIC, &[], Some(node)).await,
            |offsets| {
                offsets
                    .as_ref()
                    .is_ok_and(|all| all.iter().all(|p| p.commit_offset >= messages))
            }
        )
        .await
        .unwrap();
        let (found, end) = stored_on(&cluster, node).await;
        // Offsets are dense: so nothing is there twice, of what was trimmed neither.
        assert_eq!(end, messages, "node {node}");
        for producer in &producers {
            let acknowledged = producer.sent.iter().map(|sent| {
                let offset = sent.offset.expect("all were acknowledged");
                (sent.first_sequence, offset)
            });
            let all: Vec<(u32, u64)> = acknowledged.collect();
            assert!(all.is_sorted_by_key(|(_, offset)| *offset), "in order");
            let kept = found.get(&producer.id).map_or(&[][..], Vec::as_slice);
            assert!(all.ends_with(kept), "node {node}, producer {}", producer.id);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_takes_a_name_over_fences_the_one_before() {
    let cluster = Cluster::start().await;
    cluster.wait_version(2).await;
    cluster.create_topic(TOPIC, &[]).await;
    let old = init_producer(&cluster, "billing").await;
    let new = init_producer(&cluster, "billing").await;
    assert_eq!(new.producer_id, old.producer_id);
    assert!(new.epoch > old.epoch);
    let client = cluster.client();
    let send = async |epoch: u32, first_sequence| {
        let stamp = ProducerStamp {
            producer_id: old.producer_id,
            epoch: u16::try_from(epoch).expect("few"),
            first_sequence,
        };
        let options = SendOptions::default();
        client.send(TOPIC, 0, &batch(stamp, 1), options).await
    };
    // Nobody else has written here. The partition's leader may hear of the new epoch a moment later.
    let mut stored = 0;
    let fenced = loop {
        match send(old.epoch, stored).await {
            Ok(_) => stored += 1,
            Err(refused) => break refused,
        }
    };
    assert_eq!(fenced.reason(), Some("PRODUCER_FENCED"));
    for sequence in 0..2 {
        let sent = send(new.epoch, sequence).await.expect("it goes on");
        assert_eq!(sent.base_offset, u64::from(stored + sequence));
        let fenced = send(old.epoch, stored).await.expect_err("taken over");
        assert_eq!(fenced.reason(), Some("PRODUCER_FENCED"));
    }
}
