//! The task that serves one group's workers on this node.
//!
//! It has one exchange with the coordinator in flight at a time. An exchange holds the acknowledgements that have arrived, and
//! claims for the waiting fetches, oldest first. The claims are planned on a copy of the queue to which the acknowledgements are
//! applied already, so the room that they free is used in the same commit.
//!
//! # What if the copy is wrong?
//!
//! The state grants only what is available when the claim is applied. A fetch that gets nothing waits on, with a newer copy.

use super::{
    Delivery, QueueFetch, Queues,
    calls::{CoordinatorReply, WatchQueues},
    plan::{Allowance, plan},
    reader::{Read, ReadMode, Stored},
    slot::{Job, Slot, View},
};
use crate::{
    core::Found,
    failure::Failure,
    queues::{
        Acquired, Claim, EditOutcome, PutQueue, Queue, QueueChange, QueueEdit, QueueRefusal,
        QueueRules, UndoClaim,
    },
    request_context::CallContext,
};
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, BoxFuture, abortable},
    stream::FuturesUnordered,
};
use imprint_proto::v1::{self, Isolation};
use imprint_raft::planted::Bug;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, sleep_until},
};

/// A partition that nobody has fetched from for this long is forgotten, and the task ends with the last.
const IDLE: Duration = Duration::from_secs(10);
/// The longest sleep, which bounds how late stale batches are dropped.
const TICK: Duration = Duration::from_millis(250);
/// An exchange is repeated for this long.
const EXCHANGE_WITHIN: Duration = Duration::from_secs(15);
/// After a failure.
const PAUSE: Duration = Duration::from_millis(100);
/// A fetch that would wait less gives its partitions this long for a first look.
const FIRST_LOOK: Duration = Duration::from_secs(1);
/// Of one read. The partitions of a group share four times the most.
const READ_BYTES: std::ops::RangeInclusive<usize> = 64 << 10..=1 << 20;
/// An exchange takes no further edit once it has this many edits and runs.
const EXCHANGE_ITEMS: usize = 5_000;

pub(super) type Inbox = mpsc::UnboundedSender<Order>;

/// One worker's call. The calls in flight bound how many there are.
#[derive(Default)]
pub(super) struct Order {
    pub acks: Vec<PendingAck>,
    pub waiter: Option<Waiter>,
}

pub(super) struct PendingAck {
    pub partition_id: u64,
    /// An acknowledgement, or the undoing of a claim.
    pub change: QueueChange,
    pub reply: Option<AckReply>,
}

type AckReply = oneshot::Sender<Result<(), Failure>>;

/// A fetch that has got nothing yet.
pub(super) struct Waiter {
    holder: u64,
    fetch: QueueFetch,
    mode: ReadMode,
    since: Instant,
    /// Claims were planned for it in this round of the dispatcher, and there were none.
    was_planned: bool,
    fetched: Vec<(Found, Result<Delivery, Failure>)>,
    reply: oneshot::Sender<Grant>,
}

impl Waiter {
    /// The fetch's partitions are sorted by id.
    pub fn new(holder: u64, fetch: QueueFetch, reply: oneshot::Sender<Grant>) -> Self {
        Self {
            holder,
            mode: ReadMode {
                isolation: Isolation::Committed,
                form: fetch.form,
            },
            fetch,

            since: Instant::now(),
            was_planned: false,
            fetched: Vec::new(),
            reply,
        }
    }

    fn partition_ids(&self) -> impl Iterator<Item = u64> + Clone {
        self.fetch.partitions.iter().map(|found| found.group().0)
    }

    /// When its wait ends, and when it ends even if a partition was not looked at.
    fn deadlines(&self) -> [Instant; 2] {
        [self.fetch.max_wait, self.fetch.max_wait.max(FIRST_LOOK)].map(|wait| self.since + wait)
    }

    fn fail(&mut self, found: &Found, failure: &Failure) {
        let is_wanted = self
            .fetch
            .partitions
            .binary_search_by_key(&found.group(), Found::group);
        if is_wanted.is_ok() && !self.has_result(found) {
            self.fetched.push((found.clone(), Err(failure.clone())));
        }
    }

