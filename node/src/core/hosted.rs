//! Partition access for clients that route by themselves, as Kafka's do: writes are never forwarded.
//!
//! Nothing here checks rights.

use super::{
    CONTROLLER, Core, Polled,
    produce::pipeline::Pipeline,
    routing::{
        leader::linearize_failure,
        lookup::{Found, partition_in},
    },
};
use crate::{
    backend::Replica,
    controller::is_internal,
    failure::{Failure, Reason},
    forward::ops::ReplicaState,
    permits::Budget,
    request::CallContext,
};
use imprint_proto::{ids::NodeId, v1};
use std::sync::{Arc, atomic::Ordering};

/// A partition with its replica on this node.
pub(crate) struct Hosted {
    pub found: Found,
    pub replica: Arc<dyn Replica>,
}

impl Hosted {
    /// After this, the replica's commit point covers every acknowledged write.
    pub async fn confirm_leadership(&self, context: &CallContext) -> Result<(), Failure> {
        self.replica
            .linearize(context.deadline)
            .await
            .map_err(linearize_failure)
    }
}

impl Core {
    /// A partition of a user's topic. A leader always knows its topic, so the controller is asked only after a start.
    pub(crate) async fn user_partition(
        &self,
        topic: &str,
        index: u32,
        context: &CallContext,
    ) -> Result<Found, Failure> {
        if is_internal(topic) {
            return Err(Failure::topic_not_found(topic));
        }
        if self.knows_topics() {
            return partition_in(&self.controller(), topic, index);
        }
        Box::pin(self.router.find(topic, index, context)).await
    }

    pub(crate) fn hosted(&self, found: Found) -> Result<Hosted, Failure> {
        let replica = self.node.open_replica(found.group())?;
        Ok(Hosted { found, replica })
    }

    /// Whether this node has caught up with the controller since it started.
    pub(crate) fn knows_topics(&self) -> bool {
        self.router.knows_topics.load(Ordering::Acquire)
    }

    /// Waits until this node knows every topic that exists now.
    pub(crate) async fn refresh_topics(&self, context: &CallContext) -> Result<(), Failure> {
        let refresh = Box::pin(self.router.catch_up_with_controller(context));
        let refreshed = tokio::time::timeout_at(context.deadline, refresh).await;
        refreshed.unwrap_or_else(|_| {
            Err(Failure::new(
                Reason::NotReady,
                "the controller did not answer",
            ))
        })
    }

    /// The controller's leader, as far as this node knows.
    pub(crate) fn known_controller_leader(&self) -> Option<NodeId> {
        self.node.replica(CONTROLLER)?.leader()
    }

    /// The state of a replica on any node. Asking does not wake an idle Raft group.
    pub(crate) async fn replica_state(
        &self,
        found: &Found,
        node: NodeId,
        context: &CallContext,
    ) -> Result<ReplicaState, Failure> {
        self.router.state_at(found, node, context).await
    }

    /// Reads by Poll's rules, without waiting for new messages.
    pub(crate) async fn read_hosted(
        &self,
        hosted: &Hosted,
        offset: u64,
        max_bytes: u64,
        isolation: v1::Isolation,
        context: &CallContext,
    ) -> Result<Polled, Failure> {
        let request = v1::PollRequest {
            topic: hosted.found.topic.name.clone(),
            partition: hosted.found.index,
            isolation: isolation.into(),
            position: Some(v1::Position {
                at: Some(v1::position::At::Offset(offset)),
            }),
            max_bytes: u32::try_from(max_bytes.max(1)).unwrap_or(u32::MAX),
            ..Default::default()
        };
        Box::pin(self.fetch.poll_in_pieces(request, context)).await
    }

    /// Bounds the bytes that are being read or sent to clients.
    pub(crate) fn read_budget(&self) -> &Arc<Budget> {
        &self.fetch.read_budget
    }

    /// The write path of one connection.
    pub(crate) fn pipeline(&self) -> Pipeline {
        Pipeline::new(Arc::clone(&self.produce))
    }
}
