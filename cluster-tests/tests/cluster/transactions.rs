//! Transactions across restarts, snapshots and replica moves; the command line; the released client; throughput.

use std::process::Command;
use std::time::{Duration, Instant};

use imprint_client::{NewMessage, NewTopic, Producer, ProducerOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::fixture::transactions::{start, store};
use imprint_corpus::eventually;

const SETTINGS: [(&str, &str); 2] = [("transactions", "true"), ("segment_bytes", "64KiB")];

/// Runs a command line, split at spaces, and returns the words of its output.
fn words(cluster: &Cluster, line: &str) -> Vec<String> {
    let output = cluster.imprint_ok(&Vec::from_iter(line.split(' ')));
    String::from_utf8_lossy(&output)
        .split_whitespace()
        .map(str::to_owned)
        .collect()
}

fn file(cluster: &Cluster, content: &str) -> String {
    let path = cluster.dir().join("input");
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}

async fn assert_every_replica_reads(cluster: &Cluster, expected: &[&str]) {
    words(cluster, "cluster wait-ready");
    for node in 1..=3 {
        assert_eq!(
            words(cluster, &format!("consume t -e --at {node}")),
            expected,
            "node {node}"
        );
    }
    eventually!(
        "the replicas are identical",
        cluster.imprint(&["verify", "t"]),
        |output| output.status.success()
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_replica_serves_committed_reads_after_a_snapshot_a_crash_and_a_move() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic("t", &SETTINGS).await;
    let (mut long, mut short) = (
        start(&cluster, "long").await,
        start(&cluster, "short").await,
    );
    cluster.kill(3);
    let padding = " ".repeat(40_000);
    for round in 0..4 {
        store(&mut long, "t", &format!("aborted{padding}")).await;
        store(&mut short, "t", &format!("{round}{padding}")).await;
        short.commit().await.unwrap();
    }
    short.close().await.unwrap();
    long.abort().await.unwrap();
    store(&mut long, "t", "open").await;
    // The log now starts in the middle of the aborted transaction.
    words(&cluster, "topic trim t --before 6 -y");
    cluster.start_node(3);
    assert_every_replica_reads(&cluster, &["2", "3"]).await;

    cluster.kill_all();
    cluster.start_all().await;
    assert_every_replica_reads(&cluster, &["2", "3"]).await;

    let admin = cluster.client().admin();
    for replication in [1, 3] {
        admin
            .set_replication("t", replication, false)
            .await
            .unwrap();
        eventually!("the move ends", admin.list_moves().await, |found| {
            found.as_ref().is_ok_and(|status| status.moves.is_empty())
        })
        .await
        .unwrap();
    }
    assert_every_replica_reads(&cluster, &["2", "3"]).await;

    // The coordinator may die before it has written the marker.
    long.commit().await.unwrap();
    cluster.kill_all();
    cluster.start_all().await;
    long.close().await.unwrap();
    assert_every_replica_reads(&cluster, &["2", "3", "open"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_goes_in_whole_or_not_at_all_and_an_operator_can_abort() {
    let cluster = Cluster::start().await;
    cluster.create_topic("t", &SETTINGS).await;
    let produce = |content: &str| {
        cluster.imprint(&[
            "produce",
            "t",
            "-K",
            ":",
            "--transactional-id",
            "file",
            "--file",
            &file(&cluster, content),
        ])
    };
    assert!(produce("").status.success());
    assert!(produce("k:1\nk:2\n").status.success());
    let failed = produce("k:3\nno key\n");
    assert_eq!(failed.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&failed.stderr).contains("nothing was committed"));
    assert_eq!(
        words(&cluster, "consume t -e --isolation read_uncommitted"),
        ["1", "2", "3"]
    );
    assert_eq!(words(&cluster, "consume t -e -g g"), ["1", "2"]);

    let mut stuck = start(&cluster, "stuck").await;
    store(&mut stuck, "t", "4").await;
    assert_eq!(words(&cluster, "consume t -e"), ["1", "2"]);
    assert_eq!(
        words(&cluster, "transaction list --open")[8..10],
        ["stuck", "open"]
    );
    assert!(words(&cluster, "transaction describe stuck").ends_with(&["t".into(), "0".into()]));
    let age = |node| {
        cluster.metrics(node).lines().find_map(|line| {
            line.strip_prefix("imprint_transaction_oldest_open_seconds ")?
                .parse::<f64>()
                .ok()
        })
    };
    eventually!(
        "the coordinator reports its age",
        (1..=3).any(|node| age(node).unwrap() > 0.0)
    )
    .await;
    words(&cluster, "transaction abort stuck -y");
    assert_eq!(
        stuck.commit().await.unwrap_err().reason(),
        Some("TRANSACTION_ABORTED")
    );
    assert_eq!(
        cluster
            .imprint(&["transaction", "describe", "missing"])
            .status
            .code(),
        Some(3)
    );

    assert!(words(&cluster, "consume t -e -g g").is_empty());
    let committed = cluster.client().groups().committed("g", &[]).await.unwrap();
    assert_eq!(
        committed[0].next_offset, 7,
        "the commit passes what is hidden"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary"]
async fn the_released_client_stops_before_a_transaction_and_works_elsewhere() {
    let program = crate::released::binary_in(crate::released::VERSION_2);
    let cluster = Cluster::start().await;
    let released = |line: &str| {
        Command::new(&program)
            .env("IMPRINT_SERVER", cluster.servers().join(","))
            .args(line.split(' '))
            .output()
            .unwrap()
    };
    for topic in ["t", "unused"] {
        cluster.create_topic(topic, &SETTINGS).await;
        assert!(
            released(&format!(
                "produce {topic} --file {}",
                file(&cluster, "plain\n")
            ))
            .status
            .success()
        );
    }
    let mut producer = start(&cluster, "id").await;
    store(&mut producer, "t", "aborted").await;
    producer.close().await.unwrap();
    for (flags, expected) in [
        ("-e", "plain\n"),
        ("-e -g g", "plain\n"),
        ("-e --from 1", ""),
        ("-e --from 2", ""),
    ] {
        let output = released(&format!("consume t {flags}"));
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(
            !output.status.success() && stderr.contains("CLIENT_TOO_OLD"),
            "{flags}: {stderr}"
        );
        assert_eq!(stdout, expected, "{flags}");
    }
    for flags in ["-e", "-e -g g"] {
        let output = released(&format!("consume unused {flags}"));
        assert!(
            output.status.success() && output.stdout == b"plain\n",
            "{output:?}"
        );
    }
}

const COMMIT_EVERY: Duration = Duration::from_millis(100);

/// Sends messages of 1 KiB as fast as the producer takes them, and returns how many.
async fn flood(producer: &Producer, until: Instant) -> f64 {
    let (message, mut count) = (
        NewMessage {
            payload: &[7; 1024],
            ..NewMessage::default()
        },
        0.0,
    );
    while count == 0.0 || Instant::now() < until {
        for _ in 0..64 {
            drop(producer.send(message).await.unwrap());
        }
        count += 64.0;
    }
    count
}

/// Messages per second into a new topic, and the number of commits.
async fn throughput(cluster: &Cluster, transactional: bool, time: Duration) -> (f64, u32) {
    let (client, mut count, mut commits) = (cluster.client(), 0.0, 0);
    let settings = [("transactions".into(), transactional.to_string())].into();
    client
        .admin()
        .create_topic(NewTopic {
            name: "bench".into(),
            partitions: 3,
            replication: 3,
            settings,
        })
        .await
        .unwrap();
    let mut producer = start(cluster, "bench").await;
    let began = Instant::now();
    if transactional {
        let mut last_commit = began;
        while began.elapsed() < time {
            commits += 1;
            count += flood(
                producer.topic("bench").await.unwrap(),
                last_commit + COMMIT_EVERY,
            )
            .await;
            last_commit = Instant::now();
            producer.commit().await.unwrap();
        }
        producer.close().await.unwrap();
    } else {
        let producer = client
            .producer("bench", ProducerOptions::default())
            .await
            .unwrap();
        count = flood(&producer, began + time).await;
        producer.close().await.unwrap();
    }
    let rate = count / began.elapsed().as_secs_f64();
    assert!(
        client
            .confirmed_ends("bench", &[0, 1, 2])
            .await
            .unwrap()
            .values()
            .sum::<u64>()
            >= count as u64
    );
    client.admin().delete_topic("bench").await.unwrap();
    tokio::time::sleep(time / 2).await;
    (rate, commits)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_bench_transaction_throughput() {
    let time = Duration::from_secs(2);
    let cluster = Cluster::start_direct().await;
    cluster.create_topic("t", &SETTINGS[..1]).await;
    let mut neighbour = start(&cluster, "neighbour").await;
    let mut ratios = [Vec::new(), Vec::new()];
    for _ in 0..5 {
        let (idempotent, _) = throughput(&cluster, false, time).await;
        let (transactional, commits) = throughput(&cluster, true, time).await;
        let transact = async {
            let (began, mut ticks) = (Instant::now(), tokio::time::interval(COMMIT_EVERY));
            while began.elapsed() < time {
                ticks.tick().await;
                store(&mut neighbour, "t", "small").await;
                neighbour.commit().await.unwrap();
            }
        };
        let ((beside, _), ()) = tokio::join!(throughput(&cluster, false, time), transact);
        println!(
            "msg/s: idempotent {idempotent:.0}, transactional {transactional:.0} ({commits} commits), idempotent beside transactions {beside:.0}"
        );
        ratios[0].push(transactional / idempotent);
        ratios[1].push(beside / idempotent);
    }
    for (name, mut ratios) in ["a commit every 100 ms", "another topic beside transactions"]
        .into_iter()
        .zip(ratios)
    {
        ratios.sort_by(f64::total_cmp);
        println!(
            "{name}: {:.2} of idempotent throughput (median of {ratios:.2?})",
            ratios[2]
        );
    }
}
