//! Consumer groups: who reads which partition, and how far each group has got.
//!
//! ```text
//! any node ─▶ coordinator (leads the log that the group's name hashes to) ─▶ that log ─▶ state, on every replica
//! ```
//!
//! The state of all groups lies in the partitions of one internal topic ([`GROUPS_TOPIC`]). Each is an ordinary Raft group
//! whose state machine is [`GroupsState`]: a plain function of state, command and the batch's stamp. So what a group has
//! committed survives whatever messages survive. The topic is made when a group is used for the first time.
//!
//! The node that leads such a log coordinates its groups ([`Shard`]). In memory alone it keeps when each member was last
//! heard; a new coordinator gives every member a fresh session.
//!
//! # How does a partition change hands?
//!
//! In two steps, so that it never has two owners. Each partition has an *owner*, who may read it and commit, and a *next*
//! owner, whom balance gives it to. Where they differ, the partition is out of its owner's share: the owner hears so, and once
//! its heartbeat says that it has let go, or it has left or fallen silent, the next one becomes the owner.
//!
//! # Why can't an old coordinator keep somebody reading?
//!
//! A member may read until its session has passed since it *sent* the last heartbeat that was answered. A coordinator answers
//! only if a majority has confirmed within [`CONFIRM_EVERY`] that it leads, and a member falls silent only that much after
//! its session. So whoever leads next expires nobody who may still be reading.
//!
//! Invariants:
//! * A partition has one owner; the generation in which it became one stands beside it, and no commit from before it counts.
//! * A committed offset never falls, except by a seek.
//! * Everything here has a bound: see [`BOUNDS`].
//!
//! This module must not know gRPC, and how a call gets to the coordinator: that is `core::coordinator`.

mod assign;
mod command;
mod group;
mod machine;
mod proposals;
mod records;
mod sessions;
mod state;

#[cfg(test)]
mod tests;

pub use crate::controller::GROUPS_TOPIC;
pub use command::{
    Answer, Command, CommitOffsets, DeleteGroup, FollowTopics, JoinGroup, LeaveGroup, NewOffset,
    Refusal, ReleasePartitions, TopicFacts, TopicOffsets, TopicSlots,
};
pub(crate) use command::{AnswersRecord, GroupAnswerRecord, RefusalRecord};
pub use group::{Committed, Group, Member, Slot, Topic, unknown_member};
pub use machine::{GroupsMachine, Lag, Shard, Shards};
pub(crate) use proposals::Log;
pub use proposals::{NotProposed, Proposals};
pub(crate) use records::{
    CommittedRecord, GroupRecord, GroupTopicRecord, GroupsRecord, MemberRecord, SlotRecord,
};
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

/// A snapshot travels in one frame between nodes, so the bytes stay well below that.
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
