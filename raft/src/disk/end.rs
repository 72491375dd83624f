//! Ends the process after a disk failure, once a best effort was made to record it for the next start.
//!
//! Several threads may fail at once. The first to finish must not exit while another still writes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::Offload;

pub(super) type LastWords = Box<dyn Fn(Option<u64>, &str) + Send + Sync>;

/// How long a failed disk may take to keep the last words; as long again is waited for those of others.
const LAST_WORDS_WAIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct End {
    failed: AtomicBool,
    last_words: OnceLock<LastWords>,
    speaking: Mutex<u32>,
    quiet: Condvar,
}

impl End {
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Acquire)
    }

    /// The first caller is heard, later ones are not.
    pub fn set_last_words(&self, words: LastWords) {
        // Two registries on one disk can only be a test's; the first one's groups are as good.
        let _ = self.last_words.set(words);
    }

    /// From here on nothing is acknowledged.
    pub fn note(&self) {
        self.failed.store(true, Ordering::Release);
    }

    /// Has the last words said, and returns when nobody speaks any more or time is up.
    pub fn come(self: &Arc<Self>, offload: &dyn Offload, group: Option<u64>, what: &str) {
        if self.last_words.get().is_none() {
            return;
        }
        *self.speaking.lock() += 1;
        self.speak(offload, group, what);
        let mut speaking = self.speaking.lock();
        *speaking -= 1;
        if *speaking == 0 {
            self.quiet.notify_all();
            return;
        }
        // Time being up is as good an end.
        let _ = self
            .quiet
            .wait_while_for(&mut speaking, |speaking| *speaking > 0, LAST_WORDS_WAIT);
    }

    /// Elsewhere and with a limit: the disk may hang.
    fn speak(self: &Arc<Self>, offload: &dyn Offload, group: Option<u64>, what: &str) {
        let (end, what) = (Arc::clone(self), what.to_owned());
        let (tell, told) = std::sync::mpsc::channel();
        offload.run(Box::new(move || {
            if let Some(words) = end.last_words.get() {
                words(group, &what);
            }
            // Nobody listens any more when it took too long.
            let _ = tell.send(());
        }));
        offload.before_blocking();
        // An offload that never ran it says nothing either.
        let _ = told.recv_timeout(LAST_WORDS_WAIT);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::super::InlineOffload;
    use super::*;

    #[test]
    fn nobody_ends_the_process_while_another_file_s_last_words_are_written() {
        let (end, said) = (Arc::new(End::default()), Arc::new(Mutex::new(Vec::new())));
        let both = Arc::new(Barrier::new(2));
        let (words, together) = (Arc::clone(&said), Arc::clone(&both));
        end.set_last_words(Box::new(move |group, _| {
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
                    end.note();
                    end.come(&InlineOffload, group, "a sync failed");
                    assert_eq!(said.lock().len(), 2, "the end comes too early");
                });
            }
        });
        assert!(end.has_failed());
    }
}
