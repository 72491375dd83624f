//! Packed batches: what is packed, what a Fetch returns, and that the expansion is the plain batch.

use crate::common::kafka::{
    CODECS, Codec, Record, batch, batch_of, compress, encoded, samples, sealed,
};
use crate::kafka_records::{SERVER_TIME_US, any_record, options, rendered, store};
use bytes::Bytes;
use imprint_proto::batch::{
    self, AdmittedBatch, BatchBuilder, Encoding, Marker, Message, PackedError, ProducerStamp,
    StampedBatch, UserHeader,
};
use imprint_proto::kafka::{
    ImportOptions, PackOptions, RecordBatch, RecordError, has_verbatim_records, max_timestamp,
    record_times, timestamps, verbatim,
};
use imprint_proto::limits::{BatchLimits, DEFAULT_MAX_BATCH_BYTES};
use proptest::{collection::vec, option, prelude::*, sample::select, test_runner::RngSeed};
use std::io::Write;

fn stamped(batch: AdmittedBatch) -> StampedBatch {
    let bytes = batch.stamp(0, SERVER_TIME_US).unwrap().to_contiguous();
    StampedBatch::verify(bytes, 3).unwrap()
}

fn pack_with(
    bytes: &Bytes,
    options: &ImportOptions,
    codec: Option<batch::Codec>,
) -> Result<StampedBatch, RecordError> {
    let mut packing = PackOptions::default();
    packing.codec = codec;
    let admitted = RecordBatch::parse(bytes)?.pack(options, &packing)?;
    Ok(stamped(admitted))
}

fn pack(bytes: &Bytes) -> Result<StampedBatch, RecordError> {
    pack_with(bytes, &options(), None)
}

fn pieces(stored: &StampedBatch, from_offset: u64) -> Vec<StampedBatch> {
    stored.expand(from_offset).map(Result::unwrap).collect()
}

fn fetched(stored: &StampedBatch) -> Option<Bytes> {
    let parts = verbatim(stored, 0, 12).unwrap()?;
    Some([&parts.header, &parts.records[..]].concat().into())
}

/// `count` records with values of `bytes` bytes, a millisecond apart.
fn alike(count: i64, bytes: usize) -> Vec<Record> {
    let record = |index| Record {
        timestamp: 1_700_000_000_000 + index,
        value: Some(vec![b'x'; bytes]),
        ..Record::default()
    };
    (0..count).map(record).collect()
}

fn changed(batch: &[u8], changes: &[(usize, u8)]) -> Bytes {
    let mut bytes = batch.to_vec();
    changes.iter().for_each(|(at, byte)| bytes[*at] = *byte);
    sealed(bytes)
}

