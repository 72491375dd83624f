//! Committed reads: the last stable offset and the index of aborted transactions. The rules for appends are in `producers`.
//!
//! An abort marker names its transaction's first offset, so the index is a function of the log. It is built per segment when a
//! read first needs it, from committed batches only, and kept in `SEGMENT.aborted` once the segment is complete. A missing or
//! corrupt file is rebuilt, and a damaged segment fails the read. A read after the last abort needs no index.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use imprint_proto::batch::{AdmittedBatch, StampedBatch, Ticket};
use imprint_proto::envelope;
use parking_lot::Mutex;

use super::integrity::damage::Sidecar;
use super::segment::Segment;
use super::{Journal, ProducerState, ReadError};
use crate::disk::{ClusterMark, read_if_file, replace_file};

/// How many segments' indexes of aborted transactions are cached in memory.
const MAX_CACHED_INDEXES: usize = 4;
/// Bytes read at a time to build an index.
const SCAN_CHUNK_BYTES: u64 = 4 << 20;

imprint_proto::envelope! {
    /// An aborted transaction: the producer's batches from `first_offset` up to the marker at `marker_offset`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    #[non_exhaustive]
    pub struct AbortedRange: version 0, compat 0 {
        producer_id: u64,
        first_offset: u64,
        marker_offset: u64,
    }
}

imprint_proto::envelope! {
    /// The abort markers at offsets `from..upto` of one segment.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub(crate) struct AbortedIndex: version 0, compat 0 {
        /// A [`ClusterMark`].
        cluster: u64,
        group: u64,
        from: u64,
        upto: u64,
        /// The last stable offset after the last marker: no later marker ends a transaction that began below it.
        stable_offset: u64,
        aborted: Vec<AbortedRange>,
    }
}

/// An LRU cache of indexes, keyed by their segment's base offset. The most recently used is last.
pub(super) type AbortedIndexCache = Mutex<VecDeque<(u64, Arc<AbortedIndex>)>>;

impl AbortedRange {
    /// `None` unless `batch` is a marker that aborts messages in this partition.
    pub(super) fn ended_by(batch: &StampedBatch) -> Option<Self> {
        let marker = batch.marker()?;
        (!marker.committed && marker.first_offset < batch.base_offset()).then_some(Self {
            producer_id: marker.producer_id,
            first_offset: marker.first_offset,
            marker_offset: batch.base_offset(),
        })
    }
}

impl AbortedIndex {
    fn push(&mut self, batch: &StampedBatch) {
        self.upto = batch.next_offset();
        let Some(marker) = batch.marker() else { return };
        self.stable_offset = marker.stable_offset;
        self.aborted.extend(AbortedRange::ended_by(batch));
    }

    fn overlapping(&self, offsets: Range<u64>) -> impl Iterator<Item = AbortedRange> {
        let first = self
            .aborted
            .partition_point(|range| range.marker_offset < offsets.start);
        self.aborted[first..]
            .iter()
            .copied()
            .filter(move |range| range.first_offset < offsets.end)
    }
}

impl Journal {
    /// The [`Ticket`] to take before asking the coordinator to confirm a transactional batch or marker; `None` if no
    /// confirmation is needed.
    pub fn ticket_for(&self, batch: &AdmittedBatch) -> Option<Ticket> {
        let stamp = batch.producer().filter(|_| batch.is_transactional())?;
        let inner = self.inner.lock();
        let ticket = Ticket::new(inner.metadata.last_term(), inner.metadata.next_offset());
        inner.producers.needs_ticket(stamp, batch).then_some(ticket)
    }

    /// Whether the producer has a transaction open at the log's end, in this epoch.
    pub fn has_open_transaction(&self, stamp: imprint_proto::batch::ProducerStamp) -> bool {
        self.inner.lock().producers.has_open_transaction(stamp)
    }

    /// The last stable offset at the high watermark `commit`: every transaction below it has a committed marker in this log.
    ///
    /// `None` while the producer table is ahead of the log, after a snapshot or a repair. The table then counts transactions as
    /// ended whose markers have not arrived, and aborted batches would look committed.
    pub fn stable_offset(&self, commit: u64) -> Option<u64> {
        if crate::planted::Bug::ServeAboveStable.is_planted() {
            return Some(commit);
        }
        let (stable, needed) = {
            let producers = &self.inner.lock().producers;
            (
                producers.last_stable_offset(commit),
                producers.last_applied_if_marker_from(commit),
            )
        };
        needed.is_none_or(|pos| self.holds(pos)).then_some(stable)
    }

    /// Whether the log has, or had, a transactional batch.
    pub fn has_transactions(&self) -> bool {
        self.inner.lock().producers.has_transactions()
    }

    /// How many transactions are open, and how many may be.
    pub fn open_transactions(&self) -> (usize, usize) {
        let producers = &self.inner.lock().producers;
        (
            producers.open_transaction_count(),
            producers.max_open_transactions(),
        )
    }

    /// The producers in the producer table, as of the committed entries.
    pub fn producer_states(&self) -> Vec<ProducerState> {
        self.inner.lock().producers.producer_states()
    }

