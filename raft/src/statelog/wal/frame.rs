//! The frames of the write-ahead log; `docs/on-disk.md` has the format.

use std::io::{self, BufReader, Read};
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use lz4_flex::block;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::UnsyncedWrite;
use crate::disk::{self, DiskFile};

pub(super) const MAGIC: [u8; 8] = *b"IMwal\0\0\x01";
/// The file's header has a block to itself, which appends never rewrite.
pub(super) const FIRST_FRAME_POS: u64 = 4096;
/// The length of a frame's header: its checksum and its body length.
const HEADER_LEN: usize = 12;
const READ_AHEAD_BYTES: usize = 256 << 10;
/// A longer body is verified before it gets memory, since the length after the last frame is arbitrary.
const MAX_UNVERIFIED_BYTES: u64 = 2 << 20;
/// The bit of the body length that marks a compressed body.
const COMPRESSED: u32 = 1 << 31;
/// The lengths of the bodies that may be compressed. A shorter one saves no block of the device.
const COMPRESSIBLE_BYTES: RangeInclusive<usize> = 4096..=2 << 20;

/// The writes that share one sync.
pub(super) struct Frame {
    bytes: Vec<u8>,
    /// The length before compression, if the frame is compressed.
    plain_len: Option<u64>,
    /// Each write's Raft group and its place in `bytes`.
    pub writes: Vec<(u64, Range<u64>)>,
}

impl Frame {
    pub fn new() -> Self {
        Self {
            bytes: vec![0; HEADER_LEN],
            plain_len: None,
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

    /// Adds a write to the frame. Returns `None` if its path is not inside the data directory `data`, or is not UTF-8.
    pub fn push(&mut self, data: &Path, write: &UnsyncedWrite) -> Option<()> {
        let path = write.path.strip_prefix(data).ok()?.to_str()?;
        let length: usize = write.parts.iter().map(Bytes::len).sum();
        let (start, bytes) = (self.len(), &mut self.bytes);
        bytes.reserve(8 + 4 + path.len() + 4 + length);
        bytes.put_u64_le(write.pos);
        bytes.put_u32_le(path.len() as u32);
        bytes.put_slice(path.as_bytes());
        bytes.put_u32_le(length as u32);
        write.parts.iter().for_each(|part| bytes.put_slice(part));
        self.writes.push((write.group, start..self.len()));
        Some(())
    }

    pub fn finish_with_checksum(&mut self, salt: u64) -> &[u8] {
        let (mut header, body) = self.bytes.split_at_mut(HEADER_LEN);
        let flag = self.plain_len.map_or(0, |_| COMPRESSED);
        header.put_u64_le(xxh3_64_with_seed(body, seed(salt, flag)));
        header.put_u32_le(body.len() as u32 | flag);
        &self.bytes
    }
}

/// Makes the checksum cover the flag [`COMPRESSED`].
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

struct Sequential<'a> {
    file: &'a dyn DiskFile,
    pos: u64,
}

impl Read for Sequential<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buf, self.pos)?;
        self.pos += read as u64;
        Ok(read)
    }
}

/// Calls `each` with the path, position and bytes of every write before the file's first invalid frame. Holds one frame at a time.
pub(super) fn for_each_write(
    file: &dyn DiskFile,
    mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (len, header) = (file.len()?, file.read_to_vec(MAGIC.len() + 8, 0)?);
    let salt = header.strip_prefix(&MAGIC);
    let Some(salt) = salt.and_then(|mut salt| salt.try_get_u64_le().ok()) else {
        return Ok(());
    };
    let mut pos = FIRST_FRAME_POS;
    let mut reader = BufReader::with_capacity(READ_AHEAD_BYTES, Sequential { file, pos });
    let (mut header, mut body, mut plain) = ([0; HEADER_LEN], Vec::new(), Vec::new());
    while pos + HEADER_LEN as u64 <= len {
        reader.read_exact(&mut header)?;
        let mut fields = &header[..];
        let (checksum, length) = (fields.get_u64_le(), fields.get_u32_le());
        let (flag, length) = (length & COMPRESSED, length & !COMPRESSED);
        let (start, seed) = (pos + HEADER_LEN as u64, seed(salt, flag));
        pos = start + u64::from(length);
        if pos > len
            || pos - start > MAX_UNVERIFIED_BYTES && hash(file, start..pos, seed)? != checksum
        {
            break;
        }
        body.resize(length as usize, 0);
        reader.read_exact(&mut body)?;
        if xxh3_64_with_seed(&body, seed) != checksum {
            break;
        }
        let mut rest = match flag {
            0 => &body[..],
            _ => decompress(&body, &mut plain)?,
        };
        while !rest.is_empty() {
            let Some((path, pos, bytes)) = take_write(&mut rest) else {
                return Ok(());
            };
            each(path, pos, bytes)?;
        }
    }
    Ok(())
}

fn hash(file: &dyn DiskFile, bytes: Range<u64>, seed: u64) -> io::Result<u64> {
    let mut hash = Xxh3::with_seed(seed);
    disk::read_in_chunks(file, bytes, |chunk, _| {
        hash.update(chunk);
        Ok(())
    })?;
    Ok(hash.digest())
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
    use crate::disk::{Disk, OpenMode, SimDisk};

    #[test]
    fn frames_of_any_length_are_read_up_to_the_first_invalid_one() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        let file = disk
            .open(Path::new("/data/a.wal"), OpenMode::CreateNew)
            .unwrap();
        file.write_all_at(&[&MAGIC, &7_u64.to_le_bytes()], 0)
            .unwrap();
        let (long, mut pos) = (MAX_UNVERIFIED_BYTES as usize + 1, FIRST_FRAME_POS);
        for (length, salt) in [(0, 7), (long, 7), (9000, 7), (5, 7), (long, 6), (9, 7)] {
            let (mut frame, write) = (
                Frame::new(),
                UnsyncedWrite {
                    group: 1,
                    path: Path::new("/data/s").into(),
                    file: std::sync::Arc::downgrade(&file),
                    pos: 3,
                    parts: vec![vec![1; length].into()],
                    done: Box::new(drop),
                },
            );
            frame.push(Path::new("/data"), &write).unwrap();
            assert_eq!(frame.is_compressible() && frame.compress(), length == 9000);
            file.write_all_at(&[frame.finish_with_checksum(salt)], pos)
                .unwrap();
            pos += frame.len();
        }
        let mut lengths = Vec::new();
        for_each_write(file.as_ref(), |path, pos, bytes| {
            assert_eq!((path, pos), ("s", 3));
            lengths.push(bytes.len());
            Ok(())
        })
        .unwrap();
        assert_eq!(lengths, [0, long, 9000, 5]);
    }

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
