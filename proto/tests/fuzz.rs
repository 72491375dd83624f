//! The fuzz targets on damaged copies of the golden vectors: the same inputs in every run, on a
//! stable compiler, with the memory counted that decoding holds.

mod common;

#[path = "targets/batch_admission.rs"]
mod batch_admission;
#[path = "targets/envelope.rs"]
mod envelope;
#[path = "targets/frame.rs"]
mod frame;
#[path = "targets/kafka.rs"]
mod kafka;
#[path = "targets/packed.rs"]
mod packed;

use common::{from_hex, model, vector, vector_bytes};
use imprint_corpus::memory::{Counting, peak_of};
use imprint_corpus::target::{self, assert_modest};
use imprint_proto::batch::AdmittedBatch;
use imprint_proto::envelope::Kind;
use imprint_proto::frame::{Compression, decompress};
use imprint_proto::kafka::{requests, responses};
use imprint_proto::limits::BatchLimits;
use std::path::Path;

#[global_allocator]
static COUNTING: Counting = Counting;

fn batches() -> Vec<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vectors/batch");
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let names = entries.map(|entry| entry.file_name().into_string().unwrap());
    let mut names: Vec<_> = names.filter(|name| name.ends_with(".bin")).collect();
    names.sort();
    let read = |name| vector_bytes(&format!("batch/{name}")).to_vec();
    names.into_iter().map(read).collect()
}

#[test]
fn damaged_batches() {
    target::run("batch_admission", &batches(), 50_000, |input| {
        batch_admission::run(input);
        let bytes = bytes::Bytes::copy_from_slice(input);
        let limits = BatchLimits::default();
        let (_, held) = peak_of(|| AdmittedBatch::admit(bytes, 3, &limits).is_ok());
        assert_modest("admission", input.len(), held);
    });
}

#[test]
fn damaged_envelopes() {
    let vectors = vector("rpc.json");
    let entries = vectors["envelopes"].as_array().unwrap().iter();
    let seeds: Vec<_> = entries
        .map(|entry| from_hex(entry["hex"].as_str().unwrap()))
        .collect();
    target::run("envelope", &seeds, 50_000, envelope::run);
    for kind in [
        Kind::of::<envelope::Node>(),
        Kind::of::<envelope::Mixed>(),
        Kind::of::<envelope::Message>(),
    ] {
        target::mutants_of_kind(&kind, seeds.clone(), 30_000);
    }
}

#[test]
fn damaged_frames() {
    let vectors = vector("rpc.json");
    let of = |entry: &serde_json::Value, field: &str| {
        from_hex(entry[field].as_str().unwrap_or_default())
    };
    let lists = ["frames", "frame_negatives"];
    let entries = lists
        .iter()
        .flat_map(|list| vectors[list].as_array().unwrap());
    let mut seeds: Vec<_> = entries
        .map(|entry| [of(entry, "header_hex"), of(entry, "payload_hex")].concat())
        .collect();
    // What claims to be small and is not, and what is as large as it says.
    for len in [100, frame::LIMIT as usize, 4 * frame::LIMIT as usize] {
        seeds.push(zstd::encode_all(&vec![7; len][..], 1).unwrap());
    }
    target::run("frame", &seeds, 10_000, |input| {
        frame::run(input);
        let bytes = bytes::Bytes::copy_from_slice(input);
        let (_, held) = peak_of(|| decompress(bytes, Compression::Zstd, frame::LIMIT).is_ok());
        // The output while it grows; what zstd itself keeps is bounded by the greatest window.
        assert!(held <= 4 * frame::LIMIT as usize, "held {held}");
    });
}

#[test]
fn the_kafka_request_check_agrees_with_the_decoder_at_every_version() {
    for request in requests::specimens() {
        let checked = requests::check(&request).unwrap();
        assert_eq!(
            kafka::request(&request).as_ref(),
            Some(&request),
            "{checked:?}"
        );
        for len in 0..request.len() {
            assert!(
                requests::check(&request[..len]).is_err(),
                "{checked:?}, {len} bytes"
            );
        }
    }
}

#[test]
fn damaged_kafka_requests() {
    target::run("kafka_request", &requests::specimens(), 100_000, |input| {
        let (_, held) = peak_of(|| kafka::request(input));
        // What the listener charges to its budget.
        let elements = requests::check(input).map_or(0, |checked| checked.elements);
        assert_modest("request", input.len(), held.saturating_sub(256 * elements));
    });
}

