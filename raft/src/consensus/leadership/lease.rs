//! The leader's lease. Without it openraft rejects proposals; while a follower keeps it, that follower refuses votes.
//!
//! The lease runs out while a partition is idle, and the next write renews it with a round of heartbeats. That round costs more than
//! the write, so the node answers it itself if pings or node heartbeats show a quorum. The write still needs a quorum to commit, and
//! [`super::Confirmations`] counts only real replies, so no linearizable read rests on such an answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use openraft::{Instant as _, ServerState};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Metrics;
use crate::consensus::Group;
use crate::consensus::freshness::last_quorum_contact;
use crate::consensus::types::Vote;

/// The followers whose next heartbeat is answered without being sent, each with the time at which that expires.
#[derive(Default)]
pub(crate) struct AssumedReplies(Mutex<BTreeMap<u64, Instant>>);

impl AssumedReplies {
    pub(crate) fn take(&self, follower: u64) -> bool {
        let expiry = self.0.lock().remove(&follower);
        expiry.is_some_and(|expiry| Instant::now() < expiry)
    }
}

impl Group {
    /// Ends the lease that this follower keeps for the leader of `vote`, for the rest of the term. False if the replica is that
    /// leader, or has stopped.
    pub(super) async fn end_lease(&self, vote: Vote) -> bool {
        let leader = vote.leader_id.voted_for;
        // A transfer request that names another replica as its target has no other effect.
        let request = TransferLeaderRequest::new(vote, leader, None);
        leader != self.replica && self.raft.handle_transfer_leader(request).await.is_ok()
    }

    /// Ends the lease of a leader that has given no sign. openraft starts a follower with a full lease for its last leader, which
    /// only lease reads need; after a restart of the cluster it would delay every election.
    pub(crate) async fn end_startup_lease(&self) {
        let vote = self.with_metrics(|m| m.vote);
        if vote.committed && !self.has_seen_leader() {
            self.end_lease(vote).await;
        }
    }

    /// Ends the startup lease unless the leader is heard within the minimum election timeout.
    pub(crate) fn limit_startup_lease(self: &Arc<Self>) {
        if !self.with_metrics(|m| m.vote.committed) {
            return;
        }
        let replica = Arc::downgrade(self);
        let patience = Duration::from_millis(self.raft.config().election_timeout_min);
        self.owner().spawn(async move {
            tokio::time::sleep(patience).await;
            if let Some(replica) = replica.upgrade() {
                replica.end_startup_lease().await;
            }
        });
    }

    /// Less than the whole lease, so that openraft's later check passes too.
    pub(crate) fn usable_lease(&self) -> Duration {
        self.lease_duration() * 3 / 4
    }

    /// Whether a quorum has acknowledged this leader recently.
    pub(crate) fn has_lease(&self, metrics: &Metrics) -> bool {
        let configs = metrics.membership_config.membership().get_joint_config();
        let alone = configs.iter().flatten().all(|id| *id == self.replica);
        let acked = metrics.last_quorum_acked;
        alone || acked.is_some_and(|acked| acked.elapsed() < self.usable_lease())
    }

    /// Sends heartbeats until a quorum acknowledges one. False on timeout, or if this replica no longer leads or reaches a quorum.
    pub(crate) async fn renew_lease(&self, deadline: Instant) -> bool {
        let deadline = deadline.min(Instant::now() + self.lease_duration());
        let outcome = |m: &Metrics| match m.state {
            ServerState::Leader if self.has_lease(m) => Some(true),
            ServerState::Leader if self.reaches_quorum(m) => None,
            _ => Some(false),
        };
        let assumed = self.with_metrics(|m| self.followers_to_assume(m));
        *self.followers.assumed_replies.0.lock() = assumed;
        loop {
            self.send_heartbeat();
            let again = deadline.min(Instant::now() + self.lease_duration() / 4);
            let is_renewed = self.wait_for_metrics(again, outcome).await;
            if is_renewed || again == deadline || Instant::now() < again {
                return is_renewed;
            }
        }
    }

    /// None while an entry is uncommitted: followers that answer pings but take no appends must end the lease.
    fn followers_to_assume(&self, m: &Metrics) -> BTreeMap<u64, Instant> {
        let now = Instant::now();
        let is_recent = |heard: Instant| now - heard < self.lease_duration() / 4;
        let may_assume = !self.has_state_machine
            && m.state == ServerState::Leader
            && m.cluster_committed.map(|id| id.index) == m.last_log_index
            && last_quorum_contact(m, &self.peers, now)
                .max(self.last_followed(m, now))
                .is_some_and(is_recent);
        let voters = m.membership_config.membership().voter_ids();
        voters
            .filter(|id| may_assume && *id != self.replica && self.is_reachable(m, *id))
            .map(|id| (id, now + self.lease_duration() / 4))
            .collect()
    }
}
