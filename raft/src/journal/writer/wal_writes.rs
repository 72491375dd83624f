//! Commits that the node's write-ahead log makes durable, and the writing of their segments afterwards.
//!
//! For one commit, the log's job replaces the journal's own writer job, so the queue's order is kept. It writes no segment: the
//! batches stay in memory, in a [`WriteBehind`], until a segment thread writes them in one piece and reserves the space for the next.

use std::io;
use std::sync::Arc;

use super::{GroupCommit, Journal, JournalState, Step, Work};
use crate::disk::{WriteBehind, gate};
use crate::statelog::wal::{UnsyncedWrite, WalOutcome};

/// The space that is reserved after a segment's end: a quarter of its length, or four commits, within these limits. The segment is
/// written whenever half of that is used.
const MIN_RESERVED_BYTES: u64 = 64 << 10;
const MAX_RESERVED_BYTES: u64 = 1 << 20;

impl Journal {
    /// The active segment's file, if the next step is a commit that goes to the write-ahead log. All others sync their segment.
    pub(super) fn file_for_wal_commit(&self, inner: &JournalState) -> Option<Arc<WriteBehind>> {
        let (queue, bytes) = (&inner.write_queue, inner.write_queue.unsynced_bytes);
        let Some(Work::Write { segment, pos, .. }) = queue.work.front() else {
            return None;
        };
        let is_for_wal =
            queue.step_awaiting_space.is_none() && bytes <= self.owner.wal().max_write_bytes();
        let file = segment.with(|body| body.active_file.clone());
        file.filter(|file| is_for_wal && file.can_hold(segment.len().max(*pos)))
    }

    /// Called by the log's job just before a sync, so that the commit has the latest appends.
    pub(super) fn take_wal_commit(self: Arc<Self>) -> Option<UnsyncedWrite> {
        let mut inner = self.inner.lock();
        let Some(file) = self.file_for_wal_commit(&inner) else {
            drop(inner);
            self.continue_writer();
            return None;
        };
        let Some(Step::Write(run)) = inner.next_step(u64::MAX) else {
            unreachable!("a write is next");
        };
        drop(inner);
        let parts = run
            .batches
            .iter()
            .flat_map(|batch| <[_; 2]>::from(batch.parts()));
        // Before the log has the commit, or a checkpoint could pass it by.
        file.hold(run.pos, parts.clone());
        self.io.space.count_written(run.end - run.pos);
        Some(UnsyncedWrite {
            group: self.group,
            path: Arc::clone(&run.segment.path),
            file: Arc::clone(&file),
            pos: run.pos,
            parts: parts.cloned().collect(),
            done: Box::new(move |outcome| self.end_wal_commit(run, file, outcome)),
        })
    }

    fn end_wal_commit(
        self: Arc<Self>,
        run: GroupCommit,
        file: Arc<WriteBehind>,
        outcome: WalOutcome,
    ) {
        let synced = match outcome {
            WalOutcome::Durable => Ok(()),
            WalOutcome::Failed => Err(io::Error::other("the write-ahead log has failed")),
            WalOutcome::Declined => {
                return Arc::clone(&self).io.run_on_segment_thread(move || {
                    // The sync reports any other failure.
                    if let Err(error) = file.flush()
                        && self.io.space.may_pass(&error)
                    {
                        // The log has no copy, so nothing would keep them from being written after this journal's end.
                        file.forget_from(run.pos);
                        return self.wait_for_disk_space(Step::Write(run), &error);
                    }
                    self.sync(run, &file);
                    self.continue_writer();
                });
            }
        };
        let (end, bytes) = (run.end, run.end - run.pos);
        let is_index_due = self.handle_sync_result(run, synced);
        let is_due = file.take_due(end);
        if (is_due || is_index_due)
            && let Ok(admission) = self.owner.admit(gate::Work::Step)
        {
            let journal = Arc::clone(&self);
            self.io.run_admitted(admission, move || {
                file.flush_or_fail(journal.group);
                if is_due {
                    journal.reserve_space(&file, end, bytes);
                }
                if is_index_due {
                    journal.indexer().save_active_beside_writer();
                }
            });
        }
        self.continue_writer();
    }

    /// Reserves the space after `end` if the write-ahead log could take a commit of `commit_bytes`. Blocks.
    pub(super) fn reserve_space(&self, file: &WriteBehind, end: u64, commit_bytes: u64) {
        let bytes = match commit_bytes <= self.owner.wal().max_write_bytes() {
            true => (end / 4)
                .max(4 * commit_bytes)
                .clamp(MIN_RESERVED_BYTES, MAX_RESERVED_BYTES),
            false => 0,
        };
        let to = self.roll_settings().segment_bytes.min(end + bytes);
        file.reserve(end, to, end + bytes / 2);
    }
}
