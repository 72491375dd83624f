//! The configs of topics, brokers and groups. The oracle compares every topic config with Kafka's.

use super::{codecs::compressed, *};
use kafka_protocol::{
    ResponseError::*,
    messages::{
        DescribeConfigsRequest, IncrementalAlterConfigsRequest, ListConfigResourcesRequest,
        create_topics_request::CreatableTopicConfig,
        describe_configs_request::DescribeConfigsResource,
        describe_configs_response::DescribeConfigsResourceResult,
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    },
};
use std::time::{SystemTime, UNIX_EPOCH};

/// A resource's type and name.
type Resource<'a> = (i8, &'a str);

const T: Resource = (2, "t");
const BROKER: Resource = (4, "1");
const ALL_BROKERS: Resource = (4, "");
const GROUP: Resource = (32, "g");
const NEVER: &str = "9223372036854775807";

/// Sets configs, or deletes those without a value. Returns the code and the message.
pub(super) async fn alter(
    wire: &mut Wire,
    resource: Resource<'_>,
    configs: &[(&str, Option<&str>)],
) -> (i16, String) {
    let configs = configs.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(name.to_string().into())
            .with_config_operation(value.is_none().into())
            .with_value(value.map(|value| value.to_owned().into()))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(resource.0)
        .with_resource_name(resource.1.to_owned().into())
        .with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let result = wire.call(1, &request).await.responses.remove(0);
    (
        result.error_code,
        result.error_message.unwrap_or_default().to_string(),
    )
}

async fn set(wire: &mut Wire, resource: Resource<'_>, name: &str, value: &str) {
    let result = alter(wire, resource, &[(name, Some(value))]).await;
    assert_eq!(result, (0, String::new()), "{name}={value}");
}

async fn describe(
    wire: &mut Wire,
    resource: Resource<'_>,
    name: &str,
) -> DescribeConfigsResourceResult {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(resource.0)
        .with_resource_name(resource.1.to_owned().into())
        .with_configuration_keys(Some(vec![name.to_owned().into()]));
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true)
        .with_include_documentation(true);
    let mut result = wire.call(4, &request).await.results.remove(0);
    assert_eq!(result.error_code, 0, "{result:?}");
    result.configs.pop().unwrap_or_default()
}

/// Each as `SOURCE:NAME=VALUE`. The first is in force.
pub(super) async fn synonyms(wire: &mut Wire, resource: Resource<'_>, name: &str) -> String {
    let config = describe(wire, resource, name).await;
    if let Some(first) = config.synonyms.first() {
        assert_eq!(
            (&first.value, first.source),
            (&config.value, config.config_source)
        );
    }
    let texts = config.synonyms.into_iter().map(|one| {
        format!(
            "{}:{}={}",
            one.source,
            one.name,
            one.value.unwrap_or_default()
        )
    });
    Vec::from_iter(texts).join(" ")
}

