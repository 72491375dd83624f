//! A node that lost its data directory: it is refused until an operator retires the lost volume, then it comes back on an empty
//! one, wherever it dies meanwhile, and the old volume never does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use imprint_client::{ClientOptions, PollOptions, Position, SendOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::{hold_audit, same_files, verify_equal};
use imprint_cluster_tests::load::{Load, batch_of};
use imprint_cluster_tests::tamper::noise;
use imprint_corpus::eventually;

use crate::mirror::ok;

const TOPIC: &str = "events";
/// Holds most of the bytes.
const BULK: &str = "bulk";
/// The one that lets a volume be replaced.
const VERSION: u32 = 2;
/// Refused: see docs/reference/errors.md.
const EXIT_REFUSED: i32 = 12;
const EXIT_DATA_DIR: i32 = 10;
/// Batches of a MiB that the node held when its volume was lost.
const BATCHES: u64 = 40;
/// Slow enough to die in the middle of it.
const CATCH_UP: (&str, &str) = ("IMPRINT_STORAGE_CATCH_UP_BYTES_PER_SECOND", "8MiB");
/// Deaths during the transfer, at these parts of it in percent.
const DEATHS: [u64; 5] = [0, 10, 50, 90, 99];

/// Takes a stopped node's volume away; gives where it lies now.
pub(super) fn lose_volume(cluster: &Cluster, id: u64) -> PathBuf {
    let data = &cluster.node(id).data_dir;
    let lost = data.with_extension("lost");
    std::fs::rename(data, &lost).expect("a stopped node's directory");
    lost
}

/// Bytes of all segments below a directory.
fn segment_bytes(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return 0;
    };
    let bytes = entries.flatten().map(|entry| {
        let path = entry.path();
        match entry.metadata() {
            Ok(meta) if meta.is_dir() => segment_bytes(&path),
            Ok(meta) if path.extension().is_some_and(|ext| ext == "seg") => meta.len(),
            _ => 0,
        }
    });
    bytes.sum()
}

/// Retires a dead node's volume; the others have to notice its death first.
async fn replace(cluster: &Cluster, id: u64) {
    let node = id.to_string();
    eventually!("the lost volume is retired", {
        let replaced = cluster.imprint(&["member", "replace", &node, "--yes"]);
        let stderr = String::from_utf8_lossy(&replaced.stderr);
        assert!(
            replaced.status.success() || stderr.contains("NODE_ALIVE"),
            "{stderr}"
        );
        replaced.status.success()
    })
    .await;
}

async fn acknowledged_end(cluster: &Cluster) -> u64 {
    let offsets = cluster.client().offsets(TOPIC, &[0], None).await;
    offsets.expect("a leader")[0].commit_offset
}

