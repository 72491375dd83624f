//! Decompression of records, with a bound on the output.

use super::{RecordError, wire::Reader};
use std::{fmt::Display, io::Read};

/// Starts the framing of Java's snappy library; two version numbers follow.
const XERIAL_MAGIC: &[u8] = b"\x82SNAPPY\0";
const XERIAL_HEADER_LEN: usize = 16;
/// The window that zstd's highest level declares. Only as much of it is touched as there is output.
const ZSTD_WINDOW_LOG: u32 = 27;

/// Stops as soon as the output exceeds `limit` bytes.
pub(super) fn decompress(codec: i16, input: &[u8], limit: u64) -> Result<Vec<u8>, RecordError> {
    match codec {
        1 => read_all(&mut flate2::bufread::MultiGzDecoder::new(input), limit),
        2 => snappy(input, limit),
        3 => read_all(&mut lz4_flex::frame::FrameDecoder::new(input), limit),
        4 => {
            let mut decoder = zstd::Decoder::with_buffer(input).map_err(failed)?;
            decoder.window_log_max(ZSTD_WINDOW_LOG).map_err(failed)?;
            read_all(&mut decoder, limit)
        }
        other => Err(RecordError::Codec(other)),
    }
}

fn read_all(decoder: &mut dyn Read, limit: u64) -> Result<Vec<u8>, RecordError> {
    let mut out = Vec::with_capacity(16 << 10);
    decoder
        .take(limit + 1)
        .read_to_end(&mut out)
        .map_err(failed)?;
    if out.len() as u64 > limit {
        return Err(RecordError::TooLarge { limit });
    }
    Ok(out)
}

fn snappy(input: &[u8], limit: u64) -> Result<Vec<u8>, RecordError> {
    let mut out = Vec::new();
    if !input.starts_with(XERIAL_MAGIC) {
        snappy_block(input, limit, &mut out)?;
        return Ok(out);
    }
    let mut blocks = Reader(input.get(XERIAL_HEADER_LEN..).unwrap_or_default());
    while !blocks.0.is_empty() {
        let block = blocks
            .i32()
            .and_then(|len| blocks.take(len.try_into().ok()?));
        let block = block.ok_or_else(|| failed("a snappy block is truncated"))?;
        snappy_block(block, limit, &mut out)?;
    }
    Ok(out)
}

fn snappy_block(block: &[u8], limit: u64, out: &mut Vec<u8>) -> Result<(), RecordError> {
    let start = out.len();
    let end = start.saturating_add(snap::raw::decompress_len(block).map_err(failed)?);
    if end as u64 > limit {
        return Err(RecordError::TooLarge { limit });
    }
    out.resize(end, 0);
    let written = snap::raw::Decoder::new().decompress(block, &mut out[start..]);
    written.map(drop).map_err(failed)
}

fn failed(error: impl Display) -> RecordError {
    RecordError::Decompression(error.to_string())
}
