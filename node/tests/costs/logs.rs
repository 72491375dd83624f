//! Topics of every kind, filled to a shape.

use crate::cluster::{Cluster, until};
use bytes::Bytes;
use imprint_proto::{
    batch::{BatchBuilder, HeaderValue, Message, ProducerStamp, UserHeader},
    limits::BatchLimits,
    v1,
};
use imprint_raft::seams::{Clock, Entropy};
use std::time::Duration;
use tokio::time::sleep;

/// A batch of [`MESSAGES`] large ones, and its share of the markers, has at most this size.
pub const BATCH_BYTES: u32 = 32 << 10;
const MESSAGES: u32 = 4;
pub const LARGE: usize = 7_900;
pub const SMALL: usize = 100;
/// Of so many batches, the first two are in a transaction that aborts, and the others in one that commits.
const CYCLE: usize = 8;
/// The time between [`Shape::expiring`] and the next batch.
pub const PAUSE: Duration = Duration::from_secs(4);

type Pairs = &'static [(&'static str, &'static str)];

const TRANSACTIONS: (&str, &str) = ("transactions", "true");
const KAFKA_BYTES: (&str, &str) = ("retention_in_kafka_bytes", "true");
const RETENTION_BYTES: (&str, &str) = ("retention_bytes", "1000GiB");

/// The first has an idempotent producer, and the others a transactional one. The history of the last two is compressed.
#[rustfmt::skip]
pub const TOPICS: [(&str, Pairs); 4] = [
    ("plain", &[]),
    ("transactional", &[TRANSACTIONS, RETENTION_BYTES, KAFKA_BYTES]),
    ("compacted", &[TRANSACTIONS, ("cleanup_policy", "compact,delete")]),
    ("tiered", &[TRANSACTIONS, RETENTION_BYTES, KAFKA_BYTES, ("tiered", "true"), ("local_retention_bytes", "0")]),
];

/// The active segment is five eighths full. The methods give the numbers of committed batches, at the same depth in every shape.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    pub partitions: u32,
    pub closed_segments: usize,
    /// A multiple of [`CYCLE`], but not 16: then [`Self::recent`] would lie beyond the end.
    pub segment_batches: usize,
}

impl Shape {
    fn near(self, segment: usize, eighths: usize) -> usize {
        (self.segment_batches * (8 * segment + eighths) / 8) / CYCLE * CYCLE + 3
    }

    pub fn first(self) -> usize {
        self.near(0, 4)
    }

    pub fn expiring(self) -> usize {
        self.near(1, 4)
    }

    pub fn old(self) -> usize {
        self.near(self.closed_segments - 1, 6)
    }

    pub fn recent(self) -> usize {
        self.near(self.closed_segments, 4)
    }
}

/// The first message of a batch. Compaction keeps it, unless it is aborted.
#[derive(Debug, Clone, Copy)]
pub struct Written {
    pub offset: u64,
    pub server_us: u64,
    pub record_us: u64,
}

#[derive(Debug)]
pub struct Log {
    pub topic: &'static str,
    pub partition: u32,
    pub raft_group: u64,
    pub batches: Vec<Written>,
    sequence: u32,
}

pub fn settings(pairs: &[(&str, &str)]) -> std::collections::HashMap<String, String> {
    let owned = |&(key, value): &(&str, &str)| (key.to_owned(), value.to_owned());
    pairs.iter().map(owned).collect()
}

