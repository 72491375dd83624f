//! What a topic's settings demand of each protocol's writes.

use super::*;
use imprint_client::{NewMessage, ProducerOptions};
use imprint_corpus::eventually;
use imprint_proto::kafka::MAX_REPORTED_RECORDS;

const INVALID_RECORD: i16 = 87;

/// A topic `t` with three partitions, of which the first is ready.
async fn with_setting(key: &str, value: &str) -> (Broker, Wire) {
    let broker = Broker::start().await;
    let topic = NewTopic {
        name: "t".into(),
        partitions: 3,
        settings: [(key.into(), value.into())].into(),
        ..NewTopic::default()
    };
    let admin = broker.client.admin();
    admin.create_topic(topic).await.expect("created");
    let mut wire = broker.connect().await;
    let request = fetch_request("t", &[0], 0).with_max_wait_ms(0);
    eventually!(
        "the leader serves",
        wire.fetch(12, &request).await.error_code,
        |code| *code == 0
    )
    .await;
    (broker, wire)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compacted_topic_needs_keys_only_from_kafka_producers() {
    let (broker, mut wire) = with_setting("cleanup_policy", "compact").await;
    let keyed = Record {
        key: Some("k".into()),
        ..record(0, b"v")
    };
    let request = produce_request("t", 0, batch(&[keyed.clone(), record(0, b"v")]));
    let response = wire.call(9, &request).await;
    let refused = &response.responses[0].partition_responses[0];
    assert_eq!(refused.error_code, INVALID_RECORD);
    let named = refused.record_errors.iter().map(|error| error.batch_index);
    assert!(named.eq([1]));
    assert_eq!(wire.produce("t", 0, batch(&[keyed])).await, (0, 0));

    let producer = broker.client.producer("t", ProducerOptions::default());
    let producer = producer.await.expect("a producer");
    let sent = producer.send(NewMessage::default()).await;
    sent.expect("accepted").wait().await.expect("stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_append_time_replaces_the_records_timestamps() {
    let (_broker, mut wire) = with_setting("timestamp_type", "log_append_time").await;
    let request = produce_request("t", 0, batch(&[record(5, b"v")]));
    let response = wire.call(9, &request).await;
    let appended_ms = response.responses[0].partition_responses[0].log_append_time_ms;
    assert!(appended_ms > 5);
    assert_eq!(log::offset_at(&mut wire, 7, 6).await, (0, appended_ms));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_response_names_a_bounded_number_of_refused_records() {
    let (_broker, mut wire) = with_setting("cleanup_policy", "compact").await;
    let keyless = batch(&vec![record(0, b""); MAX_REPORTED_RECORDS - 1]);
    let mut request = produce_request("t", 0, keyless);
    let partitions = &mut request.topic_data[0].partition_data;
    for index in [1, 2] {
        partitions.push(partitions[0].clone().with_index(index));
    }
    let response = wire.call(9, &request).await;
    let refused = response.responses[0].partition_responses.iter();
    let refused: Vec<_> = refused
        .map(|partition| (partition.error_code, partition.record_errors.len()))
        .collect();
    let expected = [MAX_REPORTED_RECORDS - 1, 1, 0].map(|count| (INVALID_RECORD, count));
    assert_eq!(refused, expected);
}
