//! Streaming decompression, with a bound on the output.
//!
//! The decoders accept more than some Kafka consumers do. A stream is *regular* if all of them read it alike: one gzip member,
//! one zstd frame, one lz4 frame of independent blocks, or snappy in its usual framings, with nothing after it.

use super::codec::{Codec, Pool, XERIAL_HEADER};
use bytes::{Buf, Bytes, buf::Reader};
use flate2::bufread::GzDecoder;
use lz4_flex::frame::FrameDecoder;
use std::io::Read;
use zstd::zstd_safe::{self, DCtx, InBuffer, OutBuffer, ResetDirective};

/// Bytes that one read asks a decoder for.
const CHUNK: usize = 64 << 10;
const XERIAL_MAGIC_LEN: usize = 8;
/// Snappy's densest element gives 64 bytes for 3.
const SNAPPY_MAX_RATIO: usize = 22;
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Idle contexts, keyed by the window that they were used for. A context with a larger buffer accepts matches beyond the declared
/// window, so it could admit a frame that a new context can't read.
static DECOMPRESSORS: Pool<Window, DCtx<'static>> = Pool::new();

#[derive(Debug, thiserror::Error)]
pub(crate) enum InflateError {
    #[error("it inflates to more than {limit} bytes")]
    TooLarge { limit: u64 },
    #[error("{0}")]
    Corrupt(String),
}

pub(crate) struct Inflater {
    decoder: Decoder,
    limit: u64,
    inflated: u64,
    regular: bool,
    ended: bool,
}

enum Decoder {
    Gzip(Box<GzDecoder<Reader<Bytes>>>),
    Snappy(SnappyBlocks),
    Lz4(Box<FrameDecoder<Reader<Bytes>>>),
    Zstd(Zstd),
}

impl Inflater {
    /// Fails as soon as the output is known to exceed `limit` bytes.
    pub fn new(codec: Codec, input: Bytes, limit: u64) -> Result<Self, InflateError> {
        let (regular, decoder) = match codec {
            Codec::Gzip => (true, gzip(input)),
            Codec::Snappy => {
                let blocks = SnappyBlocks::new(input.clone());
                let regular = !blocks.framed || input.starts_with(XERIAL_HEADER);
                (regular, Decoder::Snappy(blocks))
            }
            Codec::Lz4 => (
                is_one_lz4_frame(&input).unwrap_or(false),
                Decoder::Lz4(Box::new(FrameDecoder::new(input.reader()))),
            ),
            Codec::Zstd => {
                if zstd_content_size(&input).is_some_and(|size| size > limit) {
                    return Err(InflateError::TooLarge { limit });
                }
                let zstd = Zstd::new(input)?;
                (zstd.window.is_some(), Decoder::Zstd(zstd))
            }
        };
        Ok(Self {
            decoder,
            limit,
            inflated: 0,
            regular,
            ended: false,
        })
    }

    /// The approximate peak memory, in bytes, for decompressing a regular stream.
    pub fn memory(codec: Codec, input: &[u8], limit: u64) -> u64 {
        let window = match codec {
            Codec::Gzip => CHUNK as u64,
            Codec::Snappy => limit.min(largest_snappy_block(input) as u64),
            // A compressed and a decompressed block, of the size in the frame's descriptor.
            Codec::Lz4 => input
                .get(5)
                .map_or(0, |size| 512 << (2 * ((size >> 4) & 7))),
            Codec::Zstd => limit.min(match Window::of(input) {
                Some(Window::Bytes(bytes)) => bytes,
                Some(Window::Content) => zstd_content_size(input).unwrap_or(0),
                None => 0,
            }),
        };
        window + 4 * CHUNK as u64
    }

    /// Whether all Kafka consumers read the stream alike. Final only once the end has been read.
    pub fn is_regular(&self) -> bool {
        self.regular
    }

    /// Appends the next bytes to `out`. False at the end.
    pub fn read(&mut self, out: &mut Vec<u8>) -> Result<bool, InflateError> {
        let before = out.len();
        while !self.ended && out.len() == before {
            self.step(out)?;
        }
        self.inflated += (out.len() - before) as u64;
        if self.inflated > self.limit {
            return Err(InflateError::TooLarge { limit: self.limit });
        }
        Ok(out.len() > before)
    }

