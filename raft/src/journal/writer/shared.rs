//! Small writes that are synced together with those of other journals, by the node's write-ahead log.
//!
//! For one group of writes, the write-ahead log's job replaces the journal's own writer job, so the queue's order is kept.

use std::io;
use std::sync::Arc;

use super::{Inner, Journal, Run, Work};
use crate::statelog::wal::{Outcome, Write};

/// Above this, writing the bytes twice costs more than a sync.
const SMALL_BYTES: u64 = 32 << 10;

impl Inner {
    pub(super) fn has_small_write_next(&self) -> bool {
        let queue = &self.queue;
        queue.parked.is_none()
            && queue.unsynced_bytes <= SMALL_BYTES
            && matches!(queue.work.front(), Some(Work::Write { .. }))
    }

    fn next_small_run(&mut self) -> Option<Run> {
        let Work::Write {
            segment,
            pos,
            batch,
        } = self
            .queue
            .work
            .pop_front_if(|work| matches!(work, Work::Write { .. }))?
        else {
            return None;
        };
        Some(self.gather(segment, pos, batch, SMALL_BYTES))
    }
}

impl Journal {
    /// Hands the writer job to the write-ahead log if that is in use and the next step is a small write. Returns whether it
    /// did.
    pub(super) fn share_sync(self: &Arc<Self>) -> bool {
        let shares = self.state.wal.is_in_use() && self.inner.lock().has_small_write_next();
        if shares {
            let journal = Arc::clone(self);
            self.state
                .wal
                .submit(Box::new(move || journal.write_unsynced()));
        }
        shares
    }

    fn write_unsynced(self: Arc<Self>) -> Option<Write> {
        let Some(run) = self.inner.lock().next_small_run() else {
            self.resume();
            return None;
        };
        let (run, file) = self.write(run)?;
        let parts = run
            .batches
            .iter()
            .flat_map(|batch| <[_; 2]>::from(batch.parts()));
        Some(Write {
            group: self.group,
            path: run.segment.path(),
            file: Arc::downgrade(&file),
            pos: run.pos,
            parts: parts.cloned().collect(),
            done: Box::new(move |outcome| {
                let synced = match outcome {
                    Outcome::Durable => Ok(()),
                    Outcome::Failed => Err(io::Error::other("the write-ahead log has failed")),
                    Outcome::Declined => {
                        return Arc::clone(&self.io.offload).run(Box::new(move || {
                            self.complete(run, file.sync_data());
                            self.work();
                        }));
                    }
                };
                self.complete(run, synced);
                self.resume();
            }),
        })
    }
}
