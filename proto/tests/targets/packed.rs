//! Packing a producer's record batch, and reading and rewriting a stored packed batch.

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, BatchBuilder, Codec, Message, StampedBatch};
use imprint_proto::compaction::{Rewriter, for_each_digest, for_each_record};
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

/// A stored batch, whose checksums are not compared, gives valid pieces in order up to the end of its span, or an error. If it
/// can be expanded, a rewrite keeps its survivors.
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
    let (mut next, mut length, mut records) = (stored.first_record_offset(), 0, 0);
    for piece in stored.expand(0) {
        let Ok(piece) = piece else {
            let _ = for_each_record(&stored, |_| {});
            return;
        };
        StampedBatch::verify(piece.to_contiguous(), stored.partition_id()).unwrap();
        assert!(!piece.is_packed());
        assert!(piece.base_offset() == next || records > 0 && piece.base_offset() > next);
        (next, length) = (piece.next_offset(), length + piece.len());
        records += piece.span();
    }
    assert_eq!(
        (next, length, records),
        (
            stored.next_offset(),
            stored.plain_length(),
            stored.record_count()
        )
    );
    let mut survivors = digests(std::slice::from_ref(&stored));
    survivors.retain(|(offset, _)| survives(*offset));
    assert_eq!(digests(&rewritten(&stored)), survivors);
}

fn survives(offset: u64) -> bool {
    !offset.is_multiple_of(5)
}

fn rewritten(stored: &StampedBatch) -> Vec<StampedBatch> {
    let mut rewriter = Rewriter::new(stored.partition_id(), stored.base_offset());
    let mut out = Vec::new();
    let filtered = rewriter.filter(stored, |record| survives(record.offset), &mut out);
    filtered.unwrap();
    rewriter.finish(&mut out);
    out
}

fn digests(batches: &[StampedBatch]) -> Vec<(u64, u64)> {
    let mut all = Vec::new();
    for batch in batches {
        for_each_digest(batch, |offset, digest| all.push((offset, digest))).unwrap();
    }
    all
}

/// The specimens, and what compaction makes of them: batches with gaps, and empty ones.
pub fn with_rewrites(mut specimens: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    let parse = |bytes: &Vec<u8>| StampedBatch::from_contiguous(bytes.clone().into()).unwrap();
    let stored: Vec<_> = specimens.iter().map(parse).collect();
    let rewrites = stored.iter().flat_map(rewritten);
    specimens.extend(rewrites.map(|batch| batch.to_contiguous().into()));
    specimens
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
