//! The producer header: the id, epoch and sequence by which a log deduplicates retried batches.
//!
//! The batch header has no field for it, so it is a user header, [`PRODUCER_HEADER_KEY`], on the first frame. The producer sets
//! it, the frame's checksum covers it, and every replica stores and serves the same bytes. Field widths and limits are those of
//! Kafka's record batch (id, epoch, first sequence), so that Kafka clients' values fit.
//!
//! A sequence counts messages, not batches: a batch of `n` messages that begins at `s` takes `s..s + n`, and the next one begins
//! at [`sequence_after`].

use super::frame::FrameIter;
use super::{HeaderValue, PRODUCER_HEADER_KEY, UserHeader, UserHeaderView, user_headers};
use crate::envelope::{self, EnvelopeError};
use bytes::{Buf, Bytes};

/// The highest epoch of a producer.
pub const MAX_PRODUCER_EPOCH: u16 = 32_767;
/// The highest sequence number. The next one wraps to 0.
pub const MAX_SEQUENCE: u32 = i32::MAX as u32;

/// Flag: the batch is part of a transaction.
pub(crate) const TRANSACTIONAL_FLAG: u8 = 1;
/// Flag: the batch is a marker, or a [filler](crate::compaction::filler). Always set together with [`TRANSACTIONAL_FLAG`].
pub(crate) const CONTROL_FLAG: u8 = 2;

/// A decoded producer header: id, epoch and sequence, then the flags.
pub(crate) type StampWithFlags = (ProducerStamp, u8);

crate::envelope! {
    /// The encoded value of the producer header.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct ProducerRecord: version 0, compat 0 {
        producer_id: u64,
        epoch: u16,
        first_sequence: u32,
        /// [`TRANSACTIONAL_FLAG`] and [`CONTROL_FLAG`].
        flags: u8,
    }
}

/// The length of the producer header's value. It is fixed, so that a builder can reserve the space.
pub(super) const VALUE_LEN: usize = 6 + 8 + 2 + 4 + 1;

impl ProducerRecord {
    /// Reads version 0 without the copy that the general decoder needs. Every append and every Kafka read does this.
    fn in_place(value: &[u8]) -> Option<Self> {
        const ENVELOPE: [u8; envelope::HEADER_LEN] =
            [0, 0, (VALUE_LEN - envelope::HEADER_LEN) as u8, 0, 0, 0];
        let mut fields = value
            .strip_prefix(&ENVELOPE)
            .filter(|_| value.len() == VALUE_LEN)?;
        Some(Self {
            producer_id: fields.get_u64_le(),
            epoch: fields.get_u16_le(),
            first_sequence: fields.get_u32_le(),
            flags: fields.get_u8(),
        })
    }
}

/// An idempotent producer's id and epoch, and the sequence number of a batch's first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerStamp {
    /// Assigned by the cluster, and never reused.
    pub producer_id: u64,
    /// Rises when another instance takes over the id, or the producer restarts its sequences. At most [`MAX_PRODUCER_EPOCH`].
    pub epoch: u16,
    /// At most [`MAX_SEQUENCE`].
    pub first_sequence: u32,
}

/// Why a batch's producer header is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerHeaderError {
    #[error("{PRODUCER_HEADER_KEY} must be raw bytes, it is of kind {kind}")]
    Kind { kind: u8 },
    #[error("{PRODUCER_HEADER_KEY} can't be read")]
    Envelope(#[source] EnvelopeError),
    #[error("producer epoch {epoch}, the limit is {MAX_PRODUCER_EPOCH}")]
    Epoch { epoch: u16 },
    #[error("first sequence {first_sequence}, the limit is {MAX_SEQUENCE}")]
    Sequence { first_sequence: u32 },
    #[error("producer flags {flags:#04x}: must be 0, or 1 in a transaction")]
    Flags { flags: u8 },
}

/// The sequence after `messages` messages that begin at `first`. Wraps to 0 after [`MAX_SEQUENCE`].
pub const fn sequence_after(first: u32, messages: u32) -> u32 {
    let sum = first as u64 + messages as u64;
    (sum % (MAX_SEQUENCE as u64 + 1)) as u32
}

