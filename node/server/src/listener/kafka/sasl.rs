//! Authentication of a connection: by SASL, or else by its client certificate.
//!
//! Until it has authenticated, a connection may send only small ApiVersions and SASL requests. It is closed after a failed login,
//! and when its credentials are revoked.
//!
//! Only an OAUTHBEARER session has a lifetime, that of its token, and only it can re-authenticate (KIP-368). As in Kafka, the end of
//! a session interrupts nothing: the next request closes the connection, unless it starts a re-authentication.

use super::{Call, Connection, api::Reply, connection::Closed, errors};
use crate::{
    access::{AuthMethod, Login, Principal, password::Hash, scram::Challenge, users::SSO_PREFIX},
    failure::{Failure, Reason, Subreason},
    oidc::{MAX_TOKEN_BYTES, Verified},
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
/// Some clients connect again at once, so a refusal at a limit on connections takes this long. kcat waits 5 s for its reason.
const REFUSAL_DELAY: Duration = Duration::from_secs(3);
const MAX_LOGIN_BYTES: usize = 8 << 10;
/// Clients count a session in nanoseconds, and fail if that overflows. They renew a longer one after this.
const MAX_SESSION_MS: u128 = 365 * 24 * 3600 * 1000;
/// The challenge that answers a bad token (RFC 7628).
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

#[derive(Clone, Copy)]
enum Mechanism {
    Plain,
    Scram(Hash),
    Bearer,
}

const MECHANISMS: [(&str, Mechanism); 4] = [
    ("SCRAM-SHA-256", Mechanism::Scram(Hash::Sha256)),
    ("SCRAM-SHA-512", Mechanism::Scram(Hash::Sha512)),
    ("PLAIN", Mechanism::Plain),
    ("OAUTHBEARER", Mechanism::Bearer),
];

/// A connection's progress.
#[derive(Default)]
pub(super) struct Sasl {
    began: bool,
    /// After SaslHandshake 0 the messages have no Kafka header.
    bare: bool,
    next: Option<Step>,
    logged_in: CancellationToken,
    /// The token of an OAUTHBEARER session.
    token: Option<Verified>,
}

impl Sasl {
    fn message_limit(&self) -> usize {
        match self.next {
            Some(Step::First(Mechanism::Bearer)) => MAX_LOGIN_BYTES + MAX_TOKEN_BYTES,
            _ => MAX_LOGIN_BYTES,
        }
    }

    fn may_begin(&self, mechanism: Option<Mechanism>, version: i16) -> bool {
        match &self.token {
            Some(_) => {
                matches!(mechanism, Some(Mechanism::Bearer)) && version > 0 && self.next.is_none()
            }
            None => !self.began && !self.logged_in.is_cancelled(),
        }
    }

    /// The step that the client's next message takes, and that message's limit.
    fn take_step(&mut self) -> Option<(Step, usize)> {
        let limit = self.message_limit();
        Some((self.next.take()?, limit))
    }
}

enum Step {
    First(Mechanism),
    Proof(Box<Challenge>),
    /// The client must acknowledge [`INVALID_TOKEN`], and then gets this.
    Refused(Box<Failure>),
}

pub(super) async fn handshake(call: &Call, request: SaslHandshakeRequest) -> SaslHandshakeResponse {
    let has_provider = call.core.node.access.oidc.is_some();
    let mut offered = MECHANISMS
        .iter()
        .filter(|(_, one)| has_provider || !matches!(one, Mechanism::Bearer));
    let names = offered
        .clone()
        .map(|(name, _)| StrBytes::from_static_str(name));
    let response = SaslHandshakeResponse::default().with_mechanisms(names.collect());
    let chosen = offered.find(|(name, _)| *name == request.mechanism.as_str());
    let chosen = chosen.map(|(_, mechanism)| *mechanism);
    let mut sasl = call.connection.sasl.lock();
    let error = match chosen {
        _ if !sasl.may_begin(chosen, call.version) => ResponseError::IllegalSaslState,
        None => ResponseError::UnsupportedSaslMechanism,
        Some(mechanism) => {
            sasl.began = true;
            sasl.bare = call.version == 0;
            sasl.next = Some(Step::First(mechanism));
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
    let step = call.connection.sasl.lock().take_step();
    let Some(step) = step else {
        call.close();
        return response.with_error_code(ResponseError::IllegalSaslState.code());
    };
    let failure = match call.connection.advance(step, &request.auth_bytes).await {
        Ok(reply) => {
            // 0 means that the session does not end.
            let left = call
                .connection
                .session_left()
                .map(|left| left.as_millis().max(1));
            let lifetime_ms = left.map_or(0, |left| left.min(MAX_SESSION_MS) as i64);
            return response
                .with_auth_bytes(reply.into())
                .with_session_lifetime_ms(lifetime_ms);
        }
        Err(failure) => failure,
    };
    if failure.subreason() == Some(Subreason::LoginsLimited) {
        // Kafka's protocol cannot name a delay, so the client is kept waiting for it.
        tokio::time::sleep(failure.retry_after.unwrap_or_default()).await;
    }
    let mut error = ResponseError::SaslAuthenticationFailed;
    match failure.subreason() {
        Some(Subreason::Unauthenticated) => call.close(),
        // A limit on connections. Clients show the message, and retry after this code.
        None if failure.reason == Reason::OverloadedCalls => {
            error = ResponseError::BrokerNotAvailable;
            call.close();
        }
        // Clients give up after an authentication error, but reconnect after a disconnect.
        _ => call.disconnect(),
    }
    response
        .with_error_code(error.code())
        .with_error_message(errors::message(&failure))
}

impl Connection {
    /// The largest request that may be read now, if the connection has yet to authenticate.
    pub(super) fn login_limit(&self) -> Option<u64> {
        let anonymous =
            self.must_log_in() && self.principal().certificate().is_none_or(str::is_empty);
        anonymous.then(|| self.sasl.lock().message_limit() as u64)
    }

    /// Answers `message` if a SASL message without a Kafka header is due.
    pub(super) async fn bare_sasl(&self, message: &[u8]) -> Result<Option<Reply>, Closed> {
        let step = {
            let mut sasl = self.sasl.lock();
            if sasl.bare { sasl.take_step() } else { None }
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
        self.require_login().await.map_err(Closed::Unavailable)?;
        let problem = match self.session_left() {
            Some(Duration::ZERO) => "the token has expired, and the client did not re-authenticate",
            Some(_) if self.sasl.lock().next.is_some() => "the SASL exchange was not completed",
            _ => return Ok(()),
        };
        let access = &self.server.core.node.access;
        Err(Closed::Unavailable(
            access.refuse_login(&self.principal(), problem),
        ))
    }

    /// `None` for a session without an end.
    fn session_left(&self) -> Option<Duration> {
        let access = &self.server.core.node.access;
        self.sasl
            .lock()
            .token
            .as_ref()
            .map(|token| access.time_left(token))
    }

    /// Completes if the connection does not authenticate in time, or when its credentials are revoked.
    pub(super) async fn login_ended(&self) -> Failure {
        let access = &self.server.core.node.access;
        let logged_in = self.sasl.lock().logged_in.clone();
        if !access.is_required() {
            logged_in.run_until_cancelled(access.until_required()).await;
            // The connection may have been fetching, and was given its time to log in long ago.
            if let Err(failure) = self.require_login().await {
                return failure;
            }
        }
        let _ = tokio::time::timeout(LOGIN_TIMEOUT, logged_in.cancelled()).await;
        if let Err(failure) = self.require_login().await {
            return failure;
        }
        let context = self.caller.lock().context(Duration::ZERO);
        access.revoked(&context, &[]).await
    }

    async fn require_login(&self) -> Result<(), Failure> {
        let core = &self.server.core;
        if !self.sasl.lock().logged_in.is_cancelled() {
            let client = self.principal();
            if self.sasl.lock().began {
                return Err(core
                    .node
                    .access
                    .refuse_login(&client, "the SASL exchange was not completed"));
            }
            if !core.logins.is_anonymous(&client, false)
                && let Some(login) = Box::pin(core.logins.identify(&client, None)).await?
            {
                Box::pin(self.log_in(login)).await?;
            }
        }
        let context = self.caller.lock().context(Duration::ZERO);
        core.node.access.check(&context, &[])
    }

    /// Takes the client's next SASL message, and returns the server's.
    async fn advance(
        &self,
        (step, limit): (Step, usize),
        message: &[u8],
    ) -> Result<String, Failure> {
        let (core, client) = (&self.server.core, self.principal());
        let malformed = || {
            core.node
                .access
                .refuse_login(&client, "malformed SASL message")
        };
        let message = std::str::from_utf8(message).ok();
        let message = message
            .filter(|text| text.len() <= limit)
            .ok_or_else(malformed)?;
        let (login, reply) = match step {
            Step::First(Mechanism::Plain) => {
                let (user, password) = plain(message).ok_or_else(malformed)?;
                (
                    core.logins
                        .login_with_password(&client, user, password)
                        .await?,
                    String::new(),
                )
            }
            Step::First(Mechanism::Scram(hash)) => {
                let challenge = core.logins.begin_scram(&client, hash, message).await?;
                let reply = challenge.server_first.clone();
                self.sasl.lock().next = Some(Step::Proof(Box::new(challenge)));
                return Ok(reply);
            }
            Step::First(Mechanism::Bearer) => {
                let (acts_as, token) = bearer(message).ok_or_else(malformed)?;
                return match self.log_in_with_jwt(acts_as, token).await {
                    Err(failure) if failure.subreason() == Some(Subreason::Unauthenticated) => {
                        self.sasl.lock().next = Some(Step::Refused(Box::new(failure)));
                        Ok(INVALID_TOKEN.to_owned())
                    }
                    other => other.map(|()| String::new()),
                };
            }
            Step::Refused(failure) => return Err(*failure),
            Step::Proof(challenge) => core.logins.finish_scram(&client, *challenge, message)?,
        };
        self.log_in(login).await?;
        Ok(reply)
    }

    async fn log_in_with_jwt(&self, acts_as: &str, token: &str) -> Result<(), Failure> {
        let (core, client) = (&self.server.core, self.principal());
        let token = Box::pin(core.logins.verify_jwt(&client, token)).await?;
        let refuse = |problem| Err(core.node.access.refuse_login(&client, problem));
        if !acts_as.is_empty() && token.user.strip_prefix(SSO_PREFIX) != Some(acts_as) {
            return refuse("the authorization id is not the token's user");
        }
        if client.user().is_some_and(|user| user != token.user) {
            return refuse("a re-authentication can't change the user");
        }
        let login = Login::new(&token.user, AuthMethod::Oidc { expires_us: None });
        self.sasl.lock().token = Some(token);
        self.log_in(login).await
    }

    fn must_log_in(&self) -> bool {
        self.server.core.node.access.is_required() && !self.sasl.lock().logged_in.is_cancelled()
    }

    fn principal(&self) -> Principal {
        self.caller.lock().principal()
    }

    async fn log_in(&self, login: Login) -> Result<(), Failure> {
        let (access, client) = (&self.server.core.node.access, self.principal());
        if let Err(failure) = access.claim_connection(&client, &login) {
            if client.place().is_some_and(|place| place.may_wait()) {
                tokio::time::sleep(REFUSAL_DELAY).await;
            }
            return Err(failure);
        }
        self.caller.lock().log_in(login);
        self.sasl.lock().logged_in.cancel();
        Ok(())
    }
}

/// User and password of a PLAIN message (RFC 4616). A user cannot act as another.
fn plain(message: &str) -> Option<(&str, &str)> {
    let (acts_as, credentials) = message.split_once('\0')?;
    let (user, password) = credentials.split_once('\0')?;
    (acts_as.is_empty() || acts_as == user).then_some((user, password))
}

/// Authorization id and token of an OAUTHBEARER message (RFC 7628). Extensions are ignored.
fn bearer(message: &str) -> Option<(&str, &str)> {
    let mut parts = message.strip_suffix("\x01\x01")?.split('\x01');
    let acts_as = match parts.next()?.strip_prefix("n,")?.strip_suffix(',')? {
        "" => "",
        named => named.strip_prefix("a=")?,
    };
    let (scheme, token) = parts
        .find_map(|pair| pair.strip_prefix("auth="))?
        .split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then_some((acts_as, token.trim()))
}
