//! The Rust client against a real node whose topics change under it.

use super::stock_clients::{create, with_topic};
use imprint_client::*;
use std::time::Duration;

/// Sends 300 keyed messages to an empty topic, and checks partition, order, content and acknowledgement of each.
async fn produce_and_check(client: &Client, producer: &Producer, partitions: u32) {
    let headers = [UserHeader::new("n", HeaderValue::Uint16(7))];
    let mut sent = Vec::new();
    for number in 0..300 {
        let (key, payload) = (format!("key {}", number % 20), number.to_string());
        // A named partition wins over the key.
        let partition = (number % 20 == 3).then_some(0);
        let message = NewMessage {
            partition,
            key: Some(key.as_bytes()),
            payload: payload.as_bytes(),
            headers: &headers,
            trace: None,
        };
        let delivery = producer.send(message).await.expect("accepted");
        let partition = partition
            .unwrap_or(imprint_client::Partitioner::Murmur2.partition(key.as_bytes(), partitions));
        sent.push((delivery, partition, key, payload));
        // Later messages race with those that are being moved.
        if number % 10 == 9 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    producer.flush().await.expect("stored");
    let all: Vec<u32> = (0..partitions).collect();
    let ends = client.confirmed_ends("t", &all).await.expect("ends");
    let options = ConsumerOptions {
        until: ends.into_iter().collect(),
        ..ConsumerOptions::default()
    };
    let mut consumer = client.consumer("t", options).await.expect("a consumer");
    let mut stored = std::collections::BTreeMap::new();
    while let Some(fetched) = consumer.next().await {
        let fetched = fetched.expect("intact");
        for record in fetched.records() {
            assert_eq!(record.header("n"), Some(&[7, 0][..]));
            stored.insert(
                (fetched.partition, Some(record.offset)),
                record.payload().to_vec(),
            );
        }
    }
    assert_eq!(stored.len(), sent.len());
    let mut last_of_key = std::collections::BTreeMap::new();
    for (delivery, partition, key, payload) in sent {
        let at = delivery.wait().await.expect("stored");
        assert_eq!(at.partition, partition, "{key}");
        assert_eq!(stored[&(partition, at.offset)], payload.as_bytes());
        assert!(last_of_key.insert(key, at.offset).flatten() < at.offset);
    }
}

async fn recreate(client: &Client, partitions: u32) {
    client.admin().delete_topic("t").await.expect("deleted");
    create(client, partitions).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_follow_the_partition_count_of_a_recreated_topic() {
    let (nodes, client) = with_topic(2).await;
    for name in ["", "named"] {
        let options = ProducerOptions {
            name: name.into(),
            ..ProducerOptions::default()
        };
        let producer = client.producer("t", options).await.expect("a producer");
        // The first time without an open stream, then with.
        for partitions in [3, 5, 2] {
            recreate(&client, partitions).await;
            produce_and_check(&client, &producer, partitions).await;
            assert_eq!(producer.partitions(), partitions);
        }
    }
    nodes.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_partition_comes_and_goes_with_a_recreated_topic() {
    let (nodes, client) = with_topic(1).await;
    let producer = client
        .producer("t", ProducerOptions::default())
        .await
        .expect("a producer");
    let message = NewMessage {
        partition: Some(1),
        ..NewMessage::default()
    };
    recreate(&client, 2).await;
    let delivery = producer.send(message).await.expect("accepted");
    assert_eq!(delivery.wait().await.expect("stored").partition, 1);
    recreate(&client, 1).await;
    let gone = producer.send(message).await.expect("accepted");
    let free = producer
        .send(NewMessage::default())
        .await
        .expect("accepted");
    drop(producer);
    let error = gone.wait().await.expect_err("no such partition");
    assert!(
        matches!(error, ProduceError::UnknownPartition { count: 1, .. }),
        "{error}"
    );
    assert_eq!(free.wait().await.expect("stored").offset, Some(0));
    nodes.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_adapts_to_a_lowered_batch_limit() {
    let (nodes, client) = with_topic(2).await;
    let options = ProducerOptions {
        linger: Duration::from_secs(10),
        batch_messages: 60,
        ..ProducerOptions::default()
    };
    let producer = client.producer("t", options).await.expect("a producer");
    let set = [("max_batch_bytes".to_owned(), "2048".to_owned())].into();
    client
        .admin()
        .update_topic("t", set, Vec::new())
        .await
        .expect("lowered");
    produce_and_check(&client, &producer, 2).await;
    nodes.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_port_is_named() {
    let (nodes, _) = with_topic(1).await;
    let ports = &nodes.ports[0];
    for (port, cause) in [(ports.http, "HTTP port"), (ports.peer, "peer port")] {
        // One attempt, with plenty of time.
        let never = Duration::from_secs(600);
        let options = ClientOptions {
            backoff_first: never,
            backoff_max: never,
            ..ClientOptions::default()
        };
        let client =
            Client::connect(&[format!("http://127.0.0.1:{port},")], options).expect("an address");
        for _ in 0..20 {
            let error = client.admin().status().await.expect_err("not gRPC");
            assert!(error.message().contains(cause), "{error:?}");
        }
    }
    nodes.cluster.shutdown().await;
}
