//! The partitions of a fetch, or of its session, and which of them are due to be opened.
//!
//! A partition is idle once its client has all its records and knows its offsets. It then costs nothing until it is due again:
//!
//! | cause | due |
//! |---|---|
//! | a request names it, other than to continue after its last records; its high watermark or log start moves; its replica is closed | that partition, at once |
//! | the controller's state changes: rights, deletions, moves | all, when a fetch starts or wakes |
//! | anything else: leader epochs, staleness, a follower to redirect to | all, every 0.4 to 1.5 s while a fetch runs |
//!
//! An idle partition holds a subscription to its high watermark and, until all are due, the result of its lookup. It does not hold the
//! replica, and the right to it is checked for every response. Only opening it counts as reading the replica, so a session that nobody
//! uses is no reader.

use super::topic_ids::TopicRef;
use crate::controller::ControllerState;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use imprint_node_core::{Core, Cursor, Found, Sink};
use imprint_raft::timers;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{task::unconstrained, time::Instant};

/// The pause between checks of all partitions, for each hundred of them.
const CHECK_ALL_EVERY: Duration = Duration::from_millis(500);
/// Below the two seconds for which a follower remembers a reader.
const CHECK_ALL_AT_LEAST_EVERY: Duration = Duration::from_millis(1500);
/// Its entries in half-empty tree nodes and its subscription, without the topic's name.
const PARTITION_BYTES: usize = 704;

/// Stands for a partition until it is forgotten, and is not reused.
pub(super) type Id = u64;
/// A topic and a partition's index.
pub(super) type Key = (TopicRef, i32);
/// The high watermark, last stable offset and log start.
pub(super) type Offsets = [i64; 3];

/// What a client wants of a partition.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub offset: i64,
    pub leader_epoch: i32,
    pub max_bytes: i32,
}

/// A partition of a fetch.
pub(super) struct Wanted {
    pub topic: TopicRef,
    pub index: i32,
    pub position: Position,
    /// Partitions are read and answered in this order.
    pub turn: u64,
    /// What the client knows; `None` before the first answer, and after an error or a redirect.
    pub told: Option<Offsets>,
    /// From a lookup in the controller's current state.
    pub found: Option<Found>,
    /// The end of the last response's records, while nothing else has changed.
    delivered_to: Option<i64>,
    is_watched: bool,
}

pub(super) struct Partitions {
    by_id: BTreeMap<Id, Wanted>,
    /// Only in a session.
    ids: BTreeMap<Key, Id>,
    bytes: usize,
    /// The last id or turn.
    counter: u64,
    due: BTreeSet<Id>,
    /// At most one for each partition. It ends with false if the replica was closed.
    watches: FuturesUnordered<BoxFuture<'static, (Id, bool)>>,
    /// The controller's state when all were last due.
    checked_in: Weak<ControllerState>,
    check_all_at: Instant,
    /// Whether a sweep has closed them since.
    are_closed: bool,
}

