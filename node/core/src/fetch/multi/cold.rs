//! Reads the partitions of a response that need the disk together, so that their waits overlap.
//!
//! * Each partition gets a share of what is left of the response, in the request's order, before any is read. The shares add up to no
//!   more than that, so what is read also fits.
//! * These reads never wait for the read budget, and read no batch beyond their limit. One that can't go on is repeated alone.
//! * The results are taken in the request's order. So the first batch of a response, which may exceed the limits, is the same as if
//!   each partition were read in its turn.

use super::{Cursor, MAX_POLL_BYTES, MultiRead, NextRead, Sink, poll_request};
use imprint_node_base::{request::CallContext, support::fan_out::join_all};
use tokio::time::Instant;

/// Of one response. The node's turns bound the reads of all.
const READS_AT_A_TIME: usize = 16;
/// How many cursors are searched for cold ones.
const SEARCHED_CURSORS: usize = 256;
/// The least that an estimate of a backlog gives.
const MIN_BACKLOG_BYTES: u64 = 64 << 10;

impl MultiRead<'_> {
    /// Reads the first cursor together with later ones. False if none can join it, and nothing was read.
    pub(super) async fn read_together<S: Sink>(
        &mut self,
        cursors: &mut [&mut Cursor<S>],
        context: &CallContext,
    ) -> bool {
        let plan = self.plan(cursors, context.reader());
        if plan.len() < 2 {
            return false;
        }
        let context = CallContext {
            patience: Some(Instant::now()),
            ..context.clone()
        };
        let mut reads = Vec::new();
        for &(at, bytes) in &plan {
            let cursor = &cursors[at];
            let (found, form) = (&cursor.hosted.found, cursor.sink.form());
            let request = poll_request(form, found, cursor.offset, bytes, cursor.isolation);
            reads.push(self.fetch.try_poll(found, form, request, &context));
        }
        let (reads, mut is_its_turn) = (join_all(reads).await, true);
        for ((at, _), read) in plan.into_iter().zip(reads) {
            match read {
                Some(read) if is_its_turn => _ = self.accept(cursors[at], Ok(read)),
                Some(_) => {}
                None => cursors[at].next_read = NextRead::Alone,
            }
            // An earlier partition may still bring the first batch.
            is_its_turn = self.total > 0;
        }
        true
    }

    /// The positions of the cursors to read, beginning with the first, and the stored bytes to read of each.
    fn plan<S: Sink>(&mut self, cursors: &mut [&mut Cursor<S>], reader: u64) -> Vec<(usize, u64)> {
        let (mut left, mut plan) = (self.left(), Vec::new());
        let searched = cursors.iter_mut().enumerate().take(SEARCHED_CURSORS);
        for (at, cursor) in searched.filter(|(_, cursor)| cursor.should_read()) {
            let share = self.share_of(cursor);
            let Some(rest) = left.checked_sub(share) else {
                break;
            };
            left = rest;
            if share > 0
                && cursor.next_read == NextRead::Any
                && cursor.is_cold()
                && (at == 0 || !cursor.waits_for_bucket(&mut self.loads, reader))
            {
                let bytes = cursor.top_up_bytes.unwrap_or(share) as u64;
                plan.push((at, bytes.min(MAX_POLL_BYTES)));
            }
            if plan.is_empty() || plan.len() == READS_AT_A_TIME {
                break;
            }
        }
        plan
    }

    /// All that the partition's limit leaves, unless its backlog is probably much less. That is judged by the response's records so far.
    fn share_of<S: Sink>(&self, cursor: &Cursor<S>) -> usize {
        if self.offsets == 0 || cursor.top_up_bytes.is_some() {
            return cursor.space();
        }
        let bytes_per_offset = (self.total as u64).div_ceil(self.offsets);
        let backlog = cursor.seen_end.saturating_sub(cursor.offset);
        let estimate = backlog.saturating_mul(2 * bytes_per_offset);
        estimate.max(MIN_BACKLOG_BYTES).min(cursor.space() as u64) as usize
    }
}

impl<S: Sink> Cursor<S> {
    /// Whether it has batches to read that the tail cache lacks.
    pub(super) fn is_cold(&self) -> bool {
        let unread = self.offset..self.seen_end;
        !unread.is_empty()
            && self.is_in_range()
            && self.hosted.replica.tail_batches(unread, 1).is_none()
    }
}
