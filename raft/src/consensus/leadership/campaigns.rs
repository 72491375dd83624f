//! Bounds the elections of a node where many Raft groups have no leader, as after a restart of the whole cluster.
//!
//! Unbounded, their timers and pre-votes can take so much CPU that every vote times out and none of them ever succeeds.

use crate::consensus::Groups;

/// Replicas without a leader whose election timers run at a time. An expired timer fires as soon as it runs again.
const TIMERS: usize = 48;
/// Pre-vote requests in flight from one node.
pub(crate) const PRE_VOTES_IN_FLIGHT: usize = 32;

impl Groups {
    /// Gives the next replicas their turn. Called twice per minimum election timeout, with `round` counting up.
    pub(crate) fn rotate_election_timers(&self, round: usize) {
        let mut waiting = self.all();
        waiting.retain(|group| group.awaits_election());
        // Nodes begin at different places, so that they rarely campaign in the same Raft group.
        let first = round
            .wrapping_mul(TIMERS)
            .wrapping_add(self.node_id.0 as usize * waiting.len() / 3);
        let first = first % waiting.len().max(1);
        waiting.rotate_left(first);
        for (position, group) in waiting.iter().enumerate() {
            let is_alone =
                group.with_metrics(|m| m.membership_config.membership().voter_ids().count() == 1);
            group.set_election_timer(position < TIMERS || group.id == 0 || is_alone);
        }
    }
}
