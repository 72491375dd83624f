//! A queue's backlog takes no memory.

use imprint_client::v1::{
    self,
    QueueAction::{Accept, Release},
    QueueOrder,
};
use imprint_cluster_tests::{
    cluster::{Cluster, PATIENCE},
    fixture::queues::Member,
};
use imprint_corpus::eventually;

const TOPIC: &str = "jobs";
const BATCH_MESSAGES: u64 = 10_000;
/// The default `--max-in-flight` of an ordered queue.
const WINDOW: u64 = 10_000;
/// With key order, each such offset has the key of offset 0, which is stuck.
const STUCK_EVERY: u64 = 5;

/// Accepts the next messages, except offset 0 of an ordered queue.
async fn work(member: &Member, order: QueueOrder) {
    let mut offsets = Vec::from_iter(member.poll(500).await.iter().map(|one| one.offset));
    // A lock may time out on a slow machine.
    if order == QueueOrder::Key && offsets.first() == Some(&0) {
        let _ = member.try_acknowledge(Release, &[offsets.remove(0)]).await;
    }
    if !offsets.is_empty() {
        let _ = member.try_acknowledge(Accept, &offsets).await;
    }
}

/// The peak resident memory of the nodes after a group has worked on the head of a backlog.
async fn peak_with_backlog(backlog: u64, order: QueueOrder) -> u64 {
    let mut cluster = Cluster::start().await;
    cluster
        .wait_version(imprint_node_base::version::LATEST)
        .await;
    cluster.create_topic(TOPIC, &[]).await;
    let (producer, is_ordered) = (Member::new(&cluster, TOPIC, ""), order == QueueOrder::Key);
    // All other keys differ, so nothing may be kept for each key either.
    let key_of =
        |offset: u64| is_ordered.then_some(offset * u64::from(!offset.is_multiple_of(STUCK_EVERY)));
    for from in (0..backlog).step_by(BATCH_MESSAGES as usize) {
        producer
            .produce_keyed(from..from + BATCH_MESSAGES, key_of)
            .await;
    }
    // Without what the writes took.
    cluster.kill_all();
    cluster.start_all().await;
    let member = Member::new(&cluster, TOPIC, "first");
    let pauses_ms = vec![3_600_000];
    let settings = v1::QueueSettings {
        // The messages of a lost reply must come again.
        lock_ms: Some(10_000),
        backoff: is_ordered.then_some(v1::QueueBackoff { pauses_ms }),
        order: order.into(),
        ..Default::default()
    };
    member.configure(settings).await;
    // An ordered queue works until the stuck key has filled its window.
    let accepted = (WINDOW - 1) * (STUCK_EVERY - 1);
    let is_shown = |state: &v1::QueuePartition| {
        state.accepted >= accepted
            && state.backlog == Some(backlog - state.accepted)
            && state.blocked == if is_ordered { WINDOW - 1 } else { 0 }
    };
    eventually!(within = 10 * PATIENCE, "the backlog is shown", {
        work(&member, order).await;
        let described = member.client.queues().describe(TOPIC).await;
        let state = described.unwrap_or_default().partitions.pop();
        eventually::check(state, |state| state.as_ref().is_some_and(is_shown))
    })
    .await;
    (1..=3)
        .map(|id| super::memory::peak_bytes(cluster.pid(id)))
        .sum()
}

async fn assert_no_growth(order: QueueOrder) {
    let backlog = std::env::var("QUEUE_BACKLOG").ok();
    let backlog = backlog.map_or(10_000_000, |text| {
        text.parse().expect("a multiple of 100,000, from 600,000")
    });
    let small = peak_with_backlog(backlog / 10, order).await;
    let large = peak_with_backlog(backlog, order).await;
    eprintln!(
        "three nodes: {} MiB for a backlog of {backlog}, {} MiB for a tenth",
        large >> 20,
        small >> 20
    );
    // A byte for each further message of the default backlog, on each node.
    assert!(large < small + 3 * 9_000_000, "{small} and {large} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes eleven million messages"]
async fn long_memory_does_not_grow_with_the_backlog() {
    assert_no_growth(QueueOrder::None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes eleven million messages"]
async fn long_memory_does_not_grow_behind_a_stuck_key() {
    assert_no_growth(QueueOrder::Key).await;
}
