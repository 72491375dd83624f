//! The manual's recipe for Iceberg's sink on Kafka Connect.

use std::fs;
use std::process::Command;
use std::time::Duration;

use imprint_client::{NewMessage, Producer, ProducerOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_corpus::eventually;
use tokio::sync::watch;

use super::support::{Process, describe, java_with, run};
use crate::tour::{self, blocks, document};

/// For a worker's start, a rebalance or a commit. The sink waits 30 s for a task that has left.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_secs(2);

/// A block of the recipe, with this test's addresses and directory.
fn recipe(cluster: &Cluster, language: &str, port: u16) -> String {
    blocks(
        &document("docs/recipes.md"),
        &format!("```{language} iceberg"),
    )
    .replace("18083", &port.to_string())
    .replace("127.0.0.1:9092", &cluster.kafka_bootstrap())
    .replace("/tmp", &cluster.dir().to_string_lossy())
}

struct Worker {
    process: Process,
    port: u16,
}

impl Worker {
    async fn start(cluster: &Cluster, port: u16) -> Self {
        let file = cluster.dir().join(format!("worker-{port}.properties"));
        fs::write(&file, recipe(cluster, "properties", port)).unwrap();
        let mut java = java_with("iceberg");
        java.arg("org.apache.kafka.connect.cli.ConnectDistributed")
            .arg(file);
        let process = Process::spawn(&mut java, "");
        let mut health = Command::new("curl");
        health.args(["-f", &format!("http://127.0.0.1:{port}/health")]);
        eventually!(
            within = PROGRESS_TIMEOUT,
            every = PAUSE,
            "a worker is up",
            health.output().unwrap(),
            |output| output.status.success()
        )
        .await;
        Self { process, port }
    }

    fn threads(&self, prefix: &str) -> usize {
        let threads = fs::read_dir(format!("/proc/{}/task", self.process.id())).unwrap();
        let names = threads
            .flatten()
            .filter_map(|one| fs::read_to_string(one.path().join("comm")).ok());
        names.filter(|name| name.starts_with(prefix)).count()
    }

    fn coordinators(&self) -> usize {
        self.threads("iceberg-coord")
    }
}

/// Sends the ids 0, 1, 2 and so on, for as long as their count has a receiver. Returns that count.
async fn produce(producer: Producer, sent: watch::Sender<usize>) -> usize {
    let mut count = 0;
    while sent.send(count).is_ok() {
        let row = format!(r#"{{"id": {count}}}"#);
        let message = NewMessage {
            key: Some(row.as_bytes()),
            payload: row.as_bytes(),
            ..NewMessage::default()
        };
        drop(producer.send(message).await.unwrap());
        count += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    producer.close().await.unwrap();
    count
}

/// Waits until the table has every id below `count`. None may ever be there twice.
async fn wait_for_rows(cluster: &Cluster, count: usize) {
    let mut read = java_with("iceberg");
    read.arg("ReadTable")
        .arg(cluster.dir().join("warehouse/db/events"))
        .arg("id");
    eventually!(
        within = PROGRESS_TIMEOUT,
        every = PAUSE,
        format!("the table has the first {count} records"),
        {
            let rows = run(&mut read, "").await;
            let mut ids: Vec<usize> = rows.lines().map(|id| id.parse().unwrap()).collect();
            ids.sort_unstable();
            assert_eq!(ids.windows(2).find(|pair| pair[0] == pair[1]), None);
            ids.into_iter().take(count).eq(0..count)
        }
    )
    .await;
}

/// Waits until `tasks` tasks on all these workers have written new records. Then there must be one commit coordinator.
async fn settle(
    cluster: &Cluster,
    workers: &[Worker],
    tasks: usize,
    sent: &watch::Receiver<usize>,
) {
    eventually!(
        within = PROGRESS_TIMEOUT,
        every = PAUSE,
        "every worker has a task",
        {
            let is_spread = workers.iter().all(|one| one.threads("task-thread") > 0);
            eventually::check(describe(cluster, "connect-lake").await, |group| {
                is_spread && group.kafka_state == "Stable" && group.members.len() == tasks
            })
        }
    )
    .await;
    let count = *sent.borrow() + 20;
    wait_for_rows(cluster, count).await;
    assert_eq!(workers.iter().map(Worker::coordinators).sum::<usize>(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_iceberg_gets_each_record_once_from_one_coordinator_while_workers_join() {
    let cluster = Cluster::start_kafka(&[]).await;
    let ports = imprint_node_server::dev::ports(2, true).unwrap();
    let mut workers = vec![Worker::start(&cluster, ports[0].http).await];
    let (servers, commands) = (
        cluster.servers().join(","),
        recipe(&cluster, "sh", workers[0].port),
    );
    tour::run(&format!(
        "imprint context set recipes --server {servers}\n{commands}"
    ));
    let producer = cluster
        .client()
        .producer("events", ProducerOptions::default())
        .await;
    let (counter, sent) = watch::channel(0);
    let producing = tokio::spawn(produce(producer.unwrap(), counter));
    settle(&cluster, &workers, 2, &sent).await;

    workers.push(Worker::start(&cluster, ports[1].http).await);
    settle(&cluster, &workers, 2, &sent).await;

    // The task with partition 0 coordinates. This makes a running task take that role, and give it up in a rebalance.
    workers.sort_by_key(Worker::coordinators);
    let mut leaving = workers.pop().unwrap();
    leaving.process.stop().await;
    settle(&cluster, &workers, 1, &sent).await;
    workers.push(Worker::start(&cluster, leaving.port).await);
    settle(&cluster, &workers, 2, &sent).await;
    assert_eq!(workers[0].coordinators(), 0);

    drop(sent);
    wait_for_rows(&cluster, producing.await.unwrap()).await;
}
