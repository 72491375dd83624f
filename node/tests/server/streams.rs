//! The whole contract, and its streams, against real nodes.

use bytes::Bytes;
use imprint_node_base::config::NodeConfig;
use imprint_node_server::dev::{DevCluster, Ports, configs, ports};
use imprint_proto::{
    batch::{BatchBuilder, Message, StampedBatch, split_batches},
    ids::NodeId,
    limits::BatchLimits,
    v1::{
        self, FILE_DESCRIPTOR_SET, admin_service_client::AdminServiceClient,
        log_service_client::LogServiceClient, position::At, send_stream_response::Kind,
    },
};
use prost::Message as _;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Streaming, transport::Channel};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_prost::ProstCodec;

pub struct Nodes {
    pub cluster: DevCluster,
    pub ports: Vec<Ports>,
    _data: TempDir,
}

impl Nodes {
    pub async fn start(nodes: u16) -> Self {
        Self::start_with(nodes, |_| {}).await
    }

    pub async fn start_with(nodes: u16, change: impl Fn(&mut NodeConfig)) -> Self {
        let data = tempfile::tempdir().expect("dir");
        let ports = ports(nodes, true).expect("ports");
        let mut configs = configs(data.path(), &ports);
        configs.iter_mut().for_each(change);
        Self {
            cluster: super::nodes::start(configs).await,
            ports,
            _data: data,
        }
    }

    pub async fn channel(&self, node: usize) -> Channel {
        let url = format!("http://127.0.0.1:{}", self.ports[node].client);
        let channel = Channel::from_shared(url).expect("url").connect().await;
        channel.expect("connected")
    }

    pub async fn log(&self, node: usize) -> LogServiceClient<Channel> {
        LogServiceClient::new(self.channel(node).await).max_decoding_message_size(64 << 20)
    }

    pub async fn create(&self, name: &str) {
        let request = v1::CreateTopicRequest {
            name: name.into(),
            partitions: 1,
            ..v1::CreateTopicRequest::default()
        };
        let mut admin = AdminServiceClient::new(self.channel(0).await);
        admin.create_topic(request).await.expect("created");
    }
}

/// Calls a method of any kind with an empty message; gives the code of its failure, if it fails.
async fn call(channel: &Channel, path: &str) -> Option<Code> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.expect("connected");
    let codec = ProstCodec::<(), ()>::default();
    let request = Request::new(tokio_stream::once(()));
    let path = path.parse().expect("a path");
    let answer = match client.streaming(request, path, codec).await {
        Ok(response) => response.into_inner().message().await,
        Err(status) => Err(status),
    };
    answer.err().map(|status| status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_server_has_every_method_of_the_contract() {
    let nodes = Nodes::start(1).await;
    let channel = nodes.channel(0).await;
    let contract = prost_types::FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).expect("valid");
    let (mut health, mut called) = (HealthClient::new(channel.clone()), 0);
    for file in &contract.file {
        for service in &file.service {
            let request = HealthCheckRequest {
                service: format!("{}.{}", file.package(), service.name()),
            };
            let status = health.check(request).await;
            assert!(status.is_ok(), "{}: {status:?}", service.name());
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let code = call(&channel, &path).await;
                assert_ne!(code, Some(Code::Unimplemented), "{path}");
                called += 1;
            }
        }
    }
    assert!(called > 20, "{called} methods were found");
    nodes.cluster.shutdown().await;
}

pub fn batch(payload: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    let message = Message {
        id: 1,
        origin_timestamp_us: 1,
        payload,
        headers: &[],
    };
    builder.push(message).expect("fits");
    builder.build().expect("batch").into_bytes()
}

/// Sends `count` batches on one stream, without waiting in between; gives the answers.
async fn send_all(
    client: &mut LogServiceClient<Channel>,
    count: u32,
) -> Streaming<v1::SendStreamResponse> {
    let (requests, read) = mpsc::channel(16);
    tokio::spawn(async move {
        for n in 0..count {
            let request = v1::SendStreamRequest {
                topic: if n == 0 {
                    "orders".into()
                } else {
                    String::new()
                },
                batch: batch(&n.to_le_bytes()),
                ..v1::SendStreamRequest::default()
            };
            requests.send(request).await.expect("the stream goes on");
        }
    });
    let answers = client.send_stream(ReceiverStream::new(read)).await;
    answers.expect("open").into_inner()
}