/// What a node shows of the log: all that was acknowledged before its volume was lost, or nothing at all.
async fn shows_no_shorter_history(cluster: &Cluster, id: u64, acknowledged: u64) {
    let client = cluster.client_with(ClientOptions {
        deadline: Duration::from_millis(50),
        ..ClientOptions::default()
    });
    if let Ok(offsets) = client.offsets(TOPIC, &[0], Some(id)).await {
        let commit = offsets[0].commit_offset;
        assert!(commit >= acknowledged, "{commit} of {acknowledged}");
    }
    let options = PollOptions {
        at_node: Some(id),
        ..PollOptions::default()
    };
    if let Ok(reply) = client.poll(TOPIC, 0, Position::First, options).await {
        assert!(reply.commit_offset >= acknowledged, "{reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_comes_back_on_an_empty_volume_wherever_it_dies() {
    let mut cluster = Cluster::start_with(&[CATCH_UP]).await;
    cluster.wait_version(VERSION).await;
    let topic = cluster
        .create_topic(TOPIC, &[("segment_bytes", "4MiB")])
        .await;
    let bulk = cluster
        .create_topic(BULK, &[("segment_bytes", "4MiB")])
        .await;
    let client = cluster.client();
    for _ in 0..BATCHES {
        let batch = batch_of(&noise(1 << 20));
        let sent = client.send(BULK, 0, &batch, SendOptions::default()).await;
        sent.expect("all are up");
    }
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(50).await;
    // Whoever leads: its volume is the one whose votes and acknowledgements count most.
    let victim = cluster.leader_of(TOPIC).await;
    cluster.kill(victim);
    let lost = lose_volume(&cluster, victim);
    let held = segment_bytes(&lost);
    assert!(held > BATCHES << 20);
    replace(&cluster, victim).await;
    load.wait_for(20).await;
    let acknowledged = acknowledged_end(&cluster).await;
    let data = cluster.node(victim).data_dir.clone();
    for percent in DEATHS {
        cluster.start_node(victim);
        eventually!("the transfer goes on", {
            assert!(cluster.is_running(victim), "{}", cluster.log_of(victim));
            shows_no_shorter_history(&cluster, victim, acknowledged).await;
            // The directory is marked before anything of the cluster's logs is in it.
            let begun = segment_bytes(&data) > 0;
            assert!(!begun || data.join("version").is_file(), "no version mark");

            eventually::check(segment_bytes(&data), |found| *found >= held * percent / 100)
        })
        .await;
        cluster.kill(victim);
        eprintln!("killed at {} of {held} bytes", segment_bytes(&data));
    }
    cluster.start_node(victim);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, victim).await;
    shows_no_shorter_history(&cluster, victim, acknowledged).await;
    load.wait_for(20).await;

    // From here on it is a member like any other: with it and one more, everything works.
    let other = (1..=3).find(|id| *id != victim).expect("three nodes");
    cluster.kill(other);
    load.wait_for(20).await;
    cluster.start_node(other);
    for _ in 0..2 {
        cluster.stop(victim);
        cluster.start_node(victim);
        cluster.wait_ready().await;
        cluster.wait_serves(TOPIC, victim).await;
    }
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
    for topic in [&topic, &bulk] {
        same_files(&cluster, topic).await;
        verify_equal(&cluster, &topic.name).await;
    }

    // Without knowing what it has brought on, the new volume may do nothing.
    cluster.kill(victim);
    let marker = data.join("renewed");
    let bytes = std::fs::read(&marker).expect("it stays for good");
    std::fs::write(&marker, &bytes[..bytes.len() - 1]).expect("a killed node's file");
    let mark = cluster.log_mark(victim);
    cluster.start_node(victim);
    assert_eq!(cluster.wait_exit(victim).await, Some(EXIT_DATA_DIR));
    let log = cluster.log_since(victim, mark);
    assert!(log.contains("renewed"), "{log}");
    std::fs::write(&marker, bytes).expect("put back");

    // The old volume is nobody any more.
    std::fs::rename(&data, data.with_extension("new")).expect("a killed node's directory");
    std::fs::rename(&lost, &data).expect("there");
    let mark = cluster.log_mark(victim);
    cluster.start_node(victim);
    assert_eq!(cluster.wait_exit(victim).await, Some(EXIT_REFUSED));
    let log = cluster.log_since(victim, mark);
    assert!(log.contains("was retired"), "{log}");
    std::fs::rename(&data, &lost).expect("there");
    std::fs::rename(data.with_extension("new"), &data).expect("there");
    cluster.start_node(victim);
    cluster.wait_ready().await;
    cluster.wait_serves(TOPIC, victim).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_dead_nodes_volume_is_retired_and_a_dry_run_changes_nothing() {
    let mut cluster = Cluster::start().await;
    cluster.wait_version(VERSION).await;
    cluster.create_topic(TOPIC, &[]).await;
    let alone = [
        "topic",
        "create",
        "alone",
        "--partitions",
        "3",
        "--replication",
        "1",
    ];
    cluster.imprint_ok(&alone);

    let alive = cluster.imprint(&["member", "replace", "2", "--yes"]);
    let stderr = String::from_utf8_lossy(&alive.stderr);
    assert_eq!(alive.status.code(), Some(1), "{stderr}");
    assert!(
        stderr.contains("NODE_ALIVE") && stderr.contains("node 2"),
        "{stderr}"
    );
    let unknown = cluster.imprint(&["member", "replace", "9", "--yes"]);
    let stderr = String::from_utf8_lossy(&unknown.stderr);
    assert_eq!(unknown.status.code(), Some(3), "{stderr}");
    assert!(stderr.contains("NODE_NOT_FOUND"), "{stderr}");
    let zero = cluster.imprint(&["member", "replace", "0", "--yes"]);
    assert_eq!(zero.status.code(), Some(2));

    cluster.kill(2);
    let dry = ["member", "replace", "2", "--dry-run", "-o", "json"];
    let plan = eventually!("its death is noticed", cluster.imprint(&dry), |output| {
        output.status.success()
    })
    .await;
    let plan: serde_json::Value = serde_json::from_slice(&plan.stdout).expect("JSON");
    assert_eq!(plan["retired"], false, "{plan}");
    let only = plan["only_replica"].as_array().expect("a list");
    assert_eq!(
        only.len(),
        1,
        "one of three single replicas is there: {plan}"
    );
    assert_eq!(only[0]["topic"], "alone");
    let unasked = cluster.imprint(&["member", "replace", "2"]);
    assert_eq!(
        unasked.status.code(),
        Some(2),
        "without a terminal it needs --yes"
    );
    cluster.start_node(2);
    cluster.wait_ready().await;

    // Without the command an empty volume is refused, and the refusal names the command.
    cluster.kill(2);
    let lost = lose_volume(&cluster, 2);
    let mark = cluster.log_mark(2);
    cluster.start_node(2);
    assert_eq!(cluster.wait_exit(2).await, Some(EXIT_REFUSED));
    let log = cluster.log_since(2, mark);
    assert!(log.contains("imprint member replace 2"), "{log}");
    // Put back, the old one goes on.
    std::fs::remove_dir_all(&cluster.node(2).data_dir).expect("a stopped node's directory");
    std::fs::rename(&lost, &cluster.node(2).data_dir).expect("there");
    cluster.start_node(2);
    cluster.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_a_topic_whose_only_replica_was_lost_makes_its_node_healthy() {
    let mut cluster = Cluster::start().await;
    ok(&cluster, "topic create solo -r 1");
    ok(&cluster, "topic move solo --to 3 --wait");
    cluster.kill(3);
    lose_volume(&cluster, 3);
    replace(&cluster, 3).await;
    cluster.start_node(3);
    let health = || cluster.imprint_at(3, &["cluster", "health"]);
    eventually!("health advises the deletion", health(), |found| {
        String::from_utf8_lossy(&found.stdout).contains("delete the topic")
    })
    .await;
    ok(&cluster, "topic delete solo --yes");
    eventually!("node 3 is healthy", health(), |found| found
        .status
        .success())
    .await;
}
