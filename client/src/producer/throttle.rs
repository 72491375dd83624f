//! Tracks quota throttling, and extends delivery deadlines by the time spent throttled.
//!
//! A node that delays a batch sends a notice on the stream, with the time until its next notice. If the producer is set to
//! wait for its quota, that time is added to every deadline. The quota is per user, so all partitions share this state.

use crate::error::{ClientError, Outcome};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::Code;

/// A timeout this soon after a throttling pause is reported as `QUOTA_EXCEEDED`.
const QUOTA_ERROR_WINDOW: Duration = Duration::from_secs(1);

/// A delivery deadline that is extended by time spent waiting for the quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline(Instant);

#[derive(Debug, Default)]
struct State {
    extends_deadlines: bool,
    /// The end of the latest throttling pause.
    paused_until: Option<Instant>,
    /// Total time added to deadlines so far.
    total_extension: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Throttle {
    state: Mutex<State>,
    /// The write quota in bytes per second; 0 until a batch is throttled.
    quota: watch::Sender<u64>,
}

impl Throttle {
    pub fn set_extends_deadlines(&self, waits: bool) {
        self.state.lock().extends_deadlines = waits;
    }

    pub fn deadline_in(&self, timeout: Duration) -> Deadline {
        let at = Instant::now() + timeout;
        Deadline(
            at.checked_sub(self.state.lock().total_extension)
                .unwrap_or(at),
        )
    }

    /// The instant at which `deadline` expires, given the throttling so far.
    pub fn instant_of(&self, deadline: Deadline) -> Instant {
        deadline.0 + self.state.lock().total_extension
    }

    /// Records that a node delays a batch until `until`, under a quota of `quota` bytes per second.
    pub fn record_pause(&self, until: Instant, quota: u64) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let from = state.paused_until.map_or(now, |known| known.max(now));
        if state.extends_deadlines {
            state.total_extension += until.saturating_duration_since(from);
        }
        state.paused_until = Some(until.max(from));
        drop(state);
        self.quota.send_replace(quota);
    }

    /// Waits until a batch has been throttled, and returns the quota.
    pub async fn wait_for_quota(&self) -> u64 {
        let mut quota = self.quota.subscribe();
        // The sender is in `self`, so the wait cannot fail.
        let known = quota.wait_for(|quota| *quota > 0).await;
        known.map_or(0, |quota| *quota)
    }

    /// `QUOTA_EXCEEDED` if the producer is being throttled or just was. Reported instead of a plain timeout.
    pub fn timeout_error(&self) -> Option<ClientError> {
        let until = self.state.lock().paused_until?;
        (until.elapsed() < QUOTA_ERROR_WINDOW).then(|| {
            let quota = *self.quota.borrow();
            let message = format!(
                "not stored in time under the user's write quota of {quota} bytes per second"
            );
            let code = Code::ResourceExhausted;
            ClientError::local(code, "QUOTA_EXCEEDED", message, Outcome::Unknown, "")
        })
    }
}
