//! Authentication, authorization, quotas and the audit log, below both protocols.
//!
//! A listener authenticates its client (`login`), whose [`Principal`] is then the identity of each of its [`CallContext`]s.
//!
//! Each request type has a [`Rule`], which [`Core::call`] checks first. A check reads the newest applied controller state and
//! also confirms that the login still holds, so there is nothing to invalidate after a revocation.

mod audit;
mod bindings;
mod export;
mod login;
mod manage;
mod producers;
mod quota;
pub(super) mod rules;
mod staleness;
mod streams;

pub use audit::Action;
pub(super) use export::ExportFilter;
pub(super) use login::Logins;
pub(super) use manage::UserAdmin;
pub(super) use producers::AuthorizedProducers;
pub use quota::Direction;
pub use rules::{Need, Rule};

use super::{Core, CoreParts};
use crate::{
    access::{
        AuthMethod, Login, Principal, Resource, Right,
        policy::Policy,
        users::{Users, is_sso},
    },
    config::{Settings, keys},
    controller::ControllerState,
    failure::{Failure, Reason, Subreason},
    oidc::Provider,
    request::context::CallContext,
};
use imprint_proto::v1;
use imprint_raft::seams::{Clock, Listener};
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;

/// How often a request that waits is checked again.
const RECHECK_EVERY: Duration = Duration::from_millis(500);

/// Decides what clients may do on this node.
pub struct Access {
    required: bool,
    superusers: Vec<String>,
    controller: watch::Receiver<Arc<ControllerState>>,
    clock: Arc<dyn Clock>,
    passwords: login::Passwords,
    quotas: quota::Quotas,
    audit: audit::AuditLog,
    staleness: Option<staleness::Staleness>,
    pub oidc: Option<Arc<Provider>>,
}

