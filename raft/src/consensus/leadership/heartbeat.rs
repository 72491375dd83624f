//! The leader's heartbeats and its lease.
//!
//! One timer per node sends the heartbeats of all Raft groups that are awake. Why not openraft's timer? Its interval is also each
//! heartbeat's timeout, so a round trip longer than the interval would never renew the lease.
//!
//! A leader that cannot reach a quorum sends none. Otherwise it would keep the followers that it does reach from voting, and in
//! a partial partition the connected majority may need their votes. Pings tell it when to resume.
//!
//! No heartbeat is sent while all followers acknowledge appends. A crowded node sends [`NodeHeartbeats`] instead.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use openraft::{Instant as _, ServerState};
use tokio::time::Instant;

use super::{Metrics, node_heartbeat::NodeHeartbeats};
use crate::consensus::{Group, Groups, outbound::Pacing};

/// A node is crowded while it leads more than this many Raft groups that are awake. Their heartbeats would take a noticeable share
/// of a core.
const MANY_AWAKE_LEADERS: usize = 32;

impl Groups {
    /// The replicas that are awake, and whether the node is crowded.
    pub(crate) fn awake(&self) -> (Vec<Arc<Group>>, bool) {
        let awake = self.select(|group| !group.is_asleep());
        let mut led = awake.iter().filter(|group| group.is_leader());
        let is_crowded = led.nth(MANY_AWAKE_LEADERS).is_some();
        (awake, is_crowded)
    }

    /// Sends a heartbeat in each awake group that this node leads and whose followers have not answered recently, and resumes
    /// the election timers of woken replicas. Called once per heartbeat interval.
    pub(crate) fn send_heartbeats(&self) {
        let (awake, is_crowded) = self.awake();
        let linger = Pacing::linger(self.config.election_timeout_min);
        let recently = match is_crowded {
            true => self.config.election_timeout_max / 4,
            false => self.config.heartbeat_interval / 2,
        };
        let mut together = NodeHeartbeats::default();
        for group in &awake {
            group.resume_election_timer();
            if !group.is_leader() {
                continue;
            }
            let standby = group.standby();
            group.pacing.set(linger, standby, is_crowded);
            let age = |id| match standby == Some(id) {
                true => recently.max(self.config.heartbeat_interval / 2 + linger),
                false => recently,
            };
            if !(group.was_acknowledged_within(age) || is_crowded && together.add(group)) {
                group.send_heartbeat();
            }
        }
        together.send(&self.peers);
    }
}

impl Group {
    /// Whether a quorum, and every reachable follower, has acknowledged a request sent within its `age`.
    fn was_acknowledged_within(&self, age: impl Fn(u64) -> Duration) -> bool {
        self.with_metrics(|m| {
            m.last_quorum_acked
                .is_some_and(|sent| sent.elapsed() < age(self.replica))
                && m.heartbeat.iter().flatten().all(|(id, sent)| {
                    *id == self.replica
                        || sent.is_some_and(|sent| sent.elapsed() < age(*id))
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

    /// Whether the nodes that answer pings hold a majority of each voter set.
    pub(crate) fn reaches_quorum(&self, metrics: &Metrics) -> bool {
        let configs = metrics.membership_config.membership().get_joint_config();
        configs.iter().all(|voters| {
            let reached = voters.iter().filter(|id| self.is_reachable(metrics, **id));
            reached.count() * 2 > voters.len()
        })
    }

    /// Whether a quorum has acknowledged this leader recently. It allows less than the whole lease, so that openraft's later
    /// check passes too.
    pub(crate) fn has_lease(&self, metrics: &Metrics) -> bool {
        let configs = metrics.membership_config.membership().get_joint_config();
        let alone = configs.iter().flatten().all(|id| *id == self.replica);
        let acked = metrics.last_quorum_acked;
        alone || acked.is_some_and(|acked| acked.elapsed() < self.lease_duration() * 3 / 4)
    }

    /// Sends heartbeats until a quorum acknowledges one; openraft rejects proposals without that lease. False on
    /// timeout, or if this replica no longer leads or reaches a quorum.
    pub(crate) async fn renew_lease(&self, deadline: Instant) -> bool {
        let deadline = deadline.min(Instant::now() + self.lease_duration());
        let outcome = |m: &Metrics| match m.state {
            ServerState::Leader if self.has_lease(m) => Some(true),
            ServerState::Leader if self.reaches_quorum(m) => None,
            _ => Some(false),
        };
        loop {
            self.send_heartbeat();
            let again = deadline.min(Instant::now() + self.lease_duration() / 4);
            let is_renewed = self.wait_for_metrics(again, outcome).await;
            if is_renewed || again == deadline || Instant::now() < again {
                return is_renewed;
            }
        }
    }
}
