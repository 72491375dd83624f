//! Committed reads: the last stable offset and the index of aborted transactions. The rules for appends are in `producers`.
//!
//! An abort marker names its transaction's first offset, and has a record in its segment's [index](super::index). Batches that the
//! index does not cover are scanned, and damage there fails the read. A read after the last abort needs neither.

use std::ops::Range;

use imprint_proto::batch::{AdmittedBatch, StampedBatch, Ticket};

use super::index::{IndexReader, NoAnswer};
use super::{DamageKind, Journal, ProducerState, ReadError};

/// Bytes read at a time where there is no index.
const SCAN_CHUNK_BYTES: u64 = 1 << 20;

imprint_proto::envelope! {
    /// An aborted transaction: the producer's batches from `first_offset` up to the marker at `marker_offset`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct AbortedRange: version 0, compat 0 {
        producer_id: u64,
        first_offset: u64,
        marker_offset: u64,
    }
}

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

/// A search of the markers for the aborted transactions that began below `below`.
struct AbortSearch {
    below: u64,
    /// The offsets whose markers are still to be examined.
    markers: Range<u64>,
    found: Vec<AbortedRange>,
}

impl AbortSearch {
    /// Advances to `next_offset`, past a marker after which the last stable offset is `stable_offset`.
    fn pass(&mut self, abort: Option<AbortedRange>, stable_offset: u64, next_offset: u64) {
        let overlapping = abort.filter(|abort| abort.first_offset < self.below);
        self.found.extend(overlapping);
        self.markers.start = match stable_offset >= self.below {
            // No later marker ends a transaction that began below the last stable offset.
            true => self.markers.end,
            false => self.markers.start.max(next_offset),
        };
    }

    fn scan(&mut self, batches: &[StampedBatch]) {
        for batch in batches {
            if self.markers.is_empty() {
                break;
            }
            let stable_offset = batch.marker().map_or(0, |marker| marker.stable_offset);
            let abort = AbortedRange::ended_by(batch);
            self.pass(abort, stable_offset, batch.next_offset());
        }
    }

    /// This search's continuation through one segment's index, with only what it finds there.
    fn through(&self, index: &mut IndexReader<'_>) -> Result<Self, NoAnswer> {
        let mut search = Self {
            markers: self.markers.clone(),
            found: Vec::new(),
            ..*self
        };
        let before = index.count_upto(|it| it.end_offset.into(), self.markers.start.into())?;
        let mut record = index.after(before)?;
        while !search.markers.is_empty() {
            let next = index.count_upto(|it| it.aborts.into(), record.aborts.into())?;
            if next == index.len() {
                record = index.after(next)?;
                search.pass(None, record.stable_offset, record.end_offset);
                break;
            }
            [_, record] = index.block(next)?;
            let abort = (record.last_offset < self.markers.end).then_some(AbortedRange {
                producer_id: record.aborted_producer,
                first_offset: record.aborted_from,
                marker_offset: record.last_offset,
            });
            search.pass(abort, record.stable_offset, record.end_offset);
        }
        Ok(search)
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

    fn abort_search(&self, offsets: Range<u64>) -> AbortSearch {
        let end = self.inner.lock().producers.last_abort_end_offset();
        AbortSearch {
            below: offsets.end,
            markers: offsets.start..end,
            found: Vec::new(),
        }
    }

    /// As [`Journal::aborted`], but returns `None` if that would need a disk read. Never blocks.
    pub fn aborted_cached(&self, offsets: Range<u64>) -> Option<Vec<AbortedRange>> {
        let mut search = self.abort_search(offsets.clone());
        if offsets.is_empty() || search.markers.is_empty() {
            return Some(Vec::new());
        }
        let read = self.read_stamped_cached(offsets.start, search.markers.end, u64::MAX)?;
        search.scan(&read.batches);
        search.markers.is_empty().then_some(search.found)
    }

    /// The aborted transactions that overlap `offsets`, which lie below the last stable offset. Blocks.
    ///
    /// # Errors
    /// The offsets were trimmed, or a marker may lie in a damaged range.
    pub fn aborted(&self, offsets: Range<u64>) -> Result<Vec<AbortedRange>, ReadError> {
        let mut search = self.abort_search(offsets);
        while !search.markers.is_empty() {
            self.search_segment_for_aborts(&mut search)?;
        }
        Ok(search.found)
    }

    fn search_segment_for_aborts(&self, search: &mut AbortSearch) -> Result<(), ReadError> {
        let offset = search.markers.start;
        let (segment, segment_end, cuts) = {
            let shape = &self.inner.lock().metadata;
            let (start, end) = (shape.start_offset(), shape.next_offset());
            let segment = shape.segment_by_offset(offset).filter(|_| offset >= start);
            let segment = segment.ok_or(ReadError::BelowStart { offset, start, end })?;
            let segment_end = shape.end_offset_of(&segment);
            if offset >= segment_end {
                return Err(ReadError::AboveEnd { offset, start, end });
            }
            (segment, segment_end, shape.truncation_count)
        };
        let marks = self.damage.of_segment(segment.name.base_offset);
        if marks.iter().all(|range| range.kind != DamageKind::Foreign) {
            let indexed = self
                .indexer()
                .search(&segment, |index| search.through(index), || None);
            let indexed = self.mark_damage_on_error(&segment, cuts, indexed)?;
            search.markers = indexed.markers;
            search.found.extend(indexed.found);
        }
        let end = segment_end.min(search.markers.end);
        while search.markers.start < end {
            let from = search.markers.start;
            let read = self.read_stamped(from, end, SCAN_CHUNK_BYTES)?;
            if read.batches.is_empty() {
                let text = format!("no batch ends between offsets {from} and {end}");
                return Err(std::io::Error::other(text).into());
            }
            search.scan(&read.batches);
        }
        Ok(())
    }
}
