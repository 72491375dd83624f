//! The local node: its identity, limits and replicas, and its view of the cluster. Nothing here calls another node.

mod cluster_settings;
pub(super) mod mirror_board;
pub(crate) mod read_limits;
mod runtime_delays;
mod tenants;

use super::{CONTROLLER, CoreParts, access::Access, found::PartitionIndex};
use imprint_node_base::{
    config::{Limits, Settings, keys},
    failure::{Failure, Reason},
    metrics::Metrics,
    turns::{SMALL_BYTES, Turns, Work},
};
use imprint_node_state::{
    backend::{ClusterView, Peers, Replica, Replicas},
    controller::ControllerState,
};
use imprint_proto::{
    ids::{GroupId, NodeId},
    limits::BatchLimits,
    v1,
};
use imprint_raft::{
    disk::{Io, offloaded},
    panics,
};
use parking_lot::RwLock;
use read_limits::ReadLimits;
use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
};
use tokio::sync::watch;

/// The fact that tells a replica that is out of service from one that is merely not open yet.
pub(super) const REPLICA_IS_DOWN: &str = "replica_is_down";

/// Compressing or expanding this many bytes takes about as long as handing the work to another thread.
const MAX_INLINE_BYTES: u64 = 16 << 10;

/// What every part of the core knows about the node that it runs on.
pub struct LocalNode {
    node_id: NodeId,
    limits: Limits,
    /// `get` gives the cluster's value of a key that belongs to the cluster.
    pub settings: Settings,
    pub(crate) shared: cluster_settings::Board,
    pub access: Access,
    pub(crate) duties: super::duties::Board,
    pub tiering: imprint_node_state::tiering::Board,
    pub mirrors: mirror_board::Board,
    /// The tenants that this node has found full while the controller does not answer. By revision, so a new limit holds at once.
    pub(crate) overrun_tenants: RwLock<BTreeSet<u64>>,
    pub(crate) partition_index: PartitionIndex,
    pub turns: Turns,
    pub(crate) read_limits: ReadLimits,
    pub runtime_delays: runtime_delays::RuntimeDelays,
    metrics: Arc<Metrics>,
    pub(super) replicas: Arc<dyn Replicas>,
    pub(super) cluster: Arc<dyn ClusterView>,
    pub(super) peers: Arc<dyn Peers>,
    pub(super) controller: watch::Receiver<Arc<ControllerState>>,
    /// Where long computations run; in place for a core without a node.
    io: OnceLock<Io>,
    /// Set once, when the node stops accepting requests.
    stopping: watch::Sender<bool>,
}

impl LocalNode {
    pub(super) fn new(parts: &CoreParts, settings: &Settings) -> Arc<Self> {
        let settings = &settings
            .with(
                keys::STORAGE_SEGMENT_BYTES.path,
                parts.segment_bytes.to_string(),
            )
            .with(
                keys::LIMITS_MAX_BATCH_BYTES.path,
                parts.limits.max_batch_bytes.to_string(),
            )
            .live();
        Arc::new(Self {
            node_id: parts.node_id,
            limits: parts.limits.clone(),
            shared: cluster_settings::Board::new(&parts.limits, settings),
            settings: settings.clone(),
            access: Access::new(parts, settings),
            duties: Default::default(),
            tiering: Default::default(),
            mirrors: Default::default(),
            overrun_tenants: RwLock::default(),
            partition_index: PartitionIndex::default(),
            turns: Turns::default(),
            read_limits: ReadLimits::new(settings),
            runtime_delays: Default::default(),
            metrics: Arc::clone(&parts.metrics),
            replicas: Arc::clone(&parts.replicas),
            cluster: Arc::clone(&parts.cluster),
            peers: Arc::clone(&parts.peers),
            controller: parts.controller.clone(),
            io: OnceLock::new(),
            stopping: watch::Sender::new(false),
        })
    }

    /// Called once, before any listener serves.
    pub fn compute_on(&self, io: &Io) {
        self.io.get_or_init(|| io.clone());
    }

    /// `None` in tests without a disk.
    pub fn io(&self) -> Option<&Io> {
        self.io.get()
    }

