//! Which replicas of a node are awake, and whether it leads so many of those that it is crowded.
//!
//! The node's frequent timers visit only these, so a replica that sleeps costs them nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::consensus::{Group, Groups};

/// The heartbeats of this many Raft groups take a noticeable share of a core.
const DEFAULT_MAX_AWAKE_LEADERS: usize = 32;
/// The loops that visit every replica pause once more for each so many.
const REPLICAS_PER_PAUSE: usize = 500;

pub(crate) struct Crowd {
    /// The ids of all open replicas that are awake, and of some that were.
    woken: Mutex<BTreeSet<u64>>,
    max_awake_leaders: AtomicUsize,
    is_crowded: AtomicBool,
}

impl Crowd {
    pub(crate) fn new() -> Self {
        Self {
            woken: Mutex::default(),
            max_awake_leaders: AtomicUsize::new(DEFAULT_MAX_AWAKE_LEADERS),
            is_crowded: AtomicBool::new(false),
        }
    }

    /// Call this after a replica has opened or woken, without its lock or the registry's.
    pub(crate) fn add(&self, group: u64) {
        self.woken.lock().insert(group);
    }

    /// As of the last [`Groups::count_crowd`].
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded.load(Relaxed)
    }
}

impl Groups {
    /// The node is crowded while it leads more than `leaders` Raft groups that are awake.
    #[doc(hidden)]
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

    /// Decides whether the node is crowded, given the replicas that are awake.
    pub(crate) fn count_crowd(&self, awake: &[Arc<Group>]) {
        let mut led = awake.iter().filter(|group| group.is_leader());
        let too_many = led.nth(self.crowd.max_awake_leaders.load(Relaxed));
        self.crowd.is_crowded.store(too_many.is_some(), Relaxed);
    }

    /// The factor on the pause of a loop that visits every replica. It keeps such a loop's share of a core small.
    pub(crate) fn pause_factor(&self) -> u32 {
        1 + (self.open_replicas.read().len() / REPLICAS_PER_PAUSE) as u32
    }
}
