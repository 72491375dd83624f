//! Produce, Fetch and ListOffsets on one node.

use super::*;
use imprint_client::{ConsumerOptions, NewMessage, ProducerOptions, UserHeader};
use imprint_corpus::eventually;
use kafka_protocol::messages::{
    InitProducerIdRequest, ListOffsetsRequest,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};

pub async fn with_topic(partitions: u32) -> (Broker, Wire) {
    let broker = Broker::start().await;
    broker.create_topic("t", partitions).await;
    let mut wire = broker.connect().await;
    for index in 0..partitions as i32 {
        let request = fetch_request("t", &[index], 0).with_max_wait_ms(0);
        eventually!(
            "the leader serves",
            wire.fetch(12, &request).await.error_code,
            |code| *code == 0
        )
        .await;
    }
    (broker, wire)
}

/// Offset and timestamp, in partition 0 of `t`.
pub async fn offset_at(wire: &mut Wire, version: i16, timestamp: i64) -> (i64, i64) {
    let wanted = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![wanted]);
    let response = wire
        .call(
            version,
            &ListOffsetsRequest::default().with_topics(vec![topic]),
        )
        .await;
    let found = &response.topics[0].partitions[0];
    assert_eq!(found.error_code, 0);
    (found.offset, found.timestamp)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_writes_and_reads() {
    let (_broker, mut wire) = with_topic(1).await;
    for (version, offset) in (3..=9).zip(0..) {
        wire.send(
            version,
            &produce_request("t", 0, batch(&[record(offset, b"v")])),
        )
        .await;
        assert_eq!(wire.acknowledgement(version).await, (0, offset));
    }
    for version in 4..=12 {
        let fetched = wire.fetch(version, &fetch_request("t", &[0], 2)).await;
        assert!(
            records_in(&fetched)
                .iter()
                .map(|record| record.timestamp)
                .eq(2..7)
        );
        assert_eq!((fetched.high_watermark, fetched.last_stable_offset), (7, 7));
    }
    for version in 1..=7 {
        assert_eq!(offset_at(&mut wire, version, -1).await, (7, -1));
    }
    for (topic, partition, offset, code) in [
        ("t", 0, 8, 1),
        ("t", 0, -5, 1),
        ("t", 1, 0, 3),
        ("u", 0, 0, 3),
        ("@groups", 0, 0, 3),
    ] {
        assert_eq!(
            wire.fetch(12, &fetch_request(topic, &[partition], offset))
                .await
                .error_code,
            code
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_protocol_reads_the_others_long_keys_and_headers() {
    let (broker, mut wire) = with_topic(1).await;
    let (key, text) = (vec![b'k'; 1000], "h".repeat(200_000));
    let mut sent = record(1234, b"from kafka");
    sent.key = Some(key.clone().into());
    sent.headers
        .insert("long".into(), Some(text.clone().into()));
    assert_eq!(wire.produce("t", 0, batch(&[sent.clone()])).await, (0, 0));
    let mut consumer = broker
        .client
        .consumer("t", ConsumerOptions::default())
        .await
        .expect("a consumer");
    let fetched = consumer.next().await.expect("a batch").expect("intact");
    let read = fetched.records().next().expect("a record");
    assert_eq!(read.payload(), b"from kafka");
    assert_eq!(
        (read.key(), read.header("long")),
        (Some(&key[..]), Some(text.as_bytes()))
    );

    let producer = broker
        .client
        .producer("t", ProducerOptions::default())
        .await
        .expect("a producer");
    let headers = [UserHeader::text("long", &text)];
    let message = NewMessage {
        key: Some(&key),
        headers: &headers,
        ..NewMessage::default()
    };
    producer
        .send(message)
        .await
        .expect("accepted")
        .wait()
        .await
        .expect("stored");
    let read = records_in(&wire.fetch(12, &fetch_request("t", &[0], 1)).await).remove(0);
    assert_eq!(
        (read.key, read.headers, read.value),
        (sent.key, sent.headers, Some(Bytes::new()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_is_recognized_by_its_sequence() {
    let (_broker, mut wire) = with_topic(1).await;
    let granted = wire
        .call(
            4,
            &InitProducerIdRequest::default().with_transactional_id(None),
        )
        .await;
    let steps = [
        (0, 5, (6, -1)),
        (0, 0, (0, 0)),
        (0, 2, (0, 2)),
        (0, 0, (0, 0)),
        (0, 9, (45, -1)),
        (0, 3, (45, -1)),
        (0, 4, (0, 4)),
        (1, 0, (0, 6)),
        (0, 6, (47, -1)),
    ];
    for ((producer_epoch, sequence, expected), time) in steps.into_iter().zip(0..) {
        let record = Record {
            producer_id: granted.producer_id.0,
            producer_epoch,
            sequence,
            ..record(time, b"v")
        };
        assert_eq!(
            wire.produce("t", 0, batch(&[record.clone(), record])).await,
            expected,
            "step {time}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_after_a_failed_lookup_gets_a_retriable_error() {
    let (broker, mut wire) = with_topic(1).await;
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let producer_id = wire.call(4, &init).await.producer_id.0;
    let numbered = |sequence| {
        batch(&[Record {
            producer_id,
            producer_epoch: 0,
            sequence,
            ..record(0, b"v")
        }])
    };
    assert_eq!(wire.produce("late", 0, numbered(0)).await, (3, -1));
    broker.create_topic("late", 1).await;
    let request = fetch_request("late", &[0], 0).with_max_wait_ms(0);
    eventually!(
        "the leader serves",
        wire.fetch(12, &request).await.error_code,
        |code| *code == 0
    )
    .await;
    for (sequence, expected) in [(1, (6, -1)), (0, (0, 0)), (1, (0, 1)), (5, (45, -1))] {
        assert_eq!(wire.produce("late", 0, numbered(sequence)).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_response_holds_large_small_empty_and_failed_partitions() {
    let (_broker, mut wire) = with_topic(4).await;
    let values = [vec![1u8; 900_000], vec![2; 10], vec![3; 5000]];
    for (value, index) in values.iter().zip(0..) {
        assert_eq!(
            wire.produce("t", index, batch(&[record(0, value)])).await,
            (0, 0)
        );
    }
    let mut request = fetch_request("u", &[0], 0);
    request
        .topics
        .extend(fetch_request("t", &[3, 0, 1, 2], 0).topics);
    for version in 4..=12 {
        let topics = wire.call(version, &request).await.responses;
        assert_eq!(topics[0].partitions[0].error_code, 3);
        let records = topics[1].partitions.iter().flat_map(records_in);
        let read: Vec<_> = records.filter_map(|record| record.value).collect();
        assert!(read == values, "version {version}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_batches_keep_their_order_also_without_acks() {
    let (broker, mut wire) = with_topic(1).await;
    let request = |number| produce_request("t", 0, batch(&[record(number, b"v")]));
    for number in 0..100 {
        wire.send(9, &request(number)).await;
    }
    for number in 0..100 {
        assert_eq!(wire.acknowledgement(9).await, (0, number));
    }
    for number in 100..200 {
        wire.send(9, &request(number).with_acks(0)).await;
    }
    wire = broker.connect().await;
    eventually!(
        "all is stored",
        offset_at(&mut wire, 7, -1).await.0,
        |found| *found == 200
    )
    .await;
    let records = records_in(&wire.fetch(12, &fetch_request("t", &[0], 0)).await);
    assert!(records.iter().map(|record| record.timestamp).eq(0..200));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_waits_for_min_bytes_and_exceeds_its_limit_only_to_advance() {
    let (broker, mut wire) = with_topic(2).await;
    let counts = async |wire: &mut Wire| -> Vec<usize> {
        let response = wire.receive::<FetchRequest>(12).await;
        response.responses[0]
            .partitions
            .iter()
            .map(|partition| records_in(partition).len())
            .collect()
    };
    let request = fetch_request("t", &[0, 1], 0);
    wire.send(12, &request.clone().with_max_wait_ms(10)).await;
    assert_eq!(counts(&mut wire).await, [0, 0]);
    wire.send(12, &request.clone().with_min_bytes(3000)).await;
    let mut writer = broker.connect().await;
    for partition in [0, 1, 0] {
        assert_eq!(
            writer
                .produce("t", partition, batch(&[record(0, &[7; 1000])]))
                .await
                .0,
            0
        );
    }
    assert_eq!(counts(&mut wire).await, [2, 1]);
    for (max_bytes, expected) in [(1, [1, 0]), (3000, [2, 0]), (5000, [2, 1])] {
        wire.send(12, &request.clone().with_max_bytes(max_bytes))
            .await;
        assert_eq!(counts(&mut wire).await, expected, "{max_bytes}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_fills_its_limit_with_the_bytes_that_are_sent() {
    let (_broker, mut wire) = with_topic(3).await;
    for (index, codec) in [(0, Compression::None), (1, Compression::Gzip)] {
        let one = codecs::compressed(&batch(&[record(0, b"v")]), codec);
        for offset in 0..40 {
            assert_eq!(wire.produce("t", index, one.clone()).await, (0, offset));
        }
        let mut request = fetch_request("t", &[index], 0);
        let all = wire.fetch(12, &request).await.records.expect("not null");
        assert_eq!(all.len(), 40 * one.len());
        for limit in [1, one.len() + 1, 3 * one.len(), 2000, all.len() + 1] {
            request.topics[0].partitions[0].partition_max_bytes = limit as i32;
            let expected = all.slice(..limit.clamp(one.len(), all.len()));
            assert_eq!(wire.fetch(12, &request).await.records, Some(expected));
        }
    }
    let small = batch(&[record(0, b"v")]);
    for one in [small.clone(), batch(&[record(0, &vec![7; 2 << 20])])] {
        assert_eq!(wire.produce("t", 2, one).await.0, 0);
    }
    let fetched = wire.fetch(12, &fetch_request("t", &[2], 0)).await;
    assert_eq!(fetched.records.expect("not null").len(), small.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn list_offsets_checks_its_version_and_lets_tools_ask_followers() {
    let broker = Broker::start_with(2, &[]).await;
    broker.create_topic("t", 1).await;
    for (version, replica, expected) in [(7, -1, [0, 6]), (7, -2, [0, 0]), (6, -2, [35, 35])] {
        let topic = ListOffsetsTopic::default()
            .with_name(topic_name("t"))
            .with_partitions(vec![ListOffsetsPartition::default().with_timestamp(-3)]);
        let request = ListOffsetsRequest::default()
            .with_replica_id(replica.into())
            .with_topics(vec![topic]);
        eventually!("both replicas answer", {
            let mut codes = Vec::new();
            for node in [1, 2] {
                let response = broker.connect_to(node).await.call(version, &request).await;
                codes.push(response.topics[0].partitions[0].error_code);
            }
            codes.sort_unstable();
            eventually::check(codes, |codes| *codes == expected)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_over_its_partitions_limit_does_not_starve_later_partitions() {
    let (_broker, mut wire) = with_topic(4).await;
    for (index, bytes) in [(0, 2_000_000), (1, 2_000_000), (2, 2_000_000), (3, 10)] {
        let records = batch(&[record(0, &vec![7; bytes])]);
        assert_eq!(wire.produce("t", index, records).await, (0, 0));
    }
    for (order, expected) in [([0, 1, 2, 3], [1, 0, 0, 1]), ([3, 0, 1, 2], [1, 0, 0, 0])] {
        let response = wire.call(12, &fetch_request("t", &order, 0)).await;
        let partitions = response.responses[0].partitions.iter();
        let counts: Vec<_> = partitions.map(|one| records_in(one).len()).collect();
        assert_eq!(counts, expected, "{order:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_found_by_record_time_in_any_order_and_after_a_trim() {
    let (broker, mut wire) = with_topic(1).await;
    assert_eq!(offset_at(&mut wire, 7, -3).await, (-1, -1));
    let value = vec![0; 300_000];
    for times in [[50, 10], [90, 20], [30, 70], [70, 60]] {
        assert_eq!(
            wire.produce("t", 0, batch(&times.map(|time| record(time, &value))))
                .await
                .0,
            0
        );
    }
    for (time, expected) in [
        (0, (0, 50)),
        (51, (2, 90)),
        (91, (-1, -1)),
        (-3, (2, 90)),
        (-2, (0, -1)),
    ] {
        assert_eq!(offset_at(&mut wire, 7, time).await, expected, "{time}");
    }
    broker.trim("t", 0, 3).await;
    for (time, expected) in [
        (0, (3, 20)),
        (51, (5, 70)),
        (71, (-1, -1)),
        (-3, (5, 70)),
        (-2, (3, -1)),
    ] {
        assert_eq!(offset_at(&mut wire, 7, time).await, expected, "{time}");
    }
    assert_eq!(
        wire.fetch(12, &fetch_request("t", &[0], 2))
            .await
            .error_code,
        1
    );
}
