//! Kafka's ACL bindings: what they allow and deny in both protocols, and how they are listed and removed.

use super::{Secured, User, X, acl, binding};
use crate::kafka::{self, Broker, Wire, fetch_request, record};
use crate::streams::batch;
use imprint_proto::v1::{
    self, AclResource, AclRight,
    BindingOperation::{self, *},
    BindingResource::{Cluster, Topic},
    backup_service_client::BackupServiceClient,
    log_service_client::LogServiceClient,
};
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, MetadataRequest,
    create_acls_request::AclCreation, delete_acls_request::DeleteAclsFilter,
    metadata_request::MetadataRequestTopic,
};
use tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};
use tonic::{Code, transport::Channel};

const OWNER: super::Need = (AclRight::Admin, AclResource::Cluster);
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

fn allow(user: &str, operation: BindingOperation) -> v1::Binding {
    binding(user, operation, Topic, X)
}

fn deny(user: &str, operation: BindingOperation) -> v1::Binding {
    v1::Binding {
        deny: true,
        ..allow(user, operation)
    }
}

fn from(host: &str, binding: v1::Binding) -> v1::Binding {
    v1::Binding {
        host: host.into(),
        ..binding
    }
}

fn prefixed(name: &str, binding: v1::Binding) -> v1::Binding {
    v1::Binding {
        name: name.into(),
        prefix: true,
        ..binding
    }
}

fn send() -> v1::SendRequest {
    v1::SendRequest {
        topic: X.into(),
        batch: batch(b"sample"),
        ..Default::default()
    }
}

fn streamed() -> v1::SendStreamRequest {
    v1::SendStreamRequest {
        topic: X.into(),
        batch: batch(b"sample"),
        ..Default::default()
    }
}

fn creation(binding: &v1::Binding) -> AclCreation {
    AclCreation::default()
        .with_resource_type(binding.resource as i8)
        .with_resource_name(binding.name.clone().into())
        .with_resource_pattern_type(if binding.prefix { 4 } else { 3 })
        .with_principal(binding.principal.clone().into())
        .with_host(binding.host.clone().into())
        .with_operation(binding.operation as i8)
        .with_permission_type(if binding.deny { 2 } else { 3 })
}

async fn create(wire: &mut Wire, bindings: &[v1::Binding]) -> Vec<i16> {
    let request =
        CreateAclsRequest::default().with_creations(bindings.iter().map(creation).collect());
    let results = wire.call(3, &request).await.results;
    results.iter().map(|result| result.error_code).collect()
}

/// The codes of the operations that Metadata reports for [`X`]; none if the topic is refused.
async fn operations(wire: &mut Wire) -> Vec<i32> {
    let topic = MetadataRequestTopic::default().with_name(Some(kafka::topic_name(X)));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    let request = request.with_include_topic_authorized_operations(true);
    let bits = wire.call(10, &request).await.topics[0].topic_authorized_operations;
    (0..31).filter(|code| bits & (1 << code) != 0).collect()
}