impl Log {
    pub async fn create(
        cluster: &Cluster,
        (topic, pairs): (&'static str, Pairs),
        partitions: u32,
        segment_bytes: usize,
    ) -> Vec<Self> {
        let bytes = segment_bytes.to_string();
        let common = [
            ("segment_bytes", &bytes[..]),
            ("segment_ms", "1d"),
            ("retention_ms", "7d"),
        ];
        let create = v1::CreateTopicRequest {
            name: topic.into(),
            partitions,
            replication: 3,
            settings: settings(&[&common[..], pairs].concat()),
        };
        cluster.call(create).await;
        let log = |described: v1::PartitionDescription| Self {
            topic,
            partition: described.index,
            raft_group: described.partition_id,
            batches: Vec::new(),
            sequence: 0,
        };
        Vec::from_iter(cluster.describe(topic).await.into_iter().map(log))
    }

    /// Half of each payload can be compressed. Only the last message's key repeats.
    fn build(cluster: &Cluster, mut builder: BatchBuilder, payload_bytes: usize) -> BatchBuilder {
        for number in 1..=MESSAGES {
            let mut payload = vec![0; payload_bytes];
            cluster.outside.fill(&mut payload[..payload_bytes / 2]);
            let key = &payload[..if number == MESSAGES { 0 } else { 16 }];
            let key = [b"key", key].concat();
            let message = Message {
                origin_timestamp_us: cluster.outside.now_micros(),
                payload: &payload,
                headers: &[UserHeader::new("imprint.key", HeaderValue::Raw(&key))],
                ..Message::default()
            };
            builder.push(message).unwrap();
        }
        builder
    }

    fn request(&self, batch: Bytes) -> v1::SendRequest {
        v1::SendRequest {
            topic: self.topic.into(),
            partition: self.partition,
            batch,
            ..Default::default()
        }
    }

    /// A batch without a producer.
    pub fn append(&self, cluster: &Cluster, payload_bytes: usize) -> v1::SendRequest {
        let builder = BatchBuilder::new(BatchLimits::default());
        let batch = Self::build(cluster, builder, payload_bytes).build();
        self.request(batch.unwrap().into_bytes())
    }

    pub async fn produce(&mut self, cluster: &Cluster, producer: (u64, u32), payload_bytes: usize) {
        let builder = match self.topic {
            "plain" => BatchBuilder::for_producer(BatchLimits::default()),
            _ => BatchBuilder::for_transaction(BatchLimits::default()),
        };
        let stamp = ProducerStamp {
            producer_id: producer.0,
            epoch: producer.1 as u16,
            first_sequence: self.sequence,
        };
        let record_us = cluster.outside.now_micros();
        let batch = Self::build(cluster, builder, payload_bytes).build_stamped(stamp);
        let sent = cluster.call(self.request(batch.unwrap().into_bytes()));
        let sent = sent.await;
        self.sequence += MESSAGES;
        self.batches.push(Written {
            offset: sent.base_offset,
            server_us: sent.base_timestamp_us,
            record_us,
        });
    }
}

pub async fn idempotent_producer(cluster: &Cluster) -> (u64, u32) {
    let producer = cluster.call(v1::InitProducerRequest::default()).await;
    (producer.producer_id, producer.epoch)
}

pub async fn fill(cluster: &Cluster, shape: Shape) -> Vec<Log> {
    let tiering = v1::SetTieringRequest {
        url: "s3://costs".into(),
        ..Default::default()
    };
    cluster.call(tiering).await;
    let mut logs = Vec::new();
    for topic in TOPICS {
        let segment_bytes = shape.segment_batches * BATCH_BYTES as usize;
        logs.extend(Log::create(cluster, topic, shape.partitions, segment_bytes).await);
    }
    let idempotent = idempotent_producer(cluster).await;
    let init = v1::InitTransactionsRequest {
        transactional_id: "writer".into(),
        timeout_ms: 600_000,
        token: 1,
    };
    let mut producer = cluster.call(init).await.producer.unwrap();
    let closed = shape.closed_segments * shape.segment_batches;
    let all = closed + shape.segment_batches * 5 / 8;
    for number in 0..all {
        if number == closed {
            compact(cluster).await;
        }
        let (plain, others) = logs.split_at_mut(shape.partitions as usize);
        if matches!(number % CYCLE, 0 | 2) {
            let partitions = others.iter().map(|log| v1::PartitionRef {
                topic: log.topic.into(),
                partition: log.partition,
            });
            let add = v1::AddToTransactionRequest {
                producer: Some(producer.clone()),
                partitions: partitions.collect(),
            };
            cluster.call(add).await;
        }
        for log in plain {
            log.produce(cluster, idempotent, LARGE).await;
        }
        for log in &mut *others {
            let producer = (producer.producer_id, producer.epoch);
            log.produce(cluster, producer, LARGE).await;
        }
        if matches!(number % CYCLE, 1 | 7) || number + 1 == all {
            let end = v1::EndTransactionRequest {
                producer: Some(producer.clone()),
                commit: number % CYCLE != 1,
                wait_for_markers: true,
            };
            let next = cluster.call(end).await.producer.unwrap();
            if std::mem::replace(&mut producer, next) != producer {
                others.iter_mut().for_each(|log| log.sequence = 0);
            }
        }
        let is_pause = number == shape.expiring();
        sleep(PAUSE * u32::from(is_pause) + Duration::from_millis(2)).await;
    }
    until("the closed segments are evicted", async || {
        let all = cluster.describe("tiered").await;
        let segment_bytes = shape.segment_batches as u64 * u64::from(BATCH_BYTES);
        let is_done = all.iter().all(|one| one.bytes <= segment_bytes);
        is_done.then_some(()).ok_or(all)
    })
    .await;
    logs
}

/// Closes the active segments of the compacted topic, and waits for a pass over all of it.
async fn compact(cluster: &Cluster) {
    let mut request = v1::CompactTopicRequest {
        topic: "compacted".into(),
        ..Default::default()
    };
    let targets = cluster.call(request.clone()).await.partitions;
    let targets = targets.iter().map(|one| (one.partition, one.target_offset));
    request.target_offsets = targets.collect();
    until("compaction ends", async || {
        let all = cluster.call(request.clone()).await.partitions;
        let is_done = all.iter().all(|one| one.clean_offset >= one.target_offset);
        is_done.then_some(()).ok_or(all)
    })
    .await;
}
