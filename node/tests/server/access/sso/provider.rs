//! An OpenID Connect provider that can misbehave. The `kafka_clients` tests use a real one.

use axum::{
    Router,
    extract::{Request, State},
    http::{HeaderMap, StatusCode},
    middleware::map_request,
    routing::get,
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use imprint_raft::seams::{Clock, Net, SystemClock, TcpNet};
use parking_lot::Mutex;
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair},
};
use serde_json::{Value, json};
use std::{net::SocketAddr, sync::Arc};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub struct Key {
    pub id: &'static str,
    pair: EcdsaKeyPair,
}

impl Key {
    pub fn new(id: &'static str) -> Self {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(&ES256, document.as_ref(), &random).unwrap();
        Self { id, pair }
    }

    pub fn public(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    pub fn sign(&self, claims: &Value) -> String {
        self.sign_under(&json!({"alg": "ES256", "kid": self.id}), claims)
    }

    pub fn sign_under(&self, header: &Value, claims: &Value) -> String {
        jwt(header, claims, |message| {
            let signature = self.pair.sign(&SystemRandom::new(), message).unwrap();
            signature.as_ref().to_vec()
        })
    }

    pub fn jwk(&self) -> Value {
        let (x, y) = self.public()[1..].split_at(32);
        let [x, y] = [x, y].map(|part| URL_SAFE_NO_PAD.encode(part));
        json!({"kty": "EC", "crv": "P-256", "use": "sig", "kid": self.id, "x": x, "y": y})
    }
}

pub fn jwt(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let parts = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
    let message = parts.join(".");
    format!(
        "{message}.{}",
        URL_SAFE_NO_PAD.encode(sign(message.as_bytes()))
    )
}

/// Seconds since the Unix epoch.
pub fn now() -> u64 {
    SystemClock.now_micros() / 1_000_000
}

/// What a request for the keys gets.
#[derive(Clone)]
pub enum Answer {
    Body(String),
    Error,
    Silence,
}

pub struct Provider {
    pub issuer: String,
    /// The Authorization header that a request for the keys must have.
    pub bearer: Mutex<Option<&'static str>>,
    answer: Mutex<Answer>,
    fetches: Mutex<u64>,
}

impl Provider {
    /// It serves until the test's runtime ends.
    pub fn start(key: &Key) -> Arc<Self> {
        let (listener, address) = listen();
        let issuer = format!("http://{address}");
        let metadata = json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}).to_string();
        let provider = Arc::new(Self {
            issuer,
            bearer: Mutex::default(),
            answer: Mutex::new(Answer::Error),
            fetches: Mutex::default(),
        });
        provider.publish(key);
        let routes = Router::new()
            .route(
                "/.well-known/openid-configuration",
                get(move || std::future::ready(metadata.clone())),
            )
            .route("/keys", get(keys))
            .layer(map_request(firewall))
            .with_state(Arc::clone(&provider));
        tokio::spawn(axum::serve(listener, routes).into_future());
        provider
    }

    /// Also serves over TLS. Returns the base URL and the certificate, in PEM.
    pub fn with_tls(&self) -> (String, String) {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(imprint_client::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], own.signing_key.into())
            .unwrap();
        let (acceptor, (listener, address)) = (TlsAcceptor::from(Arc::new(config)), listen());
        let plain = self.issuer.replace("http://", "");
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok(mut outer) = acceptor.accept(stream).await {
                    let mut inner = TcpNet.dial(&plain).await.unwrap();
                    let _ = tokio::io::copy_bidirectional(&mut outer, &mut inner).await;
                }
            }
        });
        (format!("https://{address}"), own.cert.pem())
    }

    /// Beside keys that a node must skip.
    pub fn publish(&self, key: &Key) {
        let secret =
            json!({"kty": "oct", "kid": key.id, "k": URL_SAFE_NO_PAD.encode(key.public())});
        let set = json!({"keys": [{"kty": "unknown"}, secret, key.jwk()]});
        self.answer(Answer::Body(set.to_string()));
    }

    pub fn answer(&self, answer: Answer) {
        *self.answer.lock() = answer;
    }

    pub fn fetches(&self) -> u64 {
        *self.fetches.lock()
    }

    /// Those of a valid token, but for `changes`. A null removes a claim.
    pub fn claims(&self, changes: Value) -> Value {
        let mut claims = json!({"iss": self.issuer, "aud": ["other", "imprint"], "sub": "app", "exp": now() + 3600});
        let all = claims.as_object_mut().unwrap();
        all.extend(changes.as_object().unwrap().clone());
        all.retain(|_, value| !value.is_null());
        claims
    }
}

fn listen() -> (TcpListener, SocketAddr) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    (TcpListener::from_std(listener).unwrap(), address)
}

/// Refuses a request without a User-Agent, as common firewall rules do.
async fn firewall(request: Request) -> Result<Request, StatusCode> {
    let is_named = request.headers().contains_key("user-agent");
    is_named.then_some(request).ok_or(StatusCode::FORBIDDEN)
}

async fn keys(
    State(provider): State<Arc<Provider>>,
    headers: HeaderMap,
) -> Result<String, StatusCode> {
    if headers
        .get("authorization")
        .and_then(|value| value.to_str().ok())
        != *provider.bearer.lock()
    {
        return Err(StatusCode::UNAUTHORIZED);
    }
    let answer = provider.answer.lock().clone();
    *provider.fetches.lock() += 1;
    match answer {
        Answer::Body(body) => Ok(body),
        Answer::Error => Err(StatusCode::SERVICE_UNAVAILABLE),
        Answer::Silence => std::future::pending().await,
    }
}
