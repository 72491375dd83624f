//! Routine operations: leadership, balance and node maintenance.

use super::{CoreParts, control::Control, health::Health, local::LocalNode, routing::Router};
use crate::disk_space::RoomBoard;
use std::sync::Arc;

/// Serves the requests about leadership, balance and maintenance.
pub(crate) struct Operations {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    health: Arc<Health>,
    disks: Arc<RoomBoard>,
}

impl Operations {
    pub(super) fn new(
        parts: &CoreParts,
        node: &Arc<LocalNode>,
        router: &Arc<Router>,
        control: &Arc<Control>,
        health: &Arc<Health>,
    ) -> Self {
        Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            control: Arc::clone(control),
            health: Arc::clone(health),
            disks: Arc::clone(&parts.room),
        }
    }
}
