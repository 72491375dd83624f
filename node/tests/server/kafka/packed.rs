//! Batches that are stored compressed, on their way to both kinds of reader.

use super::{
    codecs::{CODECS, CRC_AT, RECORDS_AT, codec_of, compressed, take_batch, with_records},
    log::offset_at,
    transactions::Producer,
    *,
};
use crate::transactions::{read, with_topics};
use imprint_client::{NewMessage, ProducerOptions};
use imprint_corpus::eventually;
use imprint_proto::{
    batch::{StampedBatch, split_batches},
    limits::DEFAULT_MAX_BATCH_BYTES,
    v1::{self, log_service_client::LogServiceClient},
};
use kafka_protocol::messages::{
    AlterConfigsRequest, CreateTopicsRequest, IncrementalAlterConfigsRequest,
    alter_configs_request,
    create_topics_request::{CreatableTopic, CreatableTopicConfig},
    incremental_alter_configs_request,
};
use tonic::transport::Channel;

const MESSAGE_TOO_LARGE: i16 = 10;
const INVALID_RECORD: i16 = 87;

fn text(number: usize) -> String {
    format!("{{\"event\":\"{number:0100}\"}}")
}

fn events(count: usize) -> Vec<Record> {
    let event = |number| record(1000 + number as i64, text(number).as_bytes());
    (0..count).map(event).collect()
}

/// Creates the topic `t`, on all nodes.
async fn create(broker: &Broker, settings: &[(&str, &str)]) -> Wire {
    let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
    let topic = NewTopic {
        name: "t".into(),
        partitions: 1,
        settings: settings.iter().map(owned).collect(),
        ..NewTopic::default()
    };
    let admin = broker.client.admin();
    admin.create_topic(topic).await.expect("created");
    // Only the leader serves this version.
    let request = fetch_request("t", &[0], 0).with_max_wait_ms(0);
    eventually!("a leader serves", {
        for address in &broker.addresses {
            let mut wire = Wire::connect(address).await;
            if wire.fetch(10, &request).await.error_code == 0 {
                return Some(wire);
            }
        }
        None
    })
    .await
}

async fn fetch_batches(wire: &mut Wire, version: i16, offset: i64) -> Vec<Bytes> {
    let fetched = wire.fetch(version, &fetch_request("t", &[0], offset)).await;
    let mut records = fetched.records.unwrap_or_default();
    std::iter::from_fn(|| take_batch(&mut records)).collect()
}

/// A generated client with gRPC's default limits.
pub(super) async fn stock_client(broker: &Broker) -> LogServiceClient<Channel> {
    let servers = broker.cluster.servers();
    let first = servers.split(',').next().expect("a server");
    let client = LogServiceClient::connect(format!("http://{first}")).await;
    client.expect("connected")
}

pub(super) fn poll_at(offset: u64) -> v1::PollRequest {
    v1::PollRequest {
        topic: "t".into(),
        position: Some(v1::Position {
            at: Some(v1::position::At::Offset(offset)),
        }),
        max_wait_ms: 20_000,
        ..Default::default()
    }
}

fn verified(reply: &v1::PollResponse) -> Vec<StampedBatch> {
    let batches = split_batches(reply.batches.clone()).map(|bytes| {
        StampedBatch::verify_unbound(bytes.expect("a whole batch")).expect("a valid batch")
    });
    let batches: Vec<_> = batches.collect();
    let end = batches.last().map(StampedBatch::next_offset);
    assert_eq!(end, Some(reply.next_offset));
    batches
}

async fn poll(broker: &Broker, request: v1::PollRequest) -> Vec<StampedBatch> {
    let reply = stock_client(broker).await.poll(request).await;
    verified(&reply.expect("polled").into_inner())
}

