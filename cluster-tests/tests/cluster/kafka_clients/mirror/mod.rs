//! Links from real Kafka brokers. This file has the records; the others have applications, faults and figures.

mod applications;
#[cfg(target_os = "linux")]
mod bench;
mod changes;
mod faults;
mod hosted;
mod tiered;
mod troubles;
mod way_back;

use std::collections::BTreeMap;
use std::time::Duration;

use imprint_cluster_tests::apache_kafka::{ApacheKafka, Setup};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::moves::Records;
use imprint_corpus::eventually;

use super::support::{Process, java, run};
use crate::mirror::{QUICK, ok, says, wait_state};
use crate::tour::{self, blocks, document};

/// Few internal partitions, and a cleaner and elections that need no patience.
const BRISK: &str = "offsets.topic.num.partitions=3\ntransaction.state.log.num.partitions=3\ngroup.initial.rebalance.delay.ms=0\n\
                     log.cleaner.backoff.ms=200\nlog.cleaner.dedupe.buffer.size=8000000\nbroker.heartbeat.interval.ms=500\n\
                     broker.session.timeout.ms=4000";
const COMPACT: &str = "cleanup.policy=compact segment.ms=1000 min.cleanable.dirty.ratio=0.01";
const TOPICS: [&str; 6] = [
    "plain",
    "compressed",
    "compacted",
    "compacted-append-time",
    "transactions",
    "transactions-compacted",
];

pub fn brisk(brokers: u64) -> Setup<'static> {
    Setup {
        brokers,
        properties: BRISK,
        is_small: true,
        ..Setup::default()
    }
}

fn spawn_steps(bootstrap: &str, steps: &str) -> Process {
    Process::spawn(
        java().args(["MirrorSteps", bootstrap]),
        &steps.replace("; ", "\n"),
    )
}

/// Runs steps of `MirrorSteps.java`, separated by `; `.
pub async fn steps(bootstrap: &str, steps: &str) -> String {
    run(
        java().args(["MirrorSteps", bootstrap]),
        &steps.replace("; ", "\n"),
    )
    .await
}

async fn dump(bootstrap: &str, topics: &[&str]) -> Records {
    parse_dump(&steps(bootstrap, &format!("dump {}", topics.join(" "))).await)
}

fn parse_dump(text: &str) -> Records {
    let record = |line: &str| {
        let [topic, partition, offset, rest] =
            Vec::from_iter(line.splitn(4, '\t')).try_into().unwrap();
        (
            (
                topic.to_owned(),
                partition.parse().unwrap(),
                offset.parse().unwrap(),
            ),
            rest.to_owned(),
        )
    };
    text.lines().map(record).collect()
}

/// What compaction leaves: the last record of each key in a compacted topic, and all others.
fn survivors(records: &Records) -> Records {
    let mut last = BTreeMap::new();
    for (at @ (topic, partition, offset), rest) in records {
        let key = if topic.contains("compacted") {
            rest.split('\t').next().unwrap().to_owned()
        } else {
            offset.to_string()
        };
        last.insert((topic, partition, key), (at.clone(), rest.clone()));
    }
    last.into_values().collect()
}

async fn assert_same_records(kafka: &ApacheKafka, cluster: &Cluster) {
    let (there, here) = (
        dump(&kafka.bootstrap(), &TOPICS).await,
        dump(&cluster.kafka_bootstrap(), &TOPICS).await,
    );
    assert!(
        there
            .iter()
            .all(|(at, record)| here.get(at).is_none_or(|own| own == record)),
        "a record differs"
    );
    let (left, right) = (survivors(&there), survivors(&here));
    let first = left.iter().zip(&right).find(|(there, here)| there != here);
    assert!(
        left == right,
        "{} and {} records; first difference: {first:?}",
        left.len(),
        right.len()
    );
    for topic in TOPICS {
        let offsets = Vec::from_iter(
            here.keys()
                .filter(|at| at.0 == topic && at.1 == 0)
                .map(|at| at.2),
        );
        let has_gaps = offsets.last().expect(topic) - offsets[0] >= offsets.len() as u64;
        assert_eq!(
            has_gaps,
            !["plain", "compressed"].contains(&topic),
            "{topic}"
        );
    }
    assert_eq!(
        here.keys().find(|at| at.0 == "plain").unwrap().2,
        7,
        "the trimmed records are missing on both sides"
    );
}

