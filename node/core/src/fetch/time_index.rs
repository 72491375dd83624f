//! Offsets by record time.
//!
//! Kafka searches by the records' timestamps, which are in no order. This index divides the committed log into spans and keeps
//! the highest timestamp of each, so a search reads only the span that has its answer.
//!
//! It lives in memory and searches extend it as far as they need. A segment or history file becomes one span, from its index on
//! disk, which also narrows a search in it to one block. Only what no index covers is scanned. A search that is cancelled keeps its
//! progress.

use super::{Fetch, expand::Form, locate::Located};
use crate::Hosted;
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::Permit,
    request::CallContext,
};
use imprint_proto::{
    batch::{PackedError, StampedBatch},
    ids::GroupId,
    kafka::{max_timestamp, record_times},
    limits::DEFAULT_MAX_BATCH_BYTES,
    v1::Isolation,
};
use imprint_raft::journal::{LogPos, TimeStep};
use std::{collections::BTreeMap, ops::Range, sync::Arc};
use tokio::sync::Mutex;

const READ_BYTES: u64 = 1 << 20;
/// What a read costs beyond the size of its batch.
const READ_OVERHEAD_BYTES: u64 = 4096;
/// Reserved for a block of the index on disk. One that ends in a larger batch takes a second step.
const USUAL_BLOCK_BYTES: u64 = 256 << 10;
/// Spans per partition, 32 KiB in all. A longer log has longer spans.
const MAX_SPANS: usize = 1024;

#[derive(Clone, Copy)]
pub(super) enum Search {
    /// The first record whose timestamp is at least this.
    AtOrAfter(i64),
    /// The first record with the highest timestamp.
    Newest,
}

struct Span {
    offsets: Range<u64>,
    bytes: u64,
    max_timestamp: i64,
}

/// One partition's spans.
#[derive(Default)]
struct Index {
    /// The spans are valid until the next compaction, which may remove the records with their highest timestamps.
    generation: Option<LogPos>,
    spans: Vec<Span>,
}

#[derive(Default)]
pub(crate) struct TimeIndexes(parking_lot::Mutex<BTreeMap<GroupId, Arc<Mutex<Index>>>>);

impl TimeIndexes {
    pub fn forget(&self, group: GroupId) {
        self.0.lock().remove(&group);
    }

    pub fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.0.lock().retain(|group, _| keep(*group));
    }

    fn of(&self, group: GroupId) -> Arc<Mutex<Index>> {
        Arc::clone(self.0.lock().entry(group).or_default())
    }
}

impl Fetch {
    /// The highest timestamp in the batch at `offset`, if this replica's disk has that. Subtracts the bytes read from `allowance`,
    /// and reads nothing once that is used up.
    pub(crate) async fn batch_timestamp(
        &self,
        hosted: &Hosted,
        offset: u64,
        allowance: &mut u64,
        context: &CallContext,
    ) -> Option<i64> {
        if *allowance == 0 || offset < hosted.replica.local_start() {
            return None;
        }
        *allowance = allowance.saturating_sub(READ_OVERHEAD_BYTES);
        let read = self.read_hosted(
            Form::Stored,
            hosted,
            offset,
            1,
            Isolation::Uncommitted,
            context,
        );
        let polled = Box::pin(read).await.ok()?;
        let batch = polled.batches.into_iter().next()?;
        *allowance = allowance.saturating_sub(batch.header().batch_length);
        // Compaction removes the producer from a batch that it rewrites.
        batch.producer()?;
        max_timestamp(&batch).ok()
    }

    pub(super) async fn search_by_time(
        &self,
        hosted: &Hosted,
        search: Search,
        context: &CallContext,
    ) -> Result<Option<Located>, Failure> {
        let index = self.times.of(hosted.found.group());
        let log = Log {
            fetch: self,
            hosted,
            context,
        };
        loop {
            let mut index = index.lock().await;
            let generation = hosted.replica.last_generation();
            if std::mem::replace(&mut index.generation, generation) != generation {
                index.spans.clear();
            }
            let span = Self::find_span(&mut index.spans, &log, search).await?;
            // The scan may wait for the bucket, which must not delay searches for later times.
            drop(index);
            let found = match span {
                Some((offsets, target)) => log.scan(offsets, Some(target)).await?.1,
                None => None,
            };
            if hosted.replica.last_generation() == generation {
                return Ok(found);
            }
        }
    }

