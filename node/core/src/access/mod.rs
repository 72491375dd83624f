//! Authorization, quotas and the audit log, below both protocols.
//!
//! A listener authenticates its client ([`super::users`]), whose [`Principal`] is then the identity of each of its [`CallContext`]s.
//!
//! Each request type has a [`Rule`], which [`Core::call`](super::Core::call) checks first. A check reads the newest applied controller state and
//! also confirms that the login still holds, so there is nothing to invalidate after a revocation.

mod audit;
mod connections;
mod export;
mod exposure;
mod passwords;
mod producers;
mod quota;
pub(super) mod rules;
mod setup;
mod staleness;

pub use audit::{Action, Part};
pub(super) use export::ExportFilter;
pub(super) use exposure::Probe;
pub(super) use passwords::anonymous;
pub(super) use producers::{AuthorizedProducers, ProducerUse};
pub use quota::Direction;
pub use rules::{Need, Rule};

use super::CoreParts;
use imprint_node_base::{
    access::{
        AuthMethod, Login, Principal, Resource, Right,
        bindings::{Requester, Verdict},
        connections::Connections,
        policy::Policy,
        users::{Users, is_sso},
    },
    clients::{Clients, Event},
    config::Settings,
    failure::{Failure, Reason, Subreason},
    oidc::Provider,
    request::CallContext,
};
use imprint_node_state::{backend::ClusterView, controller::ControllerState};
use imprint_raft::seams::{Clock, Listener};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// How often a request that waits is checked again.
const RECHECK_EVERY: Duration = Duration::from_millis(500);

/// Decides what clients may do on this node.
pub struct Access {
    setup: setup::Setup,
    cluster: Arc<dyn ClusterView>,
    pub connections: Arc<Connections>,
    pub clients: Arc<Clients>,
    /// They follow the cluster's.
    settings: Settings,
    controller: watch::Receiver<Arc<ControllerState>>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) passwords: passwords::Passwords,
    quotas: quota::Quotas,
    pub(super) audit: audit::AuditLog,
    pub(super) staleness: Option<staleness::Staleness>,
    pub oidc: Option<Arc<Provider>>,
}

impl Access {
    pub(super) fn new(parts: &CoreParts, settings: &Settings) -> Self {
        Self {
            setup: setup::Setup::new(settings),
            cluster: Arc::clone(&parts.cluster),
            connections: Connections::new(parts.limits.max_connections),
            clients: Arc::default(),
            settings: settings.clone(),
            controller: parts.controller.clone(),
            clock: Arc::clone(&parts.clock),
            passwords: passwords::Passwords::new(),
            quotas: quota::Quotas::default(),
            audit: audit::AuditLog::new(parts),
            staleness: staleness::Staleness::of(settings),
            oidc: Provider::of(settings),
        }
    }

    /// Admits a request: checks its rule and its user's write quota. The caller runs it in the [`Action`]'s context, and reports the result.
    pub fn admit(&self, request: &dyn Rule, context: &CallContext) -> Result<Action, Failure> {
        if let Some(principal) = context.principal() {
            self.check_for(Some(request), context, &request.needs(principal))?;
            if self.is_required() {
                self.take_write_quota(context, request.written_bytes())?;
            }
        }
        let judged = request.accepts().map(|codes| context.judged(codes));
        Ok(self.begin_audit(request, request.actions(), judged, context))
    }

