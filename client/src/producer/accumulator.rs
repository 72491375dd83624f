//! The record accumulator of one partition: callers add messages to batches here, under a short lock.
//!
//! The partition's [sender task](super::sender) takes the batches out and computes their checksums, so that callers don't pay
//! for them.

use super::ack::{Ack, BatchResult};
use super::clock::TimestampSource;
use super::rebatch::UnsentBatch;
use super::throttle::Deadline;
use super::{Delivery, ProduceError, Shared};
use imprint_proto::batch::{BatchBuilder, BuildError, Message, ProducerStamp};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{Span, field};

/// A batch accepts messages for at most `delivery_timeout` divided by this. Its deadline counts from its first message, so
/// this bounds how early the last one can time out.
const DELIVERY_TIMEOUT_TO_OPEN_TIME_RATIO: u128 = 10;

#[derive(Debug)]
pub(super) struct BatchContext {
    pub ack: Arc<Ack>,
    /// Bytes charged against `buffer_bytes`.
    pub buffer_bytes: usize,
    /// Indexes of the messages whose caller named the partition, ascending.
    explicit_partition_indexes: Vec<Range<u32>>,
    /// When the batch's delivery timeout expires.
    pub deadline: Deadline,
    /// Tracing span from the first message to the batch's result.
    pub span: Span,
}

impl BatchContext {
    pub fn has_explicit_partition(&self, index: u32) -> bool {
        let at = self
            .explicit_partition_indexes
            .partition_point(|run| run.end <= index);
        self.explicit_partition_indexes
            .get(at)
            .is_some_and(|run| run.contains(&index))
    }
}

/// A batch that is still open, or is queued for sending.
#[derive(Debug)]
pub(super) struct PendingBatch {
    pub builder: BatchBuilder,
    pub context: BatchContext,
    linger_until: Instant,
    /// Wall-clock time at which the first message was accepted.
    first_message_us: u64,
}

impl PendingBatch {
    /// Records the buffer cost and pinning of the message just added, and returns its delivery.
    pub fn register_message(&mut self, partition: u32, cost: usize, pinned: bool) -> Delivery {
        let index = self.builder.count() - 1;
        self.context.buffer_bytes += cost;
        match self.context.explicit_partition_indexes.last_mut() {
            _ if !pinned => {}
            Some(run) if run.end == index => run.end += 1,
            _ => self
                .context
                .explicit_partition_indexes
                .push(index..index + 1),
        }
        let ack = Arc::clone(&self.context.ack);
        Delivery {
            ack,
            partition,
            index,
        }
    }
}

#[derive(Debug, Default)]
struct State {
    open_batch: Option<PendingBatch>,
    ready_batches: VecDeque<PendingBatch>,
    /// The acks that a flush must wait for. Completed ones are removed from the front.
    pending_acks: VecDeque<Arc<Ack>>,
    /// Bytes and messages of the previous batch, used to preallocate the next.
    previous_batch_size: (u64, u32),
    next_id_low: u64,
    clock: TimestampSource,
    closed: bool,
}

/// One partition's open batch and its queue of unsent batches.
#[derive(Debug)]
pub(super) struct Accumulator {
    pub shared: Arc<Shared>,
    pub topic_id: u64,
    pub partition: u32,
    /// Set once the topic has been re-created under a new id.
    topic_recreated: AtomicBool,
    /// How long a batch may keep accepting messages.
    max_open_us: u64,
    /// The high 64 bits of message ids. Drawn once, so that no random number is needed per message.
    id_high: u64,
    state: Mutex<State>,
    pub wake_sender: Arc<Notify>,
}

impl Accumulator {
    pub fn new(shared: &Arc<Shared>, topic_id: u64, partition: u32) -> Arc<Accumulator> {
        let gathers_for =
            shared.options.delivery_timeout.as_micros() / DELIVERY_TIMEOUT_TO_OPEN_TIME_RATIO;
        Arc::new(Accumulator {
            topic_id,
            topic_recreated: AtomicBool::new(false),
            partition,
            max_open_us: u64::try_from(gathers_for).unwrap_or(u64::MAX),
            id_high: shared.client.options().ambient.random_u64(),
            shared: Arc::clone(shared),
            state: Mutex::default(),
            wake_sender: Arc::default(),
        })
    }

