//! Transactional copiers in Java and franz-go stay exactly-once while they and the nodes are killed.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use imprint_client::ProducerOptions;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary, eventually};
use tokio::sync::oneshot;

use super::support::{
    Process, create_partitioned, installed, java, produce_numbers, start_version_4,
};

const COPIERS: [&str; 2] = ["java", "franz-go"];

/// Each writes to the topic of its name.
fn spawn(cluster: &Cluster, name: &str) -> Process {
    let (mut command, program) = match name {
        "java" => (java(), "Copier"),
        _ => (Command::new(installed("go").join("client")), "copy"),
    };
    Process::spawn(
        command.args([program, &cluster.kafka_bootstrap(), "numbers", name, name]),
        "",
    )
}

/// Waits until both copies have each number below `end`. None may be there twice.
async fn wait_copied(cluster: &Cluster, end: u64) {
    for name in COPIERS {
        eventually(&format!("{name} has copied {end} numbers"), async || {
            let output = cluster.imprint(&["consume", name, "-e"]).stdout;
            let text = String::from_utf8(output).unwrap();
            let mut numbers = Vec::from_iter(text.lines().map(|line| line.parse::<u64>().unwrap()));
            numbers.sort_unstable();
            assert!(
                numbers.is_sorted_by(|a, b| a < b),
                "{name} repeated a number"
            );
            numbers.into_iter().take(end as usize).eq(0..end)
        })
        .await;
    }
}

/// A killed node comes back with today's binary.
async fn copy_across_kills(mut cluster: Cluster, rounds: u64) {
    for topic in ["numbers", "java", "franz-go"] {
        create_partitioned(&cluster, topic).await;
        cluster.imprint_ok(&["topic", "alter", topic, "--set", "transactions=true"]);
    }
    let options = ProducerOptions {
        delivery_timeout: PATIENCE,
        ..ProducerOptions::default()
    };
    let producer = cluster.client().producer("numbers", options).await.unwrap();
    let (sent, (stop, stopped)) = (Arc::new(AtomicU64::new(0)), oneshot::channel());
    let producing = tokio::spawn(produce_numbers(producer, Arc::clone(&sent), stopped));
    let mut copiers = COPIERS.map(|name| spawn(&cluster, name));
    for round in 0..rounds {
        wait_copied(&cluster, sent.load(Relaxed) + 50).await;
        // Until then the same producers meet each node, and any change of transaction version.
        if round > 2 {
            drop(copiers);
            copiers = COPIERS.map(|name| spawn(&cluster, name));
        }
        let node = round % 3 + 1;
        cluster.kill(node);
        cluster.use_binary(node, binary());
        cluster.start_node(node);
        cluster.wait_ready().await;
    }
    stop.send(()).unwrap();
    producing.await.unwrap();
    wait_copied(&cluster, sent.load(Relaxed)).await;
    for id in cluster.client().transactions().list().await.unwrap() {
        // In version 1 only a restart raises it.
        assert!(
            u64::from(id.epoch) > rounds,
            "not transaction version 2: {id:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Kafka clients"]
async fn each_number_is_copied_once_across_4_kills() {
    copy_across_kills(Cluster::start_kafka(&[]).await, 4).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary and Kafka clients"]
async fn long_each_number_is_copied_once_from_version_4_on() {
    copy_across_kills(start_version_4().await, 9).await;
}
