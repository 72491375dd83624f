//! Finds a batch by index or offset, from the segment's index and a short scan of headers.
//!
//! A header has no checksum of its own, so a scan only finds a place. Each step is confirmed by the next header, which must be at
//! that byte and have that offset. Any other field of a [`LocatedBatch`] counts only once its batch is verified, by a read or by
//! [`Journal::verify_located`].

use std::io;
use std::sync::Arc;

use imprint_proto::batch::{BatchHeader, BatchPrefix, PREFIX_LEN, StampedBatch};

use super::config::ReadError;
use super::index::{IndexReader, IndexRecord, NoAnswer, has_header};
use super::integrity::damage::{BadRange, DamageKind};
use super::segment::{Seek, Segment};
use super::{Journal, StoredEntry};
use crate::disk::ReadAheadBuffer;
use crate::planted::Bug;

/// The batch at which a scan of headers begins.
#[derive(Clone, Copy)]
pub(super) struct ScanStart {
    pub offset: u64,
    /// Byte position in the segment file.
    pub pos: u64,
}

impl ScanStart {
    pub fn after(record: &IndexRecord) -> Self {
        Self {
            offset: record.end_offset,
            pos: record.end_pos,
        }
    }
}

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

    /// The index of the first control entry from `index` on, or `u64::MAX`.
    pub(crate) fn end_of_batches(&self, index: u64) -> u64 {
        let inner = self.inner.lock();
        let next = inner.metadata.controls.range(index..).next();
        next.map_or(u64::MAX, |(index, _)| *index)
    }

    /// The largest leader epoch (term) at or below `epoch` (0 if none is known), and its end offset: the start of the next
    /// epoch, or the log end offset.
    pub fn end_of_epoch(&self, epoch: u64) -> (u64, u64) {
        self.inner.lock().metadata.end_of_epoch(epoch)
    }

    /// The size of the batch that holds `offset`, from its header on disk. It is not verified, and only tells how much
    /// memory a read needs. `None` on any error, which a normal read will report. Blocks.
    pub fn stored_batch_length(&self, offset: u64) -> Option<u64> {
        let segment = self.inner.lock().metadata.segment_by_offset(offset)?;
        let located = self.locate_offset(&segment, offset).ok()?;
        Some(located.header.batch_length)
    }

    /// The record of the last block that ends before `at`.
    pub(super) fn record_before(
        &self,
        segment: &Arc<Segment>,
        at: Seek,
    ) -> Result<IndexRecord, ReadError> {
        let query = |index: &mut IndexReader<'_>| self.search_blocks(segment, index, at);
        self.indexer().search(segment, query, || None)
    }

    pub(super) fn scan_start(
        &self,
        segment: &Arc<Segment>,
        at: Seek,
    ) -> Result<ScanStart, ReadError> {
        let query = |index: &mut IndexReader<'_>| {
            Ok(ScanStart::after(&self.search_blocks(segment, index, at)?))
        };
        self.indexer().search(segment, query, || {
            self.indexer().seek_in_earlier_index(segment, at)
        })
    }

    fn search_blocks(
        &self,
        segment: &Arc<Segment>,
        index: &mut IndexReader<'_>,
        at: Seek,
    ) -> Result<IndexRecord, NoAnswer> {
        let blocks = match at {
            Seek::Index(wanted) => index.count_upto(|it| it.next_index.into(), wanted.into()),
            Seek::Offset(wanted) => index.count_upto(|it| it.end_offset.into(), wanted.into()),
            // Strictly before: batches can share a timestamp.
            Seek::Timestamp(wanted) => {
                index.count_upto(|it| it.last_timestamp_us.into(), i128::from(wanted) - 1)
            }
        }?;
        // The segment may have been replaced since the record was saved.
        let nearest = blocks.saturating_sub(1);
        if index.is_saved(nearest) {
            let record = index.get(nearest)?;
            let file = self.open_for_read(segment).map_err(NoAnswer::Io)?;
            let is_marked = || self.damage.range_at(record.last_offset).is_some();
            if !has_header(file.as_ref(), record.last_pos, record.last_header) && !is_marked() {
                return Err(NoAnswer::Unusable);
            }
        }
        index.after(blocks)
    }

    pub(super) fn locate_index(
        &self,
        segment: &Arc<Segment>,
        index: u64,
    ) -> Result<LocatedBatch, ReadError> {
        let before = self.record_before(segment, Seek::Index(index))?;
        let mut skip = self.inner.lock().batches_between(before.next_index, index);
        let mut enough = |_: &LocatedBatch| {
            let here = skip == 0;
            skip = skip.saturating_sub(1);
            here
        };
        self.scan_headers_until(segment, ScanStart::after(&before), &mut enough)
    }

    pub(super) fn locate_offset(
        &self,
        segment: &Arc<Segment>,
        offset: u64,
    ) -> Result<LocatedBatch, ReadError> {
        let start = self.scan_start(segment, Seek::Offset(offset))?;
        self.locate_offset_from(segment, start, offset)
    }

    pub(super) fn locate_offset_from(
        &self,
        segment: &Arc<Segment>,
        mut spot: ScanStart,
        offset: u64,
    ) -> Result<LocatedBatch, ReadError> {
        if let Some((from, pos)) = self
            .damage
            .last_resume_point_before(segment.name.base_offset, offset)
            && pos > spot.pos
        {
            (spot.offset, spot.pos) = (from, pos);
        }
        self.scan_headers_until(segment, spot, &mut |batch| batch.next_offset > offset)
    }

    /// The byte position after the batch that ends at `offset`, and that batch's timestamp. Verifies that batch.
    pub(super) fn end_of_batch(
        &self,
        segment: &Arc<Segment>,
        offset: u64,
    ) -> Result<(u64, u64), ReadError> {
        let last = self.locate_offset(segment, offset.saturating_sub(1))?;
        let file = self.open_for_read(segment)?;
        self.verify_located(segment, &mut ReadAheadBuffer::new(file.as_ref()), &last)?;
        if last.next_offset != offset {
            let found = format!("a batch ends at offset {}, not {offset}", last.next_offset);
            let (pos, base_offset) = (last.pos, last.header.base_offset);
            return Err(corruption_error(segment, pos, base_offset, found));
        }
        Ok((last.end(), last.header.base_timestamp))
    }

    /// Verifies the batch that a scan has found, which proves its header. Returns that batch, unless a planted bug skips this.
    pub(super) fn verify_located(
        &self,
        segment: &Segment,
        window: &mut ReadAheadBuffer<'_>,
        located: &LocatedBatch,
    ) -> Result<Option<StampedBatch>, ReadError> {
        if Bug::UncheckedHeader.is_planted() {
            return Ok(None);
        }
        let (pos, header) = (located.pos, located.header);
        let corrupt = |found| corruption_error(segment, pos, header.base_offset, found);
        let len = header.batch_length.min(segment.len().saturating_sub(pos));
        let bytes = window.share(pos, usize::try_from(len).map_err(io::Error::other)?, 0)?;
        let batch = StampedBatch::verify(bytes, self.group).map_err(|e| corrupt(e.to_string()))?;
        // The scan may have read the header before a repair, or through a transient fault.
        if (*batch.header(), batch.next_offset()) != (header, located.next_offset) {
            return Err(corrupt("two reads of a header differ".to_owned()));
        }
        Ok(Some(batch))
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
        spot: ScanStart,
        enough: &mut dyn FnMut(&LocatedBatch) -> bool,
    ) -> Result<LocatedBatch, ReadError> {
        let file = self.open_for_read(segment)?;
        let mut window = ReadAheadBuffer::new(file.as_ref());
        let (mut pos, mut offset) = (spot.pos, spot.offset);
        // The first batch is mostly the wanted one.
        let mut read_ahead = 0;
        loop {
            let batch = header_at(segment, &mut window, pos, offset, read_ahead)?;
            if enough(&batch) {
                return Ok(batch);
            }
            read_ahead = HEADER_READ_AHEAD_BYTES;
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

pub(super) const HEADER_READ_AHEAD_BYTES: usize = 16 << 10;

pub(super) fn header_at(
    segment: &Segment,
    window: &mut ReadAheadBuffer<'_>,
    pos: u64,
    offset: u64,
    read_ahead: usize,
) -> Result<LocatedBatch, ReadError> {
    let bytes = window.get(pos, PREFIX_LEN, read_ahead)?;
    let prefix = BatchPrefix::decode_checked(bytes)
        .map_err(|e| corruption_error(segment, pos, offset, e.to_string()))?;
    prefix
        .header()
        .verify_chain(offset, 0)
        .map_err(|e| corruption_error(segment, pos, offset, e.to_string()))?;
    Ok(LocatedBatch::at(pos, &prefix))
}
