//! A minimal Kafka client, cheap enough to stand for a million short-lived ones.

use bytes::{BufMut, Bytes};
use imprint_cluster_tests::cluster::{Cluster, PATIENCE};
use imprint_node_state::consumer_groups::{GROUPS_PARTITIONS, partition_of};
use kafka_protocol::{
    ResponseError::{self, *},
    messages::{
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        join_group_request::JoinGroupRequestProtocol,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
        sync_group_request::SyncGroupRequestAssignment,
        *,
    },
    protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes},
    records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType},
};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// The topic that producers write to, and the one whose offsets groups commit.
pub const EVENTS: &str = "events";
pub const WIDE: &str = "wide";

/// Version 0 of the consumer protocol: partition 0 of [`WIDE`].
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x04wide\0\0\0\x01\0\0\0\0\0\0\0\0";

/// Who serves a request: a leader of [`EVENTS`], or the coordinator of a partition of an internal topic.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Role {
    Leader(i32),
    Groups(usize),
    Transactions(usize),
}

fn shard(key: &str) -> usize {
    partition_of(key, GROUPS_PARTITIONS as usize)
}

fn text(text: &str) -> StrBytes {
    text.to_owned().into()
}

pub struct Producer {
    name: Option<TransactionalId>,
    id: ProducerId,
    epoch: i16,
    partition: i32,
    /// The number of records that were acknowledged.
    pub sequence: i32,
}

/// A consumer group's only member, or a consumer outside of the group.
pub struct Consumer {
    group: GroupId,
    member_id: StrBytes,
    generation: i32,
}

impl Consumer {
    pub fn standalone(group: &str) -> Self {
        Self {
            group: GroupId(text(group)),
            member_id: StrBytes::new(),
            generation: -1,
        }
    }
}

struct Connection {
    address: String,
    socket: BufReader<TcpStream>,
    used: Instant,
}

impl Connection {
    /// The default of `connections.max.idle.ms` in Kafka's clients. A node closes a connection a minute later.
    const MAX_IDLE: Duration = Duration::from_secs(540);

    async fn open(address: String) -> Self {
        let socket = TcpStream::connect(&address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self {
            address,
            socket: BufReader::new(socket),
            used: Instant::now(),
        }
    }

    async fn socket(&mut self) -> &mut BufReader<TcpStream> {
        if self.used.elapsed() > Self::MAX_IDLE {
            *self = Self::open(self.address.clone()).await;
        }
        self.used = Instant::now();
        &mut self.socket
    }
}

/// One connection to each node. Every method panics on an error that Kafka's clients would pass to the application.
pub struct Client {
    nodes: Vec<Connection>,
    /// An index into `nodes`.
    routes: HashMap<Role, usize>,
}

impl Client {
    pub async fn connect(cluster: &Cluster) -> Self {
        let mut nodes = Vec::new();
        for node in 1..=3 {
            nodes.push(Connection::open(cluster.kafka_address(node)).await);
        }
        Self {
            nodes,
            routes: HashMap::new(),
        }
    }

    async fn exchange<R: Request>(
        &mut self,
        node: usize,
        version: i16,
        request: &R,
    ) -> R::Response {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version);
        let mut frame = vec![0; 4];
        header
            .encode(&mut frame, R::header_version(version))
            .unwrap();
        request.encode(&mut frame, version).unwrap();
        let size = frame.len() as u32 - 4;
        (&mut frame[..4]).put_u32(size);
        let socket = self.nodes[node].socket().await;
        socket.write_all(&frame).await.unwrap();
        frame.resize(socket.read_u32().await.unwrap() as usize, 0);
        socket.read_exact(&mut frame).await.unwrap();
        let mut frame = Bytes::from(frame);
        ResponseHeader::decode(&mut frame, R::Response::header_version(version)).unwrap();
        R::Response::decode(&mut frame, version).unwrap()
    }

