//! The memory budget that all tail caches of a node share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counts the bytes in all tail caches, and those that segments have yet to get. Unsynced entries cannot be evicted, so usage may
/// exceed the limit.
#[derive(Debug)]
pub(crate) struct TailBudget {
    limit: u64,
    used: AtomicU64,
    unwritten: AtomicU64,
}

impl TailBudget {
    pub fn new(limit: u64) -> Self {
        Self {
            limit,
            used: AtomicU64::new(0),
            unwritten: AtomicU64::new(0),
        }
    }

    pub fn charge(&self, bytes: u64) {
        self.used.fetch_add(bytes, Relaxed);
    }

    pub fn release(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Relaxed);
    }

    pub fn charge_unwritten(&self, bytes: u64) {
        self.charge(bytes);
        self.unwritten.fetch_add(bytes, Relaxed);
    }

    pub fn release_unwritten(&self, bytes: u64) {
        self.release(bytes);
        self.unwritten.fetch_sub(bytes, Relaxed);
    }

    /// Whether segments should be written early.
    pub fn has_much_unwritten(&self) -> bool {
        self.unwritten.load(Relaxed) > self.limit / 4
    }

    pub fn refuses_unwritten(&self) -> bool {
        self.unwritten.load(Relaxed) > self.limit / 2
    }

    /// The bytes above the limit. A cache that has just grown evicts this much.
    pub fn excess(&self) -> u64 {
        self.used.load(Relaxed).saturating_sub(self.limit)
    }

    /// The target of background eviction, 7/8 of the limit, if usage exceeds it. The headroom is for partitions that become
    /// busy.
    pub fn eviction_target(&self) -> Option<u64> {
        let target = self.limit - self.limit / 8;
        (self.used.load(Relaxed) > target).then_some(target)
    }
}