fn native(payloads: &[Vec<u8>]) -> AdmittedBatch {
    let limits = BatchLimits::default();
    let mut builder = BatchBuilder::for_producer(limits);
    for (index, payload) in (0..).zip(payloads) {
        let message = Message {
            id: u128::from(index),
            origin_timestamp_us: 1_700_000_000_000_000 + 777 * index,
            payload,
            headers: &[UserHeader::text("name", "text")],
        };
        builder.push(message).unwrap();
    }
    let stamp = ProducerStamp {
        producer_id: 7,
        epoch: 1,
        first_sequence: 300,
    };
    let bytes = builder.build_stamped(stamp).unwrap().into_bytes();
    AdmittedBatch::admit(bytes, 3, &limits).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_expansion_is_the_plain_batch(
        records in vec(any_record(), 1..12),
        codec in select(CODECS.to_vec()),
        named in option::of(select(batch::Codec::ALL.to_vec())),
        log_append_time: bool,
    ) {
        let (mut options, produced) = (options(), batch(&records, codec));
        options.log_append_time = log_append_time;
        let (stored, plain) = (pack_with(&produced, &options, named).unwrap(), store(&produced, &options).unwrap());
        prop_assert!(stored.is_packed() && stored.len() < plain.len() || stored.is_packed() == (codec != Codec::None));
        prop_assert_eq!((stored.plain_length(), stored.next_offset()), (plain.len(), plain.next_offset()));
        prop_assert_eq!(stored.producer(), plain.producer());
        prop_assert!(record_times(&stored).map(Result::unwrap).eq(timestamps(&plain)));
        prop_assert_eq!(max_timestamp(&stored).ok(), timestamps(&plain).map(|(_, time)| time).max());
        prop_assert_eq!(pieces(&stored, 0), [plain]);
    }

    #[test]
    fn a_fetch_returns_the_produced_bytes(records in vec(any_record(), 1..12), codec in select(CODECS.to_vec())) {
        let produced = batch(&records, codec);
        let stored = pack(&produced).unwrap();
        prop_assert_eq!(fetched(&stored).unwrap_or_else(|| rendered(&stored)), produced);
    }

    #[test]
    fn a_compressed_native_batch_expands_to_itself(
        payloads in vec(vec(0..4_u8, 0..200), 1..30),
        codec in select(batch::Codec::ALL.to_vec()),
    ) {
        let (plain, stored) = (stamped(native(&payloads)), stamped(native(&payloads).compress(codec)));
        prop_assert_eq!(stored.is_packed(), stored.len() < plain.len());
        prop_assert!(stored.is_packed() || payloads.len() < 10);
        prop_assert_eq!((stored.plain_length(), stored.producer()), (plain.len(), plain.producer()));
        prop_assert_eq!(max_timestamp(&stored), max_timestamp(&plain));
        prop_assert_eq!(fetched(&stored), None);
        prop_assert_eq!(pieces(&stored, 0), [plain]);
    }
}

#[test]
fn a_large_expansion_is_cut_and_each_piece_has_the_producer() {
    let (mut options, records) = (options(), alike(1000, 10_000));
    options.log_append_time = true;
    // Transactional, and the sequence wraps within the first piece.
    let first_sequence = i32::MAX as u32 - 5;
    let header = [(22, 4 | 16), (53, 127), (54, 255), (55, 255), (56, 250)];
    let produced = changed(&batch(&records, Codec::Zstd), &header);
    let stored = pack_with(&produced, &options, None).unwrap();
    let all = pieces(&stored, 0);
    let starts: Vec<_> = all.iter().map(StampedBatch::base_offset).collect();
    assert_eq!(starts, [0, 416, 832]);
    let length: u64 = all.iter().map(StampedBatch::len).sum();
    assert_eq!(length, stored.plain_length());
    for piece in &all {
        StampedBatch::verify(piece.to_contiguous(), 3).unwrap();
        assert!(piece.len() <= DEFAULT_MAX_BATCH_BYTES && piece.is_transactional());
        let sequence = batch::sequence_after(first_sequence, piece.base_offset() as u32);
        assert_eq!(piece.producer().unwrap().first_sequence, sequence);
        assert!(timestamps(piece).all(|(_, time)| time == SERVER_TIME_US as i64 / 1000));
    }
    options.limits.max_batch_bytes = 16 << 20;
    let messages = |batch: &StampedBatch| -> Vec<_> {
        let (base, origin) = (batch.base_offset(), batch.header().origin_timestamp);
        let frames = batch.frames();
        frames
            .map(|frame| {
                (
                    frame.offset(base),
                    frame.origin_timestamp(origin),
                    frame.payload.len(),
                )
            })
            .collect()
    };
    let plain = messages(&store(&produced, &options).unwrap());
    assert!(all.iter().flat_map(messages).eq(plain));
    for (from_offset, skipped) in [(415, 0), (416, 1), (999, 2), (1000, 3)] {
        assert_eq!(pieces(&stored, from_offset), all[skipped..]);
    }
}

