//! What a node gives to request handling.

use imprint_node_base::{
    config::{Limits, NodeConfig},
    metrics::Metrics,
    version::VersionBoard,
};
use imprint_node_state::{
    backend::{ClusterView, Peers, Replicas},
    consumer_groups::Shards,
    controller::ControllerState,
    disk_space::RoomBoard,
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    limits::BatchLimits,
};
use imprint_raft::seams::{Clock, Entropy};
use std::sync::{Arc, atomic::AtomicBool};
use tokio::sync::watch;

/// The Raft group that holds the controller's state.
pub const CONTROLLER: GroupId = GroupId(0);

/// The dependencies of [`Core`](super::Core).
pub struct CoreParts {
    pub node_id: NodeId,
    pub limits: Limits,
    /// For topics that don't set their own.
    pub segment_bytes: u64,
    /// Nodes that form the cluster; topics wait until all have registered.
    pub founders: usize,
    pub replicas: Arc<dyn Replicas>,
    pub peers: Arc<dyn Peers>,
    pub cluster: Arc<dyn ClusterView>,
    pub controller: watch::Receiver<Arc<ControllerState>>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    pub metrics: Arc<Metrics>,
    /// The logical versions that nodes run.
    pub versions: Arc<VersionBoard>,
    /// The disk space of every node.
    pub room: Arc<RoomBoard>,
    /// The state of the internal topics that have replicas here.
    pub shards: Arc<Shards>,
    /// Partitions may remember producers whose ids the controller would give out again: all nodes may have been put back from copies,
    /// made one after the other.
    pub ids_may_repeat: AtomicBool,
}

/// The limits that batches are checked against on a node with this configuration.
pub fn batch_limits(limits: &Limits) -> BatchLimits {
    BatchLimits {
        max_batch_bytes: limits.max_batch_bytes,
        ..BatchLimits::default()
    }
}

/// The settings that a node's configuration gives to [`CoreParts`].
pub fn founders(config: &NodeConfig) -> usize {
    config.seeds.len()
}
