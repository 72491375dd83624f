//! The mapping between Kafka's record batches and stored batches.

use crate::common::kafka::{CODECS, Codec, Record, batch, samples, sealed};
use bytes::Bytes;
use imprint_proto::batch::{
    AdmittedBatch, BatchBuilder, HeaderValue, Message, ProducerStamp, StampedBatch, UserHeader,
    batches_in,
};
use imprint_proto::kafka::{ImportOptions, RecordBatch, RecordError, render, timestamps};
use imprint_proto::limits::BatchLimits;
use proptest::{collection::vec, option, prelude::*, sample::select, test_runner::RngSeed};

pub const SERVER_TIME_US: u64 = 1_800_000_000_123_456;

pub fn options() -> ImportOptions {
    ImportOptions::new(3, BatchLimits::default())
}

pub fn store(bytes: &Bytes, options: &ImportOptions) -> Result<StampedBatch, RecordError> {
    let stamped = RecordBatch::parse(bytes)?
        .admit(options)?
        .stamp(0, SERVER_TIME_US)
        .unwrap();
    Ok(StampedBatch::verify(stamped.to_contiguous(), 3).unwrap())
}

pub fn rendered(batch: &StampedBatch) -> Bytes {
    let mut out = Vec::new();
    render(batch, 0, &mut out);
    out.into()
}

/// The first sample's time and value, from a native producer.
fn native(headers: &[UserHeader<'_>]) -> StampedBatch {
    let limits = BatchLimits::default();
    let mut builder = BatchBuilder::for_producer(limits);
    builder
        .push(Message {
            id: 0,
            origin_timestamp_us: 1_700_000_000_000_000,
            payload: b"value",
            headers,
        })
        .unwrap();
    let stamp = ProducerStamp {
        producer_id: 7,
        epoch: 1,
        first_sequence: 300,
    };
    let bytes = builder.build_stamped(stamp).unwrap().into_bytes();
    AdmittedBatch::admit(bytes, 3, &limits)
        .unwrap()
        .stamp(0, SERVER_TIME_US)
        .unwrap()
}

pub fn any_record() -> impl Strategy<Value = Record> {
    let bytes = || {
        option::of(prop_oneof![
            vec(any::<u8>(), 0..3),
            vec(any::<u8>(), 250..260)
        ])
    };
    let name = select(vec![
        "",
        "a",
        "é",
        "imprint.key",
        "imprint.producer",
        "imprint.kafka",
    ])
    .prop_map(String::from);
    let time = prop_oneof![
        -2..9_000_000_i64,
        any::<i64>(),
        select(vec![-1, 0, 4_294_967, 4_294_968, i64::MAX, i64::MIN])
    ];
    (time, bytes(), bytes(), vec((name, bytes()), 0..5)).prop_map(
        |(timestamp, key, value, headers)| Record {
            timestamp,
            key,
            value,
            headers,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_fetch_returns_the_produced_bytes(records in vec(any_record(), 1..6), codec in select(CODECS.to_vec())) {
        let stored = store(&batch(&records, codec), &options()).unwrap();
        prop_assert_eq!(rendered(&stored), batch(&records, Codec::None));
        prop_assert!(timestamps(&stored).map(|(_, time)| time).eq(records.iter().map(|record| record.timestamp)));
        prop_assert!(stored.frames().any(|frame| frame.timestamp_delta == 0));
    }
}

#[test]
fn an_ordinary_record_is_stored_as_a_native_producer_writes_it() {
    let expected = native(&[
        UserHeader::new("imprint.key", HeaderValue::Raw(b"key")),
        UserHeader::new("name", HeaderValue::Raw(b"text")),
    ]);
    assert_eq!(
        store(&batch(&samples()[..1], Codec::None), &options()),
        Ok(expected)
    );
}

#[test]
fn typed_headers_and_a_false_extra_are_fetched_as_bytes() {
    let stored = native(&[
        UserHeader::new("n", HeaderValue::Uint16(7)),
        UserHeader::text("imprint.kafka", "x"),
    ]);
    let headers = vec![
        ("n".into(), Some(vec![7, 0])),
        ("imprint.kafka".into(), Some(vec![b'x'])),
    ];
    let expected = Record {
        key: None,
        headers,
        ..samples()[0].clone()
    };
    assert_eq!(rendered(&stored), batch(&[expected], Codec::None));
}

#[test]
fn log_append_time_is_the_server_time() {
    let (mut options, produced) = (options(), batch(&samples(), Codec::None));
    options.log_append_time = true;
    let (stored, time) = (store(&produced, &options).unwrap(), 1_800_000_000_123_i64);
    assert!(timestamps(&stored).eq([(0, time), (1, time)]));
    let mut expected = produced.to_vec();
    expected[22] = 8;
    expected[35..43].copy_from_slice(&time.to_be_bytes());
    assert_eq!(rendered(&stored), sealed(expected));
}

#[test]
fn the_limit_applies_to_the_stored_size() {
    for codec in CODECS {
        let (mut options, produced) = (options(), batch(&samples(), codec));
        let size = store(&produced, &options).unwrap().len();
        options.limits.max_batch_bytes = size;
        assert!(store(&produced, &options).is_ok());
        options.limits.max_batch_bytes = size - 1;
        assert_eq!(
            store(&produced, &options),
            Err(RecordError::TooLarge { limit: size - 1 })
        );
    }
}

#[test]
fn each_fault_is_named() {
    let good = batch(&samples(), Codec::None);
    let refusal = |changes: &[(usize, u8)]| {
        let mut bytes = good.to_vec();
        changes.iter().for_each(|(at, byte)| bytes[*at] = *byte);
        store(&sealed(bytes), &options()).unwrap_err().to_string()
    };
    assert!(refusal(&[(16, 1)]).contains("record format 1"));
    assert!(refusal(&[(22, 5)]).contains("compression type 5"));
    assert!(refusal(&[(22, 1)]).contains("can't be decompressed"));
    assert!(refusal(&[(22, 32)]).contains("control batches"));
    assert!(refusal(&[(53, 255)]).contains("negative"));
    assert!(refusal(&[(60, 3)]).contains("record count"));
    assert!(refusal(&[(23, 127), (57, 127)]).contains("record 2 is malformed or missing"));
    assert!(refusal(&[(26, 0), (60, 1)]).contains("follow the last record"));
    for len in 0..good.len() {
        assert_eq!(
            store(&good.slice(..len), &options()),
            Err(RecordError::Truncated)
        );
    }
    let mut compacted = options();
    compacted.require_keys = true;
    assert!(store(&good, &compacted).is_ok());
    let keyless = batch(
        &[Record::default(), samples()[0].clone(), Record::default()],
        Codec::None,
    );
    assert_eq!(
        store(&keyless, &compacted),
        Err(RecordError::MissingKeys(vec![0, 2]))
    );
}

#[test]
fn batches_are_found_in_pieces_of_any_size() {
    let stored = native(&[]);
    let bytes = stored.to_contiguous().repeat(2);
    for size in [1, 100, 256, bytes.len()] {
        let pieces: Vec<_> = bytes.chunks(size).map(Bytes::copy_from_slice).collect();
        assert_eq!(batches_in(&pieces), Ok(vec![stored.clone(); 2]));
    }
    assert!(batches_in(&[Bytes::from(bytes).slice(..300)]).is_err());
}