    /// Refuses a caller whose login has ended or who lacks one of the rights, and logs that.
    pub fn check(&self, context: &CallContext, needs: &[Need<'_>]) -> Result<(), Failure> {
        self.check_for(None, context, needs)
    }

    fn check_for(
        &self,
        request: Option<&dyn Rule>,
        context: &CallContext,
        needs: &[Need<'_>],
    ) -> Result<(), Failure> {
        let Some(principal) = context.principal() else {
            return Ok(());
        };
        if principal
            .login
            .as_ref()
            .is_some_and(|login| self.has_outlived_jwt(login))
        {
            // Routine, so it is not logged. Clients retry, and then send their current token.
            let message = "the token expired during the call; call again with a new one";
            return Err(Failure::new(Reason::NotReady, message));
        }
        self.check_settings_known(principal, needs)?;
        self.decide(principal, needs).inspect_err(|failure| {
            self.audit
                .refused_request(principal, request, needs, failure);
        })?;
        // Every request of a consumer or a worker needs this right, in either protocol.
        for need in needs {
            if let (Right::Read, Resource::Group(group)) = *need {
                principal.note(Event::Group(group));
            }
        }
        Ok(())
    }

    /// Logs a failure that is a refusal for lack of rights, and returns it.
    pub fn logged(&self, context: &CallContext, failure: Failure) -> Failure {
        match context
            .principal()
            .filter(|_| failure.subreason() == Some(Subreason::PermissionDenied))
        {
            Some(principal) => self.audit.refused(principal, failure),
            None => failure,
        }
    }

    /// Whether the caller has a right. For filtering lists: nothing is logged.
    pub fn may(&self, context: &CallContext, right: Right, resource: Resource<'_>) -> bool {
        context
            .principal()
            .is_none_or(|principal| self.decide(principal, &[(right, resource)]).is_ok())
    }

    /// The operations that the caller may do on a resource.
    pub fn operations(
        &self,
        context: &CallContext,
        resource: Resource<'_>,
    ) -> impl Iterator<Item = Right> {
        let all = resource.operations().iter().copied();
        all.filter(move |right| self.may(context, *right, resource))
    }

    /// Whether a binding of `users` would deny the caller this.
    pub fn denies(
        &self,
        context: &CallContext,
        users: &Users,
        (right, resource): Need<'_>,
    ) -> bool {
        let policy = context
            .principal()
            .and_then(|client| self.policy(client, users));
        policy.is_some_and(|policy| policy.verdict(right, resource) == Verdict::Denied)
    }

    /// Completes once [`Access::check`] fails, for a client that has logged in or has to. Safe to cancel.
    pub async fn revoked(&self, context: &CallContext, needs: &[Need<'_>]) -> Failure {
        match context.principal() {
            None => std::future::pending().await,
            Some(client) if client.login.is_none() => self.until_required().await,
            Some(_) => {}
        }
        loop {
            if let Err(failure) = self.check(context, needs) {
                return failure;
            }
            tokio::time::sleep(RECHECK_EVERY).await;
        }
    }

    /// Kafka's rule for an idempotent producer's id: the right to write some topic, or IDEMPOTENT_WRITE.
    pub fn authorize_idempotence(&self, context: &CallContext) -> Result<(), Failure> {
        let users = self.users();
        let policy = context
            .principal()
            .and_then(|client| self.policy(client, &users));
        match policy.is_none_or(Policy::may_write_some_topic) {
            true => Ok(()),
            false => self.check(context, &[(Right::IdempotentWrite, Resource::Cluster)]),
        }
    }

    /// Warns about a client listener that other hosts can use without credentials.
    pub fn warn_if_exposed(&self, listener: &dyn Listener) {
        if let Ok(address) = listener.local_addr()
            && !address.ip().to_canonical().is_loopback()
            && !self.is_required()
        {
            tracing::warn!(
                %address,
                "listening beyond loopback without authentication: anyone who reaches this address can read and delete all \
                 data; see auth.required in docs/security.md"
            );
        }
    }

    /// The client behind a request, on a node that requires authentication.
    pub(super) fn client<'a>(&self, context: &'a CallContext) -> Option<&'a Principal> {
        context.principal().filter(|_| self.is_required())
    }

    pub(super) fn users(&self) -> Arc<Users> {
        Arc::clone(&self.controller.borrow().sections.users)
    }

    /// `None` for a superuser, whom no ACL binds.
    pub(super) fn policy<'a>(
        &self,
        principal: &'a Principal,
        users: &'a Users,
    ) -> Option<Policy<'a>> {
        let is_bound = principal.user().is_none_or(|user| !self.is_superuser(user));
        is_bound.then(|| Policy {
            users,
            who: Requester {
                is_outsider: principal
                    .user()
                    .is_some_and(|user| self.is_outsider(user, users)),
                ..principal.requester()
            },
            open: !self.is_required(),
        })
    }

    /// As [`Access::check`], for a user who is not calling: nothing is logged.
    pub fn decide(&self, principal: &Principal, needs: &[Need<'_>]) -> Result<(), Failure> {
        self.check_settings_known(principal, needs)?;
        let is_closed = self.is_required() || self.is_guarded(principal, needs)?;
        self.decide_as(is_closed, principal, needs)
    }

    /// As on a node that requires logins, or one that does not.
    fn decide_as(
        &self,
        is_closed: bool,
        principal: &Principal,
        needs: &[Need<'_>],
    ) -> Result<(), Failure> {
        let users = self.users();
        let has_secret = |login: &Login| {
            matches!(
                login.method,
                AuthMethod::Password { .. } | AuthMethod::Token { .. }
            )
        };
        if is_closed || principal.login.as_ref().is_some_and(has_secret) {
            self.check_login(principal, &users)?;
        }
        if needs.iter().any(setup::is_over_cluster) {
            self.check_not_superseded(principal)?;
        }
        let Some(policy) = self.policy(principal, &users) else {
            return Ok(());
        };
        let policy = Policy {
            open: !is_closed,
            ..policy
        };
        needs
            .iter()
            .try_for_each(|&(right, resource)| policy.check(right, resource))
    }

    /// Whether the client could change the cluster's settings of logins by its grants alone.
    pub(super) fn is_granted_cluster(&self, client: &Principal) -> bool {
        let policy = Policy {
            users: &self.users(),
            who: Requester {
                is_outsider: true,
                ..client.requester()
            },
            open: false,
        };
        let may = |right| policy.check(right, Resource::Cluster).is_ok();
        client.login.is_some() && may(Right::Alter) && may(Right::AlterConfigs)
    }

    fn check_login(&self, principal: &Principal, users: &Users) -> Result<(), Failure> {
        let login = principal.login.as_ref().ok_or_else(anonymous)?;
        if !self.is_configured(login) {
            self.check_fresh()?;
        }
        if self.holds(login, users) {
            return Ok(());
        }
        let message = format!(
            "the credentials of user {:?} were revoked or have expired",
            login.user
        );
        Err(Subreason::Unauthenticated.failure(message))
    }

    /// Whether the login and its rights rest on this node's settings alone.
    fn is_configured(&self, login: &Login) -> bool {
        match login.method {
            AuthMethod::Password { .. } => self.password_from_file(&login.user).is_some(),
            AuthMethod::Token { .. } => false,
            AuthMethod::Certificate | AuthMethod::Oidc { .. } | AuthMethod::Forwarded => {
                self.is_superuser(&login.user)
            }
        }
    }

    fn has_outlived_jwt(&self, login: &Login) -> bool {
        matches!(login.method, AuthMethod::Oidc { expires_us: Some(end) } if end <= self.clock.now_micros())
    }

    /// Whether the login's credential is still valid.
    fn holds(&self, login: &Login, users: &Users) -> bool {
        let name = &*login.user;
        match &login.method {
            AuthMethod::Password { id } => {
                self.passwords_of(name, users)
                    .any(|password| password.has_id(id))
                    || self
                        .old_passwords(name)
                        .iter()
                        .any(|password| password.has_id(id))
            }
            AuthMethod::Token { id } => users
                .tokens
                .get(id)
                .is_some_and(|token| token.is_live(self.clock.now_micros())),
            // `check` ends a call at the expiry. Here it would cut a list short without an error.
            AuthMethod::Oidc { .. } => true,
            AuthMethod::Forwarded if is_sso(name) => true,
            AuthMethod::Certificate | AuthMethod::Forwarded => {
                self.is_superuser(name)
                    || users.by_name.contains_key(name)
                    || users.bindings.subjects.contains(name)
            }
        }
    }
}
