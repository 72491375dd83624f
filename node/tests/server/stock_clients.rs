//! Generic gRPC clients with their default settings: tonic, grpcurl and Python.

use crate::streams::{Nodes, batch};
use bytes::Bytes;
use futures_util::future::try_join_all;
use imprint_client::{Client, ClientOptions, NewTopic, Partitioner};
use imprint_proto::{
    batch::{BatchBuilder, Message, ProducerStamp},
    limits::BatchLimits,
    v1::{
        self, admin_service_client::AdminServiceClient, log_service_client::LogServiceClient,
        position::At,
    },
};
use std::time::Duration;
use tokio::{net::TcpStream, process::Command, time::timeout};
use tonic::{Code, Status, codec::CompressionEncoding};
use tonic_health::pb::{
    HealthCheckRequest, health_check_response::ServingStatus, health_client::HealthClient,
};
use tonic_types::StatusExt;

const PATIENCE: Duration = Duration::from_secs(60);
const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

pub fn address(nodes: &Nodes) -> String {
    format!("127.0.0.1:{}", nodes.ports[0].client)
}

pub async fn create(client: &Client, partitions: u32) {
    let topic = NewTopic {
        name: "t".into(),
        partitions,
        ..NewTopic::default()
    };
    client.admin().create_topic(topic).await.expect("created");
}

/// One node with the topic `t`.
pub async fn with_topic(partitions: u32) -> (Nodes, Client) {
    let nodes = Nodes::start(1).await;
    let client = Client::connect(&[address(&nodes)], ClientOptions::default()).expect("an address");
    create(&client, partitions).await;
    (nodes, client)
}

fn send(batch: Bytes) -> v1::SendRequest {
    v1::SendRequest {
        topic: "t".into(),
        batch,
        ..Default::default()
    }
}

fn subscribe() -> v1::SubscribeRequest {
    v1::SubscribeRequest {
        topic: "t".into(),
        ..Default::default()
    }
}

fn poll_text(partition: u32, offset: u64) -> v1::PollTextRequest {
    let position = Some(v1::Position {
        at: Some(At::Offset(offset)),
    });
    v1::PollTextRequest {
        topic: "t".into(),
        partition,
        position,
        ..Default::default()
    }
}

