//! ShareFetch and ShareAcknowledge. The oracle test has their answers to bad requests.

mod invitations;
mod memory;
mod order;
mod parts;
mod waits;

use super::{codecs::compressed, topic_ids::id_of, transactions::Producer, *};
use imprint_client::{NewMessage, ProducerOptions};
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    GroupId, IncrementalAlterConfigsRequest, MetadataRequest, ShareAcknowledgeRequest,
    ShareFetchRequest,
    incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    share_acknowledge_request as acknowledge, share_fetch_request as fetch,
    share_fetch_response::PartitionData as Shared,
};
use std::ops::Range;
use uuid::Uuid;

pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;
pub const CLOSE: i32 = -1;
/// A `ShareAcquireMode`.
pub const RECORD_LIMIT: i8 = 1;
pub const EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");
const INVALID_RECORD_STATE: i16 = 121;

/// The first offset, the last one and the types.
pub type Acks<'a> = &'a [(i64, i64, &'a [i8])];

/// Builds the requests of one share session. They name partition 0.
#[derive(Clone)]
pub struct Session {
    pub group: String,
    pub member: String,
    pub topic: Uuid,
    /// Of the next request.
    pub epoch: i32,
}

impl Session {
    pub fn new(group: &str, member: &str, topic: Uuid) -> Self {
        Self {
            group: group.into(),
            member: member.into(),
            topic,
            epoch: 0,
        }
    }

    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    /// It does not wait.
    pub fn fetch(&mut self, max_records: i32, acks: Acks) -> ShareFetchRequest {
        let batches = acks.iter().map(|(first, last, types)| {
            fetch::AcknowledgementBatch::default()
                .with_first_offset(*first)
                .with_last_offset(*last)
                .with_acknowledge_types(types.to_vec())
        });
        let partition =
            fetch::FetchPartition::default().with_acknowledgement_batches(batches.collect());
        let topic = fetch::FetchTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        ShareFetchRequest::default()
            .with_group_id(Some(GroupId(self.group.clone().into())))
            .with_member_id(Some(self.member.clone().into()))
            .with_share_session_epoch(self.next_epoch())
            .with_min_bytes(1)
            .with_max_records(max_records)
            .with_batch_size(max_records)
            .with_topics(vec![topic])
    }

    pub fn acknowledge(&mut self, acks: Acks) -> ShareAcknowledgeRequest {
        let batches = acks.iter().map(|(first, last, types)| {
            acknowledge::AcknowledgementBatch::default()
                .with_first_offset(*first)
                .with_last_offset(*last)
                .with_acknowledge_types(types.to_vec())
        });
        let partition = acknowledge::AcknowledgePartition::default()
            .with_acknowledgement_batches(batches.collect());
        let topic = acknowledge::AcknowledgeTopic::default()
            .with_topic_id(self.topic)
            .with_partitions(vec![partition]);
        ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(self.group.clone().into())))
            .with_member_id(Some(self.member.clone().into()))
            .with_share_session_epoch(self.next_epoch())
            .with_is_renew_ack(acks.iter().any(|(.., types)| types.contains(&RENEW)))
            .with_topics(vec![topic])
    }

    pub fn forgotten(&self, index: i32) -> Vec<fetch::ForgottenTopic> {
        let topic = fetch::ForgottenTopic::default().with_topic_id(self.topic);
        vec![topic.with_partitions(vec![index])]
    }
}