/// Whether a native write succeeds, which must be the same at every node.
async fn writes(secured: &Secured, user: &User) -> bool {
    let mut codes = Vec::new();
    for channel in secured.channels() {
        let sent = LogServiceClient::new(channel)
            .send(user.request(send()))
            .await;
        codes.push(sent.err().map(|status| status.code()));
    }
    codes.dedup();
    assert!(
        matches!(codes[..], [None | Some(Code::PermissionDenied)]),
        "{codes:?}"
    );
    codes == [None]
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_decide_as_in_kafka_at_every_node() {
    let mut secured = Secured::start(3).await;
    let user = secured.user_with(&[]).await;
    let (me, access) = (user.name.as_str(), secured.admin.access());
    let mut wire = secured.kafka(2, &user).await;
    let but_write = &[
        Read,
        Create,
        Delete,
        Alter,
        Describe,
        DescribeConfigs,
        AlterConfigs,
    ][..];
    let writer = &[Write, Describe][..];
    for (bindings, expected) in [
        (vec![allow(me, Write)], writer),
        (vec![allow("*", Write)], writer),
        (vec![allow("another", Write)], &[]),
        (vec![allow(me, Delete)], &[Delete, Describe]),
        (vec![allow(me, Create), allow(me, DescribeConfigs)], &[]),
        (
            vec![allow(me, Alter), allow(me, AlterConfigs)],
            &[Alter, Describe, DescribeConfigs, AlterConfigs],
        ),
        (vec![allow(me, All), deny("*", Write)], but_write),
        (vec![allow(me, Write), deny(me, Read)], writer),
        (vec![allow(me, Write), prefixed(X, deny(me, All))], &[]),
        (
            vec![
                binding(me, Write, Topic, "*"),
                prefixed("xy", deny(me, All)),
            ],
            writer,
        ),
        (vec![prefixed("*", allow(me, Write))], &[]),
        (vec![binding(me, All, Cluster, "kafka-cluster")], &[]),
        (vec![from("127.0.0.1", allow(me, Write))], writer),
        (vec![from("127.0.0.0/8", allow(me, Write))], writer),
        (vec![from("192.0.2.1", allow(me, Write))], &[]),
        (
            vec![allow(me, Write), from("192.0.2.0/24", deny(me, Write))],
            writer,
        ),
        (
            vec![allow(me, All), from("127.0.0.1", deny(me, Write))],
            but_write,
        ),
    ] {
        access.create_bindings(bindings.clone()).await.unwrap();
        let codes = Vec::from_iter(expected.iter().map(|operation| *operation as i32));
        assert_eq!(operations(&mut wire).await, codes, "{bindings:?}");
        assert_eq!(
            writes(&secured, &user).await,
            expected.contains(&Write),
            "{bindings:?}"
        );
        assert_eq!(
            access
                .delete_bindings(bindings.clone())
                .await
                .unwrap()
                .len(),
            bindings.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denial_outranks_a_grant_in_streams_settings_and_backups() {
    let mut secured = Secured::start(1).await;
    let user = secured.user_with(&[OWNER]).await;
    let (access, channel) = (secured.admin.access(), secured.channels().remove(0));
    let mut backups = BackupServiceClient::new(channel.clone());
    let mut backup = async || {
        backups
            .get_checkpoint(user.request(v1::GetCheckpointRequest::default()))
            .await
    };
    let requests = tokio_stream::once(streamed()).chain(tokio_stream::pending());
    let stream = LogServiceClient::new(channel)
        .send_stream(user.request(requests))
        .await;
    let mut stream = stream.unwrap().into_inner();
    stream.message().await.unwrap();

    access
        .create_bindings(vec![deny("*", Write)])
        .await
        .unwrap();
    assert_eq!(
        stream.filter_map(Result::err).next().await.unwrap().code(),
        Code::PermissionDenied
    );
    backup().await.unwrap();

    let settings = async |client: &imprint_client::Client| {
        client
            .admin()
            .list_topics()
            .await
            .unwrap()
            .remove(0)
            .settings
    };
    let client = secured.client(&user);
    assert!(!settings(&client).await.is_empty());
    access
        .create_bindings(vec![deny("*", DescribeConfigs)])
        .await
        .unwrap();
    assert!(
        settings(&client)
            .await
            .keys()
            .all(|name| name == "max_batch_bytes")
    );
    assert_eq!(backup().await.unwrap_err().code(), Code::PermissionDenied);
    // No ACL binds a user of `auth.admins`.
    assert!(!settings(&secured.admin).await.is_empty());
    assert_eq!(client.access().who_am_i().await.unwrap().bindings.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_logins_only_denials_count_and_they_survive_a_restart() {
    let broker = Broker::start().await;
    broker.create_topic(X, 1).await;
    let mut wire = broker.connect().await;
    let one = || kafka::batch(&[record(1, b"sample")]);
    assert_eq!(
        create(&mut wire, &[allow("app", All), deny("app", Write)]).await,
        [0, 0]
    );
    assert_eq!(wire.produce(X, 0, one()).await.0, 0);

    let channel = Channel::from_shared(format!("http://{}", broker.cluster.servers())).unwrap();
    let (batches, requests) = tokio::sync::mpsc::unbounded_channel();
    batches.send(streamed()).unwrap();
    let mut log = LogServiceClient::new(channel.connect_lazy());
    let mut stream = log
        .send_stream(UnboundedReceiverStream::new(requests))
        .await
        .unwrap()
        .into_inner();
    stream.message().await.unwrap();

    assert_eq!(
        create(&mut wire, &[deny("*", Write), deny("ANONYMOUS", Read)]).await,
        [0, 0]
    );
    batches.send(streamed()).unwrap();
    assert_eq!(
        stream.filter_map(Result::err).next().await.unwrap().code(),
        Code::PermissionDenied
    );
    assert_eq!(
        log.send(send()).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    let lock_out = v1::Binding {
        deny: true,
        ..binding("*", All, Cluster, "kafka-cluster")
    };
    assert_eq!(create(&mut wire, &[lock_out]).await, [42]);

    drop((log, batches));
    let broker = broker.restart().await;
    assert_eq!(
        broker.client.access().list_bindings().await.unwrap().len(),
        4
    );
    let mut wire = broker.connect().await;
    assert_eq!(
        wire.produce(X, 0, one()).await.0,
        TOPIC_AUTHORIZATION_FAILED
    );
    let fetched = wire.fetch(11, &fetch_request(X, &[0], 0)).await;
    assert_eq!(fetched.error_code, TOPIC_AUTHORIZATION_FAILED);
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_read_back_as_created_and_filters_select_them() {
    let mut secured = Secured::start(1).await;
    let owner = secured.user_with(&[OWNER]).await;
    let mut wire = secured.kafka(1, &owner).await;
    let valid = [
        binding("CN=app,O=Acme\\, Inc.", AlterConfigs, Topic, "*"),
        prefixed("a.", from("10.0.0.0/8", deny("*", Delete))),
        binding("nobody", DescribeConfigs, Topic, "a.b"),
    ];
    let invalid = [
        binding("app", Read, Topic, ""),
        binding("app", Read, Cluster, "another"),
        binding("app", Unspecified, Topic, X),
        binding(&"u".repeat(600), Read, Topic, X),
        from("10.0.0.0/33", allow("app", Read)),
        v1::Binding {
            principal: "app".into(),
            ..allow("app", Read)
        },
    ];
    let codes = create(&mut wire, &[&valid[..], &invalid, &valid[..1]].concat()).await;
    assert_eq!(codes, [0, 0, 0, 42, 42, 42, 42, 42, 42, 0]);
    assert_eq!(secured.admin.access().list_bindings().await.unwrap(), valid);

    let any = DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(1)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let named = |pattern, name: &'static str| {
        any.clone()
            .with_pattern_type_filter(pattern)
            .with_resource_name_filter(Some(name.into()))
    };
    for (filter, expected) in [
        (any.clone(), &["*", "a.", "a.b", "kafka-cluster"][..]),
        (named(2, "a.b"), &["*", "a.", "a.b"]),
        (named(1, "a."), &["a."]),
        (named(3, "a."), &[]),
        (any.clone().with_permission_type(2), &["a."]),
        (any.clone().with_operation(DescribeConfigs as i8), &["a.b"]),
        (
            any.clone().with_principal_filter(Some("User:*".into())),
            &["a."],
        ),
        (any.clone().with_host_filter(Some("10.0.0.1".into())), &[]),
    ] {
        let found = wire.call(3, &filter).await.resources;
        assert_eq!(
            Vec::from_iter(found.iter().map(|one| one.resource_name.as_str())),
            expected,
            "{filter:?}"
        );
    }

    // The owner's own grant goes too, and must not end the request halfway.
    let all = DeleteAclsFilter::default()
        .with_resource_type_filter(1)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(1)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let filters = vec![
        all.clone().with_operation(0),
        all.clone().with_permission_type(2),
        all,
    ];
    let deleted = wire
        .call(3, &DeleteAclsRequest::default().with_filters(filters))
        .await
        .filter_results;
    let deleted = Vec::from_iter(
        deleted
            .iter()
            .map(|one| (one.error_code, one.matching_acls.len())),
    );
    assert_eq!(deleted, [(42, 0), (0, 1), (0, 4)]);
    assert_eq!(secured.admin.access().list_bindings().await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn revoking_a_right_or_deleting_its_user_removes_an_allowance() {
    let mut secured = Secured::start(1).await;
    let (user, access) = (secured.user_with(&[]).await, secured.admin.access());
    let me = user.name.as_str();
    access
        .create_bindings(vec![allow(me, Write), allow(me, Alter), deny(me, Read)])
        .await
        .unwrap();
    let shown = vec![acl(me, (AclRight::Write, AclResource::Topic), X)];
    assert_eq!(access.list_acls(None).await.unwrap(), shown);
    assert_eq!(access.revoke(shown.clone()).await.unwrap(), shown);
    assert!(!writes(&secured, &user).await);
    access.delete_user(me).await.unwrap();
    assert_eq!(access.list_bindings().await.unwrap(), [deny(me, Read)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_are_bounded_in_bytes() {
    let broker = Broker::start().await;
    let access = broker.client.access();
    let large = |round: u32| {
        (0..1000)
            .map(move |at| binding(&format!("{round}{at:0>460}"), Read, Topic, &"t".repeat(255)))
            .collect()
    };
    for round in 0..2 {
        access.create_bindings(large(round)).await.unwrap();
    }
    let refused = access.create_bindings(large(2)).await.unwrap_err();
    assert_eq!(refused.reason(), Some("ACCESS_LIMIT"));
    assert!(
        refused.to_string().contains("the limit is 2097152"),
        "{refused}"
    );
    assert_eq!(access.list_bindings().await.unwrap().len(), 2000);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_the_denials_of_a_user_who_exists_already() {
    let with_user = async || {
        let broker = Broker::start().await;
        let user = v1::CreateUserRequest {
            name: "app".into(),
            ..Default::default()
        };
        broker.client.access().create_user(user).await.unwrap();
        let channel = Channel::from_shared(format!("http://{}", broker.cluster.servers()));
        let backups = BackupServiceClient::new(channel.unwrap().connect_lazy());
        (broker, backups)
    };
    let (old, mut backups) = with_user().await;
    let bindings = vec![allow("*", Read), deny("app", Read), allow("app", Write)];
    let access = old.client.access();
    access.create_bindings(bindings.clone()).await.unwrap();
    let checkpoint = backups.get_checkpoint(v1::GetCheckpointRequest::default());
    let begin = v1::BeginRestoreRequest {
        backup_id: "backup".into(),
        users: checkpoint.await.unwrap().into_inner().users,
        ..Default::default()
    };

    let (new, mut backups) = with_user().await;
    let begun = backups.begin_restore(begin).await.unwrap().into_inner();
    assert_eq!(begun.existing_users, ["app"]);
    let restored = new.client.access().list_bindings().await.unwrap();
    assert_eq!(restored, bindings[..2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_for_a_backup_needs_the_backup_right_and_no_denial_of_reading() {
    let mut secured = Secured::start(1).await;
    let nightly = secured
        .user_with(&[(AclRight::Backup, AclResource::Cluster)])
        .await;
    let reader = secured
        .user_with(&[(AclRight::Read, AclResource::Cluster)])
        .await;
    let mut log = LogServiceClient::new(secured.channels().remove(0));
    let mut refusal = async |user: &User| {
        let poll = v1::PollRequest {
            topic: X.into(),
            backup: true,
            ..Default::default()
        };
        log.poll(user.request(poll))
            .await
            .err()
            .map(|status| status.code())
    };
    assert_eq!(refusal(&nightly).await, None);
    assert_eq!(refusal(&reader).await, Some(Code::PermissionDenied));
    let access = secured.admin.access();
    access.create_bindings(vec![deny("*", Read)]).await.unwrap();
    assert_eq!(refusal(&nightly).await, Some(Code::PermissionDenied));
}
