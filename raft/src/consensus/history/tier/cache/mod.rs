//! The node's cache of ranges of evicted files, and the queue of those that are still to be loaded.
//!
//! A range is charged from the start of its load. Each load is a task of its own, which all readers of the range share, and which
//! goes on if they give up.
//!
//! | resource | rule |
//! |---|---|
//! | the link | About one second of transfers is in flight, so that a slow link delays no request past its timeout. |
//! | turns | Readers take turns. A reader's own ranges go in order, those that it waits for before its read-ahead. |
//! | memory | A range stays until it is read or abandoned. A reader holds at most as much as it leaves to others, so one that stalls blocks nobody. |

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_proto::ids::NodeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{TierConfig, TierCounts};
use crate::journal::history::FileHash;

/// The cache holds at least this many ranges.
const MIN_RANGES: u64 = 4;
/// An entry is charged at least a range divided by this, which bounds the number of entries.
const MIN_CHARGE_DIVISOR: u64 = 64;
const MAX_ENTRIES: usize = 32_768;
const MAX_LOADS: usize = 32;
/// The bytes that arrived within this time may be in flight.
const WINDOW: Duration = Duration::from_secs(1);
/// A waiting reader asks again this often, which keeps its place in the queue.
pub(super) const ASK_EVERY: Duration = Duration::from_millis(250);
const QUEUED_FOR: Duration = Duration::from_secs(5);
/// How long after its last use an unfinished range is kept: from a reader that uses none, from any reader, and from read-ahead.
const KEPT_FROM_STARVING: Duration = Duration::from_secs(1);
const KEPT_FROM_READERS: Duration = Duration::from_secs(10);
const KEPT_FROM_READ_AHEAD: Duration = Duration::from_secs(60);
/// A failed load answers for its range until this long after a reader has got the error, which paces retries.
const FAILURE_KEPT: Duration = Duration::from_secs(1);
/// How long a failed load waits for the reader that started it to come back.
const UNREAD_FAILURE_KEPT: Duration = Duration::from_secs(10);

/// A range of a file. Ranges are ordered by their ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub file: FileHash,
    pub end: u64,
    pub start: u64,
}

impl Key {
    pub fn new(file: FileHash, Range { start, end }: Range<u64>) -> Self {
        Self { file, end, start }
    }

    pub fn len(&self) -> u64 {
        self.end - self.start
    }
}

/// A range's bytes with the peer that gave them, or why there are none.
pub(super) type Outcome = Result<(Bytes, Option<NodeId>), String>;

/// A cached or queued range, which may be larger than what was asked for.
pub(super) struct Slot {
    pub key: Key,
    outcome: watch::Receiver<Option<Outcome>>,
}

impl Slot {
    pub fn outcome(&self) -> Option<Outcome> {
        self.outcome.borrow().clone()
    }

    /// Waits until it is worth asking again.
    pub async fn wait(mut self) {
        let _ = tokio::time::timeout(ASK_EVERY, self.outcome.wait_for(Option::is_some)).await;
    }
}

/// Who wants a range.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wish {
    /// The client's connection.
    pub reader: u64,
    pub group: u64,
    /// How many ranges the reader must read first; 0 if it waits for this one.
    pub distance: usize,
}

enum State {
    Queued(BoxFuture<'static, Outcome>),
    Loading,
    Loaded,
    Failed,
}

struct Entry {
    state: State,
    /// When it entered that state.
    since: Instant,
    outcome: watch::Sender<Option<Outcome>>,
    wish: Wish,
    used_at: Instant,
    /// Once a reader has come to it: how many ranges that one went through in order before.
    run: Option<usize>,
    was_read: bool,
    /// A reader has got its last byte or its error, or has moved on.
    is_spent: bool,
}

impl Entry {
    fn holds_memory(&self) -> bool {
        matches!(self.state, State::Loading | State::Loaded)
    }

