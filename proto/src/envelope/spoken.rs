//! Which version of a type this build speaks: the declared one.
//!
//! But for the binary that stands for the release before in tests of mixed clusters (feature `previous-version`). It is built from
//! the present source, and reads and writes the types below as that release did: what was appended since is not written, and is
//! skipped where it is met.

use super::Envelope;

/// Types that have grown since the release before, and the version that they had.
/// They go by [`Envelope::NAME`], which stays the same when a type moves to another module.
pub const PREVIOUS_VERSIONS: &[(&str, u8)] = &[
    ("AnswerRecord", 0),
    ("StateRecord", 0),
    ("FormationRecord", 0),
    ("FoundingMember", 0),
    ("WhoIsReply", 0),
    ("RoomNote", 0),
    ("GroupStateReply", 1),
    ("SnapshotBody", 0),
];

/// The version that this build writes, and the newest that it understands.
#[cfg(feature = "previous-version")]
pub fn spoken<T: Envelope>() -> u8 {
    let before = PREVIOUS_VERSIONS
        .iter()
        .find(|(grown, _)| *grown == T::NAME);
    before.map_or(T::VERSION, |(_, version)| *version)
}

/// The version that this build writes, and the newest that it understands.
#[cfg(not(feature = "previous-version"))]
#[inline]
pub const fn spoken<T: Envelope>() -> u8 {
    T::VERSION
}
