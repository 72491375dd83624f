//! When leadership stays and when it moves: the timing around openraft's elections.
//!
//! Everything here affects availability only. Safety never depends on a timer or on the leader lease: writes are committed by a
//! quorum, and linearizable reads confirm leadership with a new round of heartbeats (ReadIndex).

mod campaigns;
mod confirmations;
mod crowd;
mod cut_links;
mod failover;
mod heartbeat;
mod latest_term;
mod lease;
mod node_heartbeat;
mod pace;
mod progress;
mod sick;
mod sleep;
mod transfer;

use std::time::Duration;

use imprint_proto::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::time::{Instant, timeout_at};

use super::group::Group;
use super::types::TypeConfig;

pub(crate) use campaigns::MAX_PRE_VOTES_IN_FLIGHT;
pub(crate) use confirmations::Confirmations;
pub(crate) use crowd::Crowd;
pub(crate) use heartbeat::HeartbeatSchedule;
pub(crate) use latest_term::LatestTerm;
pub(crate) use lease::AssumedReplies;
pub use progress::ReplicationProgress;
pub(crate) use sick::SickChecks;
pub(crate) use sleep::Quiescence;

pub(super) type Metrics = RaftMetrics<TypeConfig>;

/// Whether the replicas that `counts` selects are a majority of each voter set.
pub(super) fn is_quorum(metrics: &Metrics, counts: impl Fn(u64) -> bool) -> bool {
    let sets = metrics.membership_config.membership().get_joint_config();
    sets.iter()
        .all(|voters| voters.iter().filter(|id| counts(**id)).count() * 2 > voters.len())
}

impl Group {
    /// openraft's leader lease: for this long after hearing from the leader, a follower votes for nobody else.
    pub(super) fn lease_duration(&self) -> Duration {
        Duration::from_millis(self.raft.config().election_timeout_max)
    }

    pub(super) fn with_metrics<T>(&self, read: impl FnOnce(&Metrics) -> T) -> T {
        read(&self.metrics.borrow_watched())
    }

    /// Whether this replica leads, and has heard of no later term.
    pub(super) fn leads(&self, metrics: &Metrics) -> bool {
        metrics.state == ServerState::Leader && self.latest_term.ahead_of(metrics).is_none()
    }

    /// Runs a request of the leader of `term`. `None` if the term has ended and the request is not answered soon after: this replica
    /// may be unable to learn the outcome, because its core waits for the disk or the new leader cannot reach it.
    pub(super) async fn unless_deposed<T>(
        &self,
        term: u64,
        request: impl Future<Output = T>,
    ) -> Option<T> {
        let deposed = async {
            self.latest_term.passes(term).await;
            // Boxed, since this future is part of every request.
            Box::pin(async {
                tokio::time::sleep(self.lease_duration() / 4).await;
                if self.with_metrics(|m| self.latest_term.ahead_of(m).is_none()) {
                    tokio::time::sleep(self.lease_duration()).await;
                }
            })
            .await;
        };
        tokio::select! {
            biased;
            answer = request => Some(answer),
            () = deposed => None,
        }
    }

    /// Waits until `decide` gives an answer; false if the deadline passes or Raft stops first.
    pub(super) async fn wait_for_metrics(
        &self,
        deadline: Instant,
        decide: impl Fn(&Metrics) -> Option<bool>,
    ) -> bool {
        let mut metrics = self.raft.metrics();
        loop {
            if let Some(answer) = decide(&metrics.borrow_watched()) {
                return answer;
            }
            if !matches!(timeout_at(deadline, metrics.changed()).await, Ok(Ok(()))) {
                return false;
            }
        }
    }

    /// Whether a member is this replica, or on a node that is alive.
    pub(super) fn is_reachable(&self, metrics: &Metrics, replica: u64) -> bool {
        let node = metrics.membership_config.membership().get_node(&replica);
        replica == self.replica
            || node.is_some_and(|node| self.peers.is_alive(NodeId(node.node_id)))
    }
}
