//! The frames of the write-ahead log; `docs/on-disk.md` has the format.

use std::io::{self, BufReader, Read};
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use bytes::{Buf, BufMut, Bytes};
use lz4_flex::block;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::UnsyncedWrite;
use crate::datadir::GROUPS;
use crate::disk::{self, DiskFile};

pub(super) const MAGIC: [u8; 8] = *b"IMwal\0\0\x01";
/// The file's header has a block to itself, which appends never rewrite.
pub(super) const FIRST_FRAME_POS: u64 = 4096;
/// The length of a frame's header: its checksum and its body length.
const HEADER_LEN: usize = 12;
const READ_AHEAD_BYTES: usize = 256 << 10;
/// A longer body is verified before it gets memory, since the length after the last frame is arbitrary.
const MAX_UNVERIFIED_BYTES: u64 = 2 << 20;
/// A search for the next valid frame reaches past one damaged frame of the largest size.
const SEARCHED_BYTES: usize = 4 << 20;
/// Bounds a search through payloads that look like frames.
const MAX_HASHED_BYTES: usize = 16 * SEARCHED_BYTES;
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

/// A frame's header.
struct Header {
    checksum: u64,
    /// [`COMPRESSED`] or 0.
    flag: u32,
    length: u32,
}

impl Header {
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let (checksum, length) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
        Some(Self {
            checksum,
            flag: length & COMPRESSED,
            length: length & !COMPRESSED,
        })
    }

    fn matches(&self, body: &[u8], salt: u64) -> bool {
        xxh3_64_with_seed(body, seed(salt, self.flag)) == self.checksum
    }
}

/// Calls `each` with the path, position and bytes of every write in the file's valid frames. Holds one frame at a time. Returns whether
/// the file is damaged.
///
/// A frame is synced before the next one is written. So an invalid frame is the log's end, unless a valid one follows it.
pub(super) fn for_each_write(
    file: &dyn DiskFile,
    mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
) -> io::Result<bool> {
    let start = file.read_to_vec(FIRST_FRAME_POS as usize + HEADER_LEN, 0)?;
    let Some(first_frame) = start.get(FIRST_FRAME_POS as usize..) else {
        return Ok(false);
    };
    let (magic, mut salt) = start.split_at(MAGIC.len());
    let salt = salt.get_u64_le();
    // A new file has only zeros until its header is synced.
    let mut is_damaged = magic != MAGIC && first_frame.iter().any(|byte| *byte != 0);
    let mut pos = FIRST_FRAME_POS;
    loop {
        let invalid = read_frames(file, salt, pos, &mut each)?;
        match find_frame_after(file, salt, invalid)? {
            // A running node may have written both frames since the read, so read there once more.
            Some(_) if invalid != pos => pos = invalid,
            Some(next) => (pos, is_damaged) = (next, true),
            None => return Ok(is_damaged),
        }
    }
}

/// Calls `each` for the writes from `pos` on. Returns the position of the first invalid frame.
fn read_frames(
    file: &dyn DiskFile,
    salt: u64,
    mut pos: u64,
    mut each: impl FnMut(&str, u64, &[u8]) -> io::Result<()>,
) -> io::Result<u64> {
    let len = file.len()?;
    let mut reader = BufReader::with_capacity(READ_AHEAD_BYTES, Sequential { file, pos });
    let (mut header, mut body, mut plain) = ([0; HEADER_LEN], Vec::new(), Vec::new());
    while pos + HEADER_LEN as u64 <= len {
        reader.read_exact(&mut header)?;
        let header = Header::take(&mut &header[..]).expect("it is whole");
        let start = pos + HEADER_LEN as u64;
        let end = start + u64::from(header.length);
        if end > len
            || end - start > MAX_UNVERIFIED_BYTES
                && hash(file, start..end, seed(salt, header.flag))? != header.checksum
        {
            break;
        }
        body.resize(header.length as usize, 0);
        reader.read_exact(&mut body)?;
        if !header.matches(&body, salt) {
            break;
        }
        let mut rest = match header.flag {
            0 => &body[..],
            _ => decompress(&body, &mut plain)?,
        };
        while let Some((path, pos, bytes)) = take_write(&mut rest) {
            each(path, pos, bytes)?;
        }
        pos = end;
    }
    Ok(pos)
}

/// The position of the first valid frame within [`SEARCHED_BYTES`] after the invalid one, whose length cannot be trusted.
fn find_frame_after(file: &dyn DiskFile, salt: u64, invalid: u64) -> io::Result<Option<u64>> {
    let bytes = file.read_to_vec(SEARCHED_BYTES, invalid)?;
    let mut budget = MAX_HASHED_BYTES;
    // A body length is never 0, so this skips the zeros of an unused file.
    let lengths = bytes.windows(HEADER_LEN).map(|header| &header[8..]);
    for (skipped, _) in lengths
        .enumerate()
        .skip(1)
        .filter(|(_, length)| *length != [0; 4])
    {
        let mut rest = &bytes[skipped..];
        let header = Header::take(&mut rest).expect("it is whole");
        let Some(body) = rest
            .get(..header.length as usize)
            .filter(|body| begins_well(body, header.flag))
        else {
            continue;
        };
        if header.matches(body, salt) {
            return Ok(Some(invalid + skipped as u64));
        }
        match budget.checked_sub(body.len()) {
            Some(left) => budget = left,
            None => break,
        }
    }
    Ok(None)
}

/// A quick test that spares nearly all positions their checksum.
fn begins_well(mut body: &[u8], flag: u32) -> bool {
    if flag == 0 {
        return take_write(&mut body).is_some_and(|(path, ..)| path.starts_with(GROUPS));
    }
    let plain_len = body.try_get_u32_le().map_or(0, |length| length as usize);
    COMPRESSIBLE_BYTES.contains(&plain_len) && body.len() < plain_len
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
    fn frames_of_any_length_are_read_up_to_the_first_with_an_old_salt() {
        let disk = SimDisk::new();
        disk.create_dir_all(Path::new("/data")).unwrap();
        let file = disk
            .open(Path::new("/data/a.wal"), OpenMode::CreateNew)
            .unwrap();
        file.write_all_at(&[&MAGIC, &7_u64.to_le_bytes()], 0)
            .unwrap();
        let (long, mut pos) = (MAX_UNVERIFIED_BYTES as usize + 1, FIRST_FRAME_POS);
        for (length, salt) in [(0, 7), (long, 7), (9000, 7), (5, 7), (long, 6), (9, 6)] {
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
        let is_damaged = for_each_write(file.as_ref(), |path, pos, bytes| {
            assert_eq!((path, pos), ("s", 3));
            lengths.push(bytes.len());
            Ok(())
        })
        .unwrap();
        assert_eq!((lengths, is_damaged), (vec![0, long, 9000, 5], false));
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
