//! The part of a slot that only an ordered queue has: its window, and the reads and reports for it.

use super::{SMALL_READ_BYTES, Slot, View};
use crate::{
    Form, Found,
    queues::{
        reader::{ReadMode, ReadRequest, Stretch},
        window::{Entry, Need, Terms, Window},
    },
};
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::Budget,
};
use imprint_node_state::queues::{Blockage, Queue, QueueChange, QueueRules, TrimQueue};
use imprint_proto::v1::Isolation;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// A report takes a scan of the whole window, and a look for a compaction one of the log's manifest.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Ordered {
    pub window: Window,
    /// Of the last queue that the window has adopted.
    revision: u64,
    /// Of the last read that was asked for.
    offset: u64,
    isolation: Isolation,
    /// The size of a full read at that time.
    max_bytes: u32,
    unreadable: Option<u64>,
    reported_at: Option<Instant>,
    /// The Raft index of the log's last compaction, and when that was looked up.
    compaction: Option<(u64, Instant)>,
}

impl Ordered {
    pub fn take(&mut self, read: (Stretch, Vec<Entry>), view: &View) {
        self.unreadable
            .take_if(|offset| read.0.offsets.contains(offset));
        let is_busy = |offset| match view {
            View::Present(queue) => queue.first_busy(offset..offset + 1).is_some(),
            _ => false,
        };
        self.window
            .take(read, is_busy, self.isolation, self.max_bytes);
    }
}

impl Slot {
    /// Another generation or an older view gets a new window, since offsets that were done may be open again.
    pub(super) fn adopt_order(&mut self, queue: Option<&Queue>, key_budget: &Arc<Budget>) {
        match (&mut self.ordered, queue.filter(|queue| queue.is_ordered)) {
            (None, None) => {}
            (Some(own), Some(queue))
                if own.window.generation == queue.generation && own.revision <= queue.revision =>
            {
                own.revision = queue.revision;
                own.window.adopt(queue);
                own.unreadable
                    .take_if(|offset| queue.is_finished(*offset..*offset + 1));
            }
            (_, queue) => {
                self.clear_log(0);
                (self.mode, self.is_verified) = (None, false);
                self.ordered = queue.map(|queue| Ordered {
                    window: Window::new(queue, key_budget),
                    revision: queue.revision,
                    offset: 0,
                    isolation: Isolation::Committed,
                    max_bytes: SMALL_READ_BYTES,
                    unreadable: None,
                    reported_at: None,
                    compaction: None,
                });
            }
        }
    }

    pub fn is_unordered(&self) -> bool {
        self.queue().is_some_and(|queue| !queue.is_ordered)
    }

    /// `None` unless reads are to list keys.
    pub fn max_entries(&self) -> Option<usize> {
        Some(self.ordered.as_ref()?.window.max_entries())
    }

    /// Finds what may be delivered, after a change of the view or the window.
    pub fn refresh(&mut self, rules: &QueueRules) {
        if let (Some(ordered), View::Present(queue)) = (&mut self.ordered, &self.view) {
            let delay = self.delay;
            ordered.window.refresh(Terms {
                queue,
                rules,
                delay,
            });
        }
    }

    /// Tells the window of a new compaction of the log.
    pub fn follow_compaction(&mut self, last_compaction: impl FnOnce(&Found) -> u64) {
        let (Some(ordered), View::Present(queue)) = (&mut self.ordered, &self.view) else {
            return;
        };
        let known = ordered.compaction;
        if known.is_some_and(|(_, at)| at.elapsed() < LOOK_EVERY) {
            return;
        }
        let last = last_compaction(&self.found);
        ordered.compaction = Some((last, Instant::now()));
        if known.is_some_and(|(known, _)| known < last) {
            ordered.window.note_compaction(queue);
            self.job = None;
        }
    }

    /// After an erasure. This also ends a read that may have begun before it.
    pub fn forget_batches(&mut self) {
        self.clear_log(0);
        if let (Some(ordered), View::Present(queue)) = (&mut self.ordered, &self.view) {
            ordered.window.note_compaction(queue);
        }
    }

    pub fn note_held_key(&mut self) {
        if let Some(ordered) = &mut self.ordered {
            ordered.window.note_held_key();
        }
    }

    pub fn note_failure(&mut self, failure: &Failure) {
        if let Some(ordered) = &mut self.ordered
            && failure.reason == Reason::Corrupt
        {
            ordered.unreadable = Some(ordered.offset);
        }
    }

    /// The report for the coordinator, if one is due.
    pub fn blockage(&mut self, rules: &QueueRules) -> Option<Blockage> {
        let (Some(ordered), View::Present(queue)) = (&mut self.ordered, &self.view) else {
            return None;
        };
        if ordered
            .reported_at
            .is_some_and(|at| at.elapsed() < LOOK_EVERY)
        {
            return None;
        }
        ordered.reported_at = Some(Instant::now());
        let delay = self.delay;
        Some(Blockage {
            unreadable: ordered.unreadable,
            ..ordered.window.blockage(Terms {
                queue,
                rules,
                delay,
            })
        })
    }

    /// As [`Slot::next_read`]. Batches are plain for every kind of worker, so one window serves them all.
    pub(super) fn next_ordered_read(
        &mut self,
        wanted: Option<ReadMode>,
        log_start: u64,
        rules: &QueueRules,
        max_bytes: u32,
    ) -> Option<ReadRequest> {
        let is_stale = self.is_stale();
        let (Some(ordered), View::Present(queue)) = (&mut self.ordered, &self.view) else {
            return None;
        };
        let (window, form) = (&mut ordered.window, Form::Plain);
        if let Some(mode) = wanted.map(|mode| ReadMode { form, ..mode })
            && self.mode.replace(mode) != Some(mode)
        {
            (ordered.isolation, self.job, self.is_at_end) = (mode.isolation, None, false);
            if !window.suits(mode.isolation) {
                let delay = self.delay;
                window.restart();
                window.refresh(Terms {
                    queue,
                    rules,
                    delay,
                });
            }
        }
        window.drop_batches_below(if is_stale { u64::MAX } else { log_start });
        if let Some(log_start) = window.overtaking(queue) {
            self.change = Some(QueueChange::Trim(TrimQueue { log_start }));
            self.awaits_change = true;
            return None;
        }
        let (offset, read_bytes) = match window.need(queue, max_bytes)? {
            Need::Batch(offset) => (offset, SMALL_READ_BYTES),
            Need::Keys(offset) => (offset, max_bytes),
        };
        if offset != ordered.offset {
            // A read that waits at the end of the log makes way.
            self.job.take_if(|job| job.is_long);
        }
        if self.job.is_some() {
            return None;
        }
        self.is_at_end &= offset == ordered.offset;
        (ordered.offset, ordered.max_bytes) = (offset, max_bytes);
        self.request(offset, read_bytes, wanted.is_some())
    }
}