/// Copies all kinds of topics under load, while nodes are killed, and brokers too if there are several.
async fn copy_under_load(setup: Setup<'_>, rounds: u64) -> (ApacheKafka, Cluster) {
    let (mut kafka, mut cluster) = (
        ApacheKafka::start_with(setup),
        Cluster::start_kafka(&[]).await,
    );
    let (source, replicas) = (kafka.bootstrap(), setup.brokers);
    let create = TOPICS.map(|topic| {
        let compact = if topic.contains("compacted") {
            COMPACT
        } else {
            ""
        };
        let time = if topic.contains("append-time") {
            "message.timestamp.type=LogAppendTime"
        } else {
            ""
        };
        format!("create {topic} 2 {replicas} {compact} {time}")
    });
    steps(
        &source,
        &format!("{}; write plain 40; trim plain 7", create.join("; ")),
    )
    .await;
    let mut load = spawn_steps(&source, &format!("load {}", TOPICS.join(" ")));
    eventually!(
        "the source has compacted some records",
        std::fs::read_to_string(kafka.log_dir(1, "cleaner-offset-checkpoint")).unwrap_or_default(),
        |checkpoint| {
            TOPICS
                .iter()
                .filter(|topic| topic.contains("compacted"))
                .all(|topic| checkpoint.contains(&format!("\n{topic} 0 ")))
        }
    )
    .await;
    says(
        &cluster,
        &format!("mirror create old --kafka {source} --topics *"),
        0,
        "transactions-compacted",
    );
    for round in 0..rounds {
        let id = round % 3 + 1;
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.kill(id);
        if replicas > 1 {
            kafka.kill(4 - id);
            tokio::time::sleep(Duration::from_secs(6)).await;
            kafka.start_node(4 - id);
            kafka.wait_ready();
        }
        cluster.start_node(id);
        cluster.wait_ready().await;
    }
    says(&cluster, "mirror verify", 0, "are equal");
    says(
        &cluster,
        "mirror promote * --timeout 3s",
        4,
        "not done within",
    );
    load.stop().await;
    wait_state(&cluster, &TOPICS, "mirroring").await;
    says(
        &cluster,
        "mirror promote *",
        0,
        "promoted transactions-compacted",
    );
    assert_same_records(&kafka, &cluster).await;
    steps(
        &cluster.kafka_bootstrap(),
        "write plain 10; write transactions 10",
    )
    .await;
    ok(&cluster, "topic compact compacted-append-time");
    let compacted = dump(&cluster.kafka_bootstrap(), &["compacted-append-time"]).await;
    assert_eq!(
        survivors(&compacted),
        survivors(&dump(&source, &["compacted-append-time"]).await)
    );
    ok(&cluster, "verify");
    ok(&cluster, "mirror delete old");
    (kafka, cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn every_kind_of_topic_is_copied_and_the_page_runs_as_it_stands() {
    let (kafka, mut cluster) = copy_under_load(brisk(1), 1).await;
    cluster.set(&[QUICK]);
    steps(
        &kafka.bootstrap(),
        "create orders 1 1; create orders-eu 2 1; write orders 50; commit billing orders 20",
    )
    .await;
    let script = blocks(&document("docs/moving-from-kafka.md"), "```sh move")
        .replace("kafka1:9092", &kafka.bootstrap());
    let (stdout, _) = tour::run(&format!(
        "export IMPRINT_SERVER={}\n{script}",
        cluster.servers().join(",")
    ));
    assert!(stdout.contains("promoted orders-eu"), "{stdout}");
    assert_eq!(
        ok(&cluster, "consume orders -g billing -e").lines().count(),
        30
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_three_brokers_are_copied_across_kills_on_both_sides() {
    copy_under_load(brisk(3), 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn long_kafka_3_is_copied_across_kills_on_both_sides() {
    copy_under_load(
        Setup {
            pom: "3/pom.xml",
            ..brisk(3)
        },
        2,
    )
    .await;
}
