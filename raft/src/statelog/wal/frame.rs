//! The frames of the write-ahead log; `docs/internals/on-disk.md` has the format.

use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut, Bytes};
use lz4_flex::block;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::trailer::Trailer;
use crate::datadir::GROUPS;

/// The length of a frame's header: its checksum and its body length.
pub(super) const HEADER_LEN: usize = 12;
/// Where a write's path begins, after its position and the path's length.
const PATH_POS: usize = 8 + 4;
/// What precedes a write's batches, if its path is a segment's.
const USUAL_PREFIX_BYTES: usize = 112;
/// The bit of the body length that marks a compressed body.
const COMPRESSED: u32 = 1 << 31;
/// The bit of the body length that marks a [`Trailer`], which is stored as a frame without writes.
const TRAILER: u32 = 1 << 30;
/// The lengths of the bodies that may be compressed. A shorter one saves no block of the device.
const COMPRESSIBLE_BYTES: RangeInclusive<usize> = 4096..=2 << 20;

/// The writes that share one sync.
pub(super) struct Frame {
    bytes: Vec<u8>,
    /// The length before compression, if the frame is compressed.
    plain_len: Option<u64>,
    pub has_trailer: bool,
    /// Each write's Raft group and its place in `bytes`.
    pub writes: Vec<(u64, Range<u64>)>,
}

impl Frame {
    /// An empty frame, with room for so many writes of `length` bytes in all.
    pub fn new(writes: usize, length: u64) -> Self {
        let mut bytes =
            Vec::with_capacity(HEADER_LEN + writes * USUAL_PREFIX_BYTES + length as usize);
        bytes.resize(HEADER_LEN, 0);
        Self {
            bytes,
            plain_len: None,
            has_trailer: false,
            writes: Vec::new(),
        }
    }

    pub fn len(&self) -> u64 {
        self.bytes.len() as u64
    }

    pub fn plain_len(&self) -> u64 {
        self.plain_len.unwrap_or(self.len())
    }

    pub fn is_compressible(&self) -> bool {
        COMPRESSIBLE_BYTES.contains(&(self.bytes.len() - HEADER_LEN))
    }

    /// Compresses a compressible frame, if that saves at least an eighth. Returns whether it did. No write may be added afterwards.
    pub fn compress(&mut self) -> bool {
        debug_assert!(self.is_compressible() && self.plain_len.is_none());
        let body = &self.bytes[HEADER_LEN..];
        let mut bytes = vec![0; HEADER_LEN];
        bytes.put_u32_le(body.len() as u32);
        let start = bytes.len();
        bytes.resize(start + block::get_maximum_output_size(body.len()), 0);
        let length = block::compress_into(body, &mut bytes[start..]).expect("there is room");
        if length > body.len() - body.len() / 8 {
            return false;
        }
        bytes.truncate(start + length);
        // A write's bytes may be anywhere in the block.
        for (_, place) in &mut self.writes {
            *place = HEADER_LEN as u64..bytes.len() as u64;
        }
        (self.plain_len, self.bytes) = (Some(self.len()), bytes);
        true
    }

