//! A topic is deleted and created again while a node is cut off from its peers.

use std::process::Command;
use std::time::Duration;

use imprint_client::{
    Client, ClientOptions, ConsumeError, ConsumerOptions, PollOptions, Position, ReadFrom,
    STALE_READ, v1,
};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary};
use imprint_cluster_tests::kafka_batches::call;
use imprint_cluster_tests::load::{batch_of, payloads_in};
use imprint_corpus::eventually;
use kafka_protocol::ResponseError::{NotLeaderOrFollower, UnknownTopicId};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, MetadataRequest};

const WARNING: &str = "its metadata may be stale";

fn addresses(cluster: &Cluster, nodes: &[u64]) -> Vec<String> {
    Vec::from_iter(nodes.iter().map(|id| cluster.node(*id).client.clone()))
}

fn client_of(cluster: &Cluster, nodes: &[u64], deadline: Duration) -> Client {
    let options = ClientOptions {
        deadline,
        ..ClientOptions::default()
    };
    Client::connect(&addresses(cluster, nodes), options).unwrap()
}

/// Stdout and stderr of a command that prints the topic's first message.
fn consume(cluster: &Cluster, nodes: &[u64], flags: &str) -> (String, String) {
    let mut command = Command::new(binary());
    command.env("IMPRINT_SERVER", addresses(cluster, nodes).join(","));
    let line = format!("consume t -n 1 {flags}");
    let output = command.args(line.split_whitespace()).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr))
}

fn is_stale_read(error: &ConsumeError) -> bool {
    matches!(error, ConsumeError::Call(error) if error.reason() == Some(STALE_READ))
}

async fn create(client: &Client, message: &[u8]) -> v1::Topic {
    let new = imprint_client::NewTopic {
        name: "t".into(),
        partitions: 1,
        replication: 3,
        settings: Default::default(),
    };
    let topic = client.admin().create_topic(new).await.unwrap();
    let batch = batch_of(message);
    let sent = client.send("t", 0, &batch, Default::default());
    sent.await.unwrap();
    topic
}

