//! Which version of a type this build speaks: the declared one.
//!
//! But for the binary that stands for the release before in tests of mixed clusters (feature `previous-version`). It is built from
//! the present source, and reads and writes the types below as that release did: what was appended since is not written, and is
//! skipped where it is met.

use super::Envelope;

/// Types that have grown since the release before, and the version that they had.
/// They go by crate and [`Envelope::NAME`], which stay the same when a type moves to another module.
pub const PREVIOUS_VERSIONS: &[(&str, &str, u8)] = &[
    ("imprint_node", "AnswerRecord", 0),
    ("imprint_node", "StateRecord", 0),
    ("imprint_node", "FormationRecord", 0),
    ("imprint_node", "FoundingMember", 0),
    ("imprint_node", "WhoIsReply", 0),
    ("imprint_node", "RoomNote", 0),
    ("imprint_raft", "GroupStateReply", 1),
    ("imprint_raft", "SnapshotBody", 0),
];

/// The version that this build writes, and the newest that it understands.
#[cfg(feature = "previous-version")]
pub fn spoken<T: Envelope>() -> u8 {
    let path = std::any::type_name::<T>();
    let before = PREVIOUS_VERSIONS
        .iter()
        .find(|(owner, name, _)| path.starts_with(*owner) && *name == T::NAME);
    before.map_or(T::VERSION, |(.., version)| *version)
}

/// The version that this build writes, and the newest that it understands.
#[cfg(not(feature = "previous-version"))]
#[inline]
pub const fn spoken<T: Envelope>() -> u8 {
    T::VERSION
}
