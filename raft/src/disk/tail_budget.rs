//! The memory budget that all tail caches of a node share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counts the bytes in all tail caches. Unsynced entries cannot be evicted, so usage may exceed the limit.
#[derive(Debug)]
pub(crate) struct TailBudget {
    limit: u64,
    used: AtomicU64,
}

impl TailBudget {
    pub fn new(limit: u64) -> Self {
        Self {
            limit,
            used: AtomicU64::new(0),
        }
    }

    pub fn charge(&self, bytes: u64) {
        self.used.fetch_add(bytes, Relaxed);
    }

    pub fn release(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Relaxed);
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
