//! Resident memory of real nodes, against their configured budgets.

use imprint_client::{
    BatchBuilder, BatchLimits, Message, ProducerBatch, RetryUnknown, SendOptions,
};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_corpus::eventually;
use imprint_proto::v1::{self, log_service_client::LogServiceClient, position::At};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

const TOPIC: &str = "t";
const MIB: u64 = 1 << 20;
/// What `docs/scaling.md` allows for an open read stream, and for freed memory that the allocator keeps.
const STREAM_BYTES: u64 = 96 << 10;
const ALLOCATOR_BYTES: u64 = 64 * MIB;

fn number_after(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|line| line.split_whitespace().next()?.parse().ok());
    number.unwrap_or_else(|| panic!("no {name} in {text}"))
}

pub(super) fn peak_bytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"));
    number_after(&status.expect("the node runs"), "VmHWM:") << 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creating_a_topic_and_health_warn_of_replicas_that_would_fill_the_memory() {
    let cluster = Cluster::start_with(&[("IMPRINT_LIMITS_MEMORY_BYTES", "128MiB")]).await;
    // Whether the command succeeds, and whether it warns.
    let says = |line: &str| {
        let output = cluster.imprint(&Vec::from_iter(line.split(' ')));
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (
            output.status.success(),
            text.contains("replica_memory_bytes is at"),
        )
    };
    assert_eq!(says("topic create few -p 225 --timeout 120"), (true, false));
    assert_eq!(says("topic create more -p 60 --timeout 120"), (true, true));
    let grow = "topic add-partitions more --total 61 --timeout 120";
    assert_eq!(says(grow), (true, true));
    eventually!(
        "a healthy cluster that warns",
        says("cluster health"),
        |said| *said == (true, true)
    )
    .await;
}

#[tokio::test]
async fn an_empty_node_has_a_small_heap() {
    let cluster = Cluster::start_with(&[("IMPRINT_WORKER_THREADS", "1")]).await;
    let maps = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", cluster.pid(1)));
    let maps = maps.expect("the node runs");
    // Huge pages depend on the kernel's settings.
    let heap = (number_after(&maps, "Anonymous:") - number_after(&maps, "AnonHugePages:")) << 10;
    assert!(heap < 10 * MIB, "{heap} bytes");
}

/// The new leader commits nothing until the returning node has its whole log, so that node then applies all of it at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_node_does_not_hold_its_backlog() {
    const BACKLOG_MIB: u64 = 256;
    let mut cluster =
        Cluster::start_with(&[("IMPRINT_STORAGE_TAIL_CACHE_TOTAL_BYTES", "8MiB")]).await;
    cluster.create_topic(TOPIC, &[]).await;
    let (leader, absent) = (
        cluster.leader_of(TOPIC).await,
        cluster.follower_of(TOPIC).await,
    );
    let before = peak_bytes(cluster.pid(absent));
    cluster.kill(absent);
    let (batch, client) = (batch_of_1000(1024), cluster.client());
    for _ in 0..BACKLOG_MIB {
        client
            .send(TOPIC, 0, &batch, retrying())
            .await
            .expect("two nodes are up");
    }
    cluster.kill(leader);
    cluster.start_node(absent);
    let last = eventually!(
        within = 3 * PATIENCE,
        "a write",
        client.send(TOPIC, 0, &batch, retrying()).await.ok()
    )
    .await;
    let (offset, node) = (last.last_offset.to_string(), absent.to_string());
    cluster.imprint_ok(&[
        "consume", TOPIC, "--from", &offset, "--count", "1", "--at", &node,
    ]);
    let grown = peak_bytes(cluster.pid(absent)).saturating_sub(before) / MIB;
    assert!(grown < BACKLOG_MIB / 2, "grew by {grown} MiB");
}