    /// Runs work that passes over about `bytes`: off the runtime's threads, unless they are few.
    pub async fn compute<T: Send + 'static>(
        &self,
        bytes: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        match self.io.get().filter(|_| bytes > MAX_INLINE_BYTES) {
            Some(io) => offloaded(io, panics::contain_blocking(work))
                .await
                .map_err(Failure::internal),
            None => Ok(work()),
        }
    }

    /// As [`Self::compute`], for work that may come in any amount: it waits for a turn of `connection`.
    pub async fn compute_in_turn<T: Send + 'static>(
        &self,
        connection: u64,
        bytes: u64,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let kind = match bytes > SMALL_BYTES {
            true => Work::Offloaded,
            false => Work::Live,
        };
        let _turn = self.turns.take(kind, connection, bytes).await;
        self.compute(bytes, work).await
    }

    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// What a batch must stay within, unless its topic sets another size.
    pub fn batch_limits(&self) -> BatchLimits {
        self.batch_limits_up_to(self.batch_sizes().default.bytes)
    }

    /// Only the batch's size bounds its headers.
    pub(crate) fn batch_limits_up_to(&self, max_batch_bytes: u64) -> BatchLimits {
        let mut limits = BatchLimits {
            max_batch_bytes,
            ..BatchLimits::default()
        };
        let bytes = u32::try_from(limits.batch_bytes()).unwrap_or(u32::MAX);
        limits.max_user_headers_bytes = limits.max_user_headers_bytes.max(bytes);
        limits.max_header_field_bytes = limits.max_header_field_bytes.max(bytes);
        limits
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// The newest applied state of the controller.
    pub fn controller(&self) -> Arc<ControllerState> {
        Arc::clone(&self.controller.borrow())
    }

    /// From now on writes are refused and waiting polls answer at once.
    pub fn stop_taking_calls(&self) {
        self.stopping.send_replace(true);
    }

    pub fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Turns true when the node stops.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// A node as the caller is told of it.
    pub(crate) fn node_ref(&self, node: NodeId, listener: &str) -> v1::NodeRef {
        v1::NodeRef {
            node_id: node.0,
            address: self
                .controller()
                .client_address(node, listener)
                .unwrap_or_default(),
        }
    }

    /// Waits until the node stops.
    pub async fn stopped(&self) -> Failure {
        let mut stopping = self.stopping();
        // The sender is in this core.
        let _ = stopping.wait_for(|stopping| *stopping).await;
        self.shutting_down()
    }

    /// Waits until the cluster runs a logical version that this binary serves. Safe to cancel.
    pub async fn until_served(&self) {
        let mut states = self.controller.clone();
        if states
            .wait_for(|state| state.versions.is_served())
            .await
            .is_err()
        {
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn check_formed(&self) -> Result<(), Failure> {
        if self.cluster.cluster_id().is_some() {
            return self.check_not_stray();
        }
        let waiting = self.cluster.waiting_for();
        let message = format!("the cluster isn't formed yet: {waiting}");
        Err(Failure::new(Reason::NotReady, message))
    }

    /// Keeps another cluster's clients from writing to one that was formed by mistake. A cluster with topics goes on, since
    /// whoever reaches the peer port must not be able to stop it.
    fn check_not_stray(&self) -> Result<(), Failure> {
        let is_empty = || {
            self.controller()
                .topics
                .values()
                .all(|one| one.is_internal())
        };
        let seeker = self.cluster.sought_by().filter(|_| is_empty());
        seeker.map_or(Ok(()), |seeker| Err(Access::stray(seeker)))
    }

    pub(super) fn check_not_stopping(&self) -> Result<(), Failure> {
        if self.is_stopping() {
            return Err(self.shutting_down());
        }
        Ok(())
    }

    fn shutting_down(&self) -> Failure {
        let message = format!("node {} is shutting down", self.node_id());
        Failure::new(Reason::ShuttingDown, message)
    }

    /// The replica of a partition on this node, if it is open.
    pub fn replica(&self, group: GroupId) -> Option<Arc<dyn Replica>> {
        self.replicas.get(group)
    }

    pub(crate) fn led_replica(&self, group: GroupId) -> Option<Arc<dyn Replica>> {
        self.replica(group).filter(|replica| replica.is_leader())
    }

    /// The open replicas of this node: those of partitions, then the controller's.
    pub(crate) fn open_replicas(&self) -> Vec<(GroupId, Arc<dyn Replica>)> {
        let groups = self.replicas.open_groups().into_iter().chain([CONTROLLER]);
        let open = groups.filter_map(|group| Some((group, self.replica(group)?)));
        open.collect()
    }

    /// The open replicas that lead, the controller's included.
    pub fn led_replicas(&self) -> Vec<Arc<dyn Replica>> {
        let open = self.open_replicas().into_iter().map(|(_, replica)| replica);
        open.filter(|replica| replica.is_leader()).collect()
    }

    pub(super) fn open_replica(&self, group: GroupId) -> Result<Arc<dyn Replica>, Failure> {
        self.replica(group).ok_or_else(|| {
            let node = self.node_id();
            let down = self.replicas.down();
            let Some(down) = down.iter().find(|down| down.group == group) else {
                let message = format!("node {node} has no open replica of Raft group {group}");
                return Failure::new(Reason::ReplicaNotOpen, message);
            };
            let message = format!(
                "node {node}'s replica of Raft group {group} is closed: {}",
                down.state
            );
            Failure::new(Reason::ReplicaNotOpen, message).with_fact(REPLICA_IS_DOWN, true)
        })
    }

    /// Refuses unless this node's `replica` leads its partition.
    pub(super) fn check_leads(
        &self,
        replica: &dyn Replica,
        partition_id: u64,
    ) -> Result<(), Failure> {
        if replica.is_leader() {
            return Ok(());
        }
        let message = format!(
            "node {} does not lead partition {partition_id}",
            self.node_id
        );
        Err(Failure::new(Reason::NotLeader, message).with_leader(replica.leader()))
    }

    pub(crate) fn hangs(&self, group: GroupId) -> bool {
        self.replicas.hanging_call(group).is_some()
    }

    /// One replica's turn in a loop over all. `None` if one of its disk calls hangs.
    pub(crate) async fn unless_hanging<T>(
        &self,
        group: GroupId,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        imprint_raft::disk::unless_hanging(|| self.hangs(group), work).await
    }

    /// A Raft group's name in messages.
    pub(super) fn label(&self, group: GroupId) -> String {
        if group == CONTROLLER {
            return "the controller".to_owned();
        }
        let state = self.controller();
        match self.partition_index.find(&state, group) {
            Some((topic, index)) => format!("{}/{index}", topic.name),
            None => format!("partition {group}"),
        }
    }

    pub fn is_alive(&self, node: NodeId) -> bool {
        node == self.node_id() || self.peers.is_alive(node)
    }
}
