//! The tail cache: the newest entries, kept in memory.
//!
//! It holds every entry that is not synced yet. It also keeps synced ones up to its size limit, so that followers and consumers
//! at the end of the log are served without disk reads. Entries are in index order without gaps.
//!
//! It also tracks which evicted entries are probably still in the page cache: see [`TailCache::is_near`].

use std::collections::VecDeque;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::{Journal, StoredEntry};
use crate::disk::TailBudget;

/// One log's newest entries, charged to the node's shared memory budget.
#[derive(Debug)]
pub struct TailCache {
    budget: Arc<TailBudget>,
    entries: VecDeque<TailEntry>,
    bytes: u64,
    /// Total bytes ever pushed, including evicted entries.
    total_pushed_bytes: u64,
    /// The same for batches alone, without [`ENTRY_OVERHEAD_BYTES`].
    pushed_batch_bytes: u64,
    /// One sample every [`SAMPLE_INTERVAL_BYTES`]: an entry's index, and the value of `total_pushed_bytes` before it.
    position_samples: VecDeque<(u64, u64)>,
}

#[derive(Debug)]
struct TailEntry {
    offset: u64,
    entry: StoredEntry,
}

/// Entries at most this many times the cache's size limit from the end of the log are assumed to be in the page cache.
const PAGE_CACHE_FACTOR: u64 = 16;
/// While its entries are uncommitted, the cache may grow to this many times its size limit. With the defaults, that holds all
/// that producers may have in flight to a partition.
const UNCOMMITTED_FACTOR: u64 = 4;
/// Bytes between two samples in `position_samples`.
const SAMPLE_INTERVAL_BYTES: u64 = 1 << 20;

/// The bytes charged for every entry, in addition to a batch's own length.
const ENTRY_OVERHEAD_BYTES: u64 = 96;

fn charged_bytes(entry: &StoredEntry) -> u64 {
    ENTRY_OVERHEAD_BYTES
        + match entry {
            StoredEntry::Data { batch, .. } => batch.len(),
            StoredEntry::Control { .. } => 0,
        }
}

impl Journal {
    /// The total length of the batches appended since the journal was opened. Never decreases.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.inner.lock().tail_cache.pushed_batch_bytes
    }

    /// Evicts synced entries from the tail cache, down to `max_bytes`.
    pub(crate) fn evict_tail(&self, max_bytes: u64) {
        let mut inner = self.inner.lock();
        if let Some(synced) = inner.metadata.pointers.synced() {
            inner.tail_cache.evict(max_bytes, synced.index);
        }
    }
}

impl Drop for TailCache {
    fn drop(&mut self) {
        self.clear();
    }
}

impl TailCache {
    pub(super) fn new(budget: Arc<TailBudget>) -> Self {
        Self {
            budget,
            entries: VecDeque::new(),
            bytes: 0,
            total_pushed_bytes: 0,
            pushed_batch_bytes: 0,
            position_samples: VecDeque::new(),
        }
    }

