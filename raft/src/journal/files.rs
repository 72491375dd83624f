//! Opens sealed segments on demand. [`crate::disk::WarmFiles`] bounds how many stay open.

use std::io;
use std::sync::Arc;

use super::Journal;
use super::index::Indexer;
use super::segment::Segment;
use crate::disk::{DiskFile, LruEntry, OpenMode};

impl Journal {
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
                if sealed {
                    self.forget_if_replaced(segment, file.as_ref());
                }
                // The writer may have opened it meanwhile.
                segment.with(|body| Arc::clone(body.file.get_or_insert(file)))
            }
        };
        if sealed {
            self.touch_lru(segment);
        }
        Ok(file)
    }

    /// Drops what is known of a sealed segment unless `file` ends as it did before, so that the next read compares it with its digest.
    fn forget_if_replaced(&self, segment: &Segment, file: &dyn DiskFile) {
        let (last, len) = segment.with(|body| (body.last_batch, body.len));
        if !last.is_some_and(|last| last.is_in(file, len)) {
            segment.with(Indexer::forget);
            self.read_ends.forget(segment);
        }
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
        // The write-ahead log writes and syncs through the writer's handles. It reports a failure itself.
        let _ = self.owner.wal().checkpoint_group(self.group);
        self.evict_tail(0);
        let segments = self.inner.lock().metadata.segments.clone();
        for segment in segments {
            drop(segment.with(|body| (body.file.take(), body.active_file.take())));
            segment.cool_down();
        }
    }
}
