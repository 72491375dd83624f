//! What the cluster's settings say about logins: whether they are required, and who needs no grant.

use super::{Access, Need, Rule};
use imprint_node_base::{
    access::{
        Principal, Resource, Right,
        users::{SSO_PREFIX, Users, is_sso},
    },
    config::{Settings, keys},
    failure::{Failure, Reason, Subreason},
    request::CallContext,
};
use imprint_proto::ids::NodeId;
use parking_lot::RwLock;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use tokio::sync::Notify;

pub(super) struct Setup {
    is_required: AtomicBool,
    closed: Notify,
    /// Some node requires logins.
    has_closed_node: AtomicBool,
    /// False on a node that has yet to learn the cluster's settings.
    is_known: AtomicBool,
    admins: RwLock<Vec<String>>,
    /// The first of the node's own list who can have a password. A command cannot give that password to another.
    file_user: Option<String>,
    oidc_users: RwLock<Vec<String>>,
}

fn names(settings: &Settings, key: keys::Typed<Option<String>>) -> Vec<String> {
    let list = settings.get(key).unwrap_or_default();
    keys::items(&list).map(str::to_owned).collect()
}

impl Setup {
    pub fn new(settings: &Settings) -> Self {
        Self {
            is_required: settings.get(keys::AUTH_REQUIRED).into(),
            closed: Notify::new(),
            has_closed_node: false.into(),
            is_known: true.into(),
            admins: names(settings, keys::AUTH_ADMINS).into(),
            file_user: names(settings, keys::AUTH_ADMINS)
                .into_iter()
                .find(|name| !is_sso(name)),
            oidc_users: names(settings, keys::AUTH_OIDC_USERS).into(),
        }
    }
}

/// Whoever has such a right can get any other.
pub(super) fn is_over_cluster(need: &Need<'_>) -> bool {
    matches!(
        need,
        (
            Right::Alter | Right::AlterConfigs,
            Resource::Cluster | Resource::Users
        ) | (Right::Admin, _)
    )
}

/// Or the password verifiers.
fn is_over_users(need: &Need<'_>) -> bool {
    is_over_cluster(need) || matches!(need, (Right::Alter, Resource::Backup))
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name
            .strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end)),
        None => pattern == name,
    }
}

impl Access {
    pub(crate) fn follow(&self, settings: &Settings, has_closed_node: bool) {
        let (setup, is_required) = (&self.setup, settings.get(keys::AUTH_REQUIRED));
        *setup.admins.write() = names(settings, keys::AUTH_ADMINS);
        *setup.oidc_users.write() = names(settings, keys::AUTH_OIDC_USERS);
        setup.has_closed_node.store(has_closed_node, SeqCst);
        setup.is_required.store(is_required, SeqCst);
        if is_required {
            setup.closed.notify_waiters();
        }
    }

    pub fn is_required(&self) -> bool {
        self.setup.is_required.load(SeqCst)
    }

    /// Completes once logins are required.
    pub async fn until_required(&self) {
        let closed = self.setup.closed.notified();
        if !self.is_required() {
            closed.await;
        }
    }

    /// Whether `auth.admins` has this name.
    pub fn is_superuser(&self, user: &str) -> bool {
        self.setup.admins.read().iter().any(|name| name == user)
    }

    /// Whether `auth.admin_password_file` is for this user.
    pub(crate) fn has_password_file(&self, user: &str) -> bool {
        self.setup.file_user.as_deref() == Some(user) && self.is_superuser(user)
    }

    /// Whether only the provider vouches for this user.
    pub(super) fn is_outsider(&self, user: &str, users: &Users) -> bool {
        user.strip_prefix(SSO_PREFIX).is_some_and(|claim| {
            let patterns = self.setup.oidc_users.read();
            !users.by_name.contains_key(user)
                && !patterns.iter().any(|it| matches_pattern(it, claim))
        })
    }

    /// Whether a node without logins must check these needs as if it had them, since its users are also those of a node that has.
    pub(super) fn is_guarded(
        &self,
        principal: &Principal,
        needs: &[Need<'_>],
    ) -> Result<bool, Failure> {
        let is_guarded = self.setup.has_closed_node.load(SeqCst) && needs.iter().any(is_over_users);
        if is_guarded && principal.login.is_none() {
            let message = "another node has auth.required, so this needs an administrator's login on every node";
            return Err(Subreason::Unauthenticated.failure(message));
        }
        Ok(is_guarded)
    }

    /// Whether only the lack of `auth.required` would let the caller take this action, which reaches the users.
    pub(crate) fn rests_on_openness(&self, request: &dyn Rule, context: &CallContext) -> bool {
        context
            .principal()
            .filter(|_| !self.is_required())
            .is_some_and(|client| {
                let needs = request.needs(client);
                needs.iter().any(is_over_users)
                    && !request.actions().is_empty()
                    && self.decide_as(true, client, &needs).is_err()
            })
    }

    pub fn knows_settings(&self) -> bool {
        self.setup.is_known.load(SeqCst)
    }

    pub(crate) fn set_knows_settings(&self, is_known: bool) {
        self.setup.is_known.store(is_known, SeqCst);
    }

    pub(crate) fn stray(seeker: NodeId) -> Failure {
        let message = format!(
            "this node formed an empty cluster of its own, but node {seeker} of another cluster expects a member at its peer address. \
             To rejoin, start it on its former volume, or on an empty data directory with seeds that name node {seeker}. To keep it \
             apart, give it another peer address"
        );
        Failure::new(Reason::NotReady, message)
    }

    /// The cluster may require logins although this node's own settings do not. So until it knows, it shows only its status.
    pub(super) fn check_settings_known(
        &self,
        principal: &Principal,
        needs: &[Need<'_>],
    ) -> Result<(), Failure> {
        let is_status = |need: &Need<'_>| {
            matches!(
                need,
                (Right::Describe | Right::DescribeConfigs, Resource::Cluster)
            )
        };
        if self.knows_settings() || principal.origin.is_none() || needs.iter().all(is_status) {
            return Ok(());
        }
        if let Some(seeker) = self.cluster.sought_by() {
            return Err(Self::stray(seeker));
        }
        let message = match self.cluster.cluster_id() {
            None => format!(
                "the cluster isn't formed yet: {}",
                self.cluster.waiting_for()
            ),
            Some(_) => {
                "this node has yet to get the cluster's settings from the controller".to_owned()
            }
        };
        Err(Failure::new(Reason::NotReady, message))
    }
}

#[cfg(test)]
mod tests {
    use super::matches_pattern;

    #[test]
    fn a_pattern_matches_whole_names() {
        for (pattern, name, matches) in [
            ("*", "anyone", true),
            ("*@a.example", "x@a.example", true),
            ("*@a.example", "x@a.example.evil", false),
            ("ab*ba", "aba", false),
            ("id", "id2", false),
        ] {
            assert_eq!(matches_pattern(pattern, name), matches, "{pattern} {name}");
        }
    }
}
