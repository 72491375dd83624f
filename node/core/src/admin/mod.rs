//! Administration of topics: create, change, delete, describe, trim, compact, erase and verify.

mod compact;
mod compression;
mod create;
mod deletions;
mod describe;
mod dry_run;
pub(crate) mod erasure;
mod give_up;
pub(crate) mod hashing;
mod history;
mod kafka_counts;
pub(crate) mod objects;
mod partitions;
mod polled;
mod pruning;
mod sizes;
mod tenant_usage;
mod tenants;
mod tiering;
mod topics;
mod trim;
pub(crate) mod verification;
mod verify;

pub(super) use topics::{to_wire, update_response};

use super::{
    Base, control::Control, local::LocalNode, produce::Produce, queues::Queues, routing::Router,
};
use imprint_node_state::{compaction::Board, disk_space::RoomBoard, retention::RetentionState};
use imprint_proto::v1::Figure;
use imprint_raft::seams::{Clock, Entropy};
use parking_lot::Mutex;
use polled::Polled;
use std::{collections::BTreeMap, sync::Arc};

/// Serves administrative requests about topics.
pub(crate) struct Admin {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
    produce: Arc<Produce>,
    queues: Arc<Queues>,
    retention: Arc<RetentionState>,
    compaction: Arc<Board>,
    room: Arc<RoomBoard>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    verifications: verification::Verifications,
    hashings: hashing::Hashings,
    object_checks: objects::ObjectChecks,
    purged: objects::PurgedPartitions,
    /// By prefix, what each tenant stored at the last measurement. Empty unless this node leads the controller.
    pub(crate) tenant_bytes: Mutex<BTreeMap<String, Figure>>,
}

impl Admin {
    pub(super) fn new(
        base: &Base<'_>,
        retention: &Arc<RetentionState>,
        compaction: &Arc<Board>,
        produce: &Arc<Produce>,
        queues: &Arc<Queues>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(base.node),
            router: Arc::clone(base.router),
            control: Arc::clone(base.control),
            produce: Arc::clone(produce),
            queues: Arc::clone(queues),
            retention: Arc::clone(retention),
            compaction: Arc::clone(compaction),
            room: Arc::clone(&base.parts.room),
            clock: Arc::clone(&base.parts.clock),
            entropy: Arc::clone(&base.parts.entropy),
            verifications: Polled::new(verification::MAX_VERIFICATIONS, base.node.stopping()),
            hashings: Polled::new(hashing::MAX_HASHINGS, base.node.stopping()),
            object_checks: Polled::new(objects::MAX_OBJECT_CHECKS, base.node.stopping()),
            purged: Default::default(),
            tenant_bytes: Mutex::default(),
        })
    }
}
