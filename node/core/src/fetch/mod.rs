//! The read path. `poll` reads committed batches from any replica; streams, subscriptions, text reads, reads of several
//! partitions (`multi`) and searches by record time (`locate`) are built on it.

mod elsewhere;
pub(super) mod expand;
pub(super) mod guarded;
mod isolation;
mod key_sample;
pub(crate) mod locate;
mod metadata;
pub(super) mod multi;
mod offsets;
mod partitioner;
pub(super) mod poll;
pub(super) mod poll_stream;
mod stored;
mod subscribe;
mod text;
mod time_index;
mod tombstones;

pub(crate) use elsewhere::at_offset;

use super::{CoreParts, control::Control, local::LocalNode, routing::Router, streams::StreamLimit};
use imprint_node_base::permits::Budget;
use std::sync::Arc;

/// Serves reads.
pub(crate) struct Fetch {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    /// Bounds the bytes that are being read or sent to clients.
    pub(super) read_budget: Arc<Budget>,
    /// Bounds the read buffers that connections refer to without a copy.
    pub(super) lent_budget: Arc<Budget>,
    pub(super) times: time_index::TimeIndexes,
    streams: StreamLimit,
    freshness: metadata::Freshness,
    key_checks: parking_lot::Mutex<partitioner::KeyChecks>,
}

impl Fetch {
    pub(super) fn new(
        parts: &CoreParts,
        node: &Arc<LocalNode>,
        router: &Arc<Router>,
        control: &Arc<Control>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            control: Arc::clone(control),
            key_checks: Default::default(),
            read_budget: Budget::shared(parts.limits.read_bytes),
            lent_budget: Budget::new(parts.limits.read_bytes / 4),
            times: Default::default(),
            freshness: Default::default(),
            streams: StreamLimit::new(node, parts.limits.read_streams),
        })
    }
}