    pub fn read_all(mut self, expected: usize) -> Result<Vec<u8>, InflateError> {
        let mut out = Vec::with_capacity(expected + CHUNK);
        while self.read(&mut out)? {}
        Ok(out)
    }

    fn step(&mut self, out: &mut Vec<u8>) -> Result<(), InflateError> {
        match &mut self.decoder {
            Decoder::Gzip(decoder) => {
                if !read_chunk(decoder, out)? {
                    let rest = decoder.get_ref().get_ref().clone();
                    self.ended = rest.is_empty();
                    if !self.ended {
                        (self.regular, self.decoder) = (false, gzip(rest));
                    }
                }
            }
            Decoder::Lz4(decoder) => {
                self.ended = !read_chunk(decoder, out)?;
                // The decoder also stops at an empty block.
                self.regular &= !self.ended || decoder.get_ref().get_ref().is_empty();
            }
            Decoder::Snappy(blocks) => match blocks.next()? {
                None => self.ended = true,
                Some(block) => {
                    let len = snap::raw::decompress_len(&block).map_err(corrupt)?;
                    if self.inflated + len as u64 > self.limit {
                        return Err(InflateError::TooLarge { limit: self.limit });
                    }
                    self.regular &= len > 0;
                    snappy_block(&block, len, out)?;
                }
            },
            Decoder::Zstd(zstd) => self.ended = !zstd.step(out)?,
        }
        Ok(())
    }
}

fn corrupt(error: impl ToString) -> InflateError {
    InflateError::Corrupt(error.to_string())
}

/// False if the decoder reached its end.
fn read_chunk(decoder: &mut impl Read, out: &mut Vec<u8>) -> Result<bool, InflateError> {
    out.reserve(CHUNK);
    let read = decoder.take(CHUNK as u64).read_to_end(out);
    Ok(read.map_err(corrupt)? == CHUNK)
}

fn gzip(input: Bytes) -> Decoder {
    Decoder::Gzip(Box::new(GzDecoder::new(input.reader())))
}

/// One raw block, or blocks with their lengths after [`XERIAL_HEADER`].
struct SnappyBlocks {
    rest: Bytes,
    framed: bool,
}

impl SnappyBlocks {
    fn new(mut rest: Bytes) -> Self {
        let framed = is_xerial(&rest);
        if framed {
            rest.advance(XERIAL_HEADER.len().min(rest.len()));
        }
        Self { rest, framed }
    }

    fn next(&mut self) -> Result<Option<Bytes>, InflateError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        if !self.framed {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }
        let (block, rest) =
            split_xerial(&self.rest).ok_or_else(|| corrupt("a snappy block is truncated"))?;
        let block = self.rest.slice_ref(block);
        self.rest = self.rest.slice_ref(rest);
        Ok(Some(block))
    }
}

fn is_xerial(input: &[u8]) -> bool {
    input.starts_with(&XERIAL_HEADER[..XERIAL_MAGIC_LEN])
}

/// Splits off the first length-prefixed block.
fn split_xerial(blocks: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = blocks.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*len) as usize)
}

fn largest_snappy_block(input: &[u8]) -> usize {
    let len = |block: &[u8]| {
        let claimed = snap::raw::decompress_len(block).unwrap_or(0);
        claimed.min(block.len() * SNAPPY_MAX_RATIO)
    };
    if !is_xerial(input) {
        return len(input);
    }
    let first = input.get(XERIAL_HEADER.len()..).and_then(split_xerial);
    let blocks = std::iter::successors(first, |(_, rest)| split_xerial(rest));
    blocks.map(|(block, _)| len(block)).max().unwrap_or(0)
}

fn snappy_block(block: &[u8], len: usize, out: &mut Vec<u8>) -> Result<(), InflateError> {
    if len > block.len() * SNAPPY_MAX_RATIO {
        return Err(corrupt("a snappy block has a false length"));
    }
    let start = out.len();
    out.resize(start + len, 0);
    let written = snap::raw::Decoder::new().decompress(block, &mut out[start..]);
    written.map(drop).map_err(corrupt)
}

