//! The read path. `poll` reads committed batches from any replica; streams, subscriptions and text reads are built on it.

mod guarded;
mod isolation;
mod offsets;
pub(super) mod poll;
pub(super) mod poll_stream;
mod subscribe;
mod text;

use super::{CoreParts, local::LocalNode, routing::Router, streams::StreamLimit};
use crate::permits::Budget;
use std::sync::Arc;

/// Serves reads.
pub(crate) struct Fetch {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    /// Bounds the bytes that are being read or sent to clients.
    pub(super) read_budget: Arc<Budget>,
    /// Bounds the read buffers that connections refer to without a copy.
    pub(super) lent_budget: Arc<Budget>,
    streams: StreamLimit,
}

impl Fetch {
    pub(super) fn new(parts: &CoreParts, node: &Arc<LocalNode>, router: &Arc<Router>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            read_budget: Budget::new(parts.limits.read_bytes),
            lent_budget: Budget::new(parts.limits.read_bytes / 4),
            streams: StreamLimit::new(node, parts.limits.read_streams),
        })
    }
}