    /// Extends `spans` as far as needed. Returns the offsets of the first that has the target time, and that time.
    async fn find_span(
        spans: &mut Vec<Span>,
        log: &Log<'_>,
        search: Search,
    ) -> Result<Option<(Range<u64>, i64)>, Failure> {
        let bounds = log.hosted.replica.offsets();
        spans.retain(|span| span.offsets.end > bounds.start);
        if let Some(first) = spans.first_mut()
            && first.offsets.start < bounds.start
        {
            // Its highest timestamp may have been trimmed.
            *first = log.scan(bounds.start..first.offsets.end, None).await?.0;
        }
        let target = loop {
            let newest = spans
                .iter()
                .map(|span| span.max_timestamp)
                .max()
                .unwrap_or(-1);
            let indexed = spans.last().map_or(bounds.start, |span| span.offsets.end);
            match search {
                Search::AtOrAfter(time) if newest >= time || indexed >= bounds.commit => {
                    break time;
                }
                Search::Newest if indexed >= bounds.commit => break newest.max(0),
                _ => {}
            }
            let (span, _) = log.read(indexed..bounds.commit, None).await?;
            push(spans, span);
        };
        let span = spans.iter().find(|span| span.max_timestamp >= target);
        Ok(span.map(|span| (span.offsets.clone(), target)))
    }
}

/// Adds a span; at the limit, merges the two smallest neighbours.
fn push(spans: &mut Vec<Span>, span: Span) {
    spans.push(span);
    if spans.len() >= MAX_SPANS
        && let Some(at) = (1..spans.len()).min_by_key(|at| spans[at - 1].bytes + spans[*at].bytes)
    {
        let next = spans.remove(at);
        spans[at - 1].extend(&next);
    }
}

impl Span {
    fn empty(offset: u64) -> Self {
        Self {
            offsets: offset..offset,
            bytes: 0,
            max_timestamp: -1,
        }
    }

    /// Extends the span up to and including `offset`.
    fn include(&mut self, offset: u64, timestamp: i64) {
        self.offsets.end = offset + 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);
    }

    fn extend(&mut self, next: &Self) {
        debug_assert_eq!(self.offsets.end, next.offsets.start);
        self.offsets.end = next.offsets.end;
        self.bytes += next.bytes;
        self.max_timestamp = self.max_timestamp.max(next.max_timestamp);
    }
}

struct Log<'a> {
    fetch: &'a Fetch,
    hosted: &'a Hosted,
    context: &'a CallContext,
}

/// What was read, and its first record at or after the target time.
type Scanned = Result<(Span, Option<Located>), Failure>;

impl Log<'_> {
    /// Reads all of `offsets`, or until it finds `target`.
    async fn scan(&self, offsets: Range<u64>, target: Option<i64>) -> Scanned {
        let (mut span, mut found) = (Span::empty(offsets.start), None);
        while found.is_none() && span.offsets.end < offsets.end {
            let read = self.read(span.offsets.end..offsets.end, target).await?;
            span.extend(&read.0);
            found = read.1;
        }
        Ok((span, found))
    }

    /// Reads the start of `offsets`.
    async fn read(&self, offsets: Range<u64>, target: Option<i64>) -> Scanned {
        let budget = &self.fetch.read_budget;
        let (mut span, chunk, inflated, held) = loop {
            let mut span = Span::empty(offsets.start);
            let (chunk, held) = self.next_chunk(&mut span, offsets.end, target).await?;
            let (inflated, memory) = chunk.inflation().map_err(unreadable)?;
            let stored: u64 = chunk.batches.iter().map(StampedBatch::len).sum();
            drop(held);
            if let Some(held) = budget.take_for_work(stored + memory) {
                break (span, chunk, inflated, held);
            }
            // Never wait for the budget while holding batches.
            drop(chunk);
            drop(budget.take_for_work_when_free(stored + memory).await);
        };
        // The permit goes with the work, which continues if the search is cancelled.
        let work = move || (chunk.examine(), held);
        let (examined, _) = self
            .fetch
            .node
            .compute_in_turn(self.context.reader(), inflated, work)
            .await?;
        let (examined, found) = examined.map_err(unreadable)?;
        span.extend(&examined);
        if span.offsets.is_empty() {
            return Err(Failure::new(
                Reason::NotReady,
                format!("offset {} is not readable yet", offsets.start),
            ));
        }
        Ok((span, found))
    }

    /// Extends the empty `span` over what the index on disk rules out, and reads the batches after it.
    async fn next_chunk(
        &self,
        span: &mut Span,
        end: u64,
        target: Option<i64>,
    ) -> Result<(Chunk, Permit), Failure> {
        let (fetch, from) = (self.fetch, span.offsets.start);
        let (mut batches, epochs, held) = match self.step(from..end, target).await {
            Some((step, held)) => {
                span.extend(&Span {
                    offsets: from..step.skipped_to,
                    bytes: step.skipped_bytes,
                    max_timestamp: step.skipped_max_ms.unwrap_or(-1),
                });
                (step.block.batches, step.block.epochs, held)
            }
            None => {
                let (form, isolation) = (Form::Stored, Isolation::Uncommitted);
                let polled = fetch
                    .read_hosted(form, self.hosted, from, READ_BYTES, isolation, self.context)
                    .await?;
                let epochs = polled.head.epochs.iter();
                let epochs = epochs.map(|range| (range.epoch, range.start_offset));
                (polled.batches, epochs.collect(), polled.held)
            }
        };
        let offsets = span.offsets.end..end;
        batches.retain(|batch| batch.next_offset() > offsets.start && batch.base_offset() < end);
        let chunk = Chunk {
            batches,
            epochs,
            offsets,
            target,
        };
        Ok((chunk, held))
    }

    /// Takes a step through the index on disk, once the read budget has room for its block.
    async fn step(&self, offsets: Range<u64>, target: Option<i64>) -> Option<(TimeStep, Permit)> {
        let (replica, budget) = (&self.hosted.replica, &self.fetch.read_budget);
        let mut max_bytes = USUAL_BLOCK_BYTES;
        loop {
            let held = budget.take_for_work_when_free(max_bytes).await;
            let step = replica.step_by_record_time(offsets.clone(), target, max_bytes);
            let step = step.await?;
            match step.oversized_block {
                Some(bytes) => max_bytes = bytes,
                None => return Some((step, held)),
            }
        }
    }
}

