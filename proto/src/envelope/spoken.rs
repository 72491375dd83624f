//! The version of a type that this build reads and writes: normally the declared one.
//!
//! The exception is the feature `previous-version`, which imitates an older release in tests of mixed clusters. That build reads
//! and writes the types below at their older versions: it omits later fields when writing, and skips them when reading.

use super::Envelope;

/// The types that have gained fields since the imitated release, with their versions in it. They are identified by crate and
/// [`Envelope::NAME`], which stay the same when a type moves to another module.
pub const PREVIOUS_VERSIONS: &[(&str, &str, u8)] = &[
    ("imprint_node", "AnswerRecord", 0),
    ("imprint_node", "StateRecord", 0),
    ("imprint_node", "FormationRecord", 0),
    ("imprint_node", "FoundingMember", 0),
    ("imprint_node", "WhoIsReply", 0),
    ("imprint_node", "RoomNote", 0),
    ("imprint_raft", "GroupStateReply", 1),
    ("imprint_raft", "PingMessage", 0),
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
