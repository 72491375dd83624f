//! A plain model of Kafka's record batch, to compare the codec with.

use bytes::{BufMut, Bytes};
use std::io::Write;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    pub timestamp: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Xerial,
    Lz4,
    Zstd,
}

pub const CODECS: [Codec; 6] = [
    Codec::None,
    Codec::Gzip,
    Codec::Snappy,
    Codec::Xerial,
    Codec::Lz4,
    Codec::Zstd,
];

fn varint(out: &mut Vec<u8>, value: i64) {
    prost::encoding::encode_varint(((value << 1) ^ (value >> 63)) as u64, out);
}

fn nullable(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    varint(out, bytes.map_or(-1, |bytes| bytes.len() as i64));
    out.extend(bytes.unwrap_or_default());
}

pub fn compress(codec: Codec, plain: &[u8]) -> (i16, Vec<u8>) {
    let snappy = |block: &[u8]| snap::raw::Encoder::new().compress_vec(block).unwrap();
    match codec {
        Codec::None => (0, plain.to_vec()),
        Codec::Gzip => {
            let mut encoder =
                flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(plain).unwrap();
            (1, encoder.finish().unwrap())
        }
        Codec::Snappy => (2, snappy(plain)),
        Codec::Xerial => {
            let mut out = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
            for block in plain.chunks(1000).map(snappy) {
                out.put_u32(block.len() as u32);
                out.extend(block);
            }
            (2, out)
        }
        Codec::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(plain).unwrap();
            (3, encoder.finish().unwrap())
        }
        Codec::Zstd => (4, zstd::encode_all(plain, 1).unwrap()),
    }
}

/// The uncompressed records.
pub fn encoded(records: &[Record]) -> Vec<u8> {
    let mut plain = Vec::new();
    for (index, record) in records.iter().enumerate() {
        let mut out = vec![0];
        varint(
            &mut out,
            record.timestamp.wrapping_sub(records[0].timestamp),
        );
        varint(&mut out, index as i64);
        nullable(&mut out, record.key.as_deref());
        nullable(&mut out, record.value.as_deref());
        varint(&mut out, record.headers.len() as i64);
        for (name, value) in &record.headers {
            nullable(&mut out, Some(name.as_bytes()));
            nullable(&mut out, value.as_deref());
        }
        nullable(&mut plain, Some(&out));
    }
    plain
}

/// A batch at offset 0 and leader epoch 0, of producer 7 in epoch 1 from sequence 300.
pub fn batch(records: &[Record], codec: Codec) -> Bytes {
    let (attributes, compressed) = compress(codec, &encoded(records));
    batch_of(records, attributes, compressed)
}

/// The header of [`batch`], before any bytes.
pub fn batch_of(records: &[Record], attributes: i16, compressed: Vec<u8>) -> Bytes {
    let mut out = vec![0; 21];
    out[16] = 2;
    out.put_i16(attributes);
    out.put_i32(records.len() as i32 - 1);
    out.put_i64(records[0].timestamp);
    out.put_i64(records.iter().map(|record| record.timestamp).max().unwrap());
    out.put_i64(7);
    out.put_i16(1);
    out.put_i32(300);
    out.put_i32(records.len() as i32);
    out.extend(compressed);
    sealed(out)
}

/// Makes the length and the CRC right.
pub fn sealed(mut batch: Vec<u8>) -> Bytes {
    let (length, crc) = (batch.len() as u32 - 12, crc32c::crc32c(&batch[21..]));
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

/// An ordinary record, and one that needs every part of the extra.
pub fn samples() -> [Record; 2] {
    let bytes = |text: &str| Some(text.as_bytes().to_vec());
    [
        Record {
            timestamp: 1_700_000_000_000,
            key: bytes("key"),
            value: bytes("value"),
            headers: vec![("name".into(), bytes("text"))],
        },
        Record {
            timestamp: -1,
            key: bytes(""),
            value: None,
            headers: vec![
                ("imprint.key".into(), bytes("false")),
                ("a".into(), bytes("b")),
                ("a".into(), None),
            ],
        },
    ]
}
