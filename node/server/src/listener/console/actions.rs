//! The requests that change something. Each is an ordinary call of its user, and is audited.

use super::{changes::Change, forbidden, invalid, within};
use crate::{
    access::{Resource, Right},
    config::keys,
    failure::Failure,
    request::CallContext,
    support::figure,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_node_base::finding;
use imprint_node_core::{Core, calls::Unary};
use imprint_proto::v1;
use prost::Message;
use serde::Deserialize;
use serde_json::{Value, json};

pub(super) fn is_enabled(core: &Core) -> bool {
    core.node.settings.get(keys::CONSOLE_ACTIONS)
}

pub(super) fn check_enabled(core: &Core) -> Result<(), Failure> {
    match is_enabled(core) {
        true => Ok(()),
        false => Err(forbidden(
            "actions are off on this node: see the setting console.actions",
        )),
    }
}

pub(super) fn may_delete_group(core: &Core, group: &str, context: &CallContext) -> bool {
    core.may(context, Right::Delete, Resource::Group(group))
}

pub(super) fn may_reset(core: &Core, group: &str, context: &CallContext) -> bool {
    core.may(context, Right::Read, Resource::Group(group))
}

/// `detail` is the audit line of a request that has none.
pub(super) async fn act<R: Unary>(
    core: &Core,
    request: R,
    detail: Option<String>,
    context: &CallContext,
) -> Result<R::Response, Failure> {
    check_enabled(core)?;
    let action = core.node.access.audit_always(&request, detail, context)?;
    let context = within(super::TIMEOUT + request.wait(), context);
    let result = core.call(request, &context).await;
    action.ended(result.as_ref().err());
    result
}

pub(super) async fn review(
    core: &Core,
    change: Change,
    context: &CallContext,
) -> Result<Value, Failure> {
    let kind = Some(change.into_kind()?);
    let change = Some(v1::Change { kind });
    let review = act(core, v1::ReviewRequest { change }, None, context).await?;
    let facts = review.facts.iter().map(|fact| {
        json!({
            "name": fact.name,
            "count": fact.count.map(figure::to_json),
            "bytes": fact.bytes.map(figure::to_json),
            "text": fact.text,
        })
    });
    let plan = review.plan.unwrap_or_default().encode_to_vec();
    Ok(json!({
        "plan": STANDARD.encode(plan),
        "question": review.question,
        "facts": Value::from_iter(facts),
        "warnings": review.warnings,
        "findings": finding::to_json(&review.findings),
        "resets": Value::from_iter(review.seeks.iter().map(reset)),
    }))
}

#[derive(Deserialize)]
pub(super) struct Reviewed {
    plan: String,
}

pub(super) async fn confirm(
    core: &Core,
    Reviewed { plan }: Reviewed,
    context: &CallContext,
) -> Result<Value, Failure> {
    let bytes = STANDARD.decode(plan).ok();
    let plan = bytes.and_then(|bytes| v1::Plan::decode(bytes.as_slice()).ok());
    let plan = Some(plan.ok_or_else(|| invalid("that is no plan of a review".to_owned()))?);
    let done = act(core, v1::ConfirmRequest { plan }, None, context).await?;
    Ok(done.seeks.iter().map(reset).collect())
}

fn reset(one: &v1::SeekResult) -> Value {
    json!({
        "partition": one.partition,
        "from": one.previous_offset.map(|offset| offset.to_string()),
        "to": one.next_offset.to_string(),
        "replayed": one.replayed,
        "skipped": one.skipped,
        "by_server_time": one.server_time_offset.map(|offset| offset.to_string()),
        "by_record_time": one.record_time_offset.map(|offset| offset.to_string()),
        "problem": one.error,
    })
}