    fn has_result(&self, found: &Found) -> bool {
        self.fetched
            .iter()
            .any(|(own, _)| own.group() == found.group())
    }
}

/// The result of a fetch. Whatever is still in it when it is dropped is given back.
pub(super) struct Grant {
    pub fetched: Vec<(Found, Result<Delivery, Failure>)>,
    holder: u64,
    inbox: Inbox,
}

impl Drop for Grant {
    fn drop(&mut self) {
        let undo = |one: &Acquired| ((one.offsets.start, one.offsets.end), one.deliveries);
        let acks = Vec::from_iter(self.fetched.iter().filter_map(|(found, result)| {
            let acquired = result.as_ref().ok()?.acquired.iter().map(undo).collect();
            let holder = self.holder;
            Some(PendingAck {
                partition_id: found.group().0,
                change: QueueChange::Undo(UndoClaim { holder, acquired }),
                reply: None,
            })
        }));
        if !acks.is_empty() {
            // Without a dispatcher the locks time out.
            let _ = self.inbox.send(Order { acks, waiter: None });
        }
    }
}

/// Who waits for the outcome of an edit.
enum Purpose {
    Ack(Option<AckReply>),
    /// [`Slot::change`].
    Change,
    /// For the waiter at this index of the exchange.
    Claim(usize, Vec<Arc<Stored>>),
}

#[derive(Default)]
struct Exchange {
    /// With the partition id of each edit.
    purposes: Vec<(u64, Purpose)>,
    waiters: Vec<Waiter>,
}

/// An exchange that is being put together.
#[derive(Default)]
struct Draft {
    exchange: Exchange,
    edits: Vec<QueueEdit>,
    items: usize,
}

impl Draft {
    fn has_space(&self) -> bool {
        self.items < EXCHANGE_ITEMS
    }

    fn add(&mut self, partition_id: u64, change: QueueChange, purpose: Purpose) {
        self.items += match &change {
            QueueChange::Acknowledge(acks) => 1 + acks.runs.len(),
            QueueChange::Claim(claim) => 1 + claim.runs.len(),
            QueueChange::Undo(undo) => 1 + undo.acquired.len(),
            // It may hold a topic's name.
            _ => 16,
        };
        self.edits.push(QueueEdit::of(partition_id, change));
        self.exchange.purposes.push((partition_id, purpose));
    }
}

enum Event {
    Exchanged(Result<CoordinatorReply, Failure>),
    Watched(Result<CoordinatorReply, Failure>),
    Located(u64, Result<u64, Failure>),
    Read(u64, Result<Read, Failure>),
}

struct Dispatcher {
    queues: Arc<Queues>,
    group: Arc<str>,
    inbox: Inbox,
    /// By partition id.
    slots: BTreeMap<u64, Slot>,
    acks: VecDeque<PendingAck>,
    waiters: VecDeque<Waiter>,
    exchange: Option<Exchange>,
    watch: Option<Job>,
    /// An aborted task yields `None`.
    tasks: FuturesUnordered<BoxFuture<'static, Option<Event>>>,
    /// Each fetch begins with another of its partitions.
    turn: usize,
}

impl Queues {
    pub(super) fn submit(self: &Arc<Self>, group: &str, order: Order) {
        let mut dispatchers = self.dispatchers.lock();
        let order = match dispatchers.get(group) {
            Some(inbox) => inbox.send(order).err().map(|unsent| unsent.0),
            None => Some(order),
        };
        let Some(order) = order else { return };
        let (inbox, orders) = mpsc::unbounded_channel();
        dispatchers.insert(group.to_owned(), inbox.clone());
        let mut dispatcher = Dispatcher {
            queues: Arc::clone(self),
            group: group.into(),
            inbox,
            slots: BTreeMap::new(),
            acks: VecDeque::new(),
            waiters: VecDeque::new(),
            exchange: None,
            watch: None,
            tasks: FuturesUnordered::new(),
            turn: 0,
        };
        dispatcher.admit(order);
        tokio::spawn(dispatcher.run(orders));
    }
}