#[test]
fn an_expansion_is_cut_only_above_the_default_limit() {
    let mut options = options();
    options.limits.max_batch_bytes = 8 << 20;
    let lengths = |value_bytes: usize| -> Vec<_> {
        let records = [alike(1, 0), alike(1, value_bytes)].concat();
        let stored = pack_with(&batch(&records, Codec::Lz4), &options, None).unwrap();
        pieces(&stored, 0).iter().map(StampedBatch::len).collect()
    };
    let fits = (DEFAULT_MAX_BATCH_BYTES - lengths(0)[0]) as usize;
    assert_eq!(lengths(fits), [DEFAULT_MAX_BATCH_BYTES]);
    assert_eq!(lengths(fits + 1), [351, DEFAULT_MAX_BATCH_BYTES - 47]);
    assert_eq!(lengths(5 << 20), [351, (5 << 20) + 351]);
}

#[test]
fn a_packed_batch_adds_409_bytes_and_a_small_one_stays_plain() {
    for codec in CODECS {
        let produced = batch(&alike(150, 100), codec);
        assert_eq!(pack(&produced).unwrap().len(), produced.len() as u64 + 409);
    }
    let small = batch(&alike(2, 100), Codec::None);
    assert_eq!(pack(&small), store(&small, &options()));
}

#[test]
fn a_fetch_sets_the_position_and_shares_the_records() {
    let produced = batch(&alike(10, 100), Codec::Zstd);
    let records = RecordBatch::parse(&produced).unwrap();
    let admitted = records.pack(&options(), &PackOptions::default()).unwrap();
    let stored = admitted.stamp(258, SERVER_TIME_US).unwrap();
    drop(records);
    assert!(produced.is_unique(), "the request's buffer is released");
    let parts = verbatim(&stored, 9, 10).unwrap().unwrap();
    let expected = changed(&produced, &[(6, 1), (7, 2), (15, 9)]);
    assert_eq!([&parts.header, &parts.records[..]].concat(), expected);
    let blob = stored.parts().1.as_ptr_range();
    assert!(blob.contains(&parts.records.as_ptr()));
    assert!(verbatim(&stored, 9, 9).unwrap().is_none());
    assert!(has_verbatim_records(&stored, 10) && !has_verbatim_records(&stored, 9));
    let gzip = pack(&batch(&alike(10, 100), Codec::Gzip)).unwrap();
    assert!(verbatim(&gzip, 9, 4).unwrap().is_some());
}

#[test]
fn the_max_timestamp_is_corrected_or_the_server_time() {
    let produced = batch(&alike(10, 100), Codec::Gzip);
    let unset = changed(
        &produced,
        &[35, 36, 37, 38, 39, 40, 41, 42].map(|at| (at, 255)),
    );
    assert_eq!(fetched(&pack(&unset).unwrap()).unwrap(), produced);
    let (mut options, mut expected) = (options(), produced.to_vec());
    options.log_append_time = true;
    expected[22] |= 8;
    expected[35..43].copy_from_slice(&(SERVER_TIME_US / 1000).to_be_bytes());
    let stored = pack_with(&produced, &options, None).unwrap();
    assert_eq!(fetched(&stored).unwrap(), sealed(expected));
}

#[test]
fn a_named_codec_compresses_only_what_arrives_uncompressed() {
    let records = alike(1000, 100);
    let (uncompressed, gzip) = (batch(&records, Codec::None), batch(&records, Codec::Gzip));
    for codec in batch::Codec::ALL {
        assert_eq!(batch::Codec::from_name(codec.name()), Some(codec));
        let stored = pack_with(&uncompressed, &options(), Some(codec)).unwrap();
        assert_eq!(stored.packed().unwrap().unwrap().codec(), Some(codec));
        assert!(stored.len() < uncompressed.len() as u64 / 4);
        // It is regular, so a mirror stores it verbatim.
        let fetched = fetched(&stored).unwrap();
        assert_eq!(pack(&fetched), Ok(stored));
        assert_eq!(
            rendered(&store(&fetched, &options()).unwrap()),
            uncompressed
        );
        assert_eq!(pack_with(&gzip, &options(), Some(codec)), pack(&gzip));
    }
}

