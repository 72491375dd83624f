//! The limits of a tenant, through Kafka's calls.

use super::{configs::alter, *};
use imprint_corpus::eventually;
use imprint_proto::v1;
use kafka_protocol::{
    ResponseError::PolicyViolation,
    messages::{
        CreatePartitionsRequest, CreateTopicsRequest, InitProducerIdRequest, MetadataRequest,
        create_partitions_request::CreatePartitionsTopic, create_topics_request::CreatableTopic,
        metadata_request::MetadataRequestTopic,
    },
};

async fn set_tenant(broker: &Broker, tenant: v1::Tenant) {
    let request = v1::SetTenantRequest {
        tenant: Some(v1::Tenant {
            prefix: "a.".into(),
            ..tenant
        }),
        ..Default::default()
    };
    broker.client.tenants().set(request).await.expect("set");
}

async fn create(wire: &mut Wire, name: &str, partitions: i32, validate_only: bool) -> i16 {
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(partitions)
        .with_replication_factor(-1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(30_000)
        .with_validate_only(validate_only);
    wire.call(5, &request).await.topics[0].error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn no_kafka_call_takes_a_tenant_beyond_its_partitions_or_settings() {
    let broker = Broker::start_with(1, &[("kafka.auto_create_topics", "true")]).await;
    let tenant = v1::Tenant {
        max_partitions: Some(2),
        default_settings: [("retention.ms".to_owned(), "1d".to_owned())].into(),
        allowed_settings: [("retention.ms".to_owned(), "..7d".to_owned())].into(),
        ..Default::default()
    };
    set_tenant(&broker, tenant).await;
    let (mut wire, refused) = (broker.connect().await, PolicyViolation.code());
    for validate_only in [true, false] {
        assert_eq!(create(&mut wire, "a.t", 3, validate_only).await, refused);
        assert_eq!(create(&mut wire, "a.t", 2, validate_only).await, 0);
    }
    let topic = broker.client.admin().get_topic("a.t").await;
    assert_eq!(topic.expect("created").settings["retention_ms"], "86400000");

    let more = CreatePartitionsTopic::default()
        .with_name(topic_name("a.t"))
        .with_count(3)
        .with_assignments(None);
    let grow = CreatePartitionsRequest::default()
        .with_topics(vec![more])
        .with_timeout_ms(30_000);
    assert_eq!(wire.call(3, &grow).await.results[0].error_code, refused);
    let missing = MetadataRequestTopic::default().with_name(Some(topic_name("a.auto")));
    let metadata = MetadataRequest::default()
        .with_topics(Some(vec![missing]))
        .with_allow_auto_topic_creation(true);
    assert_eq!(wire.call(9, &metadata).await.topics[0].error_code, refused);
    let (code, message) = alter(&mut wire, (2, "a.t"), &[("retention.ms", Some("-1"))]).await;
    assert!(
        code == refused && message.contains("allows only ..7d"),
        "{code}: {message}"
    );
    assert_eq!(create(&mut wire, "b.t", 3, false).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn of_concurrent_creations_only_those_that_fit_succeed() {
    let broker = Broker::start().await;
    let tenant = v1::Tenant {
        max_partitions: Some(3),
        ..Default::default()
    };
    set_tenant(&broker, tenant).await;
    let topics = (0..8).map(|number| {
        CreatableTopic::default()
            .with_name(topic_name(&format!("a.{number}")))
            .with_num_partitions(1)
            .with_replication_factor(-1)
    });
    // The topics of one request are committed concurrently.
    let request = CreateTopicsRequest::default()
        .with_topics(topics.collect())
        .with_timeout_ms(30_000);
    for validate_only in [true, false] {
        let request = request.clone().with_validate_only(validate_only);
        let results = broker.connect().await.call(5, &request).await.topics;
        let count = |code: i16| results.iter().filter(|it| it.error_code == code).count();
        assert_eq!((count(0), count(PolicyViolation.code())), (3, 5));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_tenant_refuses_new_batches_also_after_a_restart_and_acknowledges_retries() {
    let broker = Broker::start().await;
    let tenant = v1::Tenant {
        max_bytes: Some(10_000),
        ..Default::default()
    };
    set_tenant(&broker, tenant).await;
    broker.create_topic("a.t", 1).await;
    let mut wire = broker.connect().await;
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let producer_id = wire.call(4, &init).await.producer_id.0;
    let numbered = |sequence: i32| {
        batch(&[Record {
            producer_id,
            producer_epoch: 0,
            sequence,
            ..record(0, &[7; 20_000])
        }])
    };
    assert_eq!(wire.produce("a.t", 0, numbered(0)).await, (0, 0));
    let tenants = broker.client.tenants();
    eventually!(
        "the controller records the size",
        tenants.describe("a.").await.expect("described").state(),
        |state| *state == v1::TenantState::Full
    )
    .await;
    let refused = (PolicyViolation.code(), -1);
    assert_eq!(wire.produce("a.t", 0, numbered(1)).await, refused);
    assert_eq!(wire.produce("a.t", 0, numbered(0)).await, (0, 0));
    let fetched = wire.fetch(12, &fetch_request("a.t", &[0], 0)).await;
    assert_eq!(records_in(&fetched).len(), 1);
    let page =
        crate::cluster::page(broker.cluster.nodes[0].addresses().http.port, "/metrics").await;
    assert!(
        page.contains("imprint_tenant_full{tenant=\"a.\"} 1"),
        "{page}"
    );

    drop((wire, tenants));
    let broker = broker.restart().await;
    let mut wire = broker.connect().await;
    let first_answer = eventually!(
        "the partition has a leader",
        wire.produce("a.t", 0, numbered(1)).await,
        |answer| *answer == refused || answer.0 == 0
    )
    .await;
    assert_eq!(first_answer, refused);

    broker.trim("a.t", 0, 1).await;
    eventually!(
        "the trim frees the space",
        wire.produce("a.t", 0, numbered(1)).await,
        |answer| *answer == (0, 1)
    )
    .await;
}
