//! The frames encoding after compaction: frames whose offset deltas have gaps. Each run of consecutive offsets is one piece.

use super::{Inflater, Packed, PackedError};
use crate::batch::assemble::Assembler;
use crate::batch::frame::Frames;
use crate::batch::{BatchHeader, FrameView, HEADER_LEN, PACKED_MESSAGE_ID, StampedBatch};
use crate::limits::{CEILING_MAX_BATCH_BYTES, DEFAULT_MAX_BATCH_BYTES};
use bytes::{Buf, Bytes};
use std::ops::Range;

pub(crate) struct Runs {
    stored: BatchHeader,
    first_offset: u64,
    /// The offsets that the remaining frames may have.
    unread: Range<u64>,
    frames: Bytes,
    frames_left: u32,
    plain_length_left: u64,
}

impl Runs {
    pub fn new(stored: &StampedBatch, packed: &Packed) -> Result<Self, PackedError> {
        let (payload, limit) = (packed.payload.clone(), packed.plain_length());
        let frames = match packed.codec {
            None => payload,
            Some(codec) => Inflater::new(codec, payload, limit.min(CEILING_MAX_BATCH_BYTES))
                .and_then(|inflater| inflater.read_all(limit.min(DEFAULT_MAX_BATCH_BYTES) as usize))
                .map_err(PackedError::payload)?
                .into(),
        };
        let first_offset = stored.base_offset() + u64::from(packed.skip());
        Ok(Self {
            stored: *stored.header(),
            first_offset,
            unread: first_offset..stored.next_offset(),
            frames,
            frames_left: packed.records(),
            plain_length_left: packed.plain_length(),
        })
    }

    pub fn is_done(&self) -> bool {
        self.frames_left == 0
    }

    pub fn next_piece(&mut self) -> Result<StampedBatch, PackedError> {
        let (offsets, bytes) = self.next_run()?;
        let count = (offsets.end - offsets.start) as u32;
        let mut out = Assembler::with_capacity(count, bytes);
        for frame in Frames::new(&self.frames[..bytes], count).flatten() {
            out.copy_frame(&frame);
        }
        self.frames.advance(bytes);
        (self.unread.start, self.frames_left) = (offsets.end, self.frames_left - count);
        self.plain_length_left = (self.plain_length_left)
            .checked_sub((HEADER_LEN + bytes) as u64)
            .filter(|left| (*left == 0) == self.is_done())
            .ok_or(PackedError::Mismatch("plain length"))?;
        if self.is_done() && !(self.unread.is_empty() && self.frames.is_empty()) {
            return Err(PackedError::Mismatch("record count"));
        }
        Ok(out.finish_at(&self.stored, offsets.start))
    }

    /// The offsets and the bytes of the next run.
    fn next_run(&self) -> Result<(Range<u64>, usize), PackedError> {
        let offset_of = |frame: &FrameView<'_>| frame.offset(self.first_offset);
        let mut frames = Frames::new(&self.frames, self.frames_left)
            .map_while(Result::ok)
            .take_while(|frame| frame.id != PACKED_MESSAGE_ID)
            .take_while(|frame| self.unread.contains(&offset_of(frame)));
        let is_first_run = self.unread.start == self.first_offset;
        let first = frames
            .next()
            .filter(|frame| !is_first_run || frame.offset_delta == 0)
            .ok_or(PackedError::Mismatch("offsets"))?;
        let mut offsets = offset_of(&first)..offset_of(&first) + 1;
        let mut bytes = first.len_bytes();
        for frame in frames {
            if offset_of(&frame) != offsets.end {
                break;
            }
            (offsets.end, bytes) = (offsets.end + 1, bytes + frame.len_bytes());
        }
        Ok((offsets, bytes))
    }
}
