//! Fillers: plain batches that stand for removed offsets, for consumers that refuse gaps.
//!
//! Those consumers hide every batch with a marker's producer flags, whatever its frames hold. So a filler has these flags and
//! one empty frame per offset. Fillers are made for a reply, and never stored.

use crate::batch::assemble::{Assembler, FrameSink};
use crate::batch::producer::{self, CONTROL_FLAG, TRANSACTIONAL_FLAG};
use crate::batch::{
    FRAME_HEADER_LEN, HEADER_LEN, PRODUCER_HEADER_KEY, ProducerStamp, StampedBatch,
};
use crate::limits::DEFAULT_MAX_BATCH_BYTES;
use std::ops::Range;

/// A filler from the start of `removed`, with the partition and server time of `stored`. It has as many offsets as fit in
/// `max_bytes` and the default batch size, and at least one.
///
/// # Panics
/// If `removed` is empty.
pub fn filler(stored: &StampedBatch, removed: Range<u64>, max_bytes: u64) -> StampedBatch {
    assert!(!removed.is_empty(), "a filler has at least one offset");
    let space = max_bytes.min(DEFAULT_MAX_BATCH_BYTES);
    let fitting = space.saturating_sub(filler_length(0)) / FRAME_HEADER_LEN as u64;
    let count = fitting.clamp(1, removed.end - removed.start);
    let bytes = filler_length(count) as usize - HEADER_LEN;
    let mut out = Assembler::with_capacity(count as u32, bytes);
    let nobody = ProducerStamp {
        producer_id: 0,
        epoch: 0,
        first_sequence: 0,
    };
    for index in 0..count {
        out.begin_frame(0, &[]);
        if index == 0 {
            let value = nobody.encode_with_flags(TRANSACTIONAL_FLAG | CONTROL_FLAG);
            out.add_header(PRODUCER_HEADER_KEY.as_bytes(), &value);
        }
        out.end_frame();
    }
    out.finish_at(stored.header(), removed.start)
}

/// Bytes of a filler for this many offsets.
pub fn filler_length(offsets: u64) -> u64 {
    (HEADER_LEN + producer::header_len()) as u64 + offsets * FRAME_HEADER_LEN as u64
}

/// Whether `batch` has a marker's flags and no marker's payload.
pub fn is_filler(batch: &StampedBatch) -> bool {
    let is_empty = batch
        .frames()
        .next()
        .is_some_and(|first| first.payload.is_empty());
    is_empty
        && batch
            .producer_header()
            .is_some_and(|(_, flags)| flags & CONTROL_FLAG != 0)
}
