//! Kafka's transaction APIs, at every version.

use super::*;
use crate::transactions::{read, with_topics};
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    add_partitions_to_txn_request::AddPartitionsToTxnTopic,
    describe_producers_request::TopicRequest,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    offset_fetch_request::OffsetFetchRequestTopic,
    txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
    *,
};

const CONCURRENT: i16 = 51;

fn id() -> TransactionalId {
    TransactionalId("id".into())
}

fn group() -> GroupId {
    GroupId("g".into())
}

pub(super) struct Producer {
    pub wire: Wire,
    version: i16,
    id: ProducerId,
    epoch: i16,
}

impl Producer {
    pub async fn init(broker: &Broker, version: i16) -> Self {
        let mut wire = broker.connect().await;
        let find = FindCoordinatorRequest::default()
            .with_key(id().0)
            .with_key_type(1);
        assert_eq!(wire.call(3, &find).await.error_code, 0);
        let init = InitProducerIdRequest::default().with_transactional_id(Some(id()));
        assert_eq!(
            wire.call(4, &init.clone().with_transaction_timeout_ms(3_600_001))
                .await
                .error_code,
            50
        );
        let init = init.with_transaction_timeout_ms(60_000);
        let granted = eventually!(
            "the last transaction completes",
            wire.call(version, &init).await,
            |granted| granted.error_code != CONCURRENT
        )
        .await;
        assert_eq!(granted.error_code, 0);
        Self {
            wire,
            version,
            id: granted.producer_id,
            epoch: granted.producer_epoch,
        }
    }

