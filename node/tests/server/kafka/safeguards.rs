//! Which changes of a topic Kafka's calls are refused, although they cannot accept a loss, and which only native calls are.

use super::{
    configs::alter,
    operating::{add_assigned, create_assigned, reassign},
    *,
};
use crate::console::post;
use kafka_protocol::{
    ResponseError::{InvalidConfig, InvalidReplicationFactor, PolicyViolation},
    messages::create_topics_request::CreatableTopicConfig,
};
use serde_json::json;

const T: (i8, &str) = (2, "t");
const PROTECTED: &str = "imprint.protected";
const MIN_IN_SYNC: &str = "min.insync.replicas";

/// The topic `t` with one record, which has a key.
async fn with_key(settings: &[(&str, &str)]) -> (Broker, Wire) {
    let broker = Broker::start_with(1, settings).await;
    broker.create_topic("t", 1).await;
    let mut wire = broker.connect().await;
    let mut keyed = record(1, b"value");
    keyed.key = Some(Bytes::from_static(b"key"));
    assert_eq!(wire.produce("t", 0, batch(&[keyed])).await, (0, 0));
    (broker, wire)
}

async fn grow(wire: &mut Wire, total: i32) -> (i16, String) {
    let request = add_assigned("t", total, &[&[1]]);
    let result = wire.call(3, &request).await.results.remove(0);
    let message = result.error_message.unwrap_or_default();
    (result.error_code, message.to_string())
}

async fn move_to(wire: &mut Wire, nodes: Option<&[i32]>) -> i16 {
    let response = wire.call(0, &reassign("t", &[(0, nodes)])).await;
    response.responses[0].partitions[0].error_code
}

async fn create(
    wire: &mut Wire,
    nodes: &[i32],
    (name, value): (&'static str, &'static str),
) -> i16 {
    let config = CreatableTopicConfig::default()
        .with_name(name.into())
        .with_value(Some(value.into()));
    let mut request = create_assigned("t", &[nodes]).with_timeout_ms(30_000);
    request.topics[0].configs.push(config);
    wire.call(5, &request).await.topics[0].error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_and_the_console_must_accept_a_deletion_and_kafka_need_not() {
    let (broker, mut wire) = with_key(&[("console.actions", "true")]).await;
    let admin = broker.client.admin();
    let retention = |time: &str| [("retention.ms".to_owned(), time.to_owned())].into();
    let bare = admin.update_topic_accepting_deletion("t", retention("7"), Vec::new());
    assert!(bare.await.unwrap_err().message().contains("write 7ms"));
    let refused = admin.update_topic("t", retention("7ms"), Vec::new());
    let refused = refused.await.unwrap_err();
    assert_eq!(refused.reason(), Some("CONFIRMATION_REQUIRED"));
    assert!(refused.message().contains("up to 1 of them"), "{refused}");

    let set = json!({ "cleanup_policy": "compact,delete" });
    let compact = json!({ "update_topic": { "name": "t", "set": set, "unset": [] } });
    let (_, review) = post(&broker, "review", compact).await;
    let warnings = review["warnings"].to_string();
    assert!(warnings.contains("of the 1 stored"), "{review}");
    let (status, body) = post(&broker, "confirm", json!({ "plan": review["plan"] })).await;
    assert_eq!(status, 200, "{body}");

    let bare = [("retention.ms", Some("7")), ("retention.bytes", Some("0"))];
    assert_eq!(alter(&mut wire, T, &bare).await.0, 0);
    let settings = admin.get_topic("t").await.unwrap().settings;
    assert_eq!(settings["retention_ms"], "7");
    assert_eq!(settings["retention_bytes"], "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn create_partitions_is_refused_only_for_protected_compaction_or_key_order() {
    let (broker, mut wire) = with_key(&[]).await;
    let compact = [("cleanup.policy", Some("compact"))];
    assert_eq!(alter(&mut wire, T, &compact).await.0, 0);
    let native = broker.client.admin().add_partitions("t", 2, false).await;
    assert_eq!(native.unwrap_err().reason(), Some("CONFIRMATION_REQUIRED"));
    assert_eq!(grow(&mut wire, 2).await.0, 0);

    assert_eq!(alter(&mut wire, T, &[(PROTECTED, Some("true"))]).await.0, 0);
    let (code, message) = grow(&mut wire, 3).await;
    assert_eq!(code, PolicyViolation.code());
    assert!(message.contains("protected=true"), "{message}");
    assert_eq!(alter(&mut wire, T, &[(PROTECTED, None)]).await.0, 0);

    let ordered = [
        ("imprint.share.order", Some("key")),
        ("imprint.share.topics", Some("t")),
    ];
    assert_eq!(alter(&mut wire, (32, "q"), &ordered).await.0, 0);
    let (code, message) = grow(&mut wire, 3).await;
    assert_eq!(code, PolicyViolation.code());
    assert!(message.contains("--total 3 --move-keys"), "{message}");
    let topic = broker.client.admin().get_topic("t").await.unwrap();
    assert_eq!(topic.partitions.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_takes_no_replica_that_a_protection_or_a_minimum_needs() {
    let broker = Broker::start_with(4, &[]).await;
    let wire = &mut broker.connect().await;
    let (three, four) = (&[1, 2, 3][..], &[1, 2, 3, 4][..]);
    let minimum = (MIN_IN_SYNC, "3");
    assert_eq!(create(wire, three, minimum).await, InvalidConfig.code());
    assert_eq!(create(wire, four, minimum).await, 0);
    let raised = alter(wire, T, &[(MIN_IN_SYNC, Some("4"))]).await;
    assert_eq!(raised.0, InvalidConfig.code());
    let code = move_to(wire, Some(three)).await;
    assert_eq!(code, InvalidReplicationFactor.code());

    let protect = [(MIN_IN_SYNC, Some("2")), (PROTECTED, Some("true"))];
    assert_eq!(alter(wire, T, &protect).await.0, 0);
    assert_eq!(move_to(wire, Some(three)).await, PolicyViolation.code());
    assert_eq!(move_to(wire, Some(&[4, 3, 2, 1])).await, 0);
    assert_eq!(alter(wire, T, &[(PROTECTED, None)]).await.0, 0);
    assert_eq!(move_to(wire, Some(three)).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_leaves_a_minimum_that_is_not_honoured_and_names_it() {
    let (broker, mut wire) = with_key(&[("cluster.max_version", "8")]).await;
    let minimum = (MIN_IN_SYNC, Some("3"));
    assert_eq!(alter(&mut wire, T, &[minimum]).await.0, 0);
    let broker = broker.upgrade().await;
    let wire = &mut broker.connect().await;
    let restated = [minimum, ("flush.ms", Some("1"))];
    assert_eq!(alter(wire, T, &restated).await.0, 0);
    let status = broker.client.admin().replication_status().await.unwrap();
    let warnings = status.warnings.concat();
    assert!(warnings.contains("topic t: min.insync"), "{warnings}");
}
