//! What a dispatcher knows of one partition: the queue as it last saw it, and the log from there on.

use super::reader::{Read, ReadMode, ReadRequest, Stretch};
use crate::{
    core::Found,
    queues::{Queue, QueueChange, QueueRules},
};
use futures_util::future::AbortHandle;

use std::time::Duration;
use tokio::time::Instant;

/// Batches that nobody has claimed for this long are dropped, since they hold a part of the node's read budget.
const KEEP_BATCHES: Duration = Duration::from_secs(1);
/// Of a read at the end of the log.
const LONG_POLL: Duration = Duration::from_secs(5);
/// A smaller read has probably reached the end of the log.
const BACKLOG_BYTES: u64 = 32 << 10;

pub(super) enum View {
    Unknown,
    Absent,
    /// While an exchange is in flight: as the queue will be if no other node interferes.
    Present(Queue),
}

/// A read, or the search for the start offset.
pub(super) struct Job {
    pub abort: AbortHandle,
    /// It waits for new messages.
    pub is_long: bool,
}

impl Drop for Job {
    fn drop(&mut self) {
        self.abort.abort();
    }
}

pub(super) struct Slot {
    pub found: Found,
    pub view: View,
    /// The state's revision at the view.
    pub revision: u64,
    pub log: Stretch,
    /// That of `log`; `None` before the first read.
    pub mode: Option<ReadMode>,
    pub job: Option<Job>,
    /// Opens or rewinds the queue in the next exchange. The slot rests until that is answered.
    pub change: Option<QueueChange>,
    pub awaits_change: bool,
    /// The queue's end was compared with the log's leader epochs.
    pub is_verified: bool,
    /// The last read found nothing.
    pub is_at_end: bool,
    /// The likely size of the next read; 0 if no backlog is known.
    pub expected_bytes: u64,
    /// The next read waits for memory.
    pub is_deferred: bool,
    /// When the last read began.
    pub requested_at: Instant,
    pub claimed_at: Option<Instant>,
    pub read_at: Instant,
    pub wanted_at: Instant,
    /// After a failure, nothing is read until then.
    pub paused_until: Option<Instant>,
}

impl Slot {
    pub fn new(found: Found) -> Self {
        Self {
            found,
            view: View::Unknown,
            revision: 0,
            log: Stretch::default(),
            mode: None,
            job: None,
            change: None,
            awaits_change: false,
            is_verified: false,
            is_at_end: false,
            expected_bytes: 0,
            is_deferred: false,
            requested_at: Instant::now(),
            claimed_at: None,
            read_at: Instant::now(),
            wanted_at: Instant::now(),
            paused_until: None,
        }
    }

    pub fn adopt(&mut self, revision: u64, queue: Option<Queue>) {
        if revision >= self.revision || matches!(self.view, View::Unknown) {
            (self.revision, self.view) = (revision, queue.map_or(View::Absent, View::Present));
        }
    }

    /// Whether a fetch that finds nothing here may conclude that there is nothing.
    pub fn is_settled(&self) -> bool {
        matches!(self.view, View::Present(_))
            && !self.awaits_change
            && !self.is_deferred
            && self.job.as_ref().is_none_or(|job| job.is_long)
    }

    pub fn may_read(&mut self, now: Instant) -> bool {
        self.paused_until.take_if(|until| *until <= now);
        self.paused_until.is_none() && !self.awaits_change
    }

    pub fn clear_log(&mut self, offset: u64) {
        (self.log, self.job, self.is_at_end) = (Stretch::at(offset), None, false);
    }

    /// Drops the batches. The next read waits until they would all fit again.
    pub fn evict(&mut self) {
        self.expected_bytes = self.log.held_bytes().max(BACKLOG_BYTES);
        self.paused_until = None;
        self.clear_log(0);
    }

