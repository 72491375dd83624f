//! Turns credentials into a [`Login`].
//!
//! A refusal never says whether the user exists, and never repeats what the client sent.

use crate::{
    Base, LocalNode, Router,
    access::{Rule, anonymous},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_node_base::{
    access::{
        AuthMethod, Login, Principal,
        password::{self, Hash, PasswordRecord},
        scram::{Challenge, ClientFirst},
        token::Token,
        users::{Users, is_sso},
    },
    config::keys,
    failure::{Failure, Reason, Subreason},
    oidc::{Refusal, Verified},
    request::CallContext,
    support::text_file,
};
use imprint_raft::{
    disk::{Io, read_file},
    seams::Entropy,
};
use std::{
    io,
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, timeout};

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const CATCH_UP_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Authenticates the clients of every listener.
pub struct Logins {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    entropy: Arc<dyn Entropy>,
}

impl Logins {
    pub(crate) fn new(base: &Base<'_>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            entropy: Arc::clone(&base.parts.entropy),
        })
    }

    /// Reads the administrator's password file. Called once, before any listener serves.
    pub fn prepare(&self, io: &Io) -> io::Result<()> {
        let passwords = &self.node.access.passwords;
        passwords.io.get_or_init(|| io.clone());
        let Some(path) = self.node.settings.get(keys::AUTH_ADMIN_PASSWORD_FILE) else {
            return Ok(());
        };
        let invalid = |problem: &dyn std::fmt::Display| {
            io::Error::other(format!(
                "{} {path}: {problem}",
                keys::AUTH_ADMIN_PASSWORD_FILE
            ))
        };
        let bytes = read_file(io.disk.as_ref(), Path::new(&path)).map_err(|e| invalid(&e))?;
        let text = text_file::decode(&bytes).map_err(|e| invalid(&e))?;
        let text = text.trim_end_matches(['\r', '\n']);
        password::check(text).map_err(|failure| invalid(&failure.message))?;
        let admins = self
            .node
            .settings
            .get(keys::AUTH_ADMINS)
            .unwrap_or_default();
        if !keys::items(&admins).any(|name| self.node.access.has_password_file(name)) {
            tracing::warn!(
                admins,
                "auth.admin_password_file is for none of the cluster's administrators: put one of them first in this node's auth.admins"
            );
        }
        passwords
            .from_file
            .get_or_init(|| PasswordRecord::new(text, self.random()));
        Ok(())
    }

    /// Whether [`Logins::identify`] would return `None`, at once.
    pub fn is_anonymous(&self, client: &Principal, has_header: bool) -> bool {
        let access = &self.node.access;
        access.knows_settings()
            && !access.is_required()
            && !has_header
            && client.certificate().is_none()
    }

    /// Waits a while for a node that has only just joined to learn the cluster's settings.
    pub async fn await_settings(&self) -> Result<(), Failure> {
        match self.node.access.knows_settings() {
            true => Ok(()),
            false => Box::pin(self.catch_up_with_users()).await,
        }
    }

    /// Authenticates a client by the value of an `authorization` header, or without one by the connection's certificate. `None`: it
    /// has neither, and needs none.
    pub async fn identify(
        &self,
        client: &Principal,
        header: Option<&[u8]>,
    ) -> Result<Option<Login>, Failure> {
        // The checks of rights refuse what must wait.
        _ = self.await_settings().await;
        let access = &self.node.access;
        let login = match access.is_required() || header.is_some() {
            true => Some(self.authenticate(client, header).await?),
            // TLS has verified it. Where everyone is let in, its holder needs no user record.
            false => (client.certificate())
                .filter(|name| !name.is_empty() && !is_sso(name))
                .map(|name| {
                    Login::new(name, AuthMethod::Certificate)
                        .with_subject(client.certificate_subject())
                }),
        };
        if let Some(login) = &login {
            access.claim_connection(client, login)?;
        }
        Ok(login)
    }

    async fn authenticate(
        &self,
        client: &Principal,
        header: Option<&[u8]>,
    ) -> Result<Login, Failure> {
        let Some(header) = header else {
            return self.login_with_certificate(client).await;
        };
        let header = std::str::from_utf8(header).unwrap_or_default();
        let (scheme, value) = header.split_once(' ').unwrap_or_default();
        if scheme.eq_ignore_ascii_case("bearer") {
            let token = value.trim();
            if self.node.access.oidc.is_none() || Token::parse(token).is_some() {
                return self.login_with_token(client, None, token).await;
            }
            let verified = Box::pin(self.verify_jwt(client, token)).await?;
            let expires_us = Some(verified.expires_us);
            return Ok(Login::new(&verified.user, AuthMethod::Oidc { expires_us }));
        }
        let decoded = STANDARD.decode(value.trim()).unwrap_or_default();
        match std::str::from_utf8(&decoded)
            .unwrap_or_default()
            .split_once(':')
        {
            Some((user, password)) if scheme.eq_ignore_ascii_case("basic") => {
                self.login_with_password(client, user, password).await
            }
            _ => Err(self.node.access.refuse_login(
                client,
                "authorization must be `Basic base64(user:password)` or `Bearer TOKEN`",
            )),
        }
    }

    async fn login_with_certificate(&self, client: &Principal) -> Result<Login, Failure> {
        let access = &self.node.access;
        let Some(name) = client.certificate() else {
            return Err(access.refuse_login_as(client, None, anonymous()));
        };
        if name.is_empty() {
            let message = "the client certificate names no user: it needs exactly one common name (CN), which is the user name, \
                           and must not be a node's";
            return Err(access.refuse_login(client, message));
        }
        if is_sso(name) {
            let message =
                format!("the client certificate names {name:?}, who can log in only with a JWT");
            return Err(access.refuse_login(client, &message));
        }
        let subject = client.certificate_subject();
        let login = |name| Ok(Login::new(name, AuthMethod::Certificate).with_subject(subject));
        if access.is_superuser(name) {
            return login(name);
        }
        let users = self.current_users().await?;
        if users.by_name.contains_key(name) {
            return login(name);
        }
        if let Some(subject) = subject.filter(|subject| users.bindings.subjects.contains(*subject))
        {
            return login(subject);
        }
        let subject = subject.unwrap_or_default();
        let message = format!(
            "the client certificate names {name:?}, who is not a user, and no ACL allows {subject:?}"
        );
        Err(access.refuse_login(client, &message))
    }

    /// Not rate-limited: a token cannot be guessed, and is cheap to check.
    async fn login_with_token(
        &self,
        client: &Principal,
        user: Option<&str>,
        token: &str,
    ) -> Result<Login, Failure> {
        let users = self.current_users().await?;
        let access = &self.node.access;
        if let Some(token) = Token::parse(token)
            && let Some(record) = users.tokens.get(&token.id)
            && token.matches(&record.hash)
            && record.is_live(access.clock.now_micros())
            && user.is_none_or(|user| user == record.user)
        {
            return Ok(Login::new(&record.user, AuthMethod::Token { id: token.id }));
        }
        let failure =
            Subreason::Unauthenticated.failure("the token is invalid, revoked or expired");
        Err(access.refuse_login_as(client, user, failure))
    }

    /// Not rate-limited, for the same reasons. The user needs no record.
    pub async fn verify_jwt(&self, client: &Principal, token: &str) -> Result<Verified, Failure> {
        let access = &self.node.access;
        let Some(provider) = &access.oidc else {
            return Err(access.refuse_login(client, "single sign-on is off"));
        };
        let verified = provider.verify(token, access.clock.as_ref()).await;
        let verified = verified.map_err(|refusal| match refusal {
            Refusal::Unavailable => Failure::new(Reason::NotReady, refusal.to_string()),
            _ => access.refuse_login(client, &refusal.to_string()),
        })?;
        if !access.is_superuser(&verified.user) {
            self.current_users().await?;
        }
        Ok(verified)
    }

    /// One of the user's tokens may stand in for the password.
    pub async fn login_with_password(
        &self,
        client: &Principal,
        user: &str,
        password: &str,
    ) -> Result<Login, Failure> {
        if Token::parse(password).is_some() {
            return self.login_with_token(client, Some(user), password).await;
        }
        let access = &self.node.access;
        let mut records = vec![self.password_or_decoy(user, None).await?];
        records.extend(access.old_passwords(user));
        let login = |user: &str, record: &PasswordRecord| {
            let id = record.id(record.plain_hash());
            Login::new(user, AuthMethod::Password { id })
        };
        let verified = || {
            let origin = client.origin.as_ref()?;
            let mut records = records.iter();
            let record = records.find(|it| origin.has_verified(&it.fingerprint(password)))?;
            Some(login(user, record))
        };
        if let Some(login) = verified() {
            return Ok(login);
        }
        access.check_login_rate(client, user)?;
        let turn = access.passwords.turn().await?;
        // An earlier call may meanwhile have verified the password or reached the rate limit.
        if let Some(login) = verified() {
            return Ok(login);
        }
        access.check_login_rate(client, user)?;
        let (node, client) = (Arc::clone(&self.node), client.clone());
        let (user, password) = (user.to_owned(), password.to_owned());
        let verify = move || {
            let Some(record) = records.iter().find(|record| record.matches(&password)) else {
                return Err(node.access.wrong_password(&client, &user));
            };
            if let Some(origin) = &client.origin {
                origin.remember(record.fingerprint(&password));
            }
            Ok(login(&user, record))
        };
        access.passwords.hash(turn, verify).await?
    }

    /// Answers the first message of a SCRAM exchange.
    pub async fn begin_scram(
        &self,
        client: &Principal,
        hash: Hash,
        message: &str,
    ) -> Result<Challenge, Failure> {
        let Some(first) = ClientFirst::parse(message) else {
            return Err(self
                .node
                .access
                .refuse_login(client, "malformed SCRAM message"));
        };
        let record = self.password_or_decoy(first.user, Some(hash)).await?;
        Ok(first.challenge(hash, record, &hex::encode(self.random())))
    }

    /// Checks the client's proof. Also returns the server's final message.
    pub fn finish_scram(
        &self,
        client: &Principal,
        mut challenge: Challenge,
        message: &str,
    ) -> Result<(Login, String), Failure> {
        let access = &self.node.access;
        access.check_login_rate(client, &challenge.user)?;
        let mut old = access.old_passwords(&challenge.user).into_iter();
        let reply = loop {
            if let Some(reply) = challenge.verify(message) {
                break reply;
            }
            let next = old.find(|record| record.serves(challenge.hash));
            challenge.password =
                next.ok_or_else(|| access.wrong_password(client, &challenge.user))?;
        };
        let id = challenge.password.id(challenge.hash);
        Ok((
            Login::new(&challenge.user, AuthMethod::Password { id }),
            reply,
        ))
    }

    /// The password for a SCRAM mechanism, or else the latest.
    async fn password_or_decoy(
        &self,
        user: &str,
        hash: Option<Hash>,
    ) -> Result<PasswordRecord, Failure> {
        let access = &self.node.access;
        if let Some(record) = access.password_from_file(user) {
            return Ok(record.clone());
        }
        let users = self.current_users().await?;
        // Keyed by the cluster id, so that every node shows the same salt, as for a real user.
        let decoy =
            || PasswordRecord::decoy(&self.node.cluster.cluster_id().unwrap_or_default(), user);
        Ok(access
            .passwords_of(user, &users)
            .find(|record| hash.is_none_or(|hash| record.serves(hash)))
            .cloned()
            .unwrap_or_else(decoy))
    }

    /// The users, once this node has caught up with the controller since it started. Until then its state may lack new
    /// credentials and hold revoked ones.
    async fn current_users(&self) -> Result<Arc<Users>, Failure> {
        if !self.router.knows_topics.load(Ordering::Acquire) {
            Box::pin(self.catch_up_with_users()).await?;
        }
        self.node.access.check_fresh()?;
        Ok(self.node.access.users())
    }

    async fn catch_up_with_users(&self) -> Result<(), Failure> {
        let context = CallContext::node(CATCH_UP_TIMEOUT);
        let catch_up = timeout(
            CATCH_UP_TIMEOUT,
            self.router.catch_up_with_controller(&context),
        );
        if self.node.check_formed().is_ok() && matches!(catch_up.await, Ok(Ok(()))) {
            return Ok(());
        }
        let message = "this node can't check users until it has caught up with the controller";
        Err(Failure::new(Reason::NotReady, message))
    }

    /// Catches up with the controller several times within the limit, for as long as the node runs.
    pub(crate) async fn keep_users_fresh(self: Arc<Self>) {
        let Some(staleness) = &self.node.access.staleness else {
            return;
        };
        loop {
            let asked = Instant::now();
            let pause = match Box::pin(self.catch_up_with_users()).await {
                Ok(()) => {
                    *staleness.confirmed.lock() = asked;
                    staleness.limit / 4
                }
                Err(_) => CATCH_UP_AGAIN_AFTER,
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn random(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        self.entropy.fill(&mut bytes);
        bytes
    }

    /// Checks a forwarded request again: the node that admitted it may have missed a revocation.
    pub(crate) async fn check_forwarded(
        &self,
        request: &dyn Rule,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let access = &self.node.access;
        let Some(principal) = access.client(context) else {
            return Ok(());
        };
        let needs = request.needs(principal);
        if access.decide(principal, &needs).is_ok() {
            return Ok(());
        }
        // This node may have missed a grant.
        Box::pin(self.catch_up_with_users()).await?;
        access.check(context, &needs)
    }
}
