//! Kafka's admin APIs.

use super::{Broker, Wire};
use imprint_client::{BatchBuilder, BatchLimits, Message, SendOptions};
use imprint_node_state::retention::Retention;
use kafka_protocol::{
    ResponseError::*,
    messages::{
        create_partitions_request::CreatePartitionsTopic,
        create_topics_request::{CreatableTopic, CreatableTopicConfig},
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        describe_configs_request::DescribeConfigsResource,
        *,
    },
};

const TOPIC_RESOURCE: i8 = 2;

fn name() -> TopicName {
    TopicName("t".into())
}

fn topic(configs: &[(&'static str, &'static str)]) -> CreatableTopic {
    let configs = configs.iter().map(|&(name, value)| {
        CreatableTopicConfig::default()
            .with_name(name.into())
            .with_value(Some(value.into()))
    });
    CreatableTopic::default()
        .with_name(name())
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_configs(configs.collect())
}

fn create(topic: CreatableTopic) -> CreateTopicsRequest {
    CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(0)
}

/// The configs that are set on the topic.
async fn overrides(wire: &mut Wire, version: i16) -> Vec<String> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(name().0);
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let result = wire.call(version, &request).await.results.remove(0);
    assert_eq!(result.error_code, 0);
    let own = result
        .configs
        .into_iter()
        .filter(|config| config.config_source == 1);
    own.map(|config| format!("{}={}", config.name, config.value.expect("a value")))
        .collect()
}

fn increment(
    operation: i8,
    config: &'static str,
    value: &'static str,
) -> IncrementalAlterConfigsRequest {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let config = AlterableConfig::default()
        .with_config_operation(operation)
        .with_name(config.into())
        .with_value(Some(value.into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(name().0);
    IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource.with_configs(vec![config])])
}

#[tokio::test]
async fn a_topic_is_created_grown_and_deleted_in_every_version() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    let configs = [
        ("cleanup.policy", "delete, compact"),
        ("message.timestamp.type", "LogAppendTime"),
        ("min.insync.replicas", "2"),
        ("retention.ms", "9223372036854775807"),
    ];
    for step in 0..=4 {
        for (validate_only, code) in [
            (true, 0),
            (false, 0),
            (true, TopicAlreadyExists.code()),
            (false, TopicAlreadyExists.code()),
        ] {
            let request = create(topic(&configs)).with_validate_only(validate_only);
            let result = wire.call(2 + step, &request).await.topics.remove(0);
            assert_eq!(result.error_code, code, "{result:?}");
        }
        let expected = [
            "cleanup.policy=delete,compact",
            "message.timestamp.type=LogAppendTime",
            "min.insync.replicas=2",
            "retention.ms=9223372036854775807",
        ];
        assert_eq!(overrides(&mut wire, step.max(1)).await, expected);
        for (validate_only, code) in [(true, 0), (false, 0), (false, InvalidPartitions.code())] {
            let grow = CreatePartitionsTopic::default()
                .with_name(name())
                .with_count(2)
                .with_assignments(None);
            let request = CreatePartitionsRequest::default()
                .with_topics(vec![grow])
                .with_validate_only(validate_only);
            assert_eq!(
                wire.call(step.min(3), &request).await.results[0].error_code,
                code
            );
        }
        let delete = DeleteTopicsRequest::default().with_topic_names(vec![name()]);
        for code in [0, UnknownTopicOrPartition.code()] {
            assert_eq!(
                wire.call(1 + step, &delete).await.responses[0].error_code,
                code
            );
        }
    }
}

#[tokio::test]
async fn an_invalid_topic_gets_kafkas_code_and_a_message_with_the_value() {
    let broker = Broker::start().await;
    let mut wire = broker.connect().await;
    for (topic, error, text) in [
        (
            topic(&[]).with_name(TopicName("@groups".into())),
            InvalidTopicException,
            "@groups",
        ),
        (topic(&[]).with_num_partitions(0), InvalidPartitions, "0"),
        (
            topic(&[]).with_num_partitions(5001),
            InvalidPartitions,
            "5001",
        ),
        (
            topic(&[]).with_replication_factor(0),
            InvalidReplicationFactor,
            "0",
        ),
        (
            topic(&[]).with_replication_factor(9),
            InvalidReplicationFactor,
            "Unable to replicate the partition 9 time(s)",
        ),
        (
            topic(&[]).with_assignments(vec![Default::default()]),
            InvalidReplicaAssignment,
            "empty replica list",
        ),
        (topic(&[("colour", "red")]), InvalidConfig, "colour"),
        (topic(&[("retention.ms", "soon")]), InvalidConfig, "soon"),
        (
            topic(&[("cleanup.policy", "shred")]),
            InvalidConfig,
            "shred",
        ),
        (topic(&[("max.message.bytes", "-90")]), InvalidConfig, "-90"),
    ] {
        for validate_only in [true, false] {
            let request = create(topic.clone()).with_validate_only(validate_only);
            let result = wire.call(6, &request).await.topics.remove(0);
            assert_eq!(result.error_code, error.code(), "{result:?}");
            assert!(
                result.error_message.expect("a message").contains(text),
                "{text}"
            );
        }
    }
}