async fn with_topic() -> (Broker, Wire) {
    let broker = Broker::start().await;
    broker.create_topic("t", 1).await;
    let wire = broker.connect().await;
    (broker, wire)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_reads_back_as_set_until_a_native_call_changes_its_setting() {
    let (broker, mut wire) = with_topic().await;
    let admin = broker.client.admin();
    for (name, value, setting, stored) in [
        (
            "cleanup.policy",
            "delete,compact",
            "cleanup_policy",
            "compact,delete",
        ),
        ("cleanup.policy", "", "cleanup_policy", "none"),
        ("compression.type", "producer", "compression", "producer"),
        ("flush.ms", "5", "kafka.flush.ms", "5"),
        ("max.message.bytes", "0", "max_batch_bytes", "1024"),
        (
            "min.cleanable.dirty.ratio",
            "1.0",
            "min_cleanable_dirty_ratio",
            "1",
        ),
        ("retention.bytes", "-2", "retention_bytes", "none"),
        ("segment.ms", "1", "segment_ms", "100"),
        ("retention.ms", NEVER, "retention_ms", "none"),
    ] {
        set(&mut wire, T, name, value).await;
        let shown = synonyms(&mut wire, T, name).await;
        assert!(
            shown.starts_with(&format!("1:{name}={value} 5:")),
            "{shown}"
        );
        assert_eq!(
            admin.get_topic("t").await.expect("a topic").settings[setting],
            stored
        );
    }
    for (name, text) in [("segment.ms", "1 acts as 100"), ("flush.ms", "No effect")] {
        let documentation = describe(&mut wire, T, name).await.documentation;
        assert!(documentation.expect("asked for").contains(text), "{name}");
    }
    let native = [("retention_ms".to_owned(), "none".to_owned())].into();
    admin
        .update_topic("t", native, Vec::new())
        .await
        .expect("updated");
    let shown = synonyms(&mut wire, T, "retention.ms").await;
    assert_eq!(shown, "1:retention.ms=-1 5:log.retention.ms=-1");
    // Earlier releases took native values.
    set(&mut wire, T, "retention.ms", "7d").await;
    let value = describe(&mut wire, T, "retention.ms").await.value;
    assert_eq!(value.as_deref(), Some("604800000"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_has_kafkas_name_and_changes_nothing() {
    let (broker, mut wire) = with_topic().await;
    set(&mut wire, T, "max.compaction.lag.ms", "10").await;
    let list = "leader.replication.throttled.replicas";
    for (name, value, text) in [
        (
            "retention.ms",
            "soon",
            "Invalid value soon for configuration",
        ),
        ("segment.bytes", "100", "Value must be at least 1048576"),
        ("min.insync.replicas", "0", "Value must be at least 1"),
        ("min.compaction.lag.ms", "11", "above max.compaction.lag.ms"),
        ("remote.storage.enable", "TRUE", "tiered storage"),
        (list, "0-1", "PARTITION:BROKER"),
        ("colour", "red", "Unknown topic config name"),
    ] {
        let configs = [("flush.ms", Some("1")), (name, Some(value))];
        let (code, message) = alter(&mut wire, T, &configs).await;
        assert_eq!(code, InvalidConfig.code(), "{message}");
        assert!(
            message.contains(name) && message.contains(text),
            "{message}"
        );
    }
    assert_eq!(describe(&mut wire, T, "flush.ms").await.config_source, 5);
    assert_eq!(alter(&mut wire, T, &[("colour", None)]).await.0, 0);
    // No Kafka request can carry so long a string.
    let long = [(format!("kafka.{list}"), "0:1,".repeat(9000))].into();
    let refused = broker
        .client
        .admin()
        .update_topic("t", long, Vec::new())
        .await;
    assert!(refused.expect_err("too long").to_string().contains("32767"));
}

#[tokio::test(flavor = "multi_thread")]
async fn without_strict_configs_those_that_were_once_ignored_take_any_value() {
    let (broker, mut wire) = with_topic().await;
    let admin = broker.client.admin();
    let switched = admin.set_feature("strict-kafka-configs", false).await;
    switched.expect("off");
    let invalid = [
        ("compression.type", Some("none")),
        ("min.insync.replicas", Some("0")),
        ("flush.ms", Some("1")),
        ("flush.ms", Some("2")),
        ("max.compaction.lag.ms", Some("1")),
        ("min.compaction.lag.ms", Some("2")),
    ];
    assert_eq!(alter(&mut wire, T, &invalid).await, (0, String::new()));
    for (name, source) in [("compression.type", 5), ("flush.ms", 1)] {
        assert_eq!(describe(&mut wire, T, name).await.config_source, source);
    }
    let configs = [("delete.retention.ms", Some("-1")), ("preallocate", None)];
    let configs = configs.map(|(name, value)| {
        let config = CreatableTopicConfig::default().with_name(name.into());
        config.with_value(value.map(Into::into))
    });
    let mut create = operating::create_assigned("new", &[&[1]]);
    create.topics[0].configs = configs.into();
    assert_eq!(wire.call(7, &create).await.topics[0].error_code, 0);
    for (resource, name) in [
        (T, "retention.ms"),
        (T, "local.retention.ms"),
        (BROKER, "min.insync.replicas"),
    ] {
        let (code, _) = alter(&mut wire, resource, &[(name, Some("soon"))]).await;
        assert_ne!(code, 0, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn timestamps_and_decompressed_records_are_held_to_the_topics_limits() {
    let (_broker, mut wire) = with_topic().await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("later");
    let at = |hours: i64| record(now.as_millis() as i64 + hours * 3_600_000, &[7; 1000]);
    set(
        &mut wire,
        T,
        "message.timestamp.difference.max.ms",
        "3600000",
    )
    .await;
    set(&mut wire, T, "message.timestamp.before.max.ms", "36000000").await;
    let mixed = batch(&[at(0), at(2), at(-2), at(-11)]);
    for records in [compressed(&mixed, Compression::Zstd), mixed.clone()] {
        let response = wire.call(9, &produce_request("t", 0, records)).await;
        let refused = &response.responses[0].partition_responses[0];
        assert_eq!(refused.error_code, InvalidTimestamp.code());
        let message = refused.error_message.as_deref().expect("a message");
        assert!(message.ends_with("due to invalid timestamp"), "{message}");
        assert!(
            refused
                .record_errors
                .iter()
                .map(|error| error.batch_index)
                .eq([1, 3])
        );
    }
    assert_eq!(
        wire.produce("t", 0, batch(&[record(-1, b"v")])).await,
        (0, 0)
    );
    set(&mut wire, T, "message.timestamp.type", "LogAppendTime").await;
    assert_eq!(wire.produce("t", 0, mixed).await, (0, 1));

    // The value, its length, and a byte each for attributes, time, offset, key and headers.
    let one = batch(&[at(0)]);
    for (limit, code) in [("1007", 0), ("1006", InvalidRecord.code())] {
        set(&mut wire, T, "max.decompressed.message.bytes", limit).await;
        assert_eq!(
            wire.produce("t", 0, compressed(&one, Compression::Gzip))
                .await
                .0,
            code
        );
        assert_eq!(wire.produce("t", 0, one.clone()).await.0, 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_on_decompressed_records_is_the_topics_or_the_brokers_or_the_nodes() {
    let broker = Broker::start_with(1, &[("kafka.max_decompressed_record_bytes", "100")]).await;
    broker.create_topic("t", 1).await;
    let (mut wire, name) = (broker.connect().await, "max.decompressed.message.bytes");
    let one = compressed(&batch(&[record(0, &[7; 1000])]), Compression::Gzip);
    let refused = InvalidRecord.code();
    assert_eq!(wire.produce("t", 0, one.clone()).await.0, refused);
    for (resource, limit, code) in [
        (ALL_BROKERS, "2000", 0),
        (BROKER, "200", refused),
        (T, "3000", 0),
    ] {
        set(&mut wire, resource, name, limit).await;
        assert_eq!(wire.produce("t", 0, one.clone()).await.0, code, "{limit}");
    }
    let defaults = format!("2:{name}=200 3:{name}=2000 5:{name}=100");
    assert_eq!(synonyms(&mut wire, BROKER, name).await, defaults);
    assert_eq!(
        synonyms(&mut wire, T, name).await,
        format!("1:{name}=3000 {defaults}")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_and_groups_keep_their_configs_across_a_restart() {
    let (broker, mut wire) = with_topic().await;
    let (rate, session) = (
        "leader.replication.throttled.rate",
        "consumer.session.timeout.ms",
    );
    set(&mut wire, BROKER, rate, "2000000").await;
    set(&mut wire, ALL_BROKERS, rate, "3000000").await;
    set(&mut wire, GROUP, session, "50000").await;
    for (resource, name, value, error) in [
        (BROKER, rate, "-1", InvalidConfig),
        (BROKER, "log.retention.ms", "1", InvalidRequest),
        ((4, "9"), rate, "1", InvalidRequest),
        (GROUP, session, "5", InvalidConfig),
        (
            GROUP,
            "consumer.heartbeat.interval.ms",
            "50000",
            InvalidConfig,
        ),
        ((32, ""), session, "50000", InvalidRequest),
    ] {
        let (code, message) = alter(&mut wire, resource, &[(name, Some(value))]).await;
        assert_eq!(code, error.code(), "{resource:?} {name}: {message}");
    }
    assert_eq!(alter(&mut wire, (4, "9"), &[(rate, None)]).await.0, 0);

    let broker = broker.restart().await;
    let mut wire = broker.connect().await;
    let shown = synonyms(&mut wire, BROKER, rate).await;
    assert_eq!(shown, format!("2:{rate}=2000000 3:{rate}=3000000"));
    assert_eq!(
        synonyms(&mut wire, BROKER, "broker.rack").await,
        "4:broker.rack=rack-1"
    );
    let shown = synonyms(&mut wire, GROUP, session).await;
    assert_eq!(shown, format!("8:{session}=50000 5:group.{session}=45000"));
    for (version, kinds, expected) in [(1, vec![], "t 1 1 g"), (1, vec![32], "g"), (0, vec![], "")]
    {
        let request = ListConfigResourcesRequest::default().with_resource_types(kinds);
        let listed = wire.call(version, &request).await.config_resources;
        let names = Vec::from_iter(listed.iter().map(|one| one.resource_name.as_str()));
        assert_eq!(names.join(" "), expected);
    }
    assert_eq!(alter(&mut wire, BROKER, &[(rate, None)]).await.0, 0);
    assert_eq!(
        synonyms(&mut wire, BROKER, rate).await,
        format!("3:{rate}=3000000")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forgotten_throttle_yields_to_a_native_one_and_is_not_backed_up() {
    use imprint_proto::v1::{GetCheckpointRequest, backup_service_client::BackupServiceClient};
    let (broker, mut wire) = with_topic().await;
    let rate = "follower.replication.throttled.rate";
    set(&mut wire, BROKER, rate, "100000").await;
    set(&mut wire, BROKER, "num.io.threads", "4").await;
    set(&mut wire, T, "leader.replication.throttled.replicas", "0:1").await;
    set(&mut wire, T, "flush.ms", "5").await;

    let status = broker.client.admin().set_move_throttle(1 << 20).await;
    assert_eq!(status.unwrap().throttle_bytes_per_second, 1 << 20);
    assert_eq!(synonyms(&mut wire, BROKER, rate).await, "");
    let threads = synonyms(&mut wire, BROKER, "num.io.threads").await;
    assert_eq!(threads, "2:num.io.threads=4");

    let address = format!("http://{}", broker.cluster.servers());
    let channel = tonic::transport::Channel::from_shared(address).unwrap();
    let mut backups = BackupServiceClient::new(channel.connect_lazy());
    let checkpoint = backups.get_checkpoint(GetCheckpointRequest::default());
    let topic = checkpoint.await.unwrap().into_inner().topics.remove(0);
    let mut kept = Vec::from_iter(topic.settings.into_keys());
    kept.retain(|name| name.starts_with("kafka."));
    assert_eq!(kept, ["kafka.flush.ms"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_settings_bound_a_groups_session_timeout() {
    let broker = Broker::start_with(
        1,
        &[
            ("kafka.consumer_min_session_timeout", "45s"),
            ("kafka.consumer_max_session_timeout", "60s"),
        ],
    )
    .await;
    let (wire, name) = (&mut broker.connect().await, "consumer.session.timeout.ms");
    set(wire, GROUP, name, "60000").await;
    for value in ["44999", "60001"] {
        let message = format!("{name} must be in the range 45000 to 60000 inclusive.");
        assert_eq!(
            alter(wire, GROUP, &[(name, Some(value))]).await,
            (InvalidConfig.code(), message)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_remote_storage_enable_removes_an_explicit_false() {
    let (_broker, mut wire) = with_topic().await;
    let name = "remote.storage.enable";
    let default = describe(&mut wire, T, name).await.config_source;
    for value in [Some("false"), None] {
        assert_eq!(
            alter(&mut wire, T, &[(name, value)]).await,
            (0, String::new())
        );
        let source = describe(&mut wire, T, name).await.config_source;
        assert_eq!(source == default, value.is_none());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mirroring_a_compacted_topic_of_imprint_leaves_compaction_on() {
    let (_broker, mut wire) = with_topic().await;
    let name = "imprint.compaction";
    for _ in 0..2 {
        let synced = [("cleanup.policy", Some("compact")), (name, None)];
        assert_eq!(alter(&mut wire, T, &synced).await, (0, String::new()));
        let config = describe(&mut wire, T, name).await;
        assert_eq!(config.value.as_deref(), Some("true"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn share_group_configs_are_checked_and_default_to_node_settings() {
    let broker = Broker::start_with(1, &[("queues.lock_duration", "7s")]).await;
    let wire = &mut broker.connect().await;
    let (lock, start) = ("share.record.lock.duration.ms", "share.auto.offset.reset");
    let dead_letters = "errors.deadletterqueue.topic.name";
    for (name, valid, invalid) in [
        (lock, "1000", &["999", "3600001"][..]),
        ("share.delivery.count.limit", "25", &["1", "26"]),
        ("share.partition.max.record.locks", "100", &["99", "10001"]),
        ("share.heartbeat.interval.ms", "44999", &["45000"]),
        ("share.isolation.level", "read_committed", &["x"]),
        (
            start,
            "by_duration:P1DT2H3.5S",
            &[
                "none",
                "by_duration:",
                "by_duration:-PT1H",
                "by_duration:P1M",
            ],
        ),
        (dead_letters, "dead", &["@groups", "__x", "a b"]),
    ] {
        set(wire, GROUP, name, valid).await;
        for value in invalid {
            let (code, message) = alter(wire, GROUP, &[(name, Some(value))]).await;
            assert_eq!(code, InvalidConfig.code(), "{name}={value}: {message}");
        }
        assert_eq!(
            describe(wire, GROUP, name).await.value.as_deref(),
            Some(valid)
        );
    }
    let default = format!("group.{lock}");
    assert_eq!(
        synonyms(wire, GROUP, lock).await,
        format!("8:{lock}=1000 5:{default}=7000")
    );
    assert_eq!(
        synonyms(wire, BROKER, &default).await,
        format!("4:{default}=7000")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_defaults_of_all_brokers_are_the_clusters_settings_and_change_only_new_topics() {
    let (broker, mut wire) = with_topic().await;
    let edits = [
        ("log.retention.ms", Some("3600000")),
        ("num.io.threads", Some("9")),
        ("num.partitions", Some("4")),
    ];
    assert_eq!(
        alter(&mut wire, ALL_BROKERS, &edits).await,
        (0, String::new())
    );
    for resource in [ALL_BROKERS, BROKER] {
        assert_eq!(
            synonyms(&mut wire, resource, "log.retention.ms").await,
            "3:log.retention.ms=3600000"
        );
    }
    broker.create_topic("new", 1).await;
    assert!(
        synonyms(&mut wire, (2, "new"), "retention.ms")
            .await
            .starts_with("1:retention.ms=3600000")
    );
    assert_eq!(
        synonyms(&mut wire, T, "retention.ms").await,
        "5:log.retention.ms=-1"
    );
    let (code, message) = alter(&mut wire, BROKER, &edits[2..]).await;
    assert!(
        code == 42 && message.contains("--entity-default"),
        "{message}"
    );
    let (code, message) = alter(&mut wire, ALL_BROKERS, &[("auth.required", None)]).await;
    assert!(code != 0 && message.contains("cluster config"), "{message}");
    let partly_wrong = [("num.partitions", Some("8")), ("num.io.threads", Some("x"))];
    assert_ne!(alter(&mut wire, ALL_BROKERS, &partly_wrong).await.0, 0);
    assert_eq!(
        synonyms(&mut wire, BROKER, "num.partitions").await,
        "3:num.partitions=4"
    );
    assert_eq!(
        alter(&mut wire, ALL_BROKERS, &[("num.partitions", None)])
            .await
            .0,
        0
    );
    assert_eq!(
        synonyms(&mut wire, BROKER, "num.partitions").await,
        "5:num.partitions=1"
    );
}
