//! The requests that change something. Each is an ordinary call of its user, and is audited.

use super::{decimal, forbidden, within};
use crate::{
    access::{Resource, Right},
    config::keys,
    controller::settings::TRANSACTIONS,
    failure::Failure,
    request::CallContext,
};
use imprint_node_core::{Core, calls::Unary};
use imprint_proto::v1::{self, position::At};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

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

#[derive(Deserialize)]
pub(super) struct NewTopic {
    name: String,
    partitions: u32,
    /// 0: the default.
    replication: u32,
    settings: BTreeMap<String, String>,
}

pub(super) async fn create_topic(
    core: &Core,
    mut new: NewTopic,
    context: &CallContext,
) -> Result<Value, Failure> {
    let transactions = new.settings.entry(TRANSACTIONS.name.to_owned());
    transactions.or_insert_with(|| true.to_string());
    let request = v1::CreateTopicRequest {
        name: new.name,
        partitions: new.partitions,
        replication: new.replication,
        settings: new.settings.into_iter().collect(),
    };
    let created = act(core, request, None, context).await?;
    Ok(json!({ "warnings": created.warnings }))
}

#[derive(Deserialize)]
pub(super) struct Reset {
    group: String,
    topic: String,
    /// Null for all.
    partition: Option<u32>,
    to: Target,
    #[serde(default)]
    queue: bool,
    #[serde(default)]
    by_record_time: bool,
    dry_run: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Target {
    Start,
    End,
    Offset(#[serde(deserialize_with = "decimal")] u64),
    TimeUs(u64),
    Shift(i64),
}

pub(super) async fn reset_group(
    core: &Core,
    reset: Reset,
    context: &CallContext,
) -> Result<Value, Failure> {
    let (at, shift) = match reset.to {
        Target::Start => (Some(At::First(true)), None),
        Target::End => (Some(At::Last(0)), None),
        Target::Offset(offset) => (Some(At::Offset(offset)), None),
        Target::TimeUs(time) => (Some(At::TimestampUs(time)), None),
        Target::Shift(by) => (None, Some(by)),
    };
    let (to, dry_run) = (Some(v1::Position { at }), reset.dry_run);
    let (group, topic) = (reset.group, reset.topic);
    let response = if reset.queue {
        let partitions = Vec::from_iter(reset.partition);
        let request = v1::ResetQueueRequest {
            group,
            topic,
            partitions,
            to,
            dry_run,
            by_record_time: reset.by_record_time,
            shift,
        };
        act(core, request, None, context).await?
    } else {
        let partitions = Vec::from_iter(reset.partition.map(|partition| v1::TopicPartition {
            topic: topic.clone(),
            partition,
            topic_id: 0,
        }));
        let request = v1::SeekGroupRequest {
            group,
            partitions,
            topic,
            to,
            dry_run,
            by_record_time: reset.by_record_time,
            shift,
        };
        act(core, request, None, context).await?
    };
    let results = response.results.iter().map(|one| {
        json!({
            "partition": one.partition,
            "from": one.previous_offset.map(|offset| offset.to_string()),
            "to": one.next_offset.to_string(),
            "replayed": one.replayed.map(|count| count.to_string()),
            "skipped": one.skipped.map(|count| count.to_string()),
            "by_server_time": one.server_time_offset.map(|offset| offset.to_string()),
            "by_record_time": one.record_time_offset.map(|offset| offset.to_string()),
            "problem": one.error,
        })
    });
    Ok(results.collect())
}