    /// As [`Journal::aborted`], but returns `None` if that would need a disk read. Never blocks.
    pub fn aborted_cached(&self, offsets: Range<u64>) -> Option<Vec<AbortedRange>> {
        let end = self.inner.lock().producers.last_abort_end_offset();
        if offsets.is_empty() || offsets.start >= end {
            return Some(Vec::new());
        }
        let mut index = AbortedIndex::default();
        for batch in &self
            .read_stamped_cached(offsets.start, end, u64::MAX)?
            .batches
        {
            index.push(batch);
            if index.stable_offset >= offsets.end || index.upto >= end {
                return Some(index.overlapping(offsets).collect());
            }
        }
        None
    }

    /// The aborted transactions that overlap `offsets`, which lie below the last stable offset. Blocks.
    ///
    /// # Errors
    /// The offsets were trimmed, or a marker may lie in a damaged range.
    pub fn aborted(&self, offsets: Range<u64>) -> Result<Vec<AbortedRange>, ReadError> {
        let end = self.inner.lock().producers.last_abort_end_offset();
        let (mut found, mut at) = (Vec::new(), offsets.start);
        while at < end {
            let index = self.aborted_index(at, end)?;
            found.extend(index.overlapping(at..offsets.end));
            if index.stable_offset >= offsets.end {
                break;
            }
            at = index.upto;
        }
        Ok(found)
    }

    /// The index of the segment that holds `offset`. It covers from `offset` to the segment's end or `committed`, whichever is
    /// lower.
    fn aborted_index(&self, offset: u64, committed: u64) -> Result<Arc<AbortedIndex>, ReadError> {
        let (segment, segment_end) = {
            let shape = &self.inner.lock().metadata;
            let (start, end) = (shape.start_offset(), shape.next_offset());
            let segment = shape.segment_by_offset(offset).filter(|_| offset >= start);
            let segment = segment.ok_or(ReadError::BelowStart { offset, start, end })?;
            let segment_end = shape.end_offset_of(&segment);
            if offset >= segment_end {
                return Err(ReadError::AboveEnd { offset, start, end });
            }
            (segment, segment_end)
        };
        let (base, version) = (segment.name.base_offset, *segment.sidecar_lock.lock());
        let cached = self
            .aborted_index_cache
            .lock()
            .iter()
            .find(|(known, _)| *known == base)
            .cloned();
        let known = cached
            .map(|(_, index)| index)
            .or_else(|| self.load_aborted_index(&segment, segment_end));
        let mut index = known
            .filter(|index| index.from <= offset)
            .unwrap_or_else(|| {
                Arc::new(AbortedIndex {
                    cluster: self.io.cluster().0,
                    group: self.group,
                    from: base,
                    upto: base,
                    ..AbortedIndex::default()
                })
            });
        let upto = segment_end.min(committed);
        if index.upto < upto {
            self.extend_aborted_index(Arc::make_mut(&mut index), offset..upto)?;
            if segment_end < committed {
                self.save_aborted_index(&segment, version, &index);
            }
        }
        let mut cache = self.aborted_index_cache.lock();
        cache.retain(|(known, _)| *known != base);
        cache.push_back((base, Arc::clone(&index)));
        if cache.len() > MAX_CACHED_INDEXES {
            cache.pop_front();
        }
        Ok(index)
    }

    fn extend_aborted_index(
        &self,
        index: &mut AbortedIndex,
        needed: Range<u64>,
    ) -> Result<(), ReadError> {
        while index.upto < needed.end {
            match self.read_stamped(index.upto, needed.end, SCAN_CHUNK_BYTES) {
                Ok(read) if read.batches.is_empty() => {
                    let text = format!(
                        "no batch ends between offsets {} and {}",
                        index.upto, needed.end
                    );
                    return Err(std::io::Error::other(text).into());
                }
                Ok(read) => read.batches.iter().for_each(|batch| index.push(batch)),
                // The trimmed or damaged range is before the offsets that this read needs, so skip it.
                Err(_) if index.upto < needed.start => {
                    (index.from, index.upto) = (needed.start, needed.start)
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn load_aborted_index(&self, segment: &Segment, end: u64) -> Option<Arc<AbortedIndex>> {
        let path = Sidecar::AbortedIndex.path(&segment.path());
        let bytes = read_if_file(self.io.disk.as_ref(), &path).ok()??;
        let index: AbortedIndex = envelope::decode_checked(bytes).ok()?;
        let fits = (index.group, index.upto) == (self.group, end)
            && self.io.cluster().agrees(ClusterMark(index.cluster));
        fits.then(|| Arc::new(index))
    }

    /// Saves the index as a sidecar. A failure is only logged, since the index can be rebuilt.
    fn save_aborted_index(&self, segment: &Segment, version: u32, index: &AbortedIndex) {
        let current = segment.sidecar_lock.lock();
        if *current != version || self.io.space.is_full() {
            return;
        }
        let path = Sidecar::AbortedIndex.path(&segment.path());
        if let Err(error) = replace_file(
            self.io.disk.as_ref(),
            &path,
            &[&envelope::encode_checked(index)],
        ) {
            tracing::warn!(path = %path.display(), %error, "the index of aborted transactions could not be saved");
        }
    }
}
