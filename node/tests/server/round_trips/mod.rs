//! How many round trips and disk reads a request takes in series. They are counted on a paused clock, as multiples of a delay.

mod world;

use crate::kafka::{batch, fetch_request, produce_request, record, records_in, topic_name};
use futures_util::future::join_all;
use imprint_client::{Client, NewMessage, NewTopic};
use imprint_node_server::node::RunningNode;
use imprint_raft::disk::SimDisk;
use kafka_protocol::{
    messages::{
        add_partitions_to_txn_request::AddPartitionsToTxnTopic,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
        produce_request::{PartitionProduceData, TopicProduceData},
        *,
    },
    records::Record,
};
use std::{ops::Range, time::Duration};
use tokio::time::{Instant, sleep};
use world::{Wire, World};

const DELAY: Duration = Duration::from_millis(100);
const PARTITIONS: i32 = 100;
/// Of each producer, after two that start it.
const TRANSACTIONS: u32 = 2;

async fn in_series(work: impl Future) -> f64 {
    let begun = Instant::now();
    work.await;
    begun.elapsed().div_duration_f64(DELAY)
}

async fn create_topic(client: &Client, partitions: i32) {
    let topic = NewTopic {
        name: "t".into(),
        partitions: partitions as u32,
        settings: [("transactions".into(), "true".into())].into(),
        ..NewTopic::default()
    };
    client.admin().create_topic(topic).await.unwrap();
}

/// Three nodes that are [`DELAY`] apart, with the topic `t` and its partitions' leaders.
struct Cluster {
    world: World,
    client: Client,
    leaders: Vec<i32>,
    _nodes: Vec<RunningNode>,
}

impl Cluster {
    async fn start() -> Self {
        let world = World::default();
        let (_nodes, client) = world.start(&[(); 3].map(|()| SimDisk::new())).await;
        create_topic(&client, PARTITIONS).await;
        crate::transactions::start(&client, "first").await;
        *world.round_trip.lock().unwrap() = DELAY;
        sleep(Duration::from_secs(3)).await;
        let all = MetadataRequest::default().with_topics(None);
        let topics = world.kafka(1).call(9, &all).await.topics;
        let topic = topics.iter().find(|it| it.name == Some(topic_name("t")));
        let leaders = topic.unwrap().partitions.iter().map(|it| it.leader_id.0);
        Self {
            leaders: leaders.collect(),
            world,
            client,
            _nodes,
        }
    }

    fn led_by(&self, node: i32, partitions: Range<i32>) -> impl Iterator<Item = i32> {
        partitions.filter(move |index| self.leaders[*index as usize] == node)
    }

    /// The committed records of each partition.
    async fn committed(&self, partitions: Range<i32>) -> Vec<usize> {
        sleep(10 * DELAY).await;
        let request = fetch_request("t", &Vec::from_iter(partitions), 0).with_isolation_level(1);
        let fetched = self.world.kafka(1).call(12, &request).await;
        let partitions = fetched.responses[0].partitions.iter().map(|partition| {
            assert_eq!(partition.last_stable_offset, partition.high_watermark);
            assert_eq!(partition.aborted_transactions, Some(Vec::new()));
            let records = records_in(partition);
            records.iter().filter(|record| !record.control).count()
        });
        partitions.collect()
    }
}

/// Sends what Java's client does, and fails at any error, also one that a client would retry.
struct KafkaProducer<'a> {
    cluster: &'a Cluster,
    id: TransactionalId,
    coordinator: Wire,
    is_version_2: bool,
    producer: (ProducerId, i16),
    sequence: i32,
}

impl<'a> KafkaProducer<'a> {
    async fn init(cluster: &'a Cluster, id: &str, version: u8) -> Self {
        let id = TransactionalId(id.to_owned().into());
        let find = FindCoordinatorRequest::default()
            .with_key(id.0.clone())
            .with_key_type(1);
        let node = cluster.world.kafka(1).call(3, &find).await.node_id;
        let mut coordinator = cluster.world.kafka(node.0);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(60_000);
        let granted = coordinator.call(4, &init).await;
        assert_eq!(granted.error_code, 0);
        Self {
            cluster,
            id,
            coordinator,
            is_version_2: version == 2,
            producer: (granted.producer_id, granted.producer_epoch),
            sequence: 0,
        }
    }

    async fn add(&mut self, partitions: Range<i32>) {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(partitions.collect());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(self.producer.0)
            .with_v3_and_below_producer_epoch(self.producer.1)
            .with_v3_and_below_topics(vec![topic]);
        let added = self.coordinator.call(3, &request).await;
        let results = &added.results_by_topic_v3_and_below[0].results_by_partition;
        assert!(results.iter().all(|it| it.partition_error_code == 0));
    }

