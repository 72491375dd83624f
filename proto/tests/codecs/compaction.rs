//! Rewrites: survivors read as they did before, in every encoding and for every kind of reader, and spans tile.

use crate::common::kafka::{CODECS, Codec, Record, batch, sealed};
use crate::kafka_records::{SERVER_TIME_US, any_record, options};
use bytes::Bytes;
use imprint_proto::batch::{
    self, AdmittedBatch, BatchBuilder, Encoding, HeaderValue, MAX_SPAN, Marker, Message,
    PRODUCER_HEADER_KEY, ProducerStamp, StampedBatch, TransactionFilter, UserHeader,
};
use imprint_proto::compaction::{
    Rewriter, empty_batches, filler, filler_length, for_each_digest, for_each_record, is_filler,
};
use imprint_proto::kafka::{
    PackOptions, RecordBatch, has_verbatim_records, max_timestamp, record_times, render, verbatim,
};
use imprint_proto::limits::{BatchLimits, DEFAULT_MAX_BATCH_BYTES};
use kafka_protocol::records::RecordBatchDecoder;
use proptest::{collection::vec, option, prelude::*, sample::select, test_runner::RngSeed};
use std::io::Read;

const FIRST_OFFSET: u64 = 1000;

/// One batch of a log.
#[derive(Clone, Debug)]
enum Input {
    Kafka {
        records: Vec<Record>,
        codec: Codec,
        is_packed: bool,
        log_append_time: bool,
    },
    Native(Vec<Record>, Option<batch::Codec>),
    Marker,
    Removed(u64),
}

fn any_input() -> impl Strategy<Value = Input> {
    // The decoder of kafka-protocol overflows on extreme times, and takes their deltas for 32 bits.
    let record = (any_record(), -1..9_000_000_i64).prop_map(|(record, timestamp)| Record {
        timestamp,
        ..record
    });
    let records = vec(record, 1..10).boxed();
    let flags = any::<(bool, bool)>();
    let kafka = (records.clone(), select(CODECS.to_vec()), flags).prop_map(
        |(records, codec, (is_packed, log_append_time))| Input::Kafka {
            records,
            codec,
            is_packed,
            log_append_time,
        },
    );
    let native = (records, option::of(select(batch::Codec::ALL.to_vec())))
        .prop_map(|(records, codec)| Input::Native(records, codec));
    let removed = select(vec![1, 7, u64::from(MAX_SPAN) - 3, 2 * u64::from(MAX_SPAN)]);
    prop_oneof![5 => kafka, 3 => native, 1 => Just(Input::Marker), 1 => removed.prop_map(Input::Removed)]
}

fn transactional(produced: &[u8]) -> Bytes {
    let mut bytes = produced.to_vec();
    bytes[22] |= 16;
    sealed(bytes)
}