#[test]
fn what_some_consumers_would_misread_stays_plain() {
    let records = alike(20, 10);
    let plain = encoded(&records);
    let of = |codec, plain: &[u8]| compress(codec, plain).1;
    // The first record begins with its length, attributes, timestamp delta and offset delta.
    let with_start = |start: &[u8]| of(Codec::Zstd, &[start, &plain[4..]].concat());
    let halves = |codec| [of(codec, &plain[..100]), of(codec, &plain[100..])].concat();
    let linked = lz4_flex::frame::FrameInfo::new().block_mode(lz4_flex::frame::BlockMode::Linked);
    let mut linked = lz4_flex::frame::FrameEncoder::with_frame_info(linked, Vec::new());
    linked.write_all(&plain).unwrap();
    let (lz4, mut xerial) = (of(Codec::Lz4, &plain), of(Codec::Xerial, &plain));
    xerial[11] = 0;
    // A zstd frame with a 1 GiB window, its content size and one raw block.
    let len = plain.len() as u32;
    let wide = [
        &[0x28, 0xb5, 0x2f, 0xfd, 0x80, 20 << 3][..],
        &len.to_le_bytes()[..],
        &((len << 3) | 1).to_le_bytes()[..3],
        &plain,
    ]
    .concat();
    assert!(
        pack(&batch_of(&records, 4, with_start(&[32, 0, 0, 0])))
            .unwrap()
            .is_packed()
    );
    let cases = [
        ("offset delta", 4, with_start(&[32, 0, 0, 2])),
        ("record attributes", 4, with_start(&[32, 1, 0, 0])),
        ("overlong length", 4, with_start(&[160, 0, 0, 0, 0])),
        ("overlong delta", 4, with_start(&[34, 0, 128, 0, 0])),
        ("LogAppendTime", 4 | 8, of(Codec::Zstd, &plain)),
        ("delete horizon", 4 | 64, of(Codec::Zstd, &plain)),
        ("unknown attribute", 4 | 256, of(Codec::Zstd, &plain)),
        ("gzip members", 1, halves(Codec::Gzip)),
        ("zstd frames", 4, halves(Codec::Zstd)),
        ("zstd window", 4, wide),
        ("snappy version", 2, xerial),
        ("linked lz4", 3, linked.finish().unwrap()),
        ("trailing byte", 3, [&lz4[..], &[0]].concat()),
    ];
    let no_end_mark = pack(&batch_of(&records, 3, lz4[..lz4.len() - 4].to_vec()));
    assert!(matches!(no_end_mark, Err(RecordError::Decompression(_))));
    let expected = store(&batch(&records, Codec::None), &options());
    for (name, attributes, bytes) in cases {
        assert_eq!(
            pack(&batch_of(&records, attributes, bytes)),
            expected,
            "{name}"
        );
    }
}

#[test]
fn each_fault_is_named() {
    let records = alike(100, 1000);
    for codec in CODECS {
        let good = batch(&records, codec);
        let too_many = changed(&good, &[(23, 127), (57, 127)]);
        assert_eq!(pack(&too_many), Err(RecordError::Record { index: 100 }));
        let too_few = changed(&good, &[(26, 0), (60, 1)]);
        let trailing = RecordError::Invalid("bytes follow the last record");
        assert_eq!(pack(&too_few), Err(trailing));
        assert!(pack(&sealed(good[..good.len() - 9].to_vec())).is_err());

        let mut strict = options();
        strict.limits.max_messages = 99;
        let (count, limit) = (100, 99);
        let refusal = RecordError::TooManyRecords { count, limit };
        assert_eq!(pack_with(&good, &strict, None), Err(refusal));
        let mut compacted = options();
        compacted.require_keys = true;
        let keyless = batch(&[samples()[0].clone(), Record::default()], codec);
        let refusal = RecordError::MissingKeys(vec![1]);
        assert_eq!(pack_with(&keyless, &compacted, None), Err(refusal));
    }
}

