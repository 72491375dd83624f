//! Consumers with default settings replay a bucket that is 30 ms away, against a plain download over the same link.
//!
//! `DISTANT_RATES` (MB/s) and `DISTANT_PARTITIONS` select rows, as lists with commas.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use imprint_client::{BatchBuilder, BatchLimits, ConsumerOptions, Message, Position, SendOptions};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::proxy::Uplink;
use imprint_cluster_tests::seaweed::Seaweed;
use imprint_cluster_tests::tamper::noise;
use imprint_corpus::eventually;
use tokio::task::JoinSet;

use super::{metric, run, start_at_endpoint, wait_for_zero};
use crate::kafka_clients::support::{Process, kcat, tool};

const ROUND_TRIP: Duration = Duration::from_millis(30);
const RECORD_BYTES: usize = 8 << 10;
const BATCH_RECORDS: u64 = 16;
/// Of each topic: 750 MiB, which is six times `tier.cache_bytes`.
const BATCHES: u64 = 6000;
const WARM_UP: Duration = Duration::from_secs(2);
const WINDOW: Duration = Duration::from_secs(9);

#[derive(Debug, Clone, Copy)]
enum Kind {
    Native,
    Librdkafka,
    Java,
}

/// A running consumer.
enum Reader {
    Task(
        Arc<AtomicU64>,
        #[expect(dead_code, reason = "dropping it stops the task")] JoinSet<()>,
    ),
    /// Prints a line for each record.
    Program(Process),
}

impl Reader {
    async fn start(cluster: &Cluster, kind: Kind, topic: &str, from: u64) -> Self {
        let mut command: Command = match kind {
            Kind::Native => return Self::native(cluster, topic, from).await,
            Kind::Librdkafka => {
                let mut kcat = kcat(&cluster.kafka_bootstrap());
                kcat.args([
                    "-C",
                    "-u",
                    "-t",
                    topic,
                    "-o",
                    &from.to_string(),
                    "-f",
                    r"\n",
                ]);
                kcat
            }
            Kind::Java => {
                let class = "org.apache.kafka.tools.consumer.ConsoleConsumer";
                let only_offsets =
                    "--formatter-property print.value=false --formatter-property print.offset=true";
                tool(
                    cluster,
                    &format!("{class} --topic {topic} --from-beginning {only_offsets}"),
                )
            }
        };
        Self::Program(Process::spawn(&mut command, ""))
    }

    async fn native(cluster: &Cluster, topic: &str, from: u64) -> Self {
        let options = ConsumerOptions {
            from: Position::Offset(from),
            ..ConsumerOptions::default()
        };
        let mut consumer = cluster.client().consumer(topic, options).await.unwrap();
        let (records, mut task) = (Arc::<AtomicU64>::default(), JoinSet::new());
        let count = Arc::clone(&records);
        task.spawn(async move {
            let mut next = std::collections::BTreeMap::new();
            while let Some(fetched) = consumer.next().await {
                let fetched = fetched.unwrap();
                let before = next.insert(fetched.partition, fetched.next_offset);
                count.fetch_add(fetched.next_offset - before.unwrap_or(from), Relaxed);
            }
        });
        Self::Task(records, task)
    }

    fn bytes(&self) -> f64 {
        let records = match self {
            Self::Task(records, _) => records.load(Relaxed),
            Self::Program(process) => process.stdout().lines().count() as u64,
        };
        records as f64 * RECORD_BYTES as f64
    }
}

fn selected(variable: &str, default: &str) -> Vec<u64> {
    let text = std::env::var(variable).unwrap_or_else(|_| default.to_owned());
    text.split(',').map(|one| one.parse().unwrap()).collect()
}

async fn fill(cluster: &Cluster, partitions: u64) {
    let (topic, client, payload) = (
        &format!("t{partitions}"),
        &cluster.client(),
        noise(RECORD_BYTES),
    );
    run(
        cluster,
        &format!(
            "topic create {topic} --partitions {partitions} --set tiered=true --set compress_history=false"
        ),
    );
    let mut batch = BatchBuilder::new(BatchLimits::default());
    for _ in 0..BATCH_RECORDS {
        let message = Message {
            payload: &payload,
            ..Message::default()
        };
        batch.push(message).unwrap();
    }
    let batch = &batch.build().unwrap();
    let send = |number| async move {
        let partition = (number % partitions) as u32;
        client
            .send(topic, partition, batch, SendOptions::default())
            .await
            .unwrap();
    };
    stream::iter(0..BATCHES).for_each_concurrent(8, send).await;
    run(
        cluster,
        &format!("topic alter {topic} --set local_retention_ms=0"),
    );
    wait_for_zero("the topic leaves the disk", async || {
        let described = client.admin().describe_partitions(topic).await;
        described.map_or(u64::MAX, |all| all.iter().map(|one| one.bytes).sum())
    })
    .await;
}

