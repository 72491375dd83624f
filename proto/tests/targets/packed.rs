//! Packing a producer's record batch, and reading a stored packed batch.

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Codec, Message, StampedBatch};
use imprint_proto::kafka::{
    ImportOptions, PackOptions, RecordBatch, max_timestamp, record_times, verbatim,
};
use imprint_proto::limits::BatchLimits;

const LIMIT: u64 = 1 << 16;

fn options() -> ImportOptions {
    let limits = BatchLimits {
        max_batch_bytes: LIMIT,
        ..BatchLimits::default()
    };
    ImportOptions::new(3, limits)
}

fn stamped(batch: AdmittedBatch) -> StampedBatch {
    StampedBatch::verify(batch.stamp(5, 9000).unwrap().to_contiguous(), 3).unwrap()
}

/// Makes a record batch's length and CRC right, or no damage would get past its header.
fn reseal(batch: &mut [u8]) {
    if batch.len() >= 21 {
        let (length, crc) = (batch.len() as u32 - 12, crc32c::crc32c(&batch[21..]));
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[17..21].copy_from_slice(&crc.to_be_bytes());
    }
}

/// What is packed expands to the plain batch, and what can be stored plain is not refused.
pub fn pack(input: &[u8]) {
    let mut bytes = input.to_vec();
    reseal(&mut bytes);
    let Ok(records) = RecordBatch::parse(&bytes.into()) else {
        return;
    };
    let mut packing = PackOptions::default();
    packing.max_inflated_bytes = 4 * LIMIT;
    let plain = records.admit(&options()).map(stamped);
    let Ok(stored) = records.pack(&options(), &packing).map(stamped) else {
        assert!(plain.is_err() || records.sent_bytes() > LIMIT / 2);
        return;
    };
    assert!(stored.len() <= LIMIT);
    let pieces: Vec<_> = stored.expand(0).map(Result::unwrap).collect();
    let length: u64 = pieces.iter().map(StampedBatch::len).sum();
    assert_eq!(length, stored.plain_length());
    if length <= LIMIT {
        assert_eq!(pieces, [plain.unwrap()]);
    }
    let highest = record_times(&stored).map(|time| time.unwrap().1).max();
    assert_eq!(max_timestamp(&stored).ok(), highest);
    if let Some(fetched) = verbatim(&stored, 0, 12).unwrap() {
        RecordBatch::parse(&[&fetched.header, &fetched.records[..]].concat().into()).unwrap();
    }
}

/// A stored batch, whose checksums are not compared, gives valid pieces that tile its span, or an error.
pub fn expand(input: &[u8]) {
    let parse = |bytes: &[u8]| StampedBatch::from_contiguous(Bytes::copy_from_slice(bytes));
    let Some(damaged) = parse(input).ok().filter(StampedBatch::is_packed) else {
        return;
    };
    let mut bytes = input.to_vec();
    let payload_len = damaged.frames().next().unwrap().payload.len();
    let payload = &mut bytes[304..304 + payload_len];
    if payload.get(16) == Some(&2) {
        reseal(payload);
    }
    let stored = parse(&bytes).unwrap();
    let _ = (verbatim(&stored, 0, 12), max_timestamp(&stored));
    if let Ok(Some(packed)) = stored.packed() {
        assert!(packed.working_memory() > 0 || packed.codec().is_none());
    }
    let (mut next, mut length) = (stored.base_offset(), 0);
    for piece in stored.expand(0) {
        let Ok(piece) = piece else { return };
        StampedBatch::verify(piece.to_contiguous(), stored.partition_id()).unwrap();
        assert!(!piece.is_packed());
        assert_eq!(piece.base_offset(), next);
        (next, length) = (piece.next_offset(), length + piece.len());
    }
    assert_eq!(
        (next, length),
        (stored.next_offset(), stored.plain_length())
    );
}

/// A stored native batch in each codec.
pub fn native_specimens() -> Vec<Vec<u8>> {
    let specimen = |codec| {
        let limits = BatchLimits::default();
        let mut builder = BatchBuilder::new(limits);
        for _ in 0..16 {
            let message = Message {
                payload: b"the same payload",
                ..Message::default()
            };
            builder.push(message).unwrap();
        }
        let plain = AdmittedBatch::admit(builder.build().unwrap().into_bytes(), 3, &limits);
        packed_bytes(plain.unwrap().compress(codec))
    };
    Codec::ALL.map(specimen).into()
}

/// A record batch as it is stored.
pub fn kafka_specimen(produced: &[u8]) -> Vec<u8> {
    let records = RecordBatch::parse(&Bytes::copy_from_slice(produced)).unwrap();
    packed_bytes(records.pack(&options(), &PackOptions::default()).unwrap())
}

fn packed_bytes(batch: AdmittedBatch) -> Vec<u8> {
    assert!(batch.is_packed());
    stamped(batch).to_contiguous().into()
}
