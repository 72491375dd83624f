//! A node's view of a topic's settings is outdated, because it is cut off or because it replays the controller's log.

use std::time::Duration;

use imprint_client::{
    BatchBuilder, BatchLimits, Client, ClientOptions, KEY_HEADER, Message, PollOptions, Position,
    SendOptions, UserHeader, v1,
};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::load::payloads_in;
use imprint_cluster_tests::{disk, tamper};
use imprint_corpus::eventually;

use super::TOPIC;

const CHECK_OFTEN: (&str, &str) = ("IMPRINT_STORAGE_RETENTION_CHECK", "100ms");
const CONTROLLER: u64 = 0;
const MESSAGES: usize = 20;

fn run(cluster: &Cluster, node: u64, line: &str) -> String {
    let output = cluster.imprint_at(node, &Vec::from_iter(line.split(' ')));
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "{line}: {text}");
    text
}

fn client_of(cluster: &Cluster, node: u64) -> Client {
    Client::connect(&[&cluster.node(node).client], ClientOptions::default()).expect("an address")
}

/// All messages have the same key.
async fn fill(client: &Client, topic: &str, partition: u32, payload: &[u8]) {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    let message = Message {
        id: 1,
        origin_timestamp_us: 1,
        payload,
        headers: &[UserHeader::text(KEY_HEADER, "k")],
    };
    builder.push(message).expect("within the limits");
    let batch = builder.build().expect("one message");
    for _ in 0..MESSAGES {
        let sent = client.send(topic, partition, &batch, SendOptions::default());
        sent.await.expect("sent");
    }
}

