//! Clients of real processes: too many connections, a misplaced producer header, and nodes that freeze, die or are cut off.

use imprint_client::*;
use imprint_cluster_tests::cluster::{Cluster, PATIENCE, binary};
use imprint_corpus::eventually;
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

/// `dir` gets the script that starts a node.
pub(super) async fn start_with_256_open_files(dir: &std::path::Path) -> Cluster {
    let limited = dir.join("imprint");
    let script = format!(
        "#!/bin/sh\nulimit -n 256\nexec '{}' \"$@\"\n",
        binary().display()
    );
    std::fs::write(&limited, script).expect("written");
    std::fs::set_permissions(&limited, PermissionsExt::from_mode(0o755)).expect("executable");
    Cluster::start_all_with(&limited).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_leave_descriptors_for_storage_and_probes() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut cluster = start_with_256_open_files(dir.path()).await;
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
        log.contains("its share of limits.max_connections") && !log.contains("Too many open files"),
        "{log}"
    );
    assert!(cluster.is_running(leader));
}

/// Whether the node answers an ApiVersions request.
async fn answers(connection: &mut TcpStream) -> bool {
    let request = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0];
    let exchange = async {
        connection.write_all(&request).await?;
        let mut response = vec![0; connection.read_u32().await? as usize];
        connection.read_exact(&mut response).await
    };
    timeout(PATIENCE, exchange).await.expect("in time").is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long; needs an open-file limit of 14,000"]
async fn long_a_default_node_serves_ten_thousand_connections_and_warns_before_it_is_full() {
    let limit = imprint_node_base::file_limit::raise();
    assert!(
        limit.is_none_or(|limit| limit >= 14_000),
        "raise `ulimit -Hn`"
    );
    let cluster = Cluster::start_kafka(&[]).await;
    fill_with_connections(&cluster, 10_000).await;
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(1)));
    let status = status.expect("the node runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak_kib: u64 = peak
        .and_then(|text| text.split_whitespace().next()?.parse().ok())
        .expect("a size");
    println!("peak memory: {} MiB", peak_kib >> 10);
    assert!(peak_kib < 512 << 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_warns_before_its_connections_are_used_up_and_keeps_those_it_has() {
    let cluster = Cluster::start_kafka(&[("IMPRINT_LIMITS_MAX_CONNECTIONS", "50")]).await;
    fill_with_connections(&cluster, 50).await;
}

/// Opens Kafka connections to node 1 until it has `limit`.
async fn fill_with_connections(cluster: &Cluster, limit: usize) {
    // No one address gets them all.
    let host = std::cell::Cell::new(0);
    let connect = async || {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        host.set(1 - host.get());
        socket
            .bind(([127, 0, 0, 2 + host.get()], 0).into())
            .expect("loopback");
        let connected = socket
            .connect(cluster.kafka_address(1).parse().expect("an address"))
            .await;
        let mut connection = connected.expect("connected");
        answers(&mut connection).await.then_some(connection)
    };
    let warns = || {
        let status = cluster.imprint_at(1, &["cluster", "health"]).stdout;
        String::from_utf8_lossy(&status).contains("raise limits.max_connections")
    };
    assert!(!warns());
    let mut open = Vec::new();
    while open.len() < limit * 8 / 10 {
        open.push(connect().await.expect("below the limit"));
    }
    assert!(warns());
    eventually!("the node takes as many as its limit", {
        while let Some(connection) = connect().await {
            open.push(connection);
            assert!(open.len() <= limit);
        }
        eventually::check(open.len(), |count| *count == limit)
    })
    .await;
    let metrics = cluster.metrics(1);
    for gauge in ["used", "limit"] {
        let line = format!("imprint_capacity_{gauge}{{cap=\"connections\"}} {limit}\n");
        assert!(metrics.contains(&line), "{line}");
    }
    for connection in &mut open {
        assert!(answers(connection).await);
    }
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_that_cannot_be_repeated_avoids_a_frozen_bootstrap_server() {
    let cluster = Cluster::start().await;
    cluster.pause(2);
    // Each new client begins at a random server.
    let creations = (0..15).map(async |n| {
        let client = cluster.client_with(ClientOptions {
            deadline: PATIENCE,
            ..ClientOptions::default()
        });
        let topic = NewTopic {
            name: format!("t{n}"),
            partitions: 1,
            replication: 3,
            settings: Default::default(),
        };
        client.admin().create_topic(topic).await.expect("created");
    });
    eventually!(
        "the others miss the node",
        cluster.client().admin().status().await,
        |status| {
            status.as_ref().is_ok_and(|status| {
                status.controller_leader != 2 && status.nodes.iter().any(|node| !node.alive)
            })
        }
    )
    .await
    .unwrap();
    futures_util::future::join_all(creations).await;
}
