//! Replicas that leave a running node and return to it.

use std::path::PathBuf;
use std::time::Duration;

use imprint_client::v1;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::ledger::Ledger;
use imprint_cluster_tests::load::{Load, Pace};
use imprint_cluster_tests::{disk, tamper};
use imprint_corpus::eventually;

use super::TOPIC;
use super::repair::mended;

/// Waits until no move is left, and exactly the nodes that the partition is on have its directory. Returns those nodes.
async fn wait_moved(cluster: &Cluster, topic: &v1::Topic) -> Vec<u64> {
    let (admin, mut nodes) = (cluster.client().admin(), Vec::new());
    eventually!("the move is complete", {
        let moves = admin.list_moves().await;
        let Ok(placed) = admin.get_topic(TOPIC).await else {
            return false;
        };
        nodes = Vec::from_iter(placed.partitions[0].replicas.iter().map(|it| it.node_id));
        let is_right = |id| directory(cluster, id, topic).exists() == nodes.contains(&id);
        moves.is_ok_and(|status| status.moves.is_empty()) && (1..=3).all(is_right)
    })
    .await;
    nodes
}

fn directory(cluster: &Cluster, node: u64, topic: &v1::Topic) -> PathBuf {
    let group = topic.partitions[0].partition_id;
    imprint_raft::journal::group_dir(&cluster.node(node).data_dir, group)
}

async fn set_replication(cluster: &Cluster, topic: &v1::Topic, factor: u32) -> Vec<u64> {
    let admin = cluster.client().admin();
    let started = admin.set_replication(TOPIC, factor, false).await;
    started.expect("all nodes are up");
    wait_moved(cluster, topic).await
}

