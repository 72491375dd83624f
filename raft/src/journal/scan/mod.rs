//! Reads segment files and reports what is in them.

pub(crate) mod survey;
pub(crate) mod synced;
pub(crate) mod walk;
