//! The Kafka listener, through a client that sends exactly the requests that a test builds.

mod admin;
mod bad_input;
mod batch_tools;
pub mod capacity;
mod cluster;
mod codecs;
mod configs;
mod cost;
mod epochs;
pub mod fetch_sessions;
mod gaps;
mod groups;
mod log;
mod new_cluster;
mod operating;
mod oracle;
mod packed;
mod policy;
mod producers;
mod protection;
mod safeguards;
pub mod share_fetch;
mod sizes;
mod slow_readers;
mod tenants;
mod time_index;
pub mod topic_ids;
mod transactions;

use bytes::{Buf, Bytes};
use imprint_client::{Client, ClientOptions, NewTopic, Position, TrimTopic};
use imprint_node_base::config::{NodeConfig, Settings};
use imprint_node_server::dev::{self, DevCluster};
use kafka_protocol::{
    messages::{
        FetchRequest, ProduceRequest, RequestHeader, ResponseHeader, TopicName,
        fetch_request::{FetchPartition, FetchTopic},
        fetch_response::PartitionData,
        produce_request::{PartitionProduceData, TopicProduceData},
    },
    protocol::{Decodable, Encodable, HeaderVersion, Request},
    records::{
        Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions,
        TimestampType,
    },
};
use std::time::Duration;
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

pub const PATIENCE: Duration = Duration::from_secs(60);

/// Nodes with Kafka listeners, and a native client.
pub struct Broker {
    pub cluster: DevCluster,
    pub client: Client,
    /// Kafka addresses, in the order of the node ids.
    pub addresses: Vec<String>,
    configs: Vec<(NodeConfig, Settings)>,
    _dir: TempDir,
    _ports: Vec<TcpSocket>,
}

impl Broker {
    pub async fn start() -> Self {
        Self::start_with(1, &[]).await
    }

    /// Node N is in the rack `rack-N`, and also has a listener that advertises `node-N.invalid`.
    pub async fn start_with(nodes: u16, settings: &[(&str, &str)]) -> Self {
        Self::start_configured(nodes, settings, |_| {}).await
    }

    pub async fn start_configured(
        nodes: u16,
        settings: &[(&str, &str)],
        configure: fn(&mut NodeConfig),
    ) -> Self {
        let dir = TempDir::new().expect("a directory");
        let ports = dev::ports(nodes, true).expect("free ports");
        let configs = dev::configs(dir.path(), &ports);
        let configs = configs.into_iter().map(|mut config| {
            configure(&mut config);
            if let Some((_, version)) = settings
                .iter()
                .find(|(key, _)| *key == "cluster.max_version")
            {
                config.max_version = version.parse().expect("a number");
            }
            if let Some((_, limit)) = settings
                .iter()
                .find(|(key, _)| *key == "limits.max_connections")
            {
                config.limits.max_connections = limit.parse().expect("a number");
            }
            let rack = format!("rack-{}", config.node_id);
            let listeners = format!(
                "127.0.0.1:0,other=127.0.0.1:0@node-{}.invalid:0",
                config.node_id
            );
            let own = [
                ("kafka.listeners", listeners.as_str()),
                ("rack", rack.as_str()),
            ];
            (
                config,
                Settings::from_pairs(&[&own[..], settings].concat()).expect("valid settings"),
            )
        });
        let configs = configs.collect();
        Self::start_in(dir, crate::nodes::hold(&ports), configs).await
    }

    /// Stops all nodes and starts them again. The Kafka addresses change.
    pub async fn restart(self) -> Self {
        drop(self.client);
        self.cluster.shutdown().await;
        Self::start_in(self._dir, self._ports, self.configs).await
    }

    /// As [`Self::restart`], with no limit on the logical version.
    pub async fn upgrade(mut self) -> Self {
        for (config, _) in &mut self.configs {
            config.max_version = imprint_node_base::version::LATEST;
        }
        self.restart().await
    }

    async fn start_in(
        dir: TempDir,
        ports: Vec<TcpSocket>,
        configs: Vec<(NodeConfig, Settings)>,
    ) -> Self {
        let cluster = crate::nodes::start_with(configs.clone()).await;
        let servers: Vec<String> = cluster.servers().split(',').map(String::from).collect();
        Self {
            client: Client::connect(&servers, ClientOptions::default()).expect("addresses"),
            addresses: cluster
                .kafka_servers()
                .split(',')
                .map(String::from)
                .collect(),
            cluster,
            configs,
            _dir: dir,
            _ports: ports,
        }
    }

    pub async fn create_topic(&self, name: &str, partitions: u32) {
        let topic = NewTopic {
            name: name.into(),
            partitions,
            ..NewTopic::default()
        };
        self.client
            .admin()
            .create_topic(topic)
            .await
            .expect("created");
    }

    pub async fn delete_topic(&self, name: &str) {
        self.client
            .accepting(&["loses-dead-letters"])
            .admin()
            .delete_topic(name)
            .await
            .expect("deleted");
    }

    pub async fn trim(&self, topic: &str, partition: u32, before: u64) {
        let trim = TrimTopic {
            topic: topic.into(),
            partitions: vec![partition],
            before: Position::Offset(before),
            dry_run: false,
        };
        self.client.admin().trim_topic(trim).await.expect("trimmed");
    }

