//! SCRAM credentials and quotas that are set through the Kafka protocol. Real clients test the SCRAM exchange.

use super::{PASSWORD, Secured, X, binding, connect, sasl_plain};
use crate::kafka::Wire;
use crate::streams::batch;
use imprint_client::Credentials;
use imprint_proto::v1::{
    self, AclResource, AclRight, BindingOperation, BindingResource,
    log_service_client::LogServiceClient,
};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, DescribeClientQuotasRequest,
    DescribeUserScramCredentialsRequest, MetadataRequest,
    alter_client_quotas_request::{EntityData, EntryData, OpData},
    alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
};
use ring::pbkdf2;
use tonic::Code;

const SHA_256: i8 = 1;
const SHA_512: i8 = 2;
const WRITE: &str = "producer_byte_rate";

async fn start() -> (Secured, Wire) {
    let secured = Secured::start(1).await;
    let mut wire = secured.broker.connect().await;
    assert_eq!(
        sasl_plain(&mut wire, format!("\0admin\0{PASSWORD}")).await,
        0
    );
    (secured, wire)
}

fn credential(mechanism: i8, password: &str) -> ScramCredentialUpsertion {
    let (algorithm, mut salted) = match mechanism {
        SHA_256 => (pbkdf2::PBKDF2_HMAC_SHA256, vec![0; 32]),
        _ => (pbkdf2::PBKDF2_HMAC_SHA512, vec![0; 64]),
    };
    pbkdf2::derive(
        algorithm,
        4096.try_into().unwrap(),
        b"salt",
        password.as_bytes(),
        &mut salted,
    );
    ScramCredentialUpsertion::default()
        .with_name("app".into())
        .with_mechanism(mechanism)
        .with_iterations(4096)
        .with_salt("salt".into())
        .with_salted_password(salted.into())
}

async fn set(wire: &mut Wire, credential: ScramCredentialUpsertion) -> i16 {
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![credential]);
    wire.call(0, &request).await.results[0].error_code
}

async fn delete(wire: &mut Wire, mechanism: i8) -> i16 {
    let deletion = ScramCredentialDeletion::default()
        .with_name("app".into())
        .with_mechanism(mechanism);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    wire.call(0, &request).await.results[0].error_code
}

/// Mechanism and iterations of all credentials.
async fn credentials(wire: &mut Wire) -> Vec<(i8, i32)> {
    let users = wire
        .call(0, &DescribeUserScramCredentialsRequest::default())
        .await
        .results;
    let infos = users.iter().flat_map(|user| &user.credential_infos);
    infos
        .map(|info| (info.mechanism, info.iterations))
        .collect()
}

