//! SASL's state machine, and Kafka's ACL calls. SCRAM is tested with real clients.

use super::{PASSWORD, Secured, acl, sasl_plain};
use imprint_proto::v1::{
    self,
    AclResource::{Cluster, Topic},
    AclRight::{Admin, Read, Write},
};
use kafka_protocol::messages::{
    CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest, MetadataRequest,
    SaslHandshakeRequest, create_acls_request::AclCreation, delete_acls_request::DeleteAclsFilter,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_closes_unless_its_sasl_exchange_succeeds() {
    let secured = Secured::start(1).await;
    let handshake =
        |name: &'static str| SaslHandshakeRequest::default().with_mechanism(name.into());
    for message in [
        "\0admin\0a wrong one".into(),
        format!("other\0admin\0{PASSWORD}"),
        String::new(),
    ] {
        let mut wire = secured.broker.connect().await;
        assert_eq!(sasl_plain(&mut wire, message).await, 58);
        assert_eq!(wire.receive_frame().await, None);
    }

    let unknown = secured
        .broker
        .connect()
        .await
        .call(1, &handshake("GSSAPI"))
        .await;
    assert_eq!((unknown.error_code, unknown.mechanisms.len()), (33, 3));

    let mut unfinished = secured.broker.connect().await;
    unfinished.call(1, &handshake("SCRAM-SHA-256")).await;
    unfinished.send(9, &MetadataRequest::default()).await;
    assert_eq!(unfinished.receive_frame().await, None);

    let mut large = secured.broker.connect().await;
    large
        .send(1, &handshake("").with_mechanism("A".repeat(9000).into()))
        .await;
    assert_eq!(large.receive_frame().await, None);

    let mut bare = secured.broker.connect().await;
    bare.call(0, &handshake("PLAIN")).await;
    bare.send_frame(format!("admin\0admin\0{PASSWORD}").as_bytes())
        .await;
    assert!(bare.receive_frame().await.unwrap().is_empty());
    assert_eq!(
        bare.call(0, &MetadataRequest::default()).await.topics.len(),
        1
    );
    assert_eq!(bare.call(1, &handshake("PLAIN")).await.error_code, 34);
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_acls_are_native_acls_and_are_never_widened() {
    let mut secured = Secured::start(1).await;
    let (admin, name) = (
        secured.user_with(&[(Admin, Cluster)]).await,
        secured.user_with(&[]).await.name,
    );
    let mut wire = secured.kafka(1, &admin).await;
    let topic = |pattern, topic: &'static str, operation| {
        AclCreation::default()
            .with_resource_type(2)
            .with_resource_pattern_type(pattern)
            .with_resource_name(topic.into())
            .with_principal(format!("User:{name}").into())
            .with_host("*".into())
            .with_operation(operation)
            .with_permission_type(3)
    };
    let (literal, prefixed, all, read, write, delete, deny) = (3, 4, 2, 3, 4, 6, 2);
    let creations = vec![
        topic(literal, "*", read),
        topic(prefixed, "a.", write),
        topic(literal, "b", all),
        topic(literal, "c", delete),
        topic(literal, "c", read).with_permission_type(deny),
        topic(literal, "c", read).with_host("127.0.0.1".into()),
        topic(prefixed, "", all),
    ];
    let created = wire
        .call(3, &CreateAclsRequest::default().with_creations(creations))
        .await;
    let codes: Vec<i16> = created
        .results
        .iter()
        .map(|result| result.error_code)
        .collect();
    assert_eq!(codes, [0, 0, 0, 42, 42, 42, 42]);
    let prefix = |right, start| v1::Acl {
        prefix: true,
        ..acl(&name, (right, Topic), start)
    };
    let expected = [
        prefix(Read, ""),
        prefix(Write, "a."),
        acl(&name, (Admin, Topic), "b"),
    ];
    assert_eq!(
        secured.admin.access().list_acls(Some(&name)).await.unwrap(),
        expected
    );

    let matching = DeleteAclsFilter::default()
        .with_resource_type_filter(2)
        .with_pattern_type_filter(2)
        .with_resource_name_filter(Some("a.1".into()))
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let deleted = wire
        .call(
            3,
            &DeleteAclsRequest::default().with_filters(vec![matching]),
        )
        .await;
    assert_eq!(deleted.filter_results[0].matching_acls.len(), 2);
    let any = DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_pattern_type_filter(1)
        .with_resource_name_filter(None)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1);
    let left = wire.call(3, &any).await.resources;
    let names: Vec<&str> = left.iter().map(|one| one.resource_name.as_str()).collect();
    assert_eq!(names, ["kafka-cluster", "b"]);
}
