//! Packed batches with an opaque payload. The journal never looks inside one.

use imprint_proto::batch::{
    AdmittedBatch, BatchHeader, FRAME_HEADER_LEN, HEADER_LEN, PACKED_MESSAGE_ID,
};
use xxhash_rust::xxh3::xxh3_64;

/// A packed batch with this span, as long as a plain one with as many messages of `len` bytes.
pub fn batch(group: u64, tag: u64, span: u32, len: usize) -> AdmittedBatch {
    let mut payload = vec![tag as u8; span as usize * (FRAME_HEADER_LEN + len) - FRAME_HEADER_LEN];
    payload[..8].copy_from_slice(&tag.to_le_bytes());
    with_payload(group, span, &payload)
}

pub fn with_payload(group: u64, span: u32, payload: &[u8]) -> AdmittedBatch {
    let frame = [
        &PACKED_MESSAGE_ID.to_le_bytes()[..],
        &(span - 1).to_le_bytes(),
        &[0; 8],
        &(payload.len() as u32).to_le_bytes(),
        &[0; 8],
        payload,
    ]
    .concat();
    let frame_checksum = xxh3_64(&frame).to_le_bytes();
    let mut header = BatchHeader {
        origin_timestamp: 5,
        batch_length: (HEADER_LEN + FRAME_HEADER_LEN + payload.len()) as u64,
        message_count: 1,
        ..BatchHeader::default()
    };
    let fields = header.encode();
    header.batch_checksum = xxh3_64(&[&fields[..40], &fields[48..52], &frame_checksum].concat());
    let bytes = [&header.encode()[..], &frame_checksum, &frame].concat();
    AdmittedBatch::restored(bytes.into(), group).expect("a valid batch")
}