#[tokio::test]
async fn described_configs_can_be_written_back_while_compaction_is_disabled() {
    let broker = Broker::start().await;
    broker.create_topic("first", 1).await;
    let admin = broker.client.admin();
    admin.set_feature("compaction", false).await.expect("off");
    let mut wire = broker.connect().await;
    let compact = [
        ("cleanup.policy", "compact"),
        ("min.compaction.lag.ms", "5"),
    ];
    let created = wire
        .call(6, &create(topic(&compact)))
        .await
        .topics
        .remove(0);
    assert_eq!(created.error_code, 0);
    let configs = created.configs.into_iter().flatten().map(|config| {
        alter_configs_request::AlterableConfig::default()
            .with_name(config.name)
            .with_value(config.value)
    });
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(name().0)
        .with_configs(configs.collect());
    let request = AlterConfigsRequest::default().with_resources(vec![resource]);
    assert_eq!(wire.call(2, &request).await.responses[0].error_code, 0);
    let settings = admin.get_topic("t").await.expect("a topic").settings;
    assert_eq!(settings["min_compaction_lag_ms"], "5");
    assert!(!settings.contains_key("compaction"));
}

#[tokio::test]
async fn configs_change_incrementally_or_as_a_whole_and_compact_turns_retention_off() {
    let broker = Broker::start().await;
    broker.create_topic("t", 1).await;
    let mut wire = broker.connect().await;
    let (set, delete, append, subtract) = (0, 1, 2, 3);
    for (request, code, expected, retention_is_off) in [
        (
            increment(set, "retention.ms", "5").with_validate_only(true),
            0,
            "",
            true,
        ),
        (
            increment(set, "retention.ms", "x").with_validate_only(true),
            InvalidConfig.code(),
            "",
            true,
        ),
        (
            increment(append, "retention.ms", "5"),
            InvalidConfig.code(),
            "",
            true,
        ),
        (increment(delete, "flush.ms", ""), 0, "", true),
        (
            increment(set, "retention.ms", "0"),
            0,
            "retention.ms=0",
            false,
        ),
        (
            increment(append, "cleanup.policy", "compact"),
            0,
            "cleanup.policy=delete,compact retention.ms=0",
            false,
        ),
        (
            increment(subtract, "cleanup.policy", "delete"),
            0,
            "cleanup.policy=compact retention.ms=0",
            true,
        ),
        (
            increment(delete, "cleanup.policy", ""),
            0,
            "retention.ms=0",
            false,
        ),
    ] {
        assert_eq!(
            wire.call(1, &request).await.responses[0].error_code,
            code,
            "{request:?}"
        );
        assert_eq!(overrides(&mut wire, 4).await.join(" "), expected);
        let settings = broker
            .client
            .admin()
            .get_topic("t")
            .await
            .expect("a topic")
            .settings;
        assert_eq!(
            Retention::of(&settings.into_iter().collect()).is_off(),
            retention_is_off,
            "{expected}"
        );
    }

    let config = alter_configs_request::AlterableConfig::default()
        .with_name("segment.ms".into())
        .with_value(Some("5000".into()));
    let resource = alter_configs_request::AlterConfigsResource::default()
        .with_resource_name(name().0)
        .with_configs(vec![config]);
    let resources = [TOPIC_RESOURCE, 4].map(|kind| resource.clone().with_resource_type(kind));
    let results = wire
        .call(
            0,
            &AlterConfigsRequest::default().with_resources(resources.into()),
        )
        .await
        .responses;
    assert_eq!(
        (results[0].error_code, results[1].error_code),
        (0, InvalidRequest.code())
    );
    assert_eq!(overrides(&mut wire, 4).await, ["segment.ms=5000"]);
}

#[tokio::test]
async fn delete_records_advances_the_start_up_to_the_high_watermark() {
    let broker = Broker::start().await;
    broker.create_topic("t", 1).await;
    let mut builder = BatchBuilder::new(BatchLimits::default());
    for id in 0..5 {
        builder
            .push(Message {
                id,
                origin_timestamp_us: 1,
                payload: b"m",
                headers: &[],
            })
            .expect("a small message");
    }
    let batch = builder.build().expect("five messages");
    broker
        .client
        .send("t", 0, &batch, SendOptions::default())
        .await
        .expect("an acknowledgement");

    let mut wire = broker.connect().await;
    let out_of_range = (OffsetOutOfRange.code(), -1);
    for (offset, expected) in [
        (2, (0, 2)),
        (1, (0, 2)),
        (6, out_of_range),
        (-2, out_of_range),
        (-1, (0, 5)),
    ] {
        let partition = DeleteRecordsPartition::default().with_offset(offset);
        let topic = DeleteRecordsTopic::default()
            .with_name(name())
            .with_partitions(vec![partition]);
        let response = wire
            .call(2, &DeleteRecordsRequest::default().with_topics(vec![topic]))
            .await;
        let result = &response.topics[0].partitions[0];
        assert_eq!(
            (result.error_code, result.low_watermark),
            expected,
            "{offset}"
        );
    }
}
