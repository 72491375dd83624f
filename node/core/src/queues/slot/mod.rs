//! What a dispatcher knows of one partition: the queue as it last saw it, and the log from there on.

mod ordered;

use super::{
    plan::{Allowance, Plan, plan},
    reader::{Read, ReadMode, ReadRequest, Stored, Stretch},
    window::Terms,
};
use crate::Found;
use futures_util::future::AbortHandle;
use imprint_node_base::permits::Budget;
use imprint_node_state::queues::{Claim, EditOutcome, Queue, QueueChange, QueueRules, TrimQueue};
use ordered::Ordered;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Batches that nobody has claimed for this long are dropped, since they hold a part of the node's read budget.
const KEEP_BATCHES: Duration = Duration::from_secs(1);
/// Of a read at the end of the log.
const LONG_POLL: Duration = Duration::from_secs(5);
/// A smaller read has probably reached the end of the log.
const BACKLOG_BYTES: u64 = 32 << 10;
/// Of a read that probably needs only its first batches.
pub(super) const SMALL_READ_BYTES: u32 = 64 << 10;
/// The least time between reads that end at a delayed message, or a steady stream would take a read for each batch.
const DELAYED_READ_EVERY: Duration = Duration::from_millis(100);

/// A group's delay, and the cluster time.
#[derive(Clone, Copy)]
pub(super) struct Delay {
    pub length_us: u64,
    pub now_us: u64,
}

impl Delay {
    pub fn is_due(self, stamp_us: u64) -> bool {
        stamp_us.saturating_add(self.length_us) <= self.now_us
    }
}

