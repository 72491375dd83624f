//! Each Raft group's current owner on this node, and the lock under which owners change.
//!
//! Invariants:
//! * A Raft group has at most one owner that is not closed.
//! * Each Raft group has a lock of its own, so a close that hangs holds up no other.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::owner::ReplicaOwner;

/// A replica whose close, with the deletion or reopening after it, has taken this long is slow: nobody waits for its lock to open it.
const SLOW_CLOSE: Duration = Duration::from_secs(3);
/// Deleting a large replica takes a while, and harms nobody who does not want to open its successor.
const SLOW_DELETION: Duration = Duration::from_secs(60);
const SLOW_CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

type Slot = Arc<tokio::sync::Mutex<Option<Arc<ReplicaOwner>>>>;

#[derive(Default)]
pub(in crate::consensus) struct ReplicaSlots {
    /// A slot exists while it has an owner, or somebody wants its lock.
    by_group: Mutex<BTreeMap<u64, Slot>>,
    /// Since when, and after how long it is reported.
    closing_since: Mutex<BTreeMap<u64, (Instant, Duration)>>,
}

/// Held while a replica is opened, closed or deleted.
pub(in crate::consensus) struct SlotGuard<'a> {
    owner: OwnedMutexGuard<Option<Arc<ReplicaOwner>>>,
    /// Dropped after the lock.
    user: SlotUser<'a>,
}

/// Removes an empty slot when its last user goes.
struct SlotUser<'a> {
    slots: &'a ReplicaSlots,
    group: u64,
}

/// A replica whose close, deletion or reopening has been waiting for too long.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("it has waited {} s for a disk job to end, and stays closed until then", .waited.as_secs())]
pub(in crate::consensus) struct SlowClose {
    pub group: u64,
    waited: Duration,
    pub is_reported: bool,
}

impl ReplicaSlots {
    pub async fn lock(&self, group: u64) -> SlotGuard<'_> {
        let user = SlotUser { slots: self, group };
        let slot = Arc::clone(self.by_group.lock().entry(group).or_default());
        let owner = slot.lock_owned().await;
        SlotGuard { owner, user }
    }

    /// As [`ReplicaSlots::lock`], for callers that have other replicas to attend to.
    pub async fn lock_unless_slow(&self, group: u64) -> Result<SlotGuard<'_>, SlowClose> {
        let is_slow = async {
            loop {
                if let Some(slow) = self.slow_closes().into_iter().find(|it| it.group == group) {
                    return slow;
                }
                tokio::time::sleep(SLOW_CLOSE_CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            guard = self.lock(group) => Ok(guard),
            slow = is_slow => Err(slow),
        }
    }

    /// The Raft groups that have an owner, or are about to.
    pub fn groups(&self) -> BTreeSet<u64> {
        self.by_group.lock().keys().copied().collect()
    }

    pub fn slow_closes(&self) -> Vec<SlowClose> {
        let closing = self.closing_since.lock();
        let all = closing.iter().map(|(group, (since, limit))| SlowClose {
            group: *group,
            waited: since.elapsed(),
            is_reported: since.elapsed() >= *limit,
        });
        all.filter(|close| close.waited >= SLOW_CLOSE).collect()
    }
}

impl SlotGuard<'_> {
    pub fn group(&self) -> u64 {
        self.user.group
    }

    /// Counts the replica as closing, until [`SlotGuard::end_closing`] or the end of this guard.
    pub fn begin_closing(&self) {
        self.begin(SLOW_CLOSE);
    }

    pub fn begin_deleting(&self) {
        self.begin(SLOW_DELETION);
    }

    fn begin(&self, limit: Duration) {
        let mut closing = self.user.slots.closing_since.lock();
        closing
            .entry(self.group())
            .or_insert((Instant::now(), limit));
    }

    pub fn end_closing(&self) {
        self.user.slots.closing_since.lock().remove(&self.group());
    }

    /// Closes the current owner, if there is one. If this is cancelled, the next holder of the lock finishes it.
    pub async fn close_owner(&mut self) {
        if let Some(owner) = &*self.owner {
            self.begin_closing();
            owner.close().await;
        }
        *self.owner = None;
    }

    /// Closes the current owner, and makes `next` the owner.
    pub async fn hand_over(&mut self, next: &Arc<ReplicaOwner>) {
        self.close_owner().await;
        *self.owner = Some(Arc::clone(next));
    }
}

impl Drop for SlotGuard<'_> {
    fn drop(&mut self) {
        self.end_closing();
    }
}

impl Drop for SlotUser<'_> {
    fn drop(&mut self) {
        let mut slots = self.slots.by_group.lock();
        let is_unused = |slot: &Slot| {
            Arc::strong_count(slot) == 1 && slot.try_lock().is_ok_and(|owner| owner.is_none())
        };
        if slots.get(&self.group).is_some_and(is_unused) {
            slots.remove(&self.group);
        }
    }
}