fn reason(status: &Status) -> String {
    status
        .get_details_error_info()
        .unwrap_or_else(|| panic!("{status}"))
        .reason
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_may_be_compressed_and_oversized_ones_name_the_setting() {
    let (nodes, _) = with_topic(1).await;
    for encoding in [
        None,
        Some(CompressionEncoding::Gzip),
        Some(CompressionEncoding::Zstd),
    ] {
        let mut log = nodes.log(0).await;
        let mut admin = AdminServiceClient::new(nodes.channel(0).await);
        if let Some(encoding) = encoding {
            (log, admin) = (
                log.send_compressed(encoding),
                admin.send_compressed(encoding),
            );
        }
        let stored = log
            .send(send(batch(b"x")))
            .await
            .expect("stored")
            .into_inner();
        let mut replies = log.subscribe(subscribe()).await.expect("open").into_inner();
        let reply = replies.message().await.expect("read").expect("a reply");
        assert_eq!(reply.next_offset, stored.last_offset + 1);
        for (bytes, limit) in [
            (5_000_000, "4190208 (limits.max_batch_bytes)"),
            (20_000_000, "16777216 (limits.max_topic_batch_bytes)"),
        ] {
            let batch = Bytes::from(vec![0; bytes]);
            let unary = log.send(send(batch.clone())).await.expect_err("too large");
            let first = v1::SendStreamRequest {
                topic: "t".into(),
                batch,
                ..Default::default()
            };
            let mut replies = log
                .send_stream(tokio_stream::once(first))
                .await
                .expect("open")
                .into_inner();
            let streamed = loop {
                match replies.message().await {
                    Ok(reply) => assert!(reply.is_some()),
                    Err(status) => break status,
                }
            };
            for status in [unary, streamed] {
                assert_eq!(reason(&status), "BATCH_TOO_LARGE");
                assert!(status.message().ends_with(limit), "{status}");
            }
        }
        for (length, expected) in [(5000, "TOPIC_NOT_FOUND"), (5_000_000, "INVALID_ARGUMENT")] {
            let name = "n".repeat(length);
            let status = admin
                .get_topic(v1::GetTopicRequest {
                    name,
                    ..Default::default()
                })
                .await
                .expect_err("no such name");
            assert_eq!(reason(&status), expected);
            assert!(status.message().len() <= 1000);
        }
    }
    nodes.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_messages_as_text_fit_the_default_message_limit() {
    let (nodes, _) = with_topic(1).await;
    let mut log = LogServiceClient::new(nodes.channel(0).await);
    let mut builder = BatchBuilder::new(BatchLimits::default());
    for bytes in [700_000, 700_000, 2_500_000, 1] {
        let payload = &vec![0xff; bytes];
        builder
            .push(Message {
                payload,
                ..Message::default()
            })
            .expect("fits");
    }
    log.send(send(builder.build().expect("a batch").into_bytes()))
        .await
        .expect("stored");
    for offset in 0..4 {
        let reply = log
            .poll_text(poll_text(0, offset))
            .await
            .expect("readable")
            .into_inner();
        assert_eq!((reply.records.len(), reply.next_offset), (1, offset + 1));
        assert_eq!(reply.records[0].truncated, offset == 2);
    }
    nodes.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_of_a_text_message_chooses_its_partition() {
    let (nodes, _) = with_topic(3).await;
    let mut log = nodes.log(0).await;
    let request = |partition, keys: &[&str]| {
        let message = |key: &&str| v1::TextMessage {
            key: key.to_string(),
            ..Default::default()
        };
        v1::SendTextRequest {
            topic: "t".into(),
            partition,
            messages: keys.iter().map(message).collect(),
            exact_partition: false,
        }
    };
    let stored = log.send_text(request(0, &["customer-7", "", "Zoë"])).await;
    assert_eq!(stored.expect("stored").get_ref().partition, Some(1));
    let read = log
        .poll_text(poll_text(1, 0))
        .await
        .expect("read")
        .into_inner();
    let keys: Vec<_> = read.records.iter().map(|record| &record.key).collect();
    assert_eq!(keys, ["customer-7", "", "Zoë"]);
    for conflict in [request(0, &["customer-7", "b"]), request(1, &["b"])] {
        let status = log.send_text(conflict).await.expect_err("two partitions");
        assert!(
            status.message().contains("\"b\" belongs to partition 2"),
            "{status}"
        );
    }
    nodes.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_watches_and_idle_connections_do_not_hold_up_a_shutdown() {
    let nodes = Nodes::start_with(1, |config| config.shutdown_grace = PATIENCE * 2).await;
    let mut idle = Vec::new();
    for port in [nodes.ports[0].client, nodes.ports[0].http] {
        idle.push(
            TcpStream::connect(("127.0.0.1", port))
                .await
                .expect("connected"),
        );
    }
    let mut health = HealthClient::new(nodes.channel(0).await);
    let mut watches = Vec::new();
    for service in [
        "",
        "imprint.v1.LogService",
        "imprint.v1.AdminService",
        "imprint.v1.GroupService",
    ] {
        let service = service.to_owned();
        let mut watch = health
            .watch(HealthCheckRequest { service })
            .await
            .expect("known")
            .into_inner();
        while watch
            .message()
            .await
            .expect("open")
            .expect("a status")
            .status()
            != ServingStatus::Serving
        {}
        watches.push(watch);
    }
    timeout(PATIENCE, nodes.cluster.shutdown())
        .await
        .expect("stopped within the grace period");
    for mut watch in watches {
        let last = watch.message().await.expect("open").expect("a status");
        assert_eq!(last.status(), ServingStatus::NotServing);
        assert_eq!(
            watch.message().await.expect_err("ended").code(),
            Code::Unavailable
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_subscriptions_leave_their_channel_usable() {
    let (nodes, _) = with_topic(1).await;
    let log = nodes.log(0).await;
    let all = async {
        let opening = (0..1000).map(async |_| log.clone().subscribe(subscribe()).await);
        let subscriptions = try_join_all(opening).await.expect("open");
        log.clone().send(send(batch(b"x"))).await.expect("stored");
        for subscription in subscriptions {
            let mut replies = subscription.into_inner();
            while replies
                .message()
                .await
                .expect("open")
                .expect("a reply")
                .next_offset
                == 0
            {}
        }
    };
    timeout(PATIENCE, all).await.expect("no call is blocked");
    nodes.cluster.shutdown().await;
}

#[test]
fn the_client_guide_shows_the_exact_producer_header() {
    let guide = include_str!("../../../docs/clients.md");
    let block = guide
        .split("```")
        .find_map(|block| block.strip_prefix("text producer-header"));
    let lines = block
        .expect("the block")
        .lines()
        .filter_map(|line| line.split('#').next());
    let shown: Vec<u8> = lines
        .flat_map(str::split_whitespace)
        .map(|byte| u8::from_str_radix(byte, 16).expect("hex"))
        .collect();
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    builder.push(Message::default()).expect("fits");
    let stamp = ProducerStamp {
        producer_id: 7,
        epoch: 1,
        first_sequence: 300,
    };
    let batch = builder.build_stamped(stamp).expect("a batch");
    assert_eq!(batch.frames().next().expect("a frame").user_headers, shown);
    assert_eq!(shown.len(), 47);
}

/// Whether the command succeeded, and all that it printed.
async fn run(command: &mut Command) -> (bool, String) {
    let output = command.output().await.expect("the tool is on PATH");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs grpcurl"]
async fn grpcurl_shows_error_details_and_comments() {
    let (nodes, _) = with_topic(1).await;
    let server = &*address(&nodes);
    let cases: [(&[&str], &str); 4] = [
        (
            &[
                "-d",
                r#"{"topic":"none"}"#,
                server,
                "imprint.v1.LogService/Poll",
            ],
            r#""reason": "TOPIC_NOT_FOUND""#,
        ),
        (
            &[
                "-d",
                r#"{"name":"a b"}"#,
                server,
                "imprint.v1.AdminService/CreateTopic",
            ],
            r#""field": "name""#,
        ),
        (
            &[server, "describe", "imprint.v1.LogService"],
            "// Appends one batch.",
        ),
        (
            &[server, "describe", "imprint.v1.SendRequest"],
            "// Index within the topic",
        ),
    ];
    for (args, expected) in cases {
        let (_, text) = run(Command::new("grpcurl").arg("-plaintext").args(args)).await;
        assert!(text.contains(expected), "{text}");
    }
    nodes.cluster.shutdown().await;
}

/// Runs the example on the topic `t`, and returns what it printed.
pub async fn run_python_example(server: &str) -> String {
    let stubs = tempfile::tempdir().expect("dir");
    let python = async |args: &[&str]| {
        let mut command = Command::new("python3");
        command.arg("-B").args(args).current_dir(stubs.path());
        let (succeeded, text) = run(command.env("PYTHONPATH", stubs.path())).await;
        assert!(succeeded, "{text}");
        text
    };
    let include = format!("-I{ROOT}/proto/proto");
    python(&[
        "-m",
        "grpc_tools.protoc",
        &include,
        "--python_out=.",
        "--grpc_python_out=.",
        "imprint/v1/imprint.proto",
    ])
    .await;
    let example = format!("{ROOT}/client/examples/python/example.py");
    python(&[&example, server, "t"]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn the_python_example_stores_each_message_once_and_reads_only_committed_ones() {
    let (nodes, client) = with_topic(3).await;
    let set = [("transactions".to_owned(), "true".to_owned())].into();
    let updated = client.admin().update_topic("t", set, Vec::new()).await;
    updated.expect("transactions are on");
    let producer = client.transactional_producer("x", Default::default());
    let mut producer = producer.await.expect("a producer");
    for payload in ["committed", "aborted"] {
        let message = imprint_client::NewMessage {
            key: Some(b"k"),
            payload: payload.as_bytes(),
            ..Default::default()
        };
        let topic = producer.topic("t").await.expect("a topic");
        let delivery = topic.send(message).await.expect("accepted");
        delivery.wait().await.expect("stored");
        if payload == "committed" {
            producer.commit().await.expect("committed");
        }
    }
    producer.close().await.expect("aborted");
    let printed = run_python_example(&address(&nodes)).await;
    assert!(
        printed.contains("duplicate=True") && !printed.contains("duplicate=False"),
        "{printed}"
    );
    let mut stored = 0;
    for partition in 0..3 {
        let read = nodes.log(0).await.poll_text(poll_text(partition, 0)).await;
        for v1::TextRecord {
            offset, key, text, ..
        } in read.expect("read").into_inner().records
        {
            assert_eq!(Partitioner::Murmur2.partition(key.as_bytes(), 3), partition);
            assert!(
                printed.contains(&format!("{partition} {offset} b'{key}' b'{text}'")),
                "{printed}"
            );
            stored += 1;
        }
    }
    assert_eq!(stored, 21);
    // No marker and no aborted message.
    let messages = printed.lines().filter(|line| !line.contains("duplicate="));
    assert_eq!(messages.count(), stored, "{printed}");
    nodes.cluster.shutdown().await;
}