    pub async fn add(&mut self, partitions: &[i32]) -> Vec<i16> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(partitions.to_vec());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(id())
            .with_v3_and_below_producer_id(self.id)
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        eventually!("the last transaction completes", {
            let topics = self
                .wire
                .call(self.version, &request)
                .await
                .results_by_topic_v3_and_below;
            let codes: Vec<_> = topics[0]
                .results_by_partition
                .iter()
                .map(|one| one.partition_error_code)
                .collect();
            (codes[0] != CONCURRENT).then_some(codes)
        })
        .await
    }

    pub fn record(&self, sequence: i32, value: &str) -> Record {
        Record {
            transactional: true,
            producer_id: self.id.0,
            producer_epoch: self.epoch,
            sequence,
            ..record(1, value.as_bytes())
        }
    }

    async fn send(&mut self, sequence: i32, value: &str) -> (i16, i64) {
        let records = batch(&[self.record(sequence, value)]);
        self.wire.produce("t", 0, records).await
    }

    async fn add_offsets(&mut self) {
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(id())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group());
        assert_eq!(self.wire.call(self.version, &request).await.error_code, 0);
    }

    async fn commit_offset(&mut self, offset: i64) -> i16 {
        let partitions =
            vec![TxnOffsetCommitRequestPartition::default().with_committed_offset(offset)];
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(partitions);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(id())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_group_id(group())
            .with_topics(vec![topic]);
        self.wire.call(self.version, &request).await.topics[0].partitions[0].error_code
    }

    fn end_request(&self, commit: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(id())
            .with_producer_id(self.id)
            .with_producer_epoch(self.epoch)
            .with_committed(commit)
    }

    pub async fn end(&mut self, commit: bool) -> i16 {
        let request = self.end_request(commit);
        self.wire.call(self.version, &request).await.error_code
    }

    async fn finished_state(&mut self) -> String {
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![id()]);
        eventually!("the markers are written", {
            let states = self.wire.call(0, &request).await.transaction_states;
            eventually::check(states[0].transaction_state.to_string(), |state| {
                !state.starts_with("Prepare")
            })
        })
        .await
    }

    /// The error code and the offset.
    async fn fetch_offset(&mut self, require_stable: bool) -> (i16, i64) {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(topic_name("t"))
            .with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(group())
            .with_topics(Some(vec![topic]))
            .with_require_stable(require_stable);
        let fetched = self.wire.call(7, &request).await.topics[0]
            .partitions
            .remove(0);
        (fetched.error_code, fetched.committed_offset)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_offsets_commit_together_at_every_version() {
    let broker = with_topics(&["t"]).await;
    for version in 0..=3 {
        let (mut producer, offset) = (Producer::init(&broker, version).await, i64::from(version));
        assert_eq!(producer.add(&[0, 1]).await, [55, 3]);
        assert_eq!(producer.end(true).await, 48);
        assert_eq!(producer.add(&[0]).await, [0]);
        assert_eq!(producer.send(0, "kept").await.0, 0);
        assert_eq!(producer.commit_offset(offset).await, 48);
        producer.add_offsets().await;
        assert_eq!(producer.commit_offset(offset).await, 0);
        assert_eq!(producer.fetch_offset(true).await, (88, -1));
        assert_eq!(producer.fetch_offset(false).await, (0, offset - 1));
        assert_eq!(
            [
                producer.end(true).await,
                producer.end(true).await,
                producer.end(false).await
            ],
            [0, 0, 48]
        );

        assert_eq!(producer.add(&[0]).await, [0]);
        assert_eq!(producer.fetch_offset(true).await, (0, offset));
        assert_eq!(producer.send(1, "fenced").await.0, 0);
        Producer::init(&broker, 4).await;
        assert_eq!(producer.end(true).await, if version < 2 { 47 } else { 90 });
    }
    assert_eq!(read(&broker.client, "t").await, ["kept"; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_listed_by_duration_and_pattern() {
    let broker = with_topics(&["t"]).await;
    let mut producer = Producer::init(&broker, 3).await;
    producer.add(&[0]).await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    let mut wire = broker.connect().await;
    let mut list = async |duration_ms, pattern: &'static str| {
        let request = ListTransactionsRequest::default()
            .with_duration_filter(duration_ms)
            .with_transactional_id_pattern(Some(pattern.into()));
        let listed = wire.call(2, &request).await;
        (listed.error_code, listed.transaction_states.len())
    };
    assert_eq!(list(0, "i.").await, (0, 1));
    assert_eq!(list(3_600_000, "").await, (0, 0));
    assert_eq!(list(-1, "i").await, (0, 0));
    assert_eq!(list(-1, "(").await, (128, 0));
    assert_eq!(producer.end(true).await, 0);
    assert_eq!(list(-1, "").await, (0, 1));
    assert_eq!(producer.finished_state().await, "CompleteCommit");
    assert_eq!(list(0, "").await, (0, 1));
    assert_eq!(list(3_600_000, "").await, (0, 0));
    let native = broker.client.transactions();
    assert_eq!(native.describe("id").await.unwrap().opened_at_us, None);
    assert_eq!(native.list().await.unwrap()[0].opened_at_us, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_starts_empty_after_the_epoch_that_aborts() {
    let broker = with_topics(&["t"]).await;
    let mut first = Producer::init(&broker, 3).await;
    assert_eq!(first.add(&[0]).await, [0]);
    let mut second = Producer::init(&broker, 3).await;
    assert_eq!((second.id, second.epoch), (first.id, 2));
    assert_eq!(second.finished_state().await, "Empty");
    assert_eq!(second.end(false).await, 48);
    assert_eq!(first.add(&[0]).await, [90]);
    second.id.0 += 1;
    assert_eq!(second.add(&[0]).await, [49]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_of_nothing_is_an_empty_transaction_in_version_2() {
    let broker = with_topics(&["t"]).await;
    let mut producer = Producer::init(&broker, 5).await;
    producer.end_epoch(false).await;
    assert_eq!(producer.epoch, 1);
    assert_eq!(producer.finished_state().await, "CompleteAbort");
}

#[tokio::test(flavor = "multi_thread")]
async fn late_requests_are_refused_and_reads_report_open_and_aborted_transactions() {
    let broker = with_topics(&["t"]).await;
    let mut older = broker.connect().await;
    let committed = fetch_request("t", &[0], 0).with_isolation_level(1);
    older.call(0, &ApiVersionsRequest::default()).await;
    let mut producer = Producer::init(&broker, 3).await;
    producer.add(&[0]).await;
    assert_eq!(producer.send(0, "aborted").await, (0, 0));
    older.send(12, &committed).await;
    assert_eq!(producer.end(false).await, 0);
    let woken = older.receive::<FetchRequest>(12).await;
    assert_eq!(woken.responses[0].partitions[0].last_stable_offset, 2);
    assert_eq!(producer.send(1, "late").await, (48, -1));
    assert_eq!(producer.send(0, "aborted").await, (0, 0), "a retry");

    producer.add(&[0]).await;
    assert_eq!(producer.send(1, "open").await, (0, 2));
    older.send(3, &producer.end_request(false)).await;
    assert_eq!(older.receive_frame().await, None);

    let wire = &mut producer.wire;
    let fetched = wire.fetch(4, &committed).await;
    assert_eq!((fetched.last_stable_offset, fetched.high_watermark), (2, 3));
    assert_eq!(
        Vec::from_iter(
            records_in(&fetched)
                .iter()
                .map(|one| (one.transactional, one.control))
        ),
        [(true, false), (true, true)]
    );
    assert_eq!(
        Vec::from_iter(
            fetched
                .aborted_transactions
                .iter()
                .flatten()
                .map(|one| (one.producer_id, one.first_offset))
        ),
        [(producer.id, 0)]
    );
    assert_eq!(
        records_in(&wire.fetch(12, &fetch_request("t", &[0], 0)).await).len(),
        3
    );
    for (isolation, end) in [(0, 3), (1, 2)] {
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-1)]);
        let request = ListOffsetsRequest::default()
            .with_isolation_level(isolation)
            .with_topics(vec![topic]);
        assert_eq!(
            wire.call(7, &request).await.topics[0].partitions[0].offset,
            end
        );
    }

    let list =
        ListTransactionsRequest::default().with_state_filters(vec!["Ongoing".into(), "Odd".into()]);
    let listed = wire.call(0, &list).await;
    assert_eq!(
        (
            listed.transaction_states[0].producer_id,
            listed.unknown_state_filters.len()
        ),
        (producer.id, 1)
    );
    let describe = DescribeTransactionsRequest::default()
        .with_transactional_ids(vec![id(), TransactionalId("other".into())]);
    let states = wire.call(0, &describe).await.transaction_states;
    assert_eq!(
        (&states[0].topics[0].partitions[..], states[1].error_code),
        (&[0][..], 105)
    );
    let topic = TopicRequest::default()
        .with_name(topic_name("t"))
        .with_partition_indexes(vec![0]);
    let described = wire
        .call(
            0,
            &DescribeProducersRequest::default().with_topics(vec![topic]),
        )
        .await;
    let state = &described.topics[0].partitions[0].active_producers[0];
    assert_eq!(
        (state.current_txn_start_offset, state.last_sequence),
        (2, 1)
    );
    assert_eq!(state.last_timestamp, producer.record(1, "open").timestamp);
}

/// Transaction version 2.
impl Producer {
    async fn write(&mut self, sequence: i32, value: &str) -> i16 {
        let request = produce_request("t", 0, batch(&[self.record(sequence, value)]));
        let request = request.with_transactional_id(Some(id()));
        eventually!("the last transaction completes", {
            self.wire.send(12, &request).await;
            eventually::check(self.wire.acknowledgement(12).await.0, |code| {
                *code != CONCURRENT
            })
        })
        .await
    }

    /// Also repeats the request, which must get the same answer.
    async fn end_epoch(&mut self, commit: bool) {
        let request = self.end_request(commit);
        let ended = eventually!(
            "the last transaction completes",
            self.wire.call(5, &request).await,
            |ended| ended.error_code != CONCURRENT
        )
        .await;
        assert_eq!(ended.error_code, 0);
        assert_eq!(self.wire.call(5, &request).await, ended);
        (self.id, self.epoch) = (ended.producer_id, ended.producer_epoch);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn late_requests_of_version_2_leave_the_next_transaction_whole() {
    let broker = with_topics(&["t"]).await;
    let mut producer = Producer::init(&broker, 5).await;
    let mut late = broker.connect().await;
    assert_eq!(producer.write(0, "first").await, 0);
    assert_eq!(producer.commit_offset(7).await, 0);
    let late_commit = producer.end_request(true);
    let late_write = produce_request("t", 0, batch(&[producer.record(1, "late")]));
    producer.end_epoch(true).await;
    assert_eq!(producer.epoch, 1);

    assert_eq!(producer.write(0, "half").await, 0);
    assert_eq!(late.call(5, &late_commit).await.error_code, 90);
    late.send(12, &late_write.with_transactional_id(Some(id())))
        .await;
    assert_eq!(late.acknowledgement(12).await.0, 47);
    producer.end_epoch(false).await;
    assert_eq!(producer.write(0, "last").await, 0);
    producer.end_epoch(true).await;
    eventually!(
        "the markers are written",
        read(&broker.client, "t").await,
        |read| *read == ["first", "last"]
    )
    .await;
    assert_eq!(producer.fetch_offset(true).await, (0, 7));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn long_a_producer_that_runs_out_of_epochs_gets_a_new_id() {
    let broker = with_topics(&["t"]).await;
    let mut producer = Producer::init(&broker, 5).await;
    let (first, mut committed) = (producer.id, 0);
    while producer.id == first || producer.epoch < 2 {
        let writes = !(2..i16::MAX - 4).contains(&producer.epoch);
        if writes {
            assert_eq!(producer.write(0, "kept").await, 0);
            committed += 1;
        }
        producer.end_epoch(writes).await;
    }
    eventually!(
        "the markers are written",
        read(&broker.client, "t").await.len(),
        |count| *count == committed
    )
    .await;
}