/// The last synced offset of the partition in a node's state log.
fn recorded_synced_offset(cluster: &Cluster, node: u64, topic: &v1::Topic) -> Option<u64> {
    let path = cluster.node(node).data_dir.join("state/a.log");
    let output = cluster.imprint(&["log", "inspect", path.to_str()?, "-o", "json"]);
    let records = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    records
        .map_while(Result::<serde_json::Value, _>::ok)
        .filter(|record| record["group"] == topic.partitions[0].partition_id)
        .filter_map(|record| record["synced_offset"].as_u64())
        .last()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_on_a_returned_replica_does_not_pass_for_a_torn_tail() {
    let mut cluster = Cluster::start().await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let stayed = set_replication(&cluster, &topic, 1).await[0];
    set_replication(&cluster, &topic, 3).await;
    let (damaged, lagging) = (stayed % 3 + 1, (stayed + 1) % 3 + 1);

    assert_eq!(cluster.stop(lagging), Some(0));
    let pace = Pace {
        payload_bytes: 500,
        ..Pace::default()
    };
    let load = Load::start_paced(&cluster, TOPIC, 1, pace);
    load.wait_for(100).await;
    let ledger = load.finish().await;
    let last = ledger.by_offset().keys().next_back().copied();
    eventually!(
        "the synced offset is recorded",
        recorded_synced_offset(&cluster, damaged, &topic),
        |found| *found > last
    )
    .await;
    cluster.kill_and_replay(&[damaged, stayed]);
    let data_dir = cluster.node(damaged).data_dir.clone();
    let active = disk::active(&data_dir, topic.partitions[0].partition_id);
    tamper::write_at(&active.path, 4096, &[0; 4096]);
    let check = cluster.imprint(&["log", "check", data_dir.to_str().expect("UTF-8")]);
    assert_eq!(check.status.code(), Some(5), "{check:?}");

    // These two are a majority, and neither has all that was acknowledged.
    let mark = cluster.log_mark(damaged);
    cluster.start_node(damaged);
    cluster.start_node(lagging);
    eventually!(
        "the damaged replica waits for a copy",
        cluster.log_since(damaged, mark),
        |log| log.contains("no replica gave")
    )
    .await;
    cluster.start_node(stayed);
    cluster.wait_ready().await;
    mended(&cluster, &topic, &ledger).await;
}

/// A topic with at least six closed segments of 256 KiB, and one of the nodes that would lose its replica.
async fn filled() -> (Cluster, v1::Topic, Ledger, u64) {
    let cluster = Cluster::start().await;
    let settings = [("segment_bytes", "256KiB")];
    let topic = cluster.create_topic(TOPIC, &settings).await;
    let pace = Pace {
        payload_bytes: 20_000,
        ..Pace::default()
    };
    let load = Load::start_paced(&cluster, TOPIC, 2, pace);
    load.wait_for(100).await;
    let ledger = load.finish().await;
    hold_audit(&cluster, &topic, &ledger).await;
    let admin = cluster.client().admin();
    let planned = admin.set_replication(TOPIC, 1, true).await;
    let stays = planned.expect("all nodes are up").moves[0].to_nodes[0];
    (cluster, topic, ledger, stays % 3 + 1)
}

fn quarantined(cluster: &Cluster, node: u64) -> Vec<PathBuf> {
    let dir = cluster.node(node).data_dir.join("quarantine");
    match dir.exists() {
        true => tamper::files_below(&dir),
        false => Vec::new(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_moved_during_its_repair_leaves_nothing_and_returns() {
    let (mut cluster, topic, ledger, leaver) = filled().await;
    assert_eq!(cluster.stop(leaver), Some(0));
    let group = topic.partitions[0].partition_id;
    let segments = disk::segments(&cluster.node(leaver).data_dir, group);
    let lost = Vec::from_iter(segments.expect("a stopped node").drain(1..6));
    for segment in &lost {
        std::fs::remove_file(&segment.path).expect("it is there");
    }
    // Each segment takes two seconds.
    cluster.links.set_bandwidth(Some(1));
    let mark = cluster.log_mark(leaver);
    cluster.start_node(leaver);
    eventually!("one segment is repaired", lost[0].path.exists()).await;
    assert!(!set_replication(&cluster, &topic, 1).await.contains(&leaver));
    cluster.links.set_bandwidth(None);

    // Time for the reply that the repair was waiting for.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!directory(&cluster, leaver, &topic).exists());
    let said = cluster.log_since(leaver, mark);
    let repaired = said.matches("a damaged segment was repaired").count();
    assert!(repaired < lost.len(), "the move came too late: {said}");
    set_replication(&cluster, &topic, 3).await;
    mended(&cluster, &topic, &ledger).await;
    assert_eq!(quarantined(&cluster, leaver), [] as [PathBuf; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_passes_leftovers_and_names_what_keeps_a_replica_from_opening() {
    let (cluster, topic, ledger, leaver) = filled().await;
    let group = topic.partitions[0].partition_id;
    let segments = disk::segments(&cluster.node(leaver).data_dir, group);
    let left = segments.expect("it is at rest").remove(2);
    set_replication(&cluster, &topic, 1).await;

    // A dangling link keeps the directory from being made.
    let dir = directory(&cluster, leaver, &topic);
    let elsewhere = cluster.dir().join("elsewhere");
    std::os::unix::fs::symlink(&elsewhere, &dir).expect("the name is free");
    let admin = cluster.client().admin();
    let started = admin.set_replication(TOPIC, 3, false).await;
    started.expect("all nodes are up");
    let cause = format!("node {leaver}'s replica of Raft group {group} is closed");
    eventually!(
        "the move names its cause",
        admin.list_moves().await.unwrap_or_default().moves,
        |moves| moves.iter().any(|one| one.blocked_by.contains(&cause))
    )
    .await;

    let leftovers = cluster.dir().join("leftovers");
    std::fs::create_dir(&leftovers).expect("the name is free");
    std::fs::write(leftovers.join(&left.name), &left.batches).expect("a healthy disk");
    std::fs::rename(&leftovers, &elsewhere).expect("the name is free");
    wait_moved(&cluster, &topic).await;
    mended(&cluster, &topic, &ledger).await;
    let [kept] = &quarantined(&cluster, leaver)[..] else {
        panic!("the leftover is not in quarantine");
    };
    assert_eq!(std::fs::read(kept).expect("it is listed"), left.batches);
}