    /// Writes a record to each partition, with one request to each leader. Returns the error codes.
    async fn write(&self, partitions: Range<i32>) -> Vec<i16> {
        let records = batch(&[Record {
            transactional: true,
            producer_id: self.producer.0.0,
            producer_epoch: self.producer.1,
            sequence: self.sequence,
            ..record(1, b"value")
        }]);
        let data = |index| {
            PartitionProduceData::default()
                .with_index(index)
                .with_records(Some(records.clone()))
        };
        let responses = join_all([1, 2, 3].map(async |node| {
            let led = self.cluster.led_by(node, partitions.clone());
            let topic = TopicProduceData::default()
                .with_name(topic_name("t"))
                .with_partition_data(led.map(data).collect());
            let request = ProduceRequest::default()
                .with_transactional_id(Some(self.id.clone()))
                .with_acks(-1)
                .with_topic_data(vec![topic]);
            let version = if self.is_version_2 { 12 } else { 11 };
            self.cluster.world.kafka(node).call(version, &request).await
        }));
        let topics = responses.await.into_iter().flat_map(|it| it.responses);
        let mut results = Vec::from_iter(topics.flat_map(|topic| topic.partition_responses));
        results.sort_by_key(|result| result.index);
        results.iter().map(|result| result.error_code).collect()
    }

    async fn commit(&mut self) {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer.0)
            .with_producer_epoch(self.producer.1)
            .with_committed(true);
        let version = if self.is_version_2 { 5 } else { 4 };
        let ended = self.coordinator.call(version, &request).await;
        assert_eq!(ended.error_code, 0);
        match self.is_version_2 {
            true => self.producer = (ended.producer_id, ended.producer_epoch),
            false => self.sequence += 1,
        }
    }

    async fn transact(&mut self, partitions: Range<i32>) {
        if !self.is_version_2 {
            self.add(partitions.clone()).await;
        }
        let codes = self.write(partitions.clone()).await;
        assert_eq!(codes, vec![0; partitions.len()]);
        self.commit().await;
    }
}

/// The round trips of a producer's first transaction, and the mean of those that follow it without a pause.
async fn measure(mut transact: impl AsyncFnMut()) -> (f64, f64) {
    let first = in_series(transact()).await;
    // This one waits for the producer's first markers, which need the coordinator's confirmation.
    transact().await;
    let later = in_series(async {
        for _ in 0..TRANSACTIONS {
            transact().await;
        }
    });
    (first, later.await / f64::from(TRANSACTIONS))
}

#[tokio::test(start_paused = true)]
async fn a_transactions_round_trips_do_not_grow_with_its_partitions() {
    let (cluster, mut counts) = (Cluster::start().await, Vec::new());
    for size in [1, 12, PARTITIONS] {
        for (version, most) in [(1, 8.5), (2, 6.0)] {
            let id = format!("kafka-{version}-{size}");
            let mut producer = KafkaProducer::init(&cluster, &id, version).await;
            let count = measure(async || producer.transact(0..size).await).await;
            counts.push((id, count, most));
        }
        let id = format!("native-{size}");
        let mut producer = crate::transactions::start(&cluster.client, &id).await;
        let count = measure(async || {
            for partition in 0..size as u32 {
                let message = NewMessage {
                    partition: Some(partition),
                    ..NewMessage::default()
                };
                producer.send("t", message).await.unwrap();
            }
            producer.commit().await.unwrap();
        });
        // The client has 64 streams open at a time. With none to spare, it may write through a node that forwards.
        let most = if size <= 64 { 9.5 } else { 15.0 };
        counts.push((id, count.await, most));
    }
    println!("{counts:.1?}");
    for (id, (first, later), most) in counts {
        assert!(first.max(later) <= most, "{id}: {first}, {later}");
    }
    let each = 3 * (TRANSACTIONS as usize + 2);
    let sizes = |index| [1, 12, PARTITIONS].iter().filter(|it| **it > index).count();
    let expected = Vec::from_iter((0..PARTITIONS).map(|index| each * sizes(index)));
    assert_eq!(cluster.committed(0..PARTITIONS).await, expected);
}

