//! Kafka clients of five nodes, while links are cut or a node dies.

use std::time::{Duration, Instant};

use imprint_client::NewTopic;
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;

use super::cut_off::{Producer, pass};
use super::support::{Process, java, kcat, run};
use crate::released::{VERSION_8, binary_in};

/// The `released` nodes run 0.1.8.
pub async fn start(released: &[u64]) -> Cluster {
    let mut cluster = Cluster::prepare_growing(5, 0).await;
    cluster.set(&[("IMPRINT_BALANCE_LEADERS", "false")]);
    cluster.enable_kafka();
    for node in released {
        cluster.use_binary(*node, binary_in(VERSION_8));
    }
    cluster.start_all().await;
    cluster.wait_version(8).await;
    cluster
}

async fn produce(cluster: &Cluster, node: u64, partition: u32, line: &str) {
    let mut kcat = kcat(&cluster.kafka_address(node));
    kcat.args(["-P", "-E", "-t", "t", "-Xmessage.timeout.ms=30000"]);
    run(kcat.args(["-p", &partition.to_string()]), line).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Java and kcat"]
async fn clients_of_every_node_find_the_leader_across_cut_links() {
    let cluster = start(&[]).await;
    let topic = cluster.create_topic("t", &[]).await;
    let replicas = topic.partitions[0].replicas.iter().map(|one| one.node_id);
    assert_eq!(Vec::from_iter(replicas), [1, 2, 3]);
    let mut consumer = java();
    consumer.args([
        "Client",
        "consume",
        &cluster.kafka_address(5),
        "t",
        "g",
        "1000000",
    ]);
    let consumer = Process::spawn(&mut consumer, "");
    let mut producer = Producer::start(&cluster.kafka_address(4));
    for (leader, cuts) in [
        ("1", &[(1, 2), (1, 3)][..]),
        ("3", &[(1, 3), (1, 4), (2, 3), (2, 4)]),
    ] {
        let transfer = || cluster.imprint(&["leader", "transfer", "t", "--to", leader]);
        eventually!("the leader moves", transfer(), |output| {
            output.status.success()
        })
        .await;
        pass(&format!("before-{leader}"), &mut producer, &consumer).await;
        cuts.iter().for_each(|(a, b)| cluster.links.cut(*a, *b));
        let cut = Instant::now();
        pass(&format!("during-{leader}"), &mut producer, &consumer).await;
        println!(
            "produced and consumed {:?} after cutting {cuts:?}",
            cut.elapsed()
        );
        for node in 1..=5 {
            let line = format!("through-{node}-{leader}\n");
            produce(&cluster, node, 0, &line).await;
            eventually!(line, consumer.stdout(), |stdout| stdout.contains(&line)).await;
        }
        cluster.links.heal();
    }
}

/// Node 1 dies after its first vote requests have arrived, and before its first entries do.
pub async fn lose_the_first_candidate(mut cluster: Cluster) {
    const PARTITIONS: u32 = 20;
    const ROUND_TRIP: Duration = Duration::from_millis(300);
    cluster.links.set_round_trip(ROUND_TRIP);
    let (admin, mark) = (cluster.client().admin(), cluster.log_mark(1));
    let topic = NewTopic {
        name: "t".into(),
        partitions: PARTITIONS,
        replication: 5,
        settings: Default::default(),
    };
    tokio::spawn(async move { admin.create_topic(topic).await });
    eventually!("node 1 campaigns", cluster.log_since(1, mark), |log| {
        log.contains("wrote the first membership")
    })
    .await;
    tokio::time::sleep(ROUND_TRIP * 3 / 4).await;
    cluster.kill(1);
    let killed = Instant::now();
    cluster.links.set_round_trip(Duration::ZERO);
    for partition in 0..PARTITIONS {
        produce(&cluster, 2, partition, "stored\n").await;
    }
    println!(
        "wrote to every partition {:?} after the kill",
        killed.elapsed()
    );

    cluster.start_node(1);
    cluster.wait_ready().await;
    eventually!(
        "all five replicas are equal",
        cluster.imprint(&["verify", "t"]),
        |output| output.status.success()
    )
    .await;
    let read = run(
        kcat(&cluster.kafka_address(1)).args(["-C", "-e", "-t", "t"]),
        "",
    )
    .await;
    assert!(
        read.matches("stored").count() >= PARTITIONS as usize,
        "{read}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs kcat"]
async fn a_topic_gets_its_leaders_although_a_node_dies_during_its_creation() {
    lose_the_first_candidate(start(&[]).await).await;
}
