//! Raft over segments: openraft's storage, state machine and network on top of the journal and the
//! internal RPC, and the registry of all groups of a node.
//!
//! One [`Group`] is one replica of one Raft group. A batch's path through it:
//!
//! ```text
//! propose ─▶ openraft core ─▶ store::append (stamps) ─▶ journal ─▶ log reader ─▶ network ─▶ peers
//!                                                          └─▶ log reader ─▶ machine::apply ─▶ reply
//! ```
//!
//! Invariants:
//! * Only stamped batches leave the store: what followers receive and what the state machine sees
//!   was read back through the journal.
//! * A replica id is given out once and never reused; the node is only where the replica lives.
//! * A group never talks to its own node over the network.
//!
//! This module must not know gRPC, topics, or how a segment looks on disk.

mod backlog;
mod catchup;
pub(crate) mod codec;
mod credit;
mod dispatch;
mod freshness;
mod group;
mod groups;
mod hints;
pub mod history;
mod inbound;
mod integrity;
mod lane;
mod leadership;
mod learner_throttle;
mod machine;
mod membership;
mod network;
mod outbound;
mod peer_query;
mod quiesce;
pub(crate) mod repair;
mod runtime;
mod settings;
pub(crate) mod snapshot;
mod snapshot_task;
mod space;
mod steps;
mod store;
mod times;
pub(crate) mod types;

#[cfg(test)]
mod tests;

pub(crate) use membership::volume_replacement;

pub use dispatch::RaftDispatcher;
pub use group::{Group, LinearizeError, ProposeError, Proposed, RESERVE_COMMAND_ID};
pub use groups::{GroupSpec, Groups, NewGroupsError, OpenGroupError};
pub use integrity::scrub::ScrubConfig;
pub use lane::{ProposalPipeline, Submitted};
pub use leadership::ReplicationProgress;
pub use machine::{Machine, NoMachine};
pub use membership::change::{Goal, ReconfigureError, Reconfigured};
pub use membership::survivor::Survivor;
pub use membership::volume_replacement::RenewError;
pub use repair::{DownGroup, RepairCounts, cut::FENCE_COMMAND_ID};
pub use runtime::seed_this_thread;
pub use settings::GroupsConfig;
pub use times::Times;
pub use types::ReplicaNode;
