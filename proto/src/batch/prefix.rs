//! The span of a batch: how many offsets it takes.
//!
//! A plain batch takes one offset for each frame. A *packed* batch has one frame that stands for many messages: its id is
//! [`PACKED_MESSAGE_ID`], and its `offset_delta` is the span less one. The batch header alone can't tell the two apart, so
//! code that steps from batch to batch reads a [`BatchPrefix`].

use super::frame::{ID_POS, OFFSET_DELTA_POS};
use super::{BatchError, BatchHeader, FRAME_HEADER_LEN, HEADER_LEN};
use crate::wire::{u32_at, u128_at};

/// The message id that marks the frame of a packed batch. Admission refuses it from producers.
pub const PACKED_MESSAGE_ID: u128 = 0xcd8c_71c1_dd3f_5f86_e397_0200_aeb9_efc8;

/// The most offsets that a packed batch takes.
pub const MAX_SPAN: u32 = i32::MAX as u32;

/// Bytes of the batch header and the first frame's header. No valid batch is shorter.
pub const PREFIX_LEN: usize = HEADER_LEN + FRAME_HEADER_LEN;

/// A batch's header and span, from its first [`PREFIX_LEN`] bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPrefix {
    header: BatchHeader,
    /// The `offset_delta` of a packed batch's frame; `None` for a plain batch.
    packed_delta: Option<u32>,
}

impl BatchPrefix {
    /// Reads and validates the start of a batch. That is enough to step to the next one; no checksum is compared.
    ///
    /// # Errors
    /// As [`BatchHeader::decode_checked`]; or `bytes` end before the span; or the span exceeds [`MAX_SPAN`] or overflows the
    /// offsets.
    pub fn decode_checked(bytes: &[u8]) -> Result<Self, BatchError> {
        let header = BatchHeader::decode_checked(bytes)?;
        let given = bytes.len() as u64;
        let needed = header.batch_length.min(PREFIX_LEN as u64);
        if header.message_count == 1 && given < needed {
            return Err(BatchError::LengthMismatch {
                batch_length: header.batch_length,
                given,
            });
        }
        Self::of(header, &bytes[HEADER_LEN..]).checked()
    }

    /// The prefix of the batch with this header, whose frames begin with `blob`. Validates nothing.
    pub(super) fn of(header: BatchHeader, blob: &[u8]) -> Self {
        let packed = header.message_count == 1
            && header.batch_length >= PREFIX_LEN as u64
            && blob.len() >= FRAME_HEADER_LEN
            && u128_at(blob, ID_POS) == PACKED_MESSAGE_ID;
        Self {
            header,
            packed_delta: packed.then(|| u32_at(blob, OFFSET_DELTA_POS)),
        }
    }

    /// Checks that the span is in range, and that the offsets don't overflow.
    pub(super) fn checked(self) -> Result<Self, BatchError> {
        if let Some(found) = self.packed_delta.filter(|delta| *delta >= MAX_SPAN) {
            return Err(BatchError::OffsetDelta { index: 0, found });
        }
        let (base_offset, message_count) = (self.header.base_offset, self.span());
        match base_offset.checked_add(u64::from(message_count)) {
            Some(_) => Ok(self),
            None => Err(BatchError::OffsetOverflow {
                base_offset,
                message_count,
            }),
        }
    }

    /// The decoded header. Its `message_count` counts frames, not offsets.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The number of offsets that the batch takes, at least 1.
    pub fn span(&self) -> u32 {
        self.packed_delta
            .map_or(self.header.message_count, |delta| delta.saturating_add(1))
    }

    /// The offset after the batch.
    pub fn next_offset(&self) -> u64 {
        // Never saturates: `checked` refuses offsets that overflow.
        let span = u64::from(self.span());
        self.header.base_offset.saturating_add(span)
    }

    /// Whether the batch is one frame that stands for all of its messages.
    pub fn is_packed(&self) -> bool {
        self.packed_delta.is_some()
    }
}
