//! The write path.
//!
//! ```text
//! native batch:  unary, stream ─▶ admission ─┐
//!                                            ├─▶ AdmittedBatch ─▶ append ─▶ Raft log
//! Kafka records: pipeline      ─▶ records   ─┘
//! ```

mod admission;
mod append;
mod full_tenant;
pub(super) mod pipeline;
mod producers;
mod records;
mod retries;
mod stream;
pub(super) mod text;
mod tombstones;
mod unary;

use super::{
    CoreParts, control::Control, disk_guard::DiskGuard, local::LocalNode, routing::Router,
    streams::StreamLimit, verifier::Verifier,
};
use imprint_node_base::config::keys;
use imprint_node_base::permits::{AppendBudgets, Budget};
use imprint_proto::ids::GroupId;
use imprint_raft::seams::{Clock, Entropy};
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use tokio::{sync::watch, time::Instant};

/// Serves writes.
pub struct Produce {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    disks: Arc<DiskGuard>,
    pub(super) verifier: Verifier,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    /// Bounds the bytes of batches in flight.
    pub(super) budgets: AppendBudgets,
    /// Bounds what codecs hold for incoming batches. Its limit is also that of one batch, decompressed.
    inflate_budget: Arc<Budget>,
    streams: StreamLimit,
    /// The partitions whose producers wait for an erasure's tombstone, once for each hold.
    held: watch::Sender<Vec<GroupId>>,
    /// When a misplaced producer header was last logged.
    header_warned: Mutex<Option<Instant>>,
    producer_ids: producers::ProducerIds,
    /// Starts as [`CoreParts::ids_may_repeat`], and is cleared once those ids were skipped.
    pub(super) ids_may_repeat: AtomicBool,
}

impl Produce {
    pub(super) fn new(
        parts: &CoreParts,
        node: &Arc<LocalNode>,
        router: &Arc<Router>,
        control: &Arc<Control>,
        disks: &Arc<DiskGuard>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            control: Arc::clone(control),
            disks: Arc::clone(disks),
            verifier: Verifier::new(parts, node, router),
            clock: Arc::clone(&parts.clock),
            entropy: Arc::clone(&parts.entropy),
            budgets: AppendBudgets::new(parts.limits.node_bytes, parts.limits.partition_bytes),
            inflate_budget: Budget::shared(node.settings.get(keys::LIMITS_MAX_INFLATED_BYTES)),
            streams: StreamLimit::new(node, parts.limits.send_streams),
            held: watch::Sender::new(Vec::new()),
            header_warned: Mutex::default(),
            producer_ids: producers::ProducerIds::new(0..0),
            ids_may_repeat: parts.ids_may_repeat.load(Ordering::Acquire).into(),
        })
    }
}
