//! A log's checkpoint: saves the active segment's index and the producer table, so that a start reads only what came later.
//!
//! Nothing is synced, so an append waits at most for a write to the page cache. A killed process leaves both files there, and the system
//! writes them within its usual half minute. Both can be derived from the log, and a start uses them only if they match it. So a
//! checkpoint that is lost, torn or stale costs only time.
//!
//! The node takes checkpoints by the clock, which keeps their cost independent of a partition's rate.

use super::{Journal, JournalState, LogPos};

/// A checkpoint is due after this many appended bytes, or after more if the producer table is large.
const CHECKPOINT_EVERY_BYTES: u64 = 64 << 10;

/// When a journal's next checkpoint is due.
#[derive(Debug, Default)]
pub(super) struct CheckpointSchedule {
    /// Bytes appended since `due_index` was set.
    appended_bytes: u64,
    /// The entry that a checkpoint has yet to cover.
    due_index: Option<u64>,
    /// The last entry that one covered.
    covered: Option<LogPos>,
}

impl JournalState {
    /// Counts the batch at `index`, which no checkpoint covers.
    pub(super) fn count_for_checkpoint(&mut self, index: u64, bytes: u64) {
        let every = CHECKPOINT_EVERY_BYTES.max(self.producer_persistence.bytes_worth_a_save());
        let schedule = &mut self.checkpoints;
        schedule.appended_bytes += bytes;
        if schedule.appended_bytes >= every {
            (schedule.appended_bytes, schedule.due_index) = (0, Some(index));
        }
    }

    /// The last entry that a checkpoint would cover now, if one is due. The index has only synced entries, the table only committed ones.
    fn due_checkpoint(&self) -> Option<LogPos> {
        let (pointers, schedule) = (&self.metadata.pointers, &self.checkpoints);
        let upto = pointers.committed().min(pointers.synced());
        upto.filter(|_| schedule.due_index.is_some() && upto > schedule.covered)
    }
}

impl Journal {
    /// Whether [`Journal::checkpoint`] has anything to do.
    pub fn is_checkpoint_due(&self) -> bool {
        self.inner.lock().due_checkpoint().is_some()
    }

    /// Takes a checkpoint if one is due. A failure is only logged. Blocks briefly.
    pub fn checkpoint(&self) {
        {
            let mut inner = self.inner.lock();
            let Some(upto) = inner.due_checkpoint() else {
                return;
            };
            inner.checkpoints.covered = Some(upto);
            inner
                .checkpoints
                .due_index
                .take_if(|index| *index <= upto.index);
        }
        self.indexer().save_active_beside_writer();
        if let Err(error) = self.write_recent_producers() {
            tracing::debug!(group = self.group, %error, "the recent producer table could not be saved");
        }
    }
}
