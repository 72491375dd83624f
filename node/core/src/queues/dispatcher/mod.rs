//! The task that serves one group's workers on this node.
//!
//! It has one exchange with the coordinator in flight at a time. An exchange holds the acknowledgements that have arrived, and
//! claims for the waiting fetches, oldest first. The claims are planned on a copy of the queue to which the acknowledgements are
//! applied already, so the room that they free is used in the same commit.
//!
//! # What if the copy is wrong?
//!
//! The state grants only what is available when the claim is applied. A fetch that gets nothing waits on, with a newer copy.

mod claims;
mod invitations;
mod jobs;
mod memory;

pub(super) use memory::EVICT_LEVEL;

use super::{
    QueueFetch, Queues,
    calls::{CoordinatorReply, InviteMembers},
    delivery::Claimed,
    reader::{Read, ReadMode},
    slot::{Job, Slot, View},
};
use crate::Found;
use claims::Exchange;
use futures_util::{
    FutureExt, StreamExt,
    future::{AbortHandle, BoxFuture, abortable},
    stream::FuturesUnordered,
};
use imprint_node_base::{config::keys, failure::Failure};
use imprint_node_state::queues::{Acquired, Queue, QueueChange, QueueRules, SetOrder, UndoClaim};
use imprint_proto::{ids::NodeId, v1::Isolation};
use invitations::Invitations;
use memory::DEFER_LEVEL;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};

/// A partition that nobody has fetched from for this long is forgotten, and the task ends with the last.
const IDLE: Duration = Duration::from_secs(10);
/// The longest sleep, which bounds how late stale batches are dropped and delayed ones are read.
const TICK: Duration = Duration::from_millis(250);
/// After a failure.
const PAUSE: Duration = Duration::from_millis(100);
/// A fetch that would wait less gives its partitions this long for a first look.
const FIRST_LOOK: Duration = Duration::from_secs(1);
/// Once the coordinator has been unavailable for this long, a fetch that gets nothing says so. A failover is shorter.
const OUTAGE_REPORTED_AFTER: Duration = Duration::from_secs(3);

pub(super) type Inbox = mpsc::UnboundedSender<Order>;

/// One call of a worker or of another node. The calls in flight bound how many there are.
#[derive(Default)]
pub(super) struct Order {
    pub acks: Vec<PendingAck>,
    pub waiter: Option<Waiter>,
    /// The reply is whether this node needs them.
    pub invitations: Option<(InviteMembers, oneshot::Sender<bool>)>,
    /// Has all batches dropped. It is closed once no claim on them is in flight.
    pub forget: Option<oneshot::Sender<()>>,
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
    fetched: Vec<(Found, Result<Claimed, Failure>)>,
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
        let wait = self.fetch.max_wait;
        let look = match self.fetch.min_bytes {
            0 | 1 => wait.max(FIRST_LOOK),
            // Its claims may be planned only when the wait ends.
            _ => wait + FIRST_LOOK,
        };
        [self.since + wait, self.since + look]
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
    pub fetched: Vec<(Found, Result<Claimed, Failure>)>,
    pub trimmed: u64,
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
            let _ = self.inbox.send(Order {
                acks,
                ..Order::default()
            });
        }
    }
}

enum Event {
    Exchanged(Result<CoordinatorReply, Failure>),
    Watched(Result<CoordinatorReply, Failure>),
    Located(u64, Result<QueueChange, Failure>),
    /// Whether a queue is to become ordered.
    Order(u64, Result<bool, Failure>),
    Read(u64, Result<Read, Failure>),
    /// This node may be sent the next invitations.
    Invited(NodeId),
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
    /// Since when the watch has failed without any answer from the coordinator, and the last failure.
    outage: Option<(Instant, Failure)>,
    /// An aborted task yields `None`.
    tasks: FuturesUnordered<BoxFuture<'static, Option<Event>>>,
    /// Each fetch begins with another of its partitions.
    turn: usize,
    invitations: Invitations,
}

impl Queues {
    pub(super) fn submit(self: &Arc<Self>, group: &str, order: Order) {
        let mut dispatchers = self.dispatchers.lock();
        let order = match dispatchers.get(group) {
            Some(inbox) => inbox.send(order).err().map(|unsent| unsent.0),
            None => Some(order),
        };
        let Some(order) = order else { return };
        let budget = &self.fetch.read_budget;
        if budget.used() > budget.limit() / DEFER_LEVEL {
            // The other groups' shares shrink, which they would notice only at their next tick.
            for other in dispatchers.values() {
                let _ = other.send(Order::default());
            }
        }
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
            outage: None,
            tasks: FuturesUnordered::new(),
            turn: 0,
            invitations: Invitations::default(),
        };
        dispatcher.admit(order);
        tokio::spawn(dispatcher.run(orders));
    }
}