#[test]
fn the_kafka_response_check_agrees_with_the_decoder_and_bounds_it() {
    let mut seeds = Vec::new();
    for (kind, (key, version, response)) in (0..).zip(responses::specimens()) {
        let seed = [&[kind], &response[..]].concat();
        assert_eq!(
            kafka::response(&seed).as_ref(),
            Some(&seed),
            "{key:?} {version}"
        );
        assert!(
            (0..response.len())
                .all(|len| responses::check(key, version, &response[..len]).is_err()),
            "{key:?} {version}"
        );
        seeds.push(seed);
    }
    target::run("kafka_response", &seeds, 100_000, |input| {
        let (_, held) = peak_of(|| kafka::response(input));
        // Each array element takes at least a byte.
        assert_modest(
            "response",
            input.len(),
            held.saturating_sub(256 * input.len()),
        );
    });
}

#[test]
fn damaged_fetched_batches() {
    use common::kafka::{CODECS, batch, samples};
    let mut seeds = Vec::from(CODECS.map(|codec| batch(&samples(), codec).to_vec()));
    for mut seed in seeds.clone() {
        // LogAppendTime, and a last record that compaction has removed.
        (seed[22], seed[26]) = (seed[22] | 8, seed[26] + 2);
        seeds.push(seed);
    }
    target::run("kafka_fetched", &seeds, 10_000, kafka::fetched);
}

#[test]
fn damaged_and_expanding_kafka_records() {
    use common::kafka::{CODECS, Record, batch, samples};
    let seeds = CODECS.map(|codec| batch(&samples(), codec).to_vec());
    target::run("kafka_records", &seeds[..1], 30_000, kafka::records);
    target::run("kafka_compressed", &seeds, 10_000, kafka::records);
    let zeros = [Record {
        value: Some(vec![0; 32 << 20]),
        ..Record::default()
    }];
    for codec in &CODECS[1..] {
        let bomb = batch(&zeros, *codec);
        let ((), held) = peak_of(|| kafka::records(&bomb));
        // LZ4 needs two buffers of its largest block, 4 MiB.
        assert!(held < 9 << 20, "{codec:?} held {held}");
    }
}

#[test]
fn damaged_packed_batches() {
    use common::kafka::{CODECS, batch, samples};
    let records: Vec<_> = samples().into_iter().cycle().take(16).collect();
    let produced = CODECS.map(|codec| batch(&records, codec).to_vec());
    target::run("pack", &produced, 10_000, packed::pack);
    let mut stored = packed::native_specimens();
    stored.extend(produced.iter().map(|bytes| packed::kafka_specimen(bytes)));
    let stored = packed::with_rewrites(stored);
    target::run("expand", &stored, 20_000, |input| {
        let ((), held) = peak_of(|| packed::expand(input));
        // One piece, and LZ4's buffers for its largest block.
        assert!(held < 20 << 20, "held {held}");
    });
}

#[test]
fn packing_holds_a_record_at_a_time() {
    use common::kafka::{Codec, Record, batch};
    use imprint_proto::kafka::{ImportOptions, PackOptions, RecordBatch, RecordError};
    let zeros = |bytes| Record {
        value: Some(vec![0; bytes]),
        ..Record::default()
    };
    let options = ImportOptions::new(3, BatchLimits::default());
    let pack = |records: &RecordBatch, max_inflated_bytes| {
        let mut packing = PackOptions::default();
        packing.max_inflated_bytes = max_inflated_bytes;
        let (packed, held) = peak_of(|| records.pack(&options, &packing));
        let reserved = records.pack_reservation(&options.limits, &packing);
        (packed.map(|batch| batch.span()), held as u64, reserved)
    };
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        let many = RecordBatch::parse(&batch(&vec![zeros(64 << 10); 256], codec)).unwrap();
        let (span, held, reserved) = pack(&many, 32 << 20);
        assert_eq!(span, Ok(256));
        assert!(held <= reserved, "{codec:?} held {held} of {reserved}");
        // Unframed snappy is one block.
        assert!(
            codec == Codec::Snappy || held < 9 << 20,
            "{codec:?} held {held}"
        );
        let (refused, held, reserved) = pack(&many, 1 << 20);
        assert_eq!(refused, Err(RecordError::Inflated { limit: 1 << 20 }));
        assert!(held <= reserved, "{codec:?} held {held}");
    }
}
