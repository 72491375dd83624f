//! An idempotent producer is acknowledged only for records that are stored.

use super::{log::with_topic, *};
use imprint_corpus::eventually;
use kafka_protocol::messages::InitProducerIdRequest;

const NOT_LEADER: (i16, i64) = (6, -1);
const TOO_LARGE: (i16, i64) = (10, -1);
const OUT_OF_ORDER: (i16, i64) = (45, -1);

/// Builds the one-record batches of a producer id.
#[derive(Clone, Copy)]
struct Producer(i64);

impl Producer {
    async fn new(wire: &mut Wire) -> Self {
        let init = InitProducerIdRequest::default().with_transactional_id(None);
        Self(wire.call(4, &init).await.producer_id.0)
    }

    fn batch(self, producer_epoch: i16, sequence: i32, value: &[u8]) -> Bytes {
        batch(&[Record {
            producer_id: self.0,
            producer_epoch,
            sequence,
            ..record(0, value)
        }])
    }

    async fn send(self, wire: &mut Wire, sequence: i32, value: &[u8]) -> (i16, i64) {
        wire.produce("t", 0, self.batch(0, sequence, value)).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_sequence_is_refused_unless_it_is_among_the_last_five_batches() {
    let (_broker, mut wire) = with_topic(1).await;
    let producer = Producer::new(&mut wire).await;
    for sequence in 0..40 {
        let stored = producer.send(&mut wire, sequence, b"first").await;
        assert_eq!(stored, (0, sequence.into()));
    }
    for (sequence, value, expected) in [
        (0, &b"other"[..], OUT_OF_ORDER),
        (0, b"first", OUT_OF_ORDER),
        (34, b"other", OUT_OF_ORDER),
        (34, b"first", (0, 34)),
        (35, b"other", (0, 35)),
    ] {
        let told = producer.send(&mut wire, sequence, value).await;
        assert_eq!(told, expected, "sequence {sequence}");
    }
    for (sequence, expected) in [(1, OUT_OF_ORDER), (1, OUT_OF_ORDER), (0, (0, 40))] {
        let next_epoch = producer.batch(1, sequence, b"other");
        assert_eq!(wire.produce("t", 0, next_epoch).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_batch_is_invalid_and_a_retry_is_told_its_timestamp() {
    let (_broker, mut wire) = with_topic(1).await;
    let whole = batch(&[Record {
        producer_id: Producer::new(&mut wire).await.0,
        producer_epoch: 0,
        sequence: 0,
        ..record(1234, b"v")
    }]);
    assert_eq!(
        wire.produce("t", 0, whole.slice(..whole.len() - 1)).await,
        (87, -1)
    );
    for time in [-1, 1234] {
        let response = wire.call(9, &produce_request("t", 0, whole.clone())).await;
        let told = &response.responses[0].partition_responses[0];
        assert_eq!((told.base_offset, told.log_append_time_ms), (0, time));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_that_never_resets_its_sequence_goes_on_after_a_refusal_or_a_new_topic() {
    let (broker, mut wire) = with_topic(1).await;
    let producer = Producer::new(&mut wire).await;
    assert_eq!(
        producer.send(&mut wire, 0, &vec![0; 12 << 20]).await,
        TOO_LARGE
    );
    for (sequence, expected) in [(1, NOT_LEADER), (1, (0, 0)), (2, (0, 1))] {
        assert_eq!(producer.send(&mut wire, sequence, b"v").await, expected);
    }

    let deleted = broker.client.admin().delete_topic("t").await;
    deleted.expect("deleted");
    broker.create_topic("t", 1).await;
    let stored = eventually!(
        "the batch is accepted",
        producer.send(&mut wire, 3, b"v").await,
        |told| *told != NOT_LEADER
    );
    assert_eq!(stored.await, (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_does_not_overtake_a_refused_one_of_an_unknown_producer() {
    let (broker, mut wire) = with_topic(1).await;
    let producer = Producer::new(&mut wire).await;
    let large = vec![0; 12 << 20];
    for _ in 0..2 {
        for (sequence, value) in [(7, &large[..]), (8, b"v")] {
            let request = produce_request("t", 0, producer.batch(0, sequence, value));
            wire.send(9, &request).await;
        }
        assert_eq!(wire.acknowledgement(9).await, TOO_LARGE);
        assert_eq!(wire.acknowledgement(9).await, NOT_LEADER);
    }
    let mut other = broker.connect().await;
    assert_eq!(producer.send(&mut other, 8, b"v").await, NOT_LEADER);
    for (sequence, expected) in [(7, NOT_LEADER), (7, (0, 0)), (8, (0, 1))] {
        assert_eq!(producer.send(&mut wire, sequence, b"v").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_stored_once_after_thousands_of_short_lived_producers() {
    let (_broker, mut wire) = with_topic(1).await;
    let producer = Producer::new(&mut wire).await;
    assert_eq!(producer.send(&mut wire, 0, b"v").await, (0, 0));
    for _ in 0..4_000 / 25 {
        let mut others = Vec::new();
        for _ in 0..25 {
            others.push(Producer::new(&mut wire).await);
        }
        for other in &others {
            wire.send(9, &produce_request("t", 0, other.batch(0, 0, b"v")))
                .await;
        }
        for _ in &others {
            assert_eq!(wire.acknowledgement(9).await.0, 0);
        }
    }
    assert_eq!(producer.send(&mut wire, 0, b"v").await, (0, 0));
    assert_eq!(producer.send(&mut wire, 1, b"v").await, (0, 4_001));
}
