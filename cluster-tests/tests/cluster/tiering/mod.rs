//! Tiered storage in clusters of real processes.

mod azure;
#[cfg(target_os = "linux")]
mod bench;
mod distant;
mod moves;
mod restore;
mod s3;

use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use imprint_client::{
    BatchBuilder, BatchLimits, Client, ClientError, Code, Message, PollOptions, Position,
    SendOptions, v1,
};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_cluster_tests::kafka_batches;
use imprint_cluster_tests::load::payloads_in;
use imprint_cluster_tests::seaweed::{BUCKET, KEY_ID, SECRET, Seaweed};
use imprint_cluster_tests::tamper::noise;
use imprint_corpus::eventually;
use serde_json::Value;

const TOPIC: &str = "archive";
/// The unit in which tests write and read is one batch of 1 MiB.
const MESSAGES_PER_MIB: u64 = 32;
const MESSAGE_BYTES: usize = (1 << 20) / MESSAGES_PER_MIB as usize;

/// The payload at an offset, so that an audit of any size needs no ledger. A batch does not compress, so it takes its size in the bucket.
fn payload(offset: u64) -> Vec<u8> {
    const STARTS: usize = 2 << 20;
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| noise(STARTS + MESSAGE_BYTES));
    let noise = &NOISE[offset as usize * (MESSAGE_BYTES + 1) % STARTS..];
    [&offset.to_be_bytes(), &noise[8..MESSAGE_BYTES]].concat()
}

fn offsets(mibs: Range<u64>) -> Range<u64> {
    mibs.start * MESSAGES_PER_MIB..mibs.end * MESSAGES_PER_MIB
}

/// One attempt to append a MiB at its place. Succeeds if an earlier attempt has stored it.
async fn try_write(client: &Client, mib: u64) -> Result<(), ClientError> {
    let (mut batch, offsets) = (
        BatchBuilder::new(BatchLimits::default()),
        offsets(mib..mib + 1),
    );
    let options = SendOptions {
        expected_offset: Some(offsets.start),
        ..SendOptions::default()
    };
    for payload in offsets.map(payload) {
        let message = Message {
            payload: &payload,
            ..Message::default()
        };
        batch.push(message).unwrap();
    }
    match client
        .send(TOPIC, 0, &batch.build().unwrap(), options)
        .await
    {
        Err(error) if error.reason() != Some("OFFSET_MISMATCH") => Err(error),
        _ => Ok(()),
    }
}

async fn write(client: &Client, mibs: Range<u64>) {
    for mib in mibs {
        eventually!(
            format!("MiB {mib} is written"),
            try_write(client, mib).await
        )
        .await;
    }
}

/// Checks one poll of a replica, and returns the offset after it. An error is never one that would make a consumer skip or stop.
async fn try_read(client: &Client, node: u64, from: u64) -> Result<u64, ClientError> {
    let options = PollOptions {
        at_node: Some(node),
        max_bytes: 4 << 20,
        ..PollOptions::default()
    };
    let reply = client.poll(TOPIC, 0, Position::Offset(from), options).await;
    let reply = reply.inspect_err(|error| {
        let is_final = matches!(error.code(), Code::OutOfRange | Code::DataLoss);
        assert!(!is_final, "offset {from} on node {node}: {error}");
    })?;
    let payloads = payloads_in(reply.batches);
    assert_eq!(reply.next_offset, from + payloads.len() as u64);
    for (offset, found) in (from..).zip(payloads) {
        assert!(found == payload(offset), "offset {offset} on node {node}");
    }
    Ok(reply.next_offset)
}

