//! What a producer knows of its user's write quota, and the clock that its delivery timeouts run on.
//!
//! A node that holds a batch back says so on the stream, with the time until it reports again. For a producer that waits for its
//! quota, that time is added to every deadline. The quota is the user's, so all partitions share one clock.

use crate::error::{ClientError, Outcome};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;

/// A timeout within this time after a pause is blamed on the quota.
const BLAMED_FOR: Duration = Duration::from_secs(1);

/// A deadline that moves with the time spent waiting for the quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline(Instant);

#[derive(Debug, Default)]
struct State {
    waits: bool,
    /// The end of the latest pause.
    paused_until: Option<Instant>,
    /// By how much deadlines have moved so far.
    credit: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    state: Mutex<State>,
    /// Bytes per second; 0 until a batch was held back.
    quota: watch::Sender<u64>,
}

impl Throttle {
    pub fn set_waits(&self, waits: bool) {
        self.state.lock().waits = waits;
    }

    pub fn deadline_in(&self, timeout: Duration) -> Deadline {
        let at = Instant::now() + timeout;
        Deadline(at.checked_sub(self.state.lock().credit).unwrap_or(at))
    }

    /// When a deadline passes, unless there are more pauses.
    pub fn instant_of(&self, deadline: Deadline) -> Instant {
        deadline.0 + self.state.lock().credit
    }

    /// A node holds a batch back until then, under a quota of so many bytes per second.
    pub fn pause(&self, until: Instant, quota: u64) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let from = state.paused_until.map_or(now, |known| known.max(now));
        if state.waits {
            state.credit += until.saturating_duration_since(from);
        }
        state.paused_until = Some(until.max(from));
        drop(state);
        self.quota.send_replace(quota);
    }

    /// The quota, once it has held a batch back.
    pub async fn quota(&self) -> u64 {
        let mut quota = self.quota.subscribe();
        // The sender is in `self`, so the wait cannot fail.
        let known = quota.wait_for(|quota| *quota > 0).await;
        known.map_or(0, |quota| *quota)
    }

    /// The error for a timeout that the quota explains.
    pub fn timeout_error(&self) -> Option<ClientError> {
        let until = self.state.lock().paused_until?;
        (until.elapsed() < BLAMED_FOR).then(|| {
            let quota = *self.quota.borrow();
            let message = format!(
                "not stored in time under the user's write quota of {quota} bytes per second"
            );
            let code = Code::ResourceExhausted;
            ClientError::local(code, "QUOTA_EXCEEDED", message, Outcome::Unknown, "")
        })
    }
}
