//! Staleness: how long ago a replica last knew that it was up to date.
//!
//! | replica | awake | asleep |
//! |---|---|---|
//! | leader | now, with a recent round trip to a quorum and a quorum of live nodes; else that round trip, or its waking | now, with a quorum of live nodes; else their last ping replies |
//! | follower | it had applied the leader's commit index, and a majority of nodes answered pings | pings passed to and from the leader's node, and a majority answered |
//!
//! Why must a follower that hears its leader also hear a majority? A leader that is cut off with a minority may still
//! reach it while the others have moved on. A replica that hears a majority is asked for its vote before that happens.
//!
//! This is an estimate for choosing a replica, and nothing relies on it for safety. It ignores message delay, and a
//! deposed leader reports zero until it notices. Linearizable reads use [`Group::linearize`].

use std::time::Duration;

use imprint_proto::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::group::Group;
use super::types::{LogId, TypeConfig, Vote};
use crate::rpc::PeerTable;

/// A replica counts as having readers for this long after the last read.
const READER_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks when a follower was last up to date with its leader, and when it last had a reader.
#[derive(Debug, Default)]
pub(crate) struct Freshness(Mutex<FreshnessState>);

#[derive(Debug, Default)]
struct FreshnessState {
    /// The last time at which this replica was known to be up to date.
    up_to_date_at: Option<Instant>,
    /// A commit index (plus one) from the leader that is not applied yet, and when it arrived. Newer ones do not replace it,
    /// or a follower under load would never reach it.
    unapplied_leader_commit: Option<(u64, Instant)>,
    /// When a reader last asked for the high watermark.
    last_read_at: Option<Instant>,
}

impl Freshness {
    fn record_leader_commit(&self, committed: u64, applied: u64, now: Instant) {
        let mut state = self.0.lock();
        state.record_applied(applied);
        // Already known to lag. A delayed append with an older commit index does not change that.
        if state.unapplied_leader_commit.is_some() {
            return;
        }
        if applied >= committed {
            state.up_to_date_at = Some(now);
        } else {
            state.unapplied_leader_commit = Some((committed, now));
        }
    }

    fn up_to_date_at(&self, applied: u64) -> Option<Instant> {
        let mut state = self.0.lock();
        state.record_applied(applied);
        state.up_to_date_at
    }
}

impl FreshnessState {
    fn record_applied(&mut self, applied: u64) {
        if let Some((_, when)) = self
            .unapplied_leader_commit
            .take_if(|(index, _)| applied >= *index)
        {
            self.up_to_date_at = self.up_to_date_at.max(Some(when));
        }
    }
}

