//! Limits on the size of batches, and large records on their way to both kinds of reader.

use super::*;
use imprint_client::{NewMessage, PollOptions, Position, ProducerOptions};
use imprint_proto::v1::{self, log_service_client::LogServiceClient};
use kafka_protocol::messages::{
    CreateTopicsRequest,
    create_topics_request::{CreatableTopic, CreatableTopicConfig},
};

const MESSAGE_TOO_LARGE: i16 = 10;

/// Creates a topic with this `max.message.bytes`, and returns the value that the node reports.
async fn create(wire: &mut Wire, name: &str, bytes: usize) -> usize {
    let config = CreatableTopicConfig::default()
        .with_name("max.message.bytes".into())
        .with_value(Some(bytes.to_string().into()));
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(-1)
        .with_configs(vec![config]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    let created = wire.call(6, &request).await.topics.remove(0);
    assert_eq!(created.error_code, 0, "{created:?}");
    let mut configs = created.configs.into_iter().flatten();
    let config = configs.find(|config| config.name.as_str() == "max.message.bytes");
    let value = config.and_then(|config| config.value).expect("reported");
    value.parse().expect("a number")
}

fn one_record(bytes: usize) -> Bytes {
    batch(&[record(0, &vec![7; bytes])])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topics_limit_counts_the_bytes_as_sent() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    // Stored, each of these records takes several times its size on the wire.
    let small = batch(&vec![record(0, b"v"); 1000]);
    let large = batch(&vec![record(0, &[7; 100]); 50_000]);
    for (name, records) in [("small", small), ("large", large)] {
        let tight = format!("{name}-less-one");
        create(&mut wire, name, records.len()).await;
        create(&mut wire, &tight, records.len() - 1).await;
        assert_eq!(wire.produce(name, 0, records.clone()).await, (0, 0));
        assert_eq!(wire.produce(&tight, 0, records).await.0, MESSAGE_TOO_LARGE);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_may_allow_records_above_the_nodes_default() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    broker.create_topic("default", 1).await;
    let refused = wire.produce("default", 0, one_record(6_000_000)).await;
    assert_eq!(refused.0, MESSAGE_TOO_LARGE);

    assert_eq!(create(&mut wire, "t", 10 << 20).await, 10 << 20);
    for (offset, bytes) in (0..).zip([1, 6_000_000, 1]) {
        assert_eq!(wire.produce("t", 0, one_record(bytes)).await, (0, offset));
    }
    let producer = broker
        .client
        .producer("t", ProducerOptions::default())
        .await;
    let (producer, payload) = (producer.expect("a producer"), vec![8; 10_000_000]);
    let message = NewMessage {
        payload: &payload,
        ..NewMessage::default()
    };
    let delivery = producer.send(message).await.expect("accepted");
    assert_eq!(delivery.wait().await.expect("stored").offset, Some(3));

    let server = format!("http://{}", broker.cluster.servers());
    let mut stock = LogServiceClient::connect(server).await.expect("connected");
    for (offset, bytes) in (0..).zip([1, 6_000_000, 1, 10_000_000]) {
        let fetched = wire
            .fetch(12, &fetch_request("t", &[0], offset as i64))
            .await;
        assert_eq!(
            records_in(&fetched)[0].value.as_ref().map(Bytes::len),
            Some(bytes)
        );
        let position = Position::Offset(offset);
        let polled = broker.client.poll("t", 0, position, PollOptions::default());
        assert!(polled.await.expect("read").batches.len() > bytes);
        // A client with gRPC's default limit fails on the large batches only.
        let request = v1::PollRequest {
            topic: "t".into(),
            position: Some(Position::Offset(offset).into()),
            ..Default::default()
        };
        match stock.poll(request).await {
            Ok(reply) => assert_eq!((bytes, reply.into_inner().next_offset), (1, offset + 1)),
            Err(status) => assert!(
                bytes > 1 && status.message().contains("too large"),
                "{status}"
            ),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_topic_exceeds_the_nodes_ceiling() {
    let key = "limits.max_topic_batch_bytes";
    let lowered: fn(&mut NodeConfig) = |config| config.limits.max_batch_bytes = 1 << 20;
    for (broker, ceiling) in [
        (Broker::start().await, 16 << 20),
        (Broker::start_configured(1, &[], lowered).await, 1 << 20),
        (
            Broker::start_configured(1, &[(key, "20MiB")], lowered).await,
            20 << 20,
        ),
    ] {
        let mut wire = broker.connect().await;
        create(&mut wire, "t", i32::MAX as usize).await;
        assert_eq!(
            wire.produce("t", 0, one_record(ceiling - 400)).await,
            (0, 0)
        );
        let refused = wire.produce("t", 0, one_record(ceiling - 200)).await;
        assert_eq!(refused.0, MESSAGE_TOO_LARGE);
        let set = [("max_batch_bytes".to_owned(), (ceiling + 1).to_string())].into();
        let refused = broker
            .client
            .admin()
            .update_topic("t", set, Vec::new())
            .await;
        let error = refused.expect_err("above the ceiling").to_string();
        assert!(error.contains(key), "{error}");
    }
}
