//! Clients of real processes: too many connections, a misplaced producer header, and nodes that freeze, die or are cut off.

use imprint_client::*;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary};
use std::os::unix::fs::PermissionsExt;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TOPIC: &str = "t";

async fn send(client: &Client, message: Message<'_>) -> u64 {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    builder.push(message).expect("fits");
    let batch = builder.build().expect("a batch");
    let sent = client.send(TOPIC, 0, &batch, SendOptions::default()).await;
    sent.expect("stored").base_offset
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_leave_descriptors_for_storage_and_probes() {
    let dir = tempfile::tempdir().expect("a directory");
    let limited = dir.path().join("imprint");
    let script = format!(
        "#!/bin/sh\nulimit -n 256\nexec '{}' \"$@\"\n",
        binary().display()
    );
    std::fs::write(&limited, script).expect("written");
    std::fs::set_permissions(&limited, PermissionsExt::from_mode(0o755)).expect("executable");
    let mut cluster = Cluster::start_all_with(&limited).await;
    cluster
        .create_topic(TOPIC, &[("segment_bytes", "1MiB")])
        .await;
    let leader = cluster.leader_of(TOPIC).await;
    let node = cluster.node(leader);
    let client = Client::connect(&[&node.client], ClientOptions::default()).expect("an address");
    send(&client, Message::default()).await;
    let mut idle = Vec::new();
    for address in [&node.client, &node.http] {
        for _ in 0..300 {
            idle.push(TcpStream::connect(address).await.expect("connected"));
        }
    }
    let payload = &vec![0; 600_000];
    for offset in 1..5 {
        assert_eq!(
            send(
                &client,
                Message {
                    payload,
                    ..Message::default()
                }
            )
            .await,
            offset
        );
    }
    let mut probe = TcpStream::connect(&node.http).await.expect("connected");
    probe
        .write_all(b"GET /livez HTTP/1.0\r\n\r\n")
        .await
        .expect("sent");
    let mut page = String::new();
    timeout(PATIENCE, probe.read_to_string(&mut page))
        .await
        .expect("in time")
        .expect("a page");
    assert!(page.contains("200 OK"), "{page}");
    let log = cluster.log_of(leader);
    assert!(
        log.contains("limits.max_connections is reached") && !log.contains("Too many open files"),
        "{log}"
    );
    assert!(cluster.is_running(leader));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_producer_header_that_does_not_deduplicate_is_logged_once() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    let headers = &[UserHeader {
        key: HeaderValue::Raw(b"imprint.producer"),
        value: HeaderValue::Raw(&[0; 21]),
    }];
    for offset in 0..4 {
        assert_eq!(
            send(
                &cluster.client(),
                Message {
                    headers,
                    ..Message::default()
                }
            )
            .await,
            offset
        );
    }
    let warnings = (1..=3).map(|id| {
        cluster
            .log_of(id)
            .matches("needs a key of kind string")
            .count()
    });
    assert_eq!(warnings.max(), Some(1));
}

/// Writes one message and reads it; returns the node that served the read.
async fn pass_message(producer: &Producer, consumer: &mut Consumer) -> u64 {
    let passing = async {
        let delivery = producer
            .send(NewMessage::default())
            .await
            .expect("accepted");
        let offset = delivery.wait().await.expect("stored").offset;
        loop {
            let fetched = consumer.next().await.expect("more").expect("intact");
            if let Some(record) = fetched.records().next() {
                assert_eq!(Some(record.offset), offset);
                return fetched.served_by;
            }
        }
    };
    timeout(PATIENCE, passing).await.expect("it arrives")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writers_and_readers_leave_a_node_that_is_frozen_killed_or_cut_off() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, &[]).await;
    for fault in ["frozen", "killed", "cut off"] {
        // No timeout of the client ends within the test.
        let client = cluster.client_with(ClientOptions {
            deadline: PATIENCE * 4,
            attempt_timeout: PATIENCE * 2,
            keepalive_timeout: PATIENCE * 2,
            ..ClientOptions::default()
        });
        // Having written, the client reads from the leader too.
        let from = Position::Offset(send(&client, Message::default()).await + 1);
        let producer = client
            .producer(TOPIC, ProducerOptions::default())
            .await
            .expect("a producer");
        let options = ConsumerOptions {
            from,
            ..ConsumerOptions::default()
        };
        let mut consumer = client.consumer(TOPIC, options).await.expect("a consumer");
        let node = pass_message(&producer, &mut consumer).await;
        match fault {
            "frozen" => cluster.pause(node),
            "killed" => cluster.kill(node),
            _ => cluster.links.isolate(node),
        }
        let began = Instant::now();
        assert_ne!(pass_message(&producer, &mut consumer).await, node);
        println!("{fault}: written and read after {:?}", began.elapsed());
        match fault {
            "frozen" => cluster.resume(node),
            "killed" => cluster.start_node(node),
            _ => cluster.links.heal(),
        }
        cluster.wait_ready().await;
    }
}