fn numbers(batches: Bytes) -> Vec<u32> {
    let stamped = split_batches(batches)
        .map(|batch| StampedBatch::verify_unbound(batch.expect("whole")).expect("intact"));
    let number = |batch: StampedBatch| {
        let payload = batch.frames().next().expect("a message").payload;
        u32::from_le_bytes(payload.try_into().expect("four bytes"))
    };
    stamped.map(number).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_streamed_in_comes_out_of_every_subscription_in_order() {
    const BATCHES: u32 = 2000;
    let nodes = Nodes::start(3).await;
    nodes.create("orders").await;
    let mut readers = Vec::new();
    for node in 0..3 {
        let request = v1::SubscribeRequest {
            topic: "orders".into(),
            max_bytes: 64 << 10,
            ..v1::SubscribeRequest::default()
        };
        let read = nodes.log(node).await.subscribe(request).await;
        let mut read = read.expect("open").into_inner();
        readers.push(tokio::spawn(async move {
            let mut seen = Vec::new();
            while seen.len() < BATCHES as usize {
                let answer = read.message().await.expect("no failure");
                seen.extend(numbers(answer.expect("no end").batches));
            }
            seen
        }));
    }
    let mut client = nodes.log(0).await;
    let mut answers = send_all(&mut client, BATCHES).await;
    let opened = answers.message().await.expect("opened").expect("opened");
    assert!(matches!(opened.kind, Some(Kind::Opened(_))));
    for offset in 0..u64::from(BATCHES) {
        let answer = answers.message().await.expect("stored").expect("an answer");
        let Some(Kind::Stored(stored)) = answer.kind else {
            panic!("{answer:?}");
        };
        assert_eq!(stored.base_offset, offset);
    }
    assert!(answers.message().await.expect("no failure").is_none());
    for reader in readers {
        let seen = reader.await.expect("task");
        assert_eq!(seen, (0..BATCHES).collect::<Vec<u32>>());
    }
    nodes.cluster.shutdown().await;
}

fn subscribe(at: At, max_bytes: u32) -> v1::SubscribeRequest {
    v1::SubscribeRequest {
        topic: "orders".into(),
        position: Some(v1::Position { at: Some(at) }),
        max_bytes,
        ..v1::SubscribeRequest::default()
    }
}

async fn send(client: &mut LogServiceClient<Channel>, batch: Bytes) {
    let request = v1::SendRequest {
        topic: "orders".into(),
        batch,
        ..v1::SendRequest::default()
    };
    client.send(request).await.expect("sent");
}

/// However little is asked for, a batch comes whole; and the largest one passes a client that takes messages of 4 MiB, gRPC's
/// default.
#[tokio::test(flavor = "multi_thread")]
async fn batches_come_whole_whatever_is_asked_for() {
    let nodes = Nodes::start(3).await;
    nodes.create("orders").await;
    let mut client = nodes.log(0).await;
    let largest = NodeConfig::loopback(NodeId(1), "unused".into(), 1, 2, 3)
        .limits
        .max_batch_bytes as usize;
    let sizes = [100, 2 << 20, 100, largest - batch(b"").len()];
    for size in sizes {
        send(&mut client, batch(&vec![7; size])).await;
    }
    for node in 0..3 {
        let mut plain = LogServiceClient::new(nodes.channel(node).await);
        for max_bytes in [0, 1, 1 << 10, 1 << 20] {
            for (offset, size) in (0..).zip(sizes) {
                let request = v1::PollRequest {
                    topic: "orders".into(),
                    position: Some(v1::Position {
                        at: Some(At::Offset(offset)),
                    }),
                    max_bytes,
                    max_wait_ms: 5000,
                    ..v1::PollRequest::default()
                };
                let polled = plain.poll(request).await.expect("it fits").into_inner();
                let first = split_batches(polled.batches).next().expect("at least one");
                assert_eq!(first.expect("whole").len(), size + batch(b"").len());
            }
            let read = plain.subscribe(subscribe(At::First(true), max_bytes)).await;
            let mut read = read.expect("open").into_inner();
            let mut seen = Vec::new();
            while seen.len() < sizes.len() {
                let answer = read.message().await.expect("it fits").expect("no end");
                let batches = split_batches(answer.batches);
                seen.extend(batches.map(|b| b.expect("whole").len() - batch(b"").len()));
            }
            assert_eq!(seen, sizes);
        }
    }
    nodes.cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_takes_nothing_costs_little_and_is_told() {
    let nodes = Nodes::start_with(1, |config| {
        config.limits.slow_reader = Duration::from_millis(500);
    })
    .await;
    nodes.create("orders").await;
    let mut client = nodes.log(0).await;
    let large = batch(&vec![7; 1 << 20]);
    for _ in 0..40 {
        send(&mut client, large.clone()).await;
    }
    let slow = client.subscribe(subscribe(At::First(true), 0)).await;
    let mut slow = slow.expect("open").into_inner();
    slow.message().await.expect("read").expect("an answer");
    let core = nodes.cluster.nodes[0].core();
    let page = async || core.metrics().encode().expect("page");
    while !page().await.contains("imprint_slow_readers_total 1") {
        assert!(core.read_bytes_in_flight() <= 3 * large.len() as u64);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    while core.read_bytes_in_flight() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut next = 1;
    let ended = loop {
        match slow.message().await {
            Ok(answer) => {
                let answer = answer.expect("it doesn't just end");
                assert_eq!(answer.position_offset, next);
                next = answer.next_offset;
            }
            Err(status) => break status,
        }
    };
    // In the middle of a reply, tonic puts this in place of the server's status. `imprint-client` depends on the words.
    let is_cut = ended.message() == "Unexpected EOF decoding stream.";
    let code = if is_cut {
        Code::Internal
    } else {
        Code::Aborted
    };
    assert_eq!(ended.code(), code, "{ended}");
    assert!(next < 40);
    let again = client.subscribe(subscribe(At::Offset(next), 0)).await;
    let first = again.expect("open").into_inner().message().await;
    let first = first.expect("read").expect("an answer");
    assert_eq!(first.position_offset, next, "it goes on where it was");
    nodes.cluster.shutdown().await;
}
