//! What repair and scrub have done since the node started.

use std::sync::atomic::{AtomicU64, Ordering};

/// Live counters of repair and scrub work.
#[derive(Debug, Default)]
pub struct RepairStats {
    repaired_segments: AtomicU64,
    repaired_bytes: AtomicU64,
    failed_repairs: AtomicU64,
    scrubbed_segments: AtomicU64,
    scrubbed_bytes: AtomicU64,
    damage_found: AtomicU64,
}

/// A copy of the repair and scrub counters at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepairCounts {
    /// Segments that were repaired from other replicas or from memory.
    pub segments_repaired: u64,
    /// Bytes fetched from other replicas for those repairs.
    pub bytes_fetched: u64,
    /// Failed attempts to repair a segment of an open replica.
    pub failures: u64,
    /// Sealed segments that were re-read.
    pub segments_scrubbed: u64,
    /// Bytes re-read.
    pub bytes_scrubbed: u64,
    /// Segments found to be corrupt, or outvoted by other replicas' copies.
    pub scrub_findings: u64,
}

impl RepairStats {
    pub(crate) fn record_repair(&self, bytes: u64) {
        self.repaired_segments.fetch_add(1, Ordering::Relaxed);
        self.repaired_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn record_failed_repair(&self) {
        self.failed_repairs.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_scrub(&self, bytes: u64) {
        self.scrubbed_segments.fetch_add(1, Ordering::Relaxed);
        self.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn record_damage_found(&self) {
        self.damage_found.fetch_add(1, Ordering::Relaxed);
    }

    pub fn counts(&self) -> RepairCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RepairCounts {
            segments_repaired: read(&self.repaired_segments),
            bytes_fetched: read(&self.repaired_bytes),
            failures: read(&self.failed_repairs),
            segments_scrubbed: read(&self.scrubbed_segments),
            bytes_scrubbed: read(&self.scrubbed_bytes),
            scrub_findings: read(&self.damage_found),
        }
    }
}
