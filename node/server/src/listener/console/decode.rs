//! Decodes the keys and values of one request, with the schemas that its user may read.

use super::messages::cut;
use crate::{
    failure::Failure,
    request::CallContext,
    schema_codecs::{CodecCache, Decoded, Part, request_for},
};
use imprint_client::Record;
use imprint_node_core::Core;
use imprint_schemas::{Framed, MAX_RECORD_BYTES, Tag};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// For all schemas of a request. Without a registry, records are still shown.
const LOAD_TIME: Duration = Duration::from_secs(3);
const DECODE_TIME: Duration = Duration::from_secs(2);

pub(super) async fn load(
    core: &Core,
    known: &mut CodecCache,
    tags: impl IntoIterator<Item = Tag>,
    context: &CallContext,
) {
    let context = super::within(LOAD_TIME, context);
    for tag in tags {
        if !known.has(tag) && !known.is_full() {
            let codec = core.schemas.codec(request_for(tag), &context).await;
            known.insert(tag, codec.map_err(|failure| failure.message));
        }
    }
}

/// Adds the JSON, or why there is none, to the bytes of a key or value.
pub(super) fn attach(bytes: &mut Value, decoded: &Result<Decoded, String>, limit: usize) {
    match decoded {
        Ok(Decoded { json, codec }) => {
            bytes["decoded"] = json!({ "json": cut(json.as_bytes(), limit), "id": codec.id, "format": codec.format })
        }
        Err(why) => bytes["undecoded"] = why.as_str().into(),
    }
}

/// A key or value that names a schema, with its schema header, copied out of its batch.
type Copied = (Part, Vec<u8>, Option<Vec<u8>>);

fn framed((part, data, header): &Copied) -> Option<(Part, Framed<'_>)> {
    Some((*part, Framed::of(data, header.as_deref())?))
}

/// A message for a response, with its parts that are yet to be decoded.
pub(super) struct Undecoded {
    pub offset: u64,
    message: Value,
    parts: Vec<Copied>,
}

impl Undecoded {
    pub fn new(record: &Record<'_>, message: Value) -> Self {
        let parts = Part::BOTH.into_iter().filter_map(|part| {
            let (data, header) = part.framed_in(record).and(part.bytes_in(record))?;
            // What is left of a larger one is still refused for its size.
            let data = data[..data.len().min(2 * MAX_RECORD_BYTES)].to_vec();
            Some((part, data, header.map(Vec::from)))
        });
        Self {
            offset: record.offset,
            message,
            parts: parts.collect(),
        }
    }
}

/// The messages, with the first bytes of the JSON of their keys and values.
pub(super) async fn finish(
    core: &Core,
    all: Vec<Undecoded>,
    limits: [usize; 2],
    context: &CallContext,
) -> Result<Vec<Value>, Failure> {
    let mut tags = Vec::new();
    for one in &all {
        tags.extend(one.parts.iter().filter_map(framed).map(|(_, it)| it.tag));
    }
    let bytes = if tags.is_empty() { 0 } else { u64::MAX };
    let mut known = CodecCache::default();
    load(core, &mut known, tags, context).await;
    let until = Instant::now() + DECODE_TIME;
    let decode = move |mut one: Undecoded| {
        for (part, framed) in one.parts.iter().filter_map(framed) {
            let decoded = match Instant::now() < until {
                true => known.decode(framed),
                false => Err("the other messages took too long; open it to decode it".to_owned()),
            };
            let limit = limits[part as usize];
            attach(&mut one.message[part.name()], &decoded, limit);
        }
        one.message
    };
    core.node
        .compute(bytes, move || all.into_iter().map(decode).collect())
        .await
}
