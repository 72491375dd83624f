//! Searches the segments by server time. Retention deletes everything before the answer, so that must be proven.
//!
//! Server times never decrease. So an offset is the answer if the batch before it is older than the time, and the batch at it is not.
//! Each of these two facts comes from a verified batch, a record of the index, or the tail cache. All other headers only guide the
//! search, and are not verified.

use std::ops::Range;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::config::ReadError;
use super::lookup::{HEADER_READ_AHEAD_BYTES, LocatedBatch, header_at};
use super::segment::{FirstStamp, Seek, Segment};
use super::{DamageKind, Journal};
use crate::disk::ReadAheadBuffer;

/// The answer of a search by server time.
pub(super) struct TimeMatch {
    pub offset: u64,
    /// The batch that holds `offset`, if the search has read it.
    pub batch: Option<StampedBatch>,
}

impl TimeMatch {
    pub fn at(offset: u64) -> Self {
        Self {
            offset,
            batch: None,
        }
    }

    /// This answer in a log that begins at `start`.
    pub fn not_below(self, start: u64) -> Self {
        Self {
            offset: self.offset.max(start),
            batch: self.batch.filter(|batch| batch.next_offset() > start),
        }
    }
}

impl Journal {
    /// The offset of the first batch with a timestamp at or after `stamp_us`, or the log end offset. May block to read
    /// segments.
    pub fn offset_for_time(&self, stamp_us: u64) -> Result<u64, ReadError> {
        Ok(self.search_by_server_time(stamp_us)?.offset)
    }

    pub(super) fn search_by_server_time(&self, stamp_us: u64) -> Result<TimeMatch, ReadError> {
        loop {
            let (on_disk, cuts) = {
                let inner = self.inner.lock();
                let shape = &inner.metadata;
                if let Some(found) = inner.tail_cache.offset_for_time(stamp_us) {
                    let found = TimeMatch::at(found.unwrap_or(shape.next_offset()));
                    // The tail cache may still hold trimmed batches.
                    return Ok(found.not_below(shape.start_offset()));
                }
                let end = inner.tail_cache.first_offset();
                let end = end.unwrap_or(shape.next_offset());
                (shape.start_offset()..end, shape.truncation_count)
            };
            let found = self.search_offsets(on_disk, stamp_us, cuts);
            let shape = &self.inner.lock().metadata;
            if shape.truncation_count == cuts {
                return Ok(found?.not_below(shape.start_offset()));
            }
        }
    }

    /// Narrows `open`, whose ends are proven: the retained batches before it are older than `stamp_us`, and those after it are not.
    fn search_offsets(
        &self,
        mut open: Range<u64>,
        stamp_us: u64,
        cuts: u64,
    ) -> Result<TimeMatch, ReadError> {
        let mut at_end = TimeMatch::at(open.end);
        while !open.is_empty() {
            let (segment, end) = self.guess_segment(open.clone(), stamp_us, cuts);
            let Some(segment) = segment else {
                // The offsets were trimmed meanwhile.
                open.start = self.start_offset().max(end);
                continue;
            };
            let found = self.search_segment(&segment, open.start..end, stamp_us);
            let found = self.mark_damage_on_error(&segment, cuts, found)?;
            if found.offset > segment.name.base_offset {
                open.start = found.offset;
            }
            if found.offset < end {
                (open.end, at_end) = (found.offset, found);
            }
        }
        Ok(at_end)
    }

    /// Bisects for the last segment in `open` that seems to begin before the time, or else the first. Also returns its end in `open`.
    fn guess_segment(
        &self,
        mut open: Range<u64>,
        stamp_us: u64,
        cuts: u64,
    ) -> (Option<Arc<Segment>>, u64) {
        let (start, limit) = (open.start, open.end);
        let segment_at = |offset: u64| {
            let shape = &self.inner.lock().metadata;
            let segment = shape.segment_by_offset(offset);
            let end = segment.as_ref().map_or(0, |it| shape.end_offset_of(it));
            (segment, end.clamp(offset + 1, limit))
        };
        // Retention mostly asks for a time before the first segment.
        let (mut guess, mut probe) = (segment_at(open.start), open.start);
        while !open.is_empty() {
            let (segment, end) = segment_at(probe);
            // An unreadable segment is searched last, if the others don't have the answer.
            let is_too_late = |segment: &&Arc<Segment>| {
                let first = self.claimed_first_stamp(segment);
                let first = self.mark_damage_on_error(segment, cuts, first);
                first.map_or(probe > start, |first| first >= stamp_us)
            };
            match segment.as_ref().filter(is_too_late) {
                Some(segment) => open.end = segment.name.base_offset,
                None => (guess, open.start) = ((segment, end), end),
            }
            probe = open.start.midpoint(open.end);
        }
        guess
    }

    /// The server time of the segment's first batch. It may come from a header that is not verified.
    fn claimed_first_stamp(&self, segment: &Arc<Segment>) -> Result<u64, ReadError> {
        let known = segment.with(|body| body.first_stamp);
        if let Some(FirstStamp::Claimed(stamp_us) | FirstStamp::Proven(stamp_us)) = known {
            return Ok(stamp_us);
        }
        let file = self.open_for_read(segment)?;
        let mut window = ReadAheadBuffer::new(file.as_ref());
        let first = header_at(segment, &mut window, 0, segment.name.base_offset, 0)?;
        let stamp_us = first.header.base_timestamp;
        segment.with(|body| {
            *body
                .first_stamp
                .get_or_insert(FirstStamp::Claimed(stamp_us))
        });
        Ok(stamp_us)
    }

    /// The segment's first batch that is not older than `stamp_us`, or else the end of `open`. Proves nothing below `open`.
    fn search_segment(
        &self,
        segment: &Arc<Segment>,
        open: Range<u64>,
        stamp_us: u64,
    ) -> Result<TimeMatch, ReadError> {
        let base_offset = segment.name.base_offset;
        let mut marks = self.damage.of_segment(base_offset).into_iter();
        // The checksums of a foreign segment are valid.
        if let Some(range) = marks.find(|range| range.kind == DamageKind::Foreign) {
            return Err(ReadError::Corrupt(range));
        }
        if segment.with(|body| body.first_timestamp_us()) >= Some(stamp_us) {
            return Ok(TimeMatch::at(base_offset));
        }
        let spot = self.scan_start(segment, Seek::Timestamp(stamp_us))?;
        let file = self.open_for_read(segment)?;
        let mut window = ReadAheadBuffer::new(file.as_ref());
        let (mut pos, mut offset, mut read_ahead) = (spot.pos, spot.offset, 0);
        let (mut older, mut found) = (None::<LocatedBatch>, TimeMatch::at(open.end));
        while offset < open.end {
            let batch = header_at(segment, &mut window, pos, offset, read_ahead)?;
            if batch.header.base_timestamp >= stamp_us {
                let batch = self.verify_located(segment, &mut window, &batch)?;
                found = TimeMatch { offset, batch };
                break;
            }
            // Neighbouring batches tend to be the same size.
            let is_small = batch.header.batch_length < HEADER_READ_AHEAD_BYTES as u64;
            read_ahead = if is_small { HEADER_READ_AHEAD_BYTES } else { 0 };
            (pos, offset) = (batch.end(), batch.next_offset);
            older = Some(batch);
        }
        if let Some(older) = older.filter(|_| found.offset > open.start) {
            self.verify_located(segment, &mut window, &older)?;
        }
        Ok(found)
    }
}