    /// Returns the change that the queue needs, if the log has lost offsets.
    pub fn take_read(&mut self, read: Read) -> Option<QueueChange> {
        match read {
            Read::Stretch(stretch) => {
                (self.is_verified, self.read_at) = (true, Instant::now());
                self.is_at_end = stretch.offsets.is_empty();
                let bytes = stretch.held_bytes();
                self.expected_bytes = if bytes < BACKLOG_BYTES { 0 } else { bytes };
                self.log.append(stretch);
                None
            }
            Read::Lost(rewind) => {
                self.clear_log(0);
                (rewind.to < rewind.from).then_some(QueueChange::Rewind(rewind))
            }
        }
    }

    /// Whether the next offset to deliver was read.
    pub fn has_next(&self) -> bool {
        matches!(&self.view, View::Present(queue) if self.log.offsets.contains(&queue.next_offset()))
    }

    /// Whether the queue would grant its next offset.
    pub fn is_claimable(&self, rules: &QueueRules) -> bool {
        matches!(&self.view, View::Present(queue) if queue.next_offset() < queue.end() || queue.room(rules) > 0)
    }

    /// Whether the read-ahead from `next` is at its limit, with reads of `max_bytes`.
    fn is_full(&self, next: u64, rules: &QueueRules, max_bytes: u32) -> bool {
        self.log.offsets.end - next >= u64::from(rules.max_in_flight)
            || self.log.bytes_from(next) > 2 * u64::from(max_bytes)
    }

    /// The size of the batches from the next offset to deliver. `None` if no more are read before a claim.
    pub fn ready_bytes(&self, rules: &QueueRules, max_bytes: u32) -> Option<u64> {
        match &self.view {
            View::Present(queue) if self.has_next() && self.is_claimable(rules) => {
                let next = queue.next_offset();
                let may_grow = !self.is_deferred && !self.is_full(next, rules, max_bytes);
                may_grow.then(|| self.log.bytes_from(next))
            }
            _ => Some(0),
        }
    }

    /// Fits the batches to the view, and says what to read next. `wanted` is the mode of the first waiting fetch,
    /// and `log_start` the start of the local replica.
    pub fn next_read(
        &mut self,
        wanted: Option<ReadMode>,
        log_start: u64,
        rules: &QueueRules,
        max_bytes: u32,
    ) -> Option<ReadRequest> {
        let View::Present(queue) = &self.view else {
            return None;
        };
        let (start, next, end, epoch) =
            (queue.start, queue.next_offset(), queue.end(), queue.epoch);
        let is_busy = self
            .claimed_at
            .is_some_and(|at| at.elapsed() < KEEP_BATCHES);
        let is_stale = !is_busy && self.read_at.elapsed() >= KEEP_BATCHES;
        let is_trimmed = self
            .log
            .first_message(next)
            .is_some_and(|first| first < log_start);
        if !(self.log.offsets.start..=self.log.offsets.end).contains(&next)
            || wanted.is_some() && wanted != self.mode
            || is_trimmed
            || is_stale && !self.log.batches.is_empty()
        {
            self.clear_log(next);
            self.mode = wanted.or(self.mode);
        }
        // Messages in flight stay if they are few, in case they are released.
        let is_large = self.log.bytes_from(start) > 4 * u64::from(max_bytes);
        self.log.drop_below(if is_large { next } else { start });
        let is_awaited = wanted.is_some() && self.is_claimable(rules);
        if self.job.is_some() || self.is_full(next, rules, max_bytes) {
            return None;
        }
        if !is_awaited && !is_busy {
            // What arrives meanwhile is not seen, so the next fetch must look before it waits.
            self.is_at_end = false;
            return None;
        }
        Some(ReadRequest {
            offset: self.log.offsets.end,
            max_bytes,
            mode: self.mode?,
            wait: if self.is_at_end {
                LONG_POLL
            } else {
                Duration::ZERO
            },
            queue_end: end,
            verify_epoch: (!self.is_verified && epoch != 0).then_some(epoch),
        })
    }
}