    /// Assigns a message its id and timestamp and adds it to the open batch. `bytes` is its encoded size, `cost` its charge
    /// against the buffer, and `pinned` whether the caller chose the partition.
    pub fn push(
        &self,
        message: Message<'_>,
        origin_timestamp_us: Option<u64>,
        bytes: u64,
        cost: u32,
        pinned: bool,
    ) -> Result<Delivery, ProduceError> {
        let mut state = self.state.lock();
        if state.closed {
            return Err(ProduceError::Closed);
        }
        let id = u128::from(self.id_high) << 64 | u128::from(state.next_id_low);
        let ambient = &*self.shared.client.options().ambient;
        let now_us = state.clock.next(ambient);
        let message = Message {
            id,
            origin_timestamp_us: origin_timestamp_us.unwrap_or(now_us),
            ..message
        };
        if let Some(open) = &state.open_batch
            && self.is_full_for(open, now_us, bytes)
        {
            self.close_open_batch(&mut state);
        }
        let mut added = self.add(&mut state, message, now_us);
        if matches!(added, Err(error) if error.is_full()) && state.open_batch.is_some() {
            // The batch hit one of the builder's own limits, so the message starts a new one.
            self.close_open_batch(&mut state);
            added = self.add(&mut state, message, now_us);
        }
        added?;
        state.next_id_low += 1;
        let open = state.open_batch.as_mut().ok_or(BuildError::NoMessages)?;
        let delivery = open.register_message(self.partition, cost as usize, pinned);
        let full = open.builder.len_bytes() >= self.shared.batch_bytes()
            || open.builder.count() >= self.shared.options.batch_messages;
        if full {
            self.close_open_batch(&mut state);
        }
        drop(state);
        if delivery.index == 0 || full {
            self.wake_sender.notify_one();
        }
        Ok(delivery)
    }

    fn is_full_for(&self, open: &PendingBatch, now_us: u64, bytes: u64) -> bool {
        let age_us = now_us.saturating_sub(open.first_message_us);
        open.builder.len_bytes() + bytes > self.shared.batch_bytes() || age_us > self.max_open_us
    }

    /// Adds a message to the open batch, starting one if there is none. An error leaves the accumulator unchanged.
    fn add(&self, state: &mut State, message: Message<'_>, now_us: u64) -> Result<(), BuildError> {
        if let Some(open) = &mut state.open_batch {
            return open.builder.push(message);
        }
        let mut builder = self.builder();
        if let Some(buffer) = self.shared.spare.take() {
            builder = builder.in_memory_of(buffer);
        }
        let (bytes, messages) = state.previous_batch_size;
        builder = builder.expecting(bytes + bytes / 16, messages);
        builder.push(message)?;
        let open = self.new_batch(builder, now_us);
        state.pending_acks.push_back(Arc::clone(&open.context.ack));
        state.open_batch = Some(open);
        Ok(())
    }

    pub fn builder(&self) -> BatchBuilder {
        match self.shared.options.guarantee.is_idempotent() {
            true if self.shared.transaction.is_some() => {
                BatchBuilder::for_transaction(self.shared.limits)
            }
            true => BatchBuilder::for_producer(self.shared.limits),
            false => BatchBuilder::new(self.shared.limits),
        }
    }

    pub fn new_batch(&self, builder: BatchBuilder, began_us: u64) -> PendingBatch {
        let (now, options) = (Instant::now(), &self.shared.options);
        PendingBatch {
            builder,
            context: BatchContext {
                ack: Arc::new(Ack::new(Arc::clone(&self.wake_sender))),
                buffer_bytes: 0,
                explicit_partition_indexes: Vec::new(),
                deadline: self.shared.throttle.deadline_in(options.delivery_timeout),
                span: tracing::debug_span!(
                    "produce",
                    topic = &*self.shared.topic,
                    partition = self.partition,
                    messages = field::Empty,
                    bytes = field::Empty,
                    tries = field::Empty,
                    offset = field::Empty,
                ),
            },
            // Leave at least half of the delivery timeout for sending.
            linger_until: now + options.linger.min(options.delivery_timeout / 2),
            first_message_us: began_us,
        }
    }