#[allow(clippy::large_enum_variant, reason = "nearly every view is present")]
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
    /// Has only messages that are due.
    log: Stretch,
    /// Takes the place of `log` while the queue is ordered.
    ordered: Option<Ordered>,
    delay: Option<Delay>,
    /// The server time of the message after `log`, if that was not due when it was read.
    delayed_stamp_us: Option<u64>,
    /// The mode of `log`; `None` before the first read.
    mode: Option<ReadMode>,
    pub job: Option<Job>,
    /// Opens, trims or rewinds the queue in the next exchange. The slot rests until that is answered.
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
    /// When a share group's member last acknowledged one of its messages.
    pub acknowledged_at: Option<Instant>,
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
            ordered: None,
            delay: None,
            delayed_stamp_us: None,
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
            acknowledged_at: None,
            read_at: Instant::now(),
            wanted_at: Instant::now(),
            paused_until: None,
        }
    }

    /// Takes a committed view. `key_budget` is for the window of an ordered queue.
    pub fn adopt(&mut self, revision: u64, queue: Option<Queue>, key_budget: &Arc<Budget>) {
        if revision >= self.revision || matches!(self.view, View::Unknown) {
            self.adopt_order(queue.as_ref(), key_budget);
            (self.revision, self.view) = (revision, queue.map_or(View::Absent, View::Present));
        }
    }

    /// Applies an acknowledgement to the view. `None` if there is none.
    pub fn predict(&mut self, change: &QueueChange, rules: &QueueRules) -> Option<EditOutcome> {
        let View::Present(queue) = &mut self.view else {
            return None;
        };
        if let Some(ordered) = &mut self.ordered {
            ordered.window.note_change();
        }
        Some(queue.predict(change, rules))
    }

    /// Plans a claim, and applies it to the view. Returns it with its batches.
    pub fn claim(
        &mut self,
        (holder, mode): (u64, ReadMode),
        rules: &QueueRules,
        allowance: &mut Allowance,
    ) -> Option<(QueueChange, Vec<Arc<Stored>>)> {
        let (false, View::Present(queue)) = (self.awaits_change, &mut self.view) else {
            return None;
        };
        let (plan, epoch) = match self.ordered.as_mut().map(|it| &mut it.window) {
            Some(window) if window.suits(mode.isolation) => {
                let delay = self.delay;
                let terms = Terms {
                    queue,
                    rules,
                    delay,
                };
                (window.plan(terms, allowance), window.epoch)
            }
            None if self.mode == Some(mode) => {
                (plan(queue, &self.log, rules, allowance), self.log.epoch)
            }
            _ => return None,
        };
        let Plan {
            runs,
            batches,
            after,
            keys,
        } = Some(plan).filter(|plan| !plan.runs.is_empty())?;
        let change = QueueChange::Claim(Claim {
            holder,
            runs,
            epoch,
            generation: queue.generation,
            after,
            keys,
        });
        queue.predict(&change, rules);
        self.claimed_at = Some(Instant::now());
        Some((change, batches))
    }

    /// Its batches' share of the read budget.
    pub fn held_bytes(&self) -> u64 {
        let ordered = self.ordered.as_ref();
        ordered.map_or_else(|| self.log.held_bytes(), |it| it.window.held_bytes())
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
        self.delayed_stamp_us = None;
        if let Some(ordered) = &mut self.ordered {
            ordered.window.drop_batches_below(u64::MAX);
            ordered.window.note_change();
        }
    }

    pub fn set_delay(&mut self, delay: Option<Delay>) {
        let length = |delay: Option<Delay>| delay.map(|delay| delay.length_us);
        if length(delay) != length(self.delay) {
            self.clear_log(0);
        }
        self.delay = delay;
    }

    fn queue(&self) -> Option<&Queue> {
        match &self.view {
            View::Present(queue) => Some(queue),
            _ => None,
        }
    }

    pub fn trimmed(&self) -> u64 {
        self.queue().map_or(0, Queue::unaccepted_trimmed)
    }

    /// A delay applies only from here on.
    fn queue_end(&self) -> u64 {
        self.queue().map_or(0, Queue::end)
    }

    /// Whether the message after `log` is not to be read yet.
    fn awaits_delay(&self) -> bool {
        self.delay
            .zip(self.delayed_stamp_us)
            .is_some_and(|(delay, stamp_us)| {
                self.log.offsets.end >= self.queue_end()
                    && (!delay.is_due(stamp_us) || self.read_at.elapsed() < DELAYED_READ_EVERY)
            })
    }

    /// Whether `next` is a lone retry far behind the queue's end, so that what follows it is probably finished.
    fn is_straggler(&self, next: u64, rules: &QueueRules) -> bool {
        let first = || self.queue()?.available().next();
        self.queue_end() - next > u64::from(rules.max_in_flight)
            && first().is_some_and(|(offsets, _)| offsets.end <= self.log.offsets.end.max(next + 1))
    }

    /// Drops the batches. The next read waits until they would all fit again.
    pub fn evict(&mut self) {
        self.expected_bytes = self.held_bytes().max(BACKLOG_BYTES);
        self.paused_until = None;
        self.clear_log(0);
    }

    /// Returns the change that the queue needs, if the log has lost offsets.
    pub fn take_read(&mut self, read: Read) -> Option<QueueChange> {
        match read {
            Read::Stretch(mut stretch) => {
                self.delayed_stamp_us = self.delay.and_then(|delay| {
                    stretch.keep_due(self.queue_end(), |stamp_us| delay.is_due(stamp_us))
                });
                self.note_read(&stretch);
                self.log.append(stretch);
                None
            }
            Read::Keyed(read) => {
                self.note_read(&read.0);
                self.ordered.as_mut()?.take(read, &self.view);
                None
            }
            Read::Trimmed(gap) if self.ordered.is_some() => {
                self.ordered.as_mut()?.window.take_trimmed(gap.offsets);
                None
            }
            Read::Trimmed(gap) => {
                self.clear_log(0);
                let log_start = gap.offsets.end;
                Some(QueueChange::Trim(TrimQueue { log_start }))
            }
            Read::Lost(rewind) => {
                self.clear_log(0);
                if let Some(ordered) = &mut self.ordered {
                    ordered.window.restart();
                }
                (rewind.to < rewind.from).then_some(QueueChange::Rewind(rewind))
            }
        }
    }

    fn note_read(&mut self, read: &Stretch) {
        (self.is_verified, self.read_at) = (true, Instant::now());
        let (bytes, is_delayed) = (read.held_bytes(), self.delayed_stamp_us.is_some());
        self.is_at_end = read.offsets.is_empty() && !is_delayed;
        self.expected_bytes = if bytes >= BACKLOG_BYTES && !is_delayed {
            bytes
        } else {
            0
        };
    }

    /// Whether the next offset to deliver was read.
    pub fn has_next(&self) -> bool {
        self.queue().is_some_and(|queue| match &self.ordered {
            Some(ordered) => ordered.window.has_next(),
            None => self.log.offsets.contains(&queue.next_offset()),
        })
    }

    /// Whether the queue would grant its next offset.
    pub fn is_claimable(&self, rules: &QueueRules) -> bool {
        // A window asks for a read only if that can lead to a claim.
        self.queue().is_some_and(|queue| {
            queue.is_ordered || queue.next_offset() < queue.end() || queue.room(rules) > 0
        })
    }

    /// Whether the read-ahead from `next` is at its limit, with reads of `max_bytes`.
    fn is_full(&self, next: u64, rules: &QueueRules, max_bytes: u32) -> bool {
        self.log.offsets.end - next >= u64::from(rules.max_in_flight)
            || self.log.bytes_from(next) > 2 * u64::from(max_bytes)
            || next < self.log.offsets.end && self.is_straggler(next, rules)
    }

    /// The size of the batches from the next offset to deliver. `None` if no more are read before a claim.
    pub fn ready_bytes(&self, rules: &QueueRules, max_bytes: u32) -> Option<u64> {
        match &self.view {
            _ if self.ordered.is_some() && self.has_next() => None,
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
        if self.ordered.is_some() {
            return self.next_ordered_read(wanted, log_start, rules, max_bytes);
        }
        let queue = self.queue()?;
        let (start, next, is_stale) = (queue.start, queue.next_offset(), self.is_stale());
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
        let start = start.max(next.saturating_sub(rules.max_in_flight.into()));
        let is_large = self.log.bytes_from(start) > 4 * u64::from(max_bytes);
        self.log.drop_below(if is_large { next } else { start });
        if self.job.is_some() || self.awaits_delay() || self.is_full(next, rules, max_bytes) {
            return None;
        }
        let needs_little = self.delayed_stamp_us.is_some() || self.is_straggler(next, rules);
        let max_bytes = if needs_little {
            SMALL_READ_BYTES
        } else {
            max_bytes
        };
        let is_awaited = wanted.is_some() && self.is_claimable(rules);
        self.request(self.log.offsets.end, max_bytes, is_awaited)
    }

    fn is_busy(&self) -> bool {
        let used_at = self.claimed_at.max(self.acknowledged_at);
        used_at.is_some_and(|at| at.elapsed() < KEEP_BATCHES)
    }

    fn is_stale(&self) -> bool {
        !self.is_busy() && self.read_at.elapsed() >= KEEP_BATCHES
    }

    /// `None` if no fetch waits, and none is likely soon.
    fn request(&mut self, offset: u64, max_bytes: u32, is_awaited: bool) -> Option<ReadRequest> {
        if !is_awaited && !self.is_busy() {
            // What arrives meanwhile is not seen, so the next fetch must look before it waits.
            self.is_at_end = false;
            return None;
        }
        let queue = self.queue()?;
        Some(ReadRequest {
            offset,
            max_bytes,
            mode: self.mode?,
            wait: if self.is_at_end {
                LONG_POLL
            } else {
                Duration::ZERO
            },
            queue_end: queue.end(),
            verify_epoch: (!self.is_verified && queue.epoch != 0).then_some(queue.epoch),
        })
    }
}