/// Starts the node, and stops it again. Returns each reader's MB/s, the bytes fetched per byte delivered, and the most MiB in the cache.
async fn replay(
    cluster: &mut Cluster,
    topic: &str,
    readers: &[(Kind, u64)],
) -> (Vec<f64>, f64, f64) {
    cluster.start_all().await;
    let mut running = Vec::new();
    for (kind, from) in readers {
        running.push(Reader::start(cluster, *kind, topic, *from).await);
    }
    eventually!(
        "every consumer has records",
        running.iter().all(|one| one.bytes() > 0.0)
    )
    .await;
    tokio::time::sleep(WARM_UP).await;
    let sample = || {
        let delivered = Vec::from_iter(running.iter().map(Reader::bytes));
        (
            Instant::now(),
            delivered,
            metric(cluster, 1, "tier_downloaded_bytes_total"),
        )
    };
    let (before, mut cached) = (sample(), 0.0_f64);
    while before.0.elapsed() < WINDOW {
        tokio::time::sleep(WINDOW / 9).await;
        cached = cached.max(metric(cluster, 1, "tier_cache_bytes"));
    }
    let after = sample();
    drop(running);
    cluster.stop(1);
    let delivered = Vec::from_iter(
        after
            .1
            .iter()
            .zip(before.1)
            .map(|(after, before)| after - before),
    );
    let rates = delivered
        .iter()
        .map(|bytes| bytes / 1e6 / (after.0 - before.0).as_secs_f64());
    let fetched = (after.2 - before.2) / delivered.iter().sum::<f64>();
    (rates.collect(), fetched, cached / f64::from(1 << 20))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_bench_distant_bucket() {
    let (s3, mut cluster) = (Seaweed::start().await, Cluster::prepare_growing(1, 0).await);
    let link = Uplink::open(s3.https_port()).await;
    let endpoint = format!("https://{}", link.address());
    cluster.enable_kafka();
    start_at_endpoint(&mut cluster, &s3, &endpoint, &[]).await;
    fill(&cluster, 1).await;
    let large = s3
        .objects("")
        .into_iter()
        .find(|name| name.ends_with(".seg"))
        .unwrap();
    let widths = selected("DISTANT_PARTITIONS", "1,48,500");
    for &partitions in widths.iter().filter(|count| **count > 1) {
        fill(&cluster, partitions).await;
    }

    cluster.stop(1);
    println!("MB/s  partitions  client      of download  fetched  cache MiB");
    for rate in selected("DISTANT_RATES", "2,10,50") {
        link.shape(ROUND_TRIP, rate * 8);
        let plain = tokio::task::block_in_place(|| s3.download_rate(&endpoint, &large)) / 1e6;
        println!("{rate:<6}a plain download gets {plain:.1} MB/s");
        for partitions in &widths {
            for kind in [Kind::Native, Kind::Librdkafka, Kind::Java] {
                let (rates, fetched, cached) =
                    replay(&mut cluster, &format!("t{partitions}"), &[(kind, 0)]).await;
                let (share, kind) = (rates[0] / plain, format!("{kind:?}"));
                println!(
                    "{rate:<6}{partitions:<12}{kind:<12}{share:<13.2}{fetched:<9.2}{cached:.0}"
                );
            }
        }
        let kinds = [Kind::Native, Kind::Librdkafka].into_iter().cycle();
        let eight = Vec::from_iter(kinds.zip((0..8).map(|at| at * BATCHES / 8 * BATCH_RECORDS)));
        let (rates, fetched, cached) = replay(&mut cluster, "t1", &eight).await;
        let shares = Vec::from_iter(rates.iter().map(|rate| rate / plain));
        println!(
            "{rate:<6}eight consumers: {shares:.2?}, fetched {fetched:.2}, cache {cached:.0} MiB"
        );
        assert!(
            shares.iter().all(|share| *share > 0.0),
            "a consumer starves"
        );
    }
}
