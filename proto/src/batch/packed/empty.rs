//! Batches that take offsets and have no records.

use super::{Encoding, PACKED_HEADER_KEY, PackedRecord};
use crate::batch::assemble::{Assembler, FrameSink, header_len};
use crate::batch::{
    BatchHeader, HEADER_LEN, MAX_SPAN, PACKED_MESSAGE_ID, PREFIX_LEN, StampedBatch,
};
use crate::envelope;
use std::ops::Range;

/// Where an envelope has the size of its body.
const ENVELOPE_SIZE: Range<usize> = 2..6;

/// Batches without records that span `offsets`: one for each [`MAX_SPAN`], and none if the range is empty.
pub fn empty_batches(
    partition_id: u64,
    offsets: Range<u64>,
    timestamp_us: u64,
) -> impl Iterator<Item = StampedBatch> {
    let end = offsets.end;
    offsets.step_by(MAX_SPAN as usize).map(move |base_offset| {
        let like = BatchHeader {
            partition_id,
            base_offset,
            base_timestamp: timestamp_us,
            ..BatchHeader::default()
        };
        empty_batch_like(&like, (end - base_offset).min(MAX_SPAN.into()) as u32)
    })
}

/// A batch without records, with the partition, base offset and timestamps of `like`. It has that header's length too, unless an
/// empty batch needs more. The padding ends the envelope of the packed header, where every reader skips it.
pub fn empty_batch_like(like: &BatchHeader, span: u32) -> StampedBatch {
    assert!((1..=MAX_SPAN).contains(&span));
    let mut record = Vec::from(envelope::encode(&PackedRecord::empty(span)));
    let least = PREFIX_LEN + header_len(PACKED_HEADER_KEY.as_bytes(), &record);
    let length = least.max(like.batch_length as usize);
    record.resize(record.len() + length - least, 0);
    let body = (record.len() - ENVELOPE_SIZE.end) as u32;
    record[ENVELOPE_SIZE].copy_from_slice(&body.to_le_bytes());
    let mut out = Assembler::with_capacity(1, length - HEADER_LEN);
    out.begin_frame_with(PACKED_MESSAGE_ID, span - 1, 0, &[]);
    out.add_header(PACKED_HEADER_KEY.as_bytes(), &record);
    out.end_frame();
    out.finish_at(like, like.base_offset)
}

/// A stand-in of exactly the length of `like`, which may be too short for the packed header. Such a *bare* one has only zeros as its
/// payload. From logical version 9.
pub fn bare_batch_like(like: &BatchHeader, span: u32) -> StampedBatch {
    let whole = empty_batch_like(like, span);
    if whole.len() == like.batch_length {
        return whole;
    }
    let padding = vec![0; like.batch_length as usize - PREFIX_LEN];
    let mut out = Assembler::with_capacity(1, like.batch_length as usize - HEADER_LEN);
    out.begin_frame_with(PACKED_MESSAGE_ID, span - 1, 0, &[&padding]);
    out.end_frame();
    out.finish_at(like, like.base_offset)
}

impl StampedBatch {
    pub(super) fn is_bare(&self) -> bool {
        self.header().may_be_stand_in()
            && self.is_packed()
            && self.frames().all(|frame| frame.user_headers.is_empty())
    }

    /// Gives a bare stand-in its packed header, which a client up to 0.1.8 needs.
    #[doc(hidden)]
    pub fn describe_if_bare(&mut self) {
        if self.is_bare() {
            *self = empty_batch_like(self.header(), self.span());
        }
    }
}

impl PackedRecord {
    pub(super) fn empty(span: u32) -> Self {
        Self {
            encoding: Encoding::Empty as u8,
            codec: 0,
            records: 0,
            skip: span,
            plain_length: 0,
            max_timestamp_ms: -1,
            log_append_time: false,
            plain_checksum: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_padded_batch_has_the_length_and_no_records() {
        for (wanted, length) in [(0, 362), (361, 362), (363, 363), (1 << 20, 1 << 20)] {
            let like = BatchHeader {
                partition_id: 3,
                base_offset: 7,
                batch_length: wanted,
                ..BatchHeader::default()
            };
            let bytes = empty_batch_like(&like, 5).to_contiguous();
            let batch = StampedBatch::verify(bytes, 3).unwrap();
            let packed = batch.packed().unwrap().unwrap();
            assert_eq!((batch.len(), batch.next_offset()), (length, 12));
            assert_eq!((packed.encoding(), packed.skip()), (Encoding::Empty, 5));
        }
    }

    #[test]
    fn a_stand_in_is_as_short_as_any_batch() {
        for batch_length in [304, 305, 361, 362, 363] {
            let like = BatchHeader {
                partition_id: 3,
                origin_timestamp: crate::batch::STAND_IN_ORIGIN_US,
                batch_length,
                ..BatchHeader::default()
            };
            let mut batch =
                StampedBatch::verify(bare_batch_like(&like, 5).to_contiguous(), 3).unwrap();
            assert_eq!(
                (batch.len(), batch.span(), batch.record_count()),
                (batch_length, 5, 0)
            );
            batch.describe_if_bare();
            assert!(batch.is_stand_in() && batch.len() == batch_length.max(362));
        }
    }
}
