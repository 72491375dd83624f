//! Committed messages: previews from several partitions, or one message in detail.
//!
//! Long keys, values and headers are cut, so a response stays below 3 MiB whatever the log holds.

use super::{
    decode::{self, Undecoded},
    forbidden, invalid,
};
use crate::{
    access::{Resource, Right},
    config::keys,
    failure::{Failure, Reason, Subreason},
    request::CallContext,
    support::fan_out::join_all,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use imprint_client::{KEY_HEADER, Record, records_of};
use imprint_node_core::{Core, Polled, access::Direction};
use imprint_proto::{
    batch::{StampedBatch, TransactionFilter, batches_in},
    kafka::{EXTRA_HEADER, visit_headers},
    v1::{self, position::At},
};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{collections::VecDeque, convert::Infallible, time::Duration};

/// Partitions in one request.
const MAX_READS: usize = 32;
/// Previews from one partition.
pub(super) const MAX_PREVIEWS: usize = 50;
/// What one request may read, shared evenly by its partitions. Each reads at least one batch.
const MAX_SCAN_BYTES: usize = 16 << 20;
const POLL_BYTES: u32 = 64 << 10;
/// An unavailable partition delays the others for this long.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) const PREVIEW_BYTES: usize = 256;
const VALUE_BYTES: usize = 512 << 10;
/// Of a key or a header's value.
const FIELD_BYTES: usize = 4 << 10;
const MAX_HEADERS: usize = 200;

pub(super) fn is_enabled(core: &Core) -> bool {
    core.node.settings.get(keys::CONSOLE_MESSAGES)
}

/// The topic that has this name now, if the user may read its messages.
pub(super) async fn admit(
    core: &Core,
    name: &str,
    context: &CallContext,
) -> Result<v1::Topic, Failure> {
    if !is_enabled(core) {
        return Err(forbidden(
            "message browsing is off on this node: see the setting console.messages",
        ));
    }
    core.authorize(context, Right::Read, Resource::Topic(name))?;
    let request = v1::GetTopicRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    Ok(core.call(request, context).await?.topic.unwrap_or_default())
}

#[derive(Deserialize)]
pub(super) struct ListQuery {
    topic: String,
    /// Comma-separated [`Read`]s.
    reads: String,
}

/// `PARTITION:FROM[:UNTIL]`, where `FROM` is an offset, `end` or `@MICROSECONDS`. It returns the first messages after `FROM`, or
/// with `UNTIL` the last ones before that offset.
struct Read {
    partition: u32,
    from: At,
    until: Option<u64>,
}

impl Read {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, ':');
        Some(Self {
            partition: parts.next()?.parse().ok()?,
            from: match parts.next()? {
                "end" => At::Last(0),
                from => match from.strip_prefix('@') {
                    Some(time) => At::TimestampUs(time.parse().ok()?),
                    None => At::Offset(from.parse().ok()?),
                },
            },
            until: parts.next().map(str::parse).transpose().ok()?,
        })
    }
}

/// The result has the id of the topic that was read, since a name can come back.
pub(super) async fn list(
    core: &Core,
    query: ListQuery,
    context: &CallContext,
) -> Result<Value, Failure> {
    let topic = admit(core, &query.topic, context).await?;
    let reads: Option<Vec<_>> = query.reads.split_terminator(',').map(Read::parse).collect();
    let reads = reads.ok_or_else(|| invalid("a read is not PARTITION:FROM[:UNTIL]".to_owned()))?;
    let count = reads.len();
    if count > MAX_READS {
        let message = format!("the request has {count} reads; the limit is {MAX_READS}");
        return Err(invalid(message));
    }
    let context = super::within(READ_TIMEOUT, context);
    let scans: Vec<_> = reads
        .iter()
        .map(|read| scan(core, &topic, read, MAX_SCAN_BYTES / count, &context))
        .collect();
    let (mut results, mut counts, mut all) = (Vec::new(), Vec::new(), Vec::new());
    for result in join_all(scans).await {
        let (result, previews) =
            result.unwrap_or_else(|failure| (json!({ "error": failure.message }), VecDeque::new()));
        results.push(result);
        counts.push(previews.len());
        all.extend(previews);
    }
    let mut all = decode::finish(core, all, [PREVIEW_BYTES; 2], &context).await?;
    for (result, count) in results.iter_mut().zip(counts) {
        result["messages"] = all.drain(..count).collect();
    }
    let (topic_id, partitions) = (topic.topic_id.to_string(), topic.partitions.len());
    Ok(json!({ "topic_id": topic_id, "partitions": partitions, "reads": results }))
}