impl Dispatcher {
    async fn run(mut self, mut orders: mpsc::UnboundedReceiver<Order>) {
        loop {
            let rules = self.queues.rules(&self.group);
            self.waiters.retain(|waiter| !waiter.reply.is_closed());
            // What is in memory is read at once, and so joins this exchange.
            self.start_jobs(&rules);
            while let Some(event) = self.tasks.next().now_or_never().flatten() {
                self.handle(event);
            }
            self.start_exchange(&rules);
            self.start_jobs(&rules);
            self.answer_waiters();
            if self.retire(&orders) {
                return;
            }
            let (deadline, is_stopping) = (self.next_deadline(), self.queues.node.is_stopping());
            tokio::select! {
                biased;
                Some(event) = self.tasks.next() => self.handle(event),
                Some(order) = orders.recv() => self.admit(order),
                () = sleep_until(deadline) => {}
                _ = self.queues.node.stopped(), if !is_stopping => {}
            }
            while let Ok(order) = orders.try_recv() {
                self.admit(order);
            }
        }
    }

    fn admit(&mut self, order: Order) {
        self.acks.extend(order.acks);
        let Some(mut waiter) = order.waiter else {
            return;
        };
        waiter.mode.isolation = self
            .queues
            .reading(&self.group, waiter.fetch.native_defaults)
            .1;
        for found in &waiter.fetch.partitions {
            let slot = self.slots.entry(found.group().0).or_insert_with(|| {
                self.watch = None;
                Slot::new(found.clone())
            });
            // Its replicas may have moved.
            slot.found = found.clone();
        }
        self.waiters.push_back(waiter);
    }

    fn spawn(
        tasks: &FuturesUnordered<BoxFuture<'static, Option<Event>>>,
        task: impl Future<Output = Event> + Send + 'static,
    ) -> AbortHandle {
        let (task, abort) = abortable(task);
        tasks.push(task.map(Result::ok).boxed());
        abort
    }

    /// Reading ahead leaves half of the read budget to other readers.
    fn read_bytes(&self) -> u32 {
        let (budget, (least, most)) = (&self.queues.fetch.read_budget, READ_BYTES.into_inner());
        match budget.used() > budget.limit() / 2 {
            true => least as u32,
            false => (4 * most / self.slots.len().max(1)).clamp(least, most) as u32,
        }
    }

    /// Starts the reads and searches that the waiters need, and the watch.
    fn start_jobs(&mut self, rules: &QueueRules) {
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
        let max_bytes = self.read_bytes();
        for (&id, slot) in &mut self.slots {
            let waiter = first_waiters.get(&id);
            if waiter.is_some() {
                slot.wanted_at = now;
            }
            if !slot.may_read(now) {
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
                let (queues, found) = (Arc::clone(&self.queues), slot.found.clone());
                let read = async move { Event::Read(id, queues.read(&found, request).await) };
                let (abort, is_long) = (Self::spawn(&self.tasks, read), !request.wait.is_zero());
                slot.job = Some(Job { abort, is_long });
            } else if let (View::Absent, None, Some(waiter)) = (&slot.view, &slot.job, waiter) {
                let (queues, found) = (Arc::clone(&self.queues), slot.found.clone());
                let (group, native_defaults) =
                    (Arc::clone(&self.group), waiter.fetch.native_defaults);
                let search = async move {
                    Event::Located(
                        id,
                        queues.start_offset(&group, &found, native_defaults).await,
                    )
                };
                let (abort, is_long) = (Self::spawn(&self.tasks, search), false);
                slot.job = Some(Job { abort, is_long });
            }
        }
        if self.watch.is_none() {
            self.start_watch();
        }
    }

