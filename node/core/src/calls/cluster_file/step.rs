//! Takes one step of a comparison, unless what it replaces has changed.

use super::{Comparison, Files, check, queues, tenants, topics::creation_warnings};
use crate::{
    Core,
    access::{Need, Rule},
    users::{acl_records, check_count},
};
use futures_util::FutureExt;
use imprint_node_base::{
    access::{Principal, Resource, Right},
    failure::{Failure, Reason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{
    ControllerState, kafka_access::ChangeQuotas, settings::Settings, users::ChangeAcls,
};
use imprint_proto::v1::{self, file_step::Kind};
use std::collections::HashMap;
use xxhash_rust::xxh3::xxh3_64;

/// The handler refuses a request without a step.
pub(crate) fn to_apply<'a>(request: &'a v1::ApplyStepRequest, caller: &Principal) -> Vec<Need<'a>> {
    let kind = request.step.as_ref().and_then(|step| step.kind.as_ref());
    kind.map_or(Vec::new(), |kind| needs(kind, caller))
}

/// The rights of the step's own call.
fn needs<'a>(kind: &'a Kind, caller: &Principal) -> Vec<Need<'a>> {
    match kind {
        Kind::UpdateClusterConfig(request) => request.needs(caller),
        Kind::SetTenant(request) => request.needs(caller),
        Kind::DeleteTenant(request) => request.needs(caller),
        Kind::CreateTopic(request) => request.needs(caller),
        Kind::AddPartitions(request) => request.needs(caller),
        Kind::UpdateTopic(request) => request.needs(caller),
        Kind::DeleteEmptyTopic(request) => request.needs(caller),
        Kind::ChangeQueue(change) => vec![(Right::AlterConfigs, Resource::Group(&change.name))],
        Kind::CreateUser(request) => request.needs(caller),
        Kind::UpdateUser(request) => request.needs(caller),
        Kind::CreateAcls(request) => request.needs(caller),
        Kind::DeleteAcls(request) => request.needs(caller),
        Kind::CreateBindings(request) => request.needs(caller),
        Kind::DeleteBindings(request) => request.needs(caller),
        Kind::ChangeQuotas(_) => vec![(Right::AlterConfigs, Resource::Cluster)],
        Kind::DeleteUser(request) => request.needs(caller),
    }
}

impl Comparison<'_> {
    pub(super) fn check_step(&self, kind: &Kind) -> Result<(), Failure> {
        let caller = self.context.principal();
        caller.map_or(Ok(()), |caller| self.check(&needs(kind, caller)))
    }
}

/// A digest of what a step replaces. No earlier step of the same comparison changes that.
pub(super) fn premise(kind: &Kind, state: &ControllerState) -> u64 {
    let users = &state.sections.users;
    let tenant = |prefix: &str| {
        let stored = tenants::stored(state, prefix);
        format!(
            "{} {:?}",
            stored.is_some(),
            tenants::fields(stored.as_ref())
        )
    };
    let present = match kind {
        Kind::UpdateClusterConfig(change) => {
            let stored = &state.sections.cluster_settings.set;
            named_values(stored, &change.set, &change.unset)
        }
        Kind::SetTenant(set) => tenant(set.tenant.as_ref().map_or("", |it| &it.prefix)),
        Kind::DeleteTenant(delete) => tenant(&delete.prefix),
        Kind::AddPartitions(add) => {
            let topic = state.topics.get(&add.topic);
            format!("{:?}", topic.map(|it| (it.topic_id, it.partitions.len())))
        }
        Kind::UpdateTopic(update) => {
            let topic = state.topics.get(&update.name);
            let values = topic.map(|it| named_values(&it.settings, &update.set, &update.unset));
            format!("{:?} {values:?}", topic.map(|it| it.topic_id))
        }
        Kind::DeleteEmptyTopic(delete) => {
            format!("{:?}", state.topics.get(&delete.name).map(|it| it.topic_id))
        }
        Kind::ChangeQueue(change) => format!("{:?}", queues::configs_of(state, &change.name)),
        Kind::UpdateUser(update) => {
            let user = users.by_name.get(&update.name);
            format!("{:?}", user.map(|it| (it.creation, it.password.is_some())))
        }
        Kind::DeleteUser(delete) => {
            let user = users.by_name.get(&delete.name);
            let tokens = users.tokens.iter().filter(|(_, it)| it.user == delete.name);
            let ids = Vec::from_iter(tokens.map(|(id, _)| id));
            format!("{:?} {ids:?}", user.map(|it| (it.creation, &it.acls)))
        }
        Kind::ChangeQuotas(change) => {
            let quotas = change.quotas.iter().map(|one| users.quota(&one.user));
            format!("{:?}", Vec::from_iter(quotas))
        }
        // A creation fails if the name is taken, and rights and bindings are named in full.
        Kind::CreateTopic(_)
        | Kind::CreateUser(_)
        | Kind::CreateAcls(_)
        | Kind::DeleteAcls(_)
        | Kind::CreateBindings(_)
        | Kind::DeleteBindings(_) => String::new(),
    };
    xxh3_64(present.as_bytes())
}

