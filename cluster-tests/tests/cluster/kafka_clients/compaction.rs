//! Clients read past what compaction removed, and compaction leaves what Apache Kafka's cleaner leaves.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use imprint_client::{NewMessage, TransactionOptions, UserHeader};
use imprint_cluster_tests::apache_kafka::ApacheKafka;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::kafka_batches::{CODECS, encode, produce, record};
use imprint_corpus::eventually;
use imprint_node_base::version::LATEST;
use kafka_protocol::records::{Compression, Record};

use super::support::{java, kcat, read_natively, run};
use super::tools::{CONSUMER, SHARE_CONSUMER, output};
use crate::mirror::ok;

const TOPIC: &str = "accounts";
const TIME_MS: u64 = 1_700_000_000_000;
/// Each of its records supersedes the one before.
const HOT_KEY: &str = "hot";
/// Kafka's cleaner looks every 15 s, and needs two passes to remove a tombstone.
const CLEANER_TIMEOUT: Duration = Duration::from_secs(300);

/// Compacts everything that `topic` has now.
pub async fn compact(cluster: &Cluster, topic: &str) {
    eventually!(
        "the topic is compacted",
        cluster.imprint(&["topic", "compact", topic, "--wait"]),
        |output| output.status.success()
    )
    .await;
}

/// A record in the format of `kafka/README.md`.
fn line(key: &str) -> String {
    format!("{key}\t{TIME_MS}\th=v\t{}\n", value(key))
}

fn value(key: &str) -> String {
    key.repeat(20)
}

/// Compaction will remove the first, the last, and some between.
fn keys(prefix: &str) -> Vec<String> {
    let key = |index: u32| match index % 3 {
        0 => HOT_KEY.to_owned(),
        _ => format!("{prefix}-{index}"),
    };
    (0..10).map(key).collect()
}

async fn produce_batch(cluster: &Cluster, keys: &[String], codec: Compression) {
    let record = |(key, index): (&String, i32)| Record {
        key: Some(key.clone().into()),
        headers: [("h".into(), Some("v".into()))].into_iter().collect(),
        ..record(index, TIME_MS as i64, value(key))
    };
    let records: Vec<_> = keys.iter().zip(0..).map(record).collect();
    produce(cluster, TOPIC, encode(&records, codec)).await;
}

/// Commits one native transaction with these keys, and aborts another.
async fn commit_then_abort(cluster: &Cluster, keys: &[String]) {
    let client = cluster.client();
    let producer = client.transactional_producer("x", TransactionOptions::default());
    let mut producer = producer.await.unwrap();
    for commits in [true, false] {
        let topic = producer.topic(TOPIC).await.unwrap();
        for key in keys {
            let payload = if commits {
                value(key)
            } else {
                "aborted".into()
            };
            let message = NewMessage {
                key: Some(key.as_bytes()),
                payload: payload.as_bytes(),
                headers: &[UserHeader::text("h", "v")],
                ..NewMessage::default()
            };
            drop(topic.send_at(message, Some(TIME_MS * 1000)).await.unwrap());
        }
        topic.flush().await.unwrap();
        if commits {
            producer.commit().await.unwrap();
        }
    }
    producer.close().await.unwrap();
}

/// Compacts a log so that it starts and ends with a gap, and has more inside and between batches of every codec. Returns the
/// lines of the survivors.
async fn compacted_log(cluster: &Cluster, codecs: &[&str]) -> Vec<String> {
    let settings = [("cleanup_policy", "compact"), ("transactions", "true")];
    cluster.create_topic(TOPIC, &settings).await;
    let mut written = Vec::new();
    for (name, codec) in CODECS.into_iter().filter(|(name, _)| codecs.contains(name)) {
        produce_batch(cluster, &vec![HOT_KEY.to_owned(); 10], codec).await;
        produce_batch(cluster, &keys(name), codec).await;
        written.extend(keys(name));
    }
    commit_then_abort(cluster, &keys("native")).await;
    written.extend(keys("native"));
    compact(cluster, TOPIC).await;
    written.retain(|key| key != HOT_KEY);
    written.push(HOT_KEY.to_owned());
    written.iter().map(|key| line(key)).collect()
}

