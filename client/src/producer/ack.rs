//! A batch's result, set once and shared by the deliveries of all its messages.

use super::{Delivery, ProduceError};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Where a batch was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoredAt {
    pub base_offset: u64,
    pub timestamp_us: u64,
    pub epoch: u64,
}

/// A batch's result. `Ok(None)` means stored, but the cluster no longer knows the offsets.
pub(super) type BatchResult = Result<Option<StoredAt>, ProduceError>;

/// How a batch ended: with a result, or by being split.
#[derive(Debug)]
pub(super) enum Resolution {
    Completed(BatchResult),
    /// The batch was split. Holds each message's new delivery, by its index in the old batch.
    Split(Vec<Result<Delivery, ProduceError>>),
}

#[derive(Debug)]
pub(super) struct Ack {
    resolution: OnceLock<Resolution>,
    resolved: Notify,
    /// Set once a caller awaits the result, so that the batch can be sent without lingering.
    has_waiter: AtomicBool,
    /// Wakes the partition's sender task when `has_waiter` is set.
    wake_sender: Arc<Notify>,
}

impl Ack {
    pub fn new(wake_sender: Arc<Notify>) -> Ack {
        Ack {
            resolution: OnceLock::new(),
            resolved: Notify::new(),
            has_waiter: AtomicBool::new(false),
            wake_sender,
        }
    }

    pub async fn wait(&self) -> &Resolution {
        loop {
            // Register before checking, so that a result set in between is not missed.
            let given = self.resolved.notified();
            if let Some(fate) = self.resolution.get() {
                return fate;
            }
            if !self.has_waiter.swap(true, Ordering::Relaxed) {
                self.wake_sender.notify_one();
            }
            given.await;
        }
    }

    pub fn is_awaited(&self) -> bool {
        self.has_waiter.load(Ordering::Relaxed)
    }

    /// Sets the result and wakes the waiters. Later calls have no effect.
    pub fn complete(&self, answer: BatchResult) {
        self.set_resolution(Resolution::Completed(answer));
    }

    /// Redirects the deliveries of a split batch to the batches that now hold their messages.
    pub fn redirect_deliveries(&self, moved: Vec<Result<Delivery, ProduceError>>) {
        self.set_resolution(Resolution::Split(moved));
    }

    fn set_resolution(&self, fate: Resolution) {
        let _ = self.resolution.set(fate);
        self.resolved.notify_waiters();
    }

    pub fn is_complete(&self) -> bool {
        self.resolution.get().is_some()
    }
}
