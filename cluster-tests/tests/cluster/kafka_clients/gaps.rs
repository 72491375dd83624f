//! Java's consumer, librdkafka and the native client read the same committed records around gaps.

use std::collections::BTreeSet;

use imprint_client::records_of;
use imprint_cluster_tests::cluster::{Cluster, binary};
use imprint_cluster_tests::fixture::transactions::store;
use imprint_cluster_tests::tamper::files_below;
use imprint_corpus::eventually;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

use super::support::{Process, kcat, run, tool};
use super::tools::CONSUMER;
use crate::give_up::{
    Stored, create, give_up, lone_node, markers, produce, producer, read, stored, wait_read,
};

const IDS: [&str; 3] = ["a", "b", "c"];

async fn read_with_kcat(cluster: &Cluster, topic: &str) -> String {
    let flags = [
        "-C",
        "-e",
        "-q",
        "-X",
        "isolation.level=read_committed",
        "-X",
        "fetch.wait.max.ms=10",
        "-t",
        topic,
    ];
    run(kcat(&cluster.kafka_bootstrap()).args(flags), "").await
}

/// Returns the messages that were committed, or had no transaction. Some transactions stay open.
async fn write_history(cluster: &Cluster, topic: &str, rng: &mut StdRng) -> BTreeSet<String> {
    let (mut producers, mut committed) = (Vec::new(), BTreeSet::new());
    for id in IDS {
        producers.push((
            producer(cluster, &format!("{topic}-{id}")).await,
            Vec::new(),
        ));
    }
    for step in 0..rng.random_range(10..50) {
        let ((producer, open), text) = (
            &mut producers[rng.random_range(0..IDS.len())],
            format!("{topic} {step}"),
        );
        match rng.random_range(0..10) {
            0 => {
                produce(cluster, topic, &text);
                committed.insert(text);
            }
            1..3 if !open.is_empty() => {
                producer.abort().await.unwrap();
                open.clear();
            }
            3..6 if !open.is_empty() => {
                producer.commit().await.unwrap();
                committed.extend(open.drain(..));
            }
            _ => {
                store(producer, topic, &text).await;
                open.push(text);
            }
        }
    }
    committed
}

/// The committed messages that the dry run has not named.
fn left(log: &[Stored], committed: &BTreeSet<String>, plan: &Value) -> String {
    let is_named = |it: &Stored| {
        let (offset, producer) = (
            it.batch.base_offset(),
            it.batch.producer().map(|it| it.producer_id),
        );
        let has = |range: &Value, from: &str| {
            (range[from].as_u64()..range["to_offset"].as_u64()).contains(&Some(offset))
        };
        plan["gaps"].as_array().unwrap().iter().any(|gap| {
            let mut transactions = gap["transactions"].as_array().unwrap().iter();
            has(gap, "from_offset")
                || transactions.any(|it| {
                    it["outcome"] == "unknown"
                        && it["producer_id"].as_u64() == producer
                        && has(it, "first_offset")
                })
        })
    };
    let kept = log
        .iter()
        .filter(|it| it.batch.marker().is_none() && !is_named(it));
    let texts = kept.flat_map(|it| {
        records_of(&it.batch).map(|record| String::from_utf8_lossy(record.payload()).into_owned())
    });
    texts
        .filter(|text| committed.contains(text))
        .map(|text| text + "\n")
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn random_histories_lose_only_what_the_dry_run_named() {
    let (mut cluster, mut expected) = (lone_node(binary()).await, Vec::new());
    let seed = std::env::var("CLUSTER_TESTS_SEED").map_or(0, |seed| seed.parse().unwrap());
    let rng = &mut StdRng::seed_from_u64(seed);
    for is_killed in [false, true] {
        let mut histories = Vec::new();
        for number in 0..8 {
            let topic = format!("history-{is_killed}-{number}");
            histories.push((
                create(&cluster, &topic, "").await,
                write_history(&cluster, &topic, rng).await,
                topic,
            ));
        }
        match is_killed {
            true => cluster.kill_and_replay(&[1]),
            false => _ = cluster.stop(1),
        }
        let done = expected.len();
        for (group, committed, topic) in histories {
            let log = stored(&cluster, 1, group);
            let mut hits = BTreeSet::from([rng.random_range(0..log.len())]);
            hits.extend(
                (0..log.len())
                    .filter(|at| rng.random_bool(log[*at].batch.marker().map_or(0.1, |_| 0.4))),
            );
            hits.iter().for_each(|at| log[*at].damage());
            let plan = give_up(&cluster, 1, group);
            println!("{topic}: {plan}");
            expected.push((
                left(&log, &committed, &plan) + &format!("{topic} end\n"),
                topic,
            ));
        }
        cluster.start_all().await;
        for (_, topic) in &expected[done..] {
            for id in &IDS[1..] {
                producer(&cluster, &format!("{topic}-{id}")).await;
            }
            produce(
                &cluster,
                &format!("{topic} --transactional-id {topic}-{}", IDS[0]),
                &format!("{topic} end"),
            );
        }
    }
    let flags = "--include history.* --from-beginning --isolation-level read_committed";
    let java = Process::spawn(&mut tool(&cluster, &format!("{CONSUMER} {flags}")), "");
    for (lines, topic) in &expected {
        wait_read(&cluster, topic, lines).await;
        assert_eq!(read_with_kcat(&cluster, topic).await, *lines);
        eventually!(
            format!("Java reads {topic}"),
            java.stdout().contains(&format!("{topic} end"))
        )
        .await;
        let all = java.stdout();
        assert_eq!(
            String::from_iter(
                all.split_inclusive('\n')
                    .filter(|line| line.starts_with(topic))
            ),
            *lines
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn later_commits_are_read_after_the_abort_marker_of_records_in_a_history_file_is_lost() {
    let mut cluster = lone_node(binary()).await;
    let settings =
        "--set cleanup_policy=compact --set segment_bytes=64KiB --set min_compaction_lag_ms=1d";
    let group = create(&cluster, "t", settings).await;
    let mut aborter = producer(&cluster, "aborter").await;
    store(&mut aborter, "t", "aborted").await;
    let filler = format!("{:40000}\n", 0).repeat(2);
    produce(&cluster, "t --batch 1", &filler);
    aborter.abort().await.unwrap();
    let data_dir = cluster.node(1).data_dir.clone();
    let is_adopted = || {
        files_below(&data_dir)
            .iter()
            .any(|file| file.parent().unwrap().ends_with("history"))
    };
    let has_segment = || {
        files_below(&data_dir).iter().any(|file| {
            file.to_string_lossy()
                .contains(&format!("{group}/{:020}-", 0))
        })
    };
    eventually!(
        "the aborted record is in a history file",
        is_adopted() && !has_segment()
    )
    .await;
    assert_eq!(cluster.stop(1), Some(0));
    markers(&cluster, group)[0].damage();
    give_up(&cluster, 1, group);

    cluster.start_all().await;
    for _ in 0..10 {
        store(&mut aborter, "t", "committed").await;
        aborter.commit().await.unwrap();
    }
    wait_read(&cluster, "t", &(filler + &"committed\n".repeat(10))).await;
    let (by_kcat, natively) = (read_with_kcat(&cluster, "t").await, read(&cluster, "t"));
    assert!(
        by_kcat == natively,
        "kcat reads {} lines",
        by_kcat.lines().count()
    );
}