    fn start_watch(&mut self) {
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

    fn start_exchange(&mut self, rules: &QueueRules) {
        if self.exchange.is_some() {
            return;
        }
        let mut draft = Draft::default();
        let confirms_early = self.add_acks(&mut draft, rules);
        for (id, slot) in &mut self.slots {
            if let Some(change) = slot.change.take_if(|_| draft.has_space()) {
                draft.add(*id, change, Purpose::Change);
            }
        }
        let has_messages = self.slots.values().any(Slot::has_next);
        for mut waiter in std::mem::take(&mut self.waiters) {
            waiter.was_planned = !(has_messages && self.add_claims(&mut draft, &waiter, rules));
            match waiter.was_planned {
                true => self.waiters.push_back(waiter),
                false => draft.exchange.waiters.push(waiter),
            }
        }
        if draft.edits.is_empty() {
            return;
        }
        let queues = Arc::clone(&self.queues);
        let mut command = queues.command(&self.group, draft.edits);
        (command.rules, command.origin) = (*rules, Some(queues.next_exchange()));
        self.exchange = Some(draft.exchange);
        Self::spawn(&self.tasks, async move {
            if confirms_early {
                sleep(Duration::from_millis(300)).await;
            }
            let context = CallContext::node(EXCHANGE_WITHIN);
            Event::Exchanged(
                match queues.place_or_create(&command.group, &context).await {
                    Ok(place) => queues.commit(&place, command, &context).await,
                    Err(failure) => Err(failure),
                },
            )
        });
    }

    /// Returns whether the planted bug has confirmed one.
    fn add_acks(&mut self, draft: &mut Draft, rules: &QueueRules) -> bool {
        let mut confirms_early = false;
        while draft.has_space()
            && let Some(mut ack) = self.acks.pop_front()
        {
            let change = ack.change;
            let view = self
                .slots
                .get_mut(&ack.partition_id)
                .map(|slot| &mut slot.view);
            if let Some(View::Present(queue)) = view
                && queue.apply(&change, rules, 0).refusal.is_none()
                && let Some(reply) = ack.reply.take_if(|_| Bug::AcceptBeforeCommit.is_planted())
            {
                confirms_early = reply.send(Ok(())).is_ok();
            }
            draft.add(ack.partition_id, change, Purpose::Ack(ack.reply));
        }
        confirms_early
    }

    /// Returns whether there was anything to claim.
    fn add_claims(&mut self, draft: &mut Draft, waiter: &Waiter, rules: &QueueRules) -> bool {
        let (fetch, before, now) = (&waiter.fetch, draft.edits.len(), Instant::now());
        let mut allowance = Allowance {
            records: fetch.max_records.into(),
            bytes: fetch.max_bytes as u64,
            whole_batches: fetch.whole_batches,
            is_unused: true,
        };
        let count = fetch.partitions.len();
        for found in fetch
            .partitions
            .iter()
            .cycle()
            .skip(self.turn % count.max(1))
            .take(count)
        {
            if allowance.records == 0 || !draft.has_space() {
                break;
            }
            let Some(slot) = self.slots.get_mut(&found.group().0) else {
                continue;
            };
            let is_ready =
                !slot.awaits_change && slot.mode == Some(waiter.mode) && !waiter.has_result(found);
            let (true, View::Present(queue)) = (is_ready, &mut slot.view) else {
                continue;
            };
            let plan = plan(queue, &slot.log, rules, &mut allowance);
            if plan.runs.is_empty() {
                continue;
            }
            let change = QueueChange::Claim(Claim {
                holder: waiter.holder,
                runs: plan.runs,
                epoch: slot.log.epoch,
            });
            queue.apply(&change, rules, 0);
            slot.claimed_at = Some(now);
            let purpose = Purpose::Claim(draft.exchange.waiters.len(), plan.batches);
            draft.add(found.group().0, change, purpose);
        }
        let has_claims = draft.edits.len() > before;
        self.turn = self.turn.wrapping_add(has_claims.into());
        has_claims
    }

    fn handle(&mut self, event: Option<Event>) {
        match event {
            None => {}
            Some(Event::Exchanged(reply)) => self.finish_exchange(reply),
            Some(Event::Watched(reply)) => {
                self.watch = None;
                match reply {
                    Ok(reply) => self.adopt(reply.revision, reply.views),
                    Err(failure) => {
                        for id in Vec::from_iter(self.slots.keys().copied()) {
                            if self
                                .slots
                                .get(&id)
                                .is_some_and(|slot| matches!(slot.view, View::Unknown))
                            {
                                self.fail(id, &failure);
                            }
                        }
                    }
                }
            }
            Some(Event::Located(id, start)) => self.finish_job(id, start, |slot, start| {
                let queue = Queue::new(&slot.found.topic.name, slot.found.index, start);
                Some(QueueChange::Put(PutQueue {
                    queue,
                    replaces: false,
                }))
            }),
            Some(Event::Read(id, read)) => self.finish_job(id, read, Slot::take_read),
        }
    }

    /// `take` may ask for a change of the queue.
    fn finish_job<T>(
        &mut self,
        id: u64,
        result: Result<T, Failure>,
        take: impl FnOnce(&mut Slot, T) -> Option<QueueChange>,
    ) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        slot.job = None;
        match result {
            Ok(value) => {
                slot.change = take(slot, value);
                slot.awaits_change = slot.change.is_some();
            }
            // It was reading ahead.
            Err(_) if slot.has_next() => slot.paused_until = Some(Instant::now() + PAUSE),
            Err(failure) => self.fail(id, &failure),
        }
    }

