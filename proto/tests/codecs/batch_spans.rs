//! The span of a packed batch, and the message id that marks one.

use bytes::Bytes;
use imprint_proto::batch::{
    AdmittedBatch, BatchBuilder, BatchError, BatchHeader, BatchPrefix, HEADER_LEN, MAX_SPAN,
    Message, PACKED_MESSAGE_ID, PREFIX_LEN, StampError, StampedBatch, batches_in,
};
use imprint_proto::limits::BatchLimits;
use xxhash_rust::xxh3::xxh3_64;

fn built(ids: &[u128]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    for &id in ids {
        let message = Message {
            id,
            payload: b"opaque",
            ..Message::default()
        };
        builder.push(message).unwrap();
    }
    builder.build().unwrap().into_bytes()
}

/// One frame with this id and `offset_delta`, with valid checksums.
fn one_frame(id: u128, offset_delta: u32, base_offset: u64) -> Bytes {
    let mut bytes = built(&[id]).to_vec();
    bytes[8..16].copy_from_slice(&base_offset.to_le_bytes());
    let frame = &mut bytes[HEADER_LEN..];
    frame[24..28].copy_from_slice(&offset_delta.to_le_bytes());
    let checksum = xxh3_64(&frame[8..]).to_le_bytes();
    frame[..8].copy_from_slice(&checksum);
    let checksum = xxh3_64(&[&bytes[..40], &bytes[48..52], &checksum].concat());
    bytes[40..48].copy_from_slice(&checksum.to_le_bytes());
    bytes.into()
}

#[test]
fn every_decoder_counts_the_span() {
    for span in [1, 2, 1_000, MAX_SPAN] {
        let admitted =
            AdmittedBatch::restored(one_frame(PACKED_MESSAGE_ID, span - 1, 0), 7).unwrap();
        assert_eq!((admitted.span(), admitted.is_packed()), (span, true));
        let stamped = admitted.stamp(40, 9).unwrap();
        let bytes = stamped.to_contiguous();
        let prefix = BatchPrefix::decode_checked(&bytes[..PREFIX_LEN]).unwrap();
        assert_eq!(prefix.next_offset(), 40 + u64::from(span));
        assert_eq!(prefix.header(), &BatchHeader::decode(&bytes).unwrap());
        for batch in [
            stamped,
            StampedBatch::verify(bytes.clone(), 7).unwrap(),
            StampedBatch::from_contiguous(bytes.clone()).unwrap(),
            batches_in(&[bytes.slice(..270), bytes.slice(270..)])
                .unwrap()
                .remove(0),
        ] {
            assert_eq!(batch.prefix(), &prefix);
            assert_eq!((batch.span(), batch.message_count()), (span, 1));
            assert!(batch.is_packed());
        }
        assert!(BatchPrefix::decode_checked(&bytes[..PREFIX_LEN - 1]).is_err());
    }
}

#[test]
fn a_span_needs_the_id_and_must_be_in_range() {
    let refusal =
        |id, delta, base| StampedBatch::verify_unbound(one_frame(id, delta, base)).unwrap_err();
    let delta = |found| BatchError::OffsetDelta { index: 0, found };
    assert_eq!(refusal(1, 4, 0), delta(4));
    assert_eq!(refusal(PACKED_MESSAGE_ID, MAX_SPAN, 0), delta(MAX_SPAN));
    assert_eq!(refusal(PACKED_MESSAGE_ID, u32::MAX, 0), delta(u32::MAX));
    let (base_offset, message_count) = (u64::MAX - 4, 5);
    assert_eq!(
        refusal(PACKED_MESSAGE_ID, 4, base_offset),
        BatchError::OffsetOverflow {
            base_offset,
            message_count
        }
    );
    let admitted = AdmittedBatch::restored(one_frame(PACKED_MESSAGE_ID, 4, 0), 7).unwrap();
    let (error, _) = admitted.stamp(base_offset, 1).unwrap_err();
    assert_eq!(
        error,
        StampError::OffsetOverflow {
            base_offset,
            message_count
        }
    );
}

#[test]
fn producers_may_not_use_the_id() {
    let refusal = |bytes| {
        AdmittedBatch::admit(bytes, 7, &BatchLimits::default())
            .unwrap_err()
            .0
    };
    for ids in [&[PACKED_MESSAGE_ID][..], &[1, PACKED_MESSAGE_ID]] {
        let error = refusal(built(ids));
        assert_eq!(error.rule(), 7);
        assert!(
            error
                .to_string()
                .ends_with("is reserved for packed batches")
        );
    }
    assert_eq!(refusal(one_frame(PACKED_MESSAGE_ID, 4, 0)).rule(), 7);
}

#[test]
fn a_packed_retry_matches_its_plain_original() {
    let plain = |ids| AdmittedBatch::admit(built(ids), 7, &BatchLimits::default()).unwrap();
    let stored = plain(&[1, 2]).stamp(40, 9).unwrap().retry_checksum();
    let packed = AdmittedBatch::restored(one_frame(PACKED_MESSAGE_ID, 1, 0), 7).unwrap();
    let retry = packed.clone().packed_from(plain(&[1, 2]));
    assert!(retry.is_retry_of(40, 9, stored));
    assert_eq!(retry.sent_checksum(), plain(&[1, 2]).sent_checksum());
    assert!(
        !packed
            .packed_from(plain(&[1, 3]))
            .is_retry_of(40, 9, stored)
    );
}
