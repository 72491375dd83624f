//! Searches committed messages by key, value or header.
//!
//! The browser asks for each partition's range, then for one short step after another. So the node keeps no state, and a search
//! ends when its tab does. A step is an ordinary read: it needs the right, and counts against the user's quota.

use super::{
    decimal, invalid,
    messages::{MAX_PREVIEWS, PREVIEW_BYTES, READ_TIMEOUT, admit, cut, message, poll, visible},
    within,
};
use crate::{
    core::{Core, Polled},
    failure::Failure,
    request_context::CallContext,
    scalars::scalar_text,
};
use futures_util::{StreamExt, stream};
use imprint_client::{KEY_HEADER, Record, records_of};
use imprint_proto::{
    kafka::EXTRA_HEADER,
    v1::{self, position::At},
};
use memchr::memmem::Finder;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{borrow::Cow, ops::Range, sync::Arc, time::Duration};
use tokio::time::Instant;

const MAX_TEXT_BYTES: usize = 1024;
/// A step ends with the poll that reaches either.
const STEP_BYTES: u64 = 16 << 20;
const STEP_TIME: Duration = Duration::from_millis(500);
const POLL_BYTES: u64 = 1 << 20;
const RANGES_AT_ONCE: usize = 128;
/// Of an excerpt, the bytes before the match.
const LEAD_BYTES: usize = 32;

#[derive(Deserialize)]
pub(super) struct RangeQuery {
    topic: String,
    /// All if absent.
    partition: Option<u32>,
    from_us: Option<u64>,
    until_us: Option<u64>,
}

/// The offsets between two server times, for each partition.
pub(super) async fn range(
    core: &Core,
    query: RangeQuery,
    context: &CallContext,
) -> Result<Value, Failure> {
    let count = admit(core, &query.topic, context).await? as u32;
    let partitions = query
        .partition
        .map_or_else(|| Vec::from_iter(0..count), |one| vec![one]);
    let query = &query;
    let ranges = stream::iter(partitions).map(|partition| async move {
        let context = context.within(READ_TIMEOUT);
        match offsets(core, query, partition, &context).await {
            Ok(Range { start, end }) => json!({ "partition": partition, "from": start.to_string(), "until": end.to_string() }),
            Err(failure) => json!({ "partition": partition, "problem": failure.message }),
        }
    });
    let ranges: Vec<_> = ranges.buffered(RANGES_AT_ONCE).collect().await;
    Ok(ranges.into())
}

async fn offsets(
    core: &Core,
    query: &RangeQuery,
    partition: u32,
    context: &CallContext,
) -> Result<Range<u64>, Failure> {
    let request = v1::GetOffsetsRequest {
        topic: query.topic.clone(),
        partitions: vec![partition],
        at_node: None,
    };
    let log = core
        .call(request, context)
        .await?
        .partitions
        .pop()
        .unwrap_or_default();
    let mut bounds = [log.start_offset, log.commit_offset];
    for (bound, time) in bounds.iter_mut().zip([query.from_us, query.until_us]) {
        let Some(timestamp_us) = time else { continue };
        let request = v1::OffsetForTimeRequest {
            topic: query.topic.clone(),
            partitions: vec![partition],
            timestamp_us,
        };
        let found = core.call(request, context).await?.offsets.pop();
        *bound = found.map_or(*bound, |found| found.offset);
    }
    Ok(bounds[0]..bounds[1])
}

#[derive(Deserialize)]
pub(super) struct Step {
    topic: String,
    partition: u32,
    #[serde(deserialize_with = "decimal")]
    from: u64,
    #[serde(deserialize_with = "decimal")]
    until: u64,
    /// What is left of the search's limit. A step reads at least one batch.
    max_bytes: u64,
    filter: Filter,
}