/// The previews are of every visible message between the result's offsets `from` and `next`.
async fn scan(
    core: &Core,
    topic: &v1::Topic,
    read: &Read,
    mut budget: usize,
    context: &CallContext,
) -> Result<(Value, VecDeque<Undecoded>), Failure> {
    let request = poll_request(&topic.name, topic.topic_id, read.partition);
    let (mut at, mut first) = (read.from, None);
    let mut previews = VecDeque::<Undecoded>::new();
    loop {
        let polled = poll(core, &request, at, context).await?;
        let from: &mut u64 = first.get_or_insert(polled.head.position_offset);
        let head = &polled.head;
        let end = head.stable_offset.unwrap_or(head.commit_offset);
        let until = read.until.unwrap_or(u64::MAX);
        let mut next = head.next_offset.min(until);
        let batches = visible(&polled)?;
        let wanted = head.position_offset..until;
        let records = || {
            batches
                .iter()
                .flat_map(records_of)
                .filter(|record| wanted.contains(&record.offset))
        };
        // A batch can hold 100,000 messages, of which only those that stay are worth encoding.
        let passed = read
            .until
            .map_or(0, |_| records().count().saturating_sub(MAX_PREVIEWS + 1));
        for record in records().skip(passed) {
            if previews.len() == MAX_PREVIEWS {
                if read.until.is_none() {
                    next = record.offset;
                    break;
                }
                *from = previews.pop_front().map_or(*from, |old| old.offset + 1);
            }
            let preview = message(&record, PREVIEW_BYTES, PREVIEW_BYTES);
            previews.push_back(Undecoded::new(&record, preview));
        }
        let bytes: usize = polled.batches.iter().map(|piece| piece.len()).sum();
        budget = budget.saturating_sub(bytes);
        let is_full = read.until.is_none() && previews.len() == MAX_PREVIEWS;
        if is_full
            || next >= end.min(until)
            || bytes == 0
            || budget == 0
            || context.left() < READ_TIMEOUT / 2
        {
            let result = json!({
                "from": from.to_string(),
                "next": next.to_string(),
                "start": head.start_offset.to_string(),
                "end": end.to_string(),
                "open_transaction": end < head.commit_offset,
            });
            return Ok((result, previews));
        }
        at = At::Offset(next);
    }
}

#[derive(Deserialize)]
pub(super) struct GetQuery {
    topic: String,
    #[serde(default)]
    topic_id: u64,
    partition: u32,
    offset: u64,
}

pub(super) async fn get(
    core: &Core,
    query: GetQuery,
    context: &CallContext,
) -> Result<Value, Failure> {
    let (topic, partition, offset) = (query.topic, query.partition, query.offset);
    admit(core, &topic, context).await?;
    // Over the quota, the poll would return nothing.
    let within_quota = core.node.access.wait_for_quota(context, Direction::Read);
    let over = "you are over your read quota: try again later";
    let waited = tokio::time::timeout(context.left() / 2, within_quota).await;
    waited.map_err(|_| Subreason::QuotaExceeded.failure(over))?;
    let request = poll_request(&topic, query.topic_id, partition);
    let polled = poll(core, &request, At::Offset(offset), context).await?;
    let batches = visible(&polled)?;
    let mut records = batches.iter().flat_map(records_of);
    let Some(record) = records.find(|record| record.offset == offset) else {
        let message =
            format!("partition {topic}/{partition} has no committed message at offset {offset}");
        return Err(Failure::new(Reason::OffsetOutOfRange, message));
    };
    let (mut shown, mut count) = (Vec::new(), 0);
    let Ok(()) = visit_headers::<_, Infallible>(
        || record.typed_headers(),
        |header, is_null| {
            let is_own =
                header.key == KEY_HEADER.as_bytes() || header.key == EXTRA_HEADER.as_bytes();
            count += usize::from(!is_own);
            shown.extend((!is_own && count <= MAX_HEADERS).then(|| {
                json!({
                    "name": cut(header.key, PREVIEW_BYTES),
                    "kind": header.value_kind.name(),
                    "value": (!is_null).then(|| cut(header.value, FIELD_BYTES)),
                })
            }));
            Ok(())
        },
    );
    let mut detail = message(&record, FIELD_BYTES, VALUE_BYTES);
    (detail["headers"], detail["header_count"]) = (shown.into(), count.into());
    detail["producer_time_us"] = record.origin_timestamp_us.into();
    let all = vec![Undecoded::new(&record, detail)];
    let mut all = decode::finish(core, all, [FIELD_BYTES, VALUE_BYTES], context).await?;
    Ok(all.pop().unwrap_or_default())
}

/// A committed read, which fails once the name belongs to a topic with another id.
pub(super) fn poll_request(topic: &str, topic_id: u64, partition: u32) -> v1::PollRequest {
    v1::PollRequest {
        topic: topic.to_owned(),
        topic_id,
        partition,
        max_bytes: POLL_BYTES,
        isolation: v1::Isolation::Committed.into(),
        gaps: true,
        ..v1::PollRequest::default()
    }
}

/// An offset that was trimmed stands for the log's start.
pub(super) async fn poll(
    core: &Core,
    request: &v1::PollRequest,
    mut at: At,
    context: &CallContext,
) -> Result<Polled, Failure> {
    loop {
        let mut request = request.clone();
        request.position = Some(v1::Position { at: Some(at) });
        let result = Box::pin(core.poll_for_client(request, context)).await;
        match (at, result.as_ref().err().and_then(|failure| failure.range)) {
            (At::Offset(offset), Some((start, _))) if offset < start => at = At::First(true),
            _ => return result,
        }
    }
}

/// The batches without transaction markers and aborted transactions.
pub(super) fn visible(polled: &Polled) -> Result<Vec<StampedBatch>, Failure> {
    let filter = TransactionFilter::new(polled.head.aborted.clone());
    let mut batches = batches_in(&polled.batches).map_err(Failure::internal)?;
    batches.retain(|batch| filter.shows(batch));
    Ok(batches)
}

pub(super) fn message(record: &Record<'_>, key_bytes: usize, value_bytes: usize) -> Value {
    json!({
        "offset": record.offset.to_string(),
        "time_us": record.timestamp_us,
        "key": record.key().map(|key| cut(key, key_bytes)),
        "value": cut(record.payload(), value_bytes),
        "tombstone": record.is_tombstone(),
    })
}

pub(super) fn cut(bytes: &[u8], limit: usize) -> Value {
    json!({ "base64": STANDARD.encode(&bytes[..bytes.len().min(limit)]), "size": bytes.len() })
}
