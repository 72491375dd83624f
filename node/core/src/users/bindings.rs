//! The calls that manage Kafka's bindings, SCRAM credentials and quotas.

use super::{UserAdmin, manage::check_count};
use crate::access::{Action, Need, Rule};
use imprint_node_base::finding::Code;
use imprint_node_base::{
    access::{
        Principal, Resource, Right,
        bindings::{Binding, describe},
        rights,
        users::{MAX_ACLS_PER_USER, Users},
    },
    failure::Failure,
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{kafka_access::ChangeBindings, mutation::Mutation};
use imprint_proto::v1;
use std::{collections::BTreeSet, sync::Arc};

impl UserAdmin {
    pub(crate) async fn create_bindings(
        &self,
        request: v1::CreateBindingsRequest,
        context: &CallContext,
    ) -> Result<v1::CreateBindingsResponse, Failure> {
        let add = parse_bindings(&request.bindings)?;
        self.check_not_denied_by(add.clone(), context)?;
        let (denies, remove) = (add.iter().any(|one| one.deny), BTreeSet::new());
        self.change(ChangeBindings { add, remove }, context).await?;
        // Also if the denial was there already.
        context.outcome(|outcome| outcome.verdict.closes |= denies);
        Ok(v1::CreateBindingsResponse {})
    }

    /// Refuses bindings that their caller could not remove.
    pub(crate) fn check_not_denied_by(
        &self,
        bindings: Vec<Binding>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let mut trial = Users::default();
        trial.bindings.change(bindings, |_| false);
        let is_denied = |right| {
            self.node
                .access
                .denies(context, &trial, (right, Resource::Cluster))
        };
        if is_denied(Right::Alter) || is_denied(Right::Describe) {
            let problem = "they would deny you ALTER or DESCRIBE on the cluster, which you need to remove them; only a user of \
                           auth.admins may add these";
            return Err(Failure::invalid("bindings", problem));
        }
        Ok(())
    }

    pub(crate) async fn delete_bindings(
        &self,
        request: v1::DeleteBindingsRequest,
        context: &CallContext,
    ) -> Result<v1::DeleteBindingsResponse, Failure> {
        let removed = self
            .remove_bindings(parse_bindings(&request.bindings)?, context)
            .await?;
        let only_denials =
            !request.bindings.is_empty() && request.bindings.iter().all(|one| one.deny);
        if removed.is_empty() && !only_denials {
            self.confirm_revoked(context).await;
        }
        let deleted = removed.iter().map(Binding::to_wire).collect();
        Ok(v1::DeleteBindingsResponse { deleted })
    }

    pub(crate) async fn list_bindings(
        &self,
        _request: v1::ListBindingsRequest,
        context: &CallContext,
    ) -> Result<v1::ListBindingsResponse, Failure> {
        let users = self.current(context).await?;
        let bindings = users.bindings.sorted.iter().map(Binding::to_wire).collect();
        Ok(v1::ListBindingsResponse { bindings })
    }

    /// Returns the bindings that existed.
    pub(super) async fn remove_bindings(
        &self,
        bindings: Vec<Binding>,
        context: &CallContext,
    ) -> Result<BTreeSet<Binding>, Failure> {
        let users = self.current(context).await?;
        let existing = bindings
            .into_iter()
            .filter(|one| users.bindings.contains(one));
        let existing = btree::set(existing);
        if !existing.is_empty() {
            let (add, remove) = (Vec::new(), existing.clone());
            self.change(ChangeBindings { add, remove }, context).await?;
        }
        Ok(existing)
    }
}

pub(crate) fn parse_bindings(bindings: &[v1::Binding]) -> Result<Vec<Binding>, Failure> {
    check_count("bindings", bindings.len())?;
    bindings.iter().map(Binding::try_from).collect()
}

/// The rule of a change that only the Kafka protocol makes.
struct KafkaChange {
    right: Right,
    actions: Vec<String>,
}

impl Rule for KafkaChange {
    fn needs(&self, _: &Principal) -> Vec<Need<'_>> {
        vec![(self.right, Resource::Cluster)]
    }

    fn actions(&self) -> Vec<String> {
        self.actions.clone()
    }

    fn accepts(&self) -> Option<Vec<Code>> {
        Some(Vec::new())
    }

    fn subject(&self) -> Option<String> {
        Some("users".to_owned())
    }
}

impl UserAdmin {
    /// The latest users, for a caller with this right on them.
    pub async fn read_users(
        &self,
        right: Right,
        context: &CallContext,
    ) -> Result<Arc<Users>, Failure> {
        let needs = [(right, Resource::Users)];
        self.node.access.check(context, &needs)?;
        self.current(context).await
    }

    /// Applies a change for a caller with this right on the cluster, and audits it.
    pub async fn change_users(
        &self,
        right: Right,
        change: impl Mutation,
        actions: Vec<String>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let action = self.admit(KafkaChange { right, actions }, context).await?;
        let result = Box::pin(self.change(change, action.context(context))).await;
        action.finish(result)
    }

    /// Removes any number of grants and bindings. The caller's right is checked once, since it may be among them.
    pub async fn remove_acls(
        &self,
        grants: Vec<v1::Acl>,
        mut bindings: Vec<Binding>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let of_grants = grants
            .iter()
            .map(|acl| format!("DeleteAcl {}", rights::describe(acl)));
        let of_bindings = bindings
            .iter()
            .map(|one| format!("DeleteBinding {}", describe(&one.to_wire())));
        let (right, actions) = (Right::Alter, of_grants.chain(of_bindings).collect());
        // Denials go last, so that an interrupted removal allows nothing new.
        bindings.sort_by_key(|binding| binding.deny);
        let action = self.admit(KafkaChange { right, actions }, context).await?;
        let context = action.context(context);
        let work = async {
            for some in grants.chunks(MAX_ACLS_PER_USER) {
                let request = v1::DeleteAclsRequest { acls: some.into() };
                self.delete_acls(request, context).await?;
            }
            for some in bindings.chunks(MAX_ACLS_PER_USER) {
                self.remove_bindings(some.into(), context).await?;
            }
            Ok(())
        };
        let result = Box::pin(work).await;
        action.finish(result)
    }

    async fn admit(&self, rule: KafkaChange, context: &CallContext) -> Result<Action, Failure> {
        self.control.confirm_openness(&rule, context).await?;
        self.node.access.admit(&rule, context)
    }
}
