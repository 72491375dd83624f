//! Calls that travel along a route ([`super::routes`]), because the link to their destination is cut.
//!
//! The last relay makes the plain call, so the destination may be of an older release. Each node passes a call on before it reads the
//! next, which keeps their order.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use imprint_proto::{envelope, ids::NodeId};
use tokio::sync::OwnedSemaphorePermit;

use super::routes::MAX_ROUTE_LINKS;
use super::{CallOptions, Class, Hello, PeerTable, Replier, RpcError, methods, status};

/// Their handlers do not depend on which member's connection brings the call.
const RELAYED: [u32; 3] = [methods::FORWARD, methods::APPEND_ENTRIES, methods::SNAPSHOT];

/// The storage id of each member's current volume.
pub type VolumeSource = Arc<dyn Fn(NodeId) -> Option<[u8; 16]> + Send + Sync>;

envelope! {
    /// A call for another node. The reply is a [`RelayReply`].
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct RelayMessage: version 0, compat 0 {
        to: u64,
        /// The volume that the caller expects there. A relay may not know yet that another one was retired.
        storage_id: [u8; 16],
        /// Ends a loop that exists while routes change.
        hops_left: u8,
        method: u32,
        is_urgent: bool,
        timeout_ms: u32,
        payload: Bytes,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct RelayReply: version 0, compat 0 {
        /// Of the process that answered. Only the caller may know that it runs on an older copy of its volume.
        hello: Hello,
        answer: Bytes,
    }
}

type Reply = BoxFuture<'static, Result<Bytes, RpcError>>;

fn not_sent(to: NodeId, reason: &str) -> RpcError {
    RpcError::Unreachable {
        peer: format!("node {to}"),
        reason: reason.to_owned(),
    }
}

impl PeerTable {
    /// Enables [`PeerTable::start_relayed`]. Only the first call counts.
    pub fn set_volume_source(&self, volumes: VolumeSource) {
        self.volumes.get_or_init(|| volumes);
    }

    /// As [`super::RpcPeer::start`], through the peer that [`PeerTable::relay_to`] names.
    pub fn start_relayed(
        &self,
        to: NodeId,
        method: u32,
        parts: &[Bytes],
        options: &CallOptions,
    ) -> BoxFuture<'static, Result<Bytes, RpcError>> {
        let started = match self.volumes.get().and_then(|volume_of| volume_of(to)) {
            None => Err(not_sent(to, "its volume is not registered")),
            Some(storage_id) => self.pass_on(RelayMessage {
                to: to.0,
                storage_id,
                hops_left: MAX_ROUTE_LINKS,
                method,
                is_urgent: options.class == Class::Urgent,
                timeout_ms: u32::try_from(options.timeout.as_millis()).unwrap_or(u32::MAX),
                payload: parts.concat().into(),
            }),
        };
        let check = Arc::clone(&self.context.check);
        // The destination has acted, so the outcome is unknown.
        let discarded = move |reason: String| RpcError::Disconnected {
            peer: format!("node {to}"),
            reason,
        };
        Box::pin(async move {
            let reply = envelope::decode::<RelayReply>(started?.await?);
            let reply = reply.map_err(|error| discarded(error.to_string()))?;
            check(&reply.hello).map_err(|refusal| discarded(refusal.0))?;
            Ok(reply.answer)
        })
    }

    /// Handles [`methods::RELAY`]. The status tells the caller whether the destination may have acted.
    pub(crate) fn serve_relay(&self, payload: Bytes, reply: Replier) {
        let Some((message, reply)) = reply.decode::<RelayMessage>(payload) else {
            return;
        };
        let started = self.pass_on(message);
        tokio::spawn(async move {
            let answer = async { started?.await };
            match answer.await {
                Ok(answer) => reply.ok(vec![answer]),
                Err(e) if e.outcome_unknown() => {
                    reply.error(status::HANDLER_FAILED, &e.to_string())
                }
                Err(e) => reply.error(status::NOT_READY, &e.to_string()),
            }
        });
    }

    fn pass_on(&self, mut message: RelayMessage) -> Result<Reply, RpcError> {
        let to = NodeId(message.to);
        if !RELAYED.contains(&message.method) {
            return Err(not_sent(
                to,
                &format!("method {} is not relayed", message.method),
            ));
        }
        let no_route = || not_sent(to, "no route leads there");
        message.hops_left = message.hops_left.checked_sub(1).ok_or_else(no_route)?;
        let next = self
            .is_alive(to)
            .then_some(to)
            .or_else(|| self.relay_to(to));
        let next = next.ok_or_else(no_route)?;
        let peer = self.get(next).ok_or_else(no_route)?;
        // Raft bounds its own calls, and must not wait for those of clients.
        let permit = match message.method {
            methods::FORWARD => Some(self.relay_permit(next)?),
            _ => None,
        };
        let class = if message.is_urgent {
            Class::Urgent
        } else {
            Class::Bulk
        };
        let options = CallOptions::plain(class, Duration::from_millis(message.timeout_ms.into()));
        let (call, hello) = if next != to {
            (
                peer.start(methods::RELAY, envelope::encode(&message).into(), options),
                None,
            )
        } else {
            let hello = peer
                .hello()
                .filter(|hello| hello.storage_id == message.storage_id);
            let hello = hello.ok_or_else(|| not_sent(to, "it runs on another volume"))?;
            (
                peer.start(message.method, message.payload.into(), options),
                Some(hello),
            )
        };
        Ok(Box::pin(async move {
            let (_permit, answer) = (permit, call.await?);
            Ok(match hello {
                Some(hello) => envelope::encode(&RelayReply { hello, answer }),
                None => answer,
            })
        }))
    }

    fn relay_permit(&self, next: NodeId) -> Result<OwnedSemaphorePermit, RpcError> {
        let permits = self.reports.routes.permits(next);
        let permit = permits.and_then(|permits| permits.try_acquire_owned().ok());
        permit.ok_or_else(|| not_sent(next, "too many relayed calls are in flight"))
    }

    /// Waits until the node is alive or has a route.
    pub(crate) async fn wait_reachable(&self, node: NodeId) -> bool {
        while self.relay_to(node).is_none() {
            let alive = tokio::time::timeout(self.config().ping_interval, self.wait_alive(node));
            if let Ok(is_alive) = alive.await {
                return is_alive;
            }
        }
        true
    }
}
