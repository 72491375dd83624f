//! Logins that a node puts off, with errors that clients retry: after too many failures, and without the controller.

use super::{PASSWORD, Secured, connect};
use base64::prelude::{BASE64_STANDARD, Engine};
use imprint_client::Credentials;
use imprint_corpus::eventually;
use imprint_proto::v1::{self, access_service_client::AccessServiceClient};
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use std::time::Duration;
use tonic::{Code, Request, Status, transport::Channel};

fn with_password(user: &str, password: &str) -> Request<v1::WhoAmIRequest> {
    let mut request = Request::new(v1::WhoAmIRequest {});
    let basic = BASE64_STANDARD.encode(format!("{user}:{password}"));
    let header = format!("Basic {basic}").parse().unwrap();
    request.metadata_mut().insert("authorization", header);
    request
}

/// One attempt.
async fn log_in(channel: &Channel, request: Request<v1::WhoAmIRequest>) -> Result<(), Status> {
    let mut client = AccessServiceClient::new(channel.clone());
    client.who_am_i(request).await.map(drop)
}

async fn fail_until_limited(channel: &Channel, user: &str) {
    eventually!("the limit", {
        let refused = log_in(channel, with_password(user, "an old one")).await;
        let refused = refused.unwrap_err();
        if refused.code() == Code::Unauthenticated {
            assert_eq!(refused.message(), "wrong user name or password");
            return None;
        }
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert_eq!(
            refused.metadata().get("imprint-reason").unwrap(),
            "LOGINS_LIMITED"
        );
        Some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_logins_delay_the_right_password_and_never_fail_it() {
    let secured = Secured::start(1).await;
    let old = secured.channels().remove(0);
    for user in ["nobody", "admin"] {
        fail_until_limited(&old, user).await;
    }
    secured.admin.access().who_am_i().await.unwrap();
    for _ in 0..2 {
        fail_until_limited(&old, "admin").await;
        let fresh = connect(&secured.broker, Credentials::password("admin", PASSWORD));
        fresh.access().who_am_i().await.unwrap();
    }

    // Kafka clients give up after any error code, and reconnect after a disconnect.
    eventually!("a Kafka login meets the limit", {
        let mut wire = secured.broker.connect().await;
        let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
        wire.call(1, &handshake).await;
        fail_until_limited(&old, "admin").await;
        let message = format!("\0admin\0{PASSWORD}");
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        wire.send(1, &request).await;
        let Some(response) = wire.receive_frame().await else {
            return Some(());
        };
        assert_eq!(response[4..6], [0, 0], "the error code");
        None
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_controller_stops_serving_stored_users_after_the_limit() {
    let mut secured = Secured::start_with(3, &[("auth.max_staleness", "2s")]).await;
    let user = secured.user_with(&[]).await;
    let channel = secured.channels().remove(0);
    let as_user = async || log_in(&channel, user.request(v1::WhoAmIRequest {})).await;
    tokio::time::sleep(Duration::from_millis(2500)).await;
    eventually!("an idle node stays fresh", as_user().await).await;
    let mut wire = secured.kafka(1, &user).await;

    for node in secured.broker.cluster.nodes.split_off(1) {
        node.shutdown().await;
    }
    let refused = eventually!("the limit", as_user().await.err()).await;
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(
        refused.message().contains("auth.max_staleness"),
        "{refused}"
    );
    assert_eq!(wire.receive_frame().await, None);
    log_in(&channel, with_password("admin", PASSWORD))
        .await
        .unwrap();
}
