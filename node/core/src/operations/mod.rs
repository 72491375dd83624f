//! Routine operations: leadership, balance and node maintenance.
//!
//! The controller does not know who leads a partition. So each decision starts with a [`survey`] of the nodes, which reads their
//! memory and wakes no Raft group. [`even`] plans both leader transfers and replica moves.

pub mod activity;
mod clients;
mod differences;
mod doubts;
pub mod elections;
mod even;
mod in_sync;
mod leaders;
mod maintenance;
mod quiet;
mod rebalance;
pub mod survey;
pub mod tracker;

use super::{Base, control::Control, health::Health, local::LocalNode, routing::Router};
use imprint_node_state::disk_space::RoomBoard;
use imprint_proto::v1;
pub use leaders::LeaderTransfer;
use std::sync::{Arc, OnceLock};

/// Serves the requests about leadership, balance and maintenance.
pub struct Operations {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    health: Arc<Health>,

    disks: Arc<RoomBoard>,
    pub(crate) tracker: tracker::Tracker,
    pub(crate) quiet: parking_lot::Mutex<quiet::QuietPeriod>,
    sync_reports: in_sync::SyncReports,
    /// Bounds the lists of clients that are being made.
    listings: tokio::sync::Semaphore,
    /// The node's effective settings, from its start.
    pub settings: OnceLock<Vec<v1::NodeSetting>>,
}

impl Operations {
    pub(super) fn new(base: &Base<'_>, health: &Arc<Health>) -> Self {
        Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            control: Arc::clone(base.control),
            health: Arc::clone(health),

            disks: Arc::clone(&base.parts.room),
            tracker: tracker::Tracker::new(base.node),
            quiet: parking_lot::Mutex::default(),
            sync_reports: in_sync::SyncReports::default(),
            listings: tokio::sync::Semaphore::new(clients::MAX_LISTINGS),
            settings: OnceLock::new(),
        }
    }
}
