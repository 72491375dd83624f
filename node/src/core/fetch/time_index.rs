//! Offsets by record time.
//!
//! Kafka searches by the records' timestamps, which are in no order, while the journal indexes server time. This index divides the
//! committed log into spans and keeps the highest timestamp of each, so a search reads only the span that has its answer.
//!
//! It lives in memory and searches extend it as far as they need, so writes pay nothing. A search that is cancelled keeps its progress.

use super::{Fetch, locate::Located};
use crate::{
    core::Hosted,
    failure::{Failure, Reason},
    request_context::CallContext,
};
use imprint_proto::{batch::batches_in, ids::GroupId, kafka::timestamps, v1::Isolation};
use std::{collections::BTreeMap, ops::Range, sync::Arc};
use tokio::sync::Mutex;

const READ_BYTES: u64 = 1 << 20;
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

#[derive(Default)]
pub(crate) struct TimeIndexes(parking_lot::Mutex<BTreeMap<GroupId, Arc<Mutex<Vec<Span>>>>>);

impl TimeIndexes {
    pub fn forget(&self, group: GroupId) {
        self.0.lock().remove(&group);
    }

    fn of(&self, group: GroupId) -> Arc<Mutex<Vec<Span>>> {
        Arc::clone(self.0.lock().entry(group).or_default())
    }
}

impl Fetch {
    pub(super) async fn search_by_time(
        &self,
        hosted: &Hosted,
        search: Search,
        context: &CallContext,
    ) -> Result<Option<Located>, Failure> {
        let index = self.times.of(hosted.found.group());
        let mut spans = index.lock().await;
        let (log, bounds) = (
            Log {
                fetch: self,
                hosted,
                context,
            },
            hosted.replica.offsets(),
        );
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
            push(&mut spans, span);
        };
        match spans.iter().position(|span| span.max_timestamp >= target) {
            Some(at) => Ok(log.scan(spans[at].offsets.clone(), Some(target)).await?.1),
            None => Ok(None),
        }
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
        // Reads from the tail cache never yield.
        tokio::task::yield_now().await;
        let polled = self
            .fetch
            .read_hosted(
                self.hosted,
                offsets.start,
                READ_BYTES,
                Isolation::Uncommitted,
                self.context,
            )
            .await?;
        let (mut span, mut found) = (Span::empty(offsets.start), None);
        for batch in batches_in(&polled.batches).map_err(Failure::internal)? {
            span.bytes += batch.len();
            for (offset, timestamp) in
                timestamps(&batch).filter(|(offset, _)| offsets.contains(offset))
            {
                span.offsets.end = offset + 1;
                span.max_timestamp = span.max_timestamp.max(timestamp);
                if found.is_none() && target.is_some_and(|target| timestamp >= target) {
                    let mut epochs = polled.head.epochs.iter();
                    let epoch = epochs.rfind(|range| range.start_offset <= offset);
                    found = Some(Located {
                        offset,
                        timestamp_ms: Some(timestamp),
                        term: epoch.map(|range| range.epoch),
                    });
                }
            }
        }
        if span.offsets.is_empty() {
            return Err(Failure::new(
                Reason::NotReady,
                format!("offset {} is not readable yet", offsets.start),
            ));
        }
        Ok((span, found))
    }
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
