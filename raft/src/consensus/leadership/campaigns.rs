//! Bounds the elections of a node where many Raft groups have no leader, as after a restart of the whole cluster.
//!
//! Unbounded, their timers and pre-votes can take so much CPU that every vote times out and none of them ever succeeds.

use crate::consensus::Groups;

/// The most leaderless replicas whose election timers run at once, not counting the controller and sole voters. A paused timer
/// that has expired fires when it resumes.
const MAX_RUNNING_ELECTION_TIMERS: usize = 48;
/// The most pre-vote requests that a node has in flight.
pub(crate) const MAX_PRE_VOTES_IN_FLIGHT: usize = 64;

impl Groups {
    /// Runs the election timers of the next [`MAX_RUNNING_ELECTION_TIMERS`] leaderless replicas and pauses the others, except the controller's and
    /// those of sole voters. Called twice per minimum election timeout, with `round` counting up.
    pub(crate) fn rotate_election_timers(&self, round: usize) {
        let mut waiting = self.awake();
        waiting.retain(|group| group.awaits_election());
        // Each node starts at a different position, so that two rarely campaign in the same Raft group.
        let first = round
            .wrapping_mul(MAX_RUNNING_ELECTION_TIMERS)
            .wrapping_add(self.node_id.0 as usize * waiting.len() / 3);
        let first = first % waiting.len().max(1);
        waiting.rotate_left(first);
        for (position, group) in waiting.iter().enumerate() {
            let is_alone =
                group.with_metrics(|m| m.membership_config.membership().voter_ids().count() == 1);
            group.set_election_timer(
                position < MAX_RUNNING_ELECTION_TIMERS || group.id == 0 || is_alone,
            );
        }
    }
}
