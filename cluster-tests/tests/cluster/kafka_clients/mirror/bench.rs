//! The figures of links. They are printed, not asserted.

use std::time::{Duration, Instant};

use imprint_cluster_tests::apache_kafka::{ApacheKafka, Setup, java, stdout_of};
use imprint_cluster_tests::cluster::Cluster;

use super::{brisk, steps};
use crate::memory::peak_bytes;
use crate::mirror::{mirrors, ok, wait_state};

const PARTITIONS: u32 = 6;

async fn start(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare_growing(nodes, 0).await;
    cluster.bypass_links();
    cluster.enable_kafka();
    cluster.start_all().await;
    cluster
}

/// Writes random records of 1,000 bytes with Kafka's own tool, and returns its megabytes per second.
fn produce(bootstrap: &str, topic: &str, megabytes: u64, codec: &str) -> f64 {
    let arguments = format!(
        "org.apache.kafka.tools.ProducerPerformance --topic {topic} --num-records {} --record-size 1000 --throughput -1 \
         --bootstrap-server {bootstrap} --command-property batch.size=262144 linger.ms=20 compression.type={codec}",
        megabytes * 1000
    );
    let report = stdout_of(java().args(arguments.split_whitespace()));
    let rate = report.lines().last().and_then(|line| {
        line.split(", ")
            .nth(1)?
            .split(' ')
            .next()?
            .parse::<f64>()
            .ok()
    });
    rate.expect(&report) / 1000.0
}

/// Returns the megabytes per second.
async fn copy(cluster: &Cluster, source: &str, topic: &str, megabytes: u64) -> f64 {
    let began = Instant::now();
    ok(
        cluster,
        &format!("mirror create {topic} --kafka {source} --topics {topic}"),
    );
    let client = cluster.client();
    let copied = async || {
        client
            .offsets(topic, &[], None)
            .await
            .map_or(0, |all| all.iter().map(|one| one.commit_offset).sum())
    };
    while copied().await < megabytes * 1000 {
        assert!(
            began.elapsed() < Duration::from_secs(1000),
            "{:?}",
            mirrors(cluster)
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    megabytes as f64 / began.elapsed().as_secs_f64()
}

fn source() -> ApacheKafka {
    ApacheKafka::start_with(Setup {
        is_small: false,
        ..brisk(1)
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark; needs Java and a release build"]
async fn long_backlog_rate() {
    let (kafka, cluster) = (source(), start(3).await);
    for codec in ["none", "zstd"] {
        steps(
            &kafka.bootstrap(),
            &format!("create {codec} {PARTITIONS} 1"),
        )
        .await;
        produce(&kafka.bootstrap(), codec, 1000, codec);
        ok(&cluster, &format!("topic create written -p {PARTITIONS}"));
        let written = produce(&cluster.kafka_bootstrap(), "written", 1000, codec);
        ok(&cluster, "topic delete written --yes");
        let copied = copy(&cluster, &kafka.bootstrap(), codec, 1000).await;
        let began = Instant::now();
        ok(&cluster, &format!("mirror verify {codec}"));
        let verified = 1000.0 / began.elapsed().as_secs_f64();
        println!(
            "{codec}: a client writes {written:.0} MB/s; a link copies {copied:.0}, {:.2} of that, and verifies {verified:.0}",
            copied / written
        );
        ok(&cluster, &format!("topic delete {codec} --yes"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark; needs Java, a release build and 11 GB of disk"]
async fn long_backlog_memory() {
    let kafka = source();
    for megabytes in [500, 5000] {
        let (cluster, topic) = (start(1).await, format!("mb{megabytes}"));
        steps(
            &kafka.bootstrap(),
            &format!("create {topic} {PARTITIONS} 1"),
        )
        .await;
        produce(&kafka.bootstrap(), &topic, megabytes, "none");
        copy(&cluster, &kafka.bootstrap(), &topic, megabytes).await;
        println!(
            "{megabytes} MB: the node's peak is {} MiB",
            peak_bytes(cluster.pid(1)) >> 20
        );
        steps(&kafka.bootstrap(), &format!("delete {topic}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark; needs Java and a release build"]
async fn long_lag_and_promotion_of_100_partitions() {
    let (kafka, cluster) = (source(), start(3).await);
    steps(&kafka.bootstrap(), "create wide 100 1").await;
    ok(
        &cluster,
        &format!(
            "mirror create old --kafka {} --topics wide",
            kafka.bootstrap()
        ),
    );
    wait_state(&cluster, &["wide"], "mirroring").await;
    let lag = steps(
        &kafka.bootstrap(),
        &format!("lag wide {} 2000 30", cluster.kafka_bootstrap()),
    )
    .await;
    ok(&cluster, "mirror verify");
    let began = Instant::now();
    ok(&cluster, "mirror promote wide");
    println!(
        "from send to delivery: {}; promoted in {:.1?}",
        lag.trim(),
        began.elapsed()
    );
}

/// Reads with Kafka's own tool, and returns its megabytes per second from when it has joined its group.
fn consume(bootstrap: &str, topic: &str, megabytes: u64) -> f64 {
    let arguments = format!(
        "org.apache.kafka.tools.ConsumerPerformance --bootstrap-server {bootstrap} --topic {topic} --num-records {} --timeout 60000",
        megabytes * 1000
    );
    let report = stdout_of(java().args(arguments.split(' ')));
    let records_per_second = report.trim().rsplit(", ").next().unwrap();
    records_per_second.parse::<f64>().expect(&report) / 1000.0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a benchmark; needs Java"]
async fn long_bench_rate_under_a_quota() {
    const MEGABYTES: u64 = 100;
    /// After this time, Kafka's quota has forgotten the previous reader.
    const QUOTA_WINDOW: Duration = Duration::from_secs(12);
    let (kafka, cluster) = (ApacheKafka::start_with(brisk(1)), start(3).await);
    let source = kafka.bootstrap();
    steps(
        &source,
        &format!("create orders {PARTITIONS} 1; quota 1048576"),
    )
    .await;
    produce(&source, "orders", MEGABYTES, "none");
    let consumed = consume(&source, "orders", MEGABYTES);
    tokio::time::sleep(QUOTA_WINDOW).await;
    let copied = copy(&cluster, &source, "orders", MEGABYTES).await;
    println!(
        "under a quota of 1 MiB/s a consumer reads {consumed:.2} MB/s; a link copies {copied:.2}, {:.2} of that",
        copied / consumed
    );
}
