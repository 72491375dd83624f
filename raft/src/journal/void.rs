//! Why a batch was rejected at append: the content of a void entry.
//!
//! A batch that already has a Raft index when it is rejected becomes a no-op control entry, so indexes never depend on content.
//! The proposer reads its outcome from that entry. Two kinds of void entry reject no batch: one sets the producer table's limit,
//! and one changes the manifest.

use bytes::Bytes;
use imprint_proto::batch::MAX_PRODUCER_EPOCH;
use imprint_proto::envelope::{self, EnvelopeError};

use super::producers::{ProducerRefusal, StoredBefore};

/// Why a proposed batch was not appended, as recorded in the void entry that took its index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoidOutcome {
    /// The batch would not have got the offset that the proposer expected.
    OffsetMismatch {
        expected: u64,
        /// The log end offset at the time.
        next: u64,
    },
    /// The batch's offsets would overflow `u64`.
    OffsetOverflow {
        /// The log end offset at the time.
        next: u64,
        /// The offsets that the batch spans.
        message_count: u32,
    },
    /// An earlier batch of the same pipeline was rejected.
    OutOfTurn,
    /// A duplicate of a stored batch. The void entry commits after the original, so the original is committed by then.
    Repeat(StoredBefore),
    /// The batch failed the producer's sequence or epoch check.
    Producer(ProducerRefusal),
    /// A [`super::TransactionRefusal`], or another reason that has no variant.
    Other {
        /// The reason's code, as stored.
        kind: u32,
    },
}

imprint_proto::envelope! {
    /// Two numbers whose meaning depends on the kind.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct VoidBody: version 1, compat 0 {
        kind: u32,
        first: u64 = 0,
        second: u64 = 0,
    }
}

/// The kind of a void entry that rejects no batch, but sets the producer table's limit to its first number.
pub(super) const PRODUCER_LIMIT_KIND: u32 = 33;
/// The kind of a void entry that rejects no batch, but prepares or commits a step of [`super::history`].
pub(super) const HISTORY_KIND: u32 = 34;

impl VoidOutcome {
    /// The batch is older than all that the table remembers of its producer, and may or may not have been stored.
    pub(crate) const SEQUENCE_TOO_OLD: Self = Self::Other { kind: 32 };

    /// Whether the batch is a duplicate, so that its messages are already in the log.
    pub fn is_stored(&self) -> bool {
        matches!(
            self,
            Self::Repeat(_) | Self::Producer(ProducerRefusal::Forgotten)
        )
    }

    /// Encodes the payload of a [`super::ControlKind::Void`].
    pub fn encode(self) -> Bytes {
        let (kind, first, second) = match self {
            Self::OffsetMismatch { expected, next } => (1, expected, next),
            Self::OffsetOverflow {
                next,
                message_count,
            } => (2, next, u64::from(message_count)),
            Self::OutOfTurn => (7, 0, 0),
            Self::Repeat(stored) => (3, stored.base_offset, stored.stamp_us),
            Self::Producer(ProducerRefusal::Fenced { epoch }) => (4, u64::from(epoch), 0),
            Self::Producer(ProducerRefusal::Gap { expected }) => (5, u64::from(expected), 0),
            Self::Producer(ProducerRefusal::Forgotten) => (6, 0, 0),
            Self::Producer(ProducerRefusal::Reused) => (8, 0, 0),
            Self::Other { kind } => (kind, 0, 0),
        };
        envelope::encode(&VoidBody {
            kind,
            first,
            second,
        })
    }

    /// Decodes the payload of a [`super::ControlKind::Void`].
    pub fn decode(bytes: Bytes) -> Result<Self, EnvelopeError> {
        let VoidBody {
            kind,
            first,
            second,
        } = envelope::decode(bytes)?;
        Ok(match kind {
            1 => Self::OffsetMismatch {
                expected: first,
                next: second,
            },
            2 => Self::OffsetOverflow {
                next: first,
                message_count: u32::try_from(second).unwrap_or(u32::MAX),
            },
            7 => Self::OutOfTurn,
            3 => Self::Repeat(StoredBefore {
                base_offset: first,
                stamp_us: second,
            }),
            4 => Self::Producer(ProducerRefusal::Fenced {
                epoch: u16::try_from(first).unwrap_or(MAX_PRODUCER_EPOCH),
            }),
            5 => Self::Producer(ProducerRefusal::Gap {
                expected: u32::try_from(first).unwrap_or(0),
            }),
            6 => Self::Producer(ProducerRefusal::Forgotten),
            8 => Self::Producer(ProducerRefusal::Reused),
            kind => Self::Other { kind },
        })
    }
}
