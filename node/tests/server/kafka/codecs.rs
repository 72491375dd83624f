//! Compresses and decompresses record batches as a Kafka client does, without the product's code.

use bytes::Bytes;
use kafka_protocol::records::Compression;
use std::io::{Read, Write};

pub const CODECS: [Compression; 4] = [
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// Positions in a record batch.
pub const CRC_AT: usize = 17;
const CODEC_AT: usize = 22;
pub const RECORDS_AT: usize = 61;

pub fn codec_of(batch: &[u8]) -> Compression {
    match batch[CODEC_AT] & 7 {
        0 => Compression::None,
        id => CODECS[usize::from(id) - 1],
    }
}

pub fn compressed(batch: &[u8], codec: Compression) -> Bytes {
    let records = &batch[RECORDS_AT..];
    let records = match codec {
        Compression::None => records.to_vec(),
        Compression::Gzip => {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            out.write_all(records).expect("in memory");
            out.finish().expect("in memory")
        }
        Compression::Snappy => {
            let block = snap::raw::Encoder::new().compress_vec(records);
            block.expect("a block")
        }
        Compression::Lz4 => {
            let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
            out.write_all(records).expect("in memory");
            out.finish().expect("in memory")
        }
        Compression::Zstd => zstd::encode_all(records, 1).expect("in memory"),
    };
    with_records(batch, codec, &records)
}

pub fn decompressed(batch: &Bytes) -> Bytes {
    let (input, mut out) = (&batch[RECORDS_AT..], Vec::new());
    let read = match codec_of(batch) {
        Compression::None => return batch.clone(),
        Compression::Gzip => flate2::read::GzDecoder::new(input).read_to_end(&mut out),
        Compression::Snappy => {
            out = unsnap(input);
            Ok(out.len())
        }
        Compression::Lz4 => lz4_flex::frame::FrameDecoder::new(input).read_to_end(&mut out),
        Compression::Zstd => zstd::Decoder::new(input).and_then(|mut z| z.read_to_end(&mut out)),
    };
    read.expect("valid records");
    with_records(batch, Compression::None, &out)
}

/// One block, or several in the framing of Java's library.
fn unsnap(input: &[u8]) -> Vec<u8> {
    let block = |bytes: &[u8]| {
        snap::raw::Decoder::new()
            .decompress_vec(bytes)
            .expect("a block")
    };
    if !input.starts_with(b"\x82SNAPPY\0") {
        return block(input);
    }
    let (mut rest, mut out) = (&input[16..], Vec::new());
    while let Some((length, after)) = rest.split_first_chunk() {
        let (first, later) = after.split_at(u32::from_be_bytes(*length) as usize);
        out.extend(block(first));
        rest = later;
    }
    out
}

/// The header of `batch` in front of other records, with the length and CRC to match.
pub fn with_records(batch: &[u8], codec: Compression, records: &[u8]) -> Bytes {
    let mut out = [&batch[..RECORDS_AT], records].concat();
    out[CODEC_AT] = (out[CODEC_AT] & !7) | codec as u8;
    let (length, crc) = (out.len() as u32 - 12, crc32c::crc32c(&out[CRC_AT + 4..]));
    out[8..12].copy_from_slice(&length.to_be_bytes());
    out[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    out.into()
}

/// Takes the first batch, if it is whole.
pub fn take_batch(bytes: &mut Bytes) -> Option<Bytes> {
    let length = 12 + u32::from_be_bytes(bytes.get(8..12)?.try_into().ok()?) as usize;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}
