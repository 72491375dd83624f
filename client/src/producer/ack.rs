//! The answer to a batch, given once and read by each of its messages.

use super::{Delivery, ProduceError};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Where a batch was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stored {
    pub base_offset: u64,
    pub timestamp_us: u64,
    pub epoch: u64,
}

/// Stored, perhaps at a place that the cluster no longer remembers; or not known to be.
pub(super) type Answer = Result<Option<Stored>, ProduceError>;

/// What became of a batch.
#[derive(Debug)]
pub(super) enum Fate {
    Answered(Answer),
    /// It was split; this is where each of its messages went.
    Moved(Vec<Result<Delivery, ProduceError>>),
}

/// See the module's text.
#[derive(Debug)]
pub(super) struct Ack {
    answer: OnceLock<Fate>,
    given: Notify,
    /// Whether somebody waits, so that the batch shouldn't.
    wanted: AtomicBool,
    /// The lane's, to say so.
    wake: Arc<Notify>,
}

impl Ack {
    pub fn new(wake: Arc<Notify>) -> Ack {
        Ack {
            answer: OnceLock::new(),
            given: Notify::new(),
            wanted: AtomicBool::new(false),
            wake,
        }
    }

    pub async fn wait(&self) -> &Fate {
        loop {
            // Created before looking, so that an answer in between is not missed.
            let given = self.given.notified();
            if let Some(fate) = self.answer.get() {
                return fate;
            }
            if !self.wanted.swap(true, Ordering::Relaxed) {
                self.wake.notify_one();
            }
            given.await;
        }
    }

    pub fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Only the first answer counts.
    pub fn give(&self, answer: Answer) {
        self.decide(Fate::Answered(answer));
    }

    /// The batch was split: its messages are answered by other batches.
    pub fn forward(&self, moved: Vec<Result<Delivery, ProduceError>>) {
        self.decide(Fate::Moved(moved));
    }

    fn decide(&self, fate: Fate) {
        let _ = self.answer.set(fate);
        self.given.notify_waiters();
    }

    pub fn is_given(&self) -> bool {
        self.answer.get().is_some()
    }
}
