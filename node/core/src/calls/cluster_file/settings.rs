//! The differences of the cluster's settings. A file has those that a command has set, not those of the nodes' own configuration.

use super::{Comparison, Draft, Ordered};
use crate::access::rules::to_configure_cluster;
use imprint_node_base::{
    access::users::is_sso, config::keys, failure::Failure, request::CallContext,
};
use imprint_node_state::controller::settings::NONE;
use imprint_proto::v1::{self, FileDifference, FileEffect, FileSection, file_step::Kind};

/// The empty value is no limit, or no name.
pub(super) fn or_none(value: &str) -> &str {
    if value.is_empty() { NONE } else { value }
}

impl Comparison<'_> {
    /// The settings of logins are late. The caller `may_gain_rights` by the steps before those.
    pub(super) async fn of_settings(&self, may_gain_rights: bool) -> Ordered {
        let (stored, wanted) = (
            &self.state.sections.cluster_settings.set,
            &self.wanted.settings,
        );
        let nothing = v1::UpdateClusterConfigRequest::default();
        let (mut general, mut logins) = (nothing.clone(), nothing.clone());
        let mut all = Ordered::default();
        for (path, value) in wanted {
            let change = if is_of_logins(path) {
                &mut logins
            } else {
                &mut general
            };
            if stored.get(path) != Some(value) {
                change.set.insert(path.clone(), value.clone());
            }
        }
        for path in stored.keys() {
            if !self.prunes(FileSection::Settings) || wanted.contains_key(path) {
                continue;
            }
            if is_of_logins(path) {
                let draft = Draft::new(FileSection::Settings, path, FileEffect::Remove, Vec::new());
                all.late.push(draft.spared(
                    "it decides who gets in: list it, or run `imprint cluster config unset`",
                ));
            } else {
                general.unset.push(path.clone());
            }
        }
        if general != nothing {
            all.early
                .push(self.change_of_settings(general, false).await);
        }
        if logins != nothing {
            all.late
                .push(self.change_of_settings(logins, may_gain_rights).await);
        }
        all
    }

    async fn change_of_settings(
        &self,
        request: v1::UpdateClusterConfigRequest,
        may_gain_rights: bool,
    ) -> FileDifference {
        let mut draft = Draft::new(
            FileSection::Settings,
            "",
            FileEffect::Change,
            self.lines_of(&request),
        );
        let allowed = self.check(&to_configure_cluster(&request));
        if let Err(failure) = allowed.and_then(|()| self.check_provider_users(&request)) {
            return draft.refused(failure);
        }
        let trial = v1::UpdateClusterConfigRequest {
            dry_run: true,
            ..request.clone()
        };
        // Without the caller, so that only the values are judged.
        let (users, as_node) = (&self.core.users, CallContext::node(self.context.left()));
        if let Err(failure) = Box::pin(users.update_cluster_config(trial.clone(), &as_node)).await {
            return draft.refused(failure);
        }
        draft.resets(&request.unset);
        let kind = Kind::UpdateClusterConfig(request);
        match Box::pin(users.update_cluster_config(trial, self.context)).await {
            Ok(_) => draft.step(kind),
            Err(failure) if may_gain_rights => draft.deferred(kind, &failure),
            // On an empty cluster, the users must exist before one of them can log in and finish.
            Err(failure) if self.caller().is_none() => draft.spared(failure.message),
            Err(failure) => draft.refused(failure),
        }
    }

    /// Refuses a new `auth.oidc_users` from a caller who has their rights only as one of those.
    fn check_provider_users(
        &self,
        request: &v1::UpdateClusterConfigRequest,
    ) -> Result<(), Failure> {
        let (access, path) = (&self.core.node.access, keys::AUTH_OIDC_USERS.path);
        let depends_on_it = self.context.principal().is_some_and(|client| {
            client
                .user()
                .is_some_and(|user| is_sso(user) && !access.is_superuser(user))
                && !access.is_granted_cluster(client)
        });
        if !depends_on_it || !request.set.contains_key(path) {
            return Ok(());
        }
        let problem = format!(
            "you might not be able to undo this change of {path}: log in as a user of auth.admins, or with the admin right on the cluster"
        );
        Err(Failure::invalid("settings", problem))
    }

    fn lines_of(&self, request: &v1::UpdateClusterConfigRequest) -> Vec<String> {
        let all = &self.state.sections.cluster_settings;
        let lines = keys::shared().filter_map(|(key, _)| {
            let new = match request.set.get(key.path) {
                Some(value) => or_none(value),
                None if request.unset.iter().any(|path| path == key.path) => "the nodes' value",
                None => return None,
            };
            let old = self.core.node.shared_value(all, key).0;
            let source = if all.set.contains_key(key.path) {
                ""
            } else {
                " (the nodes' value)"
            };
            Some(format!("{}: {}{source} → {new}", key.path, or_none(&old)))
        });
        lines.collect()
    }
}

fn is_of_logins(path: &str) -> bool {
    path.starts_with("auth.")
}
