//! A node's request handling, independent of the protocol that a request arrived by, and its background work.
//!
//! Each module of this crate is a *part*, and this file assembles them into [`Core`]. A part imports only parts in lower rows:
//!
//! ```text
//! tasks     tasks
//! entry     dispatch  observer  stalls
//!           calls
//!           front
//!           changes
//!           Core
//! services  admin  operations
//!           health
//!           backup  mirrors  readers
//!           queues  transactions
//!           coordinator  schemas
//!           views
//!           fetch  membership  produce  replicated  users
//! cluster   base  carried
//!           control  disk_guard  hosted  verifier
//!           routing
//! node      configs  forwarded  reach  streams
//!           local
//!           access  batch_size  duties
//!           difference  found  guards  parts
//! ```
//!
//! `node/tests/server/layering.rs` checks the imports against these rows. The one exception is `replicated/table.rs`, which names
//! the driver of each internal topic. The test cannot see a method call, so a method that a part adds to a lower part's type is only
//! for that part and those above it.
//!
//! Requests and responses are the messages of the public API; every method validates what it uses.
//!
//! Invariants:
//! * A write is repeated inside the node only after a failure that says that nothing was done.
//! * Nothing above the high watermark of the serving replica leaves the node.
//! * Every call ends by its deadline.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "these comments are for those who change the crate"
)]

pub mod access;
mod admin;
mod backup;
mod base;
pub mod batch_size;
pub mod calls;
mod carried;
mod changes;
pub mod configs;
mod control;
pub mod coordinator;
mod difference;
mod disk_guard;
mod dispatch;
pub(crate) mod duties;
mod fetch;
pub mod forwarded;
mod found;
mod front;
mod guards;
mod health;
mod hosted;
mod local;
pub mod membership;
pub mod mirrors;
pub mod observer;
pub mod operations;
mod parts;
mod produce;
pub mod queues;
mod reach;
pub mod readers;
pub mod replicated;
mod routing;
mod schemas;
pub(crate) mod stalls;
mod streams;
pub mod tasks;
pub mod transactions;
mod users;
mod verifier;
pub mod views;

pub use admin::{
    erasure::{KeyMatches, KeyQuery, PassReport, ProofQuery, ProofReply},
    hashing::{HashProgress, HashQuery},
    objects::{PurgePartition, VerifyCopy},
};
pub use fetch::{
    expand::Form,
    locate::{Located, Lookup, RecordTimeQuery},
    multi::{Cursor, ReadLimits, Sink},
};
pub use fetch::{poll::Polled, poll_stream::PolledOne};
pub use found::Found;
pub use hosted::Hosted;
pub use local::LocalNode;
pub use parts::{CONTROLLER, CoreParts, batch_limits, founders};
pub use produce::{
    pipeline::{Pipeline, Submission},
    text::Draft,
};
pub(crate) use routing::catch_up::Confirmed;
pub use routing::{
    lookup::{all_partitions, partition_in},
    query::ask_each,
};
pub use streams::Items;
pub use verifier::{Confirmation, Confirmations};

#[cfg(test)]
mod fake;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod tests;

use admin::Admin;
use base::Base;
use control::Control;
use coordinator::Coordinator;
use disk_guard::DiskGuard;
use fetch::Fetch;
use health::Health;
use imprint_node_base::config::Settings;
use imprint_node_state::{compaction::Board, retention::RetentionState};
use produce::Produce;
use routing::Router;
use std::sync::Arc;

/// The front of request handling; one per node.
pub struct Core {
    /// For the background tasks. Request handlers hold only the parts that they use.
    pub parts: CoreParts,
    pub(crate) retention: Arc<RetentionState>,
    pub compaction: Arc<Board>,
    pub node: Arc<LocalNode>,
    pub(crate) router: Arc<Router>,
    pub control: Arc<Control>,
    produce: Arc<Produce>,
    fetch: Arc<Fetch>,
    pub(crate) admin: Arc<Admin>,
    pub users: users::UserAdmin,
    pub logins: Arc<users::Logins>,
    pub operations: operations::Operations,
    pub membership: membership::Membership,
    pub health: Arc<Health>,
    pub(crate) disks: Arc<DiskGuard>,
    pub(crate) readers: readers::Readers,
    pub coordinator: Arc<Coordinator>,
    pub transactions: Arc<transactions::Transactions>,
    pub queues: Arc<queues::Queues>,
    pub mirrors: Arc<mirrors::Mirrors>,
    pub schemas: Arc<schemas::Schemas>,
}

impl Core {
    pub fn new(parts: CoreParts, settings: &Settings) -> Arc<Self> {
        let node = LocalNode::new(&parts, settings);
        let router = Router::new(&parts, &node);
        let control = Control::new(&parts, &node, &router);
        let disks = DiskGuard::new(&parts, &node);
        let produce = Produce::new(&parts, &node, &router, &control, &disks);
        let steady = parts.room.clock().map(|clock| Arc::clone(&clock.steady));
        let retention = Arc::new(RetentionState::new(steady.unwrap_or_default()));
        let compaction = Arc::new(Board::new(settings));
        let health = Health::new(&parts, &node, &control, &disks, &compaction);
        let fetch = Fetch::new(&parts, &node, &router, &control);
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
        let admin = Admin::new(&base, &retention, &compaction, &produce, &queues);
        let core = Arc::new(Self {
            mirrors: mirrors::Mirrors::new(&base, &services),
            schemas,
            transactions: transactions::Transactions::new(&base, &produce, &coordinator),
            queues,
            produce,
            membership: membership::Membership::new(&node, &router, &control),
            users: users::UserAdmin::new(&base),
            logins: users::Logins::new(&base),
            readers: readers::Readers::new(&base),
            fetch,
            admin,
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
        });
        core.control.set_judge(Arc::downgrade(&core) as _);
        core
    }
}
