//! Flink's exactly-once sink, which takes a transactional id for each subtask and checkpoint.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use imprint_client::ClientOptions;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary};

use super::support::{Process, installed, start_version_8};

const TOPIC: &str = "numbers";
/// For the job to make progress. It includes Flink's start and its pauses between restarts.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(300);

/// `None` while the topic cannot be read.
fn read(cluster: &Cluster, isolation: &str) -> Option<Vec<u64>> {
    let output = cluster.imprint(&["consume", TOPIC, "-e", "--isolation", isolation]);
    let text = String::from_utf8(output.stdout).unwrap();
    let numbers = text.lines().map(|line| line.parse().unwrap());
    output.status.success().then(|| numbers.collect())
}

/// Waits until every number up to 100 above the highest one written so far is committed, each once.
async fn wait_for_progress(cluster: &Cluster) {
    let (deadline, mut target) = (Instant::now() + PROGRESS_TIMEOUT, None);
    loop {
        assert!(
            Instant::now() < deadline,
            "0 to {target:?} are not committed"
        );
        tokio::time::sleep(Duration::from_millis(500)).await;
        target = target.or_else(|| Some(read(cluster, "uncommitted")?.into_iter().max()? + 100));
        let Some((target, committed)) = target.zip(read(cluster, "committed")) else {
            continue;
        };
        let distinct = BTreeSet::from_iter(committed.iter().copied());
        assert_eq!(distinct.len(), committed.len(), "a number is repeated");
        if distinct.range(..target).count() as u64 == target {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_flink_writes_exactly_once_across_a_restore_and_a_kill_of_each_node() {
    write_across_kills(Cluster::start_kafka(&[]).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the released binary and Kafka clients"]
async fn long_flink_writes_exactly_once_across_an_upgrade() {
    write_across_kills(start_version_8().await).await;
}

/// A killed node comes back with today's binary.
async fn write_across_kills(mut cluster: Cluster) {
    let classes = format!("{0}:{0}/jars/*", installed("flink").display());
    cluster
        .create_topic(TOPIC, &[("transactions", "true")])
        .await;
    let mut java = Command::new("java");
    java.args([
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-cp",
        &classes,
    ])
    .arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn")
    .arg(format!("-Djava.io.tmpdir={}", cluster.dir().display()))
    .args(["ExactlyOnceSink", &cluster.kafka_bootstrap(), TOPIC]);
    let job = Process::spawn(&mut java, "");
    while !job.stdout().contains("failing") {
        wait_for_progress(&cluster).await;
    }
    wait_for_progress(&cluster).await;
    for node in 1..=3 {
        cluster.kill(node);
        wait_for_progress(&cluster).await;
        cluster.use_binary(node, binary());
        cluster.start_node(node);
        cluster.wait_ready().await;
    }
    wait_for_progress(&cluster).await;
    drop(job);
    let client = cluster.client_with(ClientOptions {
        deadline: PATIENCE,
        attempt_timeout: PATIENCE,
        ..ClientOptions::default()
    });
    let ids = client.transactions().list().await.unwrap();
    assert!(ids.iter().all(|id| id.timeout_ms == 3_600_000), "{ids:?}");
    // Only an id with one transaction can be evicted. A restore repeats the ids of the checkpoints that it rolled back.
    let (repeated, evictable): (Vec<_>, Vec<_>) = ids.iter().partition(|id| id.number > 1);
    println!("{} evictable ids; repeated: {repeated:?}", evictable.len());
    assert!(repeated.len() < evictable.len());
}
