//! Kafka's four codecs, and compression in the framing that every Kafka client reads.

use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};
use zstd::zstd_safe::{self, CCtx};

/// Starts the framing of Java's snappy library: eight bytes of magic, its version, and the oldest compatible version.
pub(super) const XERIAL_HEADER: &[u8; 16] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
const XERIAL_BLOCK_BYTES: usize = 32 << 10;
/// Kafka's default.
const ZSTD_LEVEL: i32 = 3;

static COMPRESSORS: Pool<(), CCtx<'static>> = Pool::new();

/// A compression codec. The discriminants are Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Codec {
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

impl Codec {
    pub const ALL: [Self; 4] = [Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// As in Kafka's `compression.type`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|codec| codec.name() == name)
    }

    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|codec| *codec as u8 == number)
    }

    /// `None` if compression saves nothing or fails; the caller then stores `input` uncompressed.
    pub(crate) fn compress(self, input: &[u8]) -> Option<Vec<u8>> {
        let compressed = match self {
            Self::Gzip => gzip(input).ok(),
            Self::Snappy => snappy(input).ok(),
            Self::Lz4 => lz4(input).ok(),
            Self::Zstd => zstd(input),
        };
        compressed.filter(|compressed| compressed.len() < input.len())
    }
}

fn gzip(input: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(input)?;
    encoder.finish()
}

fn snappy(input: &[u8]) -> io::Result<Vec<u8>> {
    let (mut out, mut encoder) = (XERIAL_HEADER.to_vec(), snap::raw::Encoder::new());
    let mut block = vec![0; snap::raw::max_compress_len(XERIAL_BLOCK_BYTES.min(input.len()))];
    for chunk in input.chunks(XERIAL_BLOCK_BYTES) {
        let len = encoder.compress(chunk, &mut block)?;
        out.extend_from_slice(&(len as u32).to_be_bytes());
        out.extend_from_slice(&block[..len]);
    }
    Ok(out)
}

fn lz4(input: &[u8]) -> io::Result<Vec<u8>> {
    use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
    let info = FrameInfo::new()
        .block_size(BlockSize::Max64KB)
        .block_mode(BlockMode::Independent);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(input)?;
    Ok(encoder.finish()?)
}

fn zstd(input: &[u8]) -> Option<Vec<u8>> {
    let mut context = COMPRESSORS.take(()).or_else(CCtx::try_create)?;
    let mut out = Vec::with_capacity(zstd_safe::compress_bound(input.len()));
    context.compress(&mut out, input, ZSTD_LEVEL).ok()?;
    COMPRESSORS.put((), context.sizeof(), context);
    Some(out)
}

/// Idle zstd contexts. Creating one costs more than compressing a small batch.
pub(super) struct Pool<K, T>(Mutex<Vec<(K, T)>>);

impl<K: PartialEq + Copy, T> Pool<K, T> {
    const MAX_IDLE: usize = 8;
    /// Enough for the windows of levels up to 16.
    const MAX_CONTEXT_BYTES: usize = 5 << 20;

    pub const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    pub fn take(&self, key: K) -> Option<T> {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let at = idle.iter().rposition(|(other, _)| *other == key)?;
        Some(idle.remove(at).1)
    }

    pub fn put(&self, key: K, bytes: usize, context: T) {
        if bytes > Self::MAX_CONTEXT_BYTES {
            return;
        }
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() == Self::MAX_IDLE {
            idle.remove(0);
        }
        idle.push((key, context));
    }
}
