//! Wide topics on nodes that lack CPU or wait for a disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use imprint_client::{NewMessage, Producer, ProducerOptions};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{DEFAULT_SLOW_SYNC, TOPIC};
use crate::disk_faults::Fault;
use crate::operations::metric;

async fn start() -> Cluster {
    let mut cluster = Cluster::prepare().await;
    cluster.bypass_links();
    cluster.set(&[DEFAULT_SLOW_SYNC]);
    cluster.start_all().await;
    cluster.wait_version(4).await;
    cluster
}

/// Summed over the nodes, so each counts three times.
fn elections(cluster: &Cluster) -> u64 {
    metric(cluster, &[1, 2, 3], "imprint_elections_total") as u64
}

/// Writes up to 500 messages a second to the partitions in turn, and counts those that are stored.
async fn write(producer: Producer, stored: Arc<AtomicU64>) {
    for partition in (0..producer.partitions()).cycle() {
        let message = NewMessage {
            partition: Some(partition),
            payload: b"message",
            ..NewMessage::default()
        };
        if let Ok(delivery) = producer.send(message).await {
            let stored = Arc::clone(&stored);
            tokio::spawn(
                async move { stored.fetch_add(delivery.wait().await.is_ok().into(), Relaxed) },
            );
        }
        if partition % 10 == 0 {
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Each node runs for a fifth of the time, and its pauses outlast an election timeout.
async fn starve(cluster: &Cluster, time: Duration) {
    let end = Instant::now() + time;
    let starve_one = async |node: u64| {
        while Instant::now() < end {
            cluster.pause(node);
            sleep(Duration::from_millis(600 + 200 * node)).await;
            cluster.resume(node);
            sleep(Duration::from_millis(150 + 50 * node)).await;
        }
    };
    tokio::join!(starve_one(1), starve_one(2), starve_one(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs an open-file limit of 6,000"]
async fn long_5000_partitions_under_load_keep_their_leaders_and_settle_after_starvation() {
    let cluster = start().await;
    cluster.imprint_ok(&["topic", "create", TOPIC, "-p", "5000", "--timeout", "60s"]);
    let client = cluster.client();
    let producer = client.producer(TOPIC, ProducerOptions::default()).await;
    let (stored, mut writer) = (Arc::<AtomicU64>::default(), JoinSet::new());
    writer.spawn(write(producer.expect("a producer"), Arc::clone(&stored)));
    let mut before = (elections(&cluster), 0);
    let mut report = |phase: &str| {
        let now = (elections(&cluster), stored.load(Relaxed));
        let (elections, stored) = (now.0 - before.0, now.1 - before.1);
        println!("{phase}: {elections} elections, {stored} messages stored");
        before = now;
        (elections, stored)
    };
    sleep(Duration::from_secs(20)).await;
    let (under_load, _) = report("20 s of load");
    starve(&cluster, Duration::from_secs(20)).await;
    report("20 s of starvation");
    let ended = Instant::now();
    loop {
        sleep(Duration::from_secs(5)).await;
        let (elections, stored) = report(&format!("{:.0?} later", ended.elapsed()));
        let leaderless = metric(&cluster, &[1, 2, 3], "imprint_partitions_leaderless");
        if elections == 0 && stored > 0 && leaderless == 0.0 {
            break;
        }
        assert!(ended.elapsed() < PATIENCE, "elections do not settle");
    }
    assert_eq!(under_load, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs strace, root and an open-file limit of 6,000"]
async fn long_a_wide_topic_is_created_and_deleted_while_a_disk_hangs() {
    let cluster = start().await;
    let _fault = Fault::inject(cluster.pid(3), "delay_enter=200000000");
    for line in ["create wide -p 5000", "delete wide --yes"] {
        let began = Instant::now();
        cluster.imprint_ok(&Vec::from_iter(
            ["topic"].into_iter().chain(line.split(' ')),
        ));
        println!("{line}: {:.1?}", began.elapsed());
    }
}