/// How far `to` is ahead of `from`, wrapping after [`MAX_SEQUENCE`].
pub const fn sequence_distance(from: u32, to: u32) -> u32 {
    to.wrapping_sub(from) & MAX_SEQUENCE
}

impl ProducerStamp {
    /// Encodes the producer header's value, with no flags set.
    pub fn encode(self) -> Bytes {
        self.encode_with_flags(0)
    }

    pub(crate) fn encode_with_flags(self, flags: u8) -> Bytes {
        envelope::encode(&ProducerRecord {
            producer_id: self.producer_id,
            epoch: self.epoch,
            first_sequence: self.first_sequence,
            flags,
        })
    }

    /// Decodes the producer header's value.
    ///
    /// # Errors
    /// The value is malformed, has a flag set, or its epoch or sequence is out of range.
    pub fn decode(value: &[u8]) -> Result<Self, ProducerHeaderError> {
        Self::decode_with_flags(value, 0).map(|(stamp, _)| stamp)
    }

    fn decode_with_flags(value: &[u8], allowed: u8) -> Result<StampWithFlags, ProducerHeaderError> {
        let record = match ProducerRecord::in_place(value) {
            Some(record) => record,
            None => envelope::decode(Bytes::copy_from_slice(value))
                .map_err(ProducerHeaderError::Envelope)?,
        };
        let ProducerRecord {
            producer_id,
            epoch,
            first_sequence,
            flags,
        } = record;
        if flags & !allowed != 0 {
            return Err(ProducerHeaderError::Flags { flags });
        }
        if epoch > MAX_PRODUCER_EPOCH {
            return Err(ProducerHeaderError::Epoch { epoch });
        }
        if first_sequence > MAX_SEQUENCE {
            return Err(ProducerHeaderError::Sequence { first_sequence });
        }
        let stamp = Self {
            producer_id,
            epoch,
            first_sequence,
        };
        Ok((stamp, flags))
    }

    /// The first sequence of the next batch, if this one has `messages` messages.
    pub const fn next_sequence(&self, messages: u32) -> u32 {
        sequence_after(self.first_sequence, messages)
    }

    /// Reads the producer header from a batch's first frame; `None` if it has none. Flags outside `allowed` are an error.
    pub(super) fn from_frames(
        mut frames: FrameIter<'_>,
        allowed: u8,
    ) -> Result<Option<StampWithFlags>, ProducerHeaderError> {
        let first = frames.next();
        first.map_or(Ok(None), |frame| {
            Self::from_user_headers(frame.user_headers, allowed)
        })
    }

    pub(super) fn from_user_headers(
        block: &[u8],
        allowed: u8,
    ) -> Result<Option<StampWithFlags>, ProducerHeaderError> {
        let header = user_headers::find(block, PRODUCER_HEADER_KEY);
        header
            .map(|header| Self::from_header(header, allowed))
            .transpose()
    }

    pub(crate) fn from_header(
        header: UserHeaderView<'_>,
        allowed: u8,
    ) -> Result<StampWithFlags, ProducerHeaderError> {
        if header.value_kind != user_headers::HeaderKind::RAW {
            let kind = header.value_kind.0;
            return Err(ProducerHeaderError::Kind { kind });
        }
        Self::decode_with_flags(header.value, allowed)
    }
}

/// The encoded length of the producer header, key included.
pub(crate) fn header_len() -> usize {
    UserHeader::new(PRODUCER_HEADER_KEY, HeaderValue::Raw(&[0; VALUE_LEN])).encoded_len()
}

/// Appends a producer header with a zeroed value to `out`. Returns the value's position.
pub(super) fn reserve_producer_header(out: &mut Vec<u8>) -> usize {
    let header = UserHeader::new(PRODUCER_HEADER_KEY, HeaderValue::Raw(&[0; VALUE_LEN]));
    user_headers::encode_into(&[header], out);
    out.len() - VALUE_LEN
}

/// The position of the producer header's value in a block of user headers.
pub(super) fn value_position(block: &[u8]) -> Option<usize> {
    let value = user_headers::find(block, PRODUCER_HEADER_KEY)?.value;
    let at = value.as_ptr().addr() - block.as_ptr().addr();
    (value.len() == VALUE_LEN).then_some(at)
}
