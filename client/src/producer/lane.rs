//! The callers' side of one partition: messages become batches here, under a short lock.
//!
//! The lane's [courier](super::courier) takes the batches out and sends them. Their checksums are computed
//! there, so that callers don't wait for them.

use super::ack::{Ack, Answer};
use super::clock::Clock;
use super::rebatch::Unsent;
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

/// Parts of `delivery_timeout` that a batch may gather for at most: its time runs from its first message, so
/// the last one is answered this much early at worst.
const GATHERS_FOR_PARTS: u128 = 10;

/// What a batch brings along beside its bytes.
#[derive(Debug)]
pub(super) struct Load {
    pub ack: Arc<Ack>,
    /// Taken from the producer's buffer.
    pub cost: usize,
    /// Indexes of the messages whose caller named the partition, ascending.
    pinned: Vec<Range<u32>>,
    /// When its messages are to be answered at the latest.
    pub deadline: Deadline,
    /// From the first message to the answer.
    pub span: Span,
}

impl Load {
    pub fn is_pinned(&self, index: u32) -> bool {
        let at = self.pinned.partition_point(|run| run.end <= index);
        self.pinned.get(at).is_some_and(|run| run.contains(&index))
    }
}

/// A batch that still grows or waits for its turn.
#[derive(Debug)]
pub(super) struct Gathering {
    pub builder: BatchBuilder,
    pub load: Load,
    /// When it has to leave, if it can.
    due: Instant,
    /// When its first message was accepted, by the wall clock.
    began_us: u64,
}

impl Gathering {
    /// Books the message that was added last.
    pub fn account(&mut self, partition: u32, cost: usize, pinned: bool) -> Delivery {
        let index = self.builder.count() - 1;
        self.load.cost += cost;
        match self.load.pinned.last_mut() {
            _ if !pinned => {}
            Some(run) if run.end == index => run.end += 1,
            _ => self.load.pinned.push(index..index + 1),
        }
        let ack = Arc::clone(&self.load.ack);
        Delivery {
            ack,
            partition,
            index,
        }
    }
}

#[derive(Debug, Default)]
struct State {
    open: Option<Gathering>,
    full: VecDeque<Gathering>,
    /// Batches not answered, oldest first; answered ones are dropped from the front.
    unanswered: VecDeque<Arc<Ack>>,
    /// Bytes and messages of the batch before: the next one will be about as large.
    last: (u64, u32),
    /// The lower half of the next message's id.
    next_id: u64,
    clock: Clock,
    closed: bool,
}

/// See the module's text.
#[derive(Debug)]
pub(super) struct Lane {
    pub shared: Arc<Shared>,
    pub topic_id: u64,
    pub partition: u32,
    /// Whether the topic has been re-created since.
    retired: AtomicBool,
    /// How long a batch may gather at most.
    gathers_for_us: u64,
    /// The upper half of its messages' ids: random, so that a message needs no randomness of its own.
    id_high: u64,
    state: Mutex<State>,
    /// Tells the courier that there is something new to do.
    pub wake: Arc<Notify>,
}

impl Lane {
    pub fn new(shared: &Arc<Shared>, topic_id: u64, partition: u32) -> Arc<Lane> {
        let gathers_for = shared.options.delivery_timeout.as_micros() / GATHERS_FOR_PARTS;
        Arc::new(Lane {
            topic_id,
            retired: AtomicBool::new(false),
            partition,
            gathers_for_us: u64::try_from(gathers_for).unwrap_or(u64::MAX),
            id_high: shared.client.options().ambient.random_u64(),
            shared: Arc::clone(shared),
            state: Mutex::default(),
            wake: Arc::default(),
        })
    }