/// Whether the input is one complete frame of independent blocks. `None` if it is truncated or no frame.
fn is_one_lz4_frame(input: &[u8]) -> Option<bool> {
    let flags = *input.strip_prefix(&LZ4_MAGIC)?.first()?;
    let bytes_if = |bit: u8, bytes: usize| if flags & (1 << bit) == 0 { 0 } else { bytes };
    let independent = flags & (1 << 5) != 0;
    let (block_checksum, content_size, content_checksum) =
        (bytes_if(4, 4), bytes_if(3, 8), bytes_if(2, 4));
    // The flags, the block size and the descriptor's checksum take a byte each.
    let mut rest = input.get(LZ4_MAGIC.len() + 3 + content_size..)?;
    loop {
        let (len, after) = rest.split_first_chunk()?;
        match u32::from_le_bytes(*len) {
            0 => return Some(independent && after.len() == content_checksum),
            // The highest bit marks an uncompressed block.
            len => rest = after.get((len & (u32::MAX >> 1)) as usize + block_checksum..)?,
        }
    }
}

/// How far back a zstd frame's matches may reach.
#[derive(Clone, Copy, PartialEq)]
enum Window {
    Content,
    Bytes(u64),
}

impl Window {
    fn of(frame: &[u8]) -> Option<Self> {
        let [flags, descriptor] = *frame.strip_prefix(&ZSTD_MAGIC)?.first_chunk()?;
        if flags & (1 << 5) != 0 {
            return Some(Self::Content);
        }
        let base = 1_u64 << (10 + (descriptor >> 3));
        Some(Self::Bytes(base + base / 8 * u64::from(descriptor & 7)))
    }
}

fn zstd_content_size(frame: &[u8]) -> Option<u64> {
    zstd_safe::get_frame_content_size(frame).ok()?
}

/// libzstd refuses a larger window unless the whole frame fits the caller's buffer, so a consumer may refuse a frame that we read.
const MAX_ZSTD_WINDOW_BYTES: u64 = 128 << 20;

/// A streaming zstd decoder. libzstd touches only as much of the window as it has output.
struct Zstd {
    /// `None` after the end of the input, when the context is back in the pool.
    context: Option<DCtx<'static>>,
    /// `None` unless the input is one frame whose window every consumer accepts.
    window: Option<Window>,
    rest: Bytes,
}

impl Zstd {
    fn new(input: Bytes) -> Result<Self, InflateError> {
        let window = Window::of(&input)
            .filter(
                |window| !matches!(window, Window::Bytes(bytes) if *bytes > MAX_ZSTD_WINDOW_BYTES),
            )
            .filter(|_| zstd_safe::find_frame_compressed_size(&input) == Ok(input.len()));
        let context = window
            .and_then(|window| DECOMPRESSORS.take(window))
            .or_else(DCtx::try_create)
            .ok_or_else(|| corrupt("zstd is out of memory"))?;
        Ok(Self {
            context: Some(context),
            window,
            rest: input,
        })
    }

    /// Appends the next decompressed bytes to `out`. False after the last frame's end.
    fn step(&mut self, out: &mut Vec<u8>) -> Result<bool, InflateError> {
        let Some(context) = &mut self.context else {
            return Ok(false);
        };
        let before = out.len();
        out.reserve(CHUNK);
        let mut input = InBuffer::around(&self.rest);
        let wanted = context
            .decompress_stream(&mut OutBuffer::around_pos(out, before), &mut input)
            .map_err(|code| corrupt(zstd_safe::get_error_name(code)))?;
        let read = input.pos();
        self.rest.advance(read);
        if wanted == 0 && self.rest.is_empty() {
            self.release();
            return Ok(false);
        }
        if read == 0 && out.len() == before {
            return Err(corrupt("a zstd frame is truncated"));
        }
        Ok(true)
    }

    fn release(&mut self) {
        if let (Some(window), Some(mut context)) = (self.window, self.context.take())
            && context.reset(ResetDirective::SessionOnly).is_ok()
        {
            DECOMPRESSORS.put(window, context.sizeof(), context);
        }
    }
}

impl Drop for Zstd {
    fn drop(&mut self) {
        self.release();
    }
}
