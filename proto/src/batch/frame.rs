//! Frames: a borrowed view of one message, and iterators over the frames of a blob (a batch's bytes after its header).
//!
//! Iterating reads only frame headers and allocates nothing. [`Frames`] is for unchecked bytes. [`FrameIter`] is for a blob
//! that its frames are known to tile, that is, to fill exactly.

use super::{FRAME_HEADER_LEN, user_headers};
use crate::wire::{u32_at, u64_at, u128_at};
use crate::xxh3::xxh3_64;

pub(super) const CHECKSUM_POS: usize = 0;
/// A frame's checksum covers its bytes from this position on.
pub(super) const CHECKSUMMED_FROM: usize = 8;
pub(super) const ID_POS: usize = 8;
pub(super) const OFFSET_DELTA_POS: usize = 24;
pub(super) const TIMESTAMP_DELTA_POS: usize = 28;
pub(super) const USER_HEADERS_LENGTH_POS: usize = 32;
pub(super) const PAYLOAD_LENGTH_POS: usize = 36;
const RESERVED_POS: usize = 40;

/// How a batch's frames fail to fill the bytes after its header (the blob) exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TilingError {
    /// The blob ends inside a frame header.
    #[error("frame {index}: header of 48 bytes at blob byte {at} has only {left} left")]
    HeaderCut { index: u32, at: u64, left: u64 },
    /// The blob ends inside a frame's payload or user headers.
    #[error(
        "frame {index}: payload of {payload_length} and user headers of {user_headers_length} bytes have only {left} left"
    )]
    BodyCut {
        index: u32,
        payload_length: u32,
        user_headers_length: u32,
        left: u64,
    },
    /// The frame's reserved field is not zero.
    #[error("frame {index}: reserved field is {value:#x}, not zero")]
    Reserved { index: u32, value: u64 },
    /// The blob has fewer frames than the batch header's `message_count`.
    #[error("header counts {message_count} frames, blob holds {found}")]
    TooFewFrames { message_count: u32, found: u32 },
    /// The blob has bytes left after `message_count` frames.
    #[error("{left} bytes left after the {message_count} frames that the header counts")]
    BytesLeft { message_count: u32, left: u64 },
}

/// One message of a batch, borrowed from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameView<'a> {
    /// The stored checksum, over everything in the frame but itself.
    pub checksum: u64,
    /// The message's id, chosen by the producer; zero is allowed.
    pub id: u128,
    /// The message's offset relative to the batch's base offset. Equals the frame's index, except in a packed batch, where
    /// it is the span less one.
    pub offset_delta: u32,
    /// Microseconds after the batch's origin timestamp.
    pub timestamp_delta: u32,
    pub payload: &'a [u8],
    /// The undecoded block of user headers; see [`user_headers::iter`].
    pub user_headers: &'a [u8],
    pub(super) checksummed_bytes: &'a [u8],
}

impl<'a> FrameView<'a> {
    /// Computes the checksum of the frame's bytes, for comparing with the stored one.
    #[inline]
    pub fn computed_checksum(&self) -> u64 {
        xxh3_64(self.checksummed_bytes)
    }

    /// Bytes of the whole frame, its header included.
    pub fn len_bytes(&self) -> usize {
        CHECKSUMMED_FROM + self.checksummed_bytes.len()
    }

    /// The user headers, decoded one by one.
    pub fn headers(&self) -> user_headers::UserHeaderIter<'a> {
        user_headers::iter(self.user_headers)
    }

    /// The message's offset in the partition.
    pub fn offset(&self, base_offset: u64) -> u64 {
        base_offset.saturating_add(u64::from(self.offset_delta))
    }

    /// The producer's timestamp of the message, in microseconds.
    pub fn origin_timestamp(&self, batch_origin_timestamp: u64) -> u64 {
        batch_origin_timestamp.saturating_add(u64::from(self.timestamp_delta))
    }
}

/// Iterates over the frames of an unchecked blob, and stops after the first error. If there is none, exactly `message_count`
/// frames fill the blob.
#[derive(Clone, Debug)]
pub(super) struct Frames<'a> {
    blob: &'a [u8],
    position: usize,
    index: u32,
    message_count: u32,
    done: bool,
}