#[tokio::test(start_paused = true)]
async fn one_answer_for_many_partitions_admits_no_write_outside_the_transaction() {
    const INVALID_PRODUCER_EPOCH: i16 = 47;
    const TRANSACTION_ABORTABLE: i16 = 120;
    let cluster = Cluster::start().await;
    // Each leader's request begins with an added partition in the first case, and with another in the second.
    for (id, all, added) in [("a", 0..12, 0..6), ("b", 12..24, 18..24)] {
        let mut producer = KafkaProducer::init(&cluster, id, 1).await;
        producer.add(added.clone()).await;
        let is_added = Vec::from_iter(all.clone().map(|index| added.contains(&index)));
        let code = |is_added: &bool| if *is_added { 0 } else { TRANSACTION_ABORTABLE };
        let codes = Vec::from_iter(is_added.iter().map(code));
        assert_eq!(producer.write(all.clone()).await, codes);
        producer.commit().await;
        let stored = Vec::from_iter(is_added.into_iter().map(usize::from));
        assert_eq!(cluster.committed(all.clone()).await, stored);
        assert_eq!(producer.write(added).await, [TRANSACTION_ABORTABLE; 6]);
    }
    // Partitions that get a marker, but had no record, cost the next transaction no error.
    let mut producer = KafkaProducer::init(&cluster, "c", 2).await;
    producer.add(24..36).await;
    producer.commit().await;
    let late = producer.producer;
    producer.transact(24..36).await;
    producer.producer = late;
    assert_eq!(producer.write(36..48).await, [INVALID_PRODUCER_EPOCH; 12]);
    assert_eq!(cluster.committed(24..48).await, [[1; 12], [0; 12]].concat());
}

#[tokio::test(start_paused = true)]
async fn a_leader_confirms_all_partitions_of_a_list_offsets_at_once() {
    let cluster = Cluster::start().await;
    let topics = cluster.led_by(1, 0..PARTITIONS).map(|index| {
        let latest = ListOffsetsPartition::default()
            .with_partition_index(index)
            .with_timestamp(-1);
        ListOffsetsTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(vec![latest])
    });
    let request = ListOffsetsRequest::default()
        .with_replica_id((-1).into())
        .with_topics(topics.collect());
    let count = in_series(async {
        let topics = cluster.world.kafka(1).call(7, &request).await.topics;
        let answers = topics.iter().flat_map(|topic| &topic.partitions);
        let answers = answers.map(|it| (it.partition_index, it.error_code, it.offset));
        let led = cluster.led_by(1, 0..PARTITIONS);
        assert!(answers.eq(led.map(|index| (index, 0, 0))));
    });
    let count = count.await;
    println!("{count:.1} for {} partitions", request.topics.len());
    assert!(request.topics.len() > 20 && count <= 2.5);
}

/// The first offset and the number of each partition's records.
fn runs(response: &FetchResponse) -> Vec<(Option<i64>, usize)> {
    let partitions = response.responses[0].partitions.iter().map(records_in);
    Vec::from_iter(partitions.map(|records| (records.first().map(|it| it.offset), records.len())))
}

#[tokio::test(start_paused = true)]
async fn a_fetch_reads_cold_partitions_together_and_answers_as_from_memory() {
    const COLD: i32 = 32;
    let (world, disks) = (World::default(), [SimDisk::new()]);
    let (nodes, client) = world.start(&disks).await;
    create_topic(&client, COLD).await;
    let mut wire = world.kafka(1);
    for partition in 0..COLD {
        let bytes = if partition == 5 { 200_000 } else { 10_000 };
        for _ in 0..4 {
            let request = produce_request("t", partition, batch(&[record(1, &vec![7; bytes])]));
            let response = wire.call(9, &request).await;
            assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
        }
    }
    let fetch = |first: i32, partition_bytes, response_bytes| {
        let mut request = fetch_request("t", &Vec::from_iter(first..COLD), 1);
        for partition in &mut request.topics[0].partitions {
            partition.partition_max_bytes = partition_bytes;
        }
        request.with_max_bytes(response_bytes)
    };
    // Each with the most reads in series. In the last two, the first batch is over both limits, or its partition's.
    let cases = [
        (fetch(0, 1 << 20, 50 << 20), 7.0),
        (fetch(0, 50 << 20, 50 << 20), 9.0),
        (fetch(6, 25_000, 50 << 20), 5.0),
        (fetch(6, 25_000, 110_000), 5.0),
        (fetch(5, 25_000, 110_000), 4.0),
        (fetch(5, 25_000, 300_000), 10.0),
    ];
    let mut warm = Vec::new();
    for (request, _) in &cases {
        warm.push(runs(&wire.call(12, request).await));
    }
    assert_eq!(warm[0], [(Some(1), 3); COLD as usize]);
    assert_eq!(warm[4][..2], [(Some(1), 1), (None, 0)]);

    join_all(nodes.into_iter().map(RunningNode::shutdown)).await;
    let (nodes, _client) = world.start(&disks).await;
    sleep(Duration::from_secs(3)).await;
    *world.disk_delay.lock().unwrap() = DELAY;
    let (mut wire, mut counts) = (world.kafka(1), Vec::new());
    for ((request, most), warm) in cases.iter().zip(warm) {
        let count = in_series(async { assert_eq!(runs(&wire.call(12, request).await), warm) });
        counts.push((count.await, *most));
    }
    println!("{counts:.1?}");
    let is_right = |(count, most): &(f64, f64)| (1.0..=*most).contains(count);
    assert!(counts.iter().all(is_right));
    assert_eq!(nodes[0].core().read_bytes_in_flight(), 0);
}
