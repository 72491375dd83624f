//! The action that writes one message, as text or encoded with a subject's schema.

use super::{Named, actions::act};
use crate::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
    schema_codecs::{Part, request_for_latest},
};
use imprint_client::Partitioner;
use imprint_node_core::{Core, Draft};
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
    #[serde(default)]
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
    /// Only encode it.
    #[serde(default)]
    dry_run: bool,
}

/// The hash and the subjects that the form for a new message preselects.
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
    let partitioner = reply.topic.unwrap_or_default().partitioner;
    let mut found = json!({ "key_hash": reply.key_hash, "partitioner": partitioner });
    let context = &super::within(super::messages::READ_TIMEOUT, context);
    for part in Part::BOTH {
        let subject = format!("{}-{}", topic.name, part.name());
        let exists = core.may(context, Right::Read, Resource::Subject(&subject))
            && core
                .schemas
                .codec(request_for_latest(&subject), context)
                .await
                .is_ok();
        found[format!("{}_subject", part.name())] =
            if exists { subject } else { String::new() }.into();
    }
    Ok(found)
}

async fn encoded(
    core: &Core,
    part: Part,
    subject: &str,
    text: String,
    context: &CallContext,
) -> Result<Vec<u8>, Failure> {
    if subject.is_empty() {
        return Ok(text.into());
    }
    let codec = core
        .schemas
        .codec(request_for_latest(subject), context)
        .await?;
    core.node
        .compute(u64::MAX, move || codec.encode(part, None, text.as_bytes()))
        .await?
}

pub(super) async fn produce(
    core: &Core,
    new: NewMessage,
    context: &CallContext,
) -> Result<Value, Failure> {
    super::actions::check_enabled(core)?;
    core.authorize(context, Right::Write, Resource::Topic(&new.topic))?;
    let key = match new.key.is_empty() {
        true => Vec::new(),
        false => encoded(core, Part::Key, &new.key_subject, new.key, context).await?,
    };
    let value = match new.value {
        Some(text) => Some(encoded(core, Part::Value, &new.value_subject, text, context).await?),
        None => None,
    };
    let partition = match &new.key_hash {
        Some(name) => {
            let hash = Partitioner::named(name);
            if hash.is_none() && name != "topic" {
                return Err(Failure::invalid("key_hash", "is unknown"));
            }
            let request = v1::GetTopicRequest {
                name: new.topic.clone(),
                settle_partitioner: hash.is_none() && !new.dry_run,
                ..Default::default()
            };
            let topic = core.call(request, context).await?.topic.unwrap_or_default();
            let count = topic.partitions.len() as u32;
            match hash.or(Partitioner::of(&topic)) {
                Some(hash) => Some(hash.partition(&key, count)),
                None => (count == 1).then_some(0),
            }
        }
        None => Some(new.partition),
    };
    let draft = Draft {
        key: &key,
        payload: value.as_deref().unwrap_or_default(),
        headers: &new.headers,
        tombstone: value.is_none(),
    };
    let batch = core.batch_of(draft)?;
    if new.dry_run {
        return Ok(json!({ "partition": partition, "offset": "" }));
    }
    let partition = partition.ok_or_else(|| Failure::invalid("key_hash", "is not settled"))?;
    // The message itself must stay out of the log.
    let detail = format!(
        "Produce {{ topic: {:?}, bytes: {}, tombstone: {} }}",
        new.topic,
        key.len() + draft.payload.len(),
        draft.tombstone
    );
    let request = v1::SendRequest {
        topic: new.topic,
        partition,
        batch,
        expected_offset: None,
    };
    let sent = act(core, request, Some(detail), context).await?;
    Ok(json!({ "partition": partition, "offset": sent.base_offset.to_string() }))
}
