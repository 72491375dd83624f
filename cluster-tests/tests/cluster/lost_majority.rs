//! Most nodes come back without their data. The nodes that have it stay up, and the messages lead back to a healthy cluster.

use std::path::Path;
use std::time::Duration;

use imprint_client::v1;
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::ledger::Ledger;
use imprint_cluster_tests::load::Load;
use imprint_cluster_tests::tamper::copy_dir;
use imprint_corpus::eventually;

use super::lost_volume::lose_volume;
use super::recovered::run;

const TOPIC: &str = "events";
const EXIT_REFUSED: i32 = 12;
/// Longer than a node that is refused keeps running.
const REFUSED_WITHIN: Duration = Duration::from_secs(6);

/// Writes messages, and waits until every replica has them.
async fn fill(cluster: &Cluster) -> (v1::Topic, Ledger) {
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(cluster, TOPIC, 2);
    load.wait_for(100).await;
    let ledger = load.finish().await;
    hold_audit(cluster, &topic, &ledger).await;
    (topic, ledger)
}

fn health(cluster: &Cluster, id: u64) -> String {
    String::from_utf8(cluster.imprint_at(id, &["cluster", "health"]).stdout).unwrap()
}

async fn wait_healthy(cluster: &Cluster, id: u64) -> String {
    eventually!("the cluster is healthy", health(cluster, id), |report| {
        report.starts_with("healthy")
    })
    .await
}

/// Waits until a node has this in its status and in its log.
async fn wait_says(cluster: &Cluster, id: u64, text: &str) {
    eventually!(
        format!("node {id} says {text:?}"),
        cluster.imprint_at(id, &["cluster", "status"]),
        |output| {
            String::from_utf8_lossy(&output.stdout).contains(text)
                && cluster.log_of(id).contains(text)
        }
    )
    .await;
}

fn advice(holders: &str) -> String {
    format!(
        "data is on {holders}: do not erase it. Mount the right volumes. If they are lost for good, stop all nodes and run \
         `imprint cluster recover` on that data, which can lose acknowledged messages"
    )
}

async fn all_stay_up(cluster: &mut Cluster) {
    tokio::time::sleep(REFUSED_WITHIN).await;
    for id in 1..=cluster.nodes.len() as u64 {
        assert!(cluster.is_running(id), "{}", cluster.log_of(id));
    }
}

