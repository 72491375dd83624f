//! Single sign-on: which JWTs log in and as whom, their expiry, and a provider that changes its keys or fails.

mod provider;

use super::{PASSWORD, Secured, User, X, acl, connect};
use crate::{
    console::{OWN_HEADERS, request},
    kafka::Wire,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use futures_util::future::join_all;
use imprint_client::{Code, Credentials, NewMessage, ProducerOptions};
use imprint_corpus::eventually;
use imprint_proto::v1::{
    self, AclResource::Topic, AclRight::Write, access_service_client::AccessServiceClient,
    log_service_client::LogServiceClient,
};
use kafka_protocol::messages::{
    MetadataRequest, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use parking_lot::Mutex;
use provider::{Answer, Key, Provider, jwt, now};
use ring::{
    hmac,
    signature::{Ed25519KeyPair, KeyPair},
};
use serde_json::json;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Status;

struct Sso {
    secured: Secured,
    provider: Arc<Provider>,
    key: Key,
}

impl Sso {
    async fn start(nodes: u16, more: &[(&str, &str)]) -> Self {
        let key = Key::new("first");
        let provider = Provider::start(&key);
        let settings = [
            ("auth.oidc_issuer", provider.issuer.as_str()),
            ("auth.oidc_audience", "unused, imprint"),
            ("auth.admins", "oidc:root,admin"),
        ];
        let secured = Secured::start_with(nodes, &[&settings[..], more].concat()).await;
        let sso = Self {
            secured,
            provider,
            key,
        };
        sso.accepted(&sso.token(json!({}))).await;
        sso
    }

    fn token(&self, changes: serde_json::Value) -> String {
        self.key.sign(&self.provider.claims(changes))
    }

    async fn who(&self, token: &str) -> Result<v1::WhoAmIResponse, Status> {
        let mut access = AccessServiceClient::new(self.secured.channels().remove(0));
        let reply = access
            .who_am_i(bearer(token).request(v1::WhoAmIRequest {}))
            .await;
        reply.map(tonic::Response::into_inner)
    }

    /// The first answer that is not "try again".
    async fn decided(&self, token: &str) -> Result<v1::WhoAmIResponse, Status> {
        eventually!(
            "the node decides",
            match self.who(token).await {
                Err(status) if status.code() == Code::Unavailable => None,
                decided => Some(decided),
            }
        )
        .await
    }

    async fn accepted(&self, token: &str) -> v1::WhoAmIResponse {
        self.decided(token).await.unwrap()
    }

    async fn expired(&self, token: &str) {
        eventually!(
            "the token expires",
            self.who(token)
                .await
                .err()
                .filter(|status| status.message().contains("has expired"))
        )
        .await;
    }

    async fn console(&self, token: &str) -> (u16, String) {
        let headers = format!("{OWN_HEADERS}Authorization: Bearer {token}\r\n");
        request(&self.secured.broker, "/console/api/session", &headers).await
    }

    /// Waits until the metric says that fetches fail, or that they succeed.
    async fn fetch_failed(&self, value: u8) {
        let headers = format!(
            "Authorization: Bearer {}\r\n",
            self.token(json!({"sub": "root"}))
        );
        let line = format!("imprint_oidc_fetch_failed {value}\n");
        eventually!(line, {
            let (_, page) = request(&self.secured.broker, "/metrics", &headers).await;
            page.contains(&line)
        })
        .await;
    }

    async fn let_write(&self, name: &str) {
        let access = self.secured.admin.access();
        let user = v1::CreateUserRequest {
            name: name.into(),
            ..Default::default()
        };
        access.create_user(user).await.unwrap();
        access
            .grant(vec![acl(name, (Write, Topic), X)])
            .await
            .unwrap();
    }
}

fn bearer(token: &str) -> User {
    User {
        name: String::new(),
        token: token.into(),
    }
}

fn handshake(mechanism: &'static str) -> SaslHandshakeRequest {
    SaslHandshakeRequest::default().with_mechanism(mechanism.into())
}

/// The last response of an OAUTHBEARER exchange.
async fn sasl(wire: &mut Wire, token: &str) -> SaslAuthenticateResponse {
    assert_eq!(wire.call(1, &handshake("OAUTHBEARER")).await.error_code, 0);
    let saying = |text: String| SaslAuthenticateRequest::default().with_auth_bytes(text.into());
    let first = format!("n,,\x01auth=Bearer {token}\x01extension=ignored\x01\x01");
    let response = wire.call(2, &saying(first)).await;
    if response.auth_bytes.is_empty() {
        return response;
    }
    assert_eq!(response.auth_bytes, r#"{"status":"invalid_token"}"#);
    wire.call(2, &saying("\x01".into())).await
}

async fn is_served(wire: &mut Wire) -> bool {
    wire.send(9, &MetadataRequest::default()).await;
    wire.receive_frame().await.is_some()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_port_refuses_expired_foreign_and_unsigned_tokens() {
    let sso = Sso::start(1, &[]).await;
    let claims = sso.provider.claims(json!({}));
    let secret = hmac::Key::new(hmac::HMAC_SHA256, sso.key.public());
    let with_secret = |message: &[u8]| hmac::sign(&secret, message).as_ref().to_vec();
    let header = |alg: &str| json!({"alg": alg, "kid": sso.key.id});
    let refusals = [
        (sso.token(json!({"exp": now() - 1})), "has expired"),
        (sso.token(json!({"exp": null})), "no expiry"),
        (sso.token(json!({"exp": "never"})), "no expiry"),
        (sso.token(json!({"nbf": now() + 3000})), "not valid yet"),
        (sso.token(json!({"iss": "https://other.invalid"})), "issuer"),
        (sso.token(json!({"iss": null})), "issuer"),
        (sso.token(json!({"aud": "other"})), "audience"),
        (sso.token(json!({"aud": []})), "audience"),
        (sso.token(json!({"aud": 1})), "audience"),
        (sso.token(json!({"aud": null})), "audience"),
        (sso.token(json!({"sub": null})), "ASCII characters"),
        (sso.token(json!({"sub": "a\nb"})), "ASCII characters"),
        (
            sso.token(json!({"sub": "a".repeat(124)})),
            "ASCII characters",
        ),
        (
            sso.token(json!({"groups": "a".repeat(24_700)})),
            "the limit is 32768",
        ),
        (Key::new("foreign").sign(&claims), "does not publish"),
        (Key::new(sso.key.id).sign(&claims), "signature is wrong"),
        (
            jwt(&header("ES256"), &claims, |_| Vec::new()),
            "signature is wrong",
        ),
        (jwt(&header("none"), &claims, |_| Vec::new()), "not a JWT"),
        (jwt(&header("HS256"), &claims, with_secret), "not a JWT"),
        ("garbage".to_owned(), "not a JWT"),
    ];
    join_all(refusals.iter().map(async |(token, cause)| {
        let status = sso.decided(token).await.expect_err(cause);
        assert_eq!(status.code(), Code::Unauthenticated);
        assert!(status.message().contains(cause), "{cause}: {status}");
        assert_ne!(sso.console(token).await.0, 200, "{cause}");
        // Under load that one may be undecided, which closes the connection without a response.
        if *cause != "does not publish" {
            let mut wire = sso.secured.broker.connect().await;
            let response = sasl(&mut wire, token).await;
            assert_eq!(response.error_code, 58, "{cause}");
            assert!(response.error_message.unwrap().contains(cause), "{cause}");
            assert_eq!(wire.receive_frame().await, None);
        }
    }))
    .await;

    let large = sso.token(json!({"groups": "a".repeat(24_200), "nbf": now() + 5}));
    assert_eq!(sso.accepted(&large).await.user, "oidc:app");
    let (status, session) = sso.console(&large).await;
    assert!(status == 200 && session.contains("oidc:app"), "{session}");
    let mut wire = sso.secured.broker.connect().await;
    assert_eq!(sasl(&mut wire, &large).await.error_code, 0);
    assert!(is_served(&mut wire).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subject_has_only_the_rights_of_its_prefixed_name() {
    let sso = Sso::start(3, &[]).await;
    for (subject, is_admin) in [("admin", false), ("oidc:root", false), ("root", true)] {
        let who = sso.accepted(&sso.token(json!({"sub": subject}))).await;
        assert_eq!(
            (who.user, who.superuser),
            (format!("oidc:{subject}"), is_admin)
        );
    }
    sso.let_write("app").await;
    sso.let_write("oidc:system:shop|7").await;
    // Two of the nodes forward.
    for channel in sso.secured.channels() {
        for (subject, expected) in [("app", Code::PermissionDenied), ("system:shop|7", Code::Ok)] {
            let user = bearer(&sso.token(json!({"sub": subject})));
            let send = v1::SendRequest {
                topic: X.into(),
                batch: crate::streams::batch(b"hello"),
                ..Default::default()
            };
            eventually!(format!("{subject} gets {expected:?}"), {
                let sent = LogServiceClient::new(channel.clone())
                    .send(user.request(send.clone()))
                    .await;
                let code = sent.map_or_else(|status| status.code(), |_| Code::Ok);
                assert!(code != Code::Ok || expected == Code::Ok);
                eventually::check(code, |code| *code == expected)
            })
            .await;
        }
    }

    let access = sso.secured.admin.access();
    let name = "oidc:system:shop|7".to_owned();
    let password = v1::UpdateUserRequest {
        name: name.clone(),
        password: Some(PASSWORD.into()),
        ..Default::default()
    };
    let token = v1::CreateTokenRequest {
        user: name,
        ..Default::default()
    };
    for error in [
        access.update_user(password).await.unwrap_err(),
        access.create_token(token).await.unwrap_err(),
    ] {
        assert!(
            error
                .message()
                .contains("can have no password or API token"),
            "{error}"
        );
    }
    let root = connect(
        &sso.secured.broker,
        Credentials::password("oidc:root", PASSWORD),
    );
    assert_eq!(
        root.access().who_am_i().await.unwrap_err().code(),
        Code::Unauthenticated
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_key_works_at_once_and_unknown_keys_share_fetches() {
    let sso = Sso::start(1, &[]).await;
    let (old, claims) = (sso.token(json!({})), sso.provider.claims(json!({})));
    let second = Key::new("second");
    sso.provider.publish(&second);
    sso.accepted(&second.sign(&claims)).await;

    let (before, began) = (sso.provider.fetches(), Instant::now());
    for refused in join_all((0..50).map(|_| sso.decided(&old))).await {
        assert!(refused.unwrap_err().message().contains("does not publish"));
    }
    assert!(sso.provider.fetches() - before <= 1 + began.elapsed().as_secs() / 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_provider_affects_only_tokens_of_unknown_keys() {
    let mut sso = Sso::start(1, &[("auth.oidc_refresh", "2s")]).await;
    let local = sso.secured.user_with(&[]).await;
    let second = Key::new("second");
    let new = second.sign(&sso.provider.claims(json!({})));
    let oversized = json!({"keys": [], "padding": "a".repeat(1 << 20)}).to_string();
    sso.provider.answer(Answer::Error);
    sso.fetch_failed(1).await;
    for answer in [
        Answer::Body(oversized),
        Answer::Body("<html>".into()),
        Answer::Silence,
    ] {
        sso.provider.answer(answer);
        let before = sso.provider.fetches();
        eventually!("the node asks", sso.provider.fetches(), |fetches| {
            *fetches > before
        })
        .await;
        assert_eq!(sso.who(&new).await.unwrap_err().code(), Code::Unavailable);
        sso.who(&sso.token(json!({}))).await.unwrap();
        sso.who(&local.token).await.unwrap();
        let admin = connect(
            &sso.secured.broker,
            Credentials::password("admin", PASSWORD),
        );
        admin.access().who_am_i().await.unwrap();
    }

    // The node gives up on the silent request, and drops the withdrawn key without being asked.
    sso.provider.publish(&second);
    let old = sso.token(json!({}));
    eventually!("the old key is dropped", sso.who(&old).await.err()).await;
    sso.accepted(&new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_outlive_a_token_only_by_presenting_a_new_one() {
    let sso = Sso::start(1, &[]).await;
    sso.let_write("oidc:app").await;
    let (short, long) = (sso.token(json!({"exp": now() + 10})), sso.token(json!({})));
    let mut wires = Vec::new();
    for _ in 0..5 {
        let mut wire = sso.secured.broker.connect().await;
        let lifetime = sasl(&mut wire, &short).await.session_lifetime_ms;
        assert!((1..=10_000).contains(&lifetime), "{lifetime}");
        wires.push(wire);
    }
    let current = Arc::new(Mutex::new(short.clone()));
    let source = Arc::clone(&current);
    let client = connect(
        &sso.secured.broker,
        Credentials::token_from(move || source.lock().clone()),
    );
    let producer = client
        .producer(X, ProducerOptions::default())
        .await
        .unwrap();
    let produce = async || {
        producer
            .send(NewMessage::default())
            .await
            .unwrap()
            .wait()
            .await
            .unwrap()
    };
    produce().await;
    current.lock().clone_from(&long);

    let [early, idle, late, other_user, other_mechanism] = &mut wires[..] else {
        unreachable!()
    };
    assert!(sasl(early, &long).await.session_lifetime_ms > 10_000);
    assert_eq!(
        sasl(other_user, &sso.token(json!({"sub": "root"})))
            .await
            .error_code,
        58
    );
    assert_eq!(
        other_mechanism
            .call(1, &handshake("PLAIN"))
            .await
            .error_code,
        34
    );
    sso.expired(&short).await;
    assert!(is_served(early).await);
    assert_eq!(sasl(idle, &long).await.error_code, 0);
    assert!(is_served(idle).await);
    assert!(!is_served(late).await);
    produce().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_come_over_tls_from_a_trusted_server_and_another_claim_names_the_user() {
    let key = Key::new("first");
    let provider = Provider::start(&key);
    let ((base, own), (_, foreign)) = (provider.with_tls(), provider.with_tls());
    let (key_set, ca) = (
        format!("{base}/keys"),
        tempfile::NamedTempFile::new().unwrap(),
    );
    std::fs::write(&ca, foreign).unwrap();
    let settings = [
        ("auth.oidc_issuer", "urn:provider"),
        ("auth.oidc_jwks_url", &key_set),
        ("auth.oidc_ca", ca.path().to_str().unwrap()),
        ("auth.oidc_audience", "imprint"),
        ("auth.oidc_user_claim", "azp"),
    ];
    let secured = Secured::start_with(1, &settings).await;
    let sso = Sso {
        secured,
        provider,
        key,
    };
    let token = sso.token(json!({"iss": "urn:provider", "azp": "billing"}));
    assert_eq!(sso.who(&token).await.unwrap_err().code(), Code::Unavailable);
    std::fs::write(&ca, own).unwrap();
    assert_eq!(sso.accepted(&token).await.user, "oidc:billing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_verifies_only_the_algorithm_that_it_names() {
    let sso = Sso::start(1, &[]).await;
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let x = URL_SAFE_NO_PAD.encode(pair.public_key());
    let keys = [("good", "EdDSA"), ("other", "ES256")]
        .map(|(id, alg)| json!({"kty": "OKP", "crv": "Ed25519", "x": x, "kid": id, "alg": alg}));
    sso.provider
        .answer(Answer::Body(json!({"keys": keys}).to_string()));
    let claims = sso.provider.claims(json!({}));
    let signed = |header| {
        jwt(&header, &claims, |message| {
            pair.sign(message).as_ref().to_vec()
        })
    };
    sso.accepted(&signed(json!({"alg": "EdDSA", "kid": "good"})))
        .await;
    sso.accepted(&signed(json!({"alg": "EdDSA"}))).await;
    for header in [
        json!({"alg": "EdDSA", "kid": "other"}),
        json!({"alg": "EdDSA", "crit": ["unknown"]}),
    ] {
        let refused = sso.decided(&signed(header)).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unauthenticated);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_withdrawn_key_and_a_key_for_encryption_verify_nothing() {
    let sso = Sso::start(1, &[("auth.oidc_refresh", "2s")]).await;
    let (token, mut for_encryption) = (sso.token(json!({})), sso.key.jwk());
    for_encryption["key_ops"] = json!(["encrypt"]);
    for keys in [json!([]), json!([for_encryption])] {
        sso.provider
            .answer(Answer::Body(json!({"keys": keys}).to_string()));
        let status = eventually!("the key is dropped", sso.decided(&token).await.err()).await;
        assert!(status.message().contains("does not publish"), "{status}");
        sso.provider.publish(&sso.key);
        eventually!("the key is back", sso.who(&token).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_come_from_a_file_or_with_a_bearer_token_and_any_claim_is_the_audience() {
    let dir = tempfile::TempDir::new().unwrap();
    let file = dir.path().join("file");
    for setting in ["auth.oidc_jwks_file", "auth.oidc_bearer_file"] {
        let key = Key::new("first");
        let provider = Provider::start(&key);
        if setting == "auth.oidc_jwks_file" {
            provider.answer(Answer::Error);
            std::fs::write(&file, json!({"keys": [key.jwk()]}).to_string()).unwrap();
        } else {
            *provider.bearer.lock() = Some("Bearer secret");
            std::fs::write(&file, "secret\n").unwrap();
        }
        let settings = [
            ("auth.oidc_issuer", provider.issuer.as_str()),
            ("auth.oidc_audience", "imprint"),
            ("auth.oidc_audience_claim", "client_id"),
            (setting, file.to_str().unwrap()),
        ];
        let secured = Secured::start_with(1, &settings).await;
        let sso = Sso {
            secured,
            provider,
            key,
        };
        // The claims of Cognito and Entra ID, under a header of FusionAuth.
        let groups = vec!["5581e43f-6096-41d4-8ffa-04e560bab39d"; 200];
        let claims = json!({"aud": null, "client_id": "imprint", "groups": groups});
        let header = json!({"alg": "ES256", "kid": "first", "gty": ["client_credentials"]});
        let token = sso.key.sign_under(&header, &sso.provider.claims(claims));
        assert_eq!(sso.accepted(&token).await.user, "oidc:app");
        let refused = sso.decided(&sso.token(json!({}))).await.unwrap_err();
        assert!(
            refused.message().contains("audience (client_id)"),
            "{refused}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wildcard_allows_only_the_providers_users_that_the_cluster_names() {
    let sso = Sso::start(1, &[("auth.oidc_users", "*@ours.example")]).await;
    let (admin, all) = (&sso.secured.admin, v1::BindingOperation::All);
    let wildcard = super::binding("*", all, v1::BindingResource::Topic, X);
    admin
        .access()
        .create_bindings(vec![wildcard.clone()])
        .await
        .unwrap();
    let may_see = async |subject: &str| {
        let token = Credentials::token(&sso.token(json!({ "sub": subject })));
        connect(&sso.secured.broker, token)
            .admin()
            .get_topic(X)
            .await
            .is_ok()
    };
    assert!(may_see("app@ours.example").await);
    assert!(!may_see("app@theirs.example").await);
    let everyone = v1::UpdateClusterConfigRequest {
        set: [("auth.oidc_users".into(), "*".into())].into(),
        ..Default::default()
    };
    admin.admin().update_cluster_config(everyone).await.unwrap();
    assert!(may_see("app@theirs.example").await);
    sso.let_write("oidc:app@ours.example").await;
    admin
        .access()
        .create_bindings(vec![v1::Binding {
            deny: true,
            ..wildcard
        }])
        .await
        .unwrap();
    assert!(!may_see("app@ours.example").await);
}
