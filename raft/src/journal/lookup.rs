//! Finds a batch by index, offset or time, from the sparse index and a short scan of headers. Also hashes ranges.
//!
//! The scan checks that offsets are contiguous. Checksums are verified when a batch is read.

use std::io;
use std::sync::Arc;

use imprint_proto::batch::{BatchHeader, BatchPrefix, PREFIX_LEN, StampedBatch};
use xxhash_rust::xxh3::Xxh3;

use super::config::ReadError;
use super::integrity::check::CheckError;
use super::integrity::damage::{BadRange, DamageKind};
use super::segment::{IndexEntry, Seek, Segment};
use super::{Journal, StoredEntry};
use crate::disk::ReadAheadBuffer;

/// XXH3-64 over one segment's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentDigest {
    pub base_offset: u64,
    /// The offset after the last hashed message.
    pub end_offset: u64,
    pub xxh3: u64,
}

/// XXH3-64 over a log's bytes, starting at the segment that holds the log start offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDigest {
    pub base_offset: u64,
    /// The offset after the last hashed message.
    pub end_offset: u64,
    /// The hash of all segments together.
    pub xxh3: u64,
    /// The hash of each segment.
    pub segments: Vec<SegmentDigest>,
    /// The number of bytes hashed in each of `segments`.
    pub segment_bytes: Vec<u64>,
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

    /// Hashes the retained segments up to `upto_offset`, which must be synced. Blocks; reads all of them.
    pub fn digest(self: &Arc<Self>, upto_offset: u64) -> Result<GroupDigest, ReadError> {
        loop {
            let begin = self.first_retained_index();
            match self.digest_from(begin, upto_offset) {
                // Trimmed while it was read.
                Err(_) if self.is_trimmed_index(begin) => {}
                digest => return digest,
            }
        }
    }

    /// Hashes the segments from `first_index` on. Earlier ones are trimmed and await deletion, so damage in them does not
    /// matter.
    fn digest_from(
        self: &Arc<Self>,
        first_index: u64,
        upto_offset: u64,
    ) -> Result<GroupDigest, ReadError> {
        let (segments, base_offset, cuts) = {
            let inner = self.inner.lock();
            if upto_offset > inner.metadata.pointers.synced_offset().get() {
                let what = format!("offset {upto_offset} is not synced yet");
                return Err(io::Error::new(io::ErrorKind::InvalidInput, what).into());
            }
            let wanted = inner.metadata.segments.iter().filter(|segment| {
                segment.name.first_index >= first_index && segment.name.base_offset < upto_offset
            });
            let segments: Vec<_> = wanted
                .map(|s| (Arc::clone(s), inner.metadata.end_offset_of(s)))
                .collect();
            let base = segments
                .first()
                .map_or(upto_offset, |(segment, _)| segment.name.base_offset);
            (segments, base, inner.metadata.truncation_count)
        };
        let mut whole = Xxh3::new();
        let mut digests = Vec::with_capacity(segments.len());
        let mut segment_bytes = Vec::with_capacity(segments.len());
        for (segment, end) in segments {
            let end_offset = end.min(upto_offset);
            let sealed = segment.with(|body| body.sealed);
            if !sealed {
                self.verify_active_segment(&segment, cuts)?;
            }
            let whole_segment = end_offset == end && sealed;
            let len = if whole_segment {
                segment.len()
            } else {
                let last = self.locate_offset(&segment, end_offset - 1);
                self.mark_damage_on_error(&segment, cuts, last)?.end()
            };
            let mut own = Xxh3::new();
            let hashed = self.hash_segment(&segment, len, &mut [&mut whole, &mut own]);
            self.mark_damage_on_error(&segment, cuts, hashed.map_err(ReadError::Io))?;
            let found = SegmentDigest {
                base_offset: segment.name.base_offset,
                end_offset,
                xxh3: own.digest(),
            };
            if whole_segment {
                self.compare_with_digest_file(&found)?;
            }
            digests.push(found);
            segment_bytes.push(len);
        }
        Ok(GroupDigest {
            base_offset,
            end_offset: upto_offset,
            xxh3: whole.digest(),
            segments: digests,
            segment_bytes,
        })
    }

    /// Checks a sealed segment in full if `found` differs from its digest file or there is none, so that any damage is marked
    /// and repaired.
    fn compare_with_digest_file(&self, found: &SegmentDigest) -> Result<(), ReadError> {
        if self.known_digest(found.base_offset).as_ref() == Some(found) {
            return Ok(());
        }
        match self.check_segment(found.base_offset, &mut |_| true) {
            Ok(checked) => match checked.damage.into_iter().next() {
                Some(range) => Err(ReadError::Corrupt(range)),
                None => Ok(()),
            },
            Err(CheckError::Io(error)) => Err(error.into()),
            // The segment was trimmed or truncated meanwhile.
            Err(_) => Ok(()),
        }
    }

    fn hash_segment(
        &self,
        segment: &Arc<Segment>,
        len: u64,
        into: &mut [&mut Xxh3],
    ) -> io::Result<()> {
        let file = self.open_for_read(segment)?;
        let mut buf = vec![0; 256 << 10];
        let mut pos = 0;
        while pos < len {
            self.owner.check_wanted()?;
            let want = buf
                .len()
                .min(usize::try_from(len - pos).unwrap_or(buf.len()));
            crate::disk::read_exact_at(file.as_ref(), &mut buf[..want], pos)?;
            into.iter_mut().for_each(|hash| hash.update(&buf[..want]));
            pos += want as u64;
        }
        Ok(())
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
