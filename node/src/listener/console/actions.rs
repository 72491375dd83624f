//! The requests that change something. Each is an ordinary call of its user, and is audited even without authentication.

use super::{decimal, forbidden, within};
use crate::{
    access::{Resource, Right},
    config::keys,
    core::{Core, calls::Unary},
    failure::Failure,
    request_context::CallContext,
};
use imprint_client::Partitioner;
use imprint_proto::v1::{self, position::At};
use prost::Message;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) fn is_enabled(core: &Core) -> bool {
    core.node.settings.get(keys::CONSOLE_ACTIONS)
}

pub(super) fn may_reset(core: &Core, group: &str, context: &CallContext) -> bool {
    core.may(context, Right::Read, Resource::Group(group))
}

/// `detail` is the audit line of a request that has none.
async fn act<R: Unary>(
    core: &Core,
    request: R,
    detail: Option<String>,
    context: &CallContext,
) -> Result<R::Response, Failure> {
    if !is_enabled(core) {
        return Err(forbidden(
            "actions are off on this node: see the setting console.actions",
        ));
    }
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
    new: NewTopic,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::CreateTopicRequest {
        name: new.name,
        partitions: new.partitions,
        replication: new.replication,
        settings: new.settings.into_iter().collect(),
    };
    act(core, request, None, context).await?;
    Ok(json!({}))
}

#[derive(Deserialize)]
pub(super) struct NewMessage {
    topic: String,
    /// Unless a hash of the key chooses it.
    partition: u32,
    /// A name in `Partitioner::NAMED`.
    #[serde(default)]
    key_hash: Option<String>,
    key: String,
    /// Null for a tombstone.
    value: Option<String>,
    headers: BTreeMap<String, String>,
}

async fn get_topic(
    core: &Core,
    name: &str,
    detect_key_hash: bool,
    context: &CallContext,
) -> Result<v1::GetTopicResponse, Failure> {
    let name = name.to_owned();
    let request = v1::GetTopicRequest {
        name,
        detect_key_hash,
    };
    core.call(request, context).await
}

/// The hash that the form for a new message preselects.
pub(super) async fn key_hash(
    core: &Core,
    topic: super::Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    let found = get_topic(core, &topic.name, true, context).await?;
    Ok(json!({ "key_hash": found.key_hash }))
}

pub(super) async fn produce(
    core: &Core,
    new: NewMessage,
    context: &CallContext,
) -> Result<Value, Failure> {
    let partition = match &new.key_hash {
        Some(name) => {
            let mut named = Partitioner::NAMED.iter();
            let hash = named.find(|(known, _)| known == name);
            let (_, hash) = hash.ok_or_else(|| Failure::invalid("key_hash", "is unknown"))?;
            let topic = get_topic(core, &new.topic, false, context).await?.topic;
            let count = topic.map_or(0, |topic| topic.partitions.len());
            hash.partition(new.key.as_bytes(), count as u32)
        }
        None => new.partition,
    };
    let message = v1::TextMessage {
        key: new.key,
        tombstone: new.value.is_none(),
        text: new.value.unwrap_or_default(),
        headers: new.headers.into_iter().collect(),
    };
    // The message itself must stay out of the log.
    let detail = format!(
        "Produce {{ topic: {:?}, bytes: {}, tombstone: {} }}",
        new.topic,
        message.encoded_len(),
        message.tombstone
    );
    let request = v1::SendTextRequest {
        topic: new.topic,
        partition,
        messages: vec![message],
        exact_partition: true,
    };
    let sent = act(core, request, Some(detail), context).await?;
    Ok(json!({ "partition": sent.partition, "offset": sent.base_offset.to_string() }))
}

#[derive(Deserialize)]
pub(super) struct Reset {
    group: String,
    topic: String,
    /// Null for all.
    partition: Option<u32>,
    to: Target,
    /// Whether the group is a queue.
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
}

pub(super) async fn reset_group(
    core: &Core,
    reset: Reset,
    context: &CallContext,
) -> Result<Value, Failure> {
    let at = match reset.to {
        Target::Start => At::First(true),
        Target::End => At::Last(0),
        Target::Offset(offset) => At::Offset(offset),
        Target::TimeUs(time) => At::TimestampUs(time),
    };
    let (to, dry_run) = (Some(v1::Position { at: Some(at) }), reset.dry_run);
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
        };
        act(core, request, None, context).await?
    };
    let results = response.results.iter().map(|one| {
        json!({
            "partition": one.partition,
            "from": one.previous_offset.map(|offset| offset.to_string()),
            "to": one.next_offset.to_string(),
            "by_server_time": one.server_time_offset.map(|offset| offset.to_string()),
            "by_record_time": one.record_time_offset.map(|offset| offset.to_string()),
            "problem": one.error,
        })
    });
    Ok(results.collect())
}
