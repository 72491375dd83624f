//! Kafka's classic consumer groups, in which one member, the group leader, computes the assignment.
//!
//! ```text
//!            join            all members joined           the leader syncs
//! Empty ──────────▶ Preparing ─────────────────▶ Completing ──────────────▶ Stable
//!                       ▲                            │                        │
//!                       └──── a member joins, leaves or changes its metadata ─┘
//! ```
//!
//! Each step is a command in `@groups`, so a new coordinator continues in the same phase and failover forces no
//! rebalance. A JoinGroup or SyncGroup request proposes its command and then waits until the state has its response.
//! Only the timers are kept in memory.
//!
//! Eager and cooperative rebalancing differ only in what the clients put into metadata and assignments.
//!
//! Invariants:
//! * A group has native members or classic ones, never both. Its committed offsets belong to neither kind.
//! * All members support at least one protocol in common.
//! * Outside [`Phase::Preparing`], the leader of a group with members is one of them.

mod apply;
mod command;
pub mod consumer_protocol;
mod members;
mod membership;
mod protocol;
#[cfg(test)]
mod tests;

pub(crate) use command::KINDS;
pub use command::{
    ClassicCommand, ClassicCommit, ClassicJoin, ClassicLeave, ClassicOffset, ClassicOffsets,
    ClassicSync, DeleteOffsets, Identity, RebalanceTimeout,
};
pub(crate) use members::{
    check_generation, check_protocols, leaving_member, member_of, static_member,
};
pub use membership::{ClassicGroup, ClassicMember, Phase, rebalancing};
pub(super) use protocol::has_kafka_members;