/// The index plus one, or 0 for `None`.
fn next_index(id: Option<&LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

/// Whether the entry is from `term`. Until a leader commits an entry of its own term, its commit index may lag its
/// predecessor's.
fn is_of_term(id: Option<&LogId>, term: u64) -> bool {
    id.is_some_and(|id| id.leader_id.term == term)
}

impl Group {
    pub(super) fn record_read(&self) {
        self.freshness_tracker.0.lock().last_read_at = Some(Instant::now());
    }

    /// Whether a state machine or a consumer on this node waits for commits.
    pub(super) fn has_readers(&self) -> bool {
        let read = self.freshness_tracker.0.lock().last_read_at;
        self.has_state_machine && !self.followers_may_lag
            || read.is_some_and(|read| read.elapsed() < READER_TIMEOUT)
    }

    /// Records the commit index of an AppendEntries request or a heartbeat, if it comes from the current leader and names an entry of the
    /// current term.
    pub(crate) fn record_leader_commit(&self, vote: &Vote, commit: Option<&LogId>) {
        let applied = {
            let metrics = self.metrics.borrow_watched();
            if metrics.vote != *vote || !is_of_term(commit, metrics.current_term) {
                return;
            }
            next_index(metrics.last_applied.as_ref())
        };
        let committed = next_index(commit);
        self.freshness_tracker
            .record_leader_commit(committed, applied, Instant::now());
    }

    /// Whether this replica has caught up with a leader's commit index at least once since it was opened.
    pub(super) fn has_been_up_to_date(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let applied = next_index(metrics.last_applied.as_ref());
        self.freshness_tracker.up_to_date_at(applied).is_some()
    }

    /// When a quorum last accepted a node heartbeat of this leader.
    pub(super) fn last_followed(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        now: Instant,
    ) -> Option<Instant> {
        quorum_time(metrics, now, |id| self.followers.node_heartbeats.latest(id))
    }

    /// How long ago this replica last knew that it was up to date. Zero only on a leader that reaches a quorum. `None` if
    /// unknown: the replica knows no leader, or has not been up to date since it was opened.
    pub fn staleness(&self, peers: &PeerTable) -> Option<Duration> {
        let metrics = self.metrics.borrow_watched();
        let now = Instant::now();
        let age = |then: Instant| now.saturating_duration_since(then);
        let leads =
            self.leads(&metrics) && is_of_term(metrics.last_applied.as_ref(), metrics.current_term);
        let asleep = self.is_asleep();
        // An idle partition's lease runs out, and the node's heartbeats take its place.
        let followed = || self.last_followed(&metrics, now);
        let is_followed = || followed().is_some_and(|at| age(at) < self.usable_lease());
        if leads
            && (asleep || self.has_lease(&metrics) || is_followed())
            && self.reaches_quorum(&metrics)
        {
            return Some(Duration::ZERO);
        }
        let leader = metrics.current_leader?;
        let majority = last_quorum_contact(&metrics, peers, now)?;
        let heard = match (leads, asleep) {
            (true, true) => majority,
            (true, false) => {
                let acked = metrics.last_quorum_acked;
                let acked = acked.and_then(|at| now.checked_sub(at.elapsed()));
                let woke = self.slept_with_quorum_until(&metrics);
                followed().max(acked).max(woke)?
            }
            (false, true) => {
                let membership = metrics.membership_config.membership();
                peers.in_contact(NodeId(membership.get_node(&leader)?.node_id))?
            }
            (false, false) => self
                .freshness_tracker
                .up_to_date_at(next_index(metrics.last_applied.as_ref()))?,
        };
        Some(age(heard.min(majority)).max(Duration::from_millis(1)))
    }
}

/// The latest time since which a majority of each voter set, counting this replica, has answered a ping.
pub(super) fn last_quorum_contact(
    metrics: &RaftMetrics<TypeConfig>,
    peers: &PeerTable,
    now: Instant,
) -> Option<Instant> {
    let membership = metrics.membership_config.membership();
    quorum_time(metrics, now, |id| {
        peers.answered(NodeId(membership.get_node(&id)?.node_id))
    })
}

/// The latest time that a majority of each voter set has reached, given that of each other replica.
fn quorum_time(
    metrics: &RaftMetrics<TypeConfig>,
    now: Instant,
    time_of: impl Fn(u64) -> Option<Instant>,
) -> Option<Instant> {
    let membership = metrics.membership_config.membership();
    let heard = |id: u64| match id == metrics.id {
        true => Some(now),
        false => time_of(id),
    };
    let majorities = membership.get_joint_config().iter().map(|voters| {
        let mut answers: Vec<Option<Instant>> = voters.iter().copied().map(heard).collect();
        answers.sort_unstable_by(|a, b| b.cmp(a));
        answers.get(answers.len() / 2).copied().flatten()
    });
    majorities.min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_is_applied_late_counts_from_when_it_was_heard() {
        let heard = Freshness::default();
        let begin = Instant::now();
        let at = |ms| begin + Duration::from_millis(ms);
        assert_eq!(heard.up_to_date_at(9), None, "nothing was heard yet");
        heard.record_leader_commit(5, 5, at(1));
        assert_eq!(heard.up_to_date_at(5), Some(at(1)));
        // More is always committed than applied, and yet it keeps up.
        heard.record_leader_commit(7, 6, at(2));
        heard.record_leader_commit(9, 6, at(3));
        assert_eq!(heard.up_to_date_at(6), Some(at(1)));
        assert_eq!(heard.up_to_date_at(8), Some(at(2)));
        heard.record_leader_commit(12, 8, at(4));
        heard.record_leader_commit(14, 12, at(5));
        assert_eq!(heard.up_to_date_at(12), Some(at(4)));
        heard.record_leader_commit(11, 12, at(6));
        assert_eq!(heard.up_to_date_at(12), Some(at(4)), "14 is still missing");
    }
}
