//! The leader's heartbeats.
//!
//! One timer per node sends the heartbeats of all Raft groups that are awake. Why not openraft's timer? Its interval is also each
//! heartbeat's timeout, so a round trip longer than the interval would never renew the lease.
//!
//! A leader that cannot reach a quorum sends none. Otherwise it would keep the followers that it does reach from voting, and in
//! a partial partition the connected majority may need their votes. Pings tell it when to resume.
//!
//! No heartbeat is sent while all followers acknowledge appends. Partitions share [`NodeHeartbeats`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use super::{Metrics, is_quorum, node_heartbeat::NodeHeartbeats};
use crate::consensus::{Group, Groups, outbound::Pacing};

/// What a node remembers between two heartbeat intervals.
#[derive(Default)]
pub(crate) struct HeartbeatSchedule {
    visited_all_at: Option<Instant>,
    /// The Raft groups with a state machine that were awake then.
    machines: Vec<u64>,
}

impl Groups {
    /// The replicas that are awake. Partitions are left out if the pace says so.
    pub(crate) fn due_for_heartbeats(&self, schedule: &mut HeartbeatSchedule) -> Vec<Arc<Group>> {
        let is_recent = |at: Instant| at.elapsed() < self.crowd.pace().min_visit_gap;
        if schedule.visited_all_at.is_some_and(is_recent) {
            let machines = schedule.machines.iter().filter_map(|id| self.get(*id));
            return machines.filter(|group| !group.is_asleep()).collect();
        }
        let awake = self.awake();
        self.count_crowd(&awake);
        let machines = awake.iter().filter(|group| group.has_state_machine);
        *schedule = HeartbeatSchedule {
            visited_all_at: Some(Instant::now()),
            machines: machines.map(|group| group.id).collect(),
        };
        awake
    }

    /// Sends a heartbeat in each of these groups that this node leads and whose followers have not answered recently, and resumes
    /// the election timers of woken replicas. Called once per heartbeat interval.
    pub(crate) fn send_heartbeats(&self, awake: &[Arc<Group>]) {
        let pace = self.crowd.pace();
        let after_lingering =
            self.config.heartbeat_interval / 2 + Pacing::linger(self.config.election_timeout_min);
        let mut together = NodeHeartbeats::default();
        for group in awake {
            group.resume_election_timer();
            if !group.is_leader() {
                continue;
            }
            // A partition's commit notice may still linger, and a follower that lacks it would decline a node heartbeat.
            let recently = if group.has_state_machine {
                pace.heartbeat_after
            } else {
                pace.heartbeat_after.max(after_lingering)
            };
            if !(group.was_acknowledged_within(recently) || together.add(group)) {
                group.send_heartbeat();
            }
        }
        together.send(&self.peers);
    }
}

impl Group {
    /// Whether a quorum, and every reachable follower, has acknowledged a request sent within `age`.
    fn was_acknowledged_within(&self, age: Duration) -> bool {
        self.with_metrics(|m| {
            m.last_quorum_acked.is_some_and(|sent| sent.elapsed() < age)
                && m.heartbeat.iter().flatten().all(|(id, sent)| {
                    *id == self.replica
                        || sent.is_some_and(|sent| sent.elapsed() < age)
                        || !self.is_reachable(m, *id)
                })
        })
    }

    /// Sends a heartbeat if this replica is a leader that reaches a quorum. Never waits.
    pub(crate) fn send_heartbeat(&self) {
        if self.is_leader() && !self.is_isolated_leader() {
            // A core that has stopped, or whose queue is full, must not hold up the other groups.
            let _ = tokio::task::unconstrained(self.raft.trigger().heartbeat()).now_or_never();
        }
    }

    /// Whether this is a leader that gets neither acknowledgements nor ping replies from a quorum.
    pub(crate) fn is_isolated_leader(&self) -> bool {
        self.with_metrics(|m| {
            m.state == ServerState::Leader && !self.has_lease(m) && !self.reaches_quorum(m)
        })
    }

    /// Whether the nodes that are alive hold a majority of each voter set.
    pub(crate) fn reaches_quorum(&self, metrics: &Metrics) -> bool {
        is_quorum(metrics, |id| self.is_reachable(metrics, id))
    }
}
