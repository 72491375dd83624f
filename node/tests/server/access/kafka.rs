//! SASL's state machine. SCRAM is tested with real clients.

use super::{PASSWORD, Secured, sasl_plain};
use kafka_protocol::messages::{MetadataRequest, SaslHandshakeRequest};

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
