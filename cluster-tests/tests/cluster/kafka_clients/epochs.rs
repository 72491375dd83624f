//! Consumers that know a leader epoch that the log does not have.

use std::process::Command;

use imprint_client::NewTopic;
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::round_trip::python;
use super::support::{Process, committed, describe, installed, java, kcat, run};

/// One partition on two of the nodes.
async fn create(cluster: &Cluster) {
    let new = NewTopic {
        name: "t".into(),
        partitions: 1,
        replication: 2,
        settings: Default::default(),
    };
    let created = cluster.client().admin().create_topic(new).await;
    created.expect("a new topic");
}

/// A topic with three records from its third leader. Returns the node without a replica.
async fn topic_in_a_later_epoch() -> (Cluster, u64) {
    let cluster = Cluster::start_kafka(&[("IMPRINT_BALANCE_LEADERS", "false")]).await;
    create(&cluster).await;
    let (client, mut nodes) = (cluster.client(), vec![1, 2, 3]);
    for _ in 0..2 {
        let leader = cluster.leader_of("t").await;
        nodes.retain(|node| *node != leader);
        eventually!("the leader moves", {
            let moved = client.admin().transfer_leader("t", 0, None, false).await;
            moved.is_ok() && cluster.leader_of("t").await != leader
        })
        .await;
    }
    produce(&cluster.kafka_bootstrap(), "old", 3).await;
    (cluster, nodes[0])
}

async fn produce(bootstrap: &str, value: &str, count: usize) {
    let lines = format!("key:{value}\n").repeat(count);
    let arguments = ["-P", "-t", "t", "-K:", "-H", "name=value"];
    run(kcat(bootstrap).args(arguments), &lines).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn a_running_librdkafka_consumer_reads_a_recreated_topic() {
    read_a_recreated_topic(&mut python("with_confluent_kafka.py")).await;
}

/// Its fetch session holds the old topic's id.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn a_running_java_consumer_reads_a_recreated_topic() {
    read_a_recreated_topic(java().arg("Client")).await;
}

async fn read_a_recreated_topic(client: &mut Command) {
    let (cluster, _) = topic_in_a_later_epoch().await;
    let bootstrap = cluster.kafka_bootstrap();
    let mut consumer = Process::spawn(client.args(["consume", &bootstrap, "t", "g", "8"]), "");
    eventually!(
        "the old records are consumed",
        committed(&cluster, "g").await,
        |committed| *committed == 3
    )
    .await;

    let deleted = cluster.client().admin().delete_topic("t").await;
    deleted.expect("deleted");
    create(&cluster).await;
    produce(&bootstrap, "new", 5).await;
    assert!(consumer.wait().await.success());
    assert_eq!(consumer.stdout().matches("\tnew").count(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn a_java_group_reads_a_partition_that_a_recovery_restarted() {
    let (mut cluster, survivor) = topic_in_a_later_epoch().await;
    let bootstrap = cluster.kafka_address(survivor);
    let consume = async |count| {
        let arguments = ["Client", "consume", &bootstrap, "t", "g", count];
        run(java().args(arguments), "").await
    };
    assert_eq!(consume("3").await.matches("\told").count(), 3);

    cluster.kill_all();
    let dir = cluster.node(survivor).data_dir.display().to_string();
    cluster.imprint_ok(&["cluster", "recover", &dir, "--yes"]);
    cluster.start_node(survivor);
    eventually!(
        "the group is at the restarted log's start",
        describe(&cluster, "g").await.partitions,
        |found| found.iter().map(|one| one.next_offset).eq([Some(0)])
    )
    .await;
    produce(&bootstrap, "new", 5).await;
    assert_eq!(consume("5").await.matches("\tnew").count(), 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn java_and_franz_go_resume_at_an_offset_that_kafka_go_committed() {
    let (cluster, _) = topic_in_a_later_epoch().await;
    let bootstrap = cluster.kafka_bootstrap();
    produce(&bootstrap, "new", 1).await;
    let go = || Command::new(installed("go").join("client"));
    let mut java = java();
    java.arg("Client");
    for (group, mut client) in [("java", java), ("franz-go", go())] {
        run(go().args(["commit", &bootstrap, "t", group, "3"]), "").await;
        let read = run(client.args(["consume", &bootstrap, "t", group, "1"]), "").await;
        assert!(
            read.ends_with("\tnew\n") && read.lines().count() == 1,
            "{group}: {read}"
        );
    }
}