/// `consumer` gives the command that prints that many records of a topic.
pub async fn read_past_gaps(
    cluster: &Cluster,
    codecs: &[&str],
    consumer: impl Fn(&str, &str) -> Command,
) {
    let mut expected = compacted_log(cluster, codecs).await;
    // A reader that stalls in the last gap never gets this one.
    produce_batch(cluster, &["after".to_owned()], Compression::None).await;
    expected.push(line("after"));
    let printed = run(&mut consumer(TOPIC, &expected.len().to_string()), "").await;
    assert_eq!(printed, expected.concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka's clients"]
async fn clients_read_to_the_end_of_an_ordinary_topic_whose_last_records_were_erased() {
    let cluster = Cluster::start_kafka(&[]).await;
    cluster.create_topic(TOPIC, &[]).await;
    let (bootstrap, mut left) = (cluster.kafka_bootstrap(), Vec::new());
    for (name, codec) in CODECS {
        produce_batch(&cluster, &keys(name), codec).await;
        left.extend(
            keys(name)
                .iter()
                .filter(|key| *key != HOT_KEY)
                .map(|key| value(key)),
        );
    }
    run(
        kcat(&bootstrap).args(["-P", "-t", TOPIC, "-K:"]),
        ":of the empty key\n",
    )
    .await;
    produce_batch(&cluster, &[HOT_KEY.to_owned()], Compression::None).await;
    for key in [HOT_KEY, ""] {
        ok(
            &cluster,
            &format!("topic erase {TOPIC} --key={key} --wait -y"),
        );
    }
    let read = run(kcat(&bootstrap).args(["-C", "-t", TOPIC, "-e"]), "").await;
    assert_eq!(Vec::from_iter(read.lines()), left);

    run(kcat(&bootstrap).args(["-P", "-t", TOPIC]), "after\n").await;
    left.push("after".to_owned());
    ok(&cluster, "group configure jobs --from start");
    for (class, start) in [
        (CONSUMER, "--from-beginning"),
        (SHARE_CONSUMER, "--group jobs"),
    ] {
        let line = format!("--topic {TOPIC} {start} --max-messages {}", left.len());
        assert_eq!(output(&cluster, class, &line).await, left.join(" "));
    }
}

/// Offset, key and value of all that Kafka has of a topic, once its cleaner is done.
async fn cleaned_by_kafka(bootstrap: &str, topic: &str) -> Vec<String> {
    let pause = Duration::from_secs(3);
    eventually!(
        within = CLEANER_TIMEOUT,
        every = pause,
        "Kafka has cleaned the topic",
        {
            // Kafka closes a segment, and cleans again, only when more is written.
            run(kcat(bootstrap).args(["-P", "-t", topic, "-K:"]), "more:x\n").await;
            let mut read = kcat(bootstrap);
            read.args(["-C", "-t", topic, "-e", "-Z", "-f", "%o %k %s\n"]);
            let all = run(read.arg("-Xisolation.level=read_uncommitted"), "").await;
            let lines = all.lines().filter(|line| !line.contains("more"));
            let lines: Vec<_> = lines.map(String::from).collect();
            let keys: BTreeSet<_> = lines.iter().map(|line| line.split(' ').nth(1)).collect();
            let is_clean = keys.len() == lines.len() && all.contains("NULL") == (topic == "kept");
            is_clean.then_some(lines).ok_or(all)
        }
    )
    .await
}

/// As [`cleaned_by_kafka`] prints them.
fn stored_at(cluster: &Cluster, node: u64, topic: &str) -> Vec<String> {
    let options = ["--at", &node.to_string(), "--isolation", "uncommitted"];
    let line = |message: serde_json::Value| {
        let text = |field: &str| message[field].as_str().unwrap();
        let value = message.get("tombstone").map_or(text("payload"), |_| "NULL");
        format!("{} {} {value}", message["offset"], text("key"))
    };
    let messages = read_natively(cluster, topic, &options);
    messages.into_iter().map(line).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs Apache Kafka"]
async fn long_every_replica_keeps_the_records_that_kafkas_cleaner_keeps() {
    let write = async |bootstrap: &str, seed: &str| {
        run(java().args(["KeyedHistory", bootstrap, seed]), "").await;
    };
    let mut expected = Vec::new();
    {
        let kafka = ApacheKafka::start(false);
        for seed in ["0", "1"] {
            write(&kafka.bootstrap(), seed).await;
        }
        for topic in ["kept", "expired"] {
            expected.push((topic, cleaned_by_kafka(&kafka.bootstrap(), topic).await));
        }
    }
    let mut cluster = Cluster::start_kafka(&[]).await;
    cluster.wait_version(LATEST).await;
    let check = async |cluster: &Cluster, node: u64| {
        for (topic, lines) in &expected {
            cluster.wait_serves(topic, node).await;
            eventually!(
                "the replica has what Kafka has",
                stored_at(cluster, node, topic),
                |found| *found == *lines
            )
            .await;
        }
    };
    write(&cluster.kafka_bootstrap(), "0").await;
    // This node misses tombstones that are gone when it returns.
    cluster.kill(3);
    write(&cluster.kafka_bootstrap(), "1").await;
    for node in [1, 2] {
        check(&cluster, node).await;
    }
    cluster.start_node(3);
    cluster.wait_ready().await;
    check(&cluster, 3).await;
}
