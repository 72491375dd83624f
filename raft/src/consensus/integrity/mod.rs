//! Detects replicas that cannot be trusted and keeps them from leading. [`super::repair`] restores them.

pub(super) mod fitness;
mod names;
pub(super) mod prove;
pub(super) mod reopen;
pub(super) mod scrub;
pub(crate) mod suspect;
