//! When each follower last confirmed this leader, for linearizable reads.
//!
//! openraft credits a reply with the time of every request that ends at the same entry, also of a commit notice that was made after
//! the reply. A leader that was paused and replaced could so take old replies for new ones.

use std::collections::{BTreeMap, BTreeSet};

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

    /// Whether a majority of each voter set has accepted a request that `leader` sent at or after `time`.
    pub(crate) fn has_quorum_since(
        &self,
        time: Instant,
        leader: u64,
        sets: &[BTreeSet<u64>],
    ) -> bool {
        let all = self.0.lock();
        let confirms = |id: &&u64| **id == leader || all.get(id).is_some_and(|sent| *sent >= time);
        sets.iter()
            .all(|voters| voters.iter().filter(confirms).count() * 2 > voters.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn only_requests_sent_after_the_read_count_and_each_voter_set_needs_a_majority() {
        let (confirmations, before) = (Confirmations::default(), Instant::now());
        let read = before + Duration::from_secs(1);
        let sets = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, 4])];
        confirmations.record(2, before);
        assert!(!confirmations.has_quorum_since(read, 1, &sets[..1]));
        confirmations.record(2, read);
        confirmations.record(2, before);
        assert!(confirmations.has_quorum_since(read, 1, &sets[..1]));
        assert!(!confirmations.has_quorum_since(read, 1, &sets));
        confirmations.record(4, read);
        assert!(confirmations.has_quorum_since(read, 1, &sets));
    }
}