/// Consecutive batches, of which the records in `offsets` are to be examined.
struct Chunk {
    batches: Vec<StampedBatch>,
    /// The leader epochs, each with its first offset.
    epochs: Vec<(u64, u64)>,
    offsets: Range<u64>,
    target: Option<i64>,
}

impl Chunk {
    /// A packed batch's highest timestamp, if that makes decompressing it unnecessary.
    fn summary(&self, batch: &StampedBatch) -> Result<Option<i64>, PackedError> {
        let inside =
            self.offsets.start <= batch.base_offset() && batch.next_offset() <= self.offsets.end;
        if !batch.is_packed() || !inside {
            return Ok(None);
        }
        let highest = max_timestamp(batch)?;
        Ok(Some(highest).filter(|highest| self.target.is_none_or(|target| *highest < target)))
    }

    /// The most bytes that [`Chunk::examine`] decompresses, and the memory that it needs for that.
    fn inflation(&self) -> Result<(u64, u64), PackedError> {
        let (mut bytes, mut memory) = (0, 0);
        for batch in &self.batches {
            if let (Some(packed), None) = (batch.packed()?, self.summary(batch)?) {
                let piece = packed.plain_length().min(DEFAULT_MAX_BATCH_BYTES);
                bytes += packed.plain_length();
                memory = u64::max(memory, packed.working_memory() + piece);
            }
        }
        Ok((bytes, memory))
    }

    /// Goes through the records, up to the first at or after the target time.
    fn examine(&self) -> Result<(Span, Option<Located>), PackedError> {
        let mut span = Span::empty(self.offsets.start);
        for batch in &self.batches {
            span.bytes += batch.len();
            if let Some(highest) = self.summary(batch)? {
                span.include(batch.next_offset() - 1, highest);
                continue;
            }
            for record in record_times(batch) {
                let (offset, timestamp) = record?;
                if !self.offsets.contains(&offset) {
                    continue;
                }
                span.include(offset, timestamp);
                if self.target.is_some_and(|target| timestamp >= target) {
                    let epoch = self.epochs.iter().rfind(|(_, start)| *start <= offset);
                    let found = Located {
                        offset,
                        timestamp_ms: Some(timestamp),
                        term: epoch.map(|(epoch, _)| *epoch),
                    };
                    return Ok((span, Some(found)));
                }
            }
            // The batch may have no records in the offsets, after a compaction.
            span.include(batch.next_offset().min(self.offsets.end) - 1, -1);
        }
        Ok((span, None))
    }
}

fn unreadable(error: PackedError) -> Failure {
    let message = format!("a packed batch can't be searched by time: {error}");
    Failure::new(Reason::Corrupt, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_log_keeps_few_even_spans_and_their_maxima() {
        let time = |offset: u64| (offset * 7919 % 1000) as i64;
        let mut spans = Vec::new();
        for offset in 0..4000 {
            push(
                &mut spans,
                Span {
                    offsets: offset..offset + 1,
                    bytes: 1,
                    max_timestamp: time(offset),
                },
            );
        }
        assert!(spans.len() < MAX_SPANS);
        assert!(
            spans
                .iter()
                .flat_map(|span| span.offsets.clone())
                .eq(0..4000)
        );
        for span in spans {
            assert!(span.bytes <= 8);
            assert_eq!(span.offsets.map(time).max(), Some(span.max_timestamp));
        }
    }
}
