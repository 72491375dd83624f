//! Repairs the active segment from the tail cache.
//!
//! The newest batches are served from memory, so their loss on disk would go unnoticed until the next start. A digest request
//! or a failed adoption reads the file: cached batches are rewritten, which needs no other replica, and the rest is marked as damaged.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use imprint_proto::batch::StampedBatch;

use crate::disk::{DiskFile, is_no_space, read_exact_at};
use crate::journal::config::ReadError;
use crate::journal::segment::Segment;
use crate::journal::writer::Work;
use crate::journal::{DamageKind, Journal, JournalState, Pace};

impl Journal {
    /// As [`Journal::verify_active_segment`], if the segment with `offset` is the active one.
    pub(crate) fn verify_if_active(self: &Arc<Self>, offset: u64) -> Result<(), ReadError> {
        let (segment, cuts) = {
            let shape = &self.inner.lock().metadata;
            (shape.segment_by_offset(offset), shape.truncation_count)
        };
        let active = segment.filter(|segment| !segment.with(|body| body.sealed));
        active.map_or(Ok(()), |segment| {
            self.verify_active_segment(&segment, cuts, &mut |_| true)
        })
    }

    /// Verifies the synced part of the active segment on disk, and queues a rewrite from the tail cache if it is damaged.
    /// `cuts` is the truncation count from before the call. Blocks; reads the whole segment.
    pub(in crate::journal) fn verify_active_segment(
        self: &Arc<Self>,
        segment: &Arc<Segment>,
        cuts: u64,
        pace: Pace<'_>,
    ) -> Result<(), ReadError> {
        let (end, in_memory) = {
            let inner = self.inner.lock();
            let end = inner
                .metadata
                .end_offset_of(segment)
                .min(inner.metadata.pointers.synced_offset().get());
            (end, inner.end_offset_on_disk(segment))
        };
        let Some(bad) = self.scan_for_damage(segment, end, pace)?.into_iter().next() else {
            return Ok(());
        };
        // Queue the rewrite before marking damage, so that the cached batches are on disk when the repair of the rest begins.
        self.enqueue(vec![Self::rewrite_from_cache_work()]);
        let is_lost_here = bad.from_offset < in_memory;
        if !is_lost_here && bad.kind == DamageKind::Unreadable {
            // Only another check shows whether the rewrite helped.
            self.note_check(&segment.path(), Some(&io::Error::other(bad.found.clone())));
        }
        let damaged = Err(ReadError::Corrupt(bad));
        match is_lost_here {
            true => self.mark_damage_on_error(segment, cuts, damaged),
            false => damaged,
        }
    }

    /// The work item that rewrites the active segment's cached batches wherever the file differs from them.
    fn rewrite_from_cache_work() -> Work {
        Work::FileOp(Box::new(|journal| {
            let Some((segment, file)) = journal.active_file_if_open() else {
                return Ok(());
            };
            let kept = journal.inner.lock().cached_batches_of(&segment);
            let bytes = match rewrite_differing_batches(file.as_ref(), &kept) {
                Err(error) if is_no_space(&error) => {
                    tracing::error!(
                        group = journal.group, path = %segment.path().display(), %error,
                        "the active segment has lost batches, and there is no disk space to rewrite them"
                    );
                    return Ok(());
                }
                written => written?,
            };
            if bytes > 0 {
                journal.io.watch.rewritten_segments.fetch_add(1, Relaxed);
                tracing::error!(
                    group = journal.group, path = %segment.path().display(), bytes,
                    "the active segment had lost batches; they were rewritten from memory"
                );
            }
            Ok(())
        }))
    }
}

impl JournalState {
    /// A segment's synced batches in the tail cache, newest first, each with its byte position in the file.
    pub(in crate::journal) fn cached_batches_of(
        &self,
        segment: &Segment,
    ) -> Vec<(u64, StampedBatch)> {
        let (mut pos, end) = (segment.len(), self.metadata.end_offset_of(segment));
        let own = self.tail_cache.batches().rev();
        let own = own.skip_while(|batch| batch.base_offset() >= end);
        let own = own.take_while(|batch| batch.base_offset() >= segment.name.base_offset);
        let placed = own.map_while(|batch| {
            pos = pos.checked_sub(batch.len())?;
            Some((pos, batch.clone()))
        });
        let synced = |batch: &StampedBatch| {
            batch.next_offset() <= self.metadata.pointers.synced_offset().get()
        };
        placed.filter(|(_, batch)| synced(batch)).collect()
    }
}

/// Writes the batches that differ from the file's content, syncs, and returns the number of bytes written.
fn rewrite_differing_batches(
    file: &dyn DiskFile,
    batches: &[(u64, StampedBatch)],
) -> io::Result<u64> {
    let mut written = 0;
    for (pos, batch) in batches {
        let wanted = batch.to_contiguous();
        let mut found = vec![0; wanted.len()];
        let is_there = read_exact_at(file, &mut found, *pos).is_ok() && found == wanted;
        if !is_there {
            file.write_all_at(&[&wanted], *pos)?;
            written += batch.len();
        }
    }
    if written > 0 {
        file.sync_data()?;
    }
    Ok(written)
}