    /// Queues the open batch for sending, and moves keyless messages on to the next partition.
    fn close_open_batch(&self, state: &mut State) {
        if let Some(open) = state.open_batch.take() {
            state.previous_batch_size = (open.builder.len_bytes(), open.builder.count());
            state.ready_batches.push_back(open);
            self.shared.round_robin.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Queues the open batch at once, and returns the acks to wait for.
    pub fn flush(&self) -> Vec<Arc<Ack>> {
        let mut state = self.state.lock();
        self.close_open_batch(&mut state);
        let waiting = state.pending_acks.iter().cloned().collect();
        drop(state);
        self.wake_sender.notify_one();
        waiting
    }

    /// Refuses further messages. Accepted ones are still sent.
    pub fn close(&self) {
        let mut state = self.state.lock();
        self.close_open_batch(&mut state);
        state.closed = true;
        drop(state);
        self.wake_sender.notify_one();
    }

    /// Closes the accumulator because the topic was re-created. The sender task then moves its messages to the new topic's accumulators.
    pub fn retire(&self) {
        self.topic_recreated.store(true, Ordering::Release);
        self.close();
    }

    pub fn is_retired(&self) -> bool {
        self.topic_recreated.load(Ordering::Acquire)
    }

    /// Takes out every queued batch, to be split.
    pub fn take_unsent(&self) -> Vec<UnsentBatch> {
        let mut state = self.state.lock();
        self.close_open_batch(&mut state);
        let queued = std::mem::take(&mut state.ready_batches);
        drop(state);
        let mut unsent = Vec::new();
        for PendingBatch {
            builder,
            context: load,
            ..
        } in queued
        {
            let messages = builder.count();
            let built = match self.shared.options.guarantee.is_idempotent() {
                // Splitting drops the stamp.
                true => builder.build_stamped(ProducerStamp {
                    producer_id: 0,
                    epoch: 0,
                    first_sequence: 0,
                }),
                false => builder.build(),
            };
            match built {
                Ok(batch) => unsent.push((batch, load)),
                Err(error) => self.complete_batch(&load, messages, Err(error.into())),
            }
        }
        unsent
    }

    /// Makes flushes wait for a batch that was built outside the accumulator.
    pub fn track_for_flush(&self, batch: &PendingBatch) {
        let ack = Arc::clone(&batch.context.ack);
        self.state.lock().pending_acks.push_back(ack);
    }

    /// Queues a batch from a retired accumulator. Extends its deadline if necessary, because the queue must stay sorted by deadline.
    pub fn requeue(&self, mut batch: PendingBatch) {
        let mut state = self.state.lock();
        if let Some(last) = state.ready_batches.back() {
            batch.context.deadline = batch.context.deadline.max(last.context.deadline);
        }
        state.ready_batches.push_back(batch);
        drop(state);
        self.wake_sender.notify_one();
    }

    /// Puts batches back at the front of the queue.
    pub fn put_back(&self, mut batches: VecDeque<PendingBatch>) {
        let mut state = self.state.lock();
        batches.append(&mut state.ready_batches);
        state.ready_batches = batches;
    }

    /// Whether the accumulator is closed and has no unsent batches.
    pub fn is_drained(&self) -> bool {
        let state = self.state.lock();
        state.closed && state.ready_batches.is_empty() && state.open_batch.is_none()
    }

    /// Takes the next batch that is full or whose linger has ended. If `idle` (nothing in flight), an open batch that a caller
    /// awaits is taken too.
    pub fn next_batch(&self, now: Instant, idle: bool) -> Option<PendingBatch> {
        let mut state = self.state.lock();
        let leaves = |open: &PendingBatch| {
            open.linger_until <= now || (idle && open.context.ack.is_awaited())
        };
        if state.ready_batches.is_empty() && state.open_batch.as_ref().is_some_and(leaves) {
            self.close_open_batch(&mut state);
        }
        state.ready_batches.pop_front()
    }

    /// Takes the oldest queued batch, never the open one.
    pub fn next_ready_batch(&self) -> Option<PendingBatch> {
        self.state.lock().ready_batches.pop_front()
    }

    /// Takes the oldest batch, even if it is still open.
    pub fn take_oldest(&self) -> Option<PendingBatch> {
        let mut state = self.state.lock();
        let full = state.ready_batches.pop_front();
        full.or_else(|| state.open_batch.take())
    }

    /// When the open batch's linger ends.
    pub fn linger_deadline(&self) -> Option<Instant> {
        self.state
            .lock()
            .open_batch
            .as_ref()
            .map(|open| open.linger_until)
    }

    /// The delivery deadline of the oldest unsent batch.
    pub fn first_deadline(&self) -> Option<Instant> {
        let state = self.state.lock();
        let oldest = state.ready_batches.front().or(state.open_batch.as_ref());
        oldest.map(|oldest| self.shared.throttle.instant_of(oldest.context.deadline))
    }

    /// Reports a batch's result to its deliveries and releases its buffer space.
    pub fn complete_batch(&self, load: &BatchContext, messages: u32, answer: BatchResult) {
        let tally = &self.shared.tally;
        match &answer {
            Ok(stored) => {
                let offset = stored.map(|stored| stored.base_offset);
                load.span.record("offset", offset);
                let messages = u64::from(messages);
                tally.acknowledged.fetch_add(messages, Ordering::Relaxed);
            }
            Err(error) => {
                load.span.in_scope(|| tracing::debug!(%error, "failed"));
                tally.failed(error);
            }
        }
        load.ack.complete(answer);
        self.shared.budget.add_permits(load.buffer_bytes);
        let mut state = self.state.lock();
        while state
            .pending_acks
            .front()
            .is_some_and(|ack| ack.is_complete())
        {
            state.pending_acks.pop_front();
        }
    }

    /// Closes the accumulator and fails its pending deliveries, because the sender task has ended.
    pub fn abandon(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let unanswered = std::mem::take(&mut state.pending_acks);
        drop(state);
        for ack in unanswered.iter().filter(|ack| !ack.is_complete()) {
            ack.complete(Err(ProduceError::Closed));
            // Their buffer space is never released, so fail the senders that wait for space.
            self.shared.budget.close();
        }
    }
}
