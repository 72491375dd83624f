//! Which replicas of a node are awake, and the [`Pace`] that follows from those that it leads.
//!
//! The node's frequent timers visit only the replicas that are awake, so a replica that sleeps costs them nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::pace::{AWAKE_LEADERS_PER_BUSY_LEADER, BUSY_FOR, Load, Pace};
use crate::consensus::{Group, Groups, GroupsConfig};

/// The heartbeats of this many Raft groups take a noticeable share of a core.
const DEFAULT_MAX_AWAKE_LEADERS: usize = 32;
/// The loops that visit every replica pause once more for each so many.
const REPLICAS_PER_PAUSE: usize = 500;

pub(crate) struct Crowd {
    /// The ids of all open replicas that are awake, and of some that were.
    woken: Mutex<BTreeSet<u64>>,
    max_awake_leaders: AtomicUsize,
    /// Since when the node has led more busy partitions than the limit.
    busy_since: Mutex<Option<Instant>>,
    pace: Mutex<Pace>,
}

impl Crowd {
    pub(crate) fn new(config: &GroupsConfig) -> Self {
        Self {
            woken: Mutex::default(),
            max_awake_leaders: AtomicUsize::new(DEFAULT_MAX_AWAKE_LEADERS),
            busy_since: Mutex::default(),
            pace: Mutex::new(Pace::of(Load::default(), config)),
        }
    }

    /// Call this after a replica has opened or woken, without its lock or the registry's.
    pub(crate) fn add(&self, group: u64) {
        self.woken.lock().insert(group);
    }

    /// As of the last [`Groups::count_crowd`].
    pub(crate) fn pace(&self) -> Pace {
        *self.pace.lock()
    }
}

impl Groups {
    /// The node is crowded while it leads more than `leaders` Raft groups that are awake, or more than a sixteenth as many
    /// partitions in steady use.
    pub fn set_max_awake_leaders(&self, leaders: usize) {
        self.crowd.max_awake_leaders.store(leaders, Relaxed);
    }

    /// The replicas that are awake, by group id.
    pub(crate) fn awake(&self) -> Vec<Arc<Group>> {
        let mut awake = Vec::new();
        self.crowd.woken.lock().retain(|id| {
            let group = self.get(*id).filter(|group| !group.is_asleep());
            group.map(|group| awake.push(group)).is_some()
        });
        awake
    }

    /// Sets the pace, given the replicas that are awake.
    pub(crate) fn count_crowd(&self, awake: &[Arc<Group>]) {
        let limit = self.crowd.max_awake_leaders.load(Relaxed);
        let mut led = awake.iter().filter(|group| group.is_leader());
        let mut busy = led
            .clone()
            .filter(|group| !group.has_state_machine && group.quiescence.idle_for() < BUSY_FOR);
        let has_many_busy = busy.nth(limit / AWAKE_LEADERS_PER_BUSY_LEADER).is_some();
        let has_many_awake = led.nth(limit).is_some();

        let mut busy_since = self.crowd.busy_since.lock();
        *busy_since = has_many_busy.then(|| busy_since.unwrap_or_else(Instant::now));
        let many_busy_for = busy_since.map(|since| since.elapsed());
        let load = Load {
            has_many_awake,
            many_busy_for,
        };
        *self.crowd.pace.lock() = Pace::of(load, &self.config);
    }

    /// The factor on the pause of a loop that visits every replica. It keeps such a loop's share of a core small.
    pub(crate) fn pause_factor(&self) -> u32 {
        1 + (self.open_replicas.read().len() / REPLICAS_PER_PAUSE) as u32
    }
}
