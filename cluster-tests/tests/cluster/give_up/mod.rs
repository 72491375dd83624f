//! Damage that no replica can repair is given up, and costs nothing else.

mod copies;
mod cuts;
mod markers;
mod unknown_end;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use imprint_client::{TransactionOptions, TransactionalProducer};
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::disk;
use imprint_cluster_tests::tamper::flip_bit;
use imprint_corpus::eventually;
use imprint_proto::batch::{HEADER_LEN, StampedBatch, split_batches};
use serde_json::Value;

use crate::mirror::ok;

/// A batch in a stopped node's segment.
pub struct Stored {
    pub batch: StampedBatch,
    path: PathBuf,
    position: u64,
}

impl Stored {
    pub fn damage(&self) {
        flip_bit(&self.path, self.position + HEADER_LEN as u64 + 20);
    }

    fn contains(&self, text: &str) -> bool {
        let bytes = self.batch.to_contiguous();
        bytes.windows(text.len()).any(|it| it == text.as_bytes())
    }
}

pub fn stored(cluster: &Cluster, node: u64, group: u64) -> Vec<Stored> {
    let mut all = Vec::new();
    for segment in disk::segments(&cluster.node(node).data_dir, group).unwrap() {
        let batches = split_batches(Bytes::from(segment.batches.clone()));
        all.extend(
            batches
                .zip(segment.starts())
                .map(|(bytes, position)| Stored {
                    batch: StampedBatch::verify(bytes.unwrap(), group).unwrap(),
                    path: segment.path.clone(),
                    position,
                }),
        );
    }
    all
}

pub fn markers(cluster: &Cluster, group: u64) -> Vec<Stored> {
    let mut all = stored(cluster, 1, group);
    all.retain(|it| it.batch.marker().is_some());
    all
}

pub async fn lone_node(program: PathBuf) -> Cluster {
    let mut cluster = Cluster::prepare_growing(1, 0).await;
    cluster.enable_kafka();
    cluster.use_binary(1, program);
    cluster.start_all().await;
    cluster
}

/// Returns the id of its Raft group.
pub async fn create(cluster: &Cluster, topic: &str, flags: &str) -> u64 {
    ok(
        cluster,
        &format!(
            "topic create {topic} --set compression=uncompressed --set transactions=true {flags}"
        ),
    );
    let topic = cluster.client().admin().get_topic(topic).await.unwrap();
    topic.partitions[0].partition_id
}

pub async fn producer(cluster: &Cluster, id: &str) -> TransactionalProducer {
    let client = cluster.client();
    client
        .transactional_producer(id, TransactionOptions::default())
        .await
        .unwrap()
}

/// `target` is a topic and flags.
pub fn produce(cluster: &Cluster, target: &str, lines: &str) {
    let input = cluster.dir().join("input");
    fs::write(&input, lines).unwrap();
    ok(
        cluster,
        &format!("produce {target} --file {}", input.display()),
    );
}

fn numbers(range: impl Iterator<Item = u64>) -> String {
    String::from_iter(range.map(|number| format!("{number}\n")))
}

/// Does what the manual says, with this program. Returns the dry run.
pub fn give_up_with(program: &Path, data_dir: &Path, group: u64) -> Value {
    let repair = |flags: &str| {
        let mut command = Command::new(program);
        command
            .args(["log", "repair"])
            .arg(data_dir)
            .args(flags.split_whitespace())
            .output()
            .unwrap()
    };
    repair("");
    let dry_run = repair(&format!("--give-up {group} --dry-run -o json"));
    let plan: Value =
        serde_json::from_slice(&dry_run.stdout).unwrap_or_else(|_| panic!("{dry_run:?}"));
    let lost = match plan["gaps"].as_array() {
        Some(gaps) => Vec::from_iter(
            gaps.iter()
                .map(|gap| format!("{}..{}", gap["from_offset"], gap["to_offset"])),
        )
        .join(","),
        None => format!("{}..{}", plan["lost_from_offset"], plan["lost_to_offset"]),
    };
    let done = repair(&format!("--give-up {group} --lose-offsets {lost} -yy"));
    // 5: another Raft group is damaged too.
    assert!(matches!(done.status.code(), Some(0 | 5)), "{done:?}");
    plan
}

pub fn give_up(cluster: &Cluster, node: u64, group: u64) -> Value {
    give_up_with(&binary(), &cluster.node(node).data_dir, group)
}

/// What a committed reader gets.
pub fn read(cluster: &Cluster, topic: &str) -> String {
    String::from_utf8(
        cluster
            .imprint(&["consume", topic, "-e", "--timeout", "2"])
            .stdout,
    )
    .unwrap()
}

pub async fn wait_read(cluster: &Cluster, topic: &str, expected: &str) {
    eventually!(
        format!("{topic} is read"),
        read(cluster, topic),
        |read| read == expected
    )
    .await;
}

async fn wait_healthy(cluster: &Cluster) {
    eventually!(
        "all is well",
        cluster.imprint(&["cluster", "health"]),
        |health| health.stdout.starts_with(b"healthy")
    )
    .await;
}