    fn is_expired(&self) -> bool {
        let kept = match self.state {
            State::Loading | State::Loaded => return false,
            State::Queued(_) => QUEUED_FOR,
            State::Failed if self.wish.distance > 0 => Duration::ZERO,
            State::Failed if self.is_spent => FAILURE_KEPT,
            State::Failed => UNREAD_FAILURE_KEPT,
        };
        self.used_at.elapsed() >= kept
    }

    fn can_be_dropped(&self, kept: Duration, now: Instant) -> bool {
        matches!(self.state, State::Loaded) && (self.is_spent || now - self.used_at >= kept)
    }
}

#[derive(Default)]
struct Inner {
    entries: BTreeMap<Key, Entry>,
    /// The number of each reader's last load, while it has ranges queued.
    turns: BTreeMap<u64, u64>,
    loads: u64,
    /// The loads from the bucket within the last [`WINDOW`].
    arrivals: VecDeque<(Instant, u64)>,
    scheduled_at: Option<Instant>,
}

impl Inner {
    /// An entry that covers `key`.
    fn find(&self, key: Key) -> Option<Key> {
        let from = self.entries.range(Key { start: 0, ..key }..);
        let mut of_file = from.take_while(|(found, _)| found.file == key.file);
        let found = of_file.find(|(found, entry)| found.start <= key.start && !entry.is_expired());
        found.map(|(found, _)| *found)
    }
}

/// The memory that cannot be freed, in all and by reader.
#[derive(Default)]
struct Held(u64, BTreeMap<u64, u64>);

pub(super) struct Cache {
    capacity: u64,
    pub range_bytes: u64,
    /// A load of this age probably hangs, and no longer holds up others.
    overdue_after: Duration,
    inner: Mutex<Inner>,
    counts: Arc<Mutex<TierCounts>>,
}

impl Cache {
    pub fn new(config: &TierConfig, counts: Arc<Mutex<TierCounts>>) -> Self {
        let capacity = config.cache_bytes.max(MIN_RANGES);
        Self {
            capacity,
            range_bytes: config.range_bytes.clamp(1, capacity / MIN_RANGES),
            overdue_after: config.timeout / 3,
            inner: Mutex::default(),
            counts,
        }
    }

    /// The memory that is in use or set aside, and the number of ranges that wait for their load.
    pub fn usage(&self) -> (u64, u64) {
        let inner = self.inner.lock();
        let entries = inner.entries.values();
        let queued =
            entries.filter(|one| matches!(one.state, State::Queued(_)) && !one.is_expired());
        (self.charged(&inner), queued.count() as u64)
    }

    fn charged(&self, inner: &Inner) -> u64 {
        let holding = inner.entries.iter().filter(|(_, one)| one.holds_memory());
        holding.map(|(key, _)| self.charge(key)).sum()
    }

    fn charge(&self, key: &Key) -> u64 {
        key.len().max(self.range_bytes / MIN_CHARGE_DIVISOR)
    }

    /// The bytes that may be in flight.
    pub fn window_bytes(&self) -> u64 {
        self.window(&mut self.inner.lock())
    }

    fn window(&self, inner: &mut Inner) -> u64 {
        let arrivals = &mut inner.arrivals;
        arrivals.drain(..arrivals.partition_point(|(at, _)| at.elapsed() > WINDOW));
        let arrived: u64 = arrivals.iter().map(|(_, bytes)| bytes).sum();
        arrived.min(self.capacity / 4).max(2 * self.range_bytes)
    }