/// Restarts a node on another volume.
fn mount(cluster: &mut Cluster, id: u64, volume: &Path) {
    if cluster.is_running(id) {
        cluster.kill(id);
    }
    let data = &cluster.node(id).data_dir;
    std::fs::remove_dir_all(data).unwrap();
    std::fs::rename(volume, data).unwrap();
    cluster.start_node(id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_erased_nodes_of_three_lead_back_to_three_replicas_with_all_records() {
    let mut cluster = Cluster::start().await;
    run(&cluster, "topic create other scratch -r 3");
    let (topic, ledger) = fill(&cluster).await;
    let peers = cluster.client().admin().status().await.unwrap().nodes;
    let lost = [1, 2].map(|id| {
        cluster.kill(id);
        lose_volume(&cluster, id)
    });
    for id in [1, 2] {
        cluster.start_node(id);
    }
    all_stay_up(&mut cluster).await;
    for id in 1..=3 {
        wait_says(&cluster, id, &advice("node 3")).await;
    }
    for id in [1, 3] {
        let report = health(&cluster, id);
        assert!(report.contains(&advice("node 3")), "{report}");
    }

    // The steps of "Recover from a lost majority" in docs/membership.md.
    cluster.kill_all();
    let recover = format!("cluster recover {}", cluster.node(3).data_dir.display());
    assert!(run(&cluster, &format!("{recover} --dry-run")).contains("events/0"));
    let next = run(&cluster, &format!("{recover} --yes"));
    assert!(next.contains("`imprint cluster restore-replication`"));
    cluster.start_node(3);
    let warning = "warning: topic events has 1 of its 3 replicas";
    assert!(wait_healthy(&cluster, 3).await.contains(warning));
    let early = cluster.imprint_at(3, &["cluster", "restore-replication"]);
    assert!(String::from_utf8_lossy(&early.stderr).contains("NOT_ENOUGH_NODES"));
    for peer in &peers[..2] {
        let add = format!("member add {} {}", peer.node_id, peer.peer_address);
        run(&cluster, &add);
        cluster.start_node(peer.node_id);
        run(&cluster, &format!("{add} --wait"));
    }
    let report = wait_healthy(&cluster, 1).await;
    assert!(
        report.contains(warning) && report.contains("2 more"),
        "{report}"
    );
    run(&cluster, "topic set-replication scratch 1");
    run(&cluster, "cluster restore-replication --wait");
    let report = wait_healthy(&cluster, 1).await;
    assert!(!report.contains("replicas"), "{report}");
    for (name, replicas) in [(TOPIC, 3), ("other", 3), ("scratch", 1)] {
        let found = cluster.client().admin().get_topic(name).await.unwrap();
        assert_eq!(found.partitions[0].replicas.len(), replicas, "{name}");
    }
    hold_audit(&cluster, &topic, &ledger).await;

    // The recovery has retired the former volumes.
    mount(&mut cluster, 1, &lost[0]);
    assert_eq!(cluster.wait_exit(1).await, Some(EXIT_REFUSED));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_survivors_of_five_that_start_last_wait_for_the_right_volumes() {
    let mut cluster = Cluster::prepare_growing(5, 0).await;
    cluster.start_all().await;
    cluster.kill_all();
    let lost = [1, 2, 3].map(|id| (id, lose_volume(&cluster, id)));
    for id in 1..=5 {
        cluster.start_node(id);
    }
    all_stay_up(&mut cluster).await;
    for id in 1..=5 {
        wait_says(&cluster, id, &advice("node 4 and node 5")).await;
    }
    for (id, volume) in &lost {
        mount(&mut cluster, *id, volume);
    }
    wait_healthy(&cluster, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_outlasts_a_new_cluster_in_the_place_of_its_own() {
    let mut cluster = Cluster::start().await;
    let (topic, ledger) = fill(&cluster).await;
    let old = cluster.client().admin().status().await.unwrap().cluster_id;
    cluster.kill_all();
    let lost = [1, 2, 3].map(|id| lose_volume(&cluster, id));
    cluster.start_all().await;
    mount(&mut cluster, 3, &lost[2]);
    all_stay_up(&mut cluster).await;
    wait_says(&cluster, 3, &advice("node 3")).await;
    for id in [1, 2] {
        let fact = format!("node 3 has the data of cluster {old}, perhaps its only copy");
        wait_says(&cluster, id, &fact).await;
    }
    mount(&mut cluster, 1, &lost[0]);
    mount(&mut cluster, 2, &lost[1]);
    wait_healthy(&cluster, 3).await;
    hold_audit(&cluster, &topic, &ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_current_directory_outlasts_two_older_copies() {
    outlast_older_copies(async |_| {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_volume_outlasts_two_copies_that_do_not_know_it() {
    outlast_older_copies(async |cluster| {
        cluster.kill(3);
        lose_volume(cluster, 3);
        eventually!("the volume is retired", {
            let replace = ["member", "replace", "3", "--yes"];
            cluster.imprint_at(1, &replace).status.success()
        })
        .await;
        cluster.start_node(3);
        wait_healthy(cluster, 3).await;
    })
    .await;
}

async fn outlast_older_copies(after_copying: impl AsyncFnOnce(&mut Cluster)) {
    let mut cluster = Cluster::start().await;
    cluster.kill_all();
    let copies = [1, 2].map(|id| {
        let data = &cluster.node(id).data_dir;
        copy_dir(data, &data.with_extension("copy"));
        data.with_extension("copy")
    });
    cluster.start_all().await;
    after_copying(&mut cluster).await;
    fill(&cluster).await;
    cluster.kill_all();
    mount(&mut cluster, 1, &copies[0]);
    mount(&mut cluster, 2, &copies[1]);
    cluster.start_node(3);
    wait_says(&cluster, 3, "node 2 has an older copy").await;
    wait_says(&cluster, 3, &advice("node 3")).await;
    tokio::time::sleep(REFUSED_WITHIN).await;
    assert!(cluster.is_running(3), "{}", cluster.log_of(3));
    // The copies serve clients, and must not lead the operator to give up node 3.
    let warning = "Newer data is on node 3, which is running: do not erase it";
    for id in [1, 2] {
        eventually!(warning, health(&cluster, id), |health| {
            health.contains(warning)
        })
        .await;
        let replace = cluster.imprint_at(id, &["member", "replace", "3", "--yes"]);
        let refusal = String::from_utf8_lossy(&replace.stderr);
        assert!(refusal.contains(warning), "{refusal}");
    }
}
