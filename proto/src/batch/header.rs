//! The 256-byte batch header, and the input of the batch checksum.
//!
//! Decoding does not decide whether a batch may be admitted. For example, [`BatchHeader::decode`] accepts a header with no
//! messages, which admission refuses.

use super::{BatchError, HEADER_LEN};
use crate::limits::CEILING_MAX_BATCH_BYTES;
use crate::wire::{u32_at, u64_at};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

const PARTITION_ID_POS: usize = 0;
const BASE_OFFSET_POS: usize = 8;
const BASE_TIMESTAMP_POS: usize = 16;
const ORIGIN_TIMESTAMP_POS: usize = 24;
const BATCH_LENGTH_POS: usize = 32;
const BATCH_CHECKSUM_POS: usize = 40;
const MESSAGE_COUNT_POS: usize = 48;
const RESERVED_POS: usize = 52;

/// The length of the header fields at the start of the batch checksum's input.
const CHECKSUMMED_FIELDS_LEN: usize = 44;

/// The fields of a batch header. All integers are little-endian on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchHeader {
    /// The partition's Raft group id, set at admission; zero from a producer.
    pub partition_id: u64,
    /// Offset of the first message, set at append; zero from a producer.
    pub base_offset: u64,
    /// The leader's timestamp in microseconds, set at append; zero from a producer.
    pub base_timestamp: u64,
    /// The producer's timestamp of the earliest message, in microseconds.
    pub origin_timestamp: u64,
    /// Bytes of the whole batch, this header included.
    pub batch_length: u64,
    /// XXH3-64 over the other fields and the frames' checksums.
    pub batch_checksum: u64,
    /// The number of frames: one for each message, or 1 in a packed batch.
    pub message_count: u32,
}

impl BatchHeader {
    /// Reads the fields from the first 256 bytes, without validating them.
    ///
    /// # Errors
    /// [`BatchError::TooShort`] if there are fewer than 256 bytes.
    #[inline]
    pub fn decode(bytes: &[u8]) -> Result<Self, BatchError> {
        if bytes.len() < HEADER_LEN {
            return Err(BatchError::TooShort { len: bytes.len() });
        }
        Ok(Self {
            partition_id: u64_at(bytes, PARTITION_ID_POS),
            base_offset: u64_at(bytes, BASE_OFFSET_POS),
            base_timestamp: u64_at(bytes, BASE_TIMESTAMP_POS),
            origin_timestamp: u64_at(bytes, ORIGIN_TIMESTAMP_POS),
            batch_length: u64_at(bytes, BATCH_LENGTH_POS),
            batch_checksum: u64_at(bytes, BATCH_CHECKSUM_POS),
            message_count: u32_at(bytes, MESSAGE_COUNT_POS),
        })
    }

    /// Reads and validates a header: the batch length is between the header's own and the hard maximum, the reserved bytes are
    /// zero, there is at least one message, and the offsets don't overflow. The frames are not checked. To step from batch
    /// to batch, use [`BatchPrefix`](super::BatchPrefix).
    ///
    /// # Errors
    /// The first of these checks that fails.
    #[inline]
    pub fn decode_checked(bytes: &[u8]) -> Result<Self, BatchError> {
        let header = Self::decode(bytes)?;
        if header.batch_length < HEADER_LEN as u64 {
            return Err(BatchError::LengthBelowHeader {
                batch_length: header.batch_length,
            });
        }
        if header.batch_length > CEILING_MAX_BATCH_BYTES {
            return Err(BatchError::TooLarge {
                batch_length: header.batch_length,
                ceiling: CEILING_MAX_BATCH_BYTES,
            });
        }
        if let Some((at, value)) = first_nonzero_reserved_byte(bytes) {
            return Err(BatchError::Reserved { at, value });
        }
        if header.message_count == 0 {
            return Err(BatchError::NoMessages);
        }
        let frames = u64::from(header.message_count);
        if header.base_offset.checked_add(frames).is_none() {
            return Err(BatchError::OffsetOverflow {
                base_offset: header.base_offset,
                message_count: header.message_count,
            });
        }
        Ok(header)
    }

