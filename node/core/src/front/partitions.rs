//! Partition access for clients that route by themselves, as Kafka's do: writes are never forwarded.
//!
//! The caller checks rights before it looks up a partition.

use crate::{
    CONTROLLER, Core, Found, Hosted, Located, Lookup, Pipeline, ReadLimits,
    fetch::multi::MultiRead, partition_in,
};
use imprint_node_base::{
    failure::{Failure, Reason},
    permits::Budget,
    request::CallContext,
};
use imprint_node_state::{controller::is_internal, forward::ops::ReplicaState};
use imprint_proto::{ids::NodeId, v1};
use std::sync::{Arc, atomic::Ordering};

impl Core {
    /// A partition of a user's topic. A leader always knows its topic, so the controller is asked only after a start.
    pub async fn user_partition(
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

    pub fn hosted(&self, found: Found) -> Result<Hosted, Failure> {
        let replica = self.node.open_replica(found.group())?;
        Ok(Hosted { found, replica })
    }

    /// As [`crate::fetch::Fetch::batch_timestamp`].
    pub async fn batch_timestamp(
        &self,
        hosted: &Hosted,
        offset: u64,
        allowance: &mut u64,
        context: &CallContext,
    ) -> Option<i64> {
        self.fetch
            .batch_timestamp(hosted, offset, allowance, context)
            .await
    }

    /// Whether this node has caught up with the controller since it started.
    pub fn knows_topics(&self) -> bool {
        self.router.knows_topics.load(Ordering::Acquire)
    }

    /// Waits until this node knows every topic that exists now.
    pub async fn refresh_topics(&self, context: &CallContext) -> Result<(), Failure> {
        let refresh = Box::pin(self.router.catch_up_with_controller(context));
        let refreshed = tokio::time::timeout_at(context.deadline, refresh).await;
        refreshed.unwrap_or_else(|_| {
            Err(Failure::new(
                Reason::NotReady,
                "the controller did not answer",
            ))
        })
    }

    pub fn known_controller_leader(&self) -> Option<NodeId> {
        self.node.replica(CONTROLLER)?.leader()
    }

    /// The state of a replica on any node. Asking does not wake an idle Raft group.
    pub async fn replica_state(
        &self,
        found: &Found,
        node: NodeId,
        context: &CallContext,
    ) -> Result<ReplicaState, Failure> {
        self.router.state_at(found, node, context).await
    }

    /// Whether the replica lacks `offset`, and is not getting the records that another node may have.
    pub fn would_wait_in_vain(&self, Hosted { found, replica }: &Hosted, offset: u64) -> bool {
        let ahead = || self.node.node_ahead_of(replica.as_ref(), &found.nodes());
        !replica.is_leader() && offset >= replica.offsets().commit && ahead().is_some()
    }

    /// A follower in `rack` that has `offset` and that the client can reach, if this is a leader in another rack.
    pub async fn follower_in_rack(
        &self,
        hosted: &Hosted,
        rack: &str,
        offset: u64,
        is_reachable: impl Fn(NodeId) -> bool,
        context: &CallContext,
    ) -> Option<NodeId> {
        let (own, state) = (self.node_id(), self.controller());
        if rack.is_empty() || state.rack(own) == Some(rack) || !hosted.replica.is_leader() {
            return None;
        }
        let commit = hosted.replica.offsets().commit;
        for node in hosted.found.nodes() {
            if state.rack(node) == Some(rack)
                && self.node.is_alive(node)
                && self.node.is_fit(node)
                && is_reachable(node)
                && let Ok(follower) = self.replica_state(&hosted.found, node, context).await
                && follower.leader == own.0
                && (follower.start..=follower.end).contains(&offset)
                && follower.end >= commit
            {
                return Some(node);
            }
        }
        None
    }

    /// Starts a read of several partitions.
    pub async fn read_many(&self, limits: ReadLimits, context: &CallContext) -> MultiRead<'_> {
        self.fetch.read_many(limits, context).await
    }

    /// Finds an offset that is visible at this isolation level. It is current if the caller has confirmed the replica's leadership.
    pub async fn locate(
        &self,
        hosted: &Hosted,
        lookup: Lookup,
        isolation: v1::Isolation,
        context: &CallContext,
    ) -> Result<Option<Located>, Failure> {
        tokio::select! {
            biased;
            located = self.fetch.locate(hosted, lookup, isolation, context) => located,
            failure = self.node.disk_given_up(self.node_id(), &hosted.found) => Err(failure),
        }
    }

    /// Bounds the bytes that are being read or sent to clients.
    pub fn read_budget(&self) -> &Arc<Budget> {
        &self.fetch.read_budget
    }

    /// The write path of one connection.
    pub fn pipeline(&self) -> Pipeline {
        Pipeline::new(Arc::clone(&self.produce))
    }
}
