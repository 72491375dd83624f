//! Graceful shutdown.
//!
//! 1. New writes are refused; long polls return; replicas decline leadership.
//! 2. Appends in flight complete.
//! 3. Leadership is transferred, so that no client waits for an election.
//! 4. The servers stop accepting and finish the requests in flight.
//! 5. Leadership gained meanwhile is transferred, and forwarded requests are drained.
//! 6. Replicas close and record a clean shutdown.
//!
//! Each step has a timeout. Unfinished work is then aborted as in a crash, which is always safe.

use super::RunningNode;
use crate::support::fan_out::join_all;
use imprint_node_core::Core;
use imprint_raft::rpc::PeerTable;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Appends that were taken end within a round trip; this is patience with a slow disk.
const APPENDS_PATIENCE: Duration = Duration::from_secs(2);
/// A hand-over takes milliseconds; a follower that lags may need longer than it is worth.
const HAND_OVER_PATIENCE: Duration = Duration::from_secs(2);
/// For each wait that may be futile because the peers are stopping too.
const PEER_PATIENCE: Duration = Duration::from_millis(500);
/// Time, beyond a round trip, for replies to be written and for peers to learn of the new leaders.
const QUIET_PERIOD: Duration = Duration::from_millis(50);
/// Between two looks.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// Ends a dropped node's streams, long polls and calls to peers. They run in tasks of their own, which would keep its files open.
pub(super) struct HangUpOnDrop(pub Arc<Core>, pub Arc<PeerTable>);

impl Drop for HangUpOnDrop {
    fn drop(&mut self) {
        self.0.stop_taking_calls();
        self.1.close();
    }
}

impl RunningNode {
    /// Stops the node in good order.
    pub async fn shutdown(mut self) {
        self.finish_appends().await;
        self.hand_over(HAND_OVER_PATIENCE).await;
        self.close_servers().await;
        self.hand_over(PEER_PATIENCE).await;
        self.close_replicas().await;
        self.peers.close();
        self.release().await;
    }

    /// Stops a whole cluster in lockstep, without leadership transfers. Every node answers pings until none sends any, so none
    /// is declared dead.
    pub(crate) async fn shutdown_cluster(mut nodes: Vec<Self>) {
        join_all(nodes.iter().map(Self::finish_appends)).await;
        join_all(nodes.iter_mut().map(Self::close_servers)).await;
        join_all(nodes.iter_mut().map(Self::close_replicas)).await;
        nodes.iter().for_each(|node| node.peers.close());
        join_all(nodes.into_iter().map(Self::release)).await;
    }

    async fn finish_appends(&self) {
        tracing::info!("stopping");
        self.core.stop_taking_calls();
        self.decline_leadership();
        let appends_ended = || self.core.append_bytes_in_flight() == 0;
        wait_until(APPENDS_PATIENCE, appends_ended).await;
    }

    async fn close_servers(&mut self) {
        self.close.send_replace(true);
        let servers = std::mem::take(&mut self.servers).join_all();
        let in_time = tokio::time::timeout(self.config.shutdown_grace, servers).await;
        if in_time.is_err() {
            tracing::warn!("requests in flight were aborted");
        }
    }

    async fn close_replicas(&mut self) {
        self.drain_forwards().await;
        self.background.abort_all();
        // Nobody watches the disk any more: what waits for room gives up.
        self.io.space.close();
        self.groups.shutdown().await;
    }

    async fn release(self) {
        self.rpc.close().await;
        self.storage.close().await;
        tracing::info!("stopped");
    }

    fn decline_leadership(&self) {
        for group in self.groups.all() {
            group.decline_leadership();
        }
    }

    fn is_alone(&self) -> bool {
        self.peers.alive().is_empty()
    }

    /// Waits until no forwarded request has been in flight for a quiet period. A write that is refused is retried by the peer;
    /// one whose connection closes has an unknown outcome.
    async fn drain_forwards(&self) {
        let deadline = Instant::now() + PEER_PATIENCE;
        let round_trip = self
            .peers
            .alive()
            .into_iter()
            .filter_map(|node| self.peers.round_trip(node))
            .max();
        let quiet = QUIET_PERIOD + round_trip.unwrap_or_default();
        let mut forwards = self.forwards.clone();
        while !self.is_alone() && Instant::now() < deadline {
            let in_flight = *forwards.borrow_and_update();
            tokio::time::sleep_until(deadline.min(Instant::now() + quiet)).await;
            if in_flight == 0 && !forwards.has_changed().unwrap_or(false) {
                return;
            }
        }
    }

    /// Repeats until nothing more can be transferred: an election or transfer in progress may still make this node a leader.
    async fn hand_over(&self, patience: Duration) {
        let deadline = Instant::now() + patience;
        while Instant::now() < deadline && self.hand_over_once(deadline).await {
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Asks another replica of each group led here to take over, and waits until it leads. True if another round may help.
    async fn hand_over_once(&self, deadline: Instant) -> bool {
        // Replicas may have opened since.
        self.decline_leadership();
        let led = self.core.node.led_replicas();
        let asked = join_all(led.iter().map(|replica| replica.step_down()));
        let asked: Vec<bool> = match tokio::time::timeout_at(deadline, asked).await {
            Ok(asked) => asked,
            Err(_) => return false,
        };
        let handed: Vec<_> = led
            .iter()
            .zip(asked)
            .filter_map(|(replica, asked)| asked.then_some(replica))
            .collect();
        let moved = || self.is_alone() || handed.iter().all(|replica| !replica.is_leader());
        wait_until(deadline.saturating_duration_since(Instant::now()), moved).await;
        // A leader steps down on the vote request. The successor's first append, sent to all replicas, announces that it won.
        let known = || self.is_alone() || handed.iter().all(|replica| replica.leader().is_some());
        wait_until(PEER_PATIENCE, known).await;
        !handed.is_empty()
    }
}

async fn wait_until(patience: Duration, done: impl Fn() -> bool) {
    let deadline = Instant::now() + patience;
    while !done() && Instant::now() < deadline {
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
