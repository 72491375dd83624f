//! Replicas that leave a running node and return to it.

use imprint_client::v1;
use imprint_cluster_tests::cluster::{Cluster, eventually};
use imprint_cluster_tests::load::{Load, Pace};
use imprint_cluster_tests::{disk, tamper};

use super::TOPIC;
use super::repair::mended;

/// Waits until no move is left, and exactly the nodes that the partition is on have its directory. Returns those nodes.
async fn wait_moved(cluster: &Cluster, topic: &v1::Topic) -> Vec<u64> {
    let (admin, mut nodes) = (cluster.client().admin(), Vec::new());
    eventually("the move is complete", async || {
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

fn directory(cluster: &Cluster, node: u64, topic: &v1::Topic) -> std::path::PathBuf {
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
    eventually("the synced offset is recorded", async || {
        recorded_synced_offset(&cluster, damaged, &topic) > last
    })
    .await;
    cluster.kill_all();
    let data_dir = cluster.node(damaged).data_dir.clone();
    let active = disk::active(&data_dir, topic.partitions[0].partition_id);
    tamper::write_at(&active.path, 4096, &[0; 4096]);
    let check = cluster.imprint(&["log", "check", data_dir.to_str().expect("UTF-8")]);
    assert_eq!(check.status.code(), Some(1), "{check:?}");

    // These two are a majority, and neither has all that was acknowledged.
    let mark = cluster.log_mark(damaged);
    cluster.start_node(damaged);
    cluster.start_node(lagging);
    eventually("the damaged replica waits for a copy", async || {
        cluster.log_since(damaged, mark).contains("no replica gave")
    })
    .await;
    cluster.start_node(stayed);
    cluster.wait_ready().await;
    mended(&cluster, &topic, &ledger).await;
}