    /// Sends a request until it succeeds. A node that does not have the role is passed over for the next.
    async fn call<R: Request + std::fmt::Debug>(
        &mut self,
        role: Role,
        version: i16,
        request: R,
        code: fn(&R::Response) -> i16,
    ) -> R::Response {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let node = *self.routes.entry(role).or_default();
            let response = self.exchange(node, version, &request).await;
            let error = ResponseError::try_from_code(code(&response));
            let in_time = Instant::now() < deadline;
            match error {
                None => return response,
                Some(NotCoordinator | NotLeaderOrFollower) if in_time => {
                    self.routes.insert(role, (node + 1) % self.nodes.len());
                }
                Some(
                    ConcurrentTransactions
                    | CoordinatorLoadInProgress
                    | CoordinatorNotAvailable
                    | RequestTimedOut,
                ) if in_time => {}
                Some(error) => panic!("{error:?} for {request:?}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Creates the internal topics.
    pub async fn find_coordinators(&mut self) {
        for key_type in [0, 1] {
            let find = FindCoordinatorRequest::default()
                .with_key(text("any"))
                .with_key_type(key_type);
            self.call(Role::Groups(0), 3, find, |found| found.error_code)
                .await;
        }
    }

    /// A producer for one partition of [`EVENTS`]; transactional if it has a name.
    pub async fn producer(&mut self, name: Option<&str>, partition: i32) -> Producer {
        let role = name.map_or(Role::Leader(partition), |name| {
            Role::Transactions(shard(name))
        });
        let name = name.map(|name| TransactionalId(text(name)));
        let init = InitProducerIdRequest::default()
            .with_transactional_id(name.clone())
            .with_transaction_timeout_ms(3_600_000);
        let granted = self.call(role, 4, init, |granted| granted.error_code).await;
        Producer {
            name,
            id: granted.producer_id,
            epoch: granted.producer_epoch,
            partition,
            sequence: 0,
        }
    }

    /// Writes one record, in a transaction of its own if the producer is transactional.
    pub async fn write(&mut self, producer: &mut Producer, value: &'static str) {
        let Some(name) = producer.name.clone() else {
            return self.produce(producer, value).await;
        };
        let role = Role::Transactions(shard(&name));
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(TopicName(EVENTS.into()))
            .with_partitions(vec![producer.partition]);
        let add = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(name.clone())
            .with_v3_and_below_producer_id(producer.id)
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![topic]);
        self.call(role, 3, add, |added| {
            added.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .await;
        self.produce(producer, value).await;
        let end = EndTxnRequest::default()
            .with_transactional_id(name)
            .with_producer_id(producer.id)
            .with_producer_epoch(producer.epoch)
            .with_committed(true);
        self.call(role, 3, end, |ended| ended.error_code).await;
    }

    async fn produce(&mut self, producer: &mut Producer, value: &'static str) {
        let record = Record {
            transactional: producer.name.is_some(),
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: producer.id.0,
            producer_epoch: producer.epoch,
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence: producer.sequence,
            timestamp: 1,
            key: None,
            value: Some(value.into()),
            headers: Default::default(),
        };
        let options = RecordEncodeOptions {
            version: 2,
            compression: Compression::None,
        };
        let mut batch = Vec::<u8>::new();
        RecordBatchEncoder::encode(&mut batch, &[record], &options).unwrap();
        let data = PartitionProduceData::default()
            .with_index(producer.partition)
            .with_records(Some(batch.into()));
        let topic = TopicProduceData::default()
            .with_name(TopicName(EVENTS.into()))
            .with_partition_data(vec![data]);
        let produce = ProduceRequest::default()
            .with_transactional_id(producer.name.clone())
            .with_acks(-1)
            .with_timeout_ms(30_000)
            .with_topic_data(vec![topic]);
        self.call(Role::Leader(producer.partition), 9, produce, |stored| {
            stored.responses[0].partition_responses[0].error_code
        })
        .await;
        producer.sequence += 1;
    }

    pub async fn join(&mut self, group: &str) -> Consumer {
        let (role, group) = (Role::Groups(shard(group)), GroupId(text(group)));
        let join = JoinGroupRequest::default()
            .with_group_id(group.clone())
            .with_session_timeout_ms(45_000)
            .with_rebalance_timeout_ms(10_000)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![
                JoinGroupRequestProtocol::default().with_name("range".into()),
            ]);
        let joined = self.call(role, 3, join, |joined| joined.error_code).await;
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(ASSIGNMENT.into());
        let sync = SyncGroupRequest::default()
            .with_group_id(group.clone())
            .with_member_id(joined.member_id.clone())
            .with_generation_id(joined.generation_id)
            .with_assignments(vec![assignment]);
        self.call(role, 3, sync, |synced| synced.error_code).await;
        Consumer {
            group,
            member_id: joined.member_id,
            generation: joined.generation_id,
        }
    }

    /// Commits an offset of partition 0 of [`WIDE`], which also keeps a member's session alive.
    pub async fn commit(&mut self, consumer: &Consumer, offset: i64) {
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(WIDE.into()))
            .with_partitions(vec![
                OffsetCommitRequestPartition::default().with_committed_offset(offset),
            ]);
        let commit = OffsetCommitRequest::default()
            .with_group_id(consumer.group.clone())
            .with_member_id(consumer.member_id.clone())
            .with_generation_id_or_member_epoch(consumer.generation)
            .with_topics(vec![topic]);
        self.call(Role::Groups(shard(&consumer.group)), 8, commit, |stored| {
            stored.topics[0].partitions[0].error_code
        })
        .await;
    }

    pub async fn leave(&mut self, consumer: Consumer) {
        let role = Role::Groups(shard(&consumer.group));
        let leave = LeaveGroupRequest::default()
            .with_group_id(consumer.group)
            .with_member_id(consumer.member_id);
        // A retry finds the member gone.
        self.call(role, 2, leave, |left| match left.error_code {
            code if code == UnknownMemberId.code() => 0,
            code => code,
        })
        .await;
    }
}
