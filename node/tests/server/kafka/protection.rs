//! Protected topics, through Kafka's calls, gRPC and the console.

use super::{
    configs::{alter, synonyms},
    *,
};
use crate::console::post;
use kafka_protocol::{
    ResponseError::PolicyViolation,
    messages::{
        AlterConfigsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
        alter_configs_request::{AlterConfigsResource, AlterableConfig},
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
    },
};
use serde_json::json;

const T: (i8, &str) = (2, "t");
const PROTECTED: &str = "imprint.protected";
const REFUSAL: &str = "topic \"t\" has protected=true (imprint.protected in Kafka), which refuses";

/// AlterConfigs, which resets what it does not list.
async fn replace(wire: &mut Wire, configs: &[(&'static str, &'static str)]) -> (i16, String) {
    let configs = configs.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name((*name).into())
            .with_value(Some((*value).into()))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(T.0)
        .with_resource_name(T.1.into())
        .with_configs(configs.collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    let result = wire.call(2, &request).await.responses.remove(0);
    let message = result.error_message.unwrap_or_default();
    (result.error_code, message.to_string())
}

async fn delete_records(wire: &mut Wire, offset: i64) -> i16 {
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![DeleteRecordsPartition::default().with_offset(offset)]);
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000);
    wire.call(2, &request).await.topics[0].partitions[0].error_code
}

async fn delete_topic(wire: &mut Wire) -> (i16, String) {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic_name("t")])
        .with_timeout_ms(30_000);
    let result = wire.call(5, &request).await.responses.remove(0);
    let message = result.error_message.unwrap_or_default();
    (result.error_code, message.to_string())
}

#[track_caller]
fn assert_refused((code, message): (i16, String)) {
    assert!(
        code == PolicyViolation.code() && message.contains(REFUSAL),
        "{code}: {message}"
    );
}

async fn is_protected(broker: &Broker) -> bool {
    let topic = broker
        .client
        .admin()
        .get_topic("t")
        .await
        .expect("it is there");
    topic.settings.contains_key("protected")
}

