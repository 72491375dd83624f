//! Batches that take offsets and have no records.

use super::{Encoding, PackedRecord, Wrapper};
use crate::batch::{BatchHeader, MAX_SPAN, StampedBatch};
use std::ops::Range;

/// Batches without records that span `offsets`: one for each [`MAX_SPAN`], and none if the range is empty.
pub fn empty_batches(
    partition_id: u64,
    offsets: Range<u64>,
    timestamp_us: u64,
) -> impl Iterator<Item = StampedBatch> {
    let like = BatchHeader {
        partition_id,
        base_timestamp: timestamp_us,
        ..BatchHeader::default()
    };
    let end = offsets.end;
    offsets.step_by(MAX_SPAN as usize).map(move |base_offset| {
        let span = (end - base_offset).min(MAX_SPAN.into()) as u32;
        let record = PackedRecord {
            encoding: Encoding::Empty as u8,
            codec: 0,
            records: 0,
            skip: span,
            plain_length: 0,
            max_timestamp_ms: -1,
            log_append_time: false,
            plain_checksum: None,
        };
        let wrapper = Wrapper {
            record,
            producer: None,
            partition_id,
            origin_timestamp: 0,
        };
        wrapper.assemble(span, &[]).finish_at(&like, base_offset)
    })
}
