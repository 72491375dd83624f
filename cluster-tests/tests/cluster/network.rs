//! Slow links, nodes that move or cannot be dialled, and the time that failover takes.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use imprint_client::{Client, PollOptions, Position, SendOptions, v1};
use imprint_cluster_tests::cluster::Cluster;
use imprint_cluster_tests::hold::hold_audit;
use imprint_cluster_tests::load::{Load, batch_of};
use imprint_corpus::eventually;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{ApiKey, FetchRequest, FetchResponse, RequestHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable};
use kafka_protocol::records::RecordBatchDecoder;
use tokio::time::sleep;

const TOPIC: &str = "events";

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

async fn send(client: &Client, topic: &str, payload: &[u8]) -> v1::SendResponse {
    let sent = client
        .send(topic, 0, &batch_of(payload), SendOptions::default())
        .await;
    sent.unwrap_or_else(|error| panic!("a write to {topic} failed: {error}"))
}

/// Waits until a node's own view of the cluster contains `text`.
async fn status_says(cluster: &Cluster, node: u64, text: &str) {
    eventually!(
        text,
        cluster.imprint_at(node, &["cluster", "status", "-o", "json"]),
        |status| String::from_utf8_lossy(&status.stdout).contains(text)
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_and_a_partition_on_slow_links_lose_nothing() {
    let mut cluster = Cluster::start().await;
    cluster.links.set_round_trip(ms(120));
    cluster.links.set_bandwidth(Some(10));
    let topic = cluster.create_topic(TOPIC, &[]).await;
    cluster.create_topic("large", &[]).await;
    let begun = Instant::now();
    send(&cluster.client(), "large", &vec![7; 500_000]).await;
    assert!(begun.elapsed() >= ms(120 + 400), "both limits are in force");

    let load = Load::start(&cluster, TOPIC, 8);
    load.wait_for(20).await;
    let leader = cluster.leader_of(TOPIC).await;
    cluster.kill(leader);
    load.wait_for(20).await;
    cluster.start_node(leader);
    cluster.wait_ready().await;
    cluster.links.isolate(cluster.leader_of(TOPIC).await);
    sleep(ms(1000)).await;
    cluster.links.heal();
    load.wait_for(20).await;
    hold_audit(&cluster, &topic, &load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_names_a_round_trip_that_is_too_long_and_the_setting_helps() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    cluster.links.set_round_trip(ms(600));
    status_says(&cluster, 1, "raft.election_timeout_min").await;
    cluster.kill_all();
    cluster.links.set_round_trip(ms(0));
    cluster.set(&[
        ("IMPRINT_RAFT_ELECTION_TIMEOUT_MIN", "1500ms"),
        ("IMPRINT_RAFT_ELECTION_TIMEOUT_MAX", "3s"),
    ]);
    (1..=3).for_each(|id| cluster.start_node(id));
    cluster.wait_ready().await;
    let client = cluster.client();
    send(&client, TOPIC, b"near").await;
    cluster.links.set_round_trip(ms(600));
    send(&client, TOPIC, b"far").await;
    let options = PollOptions {
        linearizable: true,
        ..PollOptions::default()
    };
    let read = client.poll(TOPIC, 0, Position::First, options).await;
    assert_eq!(read.expect("confirmed").commit_offset, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_follow_a_node_to_its_new_address() {
    let mut cluster = Cluster::start().await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 2);
    load.wait_for(20).await;
    cluster.kill(3);
    cluster.links.relocate(3).await;
    load.wait_for(20).await;
    cluster.start_node(3);
    cluster.wait_ready().await;
    hold_audit(&cluster, &topic, &load.finish().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_be_dialled_is_not_ready_and_its_readers_get_new_messages() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    cluster.wait_serves(TOPIC, 3).await;
    cluster.links.block(1, 3);
    cluster.links.block(2, 3);
    status_says(&cluster, 3, "cannot connect to this node").await;
    send(&cluster.client(), TOPIC, b"new").await;
    let address = format!("http://{}", cluster.node(3).client);
    let log = v1::log_service_client::LogServiceClient::connect(address).await;
    let mut log = log.expect("clients reach it");
    let request = v1::PollRequest {
        topic: TOPIC.into(),
        position: Some(v1::Position {
            at: Some(v1::position::At::Offset(0)),
        }),
        ..v1::PollRequest::default()
    };
    eventually!(
        "the message is served",
        log.poll(request.clone()).await,
        |reply| {
            reply
                .as_ref()
                .is_ok_and(|reply| reply.get_ref().next_offset == 1)
        }
    )
    .await
    .unwrap();
}

/// A committed Kafka fetch from offset 0, in the first version that followers serve.
fn kafka_fetch(cluster: &Cluster, node: u64) -> PartitionData {
    const VERSION: i16 = 11;
    let header = RequestHeader::default()
        .with_request_api_key(ApiKey::Fetch as i16)
        .with_request_api_version(VERSION);
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default()
        .with_topic(TopicName(TOPIC.into()))
        .with_partitions(vec![partition]);
    let request = FetchRequest::default()
        .with_isolation_level(1)
        .with_topics(vec![topic]);
    let mut frame = Vec::<u8>::new();
    header.encode(&mut frame, 1).expect("a header");
    request.encode(&mut frame, VERSION).expect("a request");
    let mut socket = std::net::TcpStream::connect(cluster.kafka_address(node)).expect("it listens");
    let sized = [&(frame.len() as u32).to_be_bytes()[..], &frame].concat();
    socket.write_all(&sized).expect("written");
    let mut size_and_id = [[0; 4]; 2];
    socket
        .read_exact(size_and_id.as_flattened_mut())
        .expect("a header");
    let mut body = vec![0; u32::from_be_bytes(size_and_id[0]) as usize - 4];
    socket.read_exact(&mut body).expect("a response");
    let mut response = FetchResponse::decode(&mut Bytes::from(body), VERSION).expect("valid");
    response.responses[0].partitions.remove(0)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kafka_fetch_that_another_replica_serves_has_that_replicas_high_watermark() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_BALANCE_LEADERS", "false")]).await;
    cluster.create_topic(TOPIC, &[]).await;
    let follower = cluster.follower_of(TOPIC).await;
    let fetch_until = async |count: usize| {
        eventually!("the follower serves the messages", {
            let fetched = kafka_fetch(&cluster, follower);
            let batches = RecordBatchDecoder::decode_all(&mut fetched.records.unwrap_or_default());
            let served = batches.expect("valid batches").len();
            let bounds = [fetched.high_watermark, fetched.last_stable_offset];
            assert!(
                fetched.error_code != 0 || bounds.iter().all(|bound| *bound >= served as i64),
                "{served} messages, {bounds:?}"
            );
            eventually::check(served, |served| *served == count)
        })
        .await;
    };
    send(&cluster.client(), TOPIC, b"old").await;
    fetch_until(1).await;
    for node in (1..=3).filter(|node| *node != follower) {
        cluster.links.block(node, follower);
    }
    send(&cluster.client(), TOPIC, b"new").await;
    fetch_until(2).await;
}

/// Prints the longest gap between acknowledgements around each of `CLUSTER_TESTS_ROUNDS` kills.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_leader_kills_under_sixteen_producers() {
    let mut cluster = Cluster::start_direct().await;
    let topic = cluster.create_topic(TOPIC, &[]).await;
    let load = Load::start(&cluster, TOPIC, 16);
    let mut gaps = Vec::new();
    for _ in 0..number("CLUSTER_TESTS_ROUNDS", 50) {
        load.wait_for(200).await;
        let leader = cluster.leader_of(TOPIC).await;
        let killed = Instant::now();
        cluster.kill(leader);
        load.wait_for(200).await;
        gaps.push(load.longest_gap_since(killed).as_millis());
        cluster.start_node(leader);
        cluster.wait_ready().await;
        cluster.imprint_ok(&["cluster", "wait-ready"]);
    }
    gaps.sort();
    let (kills, median, worst) = (gaps.len(), gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    eprintln!("{kills} kills: median gap {median} ms, worst {worst} ms; all: {gaps:?}");
    hold_audit(&cluster, &topic, &load.finish().await).await;
}

/// Runs for `CLUSTER_TESTS_SECONDS`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn long_saturated_links_fail_no_write_and_cause_no_election() {
    let cluster = Cluster::start_with(&[("IMPRINT_STORAGE_RETENTION_CHECK", "5s")]).await;
    cluster
        .create_topic(
            TOPIC,
            &[("segment_bytes", "32MiB"), ("retention_bytes", "256MiB")],
        )
        .await;
    let mut writers = vec![(TOPIC.to_owned(), 1_000_000, ms(0)); 5];
    for n in 0..30 {
        let name = format!("idle-{n}");
        cluster.create_topic(&name, &[]).await;
        // From just before the group falls asleep to long after its lease has expired.
        writers.push((name, 100, ms(4800 + n * 150)));
    }
    let client = cluster.client();
    let leadership = async || {
        let writes = writers
            .iter()
            .map(async |(topic, ..)| send(&client, topic, b"probe").await.leader_epoch);
        let epochs = join_all(writes).await;
        (
            epochs,
            client
                .admin()
                .status()
                .await
                .expect("a status")
                .controller_leader,
        )
    };
    let before = leadership().await;
    cluster.links.set_round_trip(ms(40));
    cluster.links.set_bandwidth(Some(100));
    let (begun, seconds) = (Instant::now(), number("CLUSTER_TESTS_SECONDS", 600));
    let runs = writers.iter().map(async |(topic, bytes, pause)| {
        let (client, payload, mut times) = (cluster.client(), vec![7; *bytes], Vec::new());
        while (begun.elapsed() + *pause).as_secs() < seconds {
            sleep(*pause).await;
            let sent = Instant::now();
            send(&client, topic, &payload).await;
            times.push(sent.elapsed());
        }
        times
    });
    let times = join_all(runs).await;
    let megabits = times[..5].concat().len() as f64 * 8.0 / begun.elapsed().as_secs_f64();
    let mut idle = times[5..].concat();
    idle.sort();
    let (writes, median, worst) = (idle.len(), idle[idle.len() / 2], idle[idle.len() - 1]);
    eprintln!(
        "{seconds} s at {megabits:.0} Mbit/s; {writes} writes to idle topics: median {median:.1?}, worst {worst:.1?}"
    );
    assert_eq!(leadership().await, before, "there was an election");
}
