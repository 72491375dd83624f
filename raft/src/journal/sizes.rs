//! Lists and sizes of a journal's segments. A log may have tens of thousands, so periodic work asks for a few and a total.

use std::io;
use std::sync::Arc;

use super::log_metadata::LogMetadata;
use super::segment::Segment;
use super::{CheckError, Journal, SegmentInfo};
use crate::disk::offloaded;

/// The number of some segments, and the size of their batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SegmentTotals {
    pub count: usize,
    pub bytes: u64,
}

/// The size of all segments but the last. It is summed again only after the list has changed.
#[derive(Debug, Clone, Copy)]
pub struct ClosedBytes {
    /// The first segment's offset, the number of segments, and [`LogMetadata::truncation_count`].
    list: (u64, usize, u64),
    bytes: u64,
}

impl LogMetadata {
    fn total_bytes(&mut self) -> u64 {
        let (Some(first), Some(last)) = (self.segments.front(), self.segments.back()) else {
            return 0;
        };
        let count = self.segments.len();
        let list = (first.name.base_offset, count, self.truncation_count);
        let known = self.closed_bytes.filter(|known| known.list == list);
        let closed = known.unwrap_or_else(|| ClosedBytes {
            list,
            bytes: self.bytes_of_first(count - 1),
        });
        self.closed_bytes = Some(closed);
        closed.bytes + last.len()
    }

    fn bytes_of_first(&self, count: usize) -> u64 {
        self.segments.range(..count).map(|it| it.len()).sum()
    }

    /// How many segments end at or before `offset`.
    fn segments_before(&self, offset: u64) -> usize {
        let begun = self
            .segments
            .partition_point(|it| it.name.base_offset <= offset);
        match offset < self.next_offset() {
            true => begun.saturating_sub(1),
            false => self.segments.len(),
        }
    }

    fn info(&self, segment: &Arc<Segment>) -> SegmentInfo {
        SegmentInfo {
            base_offset: segment.name.base_offset,
            end_offset: self.end_offset_of(segment),
            bytes: segment.len(),
            sealed: segment.with(|body| body.sealed),
            path: segment.path(),
        }
    }
}

impl Journal {
    /// All segments, in order.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let shape = &self.inner.lock().metadata;
        shape.segments.iter().map(|it| shape.info(it)).collect()
    }

    /// The first `max` segments that end after `offset`.
    pub(crate) fn segments_after(&self, offset: u64, max: usize) -> Vec<SegmentInfo> {
        let shape = &self.inner.lock().metadata;
        let later = shape.segments.range(shape.segments_before(offset)..);
        later.take(max).map(|it| shape.info(it)).collect()
    }

    /// The first `max` segments that end after `offset`, and the totals of those that follow them. Visits none of the latter.
    pub fn oldest_segments(&self, offset: u64, max: usize) -> (Vec<SegmentInfo>, SegmentTotals) {
        let shape = &mut self.inner.lock().metadata;
        let (from, count) = (shape.segments_before(offset), shape.segments.len());
        let to = from.saturating_add(max).min(count);
        let rest = match count - to {
            0 => SegmentTotals::default(),
            count => SegmentTotals {
                count,
                bytes: shape.total_bytes().saturating_sub(shape.bytes_of_first(to)),
            },
        };
        let listed = shape.segments.range(from..to).map(|it| shape.info(it));
        (listed.collect(), rest)
    }

    /// Total size of the batches in all segments.
    pub fn total_bytes(&self) -> u64 {
        self.inner.lock().metadata.total_bytes()
    }

    /// Makes sure that no size is too high, before a size limit deletes anything. Recovery takes the sizes of sealed segments from
    /// their files' lengths, so this reads the digest of each, once.
    ///
    /// # Errors
    /// A segment differs from its digest or has none, and could not be checked.
    pub async fn verify_sizes(self: &Arc<Self>) -> io::Result<()> {
        let unverified: Vec<Arc<Segment>> = {
            let segments = &self.inner.lock().metadata.segments;
            let is_due =
                |it: &&Arc<Segment>| it.with(|body| body.sealed && body.has_unverified_len);
            segments.iter().filter(is_due).cloned().collect()
        };
        // A job for each segment lets the replica close between them.
        for segment in unverified {
            let journal = Arc::clone(self);
            match offloaded(self.io(), move || journal.verify_size(&segment)).await? {
                // The segment was trimmed, truncated or repaired meanwhile.
                Ok(()) | Err(CheckError::NoSegment(_) | CheckError::NotSealed(_)) => {}
                Err(CheckError::Io(error)) => return Err(error),
                Err(stopped @ CheckError::Stopped) => return Err(io::Error::other(stopped)),
            }
        }
        Ok(())
    }

    /// Compares a sealed segment's length with its digest. Unless they agree, checks the whole segment, which marks any damage.
    fn verify_size(&self, segment: &Segment) -> Result<(), CheckError> {
        let (base_offset, changes) = (segment.name.base_offset, *segment.sidecar_lock.lock());
        let digest = self.stored_digest(segment, self.sealed_end_offset(segment));
        let mut proven = digest.map(|digest| digest.bytes);
        if proven != Some(segment.len()) {
            let is_wanted = &mut |_| self.has_segment(base_offset);
            let damage = self.check_segment(base_offset, is_wanted)?.damage;
            let at_end = damage.last().filter(|range| range.to_byte.is_none());
            proven = proven.or(at_end.map(|range| range.from_byte));
        }
        let current = segment.sidecar_lock.lock();
        if *current == changes {
            if let Some(len) = proven.filter(|len| *len < segment.len()) {
                segment.with(|body| body.len = len);
                self.inner.lock().metadata.closed_bytes = None;
            }
            segment.with(|body| body.has_unverified_len = false);
        }
        Ok(())
    }
}
