//! The writer job's wait for more batches, in the node's [`crate::disk::SyncPacer`].
//!
//! The job ends, and whoever takes its ticket out of the pacer continues it: the pacer, or the append that completes the commit.

use std::sync::Arc;

use super::policy::Wait;
use super::{Journal, WriteQueue};

impl Journal {
    /// Parks the writer job if the next commit should wait, which it does only once. Returns whether it did.
    pub(super) fn wait_for_more_batches(self: &Arc<Self>) -> bool {
        {
            let queue = &mut self.inner.lock().write_queue;
            if queue.wait != Wait::NotBegun || !self.expects_more_batches(queue) {
                return false;
            }
            let journal = Arc::clone(self);
            let release = Box::new(move || {
                journal.inner.lock().write_queue.wait = Wait::Over;
                journal.spawn_writer();
            });
            let now_us = self.io.clock.steady_micros();
            queue.wait = Wait::InPacer(self.io.pacer.enter(now_us, release));
        }
        self.io.start_pacer();
        true
    }

    /// Ends the wait if the queue has what it waits for. If this returns true, the caller must continue the writer job.
    pub(super) fn end_wait_if_complete(&self, queue: &mut WriteQueue) -> bool {
        let Wait::InPacer(ticket) = queue.wait else {
            return false;
        };
        let has_ended = !self.expects_more_batches(queue) && self.io.pacer.leave(ticket);
        if has_ended {
            queue.wait = Wait::Over;
        }
        has_ended
    }
}
