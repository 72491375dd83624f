//! A cluster of one node without a scrub, and its aged partitions.

use crate::simulated::{Outside, until};
use bytes::Bytes;
use imprint_node_base::config::{HostPort, NodeConfig, Settings};
use imprint_node_base::request::CallContext;
use imprint_node_core::calls::Unary;
use imprint_node_server::{
    dev::DevCluster,
    node::{Node, RunningNode, Seams},
};
use imprint_proto::{
    batch::{BatchBuilder, HeaderValue, Message, ProducerStamp, UserHeader},
    ids::NodeId,
    limits::BatchLimits,
    v1,
};
use imprint_raft::{
    disk::{Disk, InlineOffload, Io, OpenMode, SimDisk},
    meta::MemMeta,
    seams::{Clock, Entropy},
};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::sleep;

pub struct Topic {
    pub name: &'static str,
    settings: &'static [(&'static str, &'static str)],
    /// The ends of the names of the files that are damaged in this topic.
    pub files: &'static [&'static str],
}

const UNCOMPRESSED: (&str, &str) = ("compression", "uncompressed");

/// Each segment has two blocks of its index, except in the topic whose batches are packed.
#[rustfmt::skip]
pub const TOPICS: [Topic; 4] = [
    Topic { name: "segments", settings: &[UNCOMPRESSED], files: &[".seg", ".idx"] },
    Topic {
        name: "packed",
        settings: &[("compression", "zstd"), ("segment_bytes", "64KiB")],
        files: &[".seg", ".digest", "/producers", "/snapshot"],
    },
    Topic {
        name: "history",
        settings: &[UNCOMPRESSED, ("cleanup_policy", "compact,delete"), ("compress_history", "false"), ("min_compaction_lag_ms", "1d")],
        files: &["history/.seg", "history/.idx"],
    },
    Topic {
        name: "compressed",
        settings: &[UNCOMPRESSED, ("compress_history", "true")],
        files: &["history/.seg", "history/.idx", "history/manifest.a", "history/manifest.b", "/kafka-bytes"],
    },
];

/// The node's own retention deletes nothing, but counts Kafka's bytes.
const COMMON: [(&str, &str); 6] = [
    ("segment_bytes", "100KiB"),
    ("segment_ms", "1d"),
    ("retention_ms", "none"),
    ("retention_bytes", "1000GiB"),
    ("retention_in_kafka_bytes", "true"),
    ("transactions", "true"),
];

/// Five batches fill a segment.
const MESSAGES: u32 = 3;
const PAYLOAD_BYTES: usize = 6_400;
/// Of so many batches, the first two are in a transaction that aborts, and the others in one that commits.
const CYCLE: u32 = 12;
const BATCHES: u32 = 24;
/// Inside a batch of the second segment.
const TRIMMED: u64 = 20;

/// The contents of a data directory.
pub type Files = BTreeMap<PathBuf, Bytes>;

pub struct Single {
    pub running: RunningNode,
    pub outside: Arc<Outside>,
    disk: SimDisk,
}

fn disk_with(files: &Files) -> SimDisk {
    let disk = SimDisk::new();
    // Without it, a restart would look like a restore from a copy.
    disk.create_dir_all(Path::new("/data/meta")).unwrap();
    for (path, bytes) in files {
        disk.create_dir_all(path.parent().unwrap()).unwrap();
        let file = disk.open(path, OpenMode::Truncate).unwrap();
        file.write_all_at(&[bytes], 0).unwrap();
    }
    disk
}

impl Single {
    /// Starts on a copy of `files`, and returns once the replicas that open have a leader.
    pub async fn start(outside: &Arc<Outside>, files: &Files) -> Self {
        let mut config = NodeConfig::loopback(NodeId(1), "/data".into(), 11, 21, 31);
        config.seeds = vec![HostPort::new("127.0.0.1", 21)];
        config.storage.scrub_bytes_per_second = 0;
        let settings = [
            ("kafka.listeners", "127.0.0.1:41"),
            ("storage.disk_reserve", "64KiB"),
        ];
        let disk = disk_with(files);
        let seams = Seams {
            io: Io::new(
                Arc::new(disk.clone()),
                Arc::new(InlineOffload),
                outside.clone(),
            ),
            net: outside.clone(),
            entropy: outside.clone(),
            open_meta: |_| Ok(Arc::new(MemMeta::default())),
        };
        let started = Node::start(
            NodeConfig {
                settings: Settings::from_pairs(&settings).unwrap(),
                ..config
            },
            seams,
        );
        let running = started.await.unwrap();
        running.wait_ready().await.unwrap();
        let groups = running.raft_groups();
        let dirs = disk.list(Path::new("/data/groups")).unwrap();
        until("the replicas open, or are down", async || {
            let (open, down) = (groups.all(), groups.down_groups());
            let leaders = open.iter().filter(|group| group.is_leader()).count();
            (leaders + down.len() >= dirs.len())
                .then_some(())
                .ok_or((leaders, down))
        })
        .await;
        let outside = Arc::clone(outside);
        Self {
            running,
            outside,
            disk,
        }
    }

