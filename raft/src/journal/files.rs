//! Opens sealed segments and loads their indexes on demand. [`crate::disk::WarmFiles`] bounds how many stay open.

use std::io;
use std::sync::Arc;

use super::config::ReadError;
use super::integrity::damage::BadRange;
use super::scan::valid_prefix::{ScanDepth, walk_segment};
use super::segment::Segment;
use super::{Journal, JournalState};
use crate::disk::{Cooling, DiskFile, OpenMode};

/// The offset up to which a segment can be read from disk. `truncation_count` reveals a truncation since this was computed.
struct ReadableEnd {
    offset: u64,
    sealed: bool,
    truncation_count: u64,
}

impl JournalState {
    fn readable_end(&self, segment: &Segment) -> ReadableEnd {
        let sealed = segment.with(|body| body.sealed);
        let offset = match sealed {
            true => self.metadata.end_offset_of(segment),
            false => self.end_offset_on_disk(segment),
        };
        ReadableEnd {
            offset,
            sealed,
            truncation_count: self.metadata.truncation_count,
        }
    }

    /// The first index at or after `from` that is not a control entry's, which is the next batch's index.
    fn next_batch_index(&self, from: u64) -> u64 {
        let mut index = from;
        while self.metadata.controls.contains_key(&index) {
            index += 1;
        }
        index
    }
}

impl Journal {
    pub(super) fn index_synced(
        self: &Arc<Self>,
        _segment: &Arc<Segment>,
        _pos: u64,
        _batches: &[imprint_proto::batch::StampedBatch],
    ) {
    }

    /// Returns the segment's file, opening it if necessary.
    pub(super) fn open_for_read(&self, segment: &Arc<Segment>) -> io::Result<Arc<dyn DiskFile>> {
        let (sealed, file) = segment.with(|body| (body.sealed, body.file.clone()));
        let file = match file {
            Some(file) => file,
            None => {
                let mode = if sealed {
                    OpenMode::Read
                } else {
                    OpenMode::Write
                };
                let file = self.io.disk.open(&segment.path(), mode)?;
                segment.with(|body| body.file = Some(Arc::clone(&file)));
                file
            }
        };
        if sealed {
            self.touch_lru(segment);
        }
        Ok(file)
    }

    /// Records a use of a sealed segment in the node's LRU of open files, which may close another. Call this after setting the
    /// segment's file or index, so that the LRU knows of everything that is open.
    pub(super) fn touch_lru(&self, segment: &Arc<Segment>) {
        let bytes = segment.with(|body| body.index_bytes());
        self.io.warm.touch(segment, bytes);
    }

    /// Frees the open files, indexes and cached entries of a closed log. An idle stream may hold the journal for any time, and a
    /// deleted file keeps its disk space while it is open. Blocks.
    pub(super) fn release_files_and_caches(&self) {
        // The write-ahead log syncs through the writer's handles. It reports a failure itself.
        let _ = self.owner.wal().checkpoint_group(self.group);
        self.evict_tail(0);
        let segments = self.inner.lock().metadata.segments.clone();
        for segment in segments {
            drop(segment.with(|body| body.file.take()));
            segment.cool_down();
        }
    }

    /// Builds a segment's sparse index by scanning its batch headers.
    pub(super) fn load_sparse_index(&self, segment: &Arc<Segment>) -> Result<(), ReadError> {
        let file = self.open_for_read(segment)?;
        let index_of = |from, _: &_| Ok(self.inner.lock().next_batch_index(from));
        let mut end = self.inner.lock().readable_end(segment);
        if end.sealed {
            end.offset = self.sealed_end_offset(segment);
        }
        let mut walked = walk_segment(
            file.as_ref(),
            self.group,
            segment.name,
            ScanDepth::Headers,
            index_of,
        )?;
        let ends_well = match end.sealed {
            true => walked.invalid_reason.is_none() && walked.next_offset == end.offset,
            // Past this offset the writer may be appending, so invalid bytes there are no damage.
            false => walked.next_offset >= end.offset,
        };
        // Known damage is no error: the index covers the batches before it, and later reads start from the damage marks.
        let marks = self.damage.of_segment(segment.name.base_offset);
        let known = |range: &BadRange| range.from_offset <= walked.next_offset;
        if !ends_well && !marks.iter().any(known) {
            return Err(ReadError::Corrupt(walked.bad_range(segment, end.offset)));
        }
        if end.sealed && marks.is_empty() {
            self.compare_headers_with_digest(segment, end.offset, &walked)?;
        }
        walked.index.retain(|spot| spot.offset < end.offset);
        walked.index.shrink_to_fit();
        let inner = self.inner.lock();
        if inner.metadata.truncation_count == end.truncation_count {
            segment.with(|body| {
                // Keep an index that was set meanwhile: it may include later appends.
                body.index.get_or_insert(walked.index);
                body.first_timestamp_us = body.first_timestamp_us.or(walked.first_timestamp_us);
            });
        }
        drop(inner);
        if end.sealed {
            self.touch_lru(segment);
        }
        Ok(())
    }
}
