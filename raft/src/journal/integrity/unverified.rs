//! Tracks unverified segments: sealed segments without a digest.
//!
//! Valid checksums don't show that a segment belongs to this log. One that is found or repaired without a digest must first be
//! compared with the other replicas. Until then it is read locally, but is not replicated and is no evidence against theirs.
//! This module must not know how peers are asked.

use std::collections::BTreeMap;
use std::io;

use crate::journal::integrity::digest::SealedDigest;
use crate::journal::locks::{LEAF, Ordered};
use crate::journal::segment::Segment;
use crate::journal::{Journal, SegmentDigest};

/// The sealed segments without a digest, by base offset, each with its computed digest once checked.
#[derive(Debug, Default)]
pub(in crate::journal) struct UnverifiedSegments(
    Ordered<LEAF, BTreeMap<u64, Option<ComputedDigest>>>,
);

/// A computed digest, and the segment's change count (`Segment::sidecar_lock`) at the time.
#[derive(Debug, Clone, Copy)]
struct ComputedDigest {
    digest: SealedDigest,
    change_count: u32,
}

impl UnverifiedSegments {
    pub fn new(bases: impl IntoIterator<Item = u64>) -> Self {
        Self(Ordered::new(
            bases.into_iter().map(|base| (base, None)).collect(),
        ))
    }

    pub fn contains(&self, base_offset: u64) -> bool {
        self.0.lock().contains_key(&base_offset)
    }

    pub fn add(&self, base_offset: u64) {
        self.0.lock().entry(base_offset).or_default();
    }

    /// Stops tracking a segment that was verified, deleted, or is about to change.
    pub fn forget(&self, base_offset: u64) {
        self.0.lock().remove(&base_offset);
    }

    /// Records the digest that a check computed for a segment without a digest file.
    pub fn record_computed_digest(&self, digest: SealedDigest, version: u32) {
        let found = ComputedDigest {
            digest,
            change_count: version,
        };
        self.0.lock().insert(digest.base_offset, Some(found));
    }

    fn computed_digest(&self, base_offset: u64) -> Option<ComputedDigest> {
        self.0.lock().get(&base_offset).copied().flatten()
    }
}

impl Journal {
    /// The base offsets of the undamaged sealed segments without a digest, in order.
    pub(crate) fn unverified_segments(&self) -> Vec<u64> {
        let bases: Vec<u64> = self.unverified_segments.0.lock().keys().copied().collect();
        let is_whole = |base: &u64| self.damage.of_segment(*base).is_empty();
        bases.into_iter().filter(is_whole).collect()
    }

    /// The computed digest of a segment without a digest file; `None` until it has been checked.
    pub(crate) fn computed_digest(&self, base_offset: u64) -> Option<SegmentDigest> {
        let found = self.unverified_segments.computed_digest(base_offset)?;
        Some(found.digest.as_segment_digest())
    }

    /// Saves the digest of a segment that matched the other replicas, unless its file has changed since. Blocks.
    pub fn set_proved(&self, base_offset: u64) -> io::Result<()> {
        let Some(found) = self.unverified_segments.computed_digest(base_offset) else {
            return Ok(());
        };
        let segment = self.inner.lock().metadata.segment_by_offset(base_offset);
        let Some(segment) = segment.filter(|segment| segment.name.base_offset == base_offset)
        else {
            self.unverified_segments.forget(base_offset);
            return Ok(());
        };
        // Any change to the segment file takes this lock and increments the version.
        let version = segment.sidecar_lock.lock();
        if *version == found.change_count {
            found
                .digest
                .write(self.io.disk.as_ref(), self.io.cluster(), &segment.path())?;
            self.unverified_segments.forget(base_offset);
        }
        Ok(())
    }

    pub(in crate::journal) fn is_unverified(&self, segment: &Segment) -> bool {
        self.unverified_segments.contains(segment.name.base_offset)
    }

    /// The first index of the next segment without a digest, starting at the one that holds `from`, or `u64::MAX`. Entries from
    /// there on must not be replicated.
    pub(crate) fn first_unverified_index(&self, from: u64) -> u64 {
        if self.unverified_segments.0.lock().is_empty() {
            return u64::MAX;
        }
        let inner = self.inner.lock();
        let unproved = self.unverified_segments.0.lock();
        let segments = &inner.metadata.segments;
        let holds = segments.partition_point(|segment| segment.name.first_index <= from);
        let mut here = segments.range(holds.saturating_sub(1)..);
        let first = here.find(|segment| unproved.contains_key(&segment.name.base_offset));
        first.map_or(u64::MAX, |segment| segment.name.first_index)
    }
}
