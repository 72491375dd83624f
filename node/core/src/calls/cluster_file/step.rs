//! The steps of a comparison. Each is an ordinary change, which is refused if it would do more than the comparison has shown.

use super::{Files, check, queues, topics::creation_warnings};
use crate::{
    Core,
    access::{Need, Rule, rules::whole},
    changes::{self, Resolve},
    difference::Difference,
    guards::Guard,
    users::{acl_records, check_count},
};
use futures_util::FutureExt;
use imprint_node_base::{
    access::{Principal, Resource, Right},
    change::Verdict,
    failure::{Failure, Reason},
    finding::{Code, Finding},
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::{
    ControllerState, configs::DEAD_LETTER_TOPIC, kafka_access::ChangeQuotas, mutation::Mutation,
    users::ChangeAcls,
};
use imprint_proto::v1::{self, file_step::Kind};

/// The bits of a premise that are not about risks.
const REPLACED: u64 = 0xffff_ffff;

/// The handler refuses a request without a step.
pub(crate) fn to_apply<'a>(request: &'a v1::ApplyStepRequest, caller: &Principal) -> Vec<Need<'a>> {
    let kind = request.step.as_ref().and_then(|step| step.kind.as_ref());
    kind.map_or(Vec::new(), |kind| request_of(kind).needs(caller))
}

pub(super) fn request_of(kind: &Kind) -> &dyn Resolve {
    match kind {
        Kind::UpdateClusterConfig(request) => request,
        Kind::SetTenant(request) => request,
        Kind::DeleteTenant(request) => request,
        Kind::CreateTopic(request) => request,
        Kind::AddPartitions(request) => request,
        Kind::UpdateTopic(request) => request,
        Kind::DeleteEmptyTopic(request) => request,
        Kind::ChangeQueue(request) => request,
        Kind::CreateUser(request) => request,
        Kind::UpdateUser(request) => request,
        Kind::CreateAcls(request) => request,
        Kind::DeleteAcls(request) => request,
        Kind::CreateBindings(request) => request,
        Kind::DeleteBindings(request) => request,
        Kind::ChangeQuotas(request) => request,
        Kind::DeleteUser(request) => request,
    }
}

impl Rule for v1::FileQueueChange {
    fn needs(&self, _: &Principal) -> Vec<Need<'_>> {
        vec![(Right::AlterConfigs, Resource::Group(&self.name))]
    }

    fn actions(&self) -> Vec<String> {
        whole(self).into()
    }

    fn accepts(&self) -> Option<Vec<Code>> {
        let is_listed = self.set.contains_key(DEAD_LETTER_TOPIC.name);
        Some(Vec::from_iter(is_listed.then_some(Code::LosesDeadLetters)))
    }
}

impl Resolve for v1::FileQueueChange {
    fn resolve(&self, core: &Core, state: &mut ControllerState) -> Result<(), Failure> {
        queues::command(core, self)?.apply(state).map(drop)
    }
}

impl Rule for v1::FileQuotaChange {
    fn needs(&self, _: &Principal) -> Vec<Need<'_>> {
        vec![(Right::AlterConfigs, Resource::Cluster)]
    }

    fn actions(&self) -> Vec<String> {
        let changes = quota_changes(self).into_iter().flat_map(|all| all.changes);
        changes.map(|one| format!("{one:?}")).collect()
    }
}

impl Resolve for v1::FileQuotaChange {
    fn resolve(&self, _: &Core, state: &mut ControllerState) -> Result<(), Failure> {
        quota_changes(self)?.apply(state).map(drop)
    }
}

fn quota_changes(change: &v1::FileQuotaChange) -> Result<ChangeQuotas, Failure> {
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
        let context = &context_of(&kind, context);
        let context = match reviewed_risks(core, &kind, step.premise, &state, context)
            .boxed()
            .await
        {
            Ok(risks) => context.as_reviewed(risks),
            Err(failure) => {
                return core
                    .node
                    .access
                    .admit(request_of(&kind), context)?
                    .finish(Err(failure));
            }
        };
        let warnings = take(core, kind, &state, &context).boxed().await?;
        Ok(v1::ApplyStepResponse { warnings })
    }
}

/// The risks that a step's request is named for. Pruning is not named for what a removal leads to.
pub(super) fn named_for(kind: &Kind) -> Vec<Code> {
    match kind {
        Kind::DeleteTenant(_) | Kind::DeleteEmptyTopic(_) | Kind::DeleteBindings(_) => Vec::new(),
        _ => request_of(kind).accepts().unwrap_or_default(),
    }
}

pub(super) fn context_of(kind: &Kind, caller: &CallContext) -> CallContext {
    caller.accepting(named_for(kind))
}

/// The low half is for what the step replaces, and the high half for its risks. One whose code is accepted is left out, so it may come and go.
pub(super) fn premise_of(
    difference: &Difference<'_>,
    verdict: &Verdict,
    context: &CallContext,
) -> u64 {
    let open = verdict
        .risks()
        .filter(|risk| Guard::NewRiskIsStale.is_in() && !context.accepts_risk(risk));
    let digests = btree::set(open.map(|risk| risk.digest));
    digests.into_iter().fold(0, u64::wrapping_add) << 32 | difference.premise() & REPLACED
}

/// The step's risks, if all is as the comparison has shown it.
async fn reviewed_risks(
    core: &Core,
    kind: &Kind,
    premise: u64,
    state: &ControllerState,
    context: &CallContext,
) -> Result<Vec<Finding>, Failure> {
    // It replaces nothing, and fails if the name is taken.
    if matches!(kind, Kind::CreateTopic(_)) {
        return Ok(Vec::new());
    }
    let (after, verdict) = changes::dry_run(core, request_of(kind), state, context).await?;
    // With no risk left, it does less than was shown.
    if [premise, premise & REPLACED].contains(&premise_of(
        &Difference::new(state, &after),
        &verdict,
        context,
    )) {
        return Ok(verdict.risks().cloned().collect());
    }
    let risks = String::from_iter(verdict.risks().map(|risk| format!("; now {}", risk.text)));
    let message = format!(
        "this has changed since the comparison, so the step was not taken{risks}; apply the file again"
    );
    Err(Failure::new(Reason::Stale, message))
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
            let result = core
                .admin
                .delete_if_empty(topic, action.context(context))
                .boxed()
                .await;
            action.finish(result)?;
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
            let (lines, change) = (change.actions(), quota_changes(&change)?);
            let changed = core
                .users
                .change_users(Right::AlterConfigs, change, lines, context);
            changed.boxed().await?;
        }
        Kind::DeleteUser(request) => _ = core.call(request, context).await?,
    }
    Ok(warnings)
}
