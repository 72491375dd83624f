//! When each follower last confirmed this leader, for linearizable reads.
//!
//! openraft credits a reply with the time of every request that ends at the same entry, also of a commit notice that was made after
//! the reply. A leader that was paused and replaced could so take old replies for new ones. It also counts the answers of
//! [`super::AssumedReplies`].

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

/// By replica id, when the latest request that it accepted was sent.
#[derive(Default)]
pub(crate) struct Confirmations(Mutex<BTreeMap<u64, Instant>>);

impl Confirmations {
    pub(crate) fn record(&self, follower: u64, sent: Instant) {
        let mut all = self.0.lock();
        let latest = all.entry(follower).or_insert(sent);
        *latest = sent.max(*latest);
    }

    pub(crate) fn latest(&self, follower: u64) -> Option<Instant> {
        self.0.lock().get(&follower).copied()
    }

    /// Whether the follower has accepted a request that was sent at or after `time`.
    pub(crate) fn has_confirmed_since(&self, follower: u64, time: Instant) -> bool {
        self.latest(follower) >= Some(time)
    }
}