impl Access {
    pub(super) fn new(parts: &CoreParts, settings: &Settings) -> Self {
        let superusers = settings.get(keys::AUTH_ADMINS).unwrap_or_default();
        let superusers = superusers
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty());
        Self {
            required: settings.get(keys::AUTH_REQUIRED),
            superusers: superusers.map(str::to_owned).collect(),
            controller: parts.controller.clone(),
            clock: Arc::clone(&parts.clock),
            passwords: login::Passwords::new(),
            quotas: quota::Quotas::default(),
            audit: audit::AuditLog::new(parts),
            staleness: staleness::Staleness::of(settings),
            oidc: Provider::of(settings),
        }
    }

    pub fn is_required(&self) -> bool {
        self.required
    }

    /// Whether `auth.admins` has this name.
    pub fn is_admin(&self, user: &str) -> bool {
        self.superusers.iter().any(|name| name == user)
    }

    /// Admits a request: checks its rule and its user's write quota. The caller reports the result to the [`Action`].
    pub fn admit(&self, request: &dyn Rule, context: &CallContext) -> Result<Action, Failure> {
        let Some(principal) = context.principal() else {
            return Ok(Action::default());
        };
        self.check(context, &request.needs(principal))?;
        if self.required {
            self.take_write_quota(context, request.written_bytes())?;
        }
        Ok(self.begin_audit(principal, request, request.actions()))
    }

    /// Refuses a caller whose login has ended or who lacks one of the rights, and logs that.
    pub fn check(&self, context: &CallContext, needs: &[Need<'_>]) -> Result<(), Failure> {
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
        self.decide(principal, needs)
            .map_err(|failure| self.audit.refused(principal, failure))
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

    /// Completes once [`Access::check`] fails, on a node that requires authentication. Safe to cancel.
    pub async fn revoked(&self, context: &CallContext, needs: &[Need<'_>]) -> Failure {
        while self.client(context).is_some() {
            if let Err(failure) = self.check(context, needs) {
                return failure;
            }
            tokio::time::sleep(RECHECK_EVERY).await;
        }
        std::future::pending().await
    }

    /// The client behind a request, on a node that requires authentication.
    fn client<'a>(&self, context: &'a CallContext) -> Option<&'a Principal> {
        context.principal().filter(|_| self.required)
    }

    fn users(&self) -> Arc<Users> {
        Arc::clone(&self.controller.borrow().sections.users)
    }

    fn is_superuser(&self, user: &str) -> bool {
        self.superusers.iter().any(|name| name == user)
    }

    /// `None` for a superuser, whom no ACL binds.
    fn policy<'a>(&self, principal: &'a Principal, users: &'a Users) -> Option<Policy<'a>> {
        let is_bound = principal.user().is_none_or(|user| !self.is_superuser(user));
        is_bound.then(|| Policy {
            users,
            who: principal.requester(),
            open: !self.required,
        })
    }

    /// As [`Access::check`], for a user who is not calling: nothing is logged.
    pub fn decide(&self, principal: &Principal, needs: &[Need<'_>]) -> Result<(), Failure> {
        let users = self.users();
        if self.required {
            self.check_login(principal, &users)?;
        }
        let Some(policy) = self.policy(principal, &users) else {
            return Ok(());
        };
        needs
            .iter()
            .try_for_each(|&(right, resource)| policy.check(right, resource))
    }

    fn check_login(&self, principal: &Principal, users: &Users) -> Result<(), Failure> {
        let login = principal.login.as_ref().ok_or_else(login::anonymous)?;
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
            AuthMethod::Password { id } => self
                .passwords_of(name, users)
                .any(|password| password.has_id(id)),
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

impl Core {
    /// Refuses a caller who lacks the right. Without authentication a caller has every right that no ACL denies.
    #[doc(hidden)]
    pub fn authorize(
        &self,
        context: &CallContext,
        right: Right,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        self.node.access.check(context, &[(right, resource)])
    }

    /// As [`Core::authorize`], for filtering lists: nothing is logged.
    #[doc(hidden)]
    pub fn may(&self, context: &CallContext, right: Right, resource: Resource<'_>) -> bool {
        self.node.access.may(context, right, resource)
    }

    /// Kafka's rule for an idempotent producer's id: the right to write some topic, or IDEMPOTENT_WRITE.
    #[doc(hidden)]
    pub fn authorize_idempotence(&self, context: &CallContext) -> Result<(), Failure> {
        let access = &self.node.access;
        let users = access.users();
        let policy = context
            .principal()
            .and_then(|client| access.policy(client, &users));
        match policy.is_none_or(Policy::may_write_some_topic) {
            true => Ok(()),
            false => self.authorize(context, Right::IdempotentWrite, Resource::Cluster),
        }
    }

    /// The status as this caller may see it. Every user gets what a client needs to find the nodes.
    #[doc(hidden)]
    pub fn status_for(&self, context: &CallContext) -> v1::GetStatusResponse {
        let status = self.status(&context.listener);
        if self.may(context, Right::Describe, Resource::Cluster) {
            return status;
        }
        let state = self.controller();
        let visible = state
            .topics
            .values()
            .filter(|topic| self.may(context, Right::Describe, Resource::Topic(&topic.name)));
        let partitions: Vec<u64> = visible.map(|topic| topic.partitions.len() as u64).collect();
        let hidden = || "the details need the describe right on the cluster".to_owned();
        let nodes = status.nodes.into_iter().map(|node| v1::NodeStatus {
            node_id: node.node_id,
            client_address: node.client_address,
            alive: node.alive,
            ..v1::NodeStatus::default()
        });
        v1::GetStatusResponse {
            cluster_id: status.cluster_id,
            answered_by: status.answered_by,
            controller_leader: status.controller_leader,
            nodes: nodes.collect(),
            topics: partitions.len() as u64,
            partitions: partitions.iter().sum(),
            ready: status.ready,
            node_ready: status.node_ready,
            not_ready_reason: if status.ready {
                String::new()
            } else {
                hidden()
            },
            problems: status.problems.iter().take(1).map(|_| hidden()).collect(),
            ..v1::GetStatusResponse::default()
        }
    }

    /// Warns about a client listener that other hosts can use without credentials.
    #[doc(hidden)]
    pub fn warn_if_exposed(&self, listener: &dyn Listener) {
        if let Ok(address) = listener.local_addr()
            && !address.ip().to_canonical().is_loopback()
            && !self.node.access.required
        {
            tracing::warn!(
                %address,
                "listening beyond loopback without authentication: anyone who reaches this address can read and delete all \
                 data; see auth.required in docs/security.md"
            );
        }
    }
}
