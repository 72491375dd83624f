//! Authentication of a connection: by SASL, or else by its client certificate.
//!
//! Until it has authenticated, a connection may send only small ApiVersions and SASL requests. It is closed after a failed login,
//! and when its credentials are revoked. There is no re-authentication.

use super::{Call, Connection, api::Reply, connection::Closed, errors};
use crate::{
    access::{Login, Principal, password::Hash, scram::Challenge},
    failure::{Failure, Subreason},
};
use bytes::Bytes;
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
        SaslHandshakeResponse,
    },
    protocol::StrBytes,
};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_LOGIN_BYTES: usize = 8 << 10;

#[derive(Clone, Copy)]
enum Mechanism {
    Plain,
    Scram(Hash),
}

const MECHANISMS: [(&str, Mechanism); 3] = [
    ("SCRAM-SHA-256", Mechanism::Scram(Hash::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(Hash::Sha512)),
    ("PLAIN", Mechanism::Plain),
];

/// A connection's progress.
#[derive(Default)]
pub(super) struct Sasl {
    began: bool,
    /// After SaslHandshake 0 the messages have no Kafka header.
    bare: bool,
    next: Option<Step>,
    logged_in: CancellationToken,
}

enum Step {
    First(Mechanism),
    Proof(Box<Challenge>),
}

pub(super) async fn handshake(call: &Call, request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    let names = MECHANISMS.map(|(name, _)| StrBytes::from_static_str(name));
    let response = SaslHandshakeResponse::default().with_mechanisms(names.into());
    let mut sasl = call.connection.sasl.lock();
    let error = match MECHANISMS
        .iter()
        .find(|(name, _)| *name == request.mechanism.as_str())
    {
        _ if sasl.began || sasl.logged_in.is_cancelled() => ResponseError::IllegalSaslState,
        None => ResponseError::UnsupportedSaslMechanism,
        Some((_, mechanism)) => {
            sasl.began = true;
            sasl.bare = call.version == 0;
            sasl.next = Some(Step::First(*mechanism));
            return response;
        }
    };
    call.close();
    response.with_error_code(error.code())
}

pub(super) async fn authenticate(
    call: &Call,
    request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let response = SaslAuthenticateResponse::default().with_error_message(None);
    let step = call.connection.sasl.lock().next.take();
    let Some(step) = step else {
        call.close();
        return response.with_error_code(ResponseError::IllegalSaslState.code());
    };
    let failure = match call.connection.advance(step, &request.auth_bytes).await {
        Ok(reply) => return response.with_auth_bytes(reply.into()),
        Err(failure) => failure,
    };
    match failure.subreason() {
        Some(Subreason::Unauthenticated) => call.close(),
        // Clients give up after an authentication error, but reconnect after a disconnect.
        _ => call.disconnect(),
    }
    response
        .with_error_code(ResponseError::SaslAuthenticationFailed.code())
        .with_error_message(errors::message(&failure))
}

impl Connection {
    /// The largest request that may be read now, if the connection has yet to authenticate.
    pub(super) fn login_limit(&self) -> Option<u64> {
        let anonymous =
            self.must_log_in() && self.principal().certificate().is_none_or(str::is_empty);
        anonymous.then_some(MAX_LOGIN_BYTES as u64)
    }

    /// Answers `message` if a SASL message without a Kafka header is due.
    pub(super) async fn bare_sasl(&self, message: &[u8]) -> Result<Option<Reply>, Closed> {
        let step = {
            let mut sasl = self.sasl.lock();
            if sasl.bare { sasl.next.take() } else { None }
        };
        let Some(step) = step else { return Ok(None) };
        let reply = Box::pin(self.advance(step, message))
            .await
            .map_err(Closed::Unavailable)?;
        let size = (reply.len() as u32).to_be_bytes();
        let framed = Bytes::from([&size[..], reply.as_bytes()].concat());
        Ok(Some(Box::pin(std::future::ready(Ok(vec![framed])))))
    }

    /// Refuses a request that needs a login, unless the connection has one or its certificate gives one.
    pub(super) async fn check_login(&self, key: ApiKey) -> Result<(), Closed> {
        if matches!(
            key,
            ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate
        ) {
            return Ok(());
        }
        self.require_login().await.map_err(Closed::Unavailable)
    }

    /// Completes if the connection does not authenticate in time, or when its credentials are revoked.
    pub(super) async fn login_ended(&self) -> Failure {
        let access = &self.server.core.node.access;
        if !access.is_required() {
            return std::future::pending().await;
        }
        let logged_in = self.sasl.lock().logged_in.clone();
        let _ = tokio::time::timeout(LOGIN_TIMEOUT, logged_in.cancelled()).await;
        if let Err(failure) = self.require_login().await {
            return failure;
        }
        let context = self.caller.lock().context(Duration::ZERO);
        access.revoked(&context, &[]).await
    }

    async fn require_login(&self) -> Result<(), Failure> {
        let core = &self.server.core;
        if self.must_log_in() {
            let client = self.principal();
            if self.sasl.lock().began {
                return Err(core
                    .node
                    .access
                    .refuse_login(&client, "the SASL exchange was not completed"));
            }
            self.log_in(Box::pin(core.authenticate(&client, None)).await?);
        }
        let context = self.caller.lock().context(Duration::ZERO);
        core.node.access.check(&context, &[])
    }

    /// Takes the client's next SASL message, and returns the server's.
    async fn advance(&self, step: Step, message: &[u8]) -> Result<String, Failure> {
        let (core, client) = (&self.server.core, self.principal());
        let malformed = || {
            core.node
                .access
                .refuse_login(&client, "malformed SASL message")
        };
        let message = std::str::from_utf8(message).ok();
        let message = message
            .filter(|text| text.len() <= MAX_LOGIN_BYTES)
            .ok_or_else(malformed)?;
        let (login, reply) = match step {
            Step::First(Mechanism::Plain) => {
                let (user, password) = plain(message).ok_or_else(malformed)?;
                (
                    core.login_with_password(&client, user, password).await?,
                    String::new(),
                )
            }
            Step::First(Mechanism::Scram(hash)) => {
                let challenge = core.begin_scram(&client, hash, message).await?;
                let reply = challenge.server_first.clone();
                self.sasl.lock().next = Some(Step::Proof(Box::new(challenge)));
                return Ok(reply);
            }
            Step::Proof(challenge) => core.finish_scram(&client, *challenge, message)?,
        };
        self.log_in(login);
        Ok(reply)
    }

    fn must_log_in(&self) -> bool {
        self.server.core.node.access.is_required() && !self.sasl.lock().logged_in.is_cancelled()
    }

    fn principal(&self) -> Principal {
        self.caller.lock().principal()
    }

    fn log_in(&self, login: Login) {
        self.caller.lock().log_in(login);
        self.sasl.lock().logged_in.cancel();
    }
}

/// User and password of a PLAIN message (RFC 4616). A user cannot act as another.
fn plain(message: &str) -> Option<(&str, &str)> {
    let (acts_as, credentials) = message.split_once('\0')?;
    let (user, password) = credentials.split_once('\0')?;
    (acts_as.is_empty() || acts_as == user).then_some((user, password))
}
