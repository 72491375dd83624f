//! Follows a member that returns at an address that is not among this node's seeds.
//!
//! The new address comes from the member's hello or, if it cannot reach this node either, from its registration with the
//! controller. It is used only once the member has answered there, so a wrong address never replaces a good one.

use super::Formation;
use crate::support::btree;
use imprint_proto::ids::NodeId;
use imprint_raft::timers;
use std::{convert::Infallible, time::Duration};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

impl Formation {
    /// Probes the other known addresses of unreachable members, forever.
    pub async fn follow_moves(&self, registered: impl Fn(NodeId) -> Option<String>) -> Infallible {
        let peers = &self.parts.peers;
        loop {
            timers::pause(PROBE_INTERVAL).await;
            for node in peers.nodes() {
                let Some(peer) = peers.get(node).filter(|_| !peers.is_alive(node)) else {
                    continue;
                };
                let advertised = peer.hello().map(|hello| hello.peer_address);
                let mut others = btree::set(advertised.into_iter().chain(registered(node)));
                others.remove(&peer.address());
                for address in others {
                    if let Ok(reply) = self.ask(&address).await
                        && reply.node_id == node.0
                    {
                        tracing::info!(%node, address, "a member answers at a new address");
                        self.learn(&address, &reply);
                    }
                }
            }
        }
    }
}
