//! Newtypes for ids and positions.
//!
//! They keep client offsets, Raft indexes and file positions from being mixed up. The inner number is public: the types hide nothing.

use std::fmt;

/// Declares a `u64` newtype with the traits that every id and position needs.
macro_rules! number {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl $name {
            pub const fn get(self) -> u64 {
                self.0
            }

            /// `None` on overflow.
            pub const fn checked_add(self, count: u64) -> Option<Self> {
                match self.0.checked_add(count) {
                    Some(sum) => Some(Self(sum)),
                    None => None,
                }
            }
        }

        impl From<u64> for $name {
            fn from(value: u64) -> Self {
                Self(value)
            }
        }

        impl From<$name> for u64 {
            fn from(value: $name) -> Self {
                value.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }
    };
}

number! {
    /// Identifies a node: a process with a data directory. Assigned by the operator; at least 1.
    NodeId
}
number! {
    /// A Raft group: 0 is the controller, any other is the partition of the same number.
    GroupId
}
number! {
    /// A member of a Raft group. The controller never reuses an id, so a new replica on the same node does not inherit the old one's votes.
    ReplicaId
}
number! {
    /// A message's position in its partition, as clients see it.
    Offset
}
number! {
    /// An entry's index in a Raft log.
    LogIndex
}
number! {
    /// The leader epoch that clients see: the leader's Raft term.
    Epoch
}
number! {
    /// A byte position in a file.
    FilePos
}
number! {
    /// Microseconds since the Unix epoch.
    TimestampMicros
}

/// The id of a data directory, chosen at random when it is first written. A node that returns with another id has lost its data.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StorageId(pub [u8; 16]);

impl fmt::Display for StorageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StorageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StorageId({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_print_as_themselves() {
        assert_eq!(Offset(7).to_string(), "7");
        assert_eq!(format!("{:?}", LogIndex(7)), "LogIndex(7)");
        assert_eq!(format!("{:>4}", Epoch(3)), "   3");
        assert_eq!(
            StorageId([0xab; 16]).to_string(),
            "abababababababababababababababab"
        );
    }

    #[test]
    fn positions_do_not_wrap() {
        assert_eq!(Offset(40).checked_add(2), Some(Offset(42)));
        assert_eq!(Offset(u64::MAX).checked_add(1), None);
    }
}
