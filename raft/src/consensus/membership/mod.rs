//! The members of a Raft group: the first ones, changes, and recovery from a lost volume or a lost majority.

pub(super) mod assigned;
pub(super) mod bootstrap;
pub(super) mod change;
pub(crate) mod renewal;
pub(super) mod survivor;
