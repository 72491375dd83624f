//! Preallocates the active segment with zeros, so that a sync changes no metadata, or with disk space, so that it changes less.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::policy::{Load, Preparation};
use super::{Journal, Segment};
use crate::disk::{DiskFile, OpenMode, SpaceLevel, is_no_space};

/// One preallocation covers this many average group commits, rounded up to [`PREALLOCATION_UNIT_BYTES`]. An append may have to wait for the
/// zeros' sync, so it is kept small.
const PREALLOCATED_COMMITS: u64 = 32;
const PREALLOCATION_UNIT_BYTES: u64 = 64 << 10;

/// A preallocation is at most one unit, or this fraction of the log, so that zeros add little to a small partition.
const LOG_BYTES_PER_PREALLOCATED_BYTE: u64 = 64;
/// A preallocation costs a sync, so one that covers fewer group commits is left out.
const MIN_PREALLOCATED_COMMITS: u64 = 4;

/// Zeros are written in pieces of this size, so that the writer waits for one piece at most.
const ZERO_CHUNK_BYTES: usize = 128 << 10;

static ZEROS: [u8; ZERO_CHUNK_BYTES] = [0; ZERO_CHUNK_BYTES];

impl Journal {
    /// Prepares the file for the commits after `synced`.
    pub(super) fn preallocate_if_needed(
        self: &Arc<Self>,
        segment: &Arc<Segment>,
        file: &dyn DiskFile,
        synced: Range<u64>,
        load: Load,
    ) {
        let (group_bytes, log_bytes) = {
            let inner = self.inner.lock();
            // Only the newest segments count, since this runs after every commit.
            let newest = inner.metadata.segments.iter().rev().take(4);
            let log_bytes = newest.map(|segment| segment.len()).sum();
            (inner.write_queue.recent_commits.avg_bytes, log_bytes)
        };
        let step = step_for(group_bytes, log_bytes).min(self.cfg.zero_step_bytes);
        // When disk space is low, leave it for data.
        if step == 0 || self.io.space.level() != SpaceLevel::Enough {
            return;
        }
        match load.preparation(group_bytes, self.owner.wal().is_in_use()) {
            Preparation::Nothing => {}
            Preparation::Zeros => self.start_zeros_if_needed(segment, step),
            Preparation::Space => self.reserve_space_if_needed(file, synced, step),
        }
    }

    /// Reserves up to a step whenever the file's end has passed a multiple of half as much.
    fn reserve_space_if_needed(&self, file: &dyn DiskFile, synced: Range<u64>, step: u64) {
        // A power of two, so that the multiples stay in place while the step varies.
        let half = (step / 2).max(1).ilog2();
        let to = (synced.end + step).min(self.roll_settings().segment_bytes);
        if synced.start >> half != synced.end >> half && to > synced.end {
            // A failure is ignored here: a later write reports it, or the full disk.
            let _ = file.keep_room(synced.end, to - synced.end);
        }
    }

    /// Starts a preallocation job if at most half a step of zeros is left after the last batch.
    fn start_zeros_if_needed(self: &Arc<Self>, segment: &Arc<Segment>, step: u64) {
        let segment_bytes = self.roll_settings().segment_bytes;
        {
            let mut extent = segment.preallocation.lock();
            let left = extent.zeroed_end.saturating_sub(extent.claimed_end);
            let busy = extent.job_running || extent.stopped;
            let complete = extent.zeroed_end.max(extent.claimed_end) >= segment_bytes;
            if busy || left > step / 2 || complete {
                return;
            }
            extent.job_running = true;
        }
        let (journal, segment) = (Arc::clone(self), Arc::clone(segment));
        let job = move || journal.write_zeros(&segment, step);
        self.io.offload.run(Box::new(job));
    }

    fn write_zeros(self: &Arc<Self>, segment: &Segment, step: u64) {
        let from = {
            let extent = segment.preallocation.lock();
            extent.zeroed_end.max(extent.claimed_end)
        };
        let to = (from + step).min(self.roll_settings().segment_bytes.max(from));
        // Use a separate handle. The kernel reports a failed write once per handle, and the writer's sync must see it too.
        let Ok(file) = self.io.disk.open(&segment.path(), OpenMode::Write) else {
            // Trimmed or dropped meanwhile.
            segment.preallocation.lock().stop();
            return;
        };
        match zero_range(file.as_ref(), segment, from, to) {
            Ok(()) => {
                let mut extent = segment.preallocation.lock();
                extent.job_running = false;
                extent.zeroed_end = extent.zeroed_end.max(to);
            }
            Err(error) => {
                segment.preallocation.lock().stop();
                if is_no_space(&error) {
                    tracing::warn!(%error, "no disk space to preallocate the active segment");
                } else {
                    self.fail(&error.to_string(), Vec::new());
                }
            }
        }
    }
}

/// How much to preallocate at a time; 0 if it would not pay.
fn step_for(group_commit_bytes: u64, log_bytes: u64) -> u64 {
    let limit = (log_bytes / LOG_BYTES_PER_PREALLOCATED_BYTE).max(1);
    let step = (group_commit_bytes * PREALLOCATED_COMMITS)
        .min(limit)
        .next_multiple_of(PREALLOCATION_UNIT_BYTES);
    let pays = step >= group_commit_bytes * MIN_PREALLOCATED_COMMITS;
    if pays { step } else { 0 }
}

/// Writes zeros into a range, but never where the writer has claimed space.
fn zero_range(file: &dyn DiskFile, segment: &Segment, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let extent = segment.preallocation.lock();
        if extent.stopped {
            return Ok(());
        }
        at = at.max(extent.claimed_end);
        let len = ZERO_CHUNK_BYTES
            .min(usize::try_from(to.saturating_sub(at)).unwrap_or(ZERO_CHUNK_BYTES));
        file.write_all_at(&[&ZEROS[..len]], at)?;
        at += len as u64;
        // Otherwise this loop takes the lock again before a waiting writer wakes.
        extent.unlock_fair();
    }
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_a_small_share_of_the_log() {
        const KIB: u64 = 1 << 10;
        for (commit_kib, log_mib, step_kib) in [
            (1, 0, 64),
            (16, 0, 64),
            (16, 64, 512),
            (120, 12, 0),
            (120, 64, 1024),
            (120, 1024, 3840),
        ] {
            assert_eq!(
                step_for(commit_kib * KIB, log_mib * KIB * KIB),
                step_kib * KIB,
                "{commit_kib} {log_mib}"
            );
        }
    }
}