/// Reads with `read`, which returns the offset to go on from.
async fn read_all(mibs: Range<u64>, mut read: impl AsyncFnMut(u64) -> Result<u64, String>) {
    let Range { mut start, end } = offsets(mibs);
    let mut deadline = Instant::now() + PATIENCE;
    while start < end {
        match read(start).await {
            Ok(next) if next > start => (start, deadline) = (next, Instant::now() + PATIENCE),
            stuck => {
                assert!(Instant::now() < deadline, "at offset {start}: {stuck:?}");
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

async fn audit(cluster: &Cluster, node: u64, mibs: Range<u64>) {
    let client = cluster.client();
    read_all(mibs, async |from| {
        let next = try_read(&client, node, from).await;
        next.map_err(|error| format!("node {node}: {error}"))
    })
    .await;
}

async fn audit_kafka(cluster: &Cluster, node: u64, mibs: Range<u64>) {
    read_all(mibs, async |mut next| {
        let batches = kafka_batches::fetch_once(cluster, node, TOPIC, next as i64);
        let batches = batches.map_err(|error| {
            assert!(
                error.is_retriable(),
                "offset {next} on node {node}: {error:?}"
            );
            format!("node {node}: {error:?}")
        })?;
        for record in batches.into_iter().flat_map(|(_, batch)| batch.records) {
            let is_same = record.offset == next as i64 && record.value.unwrap() == payload(next);
            assert!(is_same, "offset {next} on node {node}");
            next += 1;
        }
        Ok(next)
    })
    .await;
}

/// Runs a command that must succeed, and returns its JSON.
fn run(cluster: &Cluster, line: &str) -> Value {
    let arguments = line.split(' ').chain(["--timeout", "60", "-o", "json"]);
    serde_json::from_slice(&cluster.imprint_ok(&Vec::from_iter(arguments))).unwrap()
}

/// The value of a node's metric without labels.
fn metric(cluster: &Cluster, node: u64, name: &str) -> f64 {
    let (page, name) = (cluster.metrics(node), format!("imprint_{name} "));
    let value = page.lines().find_map(|line| line.strip_prefix(&name));
    value
        .unwrap_or_else(|| panic!("node {node} lacks {name}"))
        .parse()
        .unwrap()
}

/// Of each replica that answers.
async fn histories(cluster: &Cluster) -> Vec<v1::ReplicaHistory> {
    let described = cluster.client().admin().describe_partitions(TOPIC).await;
    let replicas = described.into_iter().flatten().flat_map(|one| one.replicas);
    replicas.filter_map(|replica| replica.history).collect()
}

/// Waits for as long as the remaining work falls, since a slow machine needs minutes to tier a large topic.
async fn wait_for_zero(what: &str, mut remaining: impl AsyncFnMut() -> u64) {
    let mut lowest = u64::MAX;
    while lowest > 0 {
        let before = lowest;
        eventually!(what, {
            lowest = before.min(remaining().await);
            eventually::check(lowest, |lowest| *lowest < before)
        })
        .await;
    }
}

/// Waits until all replicas, of which there are this many, have dropped their copies of everything below `mib`.
async fn wait_evicted(cluster: &Cluster, replicas: usize, mib: u64) {
    wait_for_zero("the replicas evict", async || {
        let (histories, end) = (histories(cluster).await, mib * MESSAGES_PER_MIB);
        let kept = |at: &v1::ReplicaHistory| end.saturating_sub(at.local_start_offset);
        match histories.len() == replicas {
            true => histories.iter().map(kept).sum(),
            false => u64::MAX,
        }
    })
    .await;
}

/// Writes the file of credentials that nodes read.
fn set_secret(s3: &Seaweed, secret: &str) -> String {
    let path = s3.dir().join("credentials");
    let text = format!("aws_access_key_id = {KEY_ID}\naws_secret_access_key = {secret}\n");
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

/// Starts the nodes, and gives them the server's bucket over HTTPS.
pub async fn start_on_s3(cluster: &mut Cluster, s3: &Seaweed, settings: &[(&str, &str)]) {
    start_at_endpoint(cluster, s3, &s3.https_endpoint(), settings).await;
}

async fn start_at_endpoint(
    cluster: &mut Cluster,
    s3: &Seaweed,
    endpoint: &str,
    settings: &[(&str, &str)],
) {
    let (credentials, ca_file) = (set_secret(s3, SECRET), s3.ca_file().display().to_string());
    let access = [
        ("IMPRINT_TIER_S3_ENDPOINT", endpoint),
        ("IMPRINT_TIER_S3_CA_FILE", &ca_file),
        ("IMPRINT_TIER_S3_CREDENTIALS_FILE", &credentials),
    ];
    cluster.set(&[&access[..], settings].concat());
    cluster.start_all().await;
    cluster.wait_version(4).await;
    run(cluster, &format!("cluster tiering s3://{BUCKET}/tier"));
}
