//! Finds a batch by index, offset or time, from the sparse index and a short scan of headers.
//!
//! The scan checks that offsets are contiguous. Checksums are verified when a batch is read.

use std::io;
use std::sync::Arc;

use imprint_proto::batch::{BatchHeader, BatchPrefix, PREFIX_LEN, StampedBatch};

use super::config::ReadError;
use super::integrity::damage::{BadRange, DamageKind};
use super::segment::{IndexEntry, Seek, Segment};
use super::{Journal, StoredEntry};
use crate::disk::ReadAheadBuffer;

pub(super) struct LocatedBatch {
    /// Byte position in the segment file.
    pub pos: u64,
    pub header: BatchHeader,
    pub next_offset: u64,
}

impl LocatedBatch {
    pub fn at(pos: u64, prefix: &BatchPrefix) -> Self {
        Self {
            pos,
            header: *prefix.header(),
            next_offset: prefix.next_offset(),
        }
    }

    /// The byte position after the batch.
    pub fn end(&self) -> u64 {
        self.pos + self.header.batch_length
    }
}

impl Journal {
    /// The log end offset just after the entry at `index`; `None` if that entry is before the purged position or not appended
    /// yet. May block to read a segment.
    pub fn offset_after(&self, index: u64) -> io::Result<Option<u64>> {
        let (segment, cuts) = {
            let inner = self.inner.lock();
            let shape = &inner.metadata;
            let behind = index.saturating_add(1);
            if behind == shape.end_index() {
                return Ok(Some(shape.next_offset()));
            }
            if behind < shape.first_index() || behind > shape.end_index() {
                return Ok(None);
            }
            if let Some(control) = shape.controls.get(&behind) {
                return Ok(Some(control.offset));
            }
            if let Some(StoredEntry::Data { batch, .. }) = inner.tail_cache.get(behind) {
                return Ok(Some(batch.base_offset()));
            }
            (shape.segment_by_index(behind), shape.truncation_count)
        };
        let Some(segment) = segment else {
            return Ok(None);
        };
        let located = self.locate_index(&segment, index + 1);
        let located = self.mark_damage_on_error(&segment, cuts, located)?;
        Ok(Some(located.header.base_offset))
    }

    /// The largest leader epoch (term) at or below `epoch` (0 if none is known), and its end offset: the start of the next
    /// epoch, or the log end offset.
    pub fn end_of_epoch(&self, epoch: u64) -> (u64, u64) {
        self.inner.lock().metadata.end_of_epoch(epoch)
    }

    /// The size of the batch that holds `offset`, from its header on disk. `None` on any error, which a normal read will
    /// report. Blocks.
    pub fn stored_batch_length(&self, offset: u64) -> Option<u64> {
        let segment = self.inner.lock().metadata.segment_by_offset(offset)?;
        let located = self.locate_offset(&segment, offset).ok()?;
        Some(located.header.batch_length)
    }

    /// The offset of the first batch with a timestamp at or after `stamp_us`, or the log end offset. May block to read
    /// segments.
    pub fn offset_for_time(&self, stamp_us: u64) -> Result<u64, ReadError> {
        let (start, segments, cuts) = {
            let inner = self.inner.lock();
            if let Some(found) = inner.tail_cache.offset_for_time(stamp_us) {
                let found = found.unwrap_or(inner.metadata.next_offset());
                // The tail cache may still hold trimmed batches.
                return Ok(found.max(inner.metadata.start_offset()));
            }
            (
                inner.metadata.start_offset(),
                inner.metadata.segments.iter().cloned().collect::<Vec<_>>(),
                inner.metadata.truncation_count,
            )
        };
        let (mut low, mut high) = (0, segments.len());
        while low < high {
            let middle = low.midpoint(high);
            let before = segments
                .get(middle)
                .map(|segment| {
                    self.mark_damage_on_error(segment, cuts, self.first_timestamp(segment))
                })
                .transpose()?;
            if before.is_some_and(|first| first < stamp_us) {
                low = middle + 1
            } else {
                high = middle
            }
        }
        let Some(segment) = low.checked_sub(1).and_then(|n| segments.get(n)) else {
            return Ok(start);
        };
        let found = self.offset_for_timestamp_in(segment, stamp_us);
        Ok(self.mark_damage_on_error(segment, cuts, found)?.max(start))
    }

    fn first_timestamp(&self, segment: &Arc<Segment>) -> Result<u64, ReadError> {
        if let Some(stamp) = segment.with(|body| body.first_timestamp_us) {
            return Ok(stamp);
        }
        let file = self.open_for_read(segment)?;
        let header = header_at(
            segment,
            &mut ReadAheadBuffer::new(file.as_ref()),
            0,
            segment.name.base_offset,
        )?
        .header;
        segment.with(|body| body.first_timestamp_us = Some(header.base_timestamp));
        Ok(header.base_timestamp)
    }

    fn offset_for_timestamp_in(
        &self,
        segment: &Arc<Segment>,
        stamp_us: u64,
    ) -> Result<u64, ReadError> {
        let end = self.inner.lock().end_offset_on_disk(segment);
        let spot = self.index_entry_before(segment, Seek::Timestamp(stamp_us))?;
        let file = self.open_for_read(segment)?;
        let mut window = ReadAheadBuffer::new(file.as_ref());
        let (mut pos, mut offset) = (spot.pos, spot.offset);
        while offset < end {
            let batch = header_at(segment, &mut window, pos, offset)?;
            if batch.header.base_timestamp >= stamp_us {
                return Ok(offset);
            }
            (pos, offset) = (batch.end(), batch.next_offset);
        }
        Ok(end)
    }