/// Node 3 knows only the first of the two topics, whose message is `old`. The second has `new`.
async fn split() -> (Cluster, [v1::Topic; 2]) {
    let cluster = Cluster::start_kafka(&[]).await;
    let old = create(&cluster.client(), b"old").await;
    eventually!(
        "node 3 serves it without a warning",
        consume(&cluster, &[3], "--at 3"),
        |said| *said == ("old\n".into(), String::new())
    )
    .await;
    cluster.links.isolate(3);
    let majority = client_of(&cluster, &[1, 2], PATIENCE);
    eventually!("it is deleted", {
        let deleted = majority.admin().delete_topic("t").await;
        deleted.is_ok() || deleted.is_err_and(|error| error.reason() == Some("TOPIC_NOT_FOUND"))
    })
    .await;
    let new = create(&majority, b"new").await;
    (cluster, [old, new])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_at_a_node_that_is_cut_off_fails_unless_it_allows_stale_reads() {
    let (cluster, _) = split().await;
    for flags in ["", "-e", "--at 3 -e"] {
        let (read, said) = consume(&cluster, &[3], &format!("--timeout 4s {flags}"));
        assert_eq!(read, "", "{flags}: {said}");
        assert!(
            said.starts_with("error: ") && said.contains("--allow-stale"),
            "{flags}: {said}"
        );
    }
    let alone = client_of(&cluster, &[3], Duration::from_secs(4));
    let refused = alone.consumer("t", Default::default()).await.unwrap_err();
    assert!(is_stale_read(&refused), "{refused}");
    assert_eq!(consume(&cluster, &[3, 1], "").0, "new\n");

    let (read, _) = eventually!(
        "it warns",
        consume(&cluster, &[3], "--allow-stale"),
        |said| said.1.contains(WARNING)
    )
    .await;
    assert_eq!(read, "old\n");
    for (node, is_stale) in [(3, true), (1, false)] {
        let client = client_of(&cluster, &[node], PATIENCE).with_stale_reads();
        let mut consumer = client.consumer("t", Default::default()).await.unwrap();
        let fetched = consumer.next().await.unwrap().unwrap();
        assert_eq!(fetched.metadata_may_be_stale(), is_stale, "node {node}");
    }

    cluster.links.heal();
    eventually!("the warning ends", consume(&cluster, &[3], ""), |said| {
        *said == ("new\n".into(), String::new())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_reader_does_not_take_a_cut_off_node_for_an_idle_topic() {
    let cluster = Cluster::start().await;
    create(&cluster.client(), b"old").await;
    let client = client_of(&cluster, &[3], Duration::from_secs(4));
    let mut consumer = client.consumer("t", Default::default()).await.unwrap();
    while !consumer.next().await.unwrap().unwrap().has_advanced() {}
    cluster.links.isolate(3);
    eventually!("it fails", consumer.next().await.unwrap().err(), |error| {
        error.as_ref().is_some_and(is_stale_read)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_knows_the_topics_id_gets_no_message_of_another() {
    let (cluster, [old, new]) = split().await;
    let poll = async |nodes: &[u64], deadline, topic| {
        let client = client_of(&cluster, nodes, deadline);
        let polled = client.poll_topic(topic, 0, Position::First, PollOptions::default());
        polled.await.map(|reply| payloads_in(reply.batches))
    };
    let refused = poll(&[3], Duration::from_secs(1), &new).await.unwrap_err();
    assert!(refused.is_transient(), "{refused}");
    assert_eq!(poll(&[3, 1, 2], PATIENCE, &new).await.unwrap(), [b"new"]);
    let gone = poll(&[1], PATIENCE, &old).await.unwrap_err();
    assert_eq!(gone.reason(), Some("TOPIC_NOT_FOUND"));

    for (node, topic) in [(3, &new), (1, &old)] {
        let address = &cluster.node(node).client;
        let mut log = cluster.client().raw_log_service(address).unwrap();
        let request = v1::SubscribeRequest {
            topic: "t".into(),
            topic_id: topic.topic_id,
            ..Default::default()
        };
        let first = match log.subscribe(request).await {
            Ok(replies) => replies.into_inner().message().await,
            Err(status) => Err(status),
        };
        assert!(first.is_err(), "node {node}: {first:?}");
    }

    let all = MetadataRequest::default().with_topics(None);
    let topics = call(&cluster, 1, 12, &all).topics;
    let by_id = FetchTopic::default()
        .with_topic_id(topics[0].topic_id)
        .with_partitions(vec![
            FetchPartition::default().with_partition_max_bytes(1 << 20),
        ]);
    let fetch = FetchRequest::default().with_topics(vec![by_id]);
    let fetched = &call(&cluster, 3, 13, &fetch).responses[0].partitions[0];
    // The second is the answer of a node that has never caught up with the controller.
    let refusals = [UnknownTopicId, NotLeaderOrFollower].map(|error| error.code());
    assert!(refusals.contains(&fetched.error_code), "{fetched:?}");

    for flags in ["--group g", "--queue q"] {
        assert_eq!(consume(&cluster, &[3, 1, 2], flags).0, "new\n", "{flags}");
    }

    // The consumer learns the new id at node 1. Node 3 is no reason to call that topic replaced.
    let mut options = ConsumerOptions::default();
    options.reading.from = ReadFrom::Node(3);
    let client = client_of(&cluster, &[1], Duration::from_secs(1));
    let mut consumer = client.consumer("t", options).await.unwrap();
    let error = consumer.next().await.unwrap().unwrap_err();
    assert!(error.is_transient(), "{error}");
    cluster.links.heal();
    let read = loop {
        match consumer.next().await.unwrap() {
            Ok(fetched) if fetched.has_advanced() => break fetched,
            Ok(_) => {}
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    };
    assert_eq!(read.records().next().unwrap().payload(), b"new");
}
