//! Consumer groups: membership, partition assignment and committed offsets.
//!
//! ```text
//! any node ─▶ coordinator (leads the log that the group's name hashes to) ─▶ that log ─▶ state, on every replica
//! ```
//!
//! The state of all consumer groups is stored in one internal topic ([`GROUPS_TOPIC`]), created on first use. Each of
//! its partitions is an ordinary Raft group whose state machine is [`GroupsState`], a pure function of state, command
//! and batch timestamp. Committed offsets are therefore as durable as messages.
//!
//! The leader of such a partition is the coordinator of its consumer groups ([`Shard`]). Heartbeat times are kept in
//! memory; a new coordinator gives every member a fresh session, unless it has been silent for long (`sessions`).
//!
//! A group is its committed offsets (`offsets`) and the members of one protocol (`membership`): `native`, described below, or
//! Kafka's `classic` or `consumer`. A share group (`consumer::share`) has members and no offsets.
//!
//! # How is a partition reassigned?
//!
//! In two steps, so that it never has two owners. Each partition has an *owner*, who may read and commit, and a *next*
//! owner, chosen by the rebalance. Where they differ, the partition is revoked from the owner's assignment. The next
//! owner takes over once the owner's heartbeat confirms the revocation, or the owner leaves or times out.
//!
//! # Why can't a deposed coordinator keep a member reading?
//!
//! A member may read for one session timeout after it *sent* its last acknowledged heartbeat. A coordinator responds
//! only if a quorum confirmed its leadership within [`CONFIRM_EVERY`], and a member expires that much later than its
//! session timeout. So the next coordinator never expires a member that may still be reading. A Kafka client talks to one
//! coordinator at a time, so it needs that delay only until the next one has heard it.
//!
//! Invariants:
//! * A partition has one owner. Commits from a generation before its assignment are rejected.
//! * A committed offset never decreases, except by a seek or a Kafka client's commit.
//! * All state is bounded: see [`BOUNDS`] and `limits`. Only `abandoned` groups give way to others; a state that is still full
//!   refuses new groups.
//!
//! This module knows neither gRPC nor how a request reaches the coordinator: that is `core::coordinator`.

mod abandoned;
mod assign;
pub mod classic;
mod command;
pub mod consumer;
mod empty;
pub mod fence;
mod group;
mod limits;
mod machine;
mod membership;
pub mod mirrored;
mod native;
mod offsets;
mod packed;
pub mod pending;
mod records;
pub mod rewind;
mod sessions;
mod state;

#[cfg(test)]
mod tests;

pub use crate::controller::GROUPS_TOPIC;
pub use crate::replicated::NotProposed;
pub use abandoned::{ABANDONED_AFTER, FLOODED_PERCENT, LogStarts};
pub use command::{
    Answer, Command, CommitOffsets, DeleteGroup, FollowTopics, JoinGroup, LeaveGroup, NewOffset,
    Refusal, ReleasePartitions, TopicFacts, TopicOffsets, TopicSlots,
};
pub use command::{AnswersRecord, GroupAnswerRecord, RefusalRecord};
pub use empty::KEEP_EMPTY_FOR;
pub use group::{Committed, Group, Member, Slot, Topic, unknown_member};
pub use limits::GroupLimits;
pub use machine::{Lag, Shard, Shards};
pub use membership::Protocol;
pub use records::{
    CommittedRecord, GroupRecord, GroupTopicRecord, GroupsRecord, MemberRecord, PackedTopicRecord,
    SlotRecord,
};
pub use sessions::Silences;
pub use sessions::{SessionClock, Sessions, TICK};
pub use state::GroupsState;

use std::time::Duration;

/// Its partitions: how many nodes can share the work.
pub const GROUPS_PARTITIONS: u32 = 8;

/// How old a majority's word may be that this node leads, when a member is told to read on.
pub const CONFIRM_EVERY: Duration = Duration::from_secs(1);

/// What one partition of [`GROUPS_TOPIC`] holds at most. Equal on all nodes, since the state machine refuses by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    pub groups: usize,
    /// Of one group.
    pub members: usize,
    /// Topics of all members of one group, each counted for each: what balancing looks at again and again.
    pub subscriptions: usize,
    /// Of the topics that one group reads or has offsets of.
    pub partitions: usize,
    /// All of it, as it is kept in memory; a snapshot is smaller.
    pub bytes: u64,
}

/// The bounds before logical version 4. A snapshot travels in one frame between nodes, so the bytes stay well below that.
pub const BOUNDS: Bounds = Bounds {
    groups: 10_000,
    members: 1_000,
    subscriptions: 10_000,
    partitions: 10_000,
    bytes: 32 << 20,
};
const _: () = assert!(BOUNDS.bytes * 2 <= imprint_proto::limits::DEFAULT_MAX_FRAME_BYTES as u64);

/// Where a group's state lies: the index of a partition of [`GROUPS_TOPIC`]. The same on every build (FNV-1a).
pub fn partition_of(group: &str, partitions: usize) -> usize {
    let hash = group.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    });
    // FNV's low bits are its weakest.
    let mixed = hash ^ (hash >> 32);
    usize::try_from(mixed % partitions.max(1) as u64).unwrap_or(0)
}
