//! The action that writes one message, as text or encoded with a subject's schema.
//!
//! A request without a plan is a review: it writes nothing, and returns the plan. One with a plan writes, if that still holds.

use super::{Named, actions::act, invalid};
use crate::{
    access::{Resource, Right},
    failure::{Failure, Subreason},
    request::CallContext,
    schema_codecs::{Part, request_for_latest},
};
use imprint_client::Partitioner;
use imprint_node_core::{Core, Draft};
use imprint_node_state::controller::settings::TopicSettings;
use imprint_proto::v1;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;

#[derive(Deserialize)]
pub(super) struct NewMessage {
    topic: String,
    /// Unless a hash of the key chooses it.
    partition: u32,
    /// A name in `Partitioner::NAMED`, or `topic` for the topic's partitioner.
    key_hash: Option<String>,
    key: String,
    /// Null for a tombstone.
    value: Option<String>,
    headers: HashMap<String, String>,
    /// Empty for text.
    #[serde(default)]
    key_subject: String,
    #[serde(default)]
    value_subject: String,
    /// Empty for a Protobuf schema's first.
    #[serde(default)]
    key_message: String,
    #[serde(default)]
    value_message: String,
    plan: Option<Plan>,
}

#[derive(Deserialize)]
struct Plan {
    topic_id: String,
    partition: u32,
    /// The ids for the key and the value.
    schemas: [Option<u32>; 2],
}

/// What the form for a new message offers and preselects.
pub(super) async fn defaults(
    core: &Core,
    topic: Named,
    context: &CallContext,
) -> Result<Value, Failure> {
    let request = v1::GetTopicRequest {
        name: topic.name.clone(),
        detect_key_hash: true,
        ..Default::default()
    };
    let reply = core.call(request, context).await?;
    let partitions = reply.topic.unwrap_or_default().partitions.len();
    let mut found = json!({ "key_hash": reply.key_hash, "partitions": partitions });
    for part in Part::BOTH {
        let subject = format!("{}-{}", topic.name, part.name());
        let codec = core.schemas.codec(request_for_latest(&subject), context);
        // After any other failure the subject may exist. It is preselected, so that the review fails instead of leaving it out.
        if codec.await.err().and_then(|it| it.subreason()) != Some(Subreason::SchemaNotFound) {
            found[format!("{}_subject", part.name())] = subject.into();
        }
    }
    Ok(found)
}

/// The bytes of the key or the value, and the id of their schema.
async fn encoded(
    core: &Core,
    part: Part,
    new: &NewMessage,
    context: &CallContext,
) -> Result<(Vec<u8>, Option<u32>), Failure> {
    let (text, subject) = match (part, &new.value) {
        (Part::Key, _) if !new.key.is_empty() => (new.key.clone(), new.key_subject.trim()),
        (Part::Value, Some(value)) => (value.clone(), new.value_subject.trim()),
        _ => (String::new(), ""),
    };
    if subject.is_empty() {
        return Ok((text.into(), None));
    }
    let request = request_for_latest(subject);
    let codec = core.schemas.codec(request, context).await?;
    let id = codec.id;
    let message = [&new.key_message, &new.value_message][part as usize]
        .trim()
        .to_owned();
    let encode = move || {
        codec.encode(
            part,
            Some(message.as_str()).filter(|name| !name.is_empty()),
            text.as_bytes(),
        )
    };
    Ok((core.node.compute(u64::MAX, encode).await??, Some(id)))
}

/// The topic's partitioner, unless it would part a key from its recent messages.
async fn own_hash(
    core: &Core,
    new: &NewMessage,
    context: &CallContext,
) -> Result<Partitioner, Failure> {
    let request = v1::GetTopicRequest {
        name: new.topic.clone(),
        detect_key_hash: true,
        preview_partitioner: true,
        settle_partitioner: new.plan.is_some(),
        ..Default::default()
    };
    let reply = core.call(request, context).await?;
    let own = reply.topic.unwrap_or_default().partitioner;
    if !reply.key_hash.is_empty() && reply.key_hash != own {
        let problem = format!("the topic's recent keys do not fit its partitioner {own}");
        return Err(invalid(format!("{problem}: choose a hash or a partition")));
    }
    // With one partition, it stays unsettled.
    Ok(Partitioner::named(&own).unwrap_or(Partitioner::OfTopic))
}

pub(super) async fn produce(
    core: &Core,
    new: NewMessage,
    context: &CallContext,
) -> Result<Value, Failure> {
    super::actions::check_enabled(core)?;
    core.authorize(context, Right::Write, Resource::Topic(&new.topic))?;
    let topic = core.controller().topics.get(&new.topic).cloned();
    let topic = topic.ok_or_else(|| Failure::topic_not_found(&new.topic))?;
    let (topic_id, reviewed) = (topic.topic_id.to_string(), new.plan.as_ref());
    let changed = |what: &str| invalid(format!("{what} after the review, so nothing was written"));
    if reviewed.is_some_and(|plan| plan.topic_id != topic_id) {
        return Err(changed("the topic was re-created"));
    }
    core.controller().sections.mirrors.check_writable(&topic)?;
    if new.value.is_none() && !TopicSettings::of(&topic.settings).cleanup_policy.compacts() {
        return Err(invalid(format!(
            "topic {} is not compacted, so a tombstone deletes nothing",
            topic.name
        )));
    }
    let (key, key_schema) = encoded(core, Part::Key, &new, context).await?;
    let (value, value_schema) = encoded(core, Part::Value, &new, context).await?;
    let count = topic.partitions.len() as u32;
    let unknown = || Failure::invalid("key_hash", "is unknown");
    let hash = match new.key_hash.as_deref() {
        Some("topic") => Some(own_hash(core, &new, context).await?),
        Some(name) => Some(Partitioner::named(name).ok_or_else(unknown)?),
        None => None,
    };
    let partition = hash.map_or(new.partition, |hash| hash.partition(&key, count));
    let schemas = [key_schema, value_schema];
    let draft = Draft {
        key: Some(&key[..]).filter(|key| !key.is_empty()),
        payload: &value,
        headers: &new.headers,
        tombstone: new.value.is_none(),
    };
    let batch = core.batch_of(draft)?;
    match reviewed {
        None => {
            return Ok(json!({ "topic_id": topic_id, "partition": partition, "schemas": schemas }));
        }
        Some(plan) if plan.schemas != schemas => return Err(changed("the schema changed")),
        Some(plan) if plan.partition != partition => {
            return Err(changed("the key's partition changed"));
        }
        Some(_) => {}
    }
    // The message itself must stay out of the log.
    let detail = format!(
        "Produce {{ topic: {:?}, bytes: {}, tombstone: {} }}",
        new.topic,
        key.len() + value.len(),
        draft.tombstone
    );
    let request = v1::SendRequest {
        topic: topic.name.clone(),
        topic_id: topic.topic_id,
        partition,
        batch,
        expected_offset: None,
    };
    let sent = act(core, request, Some(detail), context).await?;
    Ok(json!({ "offset": sent.base_offset.to_string() }))
}