    /// The slot that covers `key`, after queueing `load` if there was none. `None` if the queue is full.
    pub fn want(
        self: &Arc<Self>,
        key: Key,
        wish: Wish,
        load: impl FnOnce() -> BoxFuture<'static, Outcome>,
    ) -> Option<Slot> {
        let (inner, now) = (&mut *self.inner.lock(), Instant::now());
        let found = inner.find(key);
        if found.is_none() && inner.entries.len() < MAX_ENTRIES {
            let entry = Entry {
                state: State::Queued(load()),
                since: now,
                outcome: watch::Sender::new(None),
                wish,
                used_at: now,
                run: None,
                was_read: false,
                is_spent: false,
            };
            inner.entries.insert(key, entry);
        }
        let (key, mut is_news) = (found.unwrap_or(key), found.is_none());
        let slot = inner.entries.get_mut(&key).map(|entry| {
            if wish.distance < entry.wish.distance {
                is_news |= wish.distance == 0 && matches!(entry.state, State::Queued(_));
                entry.wish = wish;
            }
            if !matches!(entry.state, State::Failed) {
                entry.used_at = now;
            }
            let outcome = entry.outcome.subscribe();
            Slot { key, outcome }
        });
        if is_news
            || inner
                .scheduled_at
                .is_none_or(|at| now - at >= ASK_EVERY / 2)
        {
            self.schedule(inner);
        }
        slot
    }

    /// Starts the loads whose turn it is.
    fn schedule(self: &Arc<Self>, inner: &mut Inner) {
        let (window, now) = (self.window(inner), Instant::now());
        inner.scheduled_at = Some(now);
        inner.entries.retain(|_, entry| !entry.is_expired());
        loop {
            let is_active = |(_, entry): &(&Key, &Entry)| {
                matches!(entry.state, State::Loading) && now - entry.since < self.overdue_after
            };
            let active = inner.entries.iter().filter(is_active);
            let (count, bytes) = active.fold((0, 0), |(n, sum), (key, _)| (n + 1, sum + key.len()));
            if count >= MAX_LOADS || bytes >= window {
                return;
            }
            let Some((key, kept)) = self.next_load(inner, now) else {
                return;
            };
            self.free_memory(inner, self.charge(&key), kept, now);
            self.start(inner, key);
        }
    }

    /// The first queued range that has room, and how long the ranges that it may drop have been unused.
    fn next_load(&self, inner: &mut Inner, now: Instant) -> Option<(Key, Duration)> {
        let is_queued = |(_, entry): &(&Key, &Entry)| matches!(entry.state, State::Queued(_));
        let queued = Vec::from_iter(inner.entries.iter().filter(is_queued));
        let turn = |reader| (reader, inner.turns.get(&reader).copied().unwrap_or(0));
        inner.turns = queued
            .iter()
            .map(|(_, one)| turn(one.wish.reader))
            .collect();
        queued.first()?;
        let held = [KEPT_FROM_STARVING, KEPT_FROM_READERS, KEPT_FROM_READ_AHEAD];
        let [starving, needed, ahead] = held.map(|kept| (kept, self.held(inner, kept, now)));
        let with_room = queued.into_iter().filter_map(|(key, entry)| {
            let Wish {
                reader, distance, ..
            } = entry.wish;
            let has_room = |(kept, Held(all, by_reader)): &(Duration, Held), share: u64| {
                let own = by_reader.get(&reader).copied().unwrap_or(0) + self.charge(key);
                // A range that is larger than the cache is loaded alone.
                let fits = *all == 0 && distance == 0;
                (fits || own * share <= self.capacity.saturating_sub(*all)).then_some(*kept)
            };
            let is_starving = || {
                let is_waiting = now - entry.used_at <= 2 * ASK_EVERY;
                is_waiting
                    && now - entry.since >= KEPT_FROM_STARVING
                    && !starving.1.1.contains_key(&reader)
            };
            let kept = match distance {
                0 => has_room(&needed, 1)
                    .or_else(|| has_room(&starving, 1).filter(|_| is_starving())),
                _ => has_room(&ahead, 2),
            };
            Some((inner.turns[&reader], distance, entry.since, *key, kept?))
        });
        with_room.min().map(|(.., key, kept)| (key, kept))
    }

    fn held(&self, inner: &Inner, kept: Duration, now: Instant) -> Held {
        let mut held = Held::default();
        for (key, entry) in &inner.entries {
            if entry.holds_memory() && !entry.can_be_dropped(kept, now) {
                held.0 += self.charge(key);
                *held.1.entry(entry.wish.reader).or_default() += self.charge(key);
            }
        }
        held
    }

