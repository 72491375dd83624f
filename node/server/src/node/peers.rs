//! [`Peers`] over the internal RPC, and the transport's timeouts.

use crate::{
    backend::{PeerError, Peers},
    config::NodeConfig,
};
use async_trait::async_trait;
use bytes::Bytes;
use imprint_proto::ids::NodeId;
use imprint_raft::rpc::{CallOptions, Class, PeerTable, RpcConfig, RpcError, Sickness, methods};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The transport's timeouts grow with the election timeout, so that one setting adapts a cluster to a slow network.
pub(super) fn rpc_config(config: &NodeConfig) -> RpcConfig {
    let defaults = RpcConfig::default();
    let liveness_timeout = defaults
        .liveness_timeout
        .max(config.raft.election_timeout_max);
    RpcConfig {
        ping_interval: config.raft.ping_interval,
        liveness_timeout,
        // Two round trips: the dial and the hello.
        connect_timeout: liveness_timeout * 2,
        hello_timeout: liveness_timeout * 2,
        silence_timeout: defaults.silence_timeout.max(liveness_timeout),
        ..defaults
    }
}

/// The way to the other nodes.
pub(super) struct RaftPeers {
    pub table: Arc<PeerTable>,
    pub election_timeout_min: Duration,
}

#[async_trait]
impl Peers for RaftPeers {
    async fn forward(
        &self,
        node: NodeId,
        request: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let relay = self.table.relay_to(node);
        let Some(peer) = self.table.get(relay.unwrap_or(node)) else {
            let detail = "the node's address is unknown".to_string();
            return Err(PeerError::NotSent { node, detail });
        };
        // A paused node still accepts connections, and the call would wait for its hello.
        if relay.is_none() && self.table.answered(node).is_some() && !self.is_alive(node) {
            let detail = "the node does not answer pings".to_owned();
            return Err(PeerError::NotSent { node, detail });
        }
        let begun = Instant::now();
        let turn = peer.bulk_turn(request.iter().map(Bytes::len).sum());
        if tokio::time::timeout(timeout, turn).await.is_err() {
            let detail = "the link to it is saturated".to_owned();
            return Err(PeerError::NotSent { node, detail });
        }
        let options = CallOptions {
            timeout: timeout.saturating_sub(begun.elapsed()),
            class: Class::Bulk,
            compress: false,
        };
        let answer = match relay {
            Some(_) => {
                self.table
                    .start_relayed(node, methods::FORWARD, &request, &options)
                    .await
            }
            None => peer.call(methods::FORWARD, request.into(), options).await,
        };
        answer.map_err(|error: RpcError| {
            let detail = match &error {
                RpcError::Unreachable { reason, .. } => reason.clone(),
                other => other.to_string(),
            };
            if error.outcome_unknown() {
                PeerError::NoAnswer { node, detail }
            } else {
                PeerError::NotSent { node, detail }
            }
        })
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.table.is_alive(node)
    }

    fn cannot_dial_us(&self, node: NodeId) -> bool {
        let patience = self.liveness_timeout() * 2;
        self.is_alive(node)
            && self
                .table
                .in_contact(node)
                .is_none_or(|at| at.elapsed() > patience)
    }

    fn sickness(&self, node: NodeId) -> Option<Sickness> {
        self.table.sickness(node)
    }

    fn is_sidelined(&self) -> bool {
        self.table.is_sidelined()
    }

    fn is_unsteady(&self) -> bool {
        self.table.is_unsteady()
    }

    fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        self.table.relay_to(node)
    }

    fn knows_cut_link(&self) -> bool {
        self.table.knows_cut_link()
    }

    fn has_link(&self, from: NodeId, to: NodeId) -> Option<bool> {
        self.table.has_link(from, to)
    }

    fn liveness_timeout(&self) -> Duration {
        self.table.config().liveness_timeout
    }

    fn set_slow_disk(&self, is_slow: bool) {
        self.table.set_slow_disk(is_slow);
    }

    fn slow_links(&self) -> Vec<(NodeId, String)> {
        let limit = self.election_timeout_min.as_millis();
        let slow = |node| {
            let round_trip = self.table.round_trip(node)?.as_millis();
            let needed = (round_trip * 5 / 2).next_multiple_of(100);
            (round_trip * 2 > limit).then(|| format!(
                "the round trip to node {node} is {round_trip}ms, too long for raft.election_timeout_min = {limit}ms: \
                 on all nodes, set it to {needed}ms or more and raft.election_timeout_max to twice that"
            ))
        };
        let nodes = self.table.nodes().into_iter();
        nodes.filter_map(|node| Some((node, slow(node)?))).collect()
    }

    fn compress_replication(&self, on: bool) {
        self.table.set_replication_compression(on);
    }
}
