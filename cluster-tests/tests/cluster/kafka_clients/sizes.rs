//! Full batches and large records, on topics with a `max.message.bytes`.

use std::process::Command;

use imprint_cluster_tests::cluster::Cluster;
use imprint_node_base::version::LATEST;

use super::support::{java_with, kcat, run};

pub async fn cluster_with_limit(bytes: &str) -> Cluster {
    let cluster = Cluster::start_kafka(&[]).await;
    cluster.wait_version(LATEST).await;
    cluster
        .create_topic("t", &[("max.message.bytes", bytes)])
        .await;
    cluster
}

pub fn assert_stored(cluster: &Cluster, lines: &str) {
    let stored = cluster.imprint_ok(&["consume", "t", "--exit-at-end"]);
    assert!(
        stored == lines.as_bytes(),
        "{} of {} bytes",
        stored.len(),
        lines.len()
    );
}

fn lines_of_100_bytes() -> String {
    (0..100_000).map(|n| format!("{n:0100}\n")).collect()
}

/// Produces the lines as values with Java 3.9 and zstd.
async fn produce_compressed(cluster: &Cluster, configs: &[&str], lines: &str) {
    let mut java: Command = java_with("java3");
    java.arg("-Dclient.compression.type=zstd");
    java.args(configs.iter().map(|config| format!("-Dclient.{config}")));
    java.args(["Client", "produce", &cluster.kafka_bootstrap(), "t"]);
    let records = lines.lines().map(|value| format!("k\t1\th=v\t{value}\n"));
    run(&mut java, &records.collect::<String>()).await;
}

/// Produces 30 MB of near-identical JSON to `t`, in batches of up to 1 MiB with zstd, and returns the lines.
pub async fn produce_similar_json(cluster: &Cluster) -> String {
    let items = r#"{"sku":"A-100","count":1},"#.repeat(36);
    let line = |n| format!("{{\"order\":{n},\"items\":[{items}null],\"state\":\"paid\"}}\n");
    let lines: String = (0..30_000).map(line).collect();
    produce_compressed(cluster, &["batch.size=1048576", "linger.ms=1000"], &lines).await;
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn kcats_full_batches_fit_kafkas_default_limit() {
    let (cluster, lines) = (cluster_with_limit("1048588").await, lines_of_100_bytes());
    run(
        kcat(&cluster.kafka_bootstrap()).args(["-P", "-t", "t"]),
        &lines,
    )
    .await;
    assert_stored(&cluster, &lines);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn javas_compressed_batches_of_a_mebibyte_fit_kafkas_default_limit() {
    let (cluster, lines) = (cluster_with_limit("1048588").await, lines_of_100_bytes());
    produce_compressed(&cluster, &["batch.size=1048576", "linger.ms=1000"], &lines).await;
    let json = produce_similar_json(&cluster).await;
    assert_stored(&cluster, &(lines + &json));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and kcat"]
async fn a_record_of_six_megabytes_passes_plain_and_compressed() {
    let cluster = cluster_with_limit("10485760").await;
    let (bootstrap, line) = (cluster.kafka_bootstrap(), "x".repeat(6_000_000) + "\n");
    let produce = ["-P", "-t", "t", "-Xmessage.max.bytes=10485760"];
    run(kcat(&bootstrap).args(produce), &line).await;
    produce_compressed(&cluster, &["max.request.size=10485760"], &line).await;
    let lines = line.repeat(2);
    assert_stored(&cluster, &lines);
    assert!(run(kcat(&bootstrap).args(["-C", "-t", "t", "-e"]), "").await == lines);
}
