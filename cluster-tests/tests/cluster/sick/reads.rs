//! A node whose reads hang, or that gets too little CPU time.

use std::time::Duration;

use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::load::Load;
use imprint_corpus::eventually;

use super::{DEFAULT_SLOW_SYNC, TOPIC, create_topic};
use crate::disk_faults::Fault;
use crate::kafka_clients::support::kcat;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat, strace and root"]
async fn a_kafka_consumer_is_served_although_its_read_hangs() {
    let small_cache = ("IMPRINT_STORAGE_TAIL_CACHE_BYTES", "64KiB");
    let cluster = Cluster::start_kafka(&[DEFAULT_SLOW_SYNC, small_cache]).await;
    create_topic(&cluster, 1).await;
    let load = Load::start(&cluster, TOPIC, 4);
    load.wait_for(1000).await;
    load.finish().await;
    let leader = cluster.leader_of(TOPIC).await;
    let hangs = [("preadv2", "error=EAGAIN"), ("pread64", "delay_enter=600s")];
    let _fault = Fault::inject_each(cluster.pid(leader), &hangs);
    let mut consumer = tokio::process::Command::from(kcat(&cluster.kafka_bootstrap()));
    consumer.args(["-C", "-t", TOPIC, "-o", "0", "-c", "1", "-f", "%o"]);
    // librdkafka gives up a request after a minute.
    let output = tokio::time::timeout(
        Duration::from_secs(30),
        consumer.kill_on_drop(true).output(),
    );
    assert_eq!(output.await.expect("in time").expect("kcat").stdout, b"0");
    assert!(cluster.log_of(leader).contains("the disk is slow"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_names_a_node_that_is_starved() {
    let cluster = Cluster::start().await;
    eventually!("health warns", {
        cluster.pause(3);
        tokio::time::sleep(Duration::from_millis(600)).await;
        cluster.resume(3);
        let health = cluster.imprint_at(1, &["cluster", "health"]);
        String::from_utf8_lossy(&[health.stdout, health.stderr].concat())
            .contains("node 3 is short of CPU time")
    })
    .await;
    let metrics = cluster.metrics(3);
    let sum = metrics
        .lines()
        .find_map(|line| line.strip_prefix("imprint_runtime_delay_seconds_sum "));
    assert!(sum.expect("the metric").parse::<f64>().expect("a number") >= 0.75);
}
