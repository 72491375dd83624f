//! SASL's state machine, and who gets a producer id. SCRAM is tested with real clients.

use super::{PASSWORD, Secured, acl, binding, sasl_plain};
use imprint_proto::v1::{self, AclResource, AclRight, BindingOperation, BindingResource};
use kafka_protocol::messages::{InitProducerIdRequest, MetadataRequest, SaslHandshakeRequest};

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_id_needs_a_writable_topic_or_idempotent_write() {
    let mut secured = Secured::start(1).await;
    let grant = |right| vec![acl("", (right, AclResource::Topic), "ab")];
    let write = |name, prefix, deny| v1::Binding {
        prefix,
        deny,
        ..binding("", BindingOperation::Write, BindingResource::Topic, name)
    };
    let idempotent = binding(
        "",
        BindingOperation::IdempotentWrite,
        BindingResource::Cluster,
        "kafka-cluster",
    );
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    for (acls, bindings, code) in [
        (grant(AclRight::Read), vec![], 31),
        (grant(AclRight::Write), vec![], 0),
        (grant(AclRight::Write), vec![write("a", true, true)], 31),
        (
            vec![],
            vec![write("a", true, false), write("a", false, true)],
            0,
        ),
        (
            vec![],
            vec![write("a", true, false), write("*", false, true)],
            31,
        ),
        (vec![], vec![idempotent], 0),
    ] {
        let case = format!("{acls:?} {bindings:?}");
        let user = secured.bound_user(acls, bindings).await;
        let response = secured.kafka(1, &user).await.call(4, &request).await;
        assert_eq!(response.error_code, code, "{case}");
    }
}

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