async fn logs_in(secured: &Secured, password: &str) -> bool {
    let client = connect(&secured.broker, Credentials::password("app", password));
    client.access().who_am_i().await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scram_credential_makes_a_user_whose_latest_password_works_everywhere() {
    let (secured, mut admin) = start().await;
    let good = credential(SHA_256, "first");
    for (bad, code) in [
        (good.clone().with_iterations(4095), 93),
        (good.clone().with_iterations(16_385), 93),
        (good.clone().with_salted_password("short".into()), 93),
        (good.clone().with_salt(vec![0; 129].into()), 93),
        (good.clone().with_name("a b".into()), 93),
        (good.clone().with_name("admin".into()), 93),
        (good.clone().with_mechanism(3), 33),
    ] {
        assert_eq!(set(&mut admin, bad.clone()).await, code, "{bad:?}");
    }
    assert_eq!(set(&mut admin, good).await, 0);
    let mut app = secured.broker.connect().await;
    assert_eq!(sasl_plain(&mut app, "\0app\0first".into()).await, 0);

    // The salt is the same, and the login still ends.
    assert_eq!(set(&mut admin, credential(SHA_256, "second")).await, 0);
    app.send(9, &MetadataRequest::default()).await;
    assert_eq!(app.receive_frame().await, None);

    assert_eq!(set(&mut admin, credential(SHA_512, "third")).await, 0);
    assert_eq!(
        credentials(&mut admin).await,
        [(SHA_256, 4096), (SHA_512, 4096)]
    );
    assert!(logs_in(&secured, "third").await && !logs_in(&secured, "second").await);
    assert_eq!(delete(&mut admin, SHA_512).await, 0);
    assert_eq!(delete(&mut admin, SHA_512).await, 91);
    assert!(logs_in(&secured, "second").await && !logs_in(&secured, "third").await);
    assert_eq!(delete(&mut admin, SHA_256).await, 0);
    assert_eq!(secured.admin.access().list_users().await.unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_native_password_is_both_credentials_and_replaces_both() {
    let (secured, mut admin) = start().await;
    let (access, password) = (secured.admin.access(), Some(PASSWORD.to_owned()));
    let user = v1::CreateUserRequest {
        name: "app".into(),
        password: password.clone(),
        ..Default::default()
    };
    access.create_user(user).await.unwrap();
    assert_eq!(set(&mut admin, credential(SHA_256, "other")).await, 0);
    // The old password must not go on working by the other mechanism.
    assert_eq!(credentials(&mut admin).await, [(SHA_256, 4096)]);
    let update = v1::UpdateUserRequest {
        name: "app".into(),
        password,
        ..Default::default()
    };
    access.update_user(update).await.unwrap();
    assert_eq!(
        credentials(&mut admin).await,
        [(SHA_256, 16_384), (SHA_512, 16_384)]
    );
    assert_eq!(
        (
            delete(&mut admin, SHA_256).await,
            delete(&mut admin, SHA_512).await
        ),
        (0, 0)
    );
    assert!(!access.list_users().await.unwrap()[0].has_password);
}

async fn set_quota(
    wire: &mut Wire,
    kind: &'static str,
    name: Option<&str>,
    key: &'static str,
    value: Option<f64>,
) -> i16 {
    let entries = vec![quota(kind, name, key, value)];
    let request = AlterClientQuotasRequest::default().with_entries(entries);
    wire.call(1, &request).await.entries[0].error_code
}

fn quota(
    kind: &'static str,
    name: Option<&str>,
    key: &'static str,
    value: Option<f64>,
) -> EntryData {
    let entity = EntityData::default()
        .with_entity_type(kind.into())
        .with_entity_name(name.map(|name| name.to_owned().into()));
    let op = OpData::default()
        .with_key(key.into())
        .with_value(value.unwrap_or_default())
        .with_remove(value.is_none());
    EntryData::default()
        .with_entity(vec![entity])
        .with_ops(vec![op])
}

#[tokio::test(flavor = "multi_thread")]
async fn validating_quotas_answers_as_setting_them_does() {
    let (_secured, mut admin) = start().await;
    for (users, is_refused) in [(0..1_500, false), (1_500..3_000, true)] {
        let entry = |n| quota("user", Some(&format!("u{n}")), WRITE, Some(1e6));
        let request = AlterClientQuotasRequest::default().with_entries(users.map(entry).collect());
        let validated = request.clone().with_validate_only(true);
        let validated = admin.call(1, &validated).await;
        assert_eq!(validated.entries[0].error_code != 0, is_refused);
        assert_eq!(
            validated.entries[0],
            admin.call(1, &request).await.entries[0]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_quota_binds_users_without_their_own() {
    let (mut secured, mut admin) = start().await;
    for (kind, key, value) in [
        ("client-id", WRITE, 1.0),
        ("user", "request_percentage", 1.0),
        ("user", WRITE, 0.0),
        ("user", WRITE, 1.5),
        ("user", WRITE, f64::NAN),
    ] {
        assert_eq!(
            set_quota(&mut admin, kind, None, key, Some(value)).await,
            42,
            "{kind} {key} {value}"
        );
    }
    // The second user does not exist yet.
    assert_eq!(
        set_quota(&mut admin, "user", None, WRITE, Some(1.0)).await,
        0
    );
    assert_eq!(
        set_quota(&mut admin, "user", Some("user-1"), WRITE, Some(1e9)).await,
        0
    );
    let limited = secured.user_with(&[]).await;
    let own = secured
        .user_with(&[(AclRight::Read, AclResource::Topic)])
        .await;
    let access = secured.admin.access();
    assert_eq!(
        access.list_users().await.unwrap()[1].write_bytes_per_second,
        1_000_000_000
    );
    let entries = admin
        .call(1, &DescribeClientQuotasRequest::default())
        .await
        .entries
        .unwrap();
    let listed = entries
        .iter()
        .map(|one| (one.entity[0].entity_name.as_deref(), one.values[0].value));
    assert_eq!(Vec::from_iter(listed), [(Some("user-1"), 1e9), (None, 1.0)]);

    access
        .create_bindings(vec![binding(
            "*",
            BindingOperation::Write,
            BindingResource::Topic,
            X,
        )])
        .await
        .unwrap();
    let mut log = LogServiceClient::new(secured.channels().remove(0));
    let send = v1::SendRequest {
        topic: X.into(),
        batch: batch(&[7; 1000]),
        ..Default::default()
    };
    for user in [&limited, &own, &own] {
        log.send(user.request(send.clone())).await.unwrap();
    }
    let refused = log.send(limited.request(send.clone())).await.unwrap_err();
    assert_eq!(refused.code(), Code::ResourceExhausted);
    assert_eq!(set_quota(&mut admin, "user", None, WRITE, None).await, 0);
    log.send(limited.request(send)).await.unwrap();
}
