//! A node's data directory: the names in it, and the files that belong to no Raft group.
//!
//! `docs/internals/on-disk.md` has the formats. This module must not know the journal, the state log or the meta store.

pub mod expiry_time;
pub mod identity;
pub mod quarantine;
pub mod restored;
pub(crate) mod suspect;
pub mod version_mark;

pub(crate) const FORMATION: &str = "formation";
pub(crate) const GROUPS: &str = "groups";
pub(crate) const META: &str = "meta";
pub(crate) const QUARANTINE: &str = quarantine::DIR_NAME;
pub(crate) const RENEWED: &str = "renewed";
/// Holds disk space that is released when the disk is full.
pub(crate) const RESERVE: &str = "reserve";
/// The cluster's settings, as the node has last put them in force.
pub const SETTINGS: &str = "settings";
pub(crate) const STATE: &str = "state";
pub(crate) const SUSPECT: &str = "suspect";

/// The generation of a meta store, from its directory's name: `meta` is 1, `meta-2` is 2.
pub(crate) fn meta_number(name: &str) -> Option<u64> {
    match name.strip_prefix(META)? {
        "" => Some(1),
        rest => rest.strip_prefix('-')?.parse().ok(),
    }
}
