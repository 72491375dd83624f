//! Exactly-once processing with Kafka Streams, and commit latency beside Apache Kafka's.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use imprint_client::{Client, Isolation, NewMessage, ProducerOptions};
use imprint_cluster_tests::apache_kafka::ApacheKafka;
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_corpus::eventually;

use super::compaction::compact;
use super::support::{
    Process, create_partitioned, java, kcat, read_natively, run, start_version_8, tool,
};

const CHANGELOG: &str = "word-count-totals-changelog";

/// Sends words until it is stopped, and returns their counts.
async fn feed(client: Client, stop: Arc<AtomicBool>) -> BTreeMap<String, u64> {
    let producer = client
        .producer("words", ProducerOptions::default())
        .await
        .unwrap();
    let mut counts = BTreeMap::new();
    for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let word = format!("word{}", number % 17);
        drop(
            producer
                .send(NewMessage {
                    payload: word.as_bytes(),
                    ..NewMessage::default()
                })
                .await
                .unwrap(),
        );
        *counts.entry(word).or_default() += 1;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    producer.close().await.unwrap();
    counts
}

async fn end_of_counts(client: &Client) -> Option<u64> {
    Some(client.confirmed_ends("counts", &[0]).await.ok()?[&0])
}

/// The last count of each word. Each count has to follow the one before it.
fn last_counts(lines: &str) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for (word, count) in lines.lines().map(|line| line.split_once(' ').unwrap()) {
        let count = count.parse().unwrap();
        assert_eq!(
            counts.insert(word.to_owned(), count).unwrap_or(0) + 1,
            count,
            "{word}"
        );
    }
    counts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_kafka_streams_counts_exactly_once_across_ten_kills() {
    count_across_kills(Cluster::start_kafka(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary and Kafka clients"]
async fn long_kafka_streams_counts_exactly_once_across_an_upgrade() {
    count_across_kills(start_version_8().await).await;
}

async fn count_across_kills(mut cluster: Cluster) {
    let mut application = java();
    create_partitioned(&cluster, "words").await;
    cluster
        .create_topic("counts", &[("transactions", "true")])
        .await;
    application
        .args(["WordCount", &cluster.kafka_bootstrap()])
        .arg(cluster.dir().join("streams"));
    let (client, stop) = (cluster.client(), Arc::new(AtomicBool::new(false)));
    let feeding = tokio::spawn(feed(client.clone(), Arc::clone(&stop)));
    let mut process = Process::spawn(&mut application, "");
    let uncommitted = client.with_isolation(Isolation::Uncommitted);
    for kill in 0..10 {
        if kill > 0 && kill % 2 == 0 {
            compact(&cluster, CHANGELOG).await;
        }
        let before = end_of_counts(&uncommitted).await.unwrap();
        eventually!(
            "the application commits, and has output in an open transaction",
            {
                let (end, stable) = (
                    end_of_counts(&uncommitted).await,
                    end_of_counts(&client).await,
                );
                stable > Some(before + 20) && end > stable
            }
        )
        .await;
        if kill % 2 == 0 {
            drop(process);
            // The next instance has only the compacted changelog to restore its counts from.
            std::fs::remove_dir_all(cluster.dir().join("streams")).unwrap();
            process = Process::spawn(&mut application, "");
            continue;
        }
        let open = client
            .transactions()
            .list()
            .await
            .unwrap()
            .into_iter()
            .max_by_key(|one| one.opened_at_us);
        let node = if kill % 4 == 1 {
            open.unwrap().coordinator_node
        } else {
            cluster.leader_of("counts").await
        };
        // Half-way every node restarts, which completes an upgrade.
        for node in if kill == 5 { 1..=3 } else { node..=node } {
            cluster.kill(node);
            tokio::time::sleep(Duration::from_secs(2)).await;
            cluster.use_binary(node, binary());
            cluster.start_node(node);
            cluster.wait_ready().await;
        }
    }
    stop.store(true, Ordering::Relaxed);
    let expected = feeding.await.unwrap();
    let read = |isolation| {
        String::from_utf8(cluster.imprint_ok(&[
            "consume",
            "counts",
            "-e",
            "-f",
            "%k %s\n",
            "--isolation",
            isolation,
        ]))
        .unwrap()
    };
    eventually!("every word is counted", {
        tokio::time::sleep(Duration::from_secs(1)).await;
        eventually::check(last_counts(&read("committed")), |found| *found == expected)
    })
    .await;
    process.stop().await;
    let through_kafka = run(
        kcat(&cluster.kafka_bootstrap()).args(["-C", "-t", "counts", "-e", "-f", "%k %s\n"]),
        "",
    )
    .await;
    assert_eq!(last_counts(&through_kafka), expected);
    let (committed, all) = (
        through_kafka.lines().count(),
        read("uncommitted").lines().count(),
    );
    println!(
        "{committed} counts were committed and {} aborted",
        all - committed
    );
    assert!(all > committed, "no kill interrupted a transaction");
    let changes = read_natively(&cluster, CHANGELOG, &[]).len();
    println!("the changelog has {changes} of them");
    assert!(changes < committed, "the changelog was not compacted");
    let listed = run(
        tool(&cluster, "org.apache.kafka.tools.TransactionsCommand").arg("list"),
        "",
    )
    .await;
    assert!(listed.contains("word-count-"), "{listed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn librdkafka_goes_on_when_its_transactional_id_is_gone() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_TRANSACTIONS_MAX_STATE_BYTES", "4KiB")]).await;
    cluster.create_topic("t", &[("transactions", "true")]).await;
    let mut python = super::round_trip::python("lost_id.py");
    run(python.args([&cluster.kafka_bootstrap(), "t"]), "").await;
    eventually!(
        "both commits are readable",
        cluster.imprint_ok(&["consume", "t", "-e"]) == b"before\nafter\n"
    )
    .await;
}

/// Median and 99th percentile in milliseconds: of the commit call, then of the whole transaction.
async fn latencies(bootstrap: &str) -> Vec<f64> {
    let output = run(java().args(["CommitLatency", bootstrap]), "").await;
    output
        .split_whitespace()
        .map(|number| number.parse().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_bench_transaction_commit_latency() {
    let mut cluster = Cluster::start_direct().await;
    cluster.wait_version(3).await;
    cluster.kill_all();
    cluster.enable_kafka();
    cluster.start_all().await;
    let imprint = latencies(&cluster.kafka_bootstrap()).await;
    cluster.kill_all();
    let kafka = latencies(&ApacheKafka::start(true).bootstrap()).await;
    let names = [
        "commit p50",
        "commit p99",
        "transaction p50",
        "transaction p99",
    ];
    for (at, name) in names.into_iter().enumerate() {
        let (imprint, kafka) = (imprint[at], kafka[at]);
        println!(
            "{name}: {imprint:.1} ms, Kafka with flush.messages=1 {kafka:.1} ms, ratio {:.2}",
            imprint / kafka
        );
    }
}