    /// Adds a write at `pos` of the file with this path within the data directory.
    pub fn push(&mut self, group: u64, path: &str, pos: u64, parts: &[Bytes]) {
        let length: usize = parts.iter().map(Bytes::len).sum();
        let (start, bytes) = (self.len(), &mut self.bytes);
        bytes.put_u64_le(pos);
        bytes.put_u32_le(path.len() as u32);
        bytes.put_slice(path.as_bytes());
        bytes.put_u32_le(length as u32);
        parts.iter().for_each(|part| bytes.put_slice(part));
        self.writes.push((group, start..self.len()));
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Completes the frame for this position of a file with this salt. Returns the bytes of its trailer, if it has one.
    pub fn finish(&mut self, salt: u64, pos: u64) -> Vec<u8> {
        fill_header(
            &mut self.bytes,
            salt,
            self.plain_len.map_or(0, |_| COMPRESSED),
        );
        let mut trailer = Vec::new();
        if self.has_trailer {
            trailer.resize(HEADER_LEN, 0);
            Trailer::encode(&self.bytes, pos, &mut trailer);
            fill_header(&mut trailer, salt, TRAILER);
        }
        trailer
    }
}

/// The bytes that follow the last frame, until the next one replaces them. Their length field is 0, and they are no valid frame.
pub(super) fn end_marker(salt: u64, pos: u64) -> [u8; HEADER_LEN] {
    let mut marker = [0; HEADER_LEN];
    (&mut marker[..]).put_u64_le(xxh3_64_with_seed(&pos.to_le_bytes(), salt));
    marker
}

fn fill_header(frame: &mut [u8], salt: u64, flag: u32) {
    let (mut header, body) = frame.split_at_mut(HEADER_LEN);
    header.put_u64_le(xxh3_64_with_seed(body, seed(salt, flag)));
    header.put_u32_le(body.len() as u32 | flag);
}

/// Makes the checksum cover the flag.
fn seed(salt: u64, flag: u32) -> u64 {
    salt ^ u64::from(flag)
}

/// A failure is an error and not the log's end, since the frame's checksum is valid.
fn decompress<'a>(mut body: &[u8], plain: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
    let length = body.try_get_u32_le().map_or(0, |length| length as usize);
    if COMPRESSIBLE_BYTES.contains(&length) {
        plain.resize(length, 0);
        if block::decompress_into(body, plain).is_ok_and(|found| found == length) {
            return Ok(plain);
        }
    }
    let reason = format!("a frame of the write-ahead log does not expand to its {length} bytes");
    Err(io::Error::new(io::ErrorKind::InvalidData, reason))
}

/// A frame's header.
pub(super) struct Header {
    pub checksum: u64,
    /// [`COMPRESSED`], [`TRAILER`] or 0.
    flag: u32,
    pub length: u32,
}

impl Header {
    pub fn take(bytes: &mut &[u8]) -> Option<Self> {
        let (checksum, length) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
        let flag = length & (COMPRESSED | TRAILER);
        Some(Self {
            checksum,
            flag,
            length: length & !flag,
        })
    }

    pub fn is_trailer(&self) -> bool {
        self.flag == TRAILER
    }

    pub fn seed(&self, salt: u64) -> u64 {
        seed(salt, self.flag)
    }

    pub fn matches(&self, body: &[u8], salt: u64) -> bool {
        xxh3_64_with_seed(body, self.seed(salt)) == self.checksum
    }

    /// Whether `body` could hold writes. This quick test spares nearly all positions of a search their checksum.
    pub fn begins_well(&self, mut body: &[u8]) -> bool {
        if self.flag == 0 {
            let path = body.get(PATH_POS..).unwrap_or_default();
            return path.starts_with(GROUPS.as_bytes());
        }
        let plain_len = body.try_get_u32_le().map_or(0, |length| length as usize);
        self.flag == COMPRESSED && COMPRESSIBLE_BYTES.contains(&plain_len) && body.len() < plain_len
    }

    /// Calls `each` with the path, position and bytes of every write in this valid body. `plain` is a buffer.
    pub fn for_each_write(
        &self,
        body: &[u8],
        plain: &mut Vec<u8>,
        mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut rest = match self.flag {
            0 => body,
            TRAILER => &[],
            _ => decompress(body, plain)?,
        };
        while let Some((path, pos, bytes)) = take_write(&mut rest) {
            each(path, pos, bytes)?;
        }
        Ok(())
    }
}

fn take_write<'a>(body: &mut &'a [u8]) -> Option<(&'a str, u64, &'a [u8])> {
    let pos = body.try_get_u64_le().ok()?;
    let mut take_length_prefixed = || {
        let len = body.try_get_u32_le().ok()?;
        body.split_off(..len as usize)
    };
    let path = str::from_utf8(take_length_prefixed()?).ok()?;
    Some((path, pos, take_length_prefixed()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_expands_only_to_the_length_that_it_names_within_the_bound() {
        let most = *COMPRESSIBLE_BYTES.end();
        for (named, real) in [
            (most, most),
            (most + 1, most + 1),
            (5000, 6000),
            (6000, 5000),
        ] {
            let mut body = (named as u32).to_le_bytes().to_vec();
            body.extend(block::compress(&vec![0; real]));
            let is_read = decompress(&body, &mut Vec::new()).is_ok();
            assert_eq!(is_read, named == most, "{named}, {real}");
        }
    }
}