impl Partitions {
    pub fn new() -> Self {
        Self {
            by_id: BTreeMap::new(),
            ids: BTreeMap::new(),
            bytes: 0,
            counter: 0,
            due: BTreeSet::new(),
            watches: FuturesUnordered::new(),
            checked_in: Weak::new(),
            check_all_at: Instant::now(),
            are_closed: false,
        }
    }

    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    /// The memory that a session needs for them.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&mut self, id: Id) -> Option<&mut Wanted> {
        self.by_id.get_mut(&id)
    }

    /// Adds a partition without a search by its name, for a fetch that has no session.
    pub fn push(&mut self, (topic, index): Key, position: Position) -> Id {
        self.counter += 1;
        let wanted = Wanted {
            topic,
            index,
            position,
            turn: self.counter,
            told: None,
            found: None,
            delivered_to: None,
            is_watched: false,
        };
        self.by_id.insert(self.counter, wanted);
        self.counter
    }

    /// Moves a session's partition, or adds it.
    pub fn set(&mut self, key: Key, position: Position) {
        let id = self.ids.get(&key).copied().unwrap_or_else(|| {
            self.bytes += bytes_of(&key);
            let id = self.push(key.clone(), position);
            self.ids.insert(key, id);
            id
        });
        let is_idle = self.get(id).is_some_and(|wanted| {
            let before = std::mem::replace(&mut wanted.position, position);
            wanted.delivered_to.take() == Some(position.offset)
                && before.leader_epoch == position.leader_epoch
        });
        match is_idle {
            true => self.due.remove(&id),
            false => self.due.insert(id),
        };
    }

    pub fn forget(&mut self, key: &Key) {
        let Some(id) = self.ids.remove(key) else {
            return;
        };
        self.bytes -= bytes_of(key);
        self.due.remove(&id);
        // Subscriptions can only be dropped all together.
        if self.by_id.remove(&id).is_some_and(|gone| gone.is_watched) {
            self.check_all_at = Instant::now();
        }
    }

    /// Puts a partition behind all others.
    pub fn move_last(&mut self, id: Id) {
        if let Some(wanted) = self.by_id.get_mut(&id) {
            self.counter += 1;
            wanted.turn = self.counter;
        }
    }

    pub fn mark_due(&mut self, id: Id) {
        if let Some(wanted) = self.get(id) {
            wanted.delivered_to = None;
            self.due.insert(id);
        }
    }

    /// For a partition whose client is getting all its records. It is due unless the next request continues after them.
    pub fn watch_after_delivery(&mut self, id: Id, cursor: &Cursor<impl Sink + 'static>, end: u64) {
        self.watch(id, cursor);
        if self.due.insert(id)
            && let Some(wanted) = self.get(id)
        {
            wanted.delivered_to = Some(end as i64);
        }
    }

    /// Makes a partition due once it has changed since the cursor looked at it.
    pub fn watch(&mut self, id: Id, cursor: &Cursor<impl Sink + 'static>) {
        if let Some(wanted) = self.by_id.get_mut(&id)
            && !std::mem::replace(&mut wanted.is_watched, true)
        {
            let changed = cursor.changed().map(move |is_open| (id, is_open));
            self.watches.push(changed.boxed());
        }
    }

    /// The partitions to open. The caller watches each of them or marks it as due again.
    pub fn take_due(&mut self, core: &Core) -> BTreeSet<Id> {
        let (state, now) = (core.controller(), Instant::now());
        if now < self.check_all_at && self.checked_in.as_ptr() == Arc::as_ptr(&state) {
            self.collect_changes();
            for id in &self.due {
                self.by_id
                    .entry(*id)
                    .and_modify(|wanted| wanted.delivered_to = None);
            }
            return std::mem::take(&mut self.due);
        }
        let pause = CHECK_ALL_EVERY * (1 + self.count() / 100) as u32;
        (self.checked_in, self.are_closed) = (Arc::downgrade(&state), false);
        self.check_all_at = timers::next_run(now, pause.min(CHECK_ALL_AT_LEAST_EVERY));
        self.close_all();
        self.due.clear();
        self.by_id.keys().copied().collect()
    }

    fn close_all(&mut self) {
        self.watches.clear();
        for wanted in self.by_id.values_mut() {
            (wanted.is_watched, wanted.found, wanted.delivered_to) = (false, None, None);
        }
    }

    /// Drops the subscriptions and lookups if all partitions are due anyway. They would keep the memory of deleted partitions resident.
    pub fn drop_expired_watches(&mut self) {
        if self.check_all_at <= Instant::now() && !std::mem::replace(&mut self.are_closed, true) {
            self.close_all();
        }
    }

    /// Waits until a partition is due. False if its replica was closed, or if there is none to wait for. Safe to cancel.
    pub async fn wait(&mut self) -> bool {
        let change = tokio::select! {
            biased;
            () = tokio::time::sleep_until(self.check_all_at) => return true,
            change = self.watches.next() => change,
        };
        let Some((id, is_open)) = change else {
            return false;
        };
        self.note_change(id);
        is_open
    }

    /// Marks those that have changed as due. Afterwards the subscriptions refer to no task.
    pub fn collect_changes(&mut self) {
        // Tokio's budget would hide the changes after the first hundred or so.
        while let Some(Some((id, _))) = unconstrained(self.watches.next()).now_or_never() {
            self.note_change(id);
        }
    }

    fn note_change(&mut self, id: Id) {
        if let Some(wanted) = self.get(id) {
            wanted.is_watched = false;
            self.mark_due(id);
        }
    }
}

fn bytes_of((topic, _): &Key) -> usize {
    PARTITION_BYTES + topic.as_bytes().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn subscriptions_are_dropped_only_when_all_partitions_are_due() {
        let mut partitions = Partitions::new();
        partitions.check_all_at += CHECK_ALL_EVERY;
        partitions.watches.push(std::future::pending().boxed());
        partitions.drop_expired_watches();
        assert_eq!(partitions.watches.len(), 1);
        tokio::time::sleep(CHECK_ALL_EVERY).await;
        partitions.drop_expired_watches();
        assert!(partitions.watches.is_empty());
        assert!(partitions.wait().await, "the next fetch does not wait");
    }
}
