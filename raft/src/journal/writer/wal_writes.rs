//! Small writes that are synced together with those of other journals, by the node's write-ahead log.
//!
//! For one group of writes, the write-ahead log's job replaces the journal's own writer job, so the queue's order is kept.

use std::io;
use std::sync::Arc;

use super::policy::MAX_WAL_WRITE_BYTES;
use super::{GroupCommit, Journal, JournalState, Work};
use crate::statelog::wal::{UnsyncedWrite, WalOutcome};

impl JournalState {
    fn next_small_group_commit(&mut self) -> Option<GroupCommit> {
        let Work::Write {
            segment,
            pos,
            batch,
        } = self
            .write_queue
            .work
            .pop_front_if(|work| matches!(work, Work::Write { .. }))?
        else {
            return None;
        };
        Some(self.collect_group_commit(segment, pos, batch, MAX_WAL_WRITE_BYTES))
    }
}

impl Journal {
    /// Hands the writer job to the write-ahead log if that is in use and the next step is a small write. Returns whether it
    /// did.
    pub(super) fn submit_to_wal(self: &Arc<Self>) -> bool {
        let shares = self.owner.wal().is_in_use()
            && self.has_small_write_next(&self.inner.lock().write_queue);
        if shares {
            let journal = Arc::clone(self);
            self.owner
                .wal()
                .submit(Box::new(move || journal.write_unsynced()));
        }
        shares
    }

    fn write_unsynced(self: Arc<Self>) -> Option<UnsyncedWrite> {
        let Some(run) = self.inner.lock().next_small_group_commit() else {
            self.resume_writer();
            return None;
        };
        let (run, file) = self.write(run)?;
        let parts = run
            .batches
            .iter()
            .flat_map(|batch| <[_; 2]>::from(batch.parts()));
        Some(UnsyncedWrite {
            group: self.group,
            path: Arc::clone(&run.segment.path),
            file: Arc::downgrade(&file),
            pos: run.pos,
            parts: parts.cloned().collect(),
            done: Box::new(move |outcome| {
                let synced = match outcome {
                    WalOutcome::Durable => Ok(()),
                    WalOutcome::Failed => Err(io::Error::other("the write-ahead log has failed")),
                    WalOutcome::Declined => {
                        let journal = Arc::clone(&self);
                        return self.io.node_offload().run(Box::new(move || {
                            journal.handle_sync_result(run, journal.sync_timed(file.as_ref()));
                            journal.run_writer();
                        }));
                    }
                };
                self.handle_sync_result(run, synced);
                self.resume_writer();
            }),
        })
    }
}
