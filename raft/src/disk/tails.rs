//! The memory budget that all tail caches of a node share.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counts bytes. Entries that are not synced can't be evicted, so they may exceed the limit.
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

    /// Bytes above the limit, which the cache that has just grown evicts.
    pub fn excess(&self) -> u64 {
        self.used.load(Relaxed).saturating_sub(self.limit)
    }

    /// What background eviction aims at, if more is in use. It leaves headroom for partitions that become busy.
    pub fn eviction_target(&self) -> Option<u64> {
        let target = self.limit - self.limit / 8;
        (self.used.load(Relaxed) > target).then_some(target)
    }
}
