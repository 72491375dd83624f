//! Transactional copiers in Java and franz-go stay exactly-once while they and the nodes are killed, and see no error while leaders move.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use imprint_client::ProducerOptions;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary};
use imprint_corpus::eventually;
use imprint_node_state::consumer_groups::partition_of;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::support::{
    Process, create_partitioned, installed, java, produce_numbers, read_natively, start_version_8,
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
        eventually!(format!("{name} has copied {end} numbers"), {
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

/// The producer of the copiers' input.
struct Numbers {
    sent: Arc<AtomicU64>,
    stop: oneshot::Sender<()>,
    producing: JoinHandle<()>,
}

impl Numbers {
    async fn start(cluster: &Cluster) -> Self {
        for topic in ["numbers", "java", "franz-go"] {
            create_partitioned(cluster, topic).await;
            cluster.imprint_ok(&["topic", "alter", topic, "--set", "transactions=true"]);
        }
        let options = ProducerOptions {
            delivery_timeout: PATIENCE,
            ..ProducerOptions::default()
        };
        let producer = cluster.client().producer("numbers", options).await.unwrap();
        let (sent, (stop, stopped)) = (Arc::new(AtomicU64::new(0)), oneshot::channel());
        let producing = tokio::spawn(produce_numbers(producer, Arc::clone(&sent), stopped));
        Self {
            sent,
            stop,
            producing,
        }
    }

    /// Waits until the copiers have passed all that was sent so far.
    async fn wait_progress(&self, cluster: &Cluster) {
        wait_copied(cluster, self.sent.load(Relaxed) + 50).await;
    }

    async fn finish(self, cluster: &Cluster) {
        self.stop.send(()).unwrap();
        self.producing.await.unwrap();
        wait_copied(cluster, self.sent.load(Relaxed)).await;
    }
}

/// A killed node comes back with today's binary.
async fn copy_across_kills(mut cluster: Cluster, rounds: u64) {
    let numbers = Numbers::start(&cluster).await;
    let mut copiers = COPIERS.map(|name| spawn(&cluster, name));
    for round in 0..rounds {
        numbers.wait_progress(&cluster).await;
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
    numbers.finish(&cluster).await;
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
async fn long_each_number_is_copied_once_across_an_upgrade() {
    copy_across_kills(start_version_8().await, 9).await;
}

/// The partitions that the copiers read and write, and those of their coordinators.
async fn partitions_in_use(cluster: &Cluster) -> Vec<(&'static str, u32)> {
    let mut used = Vec::new();
    for topic in ["numbers", "java", "franz-go"] {
        used.extend((0..3).map(|partition| (topic, partition)));
    }
    for topic in ["@transactions", "@groups"] {
        let count = cluster
            .client()
            .admin()
            .get_topic(topic)
            .await
            .unwrap()
            .partitions
            .len();
        used.extend(COPIERS.map(|name| (topic, partition_of(name, count) as u32)));
    }
    used
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs Kafka clients"]
async fn long_no_copier_sees_an_error_across_200_leader_transfers() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_BALANCE_LEADERS", "false")]).await;
    let numbers = Numbers::start(&cluster).await;
    let copiers = COPIERS.map(|name| spawn(&cluster, name));
    numbers.wait_progress(&cluster).await;
    let (client, used) = (cluster.client(), partitions_in_use(&cluster).await);
    for (transfer, &(topic, partition)) in (1..=200).zip(used.iter().cycle()) {
        eventually!(
            format!("{topic}/{partition} gets another leader"),
            client
                .admin()
                .transfer_leader(topic, partition, None, false)
                .await,
            |moved| {
                moved
                    .as_ref()
                    .is_ok_and(|moved| moved.from_node != moved.to_node)
            }
        )
        .await
        .unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        // A copier that only backs off would meet no transfer.
        if transfer % 10 == 0 {
            numbers.wait_progress(&cluster).await;
        }
    }
    numbers.finish(&cluster).await;
    for (name, copier) in COPIERS.into_iter().zip(&copiers) {
        let output = copier.stderr();
        assert!(
            output.lines().all(|line| line.starts_with("SLF4J")),
            "{name}: {output}"
        );
        let written = |isolation| read_natively(&cluster, name, &["--isolation", isolation]).len();
        assert_eq!(
            written("uncommitted"),
            written("committed"),
            "{name} aborted a transaction"
        );
    }
}