    pub fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|kept| kept.entry.pos().index)
    }

    /// The log end offset before the oldest cached entry. All data below it can be read from its segment.
    pub fn first_offset(&self) -> Option<u64> {
        self.entries.front().map(|kept| kept.offset)
    }

    /// The offset of the first batch with a timestamp at or after `stamp_us`. `Some(None)` if there is no such batch; `None` if
    /// it may be older than the cache.
    pub fn offset_for_time(&self, stamp_us: u64) -> Option<Option<u64>> {
        let mut batches = self.batches();
        batches
            .next()
            .filter(|first| first.base_timestamp() < stamp_us)?;
        Some(
            batches
                .find(|batch| batch.base_timestamp() >= stamp_us)
                .map(StampedBatch::base_offset),
        )
    }

    /// The cached batches, oldest first.
    pub fn batches(&self) -> impl DoubleEndedIterator<Item = &StampedBatch> {
        self.entries.iter().filter_map(|kept| match &kept.entry {
            StoredEntry::Data { batch, .. } => Some(batch),
            StoredEntry::Control { .. } => None,
        })
    }

    /// Adds the log's next entry. `offset` is the log end offset before it.
    pub fn push(&mut self, offset: u64, entry: StoredEntry) {
        let last = self.position_samples.back();
        if last.is_none_or(|(_, pushed)| self.total_pushed_bytes - pushed >= SAMPLE_INTERVAL_BYTES)
        {
            self.position_samples
                .push_back((entry.pos().index, self.total_pushed_bytes));
        }
        self.total_pushed_bytes += charged_bytes(&entry);
        self.pushed_batch_bytes += charged_bytes(&entry) - ENTRY_OVERHEAD_BYTES;
        self.bytes += charged_bytes(&entry);
        self.budget.charge(charged_bytes(&entry));
        self.entries.push_back(TailEntry { offset, entry });
    }

    /// Evicts old entries above `max_bytes` or the node's budget, but none after `synced_index`. Entries after
    /// `committed_index` are about to be replicated and applied, so they may take [`UNCOMMITTED_FACTOR`] times `max_bytes`.
    pub fn shrink(&mut self, max_bytes: u64, synced_index: u64, committed_index: u64) {
        let near = max_bytes.saturating_mul(PAGE_CACHE_FACTOR);
        let is_far =
            |mark: Option<&(u64, u64)>| mark.is_some_and(|m| self.total_pushed_bytes - m.1 > near);
        while is_far(self.position_samples.front()) {
            self.position_samples.pop_front();
        }
        self.evict(max_bytes, synced_index.min(committed_index));
        let affordable = self.bytes.saturating_sub(self.budget.excess());
        self.evict(
            max_bytes.saturating_mul(UNCOMMITTED_FACTOR).min(affordable),
            synced_index,
        );
    }

    fn evict(&mut self, max_bytes: u64, upto_index: u64) {
        while self.bytes > max_bytes {
            if self.first_index().is_none_or(|first| first > upto_index) {
                return;
            }
            if let Some(gone) = self.entries.pop_front() {
                self.bytes -= charged_bytes(&gone.entry);
                self.budget.release(charged_bytes(&gone.entry));
            }
        }
        if self.entries.len() < self.entries.capacity() / 8 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
    }

    /// Whether the entry is probably in the page cache: within [`PAGE_CACHE_FACTOR`] times the size limit from the end of the log.
    pub fn is_near(&self, index: u64) -> bool {
        self.position_samples
            .front()
            .is_some_and(|(first, _)| index >= *first)
    }

    pub fn truncate(&mut self, from_index: u64) {
        let kept = self
            .position_samples
            .partition_point(|(index, _)| *index < from_index);
        self.position_samples.truncate(kept);
        let kept = self
            .entries
            .partition_point(|kept| kept.entry.pos().index < from_index);
        for gone in self.entries.drain(kept..) {
            self.budget.release(charged_bytes(&gone.entry));
            self.bytes -= charged_bytes(&gone.entry);
        }
    }

    /// Drops everything.
    pub fn clear(&mut self) {
        self.position_samples.clear();
        self.entries.clear();
        self.budget.release(std::mem::take(&mut self.bytes));
    }

    pub fn get(&self, index: u64) -> Option<&StoredEntry> {
        self.entries_from(index).next()
    }

    /// The entries from `index` on; empty if `index` is not cached.
    pub fn entries_from(&self, index: u64) -> impl Iterator<Item = &StoredEntry> {
        let skip = self
            .first_index()
            .and_then(|first| index.checked_sub(first));
        let skip = skip
            .and_then(|n| usize::try_from(n).ok())
            .unwrap_or(usize::MAX);
        self.entries.iter().skip(skip).map(|kept| &kept.entry)
    }

    /// The entries starting at the batch that holds `offset`; `None` if that batch is not cached.
    pub fn batches_from(&self, offset: u64) -> Option<impl Iterator<Item = &StoredEntry>> {
        // Control entries share the offset of the batch after them, so the batch is the last entry with that offset.
        let behind = self.entries.partition_point(|kept| kept.offset <= offset);
        let at = behind.checked_sub(1)?;
        let holds = match &self.entries.get(at)?.entry {
            StoredEntry::Data { batch, .. } => offset < batch.next_offset(),
            StoredEntry::Control { .. } => false,
        };
        holds.then(|| self.entries.iter().skip(at).map(|kept| &kept.entry))
    }
}