impl<'a> Frames<'a> {
    pub(super) fn new(blob: &'a [u8], message_count: u32) -> Self {
        Self {
            blob,
            position: 0,
            index: 0,
            message_count,
            done: false,
        }
    }

    #[inline(always)]
    fn next_frame(&mut self) -> Result<Option<FrameView<'a>>, TilingError> {
        let rest = &self.blob[self.position..];
        if self.index == self.message_count {
            return self.check_no_trailing_bytes(rest.len());
        }
        if rest.is_empty() {
            return Err(TilingError::TooFewFrames {
                message_count: self.message_count,
                found: self.index,
            });
        }
        let frame = parse_frame(rest, self.index, self.position)?;
        self.position += frame.len_bytes();
        self.index += 1;
        Ok(Some(frame))
    }

    fn check_no_trailing_bytes(&self, left: usize) -> Result<Option<FrameView<'a>>, TilingError> {
        if left == 0 {
            return Ok(None);
        }
        Err(TilingError::BytesLeft {
            message_count: self.message_count,
            left: left as u64,
        })
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = Result<FrameView<'a>, TilingError>;

    // Inlined with its helpers, so that a view stays in registers: copying it costs as much as hashing a small message.
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.done {
            return None;
        }
        let item = self.next_frame().transpose();
        self.done = !matches!(item, Some(Ok(_)));
        item
    }
}

/// Parses the frame at the start of `rest`, which begins at byte `at` of the blob.
#[inline(always)]
fn parse_frame(rest: &[u8], index: u32, at: usize) -> Result<FrameView<'_>, TilingError> {
    let Some((header, body)) = rest.split_at_checked(FRAME_HEADER_LEN) else {
        return Err(TilingError::HeaderCut {
            index,
            at: at as u64,
            left: rest.len() as u64,
        });
    };
    let payload_length = u32_at(header, PAYLOAD_LENGTH_POS);
    let user_headers_length = u32_at(header, USER_HEADERS_LENGTH_POS);
    // In 64 bits, so that two lengths of 4 GiB can't wrap to a small sum.
    let body_length = u64::from(payload_length) + u64::from(user_headers_length);
    if body_length > body.len() as u64 {
        return Err(TilingError::BodyCut {
            index,
            payload_length,
            user_headers_length,
            left: body.len() as u64,
        });
    }
    let reserved = u64_at(header, RESERVED_POS);
    if reserved != 0 {
        return Err(TilingError::Reserved {
            index,
            value: reserved,
        });
    }
    let (payload, after) = body.split_at(payload_length as usize);
    Ok(FrameView {
        checksum: u64_at(header, CHECKSUM_POS),
        id: u128_at(header, ID_POS),
        offset_delta: u32_at(header, OFFSET_DELTA_POS),
        timestamp_delta: u32_at(header, TIMESTAMP_DELTA_POS),
        payload,
        user_headers: &after[..user_headers_length as usize],
        checksummed_bytes: &rest[CHECKSUMMED_FROM..FRAME_HEADER_LEN + body_length as usize],
    })
}

/// The total length of the first `message_count` frames of `blob`, if all have valid checksums. Later bytes are ignored.
/// Recovery uses this to tell whether a damaged batch was once written in full.
pub fn whole_frames(blob: &[u8], message_count: u32) -> Option<usize> {
    let mut at = 0;
    for index in 0..message_count {
        let frame = parse_frame(blob.get(at..)?, index, at).ok()?;
        if frame.computed_checksum() != frame.checksum {
            return None;
        }
        at += frame.len_bytes();
    }
    Some(at)
}

/// Iterates over the messages of a batch whose structure is already validated.
#[derive(Clone, Debug)]
pub struct FrameIter<'a>(Frames<'a>);

impl<'a> FrameIter<'a> {
    pub(super) fn new(blob: &'a [u8], message_count: u32) -> Self {
        Self(Frames::new(blob, message_count))
    }
}

impl<'a> Iterator for FrameIter<'a> {
    type Item = FrameView<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.0.next()?.ok()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let left = (self.0.message_count - self.0.index) as usize;
        (left, Some(left))
    }
}

impl ExactSizeIterator for FrameIter<'_> {}
