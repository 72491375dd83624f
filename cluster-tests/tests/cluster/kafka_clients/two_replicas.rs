//! Topics with a replication factor of 2, which Kafka users expect to survive a failure.

use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use serde_json::Value;

use super::support::{kcat, run, tool};

const COMMAND: &str = "imprint topic set-replication pair 3";

fn json(cluster: &Cluster, node: u64, line: &str) -> Value {
    let line = format!("{line} -o json");
    let output = cluster.imprint_at(node, &Vec::from_iter(line.split(' ')));
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Whether each view on `node` says that the only partition has no leader.
async fn views(cluster: &Cluster, node: u64) -> [bool; 5] {
    let listing = run(
        kcat(&cluster.kafka_address(node)).args(["-L", "-t", "pair"]),
        "",
    )
    .await;
    let health = json(cluster, node, "cluster health").to_string();
    [
        listing.contains("leader -1"),
        health.contains("pair/0 has no leader"),
        json(cluster, node, "cluster status")["replication"]["leaderless_partitions"] == 1,
        json(cluster, node, "topic describe pair")
            .to_string()
            .contains("\"leader_node\":null"),
        cluster
            .metrics(node)
            .contains("\nimprint_partitions_leaderless 1"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn two_replicas_get_a_warning_and_no_view_names_a_leader_without_its_follower() {
    let mut cluster = Cluster::start_kafka(&[]).await;
    let created = cluster.imprint(&["topic", "create", "pair", "-r", "2"]);
    assert!(created.status.success(), "{created:?}");
    assert!(
        String::from_utf8_lossy(&created.stderr).contains(COMMAND),
        "{created:?}"
    );
    assert!((1..=3).any(|node| cluster.log_of(node).contains(COMMAND)));
    for view in ["status", "health"] {
        eventually!(
            "the view warns, and does not fail",
            cluster.imprint(&["cluster", view]),
            |shown| {
                shown.status.success() && String::from_utf8_lossy(&shown.stdout).contains(COMMAND)
            }
        )
        .await;
    }

    let leader = cluster.leader_of("pair").await;
    let topic = cluster
        .client()
        .admin()
        .get_topic("pair")
        .await
        .expect("created");
    let mut nodes = topic.partitions[0]
        .replicas
        .iter()
        .map(|replica| replica.node_id);
    let follower = nodes.find(|node| *node != leader).expect("two replicas");
    cluster.kill(follower);
    for node in (1..=3).filter(|node| *node != follower) {
        eventually!(
            within = 2 * imprint_cluster_tests::cluster::PATIENCE,
            "no view names a leader",
            views(&cluster, node).await,
            |views| *views == [true; 5]
        )
        .await;
    }
    cluster.start_node(follower);
    for node in 1..=3 {
        cluster.wait_ready().await;
        eventually!(
            within = 2 * imprint_cluster_tests::cluster::PATIENCE,
            "every view names a leader",
            views(&cluster, node).await,
            |views| *views == [false; 5]
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java"]
async fn a_setting_gives_three_replicas_to_topics_that_ask_for_two() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_TOPICS_RAISE_TWO_REPLICAS", "true")]).await;
    let create = "org.apache.kafka.tools.TopicCommand --create --topic pair --replication-factor 2";
    run(&mut tool(&cluster, create), "").await;
    cluster.imprint_ok(&["topic", "create", "single", "-r", "1"]);
    for (name, replicas) in [("pair", 3), ("single", 1)] {
        let topic = cluster
            .client()
            .admin()
            .get_topic(name)
            .await
            .expect("created");
        assert_eq!(topic.partitions[0].replicas.len(), replicas);
    }
}
