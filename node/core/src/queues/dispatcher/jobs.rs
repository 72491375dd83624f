//! The dispatcher's work in the background: reads of the log, searches for a queue's start, and the watch on the coordinator.

use super::{Dispatcher, Event, PAUSE};
use crate::queues::{
    calls::WatchQueues,
    reader::Read,
    slot::{Delay, Job, SMALL_READ_BYTES, Slot, View},
};
use imprint_node_base::failure::Failure;
use imprint_node_state::queues::{PutQueue, QueueChange, QueueRules};
use std::{collections::BTreeMap, sync::Arc};
use tokio::time::Instant;

/// Of one read. The partitions of a group share four times the most.
const READ_BYTES: std::ops::RangeInclusive<usize> = SMALL_READ_BYTES as usize..=1 << 20;

impl Dispatcher {
    /// Reads are small while over half of the read budget is in use.
    pub(super) fn read_bytes(&self) -> u32 {
        let (budget, (least, most)) = (&self.queues.fetch.read_budget, READ_BYTES.into_inner());
        match budget.used() > budget.limit() / 2 {
            true => least as u32,
            false => (4 * most / self.slots.len().max(1)).clamp(least, most) as u32,
        }
    }

    /// Nothing becomes due while the nodes' clocks disagree.
    fn delay(&self) -> Option<Delay> {
        let length_us = self.queues.delay_us(&self.group);
        (length_us > 0).then(|| Delay {
            length_us,
            now_us: self.queues.clock.expiry_micros().unwrap_or(0),
        })
    }

    /// Starts the reads and searches that the waiters need, and the watch.
    pub(super) fn start_jobs(&mut self, rules: &QueueRules) {
        if self.queues.node.is_stopping() {
            return;
        }
        let now = Instant::now();
        let mut first_waiters = BTreeMap::new();
        for waiter in &self.waiters {
            if first_waiters.len() == self.slots.len() {
                break;
            }
            for id in waiter.partition_ids() {
                first_waiters.entry(id).or_insert(waiter);
            }
        }
        let (max_bytes, delay) = (self.read_bytes(), self.delay());
        let (wants_order, mut reads) = (self.queues.wants_order(&self.group), BTreeMap::new());
        for (&id, slot) in &mut self.slots {
            slot.is_deferred = false;
            slot.set_delay(delay);
            slot.follow_compaction(|found| {
                let replica = self.queues.node.replica(found.group());
                let last = replica.and_then(|replica| replica.last_generation());
                last.map_or(0, |last| last.index)
            });
            slot.refresh(rules);
            let waiter = first_waiters.get(&id);
            if waiter.is_some() {
                slot.wanted_at = now;
            }
            let lacks_order = wants_order && slot.is_unordered();
            if lacks_order {
                slot.clear_log(0);
            }
            if !slot.may_read(now) {
                continue;
            }
            if lacks_order {
                let (queues, group) = (Arc::clone(&self.queues), Arc::clone(&self.group));
                let order =
                    async move { Event::Order(id, queues.surely_wants_order(&group).await) };
                Self::spawn(&self.tasks, order);
                slot.awaits_change = true;
                continue;
            }
            let replica = slot
                .has_next()
                .then(|| self.queues.node.replica(slot.found.group()));
            let log_start = replica
                .flatten()
                .map_or(0, |replica| replica.offsets().start);
            let mode = waiter.map(|waiter| waiter.mode);
            if let Some(request) = slot.next_read(mode, log_start, rules, max_bytes) {
                reads.insert(id, request);
            } else if let (View::Absent, None, Some(waiter)) = (&slot.view, &slot.job, waiter) {
                let (queues, found) = (Arc::clone(&self.queues), slot.found.clone());
                let (group, native_defaults) =
                    (Arc::clone(&self.group), waiter.fetch.native_defaults);
                let search = async move {
                    let start = queues.start_offset(&group, &found, native_defaults).await;
                    Event::Located(
                        id,
                        start.map(|(at, reaches_back)| {
                            QueueChange::Put(PutQueue {
                                reaches_back,
                                ..queues.put_command(&group, &found, at, false)
                            })
                        }),
                    )
                };
                let (abort, is_long) = (Self::spawn(&self.tasks, search), false);
                slot.job = Some(Job { abort, is_long });
            }
        }
        self.defer_reads(&mut reads, rules);
        for (id, request) in reads {
            let slot = self.slots.get_mut(&id).expect("a read has a slot");
            let (queues, found) = (Arc::clone(&self.queues), slot.found.clone());
            let max_entries = slot.max_entries();
            let read = async move {
                let read = match max_entries {
                    Some(most) => Box::pin(queues.read_with_keys(&found, request, most)).await,
                    None => queues.read(&found, request).await,
                };
                Event::Read(id, read)
            };
            let (abort, is_long) = (Self::spawn(&self.tasks, read), !request.wait.is_zero());
            (slot.job, slot.requested_at) = (Some(Job { abort, is_long }), now);
        }
        if self.watch.is_none() {
            self.start_watch(rules);
        }
    }

    fn start_watch(&mut self, rules: &QueueRules) {
        let blockages = self.slots.iter_mut();
        let blockages = blockages.filter_map(|(id, slot)| Some((*id, slot.blockage(rules)?)));
        let blockages = blockages.collect();
        let seen = self.slots.iter().filter_map(|(id, slot)| match slot.view {
            View::Unknown => Some((*id, None)),
            View::Absent => None,
            View::Present(_) => Some((*id, Some(slot.revision))),
        });
        let watch = WatchQueues {
            group: self.group.to_string(),
            process: self.queues.process(),
            seen: seen.collect(),
            wait_ms: 0,
            blockages,
        };
        if !watch.seen.is_empty() {
            let queues = Arc::clone(&self.queues);
            let abort = Self::spawn(&self.tasks, async move {
                Event::Watched(queues.watch(watch).await)
            });
            self.watch = Some(Job {
                abort,
                is_long: true,
            });
        }
    }

    pub(super) fn finish_read(&mut self, id: u64, read: Result<Read, Failure>) {
        self.finish_job(id, read, Slot::take_read);
    }

    /// `take` may ask for a change of the queue.
    pub(super) fn finish_job<T>(
        &mut self,
        id: u64,
        result: Result<T, Failure>,
        take: impl FnOnce(&mut Slot, T) -> Option<QueueChange>,
    ) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        (slot.job, slot.awaits_change) = (None, slot.change.is_some());
        match result.inspect_err(|failure| slot.note_failure(failure)) {
            Ok(value) => {
                slot.change = take(slot, value);
                slot.awaits_change = slot.change.is_some();
            }
            // It was reading ahead.
            Err(_) if slot.has_next() => slot.paused_until = Some(Instant::now() + PAUSE),
            Err(failure) => self.fail(id, &failure),
        }
    }
}