    pub(super) fn index_entry_before(
        &self,
        segment: &Arc<Segment>,
        at: Seek,
    ) -> Result<IndexEntry, ReadError> {
        let start = IndexEntry {
            index: segment.name.first_index,
            offset: segment.name.base_offset,
            pos: 0,
            timestamp_us: 0,
        };
        // The LRU may evict the index between loading and using it, so retry.
        for _ in 0..16 {
            match segment.index_entry_before(at) {
                Ok(spot) => return Ok(spot.unwrap_or(start)),
                Err(_) => self.load_sparse_index(segment)?,
            }
        }
        Ok(start)
    }

    pub(super) fn locate_index(
        &self,
        segment: &Arc<Segment>,
        index: u64,
    ) -> Result<LocatedBatch, ReadError> {
        let spot = self.index_entry_before(segment, Seek::Index(index))?;
        let mut skip = self.inner.lock().batches_between(spot, index);
        let mut enough = |_: &LocatedBatch| {
            let here = skip == 0;
            skip = skip.saturating_sub(1);
            here
        };
        self.scan_headers_until(segment, spot, &mut enough)
    }

    pub(super) fn locate_offset(
        &self,
        segment: &Arc<Segment>,
        offset: u64,
    ) -> Result<LocatedBatch, ReadError> {
        let mut spot = self.index_entry_before(segment, Seek::Offset(offset))?;
        if let Some((from, pos)) = self
            .damage
            .last_resume_point_before(segment.name.base_offset, offset)
            && pos > spot.pos
        {
            (spot.offset, spot.pos) = (from, pos);
        }
        self.scan_headers_until(segment, spot, &mut |batch| batch.next_offset > offset)
    }

    /// The byte position after the batch that ends at `offset`, and that batch's timestamp.
    pub(super) fn end_of_batch(
        &self,
        segment: &Arc<Segment>,
        offset: u64,
    ) -> Result<(u64, u64), ReadError> {
        let last = self.locate_offset(segment, offset.saturating_sub(1))?;
        let corrupt = |found| corruption_error(segment, last.pos, last.header.base_offset, found);
        // No checksum was compared. A corrupt span must not move a truncation into the batches that are to be kept, so the
        // next header or else the checksums have to confirm it.
        if last.next_offset != offset {
            let found = format!("a batch ends at offset {}, not {offset}", last.next_offset);
            return Err(corrupt(found));
        }
        if last.header.message_count == 1 && last.end() < segment.len() {
            let file = self.open_for_read(segment)?;
            let mut window = ReadAheadBuffer::new(file.as_ref());
            if header_at(segment, &mut window, last.end(), offset).is_err() {
                let len = usize::try_from(last.header.batch_length).map_err(io::Error::other)?;
                let bytes = file.read_to_vec(len, last.pos)?;
                StampedBatch::verify(bytes.into(), self.group)
                    .map_err(|error| corrupt(error.to_string()))?;
            }
        }
        Ok((last.end(), last.header.base_timestamp))
    }

    /// As [`Journal::end_of_batch`], and corrupt headers of earlier batches don't make it fail.
    pub(super) fn truncation_point(
        &self,
        segment: &Arc<Segment>,
        offset: u64,
    ) -> Result<(u64, u64), ReadError> {
        let (cached, cuts) = {
            let inner = self.inner.lock();
            let cuts = inner.metadata.truncation_count;
            (inner.cached_batches_of(segment), cuts)
        };
        // Cached batches are never marked as damaged, so the search below could not pass one.
        if let Some((pos, last)) = cached.iter().find(|(_, at)| at.next_offset() == offset) {
            return Ok((pos + last.len(), last.base_timestamp()));
        }
        // Once damage is marked, the search starts after it.
        self.mark_damage_on_error(segment, cuts, self.end_of_batch(segment, offset))
            .or_else(|_| self.end_of_batch(segment, offset))
    }

    fn scan_headers_until(
        &self,
        segment: &Arc<Segment>,
        spot: IndexEntry,
        enough: &mut dyn FnMut(&LocatedBatch) -> bool,
    ) -> Result<LocatedBatch, ReadError> {
        let file = self.open_for_read(segment)?;
        let mut window = ReadAheadBuffer::new(file.as_ref());
        let (mut pos, mut offset) = (spot.pos, spot.offset);
        loop {
            let batch = header_at(segment, &mut window, pos, offset)?;
            if enough(&batch) {
                return Ok(batch);
            }
            (pos, offset) = (batch.end(), batch.next_offset);
        }
    }
}

/// The error for a corrupt batch at this byte and offset.
pub(super) fn corruption_error(
    segment: &Segment,
    from_byte: u64,
    from_offset: u64,
    found: String,
) -> ReadError {
    let path = segment.path();
    ReadError::Corrupt(BadRange {
        path,
        segment_base: segment.name.base_offset,
        from_byte,
        to_byte: None,
        from_offset,
        to_offset: from_offset.saturating_add(1),
        kind: DamageKind::Bytes,
        found,
    })
}

const HEADER_READ_AHEAD_BYTES: usize = 16 << 10;

pub(super) fn header_at(
    segment: &Segment,
    window: &mut ReadAheadBuffer<'_>,
    pos: u64,
    offset: u64,
) -> Result<LocatedBatch, ReadError> {
    let bytes = window.get(pos, PREFIX_LEN, HEADER_READ_AHEAD_BYTES)?;
    let prefix = BatchPrefix::decode_checked(bytes)
        .map_err(|e| corruption_error(segment, pos, offset, e.to_string()))?;
    prefix
        .header()
        .verify_chain(offset, 0)
        .map_err(|e| corruption_error(segment, pos, offset, e.to_string()))?;
    Ok(LocatedBatch::at(pos, &prefix))
}