/// The number of messages that one node serves, from the first.
async fn count_at(client: &Client, node: u64, topic: &str, partition: u32) -> usize {
    let options = PollOptions {
        at_node: Some(node),
        ..PollOptions::default()
    };
    let polled = client.poll(topic, partition, Position::First, options);
    payloads_in(polled.await.expect("polled").batches).len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repaired_controller_replica_deletes_nothing_by_an_earlier_retention() {
    let mut cluster = Cluster::prepare_growing(3, 1).await;
    // Then a new member gets the controller's log from the disk.
    cluster.set(&[CHECK_OFTEN, ("IMPRINT_STORAGE_TAIL_CACHE_BYTES", "64KiB")]);
    cluster.start_all().await;
    // Each node leads one partition.
    run(
        &cluster,
        1,
        &format!("topic create {TOPIC} --partitions 3 --set retention_ms=1s"),
    );
    cluster.create_topic("other", &[]).await;
    let admin = cluster.client().admin();
    for n in 0..300 {
        let set = [("retention_ms".to_owned(), format!("{}d", n + 1))];
        let updated = admin.update_topic("other", set.into(), Vec::new()).await;
        updated.expect("updated");
    }
    run(
        &cluster,
        1,
        &format!("topic alter {TOPIC} --set retention_ms=30d --set protected=true"),
    );
    for partition in 0..3 {
        fill(&cluster.client(), TOPIC, partition, b"kept").await;
    }
    // Until the messages are older than the earlier retention.
    tokio::time::sleep(Duration::from_millis(1200)).await;

    let victim = admin.status().await.expect("answered").controller_leader;
    let log = disk::active(&cluster.node(victim).data_dir, CONTROLLER);
    let starts = log.starts();
    let damaged = starts[starts.len() - 280] + 300;
    tamper::flip_bit(&log.path, damaged);
    cluster.add_node(4, victim % 3 + 1);
    eventually!("the damaged batch is repaired", {
        let bytes = std::fs::read(&log.path).unwrap_or_default();
        bytes.get(damaged as usize) == log.batches.get(damaged as usize)
    })
    .await;
    cluster.wait_ready().await;
    run(&cluster, victim, "topic create afterwards");
    for partition in 0..3 {
        assert_eq!(
            count_at(&cluster.client(), victim, TOPIC, partition).await,
            MESSAGES
        );
    }
}

/// A topic with one replica, and its partition on the node that is cut off.
struct Alone {
    topic: &'static str,
    partition: u32,
}

impl Alone {
    const NODE: u64 = 1;

    async fn create(cluster: &Cluster, topic: &'static str, settings: &str) -> Self {
        let line = format!("topic create {topic} --partitions 3 --replication 1 --set {settings}");
        run(cluster, Self::NODE, &line);
        let described = cluster.client().admin().describe_partitions(topic).await;
        let mut described = described.expect("described").into_iter();
        let own = described.find(|it| it.replicas[0].node_id == Self::NODE);
        let partition = own.expect("one on each node").index;
        Self { topic, partition }
    }

    async fn describe(&self, client: &Client) -> v1::PartitionDescription {
        let described = client.admin().describe_partitions(self.topic).await;
        described
            .expect("described")
            .remove(self.partition as usize)
    }

    async fn history(&self, client: &Client) -> v1::ReplicaHistory {
        let replica = self.describe(client).await.replicas.remove(0);
        replica.history.unwrap_or_default()
    }

    async fn count(&self, client: &Client) -> usize {
        count_at(client, Self::NODE, self.topic, self.partition).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_deletes_nothing_until_it_has_the_current_settings() {
    let cluster = Cluster::start_with(&[CHECK_OFTEN]).await;
    let client = &client_of(&cluster, Alone::NODE);
    let bucket = cluster.dir().join("bucket");
    std::fs::create_dir(&bucket).expect("created");
    run(
        &cluster,
        2,
        &format!("cluster tiering file://{}", bucket.display()),
    );
    let raised = Alone::create(&cluster, "raised", "retention_ms=1s").await;
    let unchanged = Alone::create(&cluster, "unchanged", "retention_ms=1s").await;
    let compacted = "cleanup_policy=compact --set segment_ms=1s";
    let compacted = Alone::create(&cluster, "compacted", compacted).await;
    let tiered = "tiered=true --set segment_bytes=64KiB --set compress_history=false";
    let tiered = Alone::create(&cluster, "tiered", tiered).await;
    let large = tamper::noise(20_000);
    fill(client, tiered.topic, tiered.partition, &large).await;
    eventually!(
        "the closed segments are uploaded",
        tiered.history(client).await,
        |history| { history.remote_end_offset >= Some(MESSAGES as u64 - 3) }
    )
    .await;
    run(
        &cluster,
        2,
        "topic alter tiered --set local_retention_bytes=200KiB",
    );
    let evicted = eventually!(
        "the oldest are evicted",
        tiered.history(client).await,
        |history| { history.local_start_offset >= 9 }
    )
    .await;

    cluster.links.isolate(Alone::NODE);
    for change in [
        "raised --set retention_ms=30d --set protected=true",
        "compacted --set cleanup_policy=delete",
        "tiered --set local_retention_bytes=1GiB",
    ] {
        run(&cluster, 2, &format!("topic alter {change} --timeout 60"));
    }
    for one in [&raised, &unchanged, &compacted] {
        fill(client, one.topic, one.partition, b"kept").await;
    }
    fill(client, tiered.topic, tiered.partition, &large).await;
    let all_wait = "cannot confirm its settings, so it deletes nothing from 4 partition(s)";
    eventually!("health names all four", {
        for one in [&raised, &unchanged, &compacted] {
            assert_eq!(one.count(client).await, MESSAGES, "{}", one.topic);
        }
        let status = client.admin().status().await.expect("answered");
        status.problems.concat().contains(all_wait)
    })
    .await;
    let described = run(&cluster, Alone::NODE, "topic describe raised");
    let why = "the leader cannot confirm the topic's settings";
    assert!(described.contains(why), "{described}");

    cluster.links.heal();
    eventually!("what has expired goes", unchanged.count(client).await == 0).await;
    assert_eq!(raised.count(client).await, MESSAGES);
    assert_eq!(compacted.count(client).await, MESSAGES);
    let local_start = tiered.history(client).await.local_start_offset;
    assert_eq!(local_start, evicted.local_start_offset);
    let status = client.admin().status().await.expect("answered");
    assert!(
        !status.problems.concat().contains("cannot confirm"),
        "{status:?}"
    );
    let log = cluster.log_of(Alone::NODE);
    for (what, allowed_by) in [
        ("retention trimmed", "retention_ms=1000"),
        ("dropped the local copies", "local_retention_bytes=204800"),
    ] {
        let is_named = |line: &str| {
            [what, "upto", allowed_by]
                .iter()
                .all(|it| line.contains(it))
        };
        assert!(log.lines().any(is_named), "{what}: {log}");
    }
}
