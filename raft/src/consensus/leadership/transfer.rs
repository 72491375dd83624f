//! Leadership transfer.
//!
//! Once openraft has begun a transfer, the leader takes no writes for the rest of its term, whether or not the target campaigns.
//! So the target is checked first, and a transfer that has not succeeded within one lease ends the term. openraft would campaign
//! then, but not while the election timer is off.

use std::time::Duration;

use imprint_proto::ids::NodeId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::time::Instant;

use crate::consensus::group::{Group, GroupRaft};
use crate::consensus::peer_query::ask_group_state;
use crate::consensus::types::Vote;

impl Group {
    /// Transfers leadership to the voter on `node`, and returns once the request is queued. Returns false, without disturbing
    /// writes, if this replica is not the leader, or if the target may not lead or does not catch up within the maximum
    /// election timeout.
    pub async fn transfer_leader(&self, node: NodeId) -> bool {
        let mut members = self.members().into_iter();
        let Some((target, ..)) = members.find(|(_, at, voter)| *at == node && *voter) else {
            return false;
        };
        if target == self.replica {
            return self.is_leader();
        }
        self.wake();
        self.followers.pacing.hurry();
        // The target campaigns only once its log is known to match in this term. A restarted one that has had only node heartbeats
        // does not know that.
        if !crate::planted::Bug::TransferSkipsHeartbeat.is_planted() {
            self.send_heartbeat();
        }
        let (fit, caught_up) =
            tokio::join!(self.can_transfer_to(node), self.wait_for_catch_up(target));
        let Some(term) = self.leader_term() else {
            return false;
        };
        if !fit || !caught_up || self.raft.trigger().transfer_leader(target).await.is_err() {
            return false;
        }
        self.owner().spawn(step_down_if_transfer_stalls(
            self.raft.clone(),
            self.id,
            (Vote::new_committed(term, self.replica), target),
            self.lease_duration(),
        ));
        true
    }

    async fn can_transfer_to(&self, node: NodeId) -> bool {
        let state = ask_group_state(&self.peers, node, vec![self.id]).await;
        state.is_some_and(|state| state.unfit.is_empty())
    }

    /// Waits up to one lease for `target` to reach the current commit index. The target itself waits for the entries in
    /// flight.
    async fn wait_for_catch_up(&self, target: u64) -> bool {
        let committed = self.with_metrics(|m| m.cluster_committed);
        // If the core has stopped, the wait below returns false.
        let _ = self.raft.trigger().reset_backoff([target]).await;
        self.wait_for_metrics(Instant::now() + self.lease_duration(), |m| {
            match m.replication.as_ref().and_then(|all| all.get(&target)) {
                Some(matched) => (matched.is_some() && *matched >= committed).then_some(true),
                None => Some(false),
            }
        })
        .await
    }
}

/// If the transfer has not completed within `timeout`, steps down by granting the target a vote that it never requested. An
/// ordinary election follows, which this replica may win.
async fn step_down_if_transfer_stalls(
    raft: GroupRaft,
    group: u64,
    (leader, target): (Vote, u64),
    timeout: Duration,
) {
    let vote = Vote::new(leader.leader_id.term + 1, target);
    let wait = raft.wait(Some(timeout));
    let over = wait.metrics(
        |m| m.state != ServerState::Leader || m.current_term >= vote.leader_id.term,
        "the transfer ends",
    );
    if over.await.is_ok() {
        return;
    }
    tracing::warn!(
        group,
        ?timeout,
        "the leadership transfer timed out; stepping down"
    );
    let last_log_id = raft.data_metrics().borrow_watched().last_log;
    // A core that has stopped no longer leads either.
    let _ = raft
        .vote(VoteRequest {
            vote,
            last_log_id,
            leadership_transfer_from: Some(leader),
        })
        .await;
}