pub fn set_group_configs(group: &str, configs: &[(&str, &str)]) -> IncrementalAlterConfigsRequest {
    let configs = configs.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(name.to_string().into())
            .with_value(Some(value.to_string().into()))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(group.to_owned().into())
        .with_configs(configs.collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// The records that a client hands to its application, each with its delivery count.
pub fn delivered(partition: &Shared) -> Vec<(Record, i16)> {
    let all = records_in(&PartitionData::default().with_records(partition.records.clone()));
    let with_count = |record: Record| {
        let mut acquired = partition.acquired_records.iter();
        let range =
            acquired.find(|one| (one.first_offset..=one.last_offset).contains(&record.offset))?;
        (!record.control).then_some((record, range.delivery_count))
    };
    all.into_iter().filter_map(with_count).collect()
}

/// A member of the group `g` on the topic `t`, with a connection of its own.
struct Worker {
    wire: Wire,
    session: Session,
}

impl Worker {
    async fn new(broker: &Broker, node: i32, member: &str) -> Self {
        let mut wire = broker.connect_to(node).await;
        let session = Session::new("g", member, id_of(&mut wire, "t").await);
        Self { wire, session }
    }

    async fn exchange(&mut self, request: &ShareFetchRequest) -> Vec<Shared> {
        let response = self.wire.call(2, request).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        let topics = response.responses.into_iter();
        topics.flat_map(|topic| topic.partitions).collect()
    }

    /// Waits for records of partition 0.
    async fn records(&mut self, max_records: i32, mode: i8) -> Vec<(Record, i16)> {
        eventually!("records are acquired", {
            let mut request = self.session.fetch(max_records, &[]);
            (request.share_acquire_mode, request.max_wait_ms) = (mode, 1000);
            let records = delivered(self.exchange(&request).await.first()?);
            (!records.is_empty()).then_some(records)
        })
        .await
    }

    /// The offsets and delivery counts of at most that many records.
    async fn take(&mut self, max_records: i32) -> Vec<(i64, i16)> {
        numbers(&self.records(max_records, RECORD_LIMIT).await)
    }

    async fn acknowledge(&mut self, acks: Acks<'_>) -> i16 {
        let response = self.wire.call(2, &self.session.acknowledge(acks)).await;
        assert_eq!(response.error_code, 0, "{response:?}");
        assert_eq!(response.responses.is_empty(), acks.is_empty());
        let topic = response.responses.first();
        topic.map_or(0, |topic| topic.partitions[0].error_code)
    }
}

fn numbers(records: &[(Record, i16)]) -> Vec<(i64, i16)> {
    let numbers = records.iter().map(|(one, count)| (one.offset, *count));
    numbers.collect()
}

fn each(offsets: Range<i64>, deliveries: i16) -> Vec<(i64, i16)> {
    offsets.map(|offset| (offset, deliveries)).collect()
}

fn filled(count: usize) -> Bytes {
    batch(&vec![record(1, &[b'v'; 1000]); count])
}

/// Creates the topic, and makes the group start at its first record.
async fn prepare(broker: &Broker, partitions: u32, configs: &[(&str, &str)]) -> Wire {
    let topic = NewTopic {
        name: "t".into(),
        partitions,
        settings: [("transactions".into(), "true".into())].into(),
        ..NewTopic::default()
    };
    let created = broker.client.admin().create_topic(topic).await;
    created.expect("created");
    let mut wire = broker.connect().await;
    let request = set_group_configs("g", &[&[EARLIEST], configs].concat());
    assert_eq!(wire.call(1, &request).await.responses[0].error_code, 0);
    eventually!("the partitions have leaders", {
        let request = MetadataRequest::default().with_topics(None);
        let topics = wire.call(12, &request).await.topics;
        let mut partitions = topics.first()?.partitions.iter();
        partitions.all(|one| one.leader_id.0 > 0).then_some(())
    })
    .await;
    wire
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_a_partition_and_acknowledge_only_what_they_hold() {
    let broker = Broker::start().await;
    let mut wire = prepare(&broker, 1, &[]).await;
    assert_eq!(wire.produce("t", 0, filled(10)).await, (0, 0));
    let mut a = Worker::new(&broker, 1, "a").await;
    let mut b = Worker::new(&broker, 1, "b").await;
    assert_eq!(a.take(4).await, each(0..4, 1));
    assert_eq!(numbers(&b.records(1, 0).await), each(4..10, 1));

    let refused = b.acknowledge(&[(3, 4, &[ACCEPT])]).await;
    assert_eq!(refused, INVALID_RECORD_STATE);
    let types = [ACCEPT, RELEASE, REJECT, RENEW];
    assert_eq!(a.acknowledge(&[(0, 3, &types)]).await, 0);
    let request = b.session.fetch(100, &[(4, 9, &[ACCEPT])]);
    let answer = b.exchange(&request).await.remove(0);
    assert_eq!(answer.acknowledge_error_code, 0);
    assert_eq!(numbers(&delivered(&answer)), [(1, 2)]);

    // Ranges that are too many or too large cost no memory.
    let alternating = [ACCEPT, RELEASE].repeat(100_000);
    assert_eq!(a.acknowledge(&[(0, 199_999, &alternating)]).await, 42);
    let refused = a.acknowledge(&[(0, i64::MAX, &[ACCEPT])]).await;
    assert_eq!(refused, INVALID_RECORD_STATE);
    assert_eq!(a.acknowledge(&[(3, 3, &[ACCEPT])]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_fetch_gets_new_records_and_those_of_ended_sessions() {
    let broker = Broker::start().await;
    let mut wire = prepare(&broker, 1, &[("share.delivery.count.limit", "10")]).await;
    let mut holder: Option<Worker> = None;
    for deliveries in 1..=4 {
        let mut next = Worker::new(&broker, 1, &format!("m{deliveries}")).await;
        let mut request = next.session.fetch(100, &[]);
        request.max_wait_ms = 20_000;
        next.wire.send(2, &request).await;
        match (deliveries, &mut holder) {
            (_, None) => assert_eq!(wire.produce("t", 0, filled(2)).await.0, 0),
            (2, Some(holder)) => assert_eq!(holder.acknowledge(&[(0, 1, &[RELEASE])]).await, 0),
            (3, Some(holder)) => {
                holder.session.epoch = CLOSE;
                assert_eq!(holder.acknowledge(&[]).await, 0);
            }
            _ => drop(holder.take()),
        }
        let response = next.wire.receive::<ShareFetchRequest>(2).await;
        assert_eq!(response.acquisition_lock_timeout_ms, 30_000);
        let records = delivered(&response.responses[0].partitions[0]);
        assert_eq!(numbers(&records), each(0..2, deliveries));
        holder = Some(next);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_awaits_its_minimum_and_cuts_ranges_at_its_batch_size() {
    let broker = Broker::start().await;
    let mut wire = prepare(&broker, 1, &[]).await;
    let mut worker = Worker::new(&broker, 1, "a").await;
    let mut fetch = async |max_wait_ms| {
        let mut request = worker.session.fetch(100, &[]);
        (request.min_bytes, request.batch_size) = (6000, 3);
        request.max_wait_ms = max_wait_ms;
        let ranges = worker.exchange(&request).await.remove(0).acquired_records;
        Vec::from_iter(ranges.iter().map(|one| (one.first_offset, one.last_offset)))
    };
    let produce = async {
        for _ in 0..3 {
            assert_eq!(wire.produce("t", 0, filled(2)).await.0, 0);
        }
    };
    assert_eq!(tokio::join!(fetch(20_000), produce).0, [(0, 3), (4, 5)]);

    assert_eq!(wire.produce("t", 0, filled(2)).await.0, 0);
    let began = tokio::time::Instant::now();
    assert_eq!(fetch(1000).await, [(6, 7)]);
    assert!(began.elapsed().as_millis() >= 1000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_remembers_its_partitions_and_a_new_one_keeps_the_locks() {
    let broker = Broker::start().await;
    let mut wire = prepare(&broker, 3, &[]).await;
    for index in 0..3 {
        let records = filled(5 + index as usize);
        assert_eq!(wire.produce("t", index, records).await.0, 0);
    }
    let mut worker = Worker::new(&broker, 1, "a").await;
    let mut request = worker.session.fetch(100, &[]);
    let named = |index| fetch::FetchPartition::default().with_partition_index(index);
    request.topics[0].partitions = [0, 1, 2, 7].map(named).into();
    let summary = |answers: Vec<Shared>| {
        let one = |one: &Shared| (one.partition_index, one.error_code, delivered(one).len());
        answers.iter().map(one).collect::<Vec<_>>()
    };
    let first = summary(worker.exchange(&request).await);
    assert_eq!(first.len(), 4);
    assert_eq!(first[3], (7, 3, 0));
    // A fetch returns once any partition has records, so the others may follow in later ones, which name no partition.
    let mut counts = Vec::from_iter(first[..3].iter().map(|(.., count)| *count));
    let mut fetch_until = async |forgotten: &[i32], expected: [usize; 3]| {
        let mut forgotten = Vec::from_iter(
            forgotten
                .iter()
                .flat_map(|one| worker.session.forgotten(*one)),
        );
        eventually!("the session's partitions deliver", {
            let mut request = worker.session.fetch(100, &[]);
            request.topics.clear();
            request.forgotten_topics_data = std::mem::take(&mut forgotten);
            for (index, error, count) in summary(worker.exchange(&request).await) {
                assert!(error == 0 && count > 0, "partition {index} has no news");
                counts[index as usize] += count;
            }
            counts == expected
        })
        .await;
    };
    fetch_until(&[7], [5, 6, 7]).await;
    for index in [2, 1] {
        assert_eq!(wire.produce("t", index, filled(1)).await.0, 0);
    }
    fetch_until(&[2], [5, 7, 7]).await;

    let mut again = Worker::new(&broker, 1, "a").await;
    let request = again.session.fetch(100, &[]);
    assert_eq!(summary(again.exchange(&request).await), [(0, 0, 0)]);
    drop(worker);
    assert_eq!(again.acknowledge(&[(0, 4, &[ACCEPT])]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_node_refuses_new_sessions_and_lets_old_ones_grow() {
    fill_with_sessions(("kafka.share_session_bytes", "8KiB"), 5).await;
    fill_with_sessions(("kafka.max_share_sessions", "2"), 2).await;
}

async fn fill_with_sessions(limit: (&'static str, &'static str), sessions: usize) {
    let broker = Broker::start_with(1, &[limit]).await;
    prepare(&broker, 8, &[]).await;
    let mut workers = Vec::new();
    let mut refused = loop {
        let mut worker = Worker::new(&broker, 1, &format!("m{}", workers.len())).await;
        let request = worker.session.fetch(1, &[]);
        match worker.wire.call(1, &request).await.error_code {
            0 => workers.push(worker),
            133 => break worker,
            other => panic!("error {other}"),
        }
        assert!(workers.len() < 8);
    };
    assert_eq!(workers.len(), sessions);
    let mut request = workers[0].session.fetch(1, &[]);
    let named = |index| fetch::FetchPartition::default().with_partition_index(index);
    request.topics[0].partitions = (0..8).map(named).collect();
    assert_eq!(workers[0].exchange(&request).await.len(), 7);
    workers.clear();
    eventually!("closed connections make room", {
        refused.session.epoch = 0;
        let request = refused.session.fetch(1, &[]);
        eventually::check(refused.wire.call(1, &request).await.error_code, |code| {
            *code == 0
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_stored_form_is_delivered_and_nothing_aborted() {
    let broker = Broker::start().await;
    let mut wire = prepare(&broker, 1, &[("share.isolation.level", "read_committed")]).await;
    let mut expected = Vec::new();
    for codec in ["uncompressed", "zstd"] {
        let set = [("compression".to_owned(), codec.to_owned())].into();
        let admin = broker.client.admin();
        admin.update_topic("t", set, Vec::new()).await.expect("set");
        let producer = broker.client.producer("t", ProducerOptions::default());
        let (producer, long) = (producer.await.expect("a producer"), codec.repeat(5000));
        let message = NewMessage {
            payload: long.as_bytes(),
            ..NewMessage::default()
        };
        let sent = producer.send(message).await.expect("accepted");
        sent.wait().await.expect("stored");
        let records = compressed(&batch(&[record(1, b"lz4")]), Compression::Lz4);
        assert_eq!(wire.produce("t", 0, records).await.0, 0);
        expected.extend([long, "lz4".into()]);
    }
    let mut producer = Producer::init(&broker, 3).await;
    for (sequence, value) in (0..).zip(["aborted", "committed"]) {
        assert_eq!(producer.add(&[0]).await, [0]);
        let records = batch(&[producer.record(sequence, value)]);
        assert_eq!(producer.wire.produce("t", 0, records).await.0, 0);
        assert_eq!(producer.end(value == "committed").await, 0);
    }
    expected.push("committed".into());

    let (mut worker, mut values) = (Worker::new(&broker, 1, "a").await, Vec::new());
    while values.len() < expected.len() {
        let records = worker.records(100, 0).await.into_iter();
        values.extend(records.map(|(one, _)| one.value.expect("a value")));
    }
    assert_eq!(values, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_replica_names_the_leader() {
    let broker = Broker::start_with(2, &[]).await;
    let topic = NewTopic {
        name: "t".into(),
        partitions: 1,
        replication: 1,
        ..NewTopic::default()
    };
    broker.client.admin().create_topic(topic).await.unwrap();
    let (mut wire, all) = (
        broker.connect().await,
        MetadataRequest::default().with_topics(None),
    );
    let leader = eventually!("the partition has a leader", {
        let topics = wire.call(12, &all).await.topics;
        Some(topics.first()?.partitions[0].leader_id.0).filter(|id| *id > 0)
    })
    .await;
    let mut worker = Worker::new(&broker, 3 - leader, "a").await;
    eventually!("the other node names it", {
        let request = worker.session.fetch(1, &[]);
        eventually::check(worker.exchange(&request).await.remove(0), |answer| {
            (answer.error_code, answer.current_leader.leader_id) == (6, leader)
        })
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_is_named_and_releases_what_its_new_members_held() {
    let broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    let lock = ("share.record.lock.duration.ms", "600000");
    prepare(&broker, 1, &[lock]).await;
    let lead = async |node| {
        eventually!("the leader moves", {
            let admin = broker.client.admin();
            admin.transfer_leader("t", 0, Some(node), false).await
        })
        .await
    };
    lead(1).await;
    let mut a = Worker::new(&broker, 1, "a").await;
    assert_eq!(a.wire.produce("t", 0, filled(3)).await.0, 0);
    assert_eq!(a.take(3).await, each(0..3, 1));

    lead(2).await;
    eventually!("the old leader names the new one", {
        let response = a.wire.call(2, &a.session.fetch(1, &[])).await;
        let answer = response.responses.first()?.partitions.first()?;
        let endpoint = response.node_endpoints.first()?;
        let hint = (answer.current_leader.leader_id, endpoint.node_id.0);
        (answer.error_code == 6 && hint == (2, 2)).then_some(())
    })
    .await;
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT])]).await, 0);

    let mut moved = Worker::new(&broker, 2, "a").await;
    assert_eq!(moved.take(3).await, each(1..3, 2));
    a.session.epoch = CLOSE;
    assert_eq!(a.acknowledge(&[]).await, 0);
    assert_eq!(moved.acknowledge(&[(1, 2, &[ACCEPT])]).await, 0);
}
