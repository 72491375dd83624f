//! How a replica becomes a member of its Raft group: when the group is created, or after its volume was replaced.

pub(super) mod bootstrap;
pub(crate) mod renewal;