#[derive(Deserialize)]
struct Filter {
    field: Field,
    /// With [`Field::Header`], its exact name; empty for any header.
    header: String,
    text: String,
    /// Whether the text is the whole field, instead of a part.
    whole: bool,
    ignore_case: bool,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Field {
    Any,
    Key,
    Value,
    Header,
    /// The key of a tombstone.
    Tombstone,
}

/// The result holds every match between `from` and its offset `next`.
pub(super) async fn step(core: &Core, step: Step, context: &CallContext) -> Result<Value, Failure> {
    admit(core, &step.topic, context).await?;
    let matcher = Arc::new(Matcher::new(step.filter)?);
    let (limit, started) = (step.max_bytes.clamp(1, STEP_BYTES), Instant::now());
    let context = within(super::TIMEOUT, context);
    let mut progress = Progress {
        next: step.from,
        ..Progress::default()
    };
    loop {
        let max_bytes = (limit - progress.bytes).min(POLL_BYTES) as u32;
        let at = At::Offset(progress.next);
        let polled = poll(core, &step.topic, step.partition, at, max_bytes, &context).await?;
        let bytes: u64 = polled.batches.iter().map(|piece| piece.len() as u64).sum();
        let (stable, commit) = (polled.head.stable_offset, polled.head.commit_offset);
        let (matcher, until) = (Arc::clone(&matcher), step.until);
        let scan = move || progress.scan(&polled, until, &matcher);
        progress = core.node.compute(bytes, scan).await??;
        progress.bytes += bytes;
        if progress.next >= step.until
            || progress.matches.len() == MAX_PREVIEWS
            || progress.bytes >= limit
            || bytes == 0
            || started.elapsed() >= STEP_TIME
        {
            let is_held = |stable| stable < commit.min(step.until) && progress.next >= stable;
            return Ok(json!({
                "next": progress.next.to_string(),
                "bytes": progress.bytes,
                "messages": progress.messages,
                "open_transaction": stable.is_some_and(is_held),
                "matches": progress.matches,
            }));
        }
    }
}

#[derive(Default)]
struct Progress {
    next: u64,
    bytes: u64,
    messages: u64,
    matches: Vec<Value>,
}

impl Progress {
    fn scan(mut self, polled: &Polled, until: u64, matcher: &Matcher) -> Result<Self, Failure> {
        let wanted = self.next.max(polled.head.position_offset)..until;
        self.next = self.next.max(polled.head.next_offset).min(until);
        let batches = visible(polled)?;
        let records = batches.iter().flat_map(records_of);
        for record in records.filter(|record| wanted.contains(&record.offset)) {
            if self.matches.len() == MAX_PREVIEWS {
                self.next = record.offset;
                break;
            }
            self.messages += 1;
            self.matches.extend(matcher.preview(&record));
        }
        Ok(self)
    }
}

/// Takes time in proportion to the bytes that it passes over, whatever the text.
struct Matcher {
    filter: Filter,
    finder: Finder<'static>,
}

impl Matcher {
    fn new(filter: Filter) -> Result<Self, Failure> {
        let bytes = filter.text.len().max(filter.header.len());
        if bytes > MAX_TEXT_BYTES {
            return Err(invalid(format!(
                "the search text has {bytes} bytes; the limit is {MAX_TEXT_BYTES}"
            )));
        }
        let finder = Finder::new(&filter.folded(filter.text.as_bytes())).into_owned();
        Ok(Self { filter, finder })
    }

    /// The position of the match. Lower case can differ in length, so it is approximate.
    fn find(&self, bytes: &[u8]) -> Option<usize> {
        let bytes = self.filter.folded(bytes);
        match self.filter.whole {
            true => (*bytes == *self.finder.needle()).then_some(0),
            false => self.finder.find(&bytes),
        }
    }

    /// If the record matches, its preview with the part of the value or the header that does.
    fn preview(&self, record: &Record<'_>) -> Option<Value> {
        let looks_at = |field| [field, Field::Any].contains(&self.filter.field);
        let preview = || message(record, PREVIEW_BYTES, PREVIEW_BYTES);
        let is_in_key = match self.filter.field {
            Field::Tombstone => {
                record.is_tombstone() && self.find(record.key().unwrap_or_default()).is_some()
            }
            _ => looks_at(Field::Key) && record.key().is_some_and(|key| self.find(key).is_some()),
        };
        if is_in_key {
            return Some(preview());
        }
        if looks_at(Field::Value)
            && let Some(at) = self.find(record.payload())
            && !record.is_tombstone()
        {
            let mut preview = preview();
            preview["excerpt"] = excerpt(record.payload(), at);
            return Some(preview);
        }
        if !looks_at(Field::Header) {
            return None;
        }
        let wanted = self.filter.header.as_bytes();
        let mut headers = record.typed_headers().filter(|header| {
            let is_internal = [KEY_HEADER, EXTRA_HEADER]
                .map(str::as_bytes)
                .contains(&header.key);
            !is_internal && (wanted.is_empty() || header.key == wanted)
        });
        headers.find_map(|header| {
            let text = scalar_text(header.value_kind, header.value);
            let value = text.as_ref().map_or(header.value, String::as_bytes);
            let at = self.find(value)?;
            let mut preview = preview();
            preview["header"] = cut(header.key, PREVIEW_BYTES);
            preview["excerpt"] = excerpt(value, at);
            Some(preview)
        })
    }
}

impl Filter {
    fn folded<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        match self.ignore_case {
            true => String::from_utf8_lossy(bytes)
                .to_lowercase()
                .into_bytes()
                .into(),
            false => bytes.into(),
        }
    }
}

fn excerpt(bytes: &[u8], at: usize) -> Value {
    let start = at.min(bytes.len()).saturating_sub(LEAD_BYTES);
    let continuations = bytes[start..]
        .iter()
        .take(3)
        .take_while(|byte| **byte >> 6 == 0b10);
    let start = if start == 0 {
        0
    } else {
        start + continuations.count()
    };
    let mut excerpt = cut(&bytes[start..], PREVIEW_BYTES);
    excerpt["skipped"] = start.into();
    excerpt
}