impl Dispatcher {
    async fn run(mut self, mut orders: mpsc::UnboundedReceiver<Order>) {
        // The rules change only with the controller's state.
        let mut state = Arc::downgrade(&self.queues.node.controller());
        let mut rules = self.queues.rules(&self.group);
        loop {
            let current = Arc::downgrade(&self.queues.node.controller());
            if !current.ptr_eq(&state) {
                (state, rules) = (current, self.queues.rules(&self.group));
            }
            self.waiters.retain(|waiter| !waiter.reply.is_closed());
            // What is in memory is read at once, and so joins this exchange.
            self.start_jobs(&rules);
            while let Some(event) = self.tasks.next().now_or_never().flatten() {
                self.handle(event);
            }
            self.shorten_waits();
            self.start_exchange(&rules);
            self.refresh(&rules);
            self.evict(&rules);
            self.start_jobs(&rules);
            self.answer_waiters();
            self.send_invitations(&rules);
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

    fn refresh(&mut self, rules: &QueueRules) {
        self.slots.values_mut().for_each(|slot| slot.refresh(rules));
    }

    fn admit(&mut self, order: Order) {
        self.acks.extend(order.acks);
        if let Some(reply) = order.forget {
            self.slots.values_mut().for_each(Slot::forget_batches);
            if let Some(exchange) = &mut self.exchange {
                exchange.awaited_by.push(reply);
            }
        }
        if let Some((call, reply)) = order.invitations {
            let _ = reply.send(self.invitations.receive(NodeId(call.node), &call.members));
        }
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
        if waiter.fetch.asks_in_turn {
            let [wait_ends, _] = waiter.deadlines();
            self.invitations.note_fetch(
                waiter.holder,
                waiter.partition_ids().collect(),
                waiter.fetch.min_bytes,
                wait_ends,
                self.queues.node.settings.get(keys::QUEUES_MAX_MEMBERS) as usize,
            );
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

    fn handle(&mut self, event: Option<Event>) {
        match event {
            None => {}
            Some(Event::Exchanged(reply)) => self.finish_exchange(reply),
            Some(Event::Watched(reply)) => {
                self.watch = None;
                match reply {
                    Ok(reply) => self.adopt(reply.revision, reply.views),
                    Err(failure) => {
                        let since = self
                            .outage
                            .take()
                            .map_or_else(Instant::now, |(since, _)| since);
                        self.outage = Some((since, failure.clone()));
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
            Some(Event::Located(id, put)) => self.finish_job(id, put, |_, put| Some(put)),
            Some(Event::Order(id, wanted)) => self.finish_job(id, wanted, |_, is_ordered| {
                is_ordered.then_some(QueueChange::SetOrder(SetOrder { is_ordered }))
            }),
            Some(Event::Read(id, read)) => self.finish_read(id, read),
            Some(Event::Invited(node)) => self.invitations.note_sent(node),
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
        self.outage = None;
        for (id, queue) in views {
            if let Some(slot) = self.slots.get_mut(&id) {
                if matches!(slot.view, View::Absent) {
                    // It did not cover this partition.
                    self.watch = None;
                }
                slot.adopt(revision, queue, &self.queues.key_budget);
            }
        }
    }

    fn answer(&mut self, waiter: Waiter) {
        match waiter.fetched.iter().any(|(_, result)| result.is_ok()) {
            true => self.invitations.note_delivery(waiter.holder),
            false => self.invitations.note_empty_answer(waiter.holder),
        }
        let slots = waiter.partition_ids().filter_map(|id| self.slots.get(&id));
        let trimmed = slots.map(Slot::trimmed).fold(0, u64::saturating_add);
        let grant = Grant {
            trimmed,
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
        let outage = self.outage.clone();
        let outage = outage.filter(|(since, _)| now - *since >= OUTAGE_REPORTED_AFTER);
        for mut waiter in std::mem::take(&mut self.waiters) {
            if waiter.was_planned {
                self.invitations.note_idle(waiter.holder, now);
            }
            let [wait_ends, look_ends] = waiter.deadlines();
            let is_settled = |id| self.slots.get(&id).is_some_and(Slot::is_settled);
            let was_looked_at = || waiter.was_planned && waiter.partition_ids().all(is_settled);
            if is_stopping
                || now >= look_ends
                || waiter.was_planned && (waiter.fetch.looks_once || !waiter.fetched.is_empty())
                || now >= wait_ends && (outage.is_some() || was_looked_at())
            {
                if let Some((_, failure)) = &outage {
                    for found in waiter.fetch.partitions.clone() {
                        waiter.fail(&found, failure);
                    }
                }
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
