//! Searches committed messages by key, value or header.
//!
//! The browser asks for each partition's range, then for one short step after another. So the node keeps no state, and a search
//! ends when its tab does. A step is an ordinary read: it needs the right, and counts against the user's quota.

use super::{
    decimal, decode,
    matcher::{Filter, Matcher},
    messages::{MAX_PREVIEWS, READ_TIMEOUT, admit, poll, poll_request, visible},
    within,
};
use crate::{
    failure::Failure,
    request::CallContext,
    schema_codecs::{CodecCache, Part},
};
use futures_util::{StreamExt, stream};
use imprint_client::records_of;
use imprint_node_core::Core;
use imprint_proto::{
    batch::StampedBatch,
    v1::{self, position::At},
};
use imprint_schemas::Tag;
use serde::Deserialize;
use serde_json::{Value, json};
use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A step ends with the poll that reaches either.
const STEP_BYTES: u64 = 16 << 20;
const STEP_TIME: Duration = Duration::from_millis(500);
const POLL_BYTES: u64 = 1 << 20;
const RANGES_AT_ONCE: usize = 128;

#[derive(Deserialize)]
pub(super) struct RangeQuery {
    topic: String,
    /// All if absent.
    partition: Option<u32>,
    from_us: Option<u64>,
    until_us: Option<u64>,
    first: Option<u64>,
    last: Option<u64>,
}

/// Each partition's offsets within the query's server times and offsets, and the topic's id for the steps.
pub(super) async fn range(
    core: &Core,
    query: RangeQuery,
    context: &CallContext,
) -> Result<Value, Failure> {
    let topic = admit(core, &query.topic, context).await?;
    let count = topic.partitions.len() as u32;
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
    Ok(json!({ "topic_id": topic.topic_id.to_string(), "ranges": ranges }))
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
        with_transactions: false,
    };
    let log = core.call(request, context).await?.partitions.pop();
    let log = log.unwrap_or_default();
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
    let from = bounds[0].max(query.first.unwrap_or(0));
    let until = bounds[1].min(query.last.unwrap_or(u64::MAX).saturating_add(1));
    Ok(from..until.max(from))
}

#[derive(Deserialize)]
pub(super) struct Step {
    topic: String,
    #[serde(default, deserialize_with = "decimal")]
    topic_id: u64,
    partition: u32,
    #[serde(deserialize_with = "decimal")]
    from: u64,
    #[serde(deserialize_with = "decimal")]
    until: u64,
    /// What is left of the search's limit. A step reads at least one batch.
    max_bytes: u64,
    filter: Filter,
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
    let mut request = poll_request(&step.topic, step.topic_id, step.partition);
    loop {
        request.max_bytes = (limit - progress.bytes).min(POLL_BYTES) as u32;
        let polled = poll(core, &request, At::Offset(progress.next), &context).await?;
        let bytes: u64 = polled.batches.iter().map(|piece| piece.len() as u64).sum();
        let (stable, commit) = (polled.head.stable_offset, polled.head.commit_offset);
        let wanted = progress.next.max(polled.head.position_offset)..step.until;
        progress.next = progress.next.max(polled.head.next_offset).min(step.until);
        let find_tags = move || visible(&polled).map(|batches| (tags_in(&batches), batches));
        let (tags, batches) = core
            .node
            .compute_in_turn(context.reader(), bytes, find_tags)
            .await??;
        let work = if tags.is_empty() { bytes } else { u64::MAX };
        decode::load(core, &mut progress.known, tags, &context).await;
        let matcher = Arc::clone(&matcher);
        let scan = move || progress.scan(&batches, wanted, &matcher, Instant::now() + STEP_TIME);
        progress = core.node.compute(work, scan).await?;
        progress.bytes += bytes;
        if progress.next >= step.until
            || progress.matches.len() == MAX_PREVIEWS
            || progress.bytes >= limit
            || bytes == 0
            || progress.known.is_full()
            || started.elapsed() >= STEP_TIME
        {
            let is_held = |stable| stable < commit.min(step.until) && progress.next >= stable;
            return Ok(json!({
                "next": progress.next.to_string(),
                "bytes": progress.bytes,
                "messages": progress.messages,
                "open_transaction": stable.is_some_and(is_held),
                "matches": progress.matches,
                "unsure": progress.unsure,
                "unsure_why": progress.unsure_why,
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
    known: CodecCache,
    /// The messages that may match but could not be decoded or compared, and the reason for the last.
    unsure: u64,
    unsure_why: String,
}

/// In the order of their first use.
fn tags_in(batches: &[StampedBatch]) -> Vec<Tag> {
    let (records, mut seen) = (batches.iter().flat_map(records_of), BTreeSet::new());
    let framed = records
        .flat_map(|record| [Part::Value, Part::Key].map(|part| part.framed_in(&record)))
        .flatten();
    framed
        .map(|framed| framed.tag)
        .filter(|tag| seen.insert(*tag))
        .collect()
}

impl Progress {
    /// Stops early with a full page, or when decoding has taken `until`.
    fn scan(
        mut self,
        batches: &[StampedBatch],
        wanted: Range<u64>,
        matcher: &Matcher,
        until: Instant,
    ) -> Self {
        let (records, mut is_late) = (batches.iter().flat_map(records_of), false);
        for record in records.filter(|record| wanted.contains(&record.offset)) {
            if self.matches.len() == MAX_PREVIEWS || is_late {
                self.next = record.offset;
                break;
            }
            let parts = Part::BOTH.map(|part| {
                part.framed_in(&record)
                    .map(|framed| self.known.decode(framed))
            });
            let searched = Part::BOTH.into_iter().filter(|it| matcher.looks_at(*it));
            let mut decoded = searched.filter_map(|part| parts[part as usize].as_ref());
            let mut doubt = decoded.find_map(|one| Some(one.as_ref().err()?.as_str()));
            if let Some(preview) = matcher.preview(&record, &parts, &mut doubt) {
                self.matches.push(preview);
            } else if let Some(why) = doubt {
                self.unsure += 1;
                why.clone_into(&mut self.unsure_why);
            }
            self.messages += 1;
            is_late = parts.iter().any(Option::is_some) && Instant::now() >= until;
        }
        self
    }
}
