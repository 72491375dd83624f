//! Ends the process after a disk failure, once a best effort was made to record it for the next start.
//!
//! Several threads may fail at once. The first to finish must not exit while another still writes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::Offload;

pub(super) type FailureRecorder = Box<dyn Fn(Option<u64>, &str) + Send + Sync>;

/// How long to wait for a failure to be recorded, and then again for other threads that are recording theirs.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct FailureState {
    failed: AtomicBool,
    recorder: OnceLock<FailureRecorder>,
    /// A thread that runs other jobs while it waits can be here more than once.
    recording_threads: Mutex<Vec<ThreadId>>,
    all_recorded: Condvar,
}

impl FailureState {
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// Sets the callback that records a failure. Only the first call has an effect.
    pub fn set_recorder(&self, words: FailureRecorder) {
        // Only tests share one disk between two `Groups`, and there either callback will do.
        let _ = self.recorder.set(words);
    }

    /// Marks the disk as failed. Nothing is acknowledged afterwards.
    pub fn mark_failed(&self) {
        self.failed.store(true, Ordering::Release);
    }

    /// Records the failure, then waits until other threads have recorded theirs or the timeout passes.
    pub fn record_and_wait(
        self: &Arc<Self>,
        offload: &dyn Offload,
        group: Option<u64>,
        what: &str,
    ) {
        if self.recorder.get().is_none() {
            return;
        }
        let own = thread::current().id();
        self.recording_threads.lock().push(own);
        self.run_recorder(offload, group, what);
        let mut threads = self.recording_threads.lock();
        if let Some(at) = threads.iter().position(|thread| *thread == own) {
            threads.swap_remove(at);
        }
        self.all_recorded.notify_all();
        // The process ends whether or not the wait times out.
        let _ = self.all_recorded.wait_while_for(
            &mut threads,
            |threads| threads.iter().any(|thread| *thread != own),
            RECORD_TIMEOUT,
        );
    }

    /// Runs the callback as a blocking job and waits with a timeout, because the disk may hang.
    fn run_recorder(self: &Arc<Self>, offload: &dyn Offload, group: Option<u64>, what: &str) {
        let (end, what) = (Arc::clone(self), what.to_owned());
        let (tell, told) = std::sync::mpsc::channel();
        offload.run(Box::new(move || {
            if let Some(words) = end.recorder.get() {
                words(group, &what);
            }
            // The receiver is gone if the wait timed out.
            let _ = tell.send(());
        }));
        offload.before_blocking();
        // Best effort: carry on if the job times out or never runs.
        let _ = told.recv_timeout(RECORD_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::super::InlineOffload;
    use super::*;

    #[test]
    fn nobody_ends_the_process_while_another_file_s_last_words_are_written() {
        let (end, said) = (
            Arc::new(FailureState::default()),
            Arc::new(Mutex::new(Vec::new())),
        );
        let both = Arc::new(Barrier::new(2));
        let (words, together) = (Arc::clone(&said), Arc::clone(&both));
        end.set_recorder(Box::new(move |group, _| {
            together.wait();
            if group.is_none() {
                std::thread::sleep(Duration::from_millis(50));
            }
            words.lock().push(group);
        }));
        std::thread::scope(|scope| {
            for group in [None, Some(1)] {
                let (end, said) = (&end, &said);
                scope.spawn(move || {
                    end.mark_failed();
                    end.record_and_wait(&InlineOffload, group, "a sync failed");
                    assert_eq!(said.lock().len(), 2, "the end comes too early");
                });
            }
        });
        assert!(end.has_failed());
    }
}
