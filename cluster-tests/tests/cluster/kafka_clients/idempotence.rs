//! What real idempotent producers are acknowledged for is stored, once and in order.

use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;

use super::support::{cluster_with, installed, java, run};

/// Asserts that the topic holds the numbers below `count` in order, beside other producers' records.
fn assert_numbered(cluster: &Cluster, count: u32) {
    let stored = String::from_utf8(cluster.imprint_ok(&["consume", "t", "-e"])).expect("text");
    let numbers: Vec<u32> = stored
        .lines()
        .filter_map(|line| line.parse().ok())
        .collect();
    assert_eq!(numbers.len(), count as usize);
    assert!(numbers.into_iter().eq(0..count), "out of order");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Go"]
async fn franz_go_loses_nothing_when_it_restarts_its_sequences() {
    let cluster = cluster_with("t").await;
    // Within the 32 batches that a partition remembers, and beyond them.
    for count in [20, 100] {
        cluster.imprint_ok(&["topic", "trim", "t", "--before", "end", "--yes"]);
        let mut client = Command::new(installed("go").join("client"));
        client.args(["purge", &cluster.kafka_bootstrap(), "t", &count.to_string()]);
        run(&mut client, "").await;
        assert_numbered(&cluster, 2 * count);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn an_evicted_java_producer_loses_nothing_when_its_next_batch_is_too_large() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_LIMITS_MAX_PRODUCERS", "2")]).await;
    cluster.wait_version(4).await;
    cluster
        .create_topic("t", &[("max_batch_bytes", "512KiB")])
        .await;
    let bootstrap = cluster.kafka_bootstrap();
    run(
        java().args(["IdleProducer", &bootstrap, "t", "3", "70000"]),
        "",
    )
    .await;
    assert_numbered(&cluster, 70_001);

    let metrics = cluster.metrics(cluster.leader_of("t").await);
    let evicted = r#"imprint_partition_producers_evicted_total{topic="t",partition="0"} 3"#;
    assert!(metrics.lines().any(|line| line == evicted), "{metrics}");
    let health = cluster.imprint_ok(&["cluster", "health", "-o", "json"]);
    assert!(String::from_utf8_lossy(&health).contains("producers is at 100%"));
}
