//! Request handling, independent of the protocol that a request arrived by.
//!
//! ```text
//! Core ─▶ mirrors ─▶ queues, transactions ─▶ produce, fetch, admin, coordinator, schemas ─▶ control ─▶ routing ─▶ local
//! ```
//!
//! [`Core`] is the front that the listeners and the handler of forwarded requests share. Each part behind it is a type that uses only
//! parts to its right. Requests and responses are the messages of the public API; every method validates what it uses.
//!
//! Invariants:
//! * A write is repeated inside the node only after a failure that says that nothing was done.
//! * Nothing above the high watermark of the serving replica leaves the node.
//! * Every call ends by its deadline.

pub mod access;
mod admin;
mod backup;
pub mod batch_size;
pub mod calls;
mod carried;
pub mod configs;
mod control;
pub mod coordinator;
mod disk_guard;
mod dispatch;
pub(crate) mod duties;
mod fetch;
pub mod forwarded;
mod front;
mod health;
mod hosted;
mod local;
pub mod membership;
pub mod mirrors;
pub mod operations;
mod produce;
pub mod queues;
mod reach;
pub mod readers;
mod released;
pub mod replicated;
mod routing;
mod schemas;
pub(crate) mod stalls;
mod streams;
pub mod transactions;
mod verifier;

pub use admin::{
    hashing::{HashProgress, HashQuery},
    objects::{PurgePartition, VerifyCopy},
};
pub use fetch::{
    expand::Form,
    locate::{Located, Lookup},
    multi::{Cursor, ReadLimits, Sink},
};
pub use fetch::{poll::Polled, poll_stream::PolledOne};
pub use hosted::Hosted;
pub use produce::{
    pipeline::{Pipeline, Submission},
    text::Draft,
};
pub use routing::{
    lookup::{Found, all_partitions, partition_in},
    query::ask_each,
};
pub use streams::Items;
pub use verifier::{Confirmation, Confirmations};

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;

pub use fetch::locate::RecordTimeQuery;

use crate::{
    backend::{ClusterView, Peers, Replicas},
    compaction::Board,
    config::{Limits, NodeConfig, Settings},
    consumer_groups::Shards,
    controller::ControllerState,
    disk_space::RoomBoard,
    metrics::Metrics,
    retention::RetentionState,
    version::VersionBoard,
};
use admin::Admin;
use control::Control;
use coordinator::Coordinator;
use disk_guard::DiskGuard;
use fetch::Fetch;
use health::Health;
use imprint_proto::{
    ids::{GroupId, NodeId},
    limits::BatchLimits,
};
use imprint_raft::seams::{Clock, Entropy};
pub use local::LocalNode;
use produce::Produce;
use routing::Router;
pub(crate) use routing::catch_up::Confirmed;
use std::sync::{Arc, atomic::AtomicBool};
use tokio::sync::watch;

/// The Raft group that holds the controller's state.
pub const CONTROLLER: GroupId = GroupId(0);

/// The dependencies of [`Core`].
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

/// The front of request handling; one per node.
pub struct Core {
    /// For the background tasks. Request handlers hold only the parts that they use.
    #[doc(hidden)]
    pub parts: CoreParts,
    pub(crate) retention: Arc<RetentionState>,
    #[doc(hidden)]
    pub compaction: Arc<Board>,
    #[doc(hidden)]
    pub node: Arc<LocalNode>,
    pub(crate) router: Arc<Router>,
    #[doc(hidden)]
    pub control: Arc<Control>,
    produce: Arc<Produce>,
    fetch: Arc<Fetch>,
    pub(crate) admin: Arc<Admin>,
    #[doc(hidden)]
    pub users: access::UserAdmin,
    #[doc(hidden)]
    pub logins: Arc<access::Logins>,
    #[doc(hidden)]
    pub operations: operations::Operations,
    #[doc(hidden)]
    pub membership: membership::Membership,
    #[doc(hidden)]
    pub health: Arc<Health>,
    pub(crate) disks: Arc<DiskGuard>,
    pub(crate) readers: readers::Readers,
    #[doc(hidden)]
    pub coordinator: Arc<Coordinator>,
    #[doc(hidden)]
    pub transactions: Arc<transactions::Transactions>,
    #[doc(hidden)]
    pub queues: Arc<queues::Queues>,
    #[doc(hidden)]
    pub mirrors: Arc<mirrors::Mirrors>,
    #[doc(hidden)]
    pub schemas: Arc<schemas::Schemas>,
}