/// The topic `t` with one record, and these configs.
async fn with_record(configs: &[(&str, Option<&str>)]) -> (Broker, Wire) {
    let broker = Broker::start_with(1, &[("console.actions", "true")]).await;
    broker.create_topic("t", 1).await;
    let mut wire = broker.connect().await;
    assert_eq!(alter(&mut wire, T, configs).await.0, 0);
    let records = batch(&[record(1, b"kept")]);
    assert_eq!(wire.produce("t", 0, records).await, (0, 0));
    (broker, wire)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_protocol_deletes_a_record_of_a_protected_topic() {
    let (broker, mut wire) = with_record(&[(PROTECTED, Some("true"))]).await;
    assert_refused(delete_topic(&mut wire).await);
    assert_refused(alter(&mut wire, T, &[("retention.ms", Some("7"))]).await);
    assert_refused(replace(&mut wire, &[("retention.bytes", "1")]).await);
    assert_eq!(delete_records(&mut wire, -1).await, PolicyViolation.code());
    assert_eq!(
        delete_records(&mut wire, 0).await,
        0,
        "that deletes nothing"
    );

    let admin = broker.client.admin();
    let error = admin.delete_topic("t").await.expect_err("it is protected");
    assert!(error.to_string().contains(REFUSAL), "{error}");
    for dry_run in [true, false] {
        let trim = TrimTopic {
            topic: "t".into(),
            partitions: Vec::new(),
            before: Position::Offset(1),
            dry_run,
        };
        let error = admin.trim_topic(trim).await.expect_err("it is protected");
        assert!(error.to_string().contains(REFUSAL), "{error}");
    }
    let short = [("retention_ms".to_owned(), "7ms".to_owned())].into();
    let refused = admin.update_topic_accepting_deletion("t", short, Vec::new());
    let error = refused.await.expect_err("it is protected");
    assert!(error.to_string().contains(REFUSAL), "{error}");
    let update = json!({ "name": "t", "set": { "retention_ms": "7ms" }, "unset": [] });
    for change in [
        json!({ "update_topic": update }),
        json!({ "delete_topic": "t" }),
    ] {
        let (status, body) = post(&broker, "review", change).await;
        assert!(
            status >= 400 && body.to_string().contains("protected=true"),
            "{body}"
        );
    }

    assert_eq!(alter(&mut wire, T, &[(PROTECTED, None)]).await.0, 0);
    assert_eq!(delete_records(&mut wire, -1).await, 0);
    assert_eq!(delete_topic(&mut wire).await.0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn kafkas_calls_clear_the_protection_only_if_they_name_it_alone() {
    let week = ("retention.ms", "604800000");
    let (broker, mut wire) =
        with_record(&[(PROTECTED, Some("true")), (week.0, Some(week.1))]).await;
    // A tool that copies a topic's own configs to Kafka must not take it along.
    let shown = synonyms(&mut wire, T, PROTECTED).await;
    assert_eq!(shown, "5:imprint.protected=true");

    assert_refused(replace(&mut wire, &[(PROTECTED, "false"), week]).await);
    // It would also reset the retention.
    assert_refused(replace(&mut wire, &[(PROTECTED, "false")]).await);
    let both = [(PROTECTED, Some("false")), ("flush.ms", Some("1"))];
    assert_refused(alter(&mut wire, T, &both).await);
    let as_mirror_maker = [(PROTECTED, None), (week.0, None)];
    assert_eq!(alter(&mut wire, T, &as_mirror_maker).await.0, 0);
    assert_eq!(replace(&mut wire, &[("flush.ms", "1")]).await.0, 0);
    assert_eq!(replace(&mut wire, &[]).await.0, 0);
    assert!(is_protected(&broker).await);

    assert_eq!(replace(&mut wire, &[(PROTECTED, "false")]).await.0, 0);
    assert!(!is_protected(&broker).await);
    assert_eq!(synonyms(&mut wire, T, PROTECTED).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn no_protocol_shortens_the_segments_of_a_protected_topic_with_a_size_limit() {
    let (limit, span) = (("retention.bytes", "102400"), ("segment.ms", "100"));
    let (broker, mut wire) =
        with_record(&[(PROTECTED, Some("true")), (limit.0, Some(limit.1))]).await;
    assert_refused(alter(&mut wire, T, &[(span.0, Some(span.1))]).await);
    assert_refused(replace(&mut wire, &[limit, span]).await);
    let change = json!({ "update_topic": { "name": "t", "set": { span.0: span.1 }, "unset": [] } });
    let (status, body) = post(&broker, "review", change.clone()).await;
    assert!(
        status >= 400 && body.to_string().contains("segment_ms"),
        "{body}"
    );

    assert_eq!(alter(&mut wire, T, &[(PROTECTED, None)]).await.0, 0);
    let (_, body) = post(&broker, "review", change).await;
    assert!(
        body["warnings"].to_string().contains("oldest segments"),
        "{body}"
    );
    assert_eq!(replace(&mut wire, &[limit, span]).await.0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn alter_configs_cannot_reset_what_a_protected_topic_keeps_by_omitting_it() {
    let (policy, other) = (("cleanup.policy", "compact"), ("flush.ms", "1"));
    let (broker, mut wire) = with_record(&[]).await;
    let configs = [(PROTECTED, Some("true")), (policy.0, Some(policy.1))];
    assert_eq!(alter(&mut wire, T, &configs).await.0, 0);
    let refusal = replace(&mut wire, &[other]).await;
    assert!(refusal.1.contains("omits cleanup.policy,"), "{refusal:?}");
    assert_refused(refusal);
    assert_eq!(replace(&mut wire, &[policy, other]).await.0, 0);
    let topic = broker.client.admin().get_topic("t").await.unwrap();
    assert_eq!(topic.settings["cleanup_policy"], "compact");

    assert_eq!(alter(&mut wire, T, &[(PROTECTED, None)]).await.0, 0);
    assert_eq!(replace(&mut wire, &[other]).await.0, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_protection_works_at_the_oldest_served_version_and_survives_a_restart() {
    let broker = Broker::start_with(1, &[("cluster.max_version", "7")]).await;
    broker.create_topic("t", 1).await;
    let protect = [(PROTECTED, Some("true"))];
    assert_eq!(alter(&mut broker.connect().await, T, &protect).await.0, 0);
    let broker = broker.restart().await;
    assert_refused(delete_topic(&mut broker.connect().await).await);
}