#[test]
fn the_limits_apply_to_the_stored_batch_each_record_and_the_inflated_bytes() {
    let records = alike(100, 100);
    for codec in &CODECS[1..] {
        let (mut options, produced) = (options(), batch(&records, *codec));
        let size = pack(&produced).unwrap().len();
        options.limits.max_batch_bytes = size;
        assert!(pack_with(&produced, &options, None).unwrap().plain_length() > size);
        options.limits.max_batch_bytes = size - 1;
        let too_large = Err(RecordError::TooLarge { limit: size - 1 });
        assert_eq!(pack_with(&produced, &options, None), too_large);
        let one_large = batch(&alike(1, size as usize), *codec);
        assert_eq!(pack_with(&one_large, &options, None), too_large);

        let (produced, mut packing) = (
            RecordBatch::parse(&produced).unwrap(),
            PackOptions::default(),
        );
        options.limits = BatchLimits::default();
        packing.max_inflated_bytes = encoded(&records).len() as u64;
        assert!(produced.pack(&options, &packing).is_ok());
        packing.max_inflated_bytes -= 1;
        let limit = packing.max_inflated_bytes;
        let refusal = produced.pack(&options, &packing).unwrap_err();
        assert_eq!(refusal, RecordError::Inflated { limit });
    }
}

#[test]
fn a_native_retry_matches_however_either_attempt_was_packed() {
    let forms = |byte| {
        let plain = native(&vec![vec![byte; 100]; 20]);
        let packed = batch::Codec::ALL.map(|codec| plain.clone().compress(codec));
        assert!(packed.iter().all(AdmittedBatch::is_packed));
        [&packed[..], &[plain]].concat()
    };
    for first in forms(1) {
        let checksum = stamped(first).retry_checksum();
        let is_retry = |batch: &AdmittedBatch| batch.is_retry_of(0, SERVER_TIME_US, checksum);
        assert!(forms(1).iter().all(is_retry));
        assert!(!forms(2).iter().any(is_retry));
    }
}

#[test]
fn markers_and_restored_batches_are_not_compressed() {
    let marker = Marker::abort(7, 1, 0).batch(3, 0).unwrap();
    let backed_up = stamped(native(&vec![vec![1; 100]; 20])).to_contiguous();
    for plain in [marker, AdmittedBatch::restored(backed_up, 3).unwrap()] {
        assert!(!plain.compress(batch::Codec::Zstd).is_packed());
    }
}

#[test]
fn what_this_release_cannot_read_is_refused() {
    let stored = pack(&batch(&alike(10, 100), Codec::Zstd)).unwrap();
    let packed = stored.packed().unwrap().unwrap();
    assert_eq!((packed.encoding(), packed.records()), (Encoding::Kafka, 10));
    // The envelope's 28 bytes of fields end the batch.
    let error = |field_at: usize, byte: u8| {
        let mut bytes = stored.to_contiguous().to_vec();
        bytes[stored.len() as usize - 28 + field_at] = byte;
        let mut pieces = StampedBatch::from_contiguous(bytes.into())
            .unwrap()
            .expand(0);
        let error = pieces.next().unwrap().unwrap_err();
        assert!(pieces.next().is_none());
        error
    };
    for (at, field) in [(0, "encoding"), (1, "codec")] {
        assert_eq!(error(at, 9), PackedError::Unsupported { field, value: 9 });
    }
    assert_eq!(error(2, 9), PackedError::Mismatch("record count"));
    assert_eq!(error(6, 9), PackedError::Mismatch("record count"));
    assert_eq!(error(12, 1), PackedError::Mismatch("plain length"));
}
