//! The members of a Raft group: the first ones, changes, and recovery from a lost volume or a lost majority.

pub(super) mod assignments;
pub(super) mod bootstrap;
pub(super) mod change;
pub(super) mod survivor;
pub(crate) mod volume_replacement;