    pub async fn stop(self) {
        let nodes = vec![self.running];
        DevCluster { nodes }.shutdown().await;
    }

    async fn call<R: Unary + Clone>(&self, request: R) -> R::Response {
        until(R::PATH, async || {
            let context = CallContext::node(Duration::from_secs(5));
            self.running.core().call(request.clone(), &context).await
        })
        .await
    }

    /// Returns the Raft group of its only partition.
    async fn create(&self, topic: &Topic) -> u64 {
        let settings = COMMON.iter().chain(topic.settings);
        let settings = settings.map(|&(key, value)| (key.to_owned(), value.to_owned()));
        let create = v1::CreateTopicRequest {
            name: topic.name.into(),
            partitions: 1,
            replication: 1,
            settings: settings.collect(),
        };
        self.call(create).await;
        let describe = v1::DescribePartitionsRequest {
            topic: topic.name.into(),
            ..Default::default()
        };
        self.call(describe).await.partitions[0].partition_id
    }

    /// A third of each payload can be compressed.
    fn batch(&self, stamp: ProducerStamp) -> Bytes {
        let mut builder = BatchBuilder::for_transaction(BatchLimits::default());
        for _ in 0..MESSAGES {
            let mut payload = vec![0; PAYLOAD_BYTES];
            self.outside.fill(&mut payload[..PAYLOAD_BYTES * 2 / 3]);
            let key = UserHeader::new("imprint.key", HeaderValue::Raw(&payload[..16]));
            let message = Message {
                origin_timestamp_us: self.outside.now_micros(),
                payload: &payload,
                headers: &[key],
                ..Message::default()
            };
            builder.push(message).unwrap();
        }
        builder.build_stamped(stamp).unwrap().into_bytes()
    }

    async fn fill(&self) {
        let init = v1::InitTransactionsRequest {
            transactional_id: "writer".into(),
            timeout_ms: 600_000,
            token: 1,
        };
        let (mut producer, mut first_sequence) = (self.call(init).await.producer.unwrap(), 0);
        for number in 0..BATCHES {
            let partitions = TOPICS.iter().map(|topic| v1::PartitionRef {
                topic: topic.name.into(),
                partition: 0,
            });
            let add = v1::AddToTransactionRequest {
                producer: Some(producer.clone()),
                partitions: partitions.collect(),
            };
            self.call(add).await;
            let batch = self.batch(ProducerStamp {
                producer_id: producer.producer_id,
                epoch: producer.epoch as u16,
                first_sequence,
            });
            for topic in &TOPICS {
                let send = v1::SendRequest {
                    topic: topic.name.into(),
                    batch: batch.clone(),
                    ..Default::default()
                };
                self.call(send).await;
            }
            first_sequence += MESSAGES;
            sleep(Duration::from_millis(5)).await;
            if [1, CYCLE - 1].contains(&(number % CYCLE)) {
                let end = v1::EndTransactionRequest {
                    producer: Some(producer.clone()),
                    commit: number % CYCLE != 1,
                    wait_for_markers: true,
                };
                let next = self.call(end).await.producer.unwrap();
                if std::mem::replace(&mut producer, next) != producer {
                    first_sequence = 0;
                }
                sleep(Duration::from_millis(5)).await;
            }
        }
    }
}

/// The files of a node that has filled and trimmed each of [`TOPICS`] and has stopped, and those topics' Raft groups.
pub async fn aged_files(outside: &Arc<Outside>) -> (Files, Vec<u64>) {
    let node = Single::start(outside, &Files::new()).await;
    let mut groups = Vec::new();
    for topic in &TOPICS {
        groups.push(node.create(topic).await);
    }
    node.fill().await;
    for topic in &TOPICS {
        let at = Some(v1::position::At::Offset(TRIMMED));
        let trim = v1::TrimPartitionRequest {
            topic: topic.name.into(),
            before: Some(v1::Position { at }),
            ..Default::default()
        };
        node.call(trim).await;
    }
    // Closed segments are adopted and compressed, and Kafka's bytes are counted.
    sleep(Duration::from_secs(120)).await;
    let compressed = node.running.raft_groups().get(groups[3]).unwrap();
    let catalog = compressed.journal().catalog();
    let is_compressed = |hash| catalog.expansion(hash).is_some();
    assert!(
        catalog
            .rows
            .iter()
            .any(|row| is_compressed(row.segment.hash))
    );
    let disk = node.disk.clone();
    node.stop().await;
    let read = |path: PathBuf| (path.clone(), disk.contents(&path).unwrap().into());
    (disk.files().into_iter().map(read).collect(), groups)
}