fn named_values(stored: &Settings, set: &HashMap<String, String>, unset: &[String]) -> String {
    let names = btree::set(set.keys().chain(unset));
    let values = names.into_iter().map(|name| stored.get(name));
    format!("{:?}", Vec::from_iter(values))
}

pub(super) fn quota_changes(change: &v1::FileQuotaChange) -> Result<ChangeQuotas, Failure> {
    check_count("quotas", change.quotas.len())?;
    let mut changes = Vec::new();
    for one in &change.quotas {
        changes.push(check::quota(one)?.1);
    }
    Ok(ChangeQuotas { changes })
}

impl Files<'_> {
    pub(crate) async fn apply_step(
        &self,
        request: v1::ApplyStepRequest,
        context: &CallContext,
    ) -> Result<v1::ApplyStepResponse, Failure> {
        let (core, step) = (self.0, request.step.unwrap_or_default());
        let kind = step
            .kind
            .ok_or_else(|| Failure::invalid("step", "is required"))?;
        let state = core.router.current_state(context).await?;
        if premise(&kind, &state) != step.premise {
            let message = "this has changed since the comparison, so the step was not taken; apply the file again";
            return Err(Failure::new(Reason::Stale, message));
        }
        let warnings = take(core, kind, &state, context).boxed().await?;
        Ok(v1::ApplyStepResponse { warnings })
    }
}

/// Returns the step's warnings.
async fn take(
    core: &Core,
    kind: Kind,
    state: &ControllerState,
    context: &CallContext,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    match kind {
        Kind::UpdateClusterConfig(request) => _ = core.call(request, context).await?,
        Kind::SetTenant(request) => warnings = core.call(request, context).await?.warnings,
        Kind::DeleteTenant(request) => _ = core.call(request, context).await?,
        Kind::CreateTopic(request) => {
            warnings = creation_warnings(core.call(request, context).await?);
        }
        Kind::AddPartitions(request) => warnings = core.call(request, context).await?.warnings,
        Kind::UpdateTopic(request) => warnings = core.call(request, context).await?.warnings,
        Kind::DeleteEmptyTopic(request) => {
            let topic = state.topics.get(&request.name);
            let topic = topic.ok_or_else(|| Failure::topic_not_found(&request.name))?;
            let action = core.node.access.admit(&request, context)?;
            let result = core.admin.delete_if_empty(topic, context).boxed().await;
            action.ended(result.as_ref().err());
            result?;
        }
        Kind::ChangeQueue(change) => queues::apply(core, &change, context).boxed().await?,
        Kind::CreateUser(request) => _ = core.call(request, context).await?,
        Kind::UpdateUser(request) => _ = core.call(request, context).await?,
        Kind::CreateAcls(request) => _ = core.call(request, context).await?,
        Kind::DeleteAcls(request) => {
            let (grant, revoke) = (Vec::new(), acl_records(&request.acls)?);
            let (change, lines) = (ChangeAcls { grant, revoke }, request.actions());
            let changed = core
                .users
                .change_users(Right::Alter, change, lines, context);
            changed.boxed().await?;
        }
        Kind::CreateBindings(request) => _ = core.call(request, context).await?,
        Kind::DeleteBindings(request) => _ = core.call(request, context).await?,
        Kind::ChangeQuotas(change) => {
            let change = quota_changes(&change)?;
            let lines = Vec::from_iter(change.changes.iter().map(|one| format!("{one:?}")));
            let changed = core
                .users
                .change_users(Right::AlterConfigs, change, lines, context);
            changed.boxed().await?;
        }
        Kind::DeleteUser(request) => _ = core.call(request, context).await?,
    }
    Ok(warnings)
}
