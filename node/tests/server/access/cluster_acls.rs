//! Kafka ACLs on the cluster, which give no right on what is in it.

use super::{Secured, User, X};
use imprint_proto::v1::{
    self, AclResource, AclRight, backup_service_client::BackupServiceClient,
    log_service_client::LogServiceClient,
};
use kafka_protocol::messages::{
    CreateAclsRequest, CreateTopicsRequest, DeleteAclsRequest, FetchRequest, MetadataRequest,
    TopicName,
    create_acls_request::AclCreation,
    create_topics_request::CreatableTopic,
    delete_acls_request::DeleteAclsFilter,
    fetch_request::{FetchPartition, FetchTopic},
};
use tonic::Code;

const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DESCRIBE: i8 = 8;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

fn on_cluster(user: &User, operation: i8) -> DeleteAclsFilter {
    DeleteAclsFilter::default()
        .with_resource_type_filter(4)
        .with_pattern_type_filter(3)
        .with_resource_name_filter(Some("kafka-cluster".into()))
        .with_principal_filter(Some(format!("User:{}", user.name).into()))
        .with_host_filter(Some("*".into()))
        .with_operation(operation)
        .with_permission_type(3)
}

fn creation(binding: DeleteAclsFilter) -> CreateAclsRequest {
    let creation = AclCreation::default()
        .with_resource_type(binding.resource_type_filter)
        .with_resource_pattern_type(binding.pattern_type_filter)
        .with_resource_name(binding.resource_name_filter.unwrap())
        .with_principal(binding.principal_filter.unwrap())
        .with_host(binding.host_filter.unwrap())
        .with_operation(binding.operation)
        .with_permission_type(binding.permission_type);
    CreateAclsRequest::default().with_creations(vec![creation])
}

/// The error code of a fetch from [`X`], and the number of topics that the user sees.
async fn reach(secured: &Secured, user: &User) -> (i16, usize) {
    let mut wire = secured.kafka(1, user).await;
    let topic = FetchTopic::default()
        .with_topic(TopicName(X.into()))
        .with_partitions(vec![FetchPartition::default()]);
    let fetch = FetchRequest::default().with_topics(vec![topic]);
    let code = wire.call(11, &fetch).await.responses[0].partitions[0].error_code;
    let all = MetadataRequest::default().with_topics(None);
    (code, wire.call(9, &all).await.topics.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_acl_on_the_cluster_opens_no_topic() {
    let mut secured = Secured::start(1).await;
    let owner = [(AclRight::Admin, AclResource::Cluster)];
    let owner = secured.user_with(&owner).await;
    let user = secured.user_with(&[]).await;
    let mut admin = secured.kafka(1, &owner).await;
    let channel = secured.channels().remove(0);
    for operation in [ALL, READ, WRITE, CREATE, DESCRIBE] {
        let binding = on_cluster(&user, operation);
        let granted = admin.call(3, &creation(binding.clone())).await;
        assert_eq!(granted.results[0].error_code, 0);

        let reached = reach(&secured, &user).await;
        assert_eq!(reached, (TOPIC_AUTHORIZATION_FAILED, 0), "{operation}");
        let poll = user.request(v1::PollRequest {
            topic: X.into(),
            ..Default::default()
        });
        let polled = LogServiceClient::new(channel.clone()).poll(poll).await;
        assert_eq!(polled.unwrap_err().code(), Code::PermissionDenied);
        let backup = BackupServiceClient::new(channel.clone())
            .export_offsets(user.request(v1::ExportOffsetsRequest::default()))
            .await;
        assert_eq!(backup.unwrap_err().code(), Code::PermissionDenied);

        let topic = CreatableTopic::default()
            .with_name(TopicName(format!("new-{operation}").into()))
            .with_num_partitions(1)
            .with_replication_factor(1);
        let create = CreateTopicsRequest::default().with_topics(vec![topic]);
        let mut wire = secured.kafka(1, &user).await;
        let expected = match operation {
            ALL | CREATE => 0,
            _ => TOPIC_AUTHORIZATION_FAILED,
        };
        assert_eq!(wire.call(5, &create).await.topics[0].error_code, expected);
        let manages = wire.call(3, &creation(binding.clone())).await;
        assert_eq!(manages.results[0].error_code == 0, operation == ALL);

        let revoke = DeleteAclsRequest::default().with_filters(vec![binding]);
        let revoked = admin.call(3, &revoke).await;
        assert_eq!(revoked.filter_results[0].matching_acls.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_native_right_on_the_cluster_holds_until_kafka_deletes_it() {
    let mut secured = Secured::start(1).await;
    let owner = [(AclRight::Admin, AclResource::Cluster)];
    let owner = secured.user_with(&owner).await;
    let user = [(AclRight::Read, AclResource::Cluster)];
    let user = secured.user_with(&user).await;
    assert_eq!(reach(&secured, &user).await, (0, 1));
    let revoke = DeleteAclsRequest::default().with_filters(vec![on_cluster(&user, READ)]);
    secured.kafka(1, &owner).await.call(3, &revoke).await;
    let reached = reach(&secured, &user).await;
    assert_eq!(reached, (TOPIC_AUTHORIZATION_FAILED, 0));
}
