//! Credentials on a node that needs none, a cluster that closes under its clients, old passwords, and connections that leak.

use super::{PASSWORD, Secured, X, binding, connect, sasl_plain};
use crate::kafka::Wire;
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_client::{Client, Code, Credentials};
use imprint_corpus::eventually;
use imprint_proto::v1::{self, BindingOperation, BindingResource};
use kafka_protocol::messages::{ApiVersionsRequest, SaslAuthenticateRequest, SaslHandshakeRequest};
use ring::{digest, hmac, pbkdf2};

const NEXT: &str = "the next password";

async fn create_bob(secured: &Secured) {
    let bob = v1::CreateUserRequest {
        name: "bob".into(),
        password: Some(PASSWORD.into()),
        ..Default::default()
    };
    secured.admin.access().create_user(bob).await.unwrap();
}

fn as_bob(secured: &Secured, password: &str) -> Client {
    connect(&secured.broker, Credentials::password("bob", password))
}

/// Whether SCRAM-SHA-256 accepts this password of bob's.
async fn scram(wire: &mut Wire, password: &str) -> bool {
    let handshake = SaslHandshakeRequest::default().with_mechanism("SCRAM-SHA-256".into());
    assert_eq!(wire.call(1, &handshake).await.error_code, 0);
    let saying = |text: String| SaslAuthenticateRequest::default().with_auth_bytes(text.into());
    let challenge = wire
        .call(2, &saying("n,,n=bob,r=nonce".into()))
        .await
        .auth_bytes;
    let challenge = String::from_utf8(challenge.to_vec()).unwrap();
    let parts = Vec::from_iter(challenge.split(',').map(|part| &part[2..]));
    let (salt, mut salted) = (STANDARD.decode(parts[1]).unwrap(), [0; 32]);
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        parts[2].parse().unwrap(),
        &salt,
        password.as_bytes(),
        &mut salted,
    );
    let sign = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
    };
    let (key, signed) = (
        sign(&salted, "Client Key"),
        format!("c=biws,r={}", parts[0]),
    );
    let stored = digest::digest(&digest::SHA256, key.as_ref());
    let signature = sign(
        stored.as_ref(),
        &format!("n=bob,r=nonce,{challenge},{signed}"),
    );
    let proof = Vec::from_iter(
        key.as_ref()
            .iter()
            .zip(signature.as_ref())
            .map(|(a, b)| a ^ b),
    );
    wire.call(2, &saying(format!("{signed},p={}", STANDARD.encode(proof))))
        .await
        .error_code
        == 0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_logins_verifies_those_that_it_gets_and_closing_ends_the_others() {
    let secured = Secured::start_with(1, &[("auth.required", "false")]).await;
    create_bob(&secured).await;
    let denial = v1::Binding {
        deny: true,
        ..binding("bob", BindingOperation::All, BindingResource::Topic, X)
    };
    secured
        .admin
        .access()
        .create_bindings(vec![denial])
        .await
        .unwrap();
    let code = async |password| {
        as_bob(&secured, password)
            .admin()
            .get_topic(X)
            .await
            .unwrap_err()
            .code()
    };
    assert_eq!(code(PASSWORD).await, Code::PermissionDenied);
    assert_eq!(code(NEXT).await, Code::Unauthenticated);
    let anonymous = &secured.broker.client;
    anonymous.admin().get_topic(X).await.unwrap();

    let mut wire = secured.broker.connect().await;
    assert_eq!(
        wire.call(
            3,
            &ApiVersionsRequest::default()
                .with_client_software_name("a".into())
                .with_client_software_version("1".into())
        )
        .await
        .error_code,
        0
    );
    let closing = v1::UpdateClusterConfigRequest {
        set: [("auth.required".into(), "true".into())].into(),
        ..Default::default()
    };
    secured
        .admin
        .admin()
        .update_cluster_config(closing)
        .await
        .unwrap();
    assert_eq!(
        anonymous.admin().get_topic(X).await.unwrap_err().code(),
        Code::Unauthenticated
    );
    assert!(wire.receive_frame().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kept_password_works_beside_the_new_one_until_its_time_or_a_plain_change() {
    let secured = Secured::start(1).await;
    create_bob(&secured).await;
    let works = async |password| {
        let by_scram = scram(&mut secured.broker.connect().await, password).await;
        (
            by_scram,
            as_bob(&secured, password).access().who_am_i().await.is_ok(),
        )
    };
    let rotate = async |password: &str, keep_old_ms| {
        let request = v1::RotatePasswordRequest {
            name: "bob".into(),
            password: password.into(),
            keep_old_ms,
        };
        secured.admin.access().rotate_password(request).await
    };
    let mut running = secured.broker.connect().await;
    assert!(scram(&mut running, PASSWORD).await);
    // The second call repeats the first.
    for _ in 0..2 {
        rotate(NEXT, 3_600_000).await.unwrap();
    }
    assert_eq!(
        [works(PASSWORD).await, works(NEXT).await],
        [(true, true); 2]
    );
    let metadata = kafka_protocol::messages::MetadataRequest::default();
    assert!(!running.call(9, &metadata).await.brokers.is_empty());

    let grant = v1::Acl {
        user: "bob".into(),
        right: v1::AclRight::Admin.into(),
        resource: v1::AclResource::Cluster.into(),
        ..Default::default()
    };
    secured.admin.access().grant(vec![grant]).await.unwrap();
    let token = v1::CreateTokenRequest {
        user: "bob".into(),
        ..Default::default()
    };
    let own = v1::UpdateUserRequest {
        name: "bob".into(),
        password: Some(PASSWORD.into()),
        ..Default::default()
    };
    let old = as_bob(&secured, PASSWORD);
    for refusal in [
        old.access().create_token(token.clone()).await.unwrap_err(),
        old.access().update_user(own).await.unwrap_err(),
    ] {
        assert!(refusal.to_string().contains("an old password"), "{refusal}");
    }
    old.backups().checkpoint().await.unwrap();
    as_bob(&secured, NEXT)
        .access()
        .create_token(token)
        .await
        .unwrap();

    rotate("a third password", 1).await.unwrap();
    eventually!("its time ends", works(NEXT).await == (false, false)).await;
    assert_eq!(works(PASSWORD).await, (true, true));
    assert!(rotate(NEXT, u64::MAX).await.is_err());
    let plain = v1::UpdateUserRequest {
        name: "bob".into(),
        password: Some(NEXT.into()),
        ..Default::default()
    };
    secured.admin.access().update_user(plain).await.unwrap();
    assert_eq!(
        [works(PASSWORD).await, works(NEXT).await],
        [(false, false), (true, true)]
    );
    assert!(running.receive_frame().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_leaks_connections_leaves_room_for_others_and_is_named() {
    let mut secured = Secured::start_with(1, &[("limits.max_connections", "64")]).await;
    let leaker = secured.user(Vec::new()).await;
    let (mut leaked, mut served) = (Vec::new(), 0);
    for _ in 0..58 {
        let client = secured.channels().remove(0);
        let mut access = v1::access_service_client::AccessServiceClient::new(client);
        match access.who_am_i(leaker.request(v1::WhoAmIRequest {})).await {
            Ok(_) => served += 1,
            Err(status) => assert!(status.message().contains("its share"), "{status}"),
        }
        leaked.push(access);
    }
    assert_eq!(served, 48);
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(secured.broker.connect().await);
    }
    let admin = connect(&secured.broker, Credentials::password("admin", PASSWORD));
    let problems = admin.admin().status().await.unwrap().problems.concat();
    assert!(
        problems.contains("connections of user \"user-0\", which has 48"),
        "{problems}"
    );
    admin.access().delete_user(&leaker.name).await.unwrap();
    // The node may still be full, and a connection gives way only after a second without a login.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    let mut wire = secured.broker.connect().await;
    assert_eq!(
        sasl_plain(&mut wire, format!("\0admin\0{PASSWORD}")).await,
        0
    );
}