    /// Gives a message its id and time and puts it, since it adds `bytes` to a batch, into the open one; says which that is
    /// and at which place.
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
        let id = u128::from(self.id_high) << 64 | u128::from(state.next_id);
        let ambient = &*self.shared.client.options().ambient;
        let now_us = state.clock.next(ambient);
        let message = Message {
            id,
            origin_timestamp_us: origin_timestamp_us.unwrap_or(now_us),
            ..message
        };
        if let Some(open) = &state.open
            && self.is_full_for(open, now_us, bytes)
        {
            self.roll(&mut state);
        }
        let mut added = self.add(&mut state, message, now_us);
        if matches!(added, Err(error) if error.is_full()) && state.open.is_some() {
            // Full by another measure than ours: the message begins the next batch.
            self.roll(&mut state);
            added = self.add(&mut state, message, now_us);
        }
        added?;
        state.next_id += 1;
        let open = state.open.as_mut().ok_or(BuildError::NoMessages)?;
        let delivery = open.account(self.partition, cost as usize, pinned);
        let full = open.builder.len_bytes() >= self.shared.batch_bytes()
            || open.builder.count() >= self.shared.options.batch_messages;
        if full {
            self.roll(&mut state);
        }
        drop(state);
        if delivery.index == 0 || full {
            self.wake.notify_one();
        }
        Ok(delivery)
    }

    fn is_full_for(&self, open: &Gathering, now_us: u64, bytes: u64) -> bool {
        let age_us = now_us.saturating_sub(open.began_us);
        open.builder.len_bytes() + bytes > self.shared.batch_bytes() || age_us > self.gathers_for_us
    }

    /// Adds to the open batch, beginning one if there is none. On an error nothing has changed.
    fn add(&self, state: &mut State, message: Message<'_>, now_us: u64) -> Result<(), BuildError> {
        if let Some(open) = &mut state.open {
            return open.builder.push(message);
        }
        let mut builder = self.builder();
        if let Some(buffer) = self.shared.spare.take() {
            builder = builder.in_memory_of(buffer);
        }
        let (bytes, messages) = state.last;
        builder = builder.expecting(bytes + bytes / 16, messages);
        builder.push(message)?;
        let open = self.gather(builder, now_us);
        state.unanswered.push_back(Arc::clone(&open.load.ack));
        state.open = Some(open);
        Ok(())
    }

    pub fn builder(&self) -> BatchBuilder {
        match self.shared.options.guarantee.is_numbered() {
            true if self.shared.transaction.is_some() => {
                BatchBuilder::for_transaction(self.shared.limits)
            }
            true => BatchBuilder::for_producer(self.shared.limits),
            false => BatchBuilder::new(self.shared.limits),
        }
    }

    pub fn gather(&self, builder: BatchBuilder, began_us: u64) -> Gathering {
        let (now, options) = (Instant::now(), &self.shared.options);
        Gathering {
            builder,
            load: Load {
                ack: Arc::new(Ack::new(Arc::clone(&self.wake))),
                cost: 0,
                pinned: Vec::new(),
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
            // There has to be time left for an answer.
            due: now + options.linger.min(options.delivery_timeout / 2),
            began_us,
        }
    }

    /// The open batch is complete: it queues, and messages that may go anywhere go elsewhere.
    fn roll(&self, state: &mut State) {
        if let Some(open) = state.open.take() {
            state.last = (open.builder.len_bytes(), open.builder.count());
            state.full.push_back(open);
            self.shared.spread.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Lets everything go at once; the answers to wait for.
    pub fn flush(&self) -> Vec<Arc<Ack>> {
        let mut state = self.state.lock();
        self.roll(&mut state);
        let waiting = state.unanswered.iter().cloned().collect();
        drop(state);
        self.wake.notify_one();
        waiting
    }

    /// Nothing more is accepted; what is there still goes.
    pub fn close(&self) {
        let mut state = self.state.lock();
        self.roll(&mut state);
        state.closed = true;
        drop(state);
        self.wake.notify_one();
    }

    /// The topic was re-created: the lane's messages must move.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::Release);
        self.close();
    }

    pub fn is_retired(&self) -> bool {
        self.retired.load(Ordering::Acquire)
    }

    /// Takes out every queued batch, to be split.
    pub fn take_unsent(&self) -> Vec<Unsent> {
        let mut state = self.state.lock();
        self.roll(&mut state);
        let queued = std::mem::take(&mut state.full);
        drop(state);
        let mut unsent = Vec::new();
        for Gathering { builder, load, .. } in queued {
            let messages = builder.count();
            let built = match self.shared.options.guarantee.is_numbered() {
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
                Err(error) => self.answer(&load, messages, Err(error.into())),
            }
        }
        unsent
    }

    /// Makes flushes wait for a batch that was built outside the lane.
    pub fn track(&self, batch: &Gathering) {
        let ack = Arc::clone(&batch.load.ack);
        self.state.lock().unanswered.push_back(ack);
    }

    /// Queues a batch from a retired lane. Deadlines must not fall along the queue, so it may get more time.
    pub fn requeue(&self, mut batch: Gathering) {
        let mut state = self.state.lock();
        if let Some(last) = state.full.back() {
            batch.load.deadline = batch.load.deadline.max(last.load.deadline);
        }
        state.full.push_back(batch);
        drop(state);
        self.wake.notify_one();
    }

    /// Puts batches back at the front of the queue.
    pub fn put_back(&self, mut batches: VecDeque<Gathering>) {
        let mut state = self.state.lock();
        batches.append(&mut state.full);
        state.full = batches;
    }

    /// Whether nothing will ever come.
    pub fn is_over(&self) -> bool {
        let state = self.state.lock();
        state.closed && state.full.is_empty() && state.open.is_none()
    }

    /// The next batch that is complete or has waited long enough. If nothing is in flight, somebody who waits
    /// for one of its messages is reason enough.
    pub fn next_batch(&self, now: Instant, idle: bool) -> Option<Gathering> {
        let mut state = self.state.lock();
        let leaves = |open: &Gathering| open.due <= now || (idle && open.load.ack.is_wanted());
        if state.full.is_empty() && state.open.as_ref().is_some_and(leaves) {
            self.roll(&mut state);
        }
        state.full.pop_front()
    }

    /// The next batch that takes no more messages.
    pub fn next_complete(&self) -> Option<Gathering> {
        self.state.lock().full.pop_front()
    }

    /// The oldest batch, however it stands with it.
    pub fn take_oldest(&self) -> Option<Gathering> {
        let mut state = self.state.lock();
        let full = state.full.pop_front();
        full.or_else(|| state.open.take())
    }

    /// When the open batch has waited long enough.
    pub fn next_due(&self) -> Option<Instant> {
        self.state.lock().open.as_ref().map(|open| open.due)
    }

    /// By when the oldest message that wasn't sent has to be answered.
    pub fn first_deadline(&self) -> Option<Instant> {
        let state = self.state.lock();
        let oldest = state.full.front().or(state.open.as_ref());
        oldest.map(|oldest| self.shared.throttle.instant_of(oldest.load.deadline))
    }

    /// Tells a batch's messages what came of them.
    pub fn answer(&self, load: &Load, messages: u32, answer: Answer) {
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
        load.ack.give(answer);
        self.shared.budget.add_permits(load.cost);
        let mut state = self.state.lock();
        while state.unanswered.front().is_some_and(|ack| ack.is_given()) {
            state.unanswered.pop_front();
        }
    }

    /// The courier is gone: nobody will answer any more.
    pub fn abandon(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        let unanswered = std::mem::take(&mut state.unanswered);
        drop(state);
        for ack in unanswered.iter().filter(|ack| !ack.is_given()) {
            ack.give(Err(ProduceError::Closed));
            // Whoever waits for space waits for nothing.
            self.shared.budget.close();
        }
    }
}