    pub async fn connect(&self) -> Wire {
        self.connect_to(1).await
    }

    pub async fn connect_to(&self, node: i32) -> Wire {
        Wire::connect(&self.addresses[node as usize - 1]).await
    }
}

pub struct Wire {
    pub socket: TcpStream,
    /// Correlation ids.
    sent: i32,
    received: i32,
}

impl Wire {
    pub async fn connect(address: impl AsRef<str>) -> Self {
        let socket = TcpStream::connect(address.as_ref())
            .await
            .expect("connected");
        socket.set_nodelay(true).expect("a socket");
        Self {
            socket,
            sent: 0,
            received: 0,
        }
    }

    pub async fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        self.send(version, request).await;
        self.receive::<R>(version).await
    }

    pub async fn send<R: Request>(&mut self, version: i16, request: &R) {
        self.sent += 1;
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(self.sent)
            .with_client_id(Some("test".into()));
        let mut frame = Vec::new();
        header
            .encode(&mut frame, R::header_version(version))
            .expect("a header");
        request
            .encode(&mut frame, version)
            .expect("fields of this version");
        self.send_frame(&frame).await;
    }

    pub async fn receive<R: Request>(&mut self, version: i16) -> R::Response {
        let mut frame = self
            .receive_frame()
            .await
            .expect("a response, not a closed connection");
        let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version))
            .expect("a header");
        assert!(
            header.correlation_id > self.received,
            "responses are in order"
        );
        self.received = header.correlation_id;
        let response = R::Response::decode(&mut frame, version).expect("a response");
        assert!(!frame.has_remaining());
        response
    }

    pub async fn send_frame(&mut self, frame: &[u8]) {
        let sized = [&(frame.len() as u32).to_be_bytes()[..], frame].concat();
        self.socket.write_all(&sized).await.expect("written");
    }

    /// `None` if the node closed the connection.
    pub async fn receive_frame(&mut self) -> Option<Bytes> {
        let size = timeout(PATIENCE, self.socket.read_u32())
            .await
            .expect("in time")
            .ok()?;
        let mut frame = vec![0; size as usize];
        self.socket.read_exact(&mut frame).await.ok()?;
        Some(frame.into())
    }

    /// The error code and the base offset.
    pub async fn produce(&mut self, topic: &str, partition: i32, batch: Bytes) -> (i16, i64) {
        self.send(9, &produce_request(topic, partition, batch))
            .await;
        self.acknowledgement(9).await
    }

    pub async fn acknowledgement(&mut self, version: i16) -> (i16, i64) {
        let response = self.receive::<ProduceRequest>(version).await;
        let partition = &response.responses[0].partition_responses[0];
        (partition.error_code, partition.base_offset)
    }

    /// The response for the request's first partition.
    pub async fn fetch(&mut self, version: i16, request: &FetchRequest) -> PartitionData {
        self.call(version, request).await.responses[0]
            .partitions
            .remove(0)
    }
}

pub fn topic_name(name: &str) -> TopicName {
    TopicName(name.to_owned().into())
}

pub fn record(timestamp: i64, value: &[u8]) -> Record {
    Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp,
        key: None,
        value: Some(Bytes::copy_from_slice(value)),
        headers: Default::default(),
    }
}

/// One batch, numbered from its first record's sequence.
pub fn batch(records: &[Record]) -> Bytes {
    let number = |(record, index): (&Record, i32)| Record {
        offset: index.into(),
        sequence: records[0].sequence + index,
        ..record.clone()
    };
    let (numbered, mut out): (Vec<_>, _) = (
        records.iter().zip(0..).map(number).collect(),
        Vec::<u8>::new(),
    );
    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    RecordBatchEncoder::encode(&mut out, &numbered, &options).expect("encoded");
    out.into()
}

pub fn records_in(partition: &PartitionData) -> Vec<Record> {
    assert_eq!(partition.error_code, 0);
    let (mut bytes, mut records) = (partition.records.clone().expect("not null"), Vec::new());
    while let Some(batch) = codecs::take_batch(&mut bytes) {
        records.extend(records_of(&batch));
    }
    assert!(
        bytes.is_empty() || !records.is_empty(),
        "only a part of a batch"
    );
    records
}

pub fn records_of(batch: &Bytes) -> Vec<Record> {
    let crc = crc32c::crc32c(&batch[codecs::CRC_AT + 4..]).to_be_bytes();
    assert_eq!(batch[codecs::CRC_AT..][..4], crc);
    let decoded = RecordBatchDecoder::decode(&mut codecs::decompressed(batch));
    decoded.expect("a valid batch").records
}

pub fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default()
        .with_index(partition)
        .with_records(Some(batch));
    let topic = TopicProduceData::default()
        .with_name(topic_name(topic))
        .with_partition_data(vec![data]);
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(30_000)
        .with_topic_data(vec![topic])
}

/// Waits for at least one batch.
pub fn fetch_request(topic: &str, partitions: &[i32], offset: i64) -> FetchRequest {
    let wanted = |index: &i32| {
        FetchPartition::default()
            .with_partition(*index)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(1 << 20)
    };
    let topic = FetchTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(partitions.iter().map(wanted).collect());
    FetchRequest::default()
        .with_min_bytes(1)
        .with_max_wait_ms(30_000)
        .with_topics(vec![topic])
}