/// Which of the first stored batches are packed.
async fn packed(broker: &Broker) -> Vec<bool> {
    let request = v1::PollRequest {
        packed: true,
        isolation: v1::Isolation::Uncommitted.into(),
        ..poll_at(0)
    };
    let stored = poll(broker, request).await;
    stored.iter().map(StampedBatch::is_packed).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_replica_returns_the_produced_bytes_for_each_codec() {
    let broker = Broker::start_with(3, &[("balance.leaders", "false")]).await;
    let mut wire = create(&broker, &[]).await;
    let plain = batch(&events(100));
    let codecs = CODECS.into_iter().chain([Compression::None]);
    let sent: Vec<_> = codecs.map(|codec| compressed(&plain, codec)).collect();
    for (batch, offset) in sent.iter().zip((0..).step_by(100)) {
        assert_eq!(wire.produce("t", 0, batch.clone()).await, (0, offset));
    }
    for node in 1..=3 {
        let mut wire = broker.connect_to(node).await;
        let fetched = eventually!(
            "the replica has all",
            fetch_batches(&mut wire, 12, 50).await,
            |all| all.len() == sent.len()
        )
        .await;
        for ((fetched, sent), offset) in fetched.iter().zip(&sent).zip((0_u64..).step_by(100)) {
            assert_eq!(fetched[..8], offset.to_be_bytes());
            assert_eq!(fetched[CRC_AT..], sent[CRC_AT..]);
        }
        // Two of these polls are forwarded.
        for is_packed in [false, true] {
            let request = v1::PollRequest {
                at_node: Some(node as u64),
                packed: is_packed,
                ..poll_at(0)
            };
            let polled = poll(&broker, request).await;
            let forms: Vec<_> = polled
                .iter()
                .map(|one| (one.is_packed(), one.span()))
                .collect();
            assert_eq!(forms, [(is_packed, 100); 5]);
        }
    }
    let expected: Vec<_> = (0..500).map(|offset| text(offset % 100)).collect();
    assert_eq!(read(&broker.client, "t").await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_count_the_bytes_that_each_reader_gets() {
    let broker = Broker::start().await;
    let mut wire = create(&broker, &[]).await;
    let sent = compressed(&batch(&events(100)), Compression::Zstd);
    for _ in 0..4 {
        assert_eq!(wire.produce("t", 0, sent.clone()).await.0, 0);
    }
    let plain = poll(&broker, poll_at(0)).await[0].len() as u32;
    for (max_bytes, count) in [(1, 1), (2 * plain - 1, 1), (2 * plain, 2), (4 * plain, 4)] {
        let request = v1::PollRequest {
            max_bytes,
            ..poll_at(7)
        };
        assert_eq!(poll(&broker, request).await.len(), count, "{max_bytes}");
    }
    // If it counted stored bytes, this poll would outlast the timeout.
    let request = v1::PollRequest {
        min_bytes: 4 * plain,
        max_wait_ms: 30_000,
        ..poll_at(0)
    };
    let polled = timeout(Duration::from_secs(25), poll(&broker, request)).await;
    assert_eq!(polled.expect("enough is there").len(), 4);

    let request = fetch_request("t", &[0], 0).with_max_bytes(plain as i32);
    assert_eq!(records_in(&wire.fetch(12, &request).await).len(), 400);
    // Clients of this version have no zstd.
    let old = fetch_batches(&mut wire, 9, 0).await;
    let old: Vec<_> = old.iter().map(|batch| codec_of(batch)).collect();
    assert_eq!(old, [Compression::None; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_too_large_to_be_plain_is_packed_and_read_in_pieces() {
    // The readers below must take turns with the read budget.
    let small_budget: fn(&mut NodeConfig) = |config| config.limits.read_bytes = 4 << 20;
    let broker = Broker::start_configured(1, &[], small_budget).await;
    let mut wire = create(&broker, &[("compression", "uncompressed")]).await;
    let large = batch(&vec![record(1, &[7; 100_000]); 100]);
    for (records, offset) in [(large, 0), (batch(&events(10)), 100)] {
        let sent = compressed(&records, Compression::Zstd);
        assert_eq!(wire.produce("t", 0, sent).await, (0, offset));
    }
    assert_eq!(packed(&broker).await, [true, false]);

    let read_from = async |mut offset: u64| {
        while offset < 100 {
            let piece = poll(&broker, poll_at(offset)).await.remove(0);
            assert!(!piece.is_packed() && piece.len() <= DEFAULT_MAX_BATCH_BYTES);
            assert!((piece.base_offset()..piece.next_offset()).contains(&offset));
            assert!(piece.frames().all(|frame| frame.payload == [7; 100_000]));
            offset = piece.next_offset();
        }
    };
    tokio::join!(read_from(0), read_from(50), read_from(99));

    let request = v1::PollTextRequest {
        topic: "t".into(),
        position: poll_at(108).position,
        ..Default::default()
    };
    let texts = stock_client(&broker).await.poll_text(request).await;
    assert_eq!(texts.expect("polled").into_inner().records[0].text, text(8));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_gets_the_form_that_it_asks_for() {
    let broker = Broker::start().await;
    let mut wire = create(&broker, &[]).await;
    assert_eq!(wire.produce("t", 0, batch(&events(100))).await, (0, 0));
    for packed in [false, true] {
        let request = v1::SubscribeRequest {
            topic: "t".into(),
            packed,
            ..Default::default()
        };
        let replies = stock_client(&broker).await.subscribe(request).await;
        let reply = replies.expect("open").into_inner().message().await;
        let batches = verified(&reply.expect("read").expect("a reply"));
        assert_eq!((batches[0].is_packed(), batches[0].span()), (packed, 100));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bomb_and_a_false_count_are_refused_and_nothing_is_stored() {
    let broker = Broker::start_with(1, &[("limits.max_inflated_bytes", "1MiB")]).await;
    let mut wire = create(&broker, &[]).await;
    let bomb = batch(&vec![record(1, &[0; 100_000]); 20]);
    let (nine, ten) = (batch(&events(9)), batch(&events(10)));
    for codec in CODECS {
        let request = produce_request("t", 0, compressed(&bomb, codec));
        let response = wire.call(9, &request).await;
        let refused = &response.responses[0].partition_responses[0];
        assert_eq!(refused.error_code, MESSAGE_TOO_LARGE, "{codec:?}");
        let message = refused.error_message.as_deref().unwrap_or_default();
        assert!(
            message.contains("1048576 (limits.max_inflated_bytes)"),
            "{message}"
        );
        for (header, records) in [(&nine, &ten), (&ten, &nine)] {
            let lie = with_records(header, codec, &compressed(records, codec)[RECORDS_AT..]);
            assert_eq!(
                wire.produce("t", 0, lie).await.0,
                INVALID_RECORD,
                "{codec:?}"
            );
        }
    }
    let honest = compressed(&ten, Compression::Zstd);
    assert_eq!(wire.produce("t", 0, honest).await, (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_hide_packed_and_plain_batches_alike() {
    let broker = with_topics(&["t"]).await;
    let mut producer = Producer::init(&broker, 3).await;
    let mut sequence = 0;
    // 6 MB in the aborted transaction are expanded in several pieces.
    for (value, commit) in [
        ("a".into(), true),
        ("b".repeat(100_000), false),
        ("c".into(), true),
    ] {
        let value: String = value;
        assert_eq!(producer.add(&[0]).await, [0]);
        for (count, codec) in [(60, Compression::Lz4), (1, Compression::None)] {
            let value = if count == 1 { &value[..1] } else { &value[..] };
            let records = vec![producer.record(sequence, value); count];
            let sent = compressed(&batch(&records), codec);
            let stored = producer.wire.produce("t", 0, sent.clone()).await;
            assert_eq!(stored.0, 0);
            assert_eq!(producer.wire.produce("t", 0, sent).await, stored, "a retry");
            sequence += count as i32;
        }
        assert_eq!(producer.end(commit).await, 0);
    }
    // It returns once the last marker is written.
    assert_eq!(producer.add(&[0]).await, [0]);
    assert_eq!(packed(&broker).await, [true, false, false].repeat(3));
    assert_eq!(
        read(&broker.client, "t").await,
        [["a"; 61], ["c"; 61]].concat()
    );

    let inside_aborted = 62 + 55;
    let request = v1::PollTextRequest {
        topic: "t".into(),
        position: poll_at(inside_aborted).position,
        ..Default::default()
    };
    let texts = stock_client(&broker).await.poll_text(request).await;
    let texts = texts.expect("polled").into_inner();
    assert!(texts.next_offset > inside_aborted);
    assert!(texts.records.iter().all(|record| record.text == "c"));

    let request = fetch_request("t", &[0], inside_aborted as i64).with_isolation_level(1);
    let fetched = producer.wire.fetch(12, &request).await;
    let aborted = fetched.aborted_transactions.iter().flatten();
    assert!(aborted.map(|range| range.first_offset).eq([62]));
    assert_eq!(records_in(&fetched)[0].offset, 62);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_are_found_by_time_inside_a_packed_batch() {
    let broker = Broker::start().await;
    let mut wire = create(&broker, &[]).await;
    for times in [[10, 30, 20], [40, 90, 50]] {
        let sent = compressed(
            &batch(&times.map(|time| record(time, b"v"))),
            Compression::Gzip,
        );
        assert_eq!(wire.produce("t", 0, sent).await.0, 0);
    }
    assert_eq!(packed(&broker).await, [true; 2]);
    for (time, found) in [(15, (1, 30)), (45, (4, 90)), (91, (-1, -1)), (-3, (4, 90))] {
        assert_eq!(offset_at(&mut wire, 7, time).await, found, "{time}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topics_codec_compresses_what_both_protocols_send_uncompressed() {
    let broker = Broker::start().await;
    let mut wire = create(&broker, &[]).await;
    let producer = broker.client.producer("t", ProducerOptions::default());
    let (producer, long) = (producer.await.expect("a producer"), "n".repeat(50_000));
    let mut expected = Vec::new();
    for (name, codec) in ["gzip", "snappy", "lz4", "zstd"].into_iter().zip(CODECS) {
        let set = [("compression".to_owned(), name.to_owned())].into();
        let admin = broker.client.admin();
        admin.update_topic("t", set, Vec::new()).await.expect("set");
        let (code, offset) = wire.produce("t", 0, batch(&events(100))).await;
        assert_eq!((code, offset), (0, expected.len() as i64));
        let message = NewMessage {
            payload: long.as_bytes(),
            ..NewMessage::default()
        };
        let sent = producer.send(message).await.expect("accepted");
        sent.wait().await.expect("stored");
        expected.extend((0..100).map(text).chain([long.clone()]));

        let fetched = fetch_batches(&mut wire, 12, offset).await;
        let codecs: Vec<_> = fetched.iter().map(|batch| codec_of(batch)).collect();
        assert_eq!(codecs, [codec, Compression::None]);
    }
    assert_eq!(packed(&broker).await, [true; 8]);
    assert_eq!(read(&broker.client, "t").await, expected);
    let fetched = records_in(&wire.fetch(12, &fetch_request("t", &[0], 0)).await);
    let values: Vec<_> = fetched.into_iter().filter_map(|one| one.value).collect();
    assert_eq!(values, expected);
}

/// Creates `t` with `compression.type=zstd`.
async fn create_through_kafka(wire: &mut Wire) {
    let config = CreatableTopicConfig::default()
        .with_name("compression.type".into())
        .with_value(Some("zstd".into()));
    let topic = CreatableTopic::default()
        .with_name(topic_name("t"))
        .with_num_partitions(1)
        .with_replication_factor(1)
        .with_configs(vec![config]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    assert_eq!(wire.call(6, &request).await.topics[0].error_code, 0);
}

async fn setting(broker: &Broker) -> Option<String> {
    let topic = broker.client.admin().get_topic("t").await.expect("found");
    topic.settings.get("compression").cloned()
}

#[tokio::test(flavor = "multi_thread")]
async fn alter_configs_spares_the_setting_and_deleting_it_gives_kafkas_default() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    create_through_kafka(&mut wire).await;
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name("t".into());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(wire.call(2, &request).await.responses[0].error_code, 0);
    assert_eq!(setting(&broker).await.as_deref(), Some("zstd"));

    let delete = incremental_alter_configs_request::AlterableConfig::default()
        .with_name("compression.type".into())
        .with_config_operation(1);
    let resource = incremental_alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name("t".into())
        .with_configs(vec![delete]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(wire.call(1, &request).await.responses[0].error_code, 0);
    assert_eq!(setting(&broker).await.as_deref(), Some("producer"));
}