    /// Drops the ranges that were read to their end first, and the least recently used of each kind.
    fn free_memory(&self, inner: &mut Inner, bytes: u64, kept: Duration, now: Instant) {
        let (mut used, entries) = (self.charged(inner) + bytes, inner.entries.iter());
        let victims = entries.filter(|(_, entry)| entry.can_be_dropped(kept, now));
        let mut victims = Vec::from_iter(victims.map(|(key, e)| (!e.is_spent, e.used_at, *key)));
        victims.sort_unstable();
        for (.., key) in victims {
            if used <= self.capacity {
                break;
            }
            used -= self.charge(&key);
            if inner.entries.remove(&key).is_some_and(|one| !one.was_read) {
                self.counts.lock().unread_bytes += key.len();
            }
        }
    }

    fn start(self: &Arc<Self>, inner: &mut Inner, key: Key) {
        let entry = inner.entries.get_mut(&key).expect("it is queued");
        let State::Queued(load) = std::mem::replace(&mut entry.state, State::Loading) else {
            unreachable!("it is queued");
        };
        entry.since = Instant::now();
        inner.loads += 1;
        inner.turns.insert(entry.wish.reader, inner.loads);
        self.counts.lock().cache_misses += 1;
        let cache = Arc::clone(self);
        tokio::spawn(async move { cache.finish(key, load.await) });
    }

    fn finish(self: &Arc<Self>, key: Key, outcome: Outcome) {
        let (inner, now) = (&mut *self.inner.lock(), Instant::now());
        if matches!(outcome, Ok((_, None))) {
            inner.arrivals.push_back((now, key.len()));
        }
        if let Some(entry) = inner.entries.get_mut(&key) {
            entry.state = outcome.as_ref().map_or(State::Failed, |_| State::Loaded);
            (entry.since, entry.used_at) = (now, now);
            entry.outcome.send_replace(Some(outcome));
        }
        self.schedule(inner);
    }

    /// Records that a reader has come to the range, from the one that ends like `previous` if it reads in order. The first time,
    /// returns through how many ranges it has gone in order.
    pub fn arrive(&self, key: Key, wish: Wish, previous: Option<Key>) -> Option<usize> {
        let inner = &mut *self.inner.lock();
        inner.entries.get(&key).filter(|one| one.run.is_none())?;
        let previous = previous.and_then(|key| inner.entries.get(&inner.find(key)?)?.run);
        for entry in inner.entries.values_mut() {
            let is_own = (entry.wish.reader, entry.wish.group) == (wish.reader, wish.group);
            entry.is_spent |= is_own && entry.was_read;
        }
        let run = previous.map_or(0, |run| run + 1);
        inner.entries.get_mut(&key)?.run.replace(run);
        Some(run)
    }

    /// Records that a reader has got the range's bytes below `end`, or its error.
    pub fn note_read(self: &Arc<Self>, key: Key, end: u64) {
        let inner = &mut *self.inner.lock();
        let Some(entry) = inner.entries.get_mut(&key) else {
            return;
        };
        let has_failed = matches!(entry.state, State::Failed);
        if !(has_failed && entry.is_spent) {
            (entry.used_at, entry.was_read) = (Instant::now(), true);
        }
        if !entry.is_spent && (end >= key.end || has_failed) {
            entry.is_spent = true;
            self.schedule(inner);
        }
    }

    /// Drops the bytes that cover `key`. With an `error`, readers get the error for a moment.
    pub fn reject(&self, key: Key, error: Option<&str>) {
        let entries = &mut self.inner.lock().entries;
        entries.retain(|found, entry| {
            let overlaps = found.file == key.file && found.start < key.end && key.start < found.end;
            if !overlaps || !matches!(entry.state, State::Loaded) {
                return true;
            }
            (entry.state, entry.used_at, entry.is_spent) = (State::Failed, Instant::now(), true);
            entry.wish.distance = 0;
            let error = error.map(|error| Err(error.to_owned()));
            entry.outcome.send_replace(error.clone());
            error.is_some()
        });
    }
}

#[cfg(test)]
mod tests;