/// The dependencies that most services share.
struct Base<'a> {
    parts: &'a CoreParts,
    node: &'a Arc<LocalNode>,
    router: &'a Arc<Router>,
    control: &'a Arc<Control>,
}

impl Core {
    pub fn new(parts: CoreParts) -> Arc<Self> {
        Self::with_settings(parts, &Settings::default())
    }

    #[doc(hidden)]
    pub fn with_settings(parts: CoreParts, settings: &Settings) -> Arc<Self> {
        let node = LocalNode::new(&parts, settings);
        let router = Router::new(&parts, &node);
        let control = Control::new(&parts, &node, &router);
        let disks = DiskGuard::new(&parts, &node);
        let produce = Produce::new(&parts, &node, &router, &control, &disks);
        let retention = Arc::new(RetentionState::default());
        let compaction = Arc::new(Board::new(settings));
        let health = Health::new(&parts, &node, &control, &disks, &compaction);
        let fetch = Fetch::new(&parts, &node, &router);
        let base = Base {
            parts: &parts,
            node: &node,
            router: &router,
            control: &control,
        };
        let coordinator = Coordinator::new(&base, &retention, &fetch);
        let queues = queues::Queues::new(&base, &fetch, &produce, &coordinator);
        let schemas = Arc::new(schemas::Schemas::new(&base));
        let services = mirrors::Services {
            schemas: &schemas,
            produce: &produce,
            fetch: &fetch,
            disks: &disks,
            coordinator: &coordinator,
            queues: &queues,
        };
        Arc::new(Self {
            mirrors: mirrors::Mirrors::new(&base, &services),
            schemas,
            transactions: transactions::Transactions::new(&base, &produce, &coordinator),
            queues,
            produce,
            membership: membership::Membership::new(&node, &router, &control),
            users: access::UserAdmin::new(&base),
            logins: access::Logins::new(&base),
            readers: readers::Readers::new(&base),
            fetch,
            admin: Admin::new(&base, &retention, &compaction),
            coordinator,
            operations: operations::Operations::new(&base, &health),
            health,
            node,
            router,
            control,
            disks,
            retention,
            compaction,
            parts,
        })
    }

    /// Turns true when the node stops.
    #[doc(hidden)]
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.node.stopping()
    }

    /// Waits until this node has applied what the controller had committed before the call.
    pub(crate) async fn catch_up_with_controller(
        &self,
        context: &crate::request::context::CallContext,
    ) -> Result<(), crate::failure::Failure> {
        self.node.check_formed()?;
        self.router.catch_up_with_controller(context).await
    }

    /// Drops the cached state of a deleted partition.
    #[doc(hidden)]
    pub fn forget(&self, group: GroupId) {
        self.produce.budgets.forget(group.0);
        self.fetch.times.forget(group);
        self.retention.forget(group);
        self.router.forget(group);
        self.parts.shards.forget(group);
    }

    /// Drops the cached state of all deleted partitions: those without a replica here, and what a late task has put back.
    pub(crate) fn forget_remote(&self, was_deleted: impl Fn(GroupId) -> bool) {
        self.produce.budgets.retain(|id| !was_deleted(GroupId(id)));
        self.fetch.times.retain(|group| !was_deleted(group));
        self.retention.retain(|group| !was_deleted(group));
        self.router.retain_hints(|group| !was_deleted(group));
    }

    /// Bytes of batches that are being appended through this node.
    pub fn append_bytes_in_flight(&self) -> u64 {
        self.produce.budgets.used()
    }

    /// Bytes of batches that are being read or on their way to clients.
    pub fn read_bytes_in_flight(&self) -> u64 {
        self.fetch.read_budget.used()
    }

    /// The most that one read has needed beyond half of `limits.read_bytes`. Such a read waits only for that half, so the bytes in
    /// flight can pass the limit by this much.
    pub fn largest_read_excess(&self) -> u64 {
        self.fetch.read_budget.largest_excess()
    }

    #[doc(hidden)]
    pub fn lent_budget(&self) -> Arc<crate::permits::Budget> {
        Arc::clone(&self.fetch.lent_budget)
    }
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