    /// Writes the header, and zeros its reserved bytes.
    pub fn encode_into(&self, out: &mut [u8; HEADER_LEN]) {
        out.fill(0);
        let mut put = |at: usize, field: &[u8]| out[at..at + field.len()].copy_from_slice(field);
        put(PARTITION_ID_POS, &self.partition_id.to_le_bytes());
        put(BASE_OFFSET_POS, &self.base_offset.to_le_bytes());
        put(BASE_TIMESTAMP_POS, &self.base_timestamp.to_le_bytes());
        put(ORIGIN_TIMESTAMP_POS, &self.origin_timestamp.to_le_bytes());
        put(BATCH_LENGTH_POS, &self.batch_length.to_le_bytes());
        put(BATCH_CHECKSUM_POS, &self.batch_checksum.to_le_bytes());
        put(MESSAGE_COUNT_POS, &self.message_count.to_le_bytes());
    }

    pub fn encode(&self) -> [u8; HEADER_LEN] {
        let mut out = [0; HEADER_LEN];
        self.encode_into(&mut out);
        out
    }

    /// The offset after the last message of a plain batch, or `None` if it overflows. Wrong for a packed batch, whose span
    /// only [`BatchPrefix`](super::BatchPrefix) knows.
    pub fn next_offset(&self) -> Option<u64> {
        self.base_offset.checked_add(u64::from(self.message_count))
    }

    /// Bytes of frames after the header.
    pub fn blob_length(&self) -> u64 {
        self.batch_length.saturating_sub(HEADER_LEN as u64)
    }

    /// The batch checksum for one frame, which needs no [`ChecksumInput`].
    pub(super) fn checksum_with(&self, frame_checksum: u64) -> u64 {
        let mut input = [0; CHECKSUMMED_FIELDS_LEN + 8];
        input[..CHECKSUMMED_FIELDS_LEN].copy_from_slice(&self.checksummed_fields());
        input[CHECKSUMMED_FIELDS_LEN..].copy_from_slice(&frame_checksum.to_le_bytes());
        xxh3_64(&input)
    }

    fn checksummed_fields(&self) -> [u8; CHECKSUMMED_FIELDS_LEN] {
        let mut out = [0; CHECKSUMMED_FIELDS_LEN];
        out[0..8].copy_from_slice(&self.partition_id.to_le_bytes());
        out[8..16].copy_from_slice(&self.base_offset.to_le_bytes());
        out[16..24].copy_from_slice(&self.base_timestamp.to_le_bytes());
        out[24..32].copy_from_slice(&self.origin_timestamp.to_le_bytes());
        out[32..40].copy_from_slice(&self.batch_length.to_le_bytes());
        out[40..44].copy_from_slice(&self.message_count.to_le_bytes());
        out
    }
}

/// The position and value of the first nonzero reserved byte. The caller has checked that `bytes` holds a whole header.
pub(super) fn first_nonzero_reserved_byte(bytes: &[u8]) -> Option<(usize, u8)> {
    let reserved = bytes.get(RESERVED_POS..HEADER_LEN)?;
    // Many times faster than the search, and every read checks every header.
    if reserved == [0; HEADER_LEN - RESERVED_POS] {
        return None;
    }
    let at = reserved.iter().position(|&byte| byte != 0)?;
    Some((RESERVED_POS + at, reserved[at]))
}

/// The input of a batch checksum: 44 bytes of header fields, then 8 per frame.
///
/// It is collected during a pass over the frames that is needed anyway, and is contiguous, so that the checksum takes one call.
/// Stamping overwrites the header fields and hashes again.
#[derive(Clone, Debug)]
pub(super) struct ChecksumInput(Vec<u8>);

impl ChecksumInput {
    /// Allocates for `message_count` frames, but for no more than fit in `blob_len` bytes, because the count is untrusted.
    pub(super) fn for_frames(message_count: u32, blob_len: usize) -> Self {
        let frames = (message_count as usize).min(blob_len / super::FRAME_HEADER_LEN);
        let mut input = Vec::with_capacity(CHECKSUMMED_FIELDS_LEN + 8 * frames);
        input.resize(CHECKSUMMED_FIELDS_LEN, 0);
        Self(input)
    }

    #[inline]
    pub(super) fn push(&mut self, frame_checksum: u64) {
        self.0.extend_from_slice(&frame_checksum.to_le_bytes());
    }

    pub(super) fn checksum(&mut self, header: &BatchHeader) -> u64 {
        self.0[..CHECKSUMMED_FIELDS_LEN].copy_from_slice(&header.checksummed_fields());
        xxh3_64(&self.0)
    }

    /// As [`ChecksumInput::checksum`], but does not modify the buffer.
    pub(super) fn checksum_of_copy(&self, header: &BatchHeader) -> u64 {
        let mut hash = Xxh3::new();
        hash.update(&header.checksummed_fields());
        hash.update(&self.0[CHECKSUMMED_FIELDS_LEN..]);
        hash.digest()
    }
}