    /// Reports a partition's failure to its waiters.
    fn fail(&mut self, id: u64, failure: &Failure) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.paused_until = Some(Instant::now() + PAUSE);
            for waiter in &mut self.waiters {
                waiter.fail(&slot.found, failure);
            }
        }
    }

    fn adopt(&mut self, revision: u64, views: BTreeMap<u64, Option<Queue>>) {
        for (id, queue) in views {
            if let Some(slot) = self.slots.get_mut(&id) {
                if matches!(slot.view, View::Absent) {
                    // It did not cover this partition.
                    self.watch = None;
                }
                slot.adopt(revision, queue);
            }
        }
    }

    fn finish_exchange(&mut self, reply: Result<CoordinatorReply, Failure>) {
        let Exchange {
            purposes,
            mut waiters,
        } = self.exchange.take().unwrap_or_default();
        let mut outcomes = reply.map(|reply| {
            self.adopt(reply.revision, reply.views);
            reply.outcomes.into_iter()
        });
        for (id, purpose) in purposes {
            let outcome = match &mut outcomes {
                Ok(outcomes) => outcomes
                    .next()
                    .ok_or_else(|| Failure::internal("an edit has no outcome")),
                Err(failure) => Err(failure.clone()),
            };
            if let (Err(_), Some(slot)) = (&outcome, self.slots.get_mut(&id)) {
                (slot.view, self.watch) = (View::Unknown, None);
            }
            match purpose {
                Purpose::Ack(None) => {}
                Purpose::Ack(Some(reply)) => {
                    let outcome =
                        outcome.map_err(|failure| Failure::outcome_unknown(failure.message));
                    // The worker may have left.
                    let _ = reply.send(outcome.and_then(|outcome| outcome.check()));
                }
                Purpose::Change => {
                    self.slots
                        .entry(id)
                        .and_modify(|slot| slot.awaits_change = false);
                    if let Err(failure) = outcome.and_then(unless_gone) {
                        self.fail(id, &failure);
                    }
                }
                Purpose::Claim(waiter, batches) => {
                    self.finish_claim(
                        id,
                        &mut waiters[waiter],
                        outcome.and_then(unless_gone),
                        &batches,
                    );
                }
            }
        }
        for waiter in waiters.into_iter().rev() {
            let [_, look_ends] = waiter.deadlines();
            match waiter.fetched.is_empty() && Instant::now() < look_ends {
                true => self.waiters.push_front(waiter),
                false => self.answer(waiter),
            }
        }
    }

    fn finish_claim(
        &mut self,
        id: u64,
        waiter: &mut Waiter,
        mut outcome: Result<EditOutcome, Failure>,
        batches: &[Arc<Stored>],
    ) {
        let Some(found) = waiter
            .fetch
            .partitions
            .iter()
            .find(|found| found.group().0 == id)
            .cloned()
        else {
            return;
        };
        if let (Ok(outcome), Some(View::Present(queue))) =
            (&mut outcome, self.slots.get(&id).map(|slot| &slot.view))
        {
            // A reply that was repeated after a failover may come after the locks have timed out.
            let is_held = |(from, to)| queue.first_not_held(from..to, waiter.holder).is_none();
            outcome.acquired.retain(|(offsets, _)| is_held(*offsets));
        }
        match outcome {
            Ok(outcome) if outcome.acquired.is_empty() => {}
            Ok(outcome) => waiter
                .fetched
                .push((found, Ok(self.delivery(outcome, batches)))),
            Err(failure) => {
                waiter.fail(&found, &failure);
                self.fail(id, &failure);
            }
        }
    }

    /// Leaves out the batches whose messages another node has claimed first.
    fn delivery(&self, outcome: EditOutcome, planned: &[Arc<Stored>]) -> Delivery {
        let acquired = outcome.acquired.into_iter();
        let acquired = Vec::from_iter(acquired.map(|((from, to), deliveries)| Acquired {
            offsets: from..to,
            deliveries,
        }));
        let (mut batches, mut epochs) = (Vec::new(), Vec::<v1::EpochRange>::new());
        for Stored { batch, epoch, .. } in planned.iter().map(Arc::as_ref) {
            let (epoch, start_offset) = (*epoch, batch.base_offset());
            let next = acquired.partition_point(|one| one.offsets.end <= start_offset);
            if acquired
                .get(next)
                .is_some_and(|one| one.offsets.start < batch.next_offset())
            {
                batches.push(batch.clone());
                epochs.push(v1::EpochRange {
                    epoch,
                    start_offset,
                });
            }
        }
        epochs.dedup_by_key(|range| range.epoch);
        let bytes = batches.iter().map(|batch| batch.len()).sum();
        Delivery {
            acquired,
            batches,
            epochs,
            held: Arc::new(self.queues.fetch.read_budget.take_anyway(bytes)),
        }
    }

    fn answer(&self, waiter: Waiter) {
        let grant = Grant {
            fetched: waiter.fetched,
            holder: waiter.holder,
            inbox: self.inbox.clone(),
        };
        // If the worker has left, dropping the grant gives its messages back.
        let _ = waiter.reply.send(grant);
    }

    /// Ends the fetches that have a failure to report, or have waited long enough.
    fn answer_waiters(&mut self) {
        let (now, is_stopping) = (Instant::now(), self.queues.node.is_stopping());
        for mut waiter in std::mem::take(&mut self.waiters) {
            let [wait_ends, look_ends] = waiter.deadlines();
            let is_settled = |id| self.slots.get(&id).is_some_and(Slot::is_settled);
            let was_looked_at = || waiter.was_planned && waiter.partition_ids().all(is_settled);
            if is_stopping
                || now >= look_ends
                || waiter.was_planned && !waiter.fetched.is_empty()
                || now >= wait_ends && was_looked_at()
            {
                self.answer(waiter);
            } else {
                waiter.was_planned = false;
                self.waiters.push_back(waiter);
            }
        }
    }

    fn next_deadline(&self) -> Instant {
        let now = Instant::now();
        let waits = self.waiters.iter().flat_map(Waiter::deadlines);
        let pauses = self.slots.values().filter_map(|slot| slot.paused_until);
        let future = waits.chain(pauses).filter(|at| *at > now);
        future.fold(now + TICK, Instant::min)
    }

    /// Forgets idle partitions. Returns whether nothing is left to do, and no order can arrive any more.
    fn retire(&mut self, orders: &mpsc::UnboundedReceiver<Order>) -> bool {
        if self.exchange.is_some() {
            return false;
        }
        let is_stopping = self.queues.node.is_stopping();
        self.slots
            .retain(|_, slot| !is_stopping && slot.wanted_at.elapsed() < IDLE);
        if !(self.slots.is_empty() && self.acks.is_empty() && self.waiters.is_empty()) {
            return false;
        }
        let mut dispatchers = self.queues.dispatchers.lock();
        orders.is_empty() && dispatchers.remove(&*self.group).is_some()
    }
}

/// A queue that was deleted meanwhile is opened again.
fn unless_gone(outcome: EditOutcome) -> Result<EditOutcome, Failure> {
    match outcome.refusal {
        Some(QueueRefusal::NoQueue) => Ok(outcome),
        _ => outcome.check().map(|()| outcome),
    }
}
