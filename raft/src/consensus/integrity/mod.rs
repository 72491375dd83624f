//! Detects replicas that cannot be trusted and keeps them from leading. [`super::repair`] restores them.

pub(super) mod compare;
pub(super) mod eligibility;
mod missing_files;
pub(super) mod reopen;
pub(super) mod scrub;
pub(crate) mod suspect;