fn batch_of_1000(message_bytes: usize) -> ProducerBatch {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    let payload = vec![7; message_bytes];
    for _ in 0..1000 {
        let message = Message {
            payload: &payload,
            ..Message::default()
        };
        builder.push(message).expect("fits");
    }
    builder.build().expect("a batch")
}

/// On a busy machine an attempt can time out, and a duplicate does no harm here.
fn retrying() -> SendOptions {
    SendOptions {
        retry_unknown: RetryUnknown::Yes,
        ..SendOptions::default()
    }
}

/// Subscribes and takes nothing. Every other reader asks for less than a batch, and still gets a whole one.
async fn stall(channel: Channel, reader: u64) {
    let request = v1::SubscribeRequest {
        topic: TOPIC.into(),
        position: Some(v1::Position {
            at: Some(At::First(true)),
        }),
        max_bytes: if reader.is_multiple_of(2) { 1024 } else { 0 },
        idle_ms: 30_000,
        ..Default::default()
    };
    let subscribed = LogServiceClient::new(channel).subscribe(request).await;
    let _unread = subscribed.expect("subscribed");
    std::future::pending().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_slow_readers_of_a_busy_partition_stay_within_the_budgets() {
    slow_readers(1000, 1024).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn polls_smaller_than_a_batch_stay_within_the_read_budget() {
    slow_readers(100, 4000).await;
}

/// Stalls `count` readers of a partition that takes batches of 1,000 messages.
async fn slow_readers(count: u64, message_bytes: usize) {
    let cluster = Cluster::start_with(&[
        ("IMPRINT_LIMITS_READ_BYTES", "64MiB"),
        ("IMPRINT_LIMITS_NODE_BYTES", "16MiB"),
        ("IMPRINT_STORAGE_TAIL_CACHE_TOTAL_BYTES", "8MiB"),
        ("IMPRINT_LIMITS_SLOW_READER", "200ms"),
        ("IMPRINT_LIMITS_DEFAULT_DEADLINE", "30s"),
    ])
    .await;
    let budget = (64 + 64 / 4 + 16 + 8) * MIB + count * STREAM_BYTES + ALLOCATOR_BYTES;
    cluster.create_topic(TOPIC, &[]).await;
    let leader = cluster.leader_of(TOPIC).await;
    let before = peak_bytes(cluster.pid(leader));

    let (batch, client) = (batch_of_1000(message_bytes), cluster.client());
    let produce = async || {
        let sends =
            (0..5 * 1024 / message_bytes).map(|_| client.send(TOPIC, 0, &batch, retrying()));
        futures_util::future::try_join_all(sends)
            .await
            .expect("stored");
    };
    // Beyond the tail cache, so that the readers share no buffers.
    for _ in 0..3 {
        produce().await;
    }

    let mut readers = JoinSet::new();
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.node(leader).client));
    let endpoint = endpoint
        .expect("an address")
        .initial_stream_window_size(1 << 16)
        .initial_connection_window_size(1 << 24);
    for _ in 0..10 {
        let channel = endpoint.connect().await.expect("connected");
        for reader in 0..count / 10 {
            readers.spawn(stall(channel.clone(), reader));
        }
    }
    let (begun, mut ended) = (Instant::now(), 0);
    while ended < count {
        assert!(
            begun.elapsed() < 3 * PATIENCE,
            "only {ended} readers were served"
        );
        assert!(readers.try_join_next().is_none(), "a reader was refused");
        produce().await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        let metrics = cluster.metrics(leader);
        let reading = number_after(&metrics, "imprint_read_bytes_in_flight ");
        assert!(
            reading <= 64 * MIB,
            "{reading} bytes of polls are in flight"
        );
        ended = number_after(&metrics, "imprint_slow_readers_total ");
    }
    let grown = peak_bytes(cluster.pid(leader)) - before;
    println!("grew by {} MiB of {}", grown / MIB, budget / MIB);
    assert!(
        grown <= budget,
        "grew by {grown} bytes, the budget is {budget}"
    );
}