fn native(messages: &[Message<'_>]) -> AdmittedBatch {
    let limits = BatchLimits {
        max_batch_bytes: 64 << 20,
        max_header_field_bytes: 1000,
        ..BatchLimits::default()
    };
    let mut builder = BatchBuilder::for_transaction(limits);
    for message in messages {
        builder.push(*message).unwrap();
    }
    let stamp = ProducerStamp {
        producer_id: 7,
        epoch: 1,
        first_sequence: 300,
    };
    let bytes = builder.build_stamped(stamp).unwrap().into_bytes();
    AdmittedBatch::admit_transactional(bytes, 3, &limits).unwrap()
}

fn native_of(records: &[Record]) -> AdmittedBatch {
    let mut headers = Vec::new();
    for record in records {
        let key = record.key.as_deref().filter(|key| !key.is_empty());
        let key = key.map(|key| UserHeader::new("imprint.key", HeaderValue::Raw(key)));
        let typed = UserHeader::new("number", HeaderValue::Int64(record.timestamp));
        headers.push(key.into_iter().chain([typed]).collect::<Vec<_>>());
    }
    let mut messages = Vec::new();
    for (record, headers) in records.iter().zip(&headers) {
        messages.push(Message {
            id: record.timestamp as u128,
            origin_timestamp_us: record.timestamp.unsigned_abs() * 7,
            payload: record.value.as_deref().unwrap_or_default(),
            headers,
        });
    }
    native(&messages)
}

fn log(inputs: &[Input]) -> Vec<StampedBatch> {
    let mut log: Vec<StampedBatch> = Vec::new();
    for (input, time) in inputs.iter().zip((SERVER_TIME_US..).step_by(1000)) {
        let offset = log.last().map_or(FIRST_OFFSET, StampedBatch::next_offset);
        let admitted = match input {
            Input::Kafka {
                records,
                codec,
                is_packed,
                log_append_time,
            } => {
                let produced = transactional(&batch(records, *codec));
                let (parsed, mut options) = (RecordBatch::parse(&produced).unwrap(), options());
                options.log_append_time = *log_append_time;
                match is_packed {
                    true => parsed.pack(&options, &PackOptions::default()).unwrap(),
                    false => parsed.admit(&options).unwrap(),
                }
            }
            Input::Native(records, None) => native_of(records),
            Input::Native(records, Some(codec)) => native_of(records).compress(*codec),
            Input::Marker => Marker::abort(7, 1, 1).batch(3, time).unwrap(),
            Input::Removed(span) => {
                log.extend(empty_batches(3, offset..offset + span, time));
                continue;
            }
        };
        log.push(admitted.stamp(offset, time).unwrap());
    }
    log
}

/// Also checks that the result is valid, and tiles the same offsets with times that never fall.
fn rewrite(log: &[StampedBatch], keep: impl Fn(u64) -> bool) -> Vec<StampedBatch> {
    let (mut rewriter, mut out) = (Rewriter::new(3, FIRST_OFFSET), Vec::new());
    for batch in log {
        if batch.marker().is_some() && !keep(batch.base_offset()) {
            rewriter.remove(batch);
        } else {
            let filtered = rewriter.filter(batch, |record| keep(record.offset), &mut out);
            filtered.unwrap();
        }
    }
    rewriter.finish(&mut out);
    let mut last = (FIRST_OFFSET, 0);
    for batch in &out {
        StampedBatch::verify(batch.to_contiguous(), 3).unwrap();
        batch.verify_chain(last.0, last.1).unwrap();
        assert!(batch.producer().is_none() || batch.marker().is_some());
        let pieces = || batch.expand(0).map(Result::unwrap);
        assert_eq!(
            pieces().map(|piece| piece.len()).sum::<u64>(),
            batch.plain_length()
        );
        assert_eq!(
            pieces().map(|piece| piece.span()).sum::<u32>(),
            batch.record_count()
        );
        let highest = record_times(batch).map(|time| time.unwrap().1).max();
        assert_eq!(max_timestamp(batch), Ok(highest.unwrap_or(-1)));
        last = (batch.next_offset(), batch.base_timestamp());
    }
    assert_eq!(Some(last.0), log.last().map(StampedBatch::next_offset));
    out
}

/// A record batch with its records decompressed by the codecs' own libraries.
fn decompressed(header: &[u8], records: &[u8]) -> Bytes {
    let mut out = header.to_vec();
    let snappy = |block: &[u8]| snap::raw::Decoder::new().decompress_vec(block).unwrap();
    let mut read = |mut decoder: Box<dyn Read + '_>| decoder.read_to_end(&mut out).unwrap();
    match header[22] & 7 {
        0 => read(Box::new(records)),
        1 => read(Box::new(flate2::read::GzDecoder::new(records))),
        2 if records.starts_with(b"\x82SNAPPY") => {
            let mut rest = &records[16..];
            while let Some((length, after)) = rest.split_first_chunk() {
                let block;
                (block, rest) = after.split_at(u32::from_be_bytes(*length) as usize);
                read(Box::new(std::io::Cursor::new(snappy(block))));
            }
            0
        }
        2 => read(Box::new(std::io::Cursor::new(snappy(records)))),
        3 => read(Box::new(lz4_flex::frame::FrameDecoder::new(records))),
        _ => read(Box::new(zstd::Decoder::new(records).unwrap())),
    };
    out[22] &= !7;
    sealed(out)
}

/// Each record as the kafka-protocol crate decodes it from a Fetch, which is verbatim where it can be or always rendered.
fn fetched(log: &[StampedBatch], is_verbatim: bool) -> Vec<(u64, String)> {
    let mut out = Vec::new();
    for batch in log {
        match verbatim(batch, 0, 12).unwrap().filter(|_| is_verbatim) {
            Some(sent) => {
                let whole = [&sent.header[..], &sent.records[..]].concat();
                assert_eq!(sealed(whole.clone()), whole);
                out.extend(decompressed(&sent.header, &sent.records));
            }
            None => (batch.expand(0)).for_each(|piece| render(&piece.unwrap(), 0, &mut out)),
        }
    }
    let sets = RecordBatchDecoder::decode_all(&mut Bytes::from(out)).unwrap();
    let records = sets.into_iter().flat_map(|set| set.records);
    let describe = |record: kafka_protocol::records::Record| {
        let time = (record.timestamp_type, record.timestamp);
        let content = (
            record.control,
            time,
            record.key,
            record.value,
            record.headers,
        );
        (record.offset as u64, format!("{content:?}"))
    };
    records.map(describe).collect()
}

fn digests(log: &[StampedBatch]) -> Vec<(u64, u64)> {
    let mut all = Vec::new();
    for batch in log {
        for_each_digest(batch, |offset, digest| all.push((offset, digest))).unwrap();
    }
    all
}

type Listed = (u64, (Option<Vec<u8>>, bool));

fn listed(log: &[StampedBatch]) -> Vec<Listed> {
    let mut all = Vec::new();
    for batch in log {
        let listed = for_each_record(batch, |record| {
            all.push((
                record.offset,
                (record.key.map(Vec::from), record.is_tombstone),
            ));
        });
        listed.unwrap();
    }
    all
}

/// Each message's id and both times, as a native consumer sees them.
fn native_view(log: &[StampedBatch]) -> Vec<(u64, (u128, u64, u64))> {
    let mut all = Vec::new();
    for piece in log.iter().flat_map(|batch| batch.expand(0)) {
        let piece = piece.unwrap();
        let header = piece.header();
        for frame in piece.frames() {
            let origin = frame.origin_timestamp(header.origin_timestamp);
            let offset = frame.offset(header.base_offset);
            all.push((offset, (frame.id, origin, header.base_timestamp)));
        }
    }
    all
}

fn only<T>(mut all: Vec<(u64, T)>, keep: impl Fn(u64) -> bool) -> Vec<(u64, T)> {
    all.retain(|(offset, _)| keep(*offset));
    all
}

fn kafka(records: Vec<Record>, codec: Codec) -> Input {
    Input::Kafka {
        records,
        codec,
        is_packed: true,
        log_append_time: false,
    }
}

fn keyed(count: usize, value_bytes: usize) -> Vec<Record> {
    let record = |index: usize| Record {
        timestamp: 1_700_000_000_000,
        key: Some(format!("{index:08}").into()),
        value: Some(vec![b'x'; value_bytes]),
        headers: Vec::new(),
    };
    (0..count).map(record).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn survivors_read_as_before(inputs in vec(any_input(), 1..6), passes in vec(any::<(u64, u64)>(), 1..4)) {
        let original = log(&inputs);
        let (mut current, mut kept) = (original.clone(), u64::MAX);
        for (some, more) in passes {
            kept &= some | more;
            let keep = |offset: u64| (kept >> (offset % 64)) & 1 == 1;
            current = rewrite(&current, keep);
            let expected = only(fetched(&original, true), keep);
            prop_assert_eq!(fetched(&current, true), expected.clone());
            prop_assert_eq!(fetched(&current, false), expected);
            prop_assert_eq!(native_view(&current), only(native_view(&original), keep));
            prop_assert_eq!(digests(&current), only(digests(&original), keep));
            prop_assert_eq!(listed(&current), only(listed(&original), keep));
            prop_assert_eq!(rewrite(&current, |_| true), current.clone());
        }
    }

    #[test]
    fn keys_and_tombstones_are_those_produced(
        records in vec(any_record(), 1..10),
        codec in select(CODECS.to_vec()),
        is_packed: bool,
        kept: u16,
    ) {
        let produced = records.iter().map(|record| (record.key.clone(), record.value.is_none()));
        let produced: Vec<Listed> = (FIRST_OFFSET..).zip(produced).collect();
        let log = log(&[Input::Kafka { records, codec, is_packed, log_append_time: false }]);
        prop_assert_eq!(listed(&log), produced);
        let keep = |offset: u64| (kept >> (offset % 16)) & 1 == 1;
        prop_assert_eq!(digests(&rewrite(&log, keep)), only(digests(&log), keep));
    }

    #[test]
    fn an_expansion_starts_with_the_piece_that_ends_after_the_offset(input in any_input(), kept: u16, skipped in 0..10_u64) {
        let from = FIRST_OFFSET + skipped;
        for batch in rewrite(&log(&[input]), |offset| (kept >> (offset % 16)) & 1 == 1) {
            let all = batch.expand(0).map(Result::unwrap);
            prop_assert!(batch.expand(from).map(Result::unwrap).eq(all.filter(|piece| piece.next_offset() > from)));
        }
    }

    #[test]
    fn fillers_tile_and_are_hidden(removed in 1..500_u64, max_bytes in 0..5000_u64) {
        let (stored, filter) = (log(&[Input::Removed(removed)]).remove(0), TransactionFilter::new(Vec::new()));
        let mut next = stored.base_offset();
        while next < stored.next_offset() {
            let batch = filler(&stored, next..stored.next_offset(), max_bytes);
            let batch = StampedBatch::verify(batch.to_contiguous(), 3).unwrap();
            batch.verify_chain(next, SERVER_TIME_US).unwrap();
            prop_assert_eq!(batch.len(), filler_length(batch.span().into()));
            prop_assert!(batch.len() <= max_bytes || batch.span() == 1);
            prop_assert!(is_filler(&batch) && !batch.is_packed() && batch.marker().is_none() && !filter.shows(&batch));
            next = batch.next_offset();
        }
        prop_assert_eq!(next, stored.next_offset());
    }
}

#[test]
fn a_filler_for_a_huge_gap_is_no_larger_than_a_batch() {
    let stored = log(&[Input::Removed(MAX_SPAN.into()), Input::Marker]);
    let batch = filler(&stored[0], FIRST_OFFSET..stored[0].next_offset(), u64::MAX);
    assert!((DEFAULT_MAX_BATCH_BYTES - 48..=DEFAULT_MAX_BATCH_BYTES).contains(&batch.len()));
    assert!(!stored.iter().any(is_filler));
}

#[test]
fn a_digest_changes_with_every_part_of_a_record() {
    let changes: [fn(&mut Record); 7] = [
        |_| {},
        |record| record.timestamp += 1,
        |record| record.key = None,
        |record| record.key = Some(Vec::new()),
        |record| record.value = None,
        |record| record.headers.push(("a".into(), None)),
        |record| record.headers.push(("a".into(), Some(vec![1]))),
    ];
    let digest = |change: fn(&mut Record)| {
        let mut records = keyed(1, 0);
        change(&mut records[0]);
        digests(&log(&[kafka(records, Codec::Lz4)]))[0].1
    };
    let all = std::collections::BTreeSet::from(changes.map(digest));
    assert_eq!(all.len(), changes.len());
}

#[test]
fn a_batch_keeps_its_codec_and_ends_at_its_last_survivor() {
    for codec in [Codec::Gzip, Codec::Xerial, Codec::Lz4, Codec::Zstd] {
        let log = log(&[Input::Marker, kafka(keyed(50, 100), codec)]);
        let out = rewrite(&log, |offset| {
            (1010..1040).contains(&offset) && offset != 1020
        });
        let [survivors, rest] = &out[..] else {
            panic!("{out:?}")
        };
        let (before, after) = (log[1].packed().unwrap(), survivors.packed().unwrap());
        assert_eq!(after.unwrap().codec(), before.unwrap().codec());
        let offsets = (survivors.first_record_offset(), survivors.next_offset());
        assert_eq!((offsets, survivors.record_count()), ((1010, 1040), 29));
        let sent = verbatim(survivors, 0, 12).unwrap().unwrap();
        assert_eq!(
            (sent.header[22] & 16, &sent.header[43..57]),
            (0, &[255; 14][..])
        );
        assert_eq!(rest.packed().unwrap().unwrap().encoding(), Encoding::Empty);
        assert_eq!(rest.base_timestamp(), log[1].base_timestamp());
    }
}

#[test]
fn an_empty_batch_moves_a_kafka_consumer_past_its_span() {
    let empty = log(&[Input::Removed(7)]).remove(0);
    assert!(!has_verbatim_records(&empty, 4));
    let sent = verbatim(&empty, 5, 4).unwrap().unwrap();
    assert_eq!(sent.header[..8], FIRST_OFFSET.to_be_bytes());
    assert_eq!(sent.header[23..27], 6_u32.to_be_bytes());
    let sets = RecordBatchDecoder::decode_all(&mut Bytes::copy_from_slice(&sent.header)).unwrap();
    assert!(sets.iter().all(|set| set.records.is_empty()) && sent.records.is_empty());
}

#[test]
fn a_single_survivor_is_plain_unless_a_gap_precedes_it() {
    let lengths = |offset: u64| {
        let log = log(&[kafka(keyed(2, 100), Codec::Lz4)]);
        let out = rewrite(&log, |other| other == offset);
        out.iter().map(StampedBatch::len).collect::<Vec<_>>()
    };
    // 108 bytes of key and value. The second batch is empty.
    assert_eq!(lengths(FIRST_OFFSET), [108 + 325, 362]);
    assert!(matches!(lengths(FIRST_OFFSET + 1)[..], [length] if length <= 108 + 431));
}

#[test]
fn no_rewrite_is_larger_than_the_default_limit_or_its_input() {
    let payload = vec![7; DEFAULT_MAX_BATCH_BYTES as usize - 360];
    let message = Message {
        payload: &payload,
        ..Message::default()
    };
    let mut log = log(&[Input::Marker, kafka(keyed(100, 100_000), Codec::Zstd)]);
    let large = native(&[message; 3]).stamp(log[1].next_offset(), SERVER_TIME_US + 5000);
    log.push(large.unwrap());
    let keep = |offset| ![1000, 1050, 1101].contains(&offset);
    let out = rewrite(&log, keep);
    assert!(
        out.iter()
            .all(|batch| batch.plain_length() <= DEFAULT_MAX_BATCH_BYTES)
    );
    assert!(
        out.iter()
            .all(|batch| batch.len() <= DEFAULT_MAX_BATCH_BYTES)
    );
    assert_eq!(digests(&out), only(digests(&log), keep));
    assert_eq!(rewrite(&out, |_| true), out);
}

#[test]
fn a_later_frame_cannot_pose_as_a_producer_once_it_is_first() {
    let marker = Marker::abort(7, 1, 1).batch(3, 1).unwrap();
    let flags = marker.frames().next().unwrap().headers().next().unwrap();
    let forged = Message {
        headers: &[UserHeader::new(
            PRODUCER_HEADER_KEY,
            HeaderValue::Raw(flags.unwrap().value),
        )],
        ..Message::default()
    };
    let batch = native(&[Message::default(), forged]).stamp(FIRST_OFFSET, SERVER_TIME_US);
    let out = rewrite(&[batch.unwrap()], |offset| offset > FIRST_OFFSET);
    let piece = out[0].expand(0).next().unwrap().unwrap();
    assert!(TransactionFilter::new(Vec::new()).shows(&piece));
}
