//! Walking over the batches of a segment file, by headers or with the full check.
//!
//! A walk begins at a batch whose place is known and goes on until the bytes end, a limit is reached or something is wrong.
//! What is wrong is reported, never judged: recovery and readers do that, each by its own rules.

use std::io;

use bytes::Bytes;
use imprint_proto::batch::{BatchError, BatchHeader, HEADER_LEN, StampedBatch, whole_frames};

use crate::disk::DiskFile;
use crate::journal::segment::{Spot, index_push};

/// Bytes read at a time.
const WINDOW: usize = 256 << 10;

/// A file seen through a buffer that moves forward.
#[derive(Debug)]
pub struct Window<'a> {
    file: &'a dyn DiskFile,
    buf: Vec<u8>,
    at: u64,
}

impl<'a> Window<'a> {
    /// Nothing is read yet.
    pub fn new(file: &'a dyn DiskFile) -> Self {
        Self {
            file,
            buf: Vec::new(),
            at: 0,
        }
    }

    /// The bytes at `pos`: `len` of them, or as many as the file has.
    pub fn get(&mut self, pos: u64, len: usize, read_ahead: usize) -> io::Result<&[u8]> {
        let inside = pos.checked_sub(self.at);
        let inside = inside.and_then(|skip| usize::try_from(skip).ok());
        let inside = inside.filter(|skip| *skip <= self.buf.len());
        if let Some(skip) = inside
            && self.buf.len() - skip >= len
        {
            return Ok(&self.buf[skip..skip + len]);
        }
        // What is there of it already is not read again.
        self.buf.drain(..inside.unwrap_or(self.buf.len()));
        self.at = pos;
        let kept = self.buf.len();
        self.buf.resize(len.max(read_ahead).max(kept), 0);
        let read = self.file.read_at(&mut self.buf[kept..], pos + kept as u64);
        self.buf
            .truncate(kept + read.as_ref().map_or(0, |read| *read));
        read?;
        Ok(&self.buf[..self.buf.len().min(len)])
    }
}

/// How closely a walk looks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Check {
    /// Headers and their chain: for files that were synced, to find places in them.
    Headers,
    /// Everything, for what may be torn or rotten.
    Full,
}

/// Something that is not a batch in its place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bad {
    /// Where.
    pub pos: u64,
    /// What.
    pub found: String,
}

/// What a walk over a whole segment found.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Walked {
    /// End of the good batches.
    pub end: u64,
    /// Offset after them.
    pub next_offset: u64,
    /// The last of them.
    pub last: Option<Spot>,
    /// Sparse index of them.
    pub index: Vec<Spot>,
    /// Stamp of the first.
    pub first_stamp: Option<u64>,
    /// What comes next, unless it is zeros to the end.
    pub bad: Option<Bad>,
    /// Whether that was written in full and changed afterwards; see [`is_rotten`]. Only a full check looks.
    pub rotten: bool,
    /// Whether one of them names its producer. Only a full check looks.
    pub names_producer: bool,
}

impl Walked {
    /// What has to be there at least, given what is known otherwise: also a batch that was there.
    pub fn must_reach(&self, must_have: u64) -> u64 {
        match self.rotten {
            true => must_have.max(self.next_offset.saturating_add(1)),
            false => must_have,
        }
    }
}

/// A problem with the bytes rather than with reading them.
enum Stop {
    End,
    Bad(String),
}

impl From<BatchError> for Stop {
    fn from(error: BatchError) -> Self {
        Self::Bad(error.to_string())
    }
}

/// Walks a segment from its first batch to the end of the file. `index_of` gives the index of the next data batch, from the
/// first one that it may have and its offset, or says what contradicts it.
pub fn walk_segment(
    file: &dyn DiskFile,
    group: u64,
    first: (u64, u64),
    check: Check,
    index_of: &dyn Fn(u64, u64) -> Result<u64, String>,
) -> io::Result<Walked> {
    let file_len = file.len()?;
    let mut window = Window::new(file);
    let (mut next_index, next_offset) = first;
    let mut walked = Walked {
        next_offset,
        ..Walked::default()
    };
    loop {
        match step(&mut window, group, file_len, &mut walked, check)? {
            Ok(header) => {
                let index = match index_of(next_index, header.base_offset) {
                    Ok(index) => index,
                    Err(found) => {
                        walked.bad = Some(Bad {
                            pos: walked.end,
                            found,
                        });
                        return Ok(walked);
                    }
                };
                next_index = index + 1;
                push(&mut walked, index, &header);
            }
            Err(Stop::End) => return Ok(walked),
            Err(Stop::Bad(found)) => {
                walked.rotten =
                    check == Check::Full && is_rotten(&mut window, group, file_len, &walked)?;
                walked.bad = Some(Bad {
                    pos: walked.end,
                    found,
                });
                return Ok(walked);
            }
        }
    }
}

fn push(walked: &mut Walked, index: u64, header: &BatchHeader) {
    let spot = Spot {
        index,
        offset: header.base_offset,
        pos: walked.end,
        stamp: header.base_timestamp,
    };
    index_push(&mut walked.index, spot);
    walked.first_stamp.get_or_insert(spot.stamp);
    walked.end += header.batch_length;
    walked.next_offset = header.next_offset().unwrap_or(u64::MAX);
    walked.last = Some(spot);
}

fn step(
    window: &mut Window<'_>,
    group: u64,
    file_len: u64,
    walked: &mut Walked,
    check: Check,
) -> io::Result<Result<BatchHeader, Stop>> {
    let pos = walked.end;
    let ahead = WINDOW.min(usize::try_from(file_len.saturating_sub(pos)).unwrap_or(WINDOW));
    let front = window.get(pos, HEADER_LEN, ahead)?;
    if front.iter().all(|byte| *byte == 0) {
        let behind = last_nonzero(window, pos, file_len)?;
        return Ok(Err(behind.map_or(Stop::End, |end| {
            Stop::Bad(format!("zeros, then other bytes up to {end}"))
        })));
    }
    let header = match BatchHeader::decode_checked(front) {
        Ok(header) => header,
        Err(error) => return Ok(Err(error.into())),
    };
    if header.batch_length > file_len - pos {
        return Ok(Err(Stop::Bad(format!(
            "a batch of {} bytes, the file ends before",
            header.batch_length
        ))));
    }
    let last_stamp = walked.last.map_or(0, |spot| spot.stamp);
    if let Err(error) = header.verify_chain(walked.next_offset, last_stamp) {
        return Ok(Err(error.into()));
    }
    if check == Check::Full {
        let len = usize::try_from(header.batch_length).map_err(io::Error::other)?;
        let bytes = Bytes::copy_from_slice(window.get(pos, len, ahead.max(len))?);
        match StampedBatch::verify(bytes, group) {
            Ok(batch) => walked.names_producer |= batch.producer().is_some(),
            Err(error) => return Ok(Err(error.into())),
        }
    }
    Ok(Ok(header))
}

/// What the state log keeps of the last synced batch: XXH3-64 over its header, which holds the checksums of all the rest.
pub fn hash_of_header(header: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&header[..HEADER_LEN.min(header.len())])
}

/// What a disk writes at once, in bytes. Larger ones are multiples of it.
const SECTOR: u64 = 512;

/// Bytes at a header's front that hold something. Those behind are zeros.
const HEADER_FIELDS: u64 = 52;

/// So many zeros at its end show an unfinished batch wherever they begin: not every file system keeps to sectors.
const ZEROS_AT_END: usize = 16;

/// As [`Walked::rotten`], where a walk over the good batches of the segment that is written ended at byte `end`.
pub fn ends_rotten(
    file: &dyn DiskFile,
    group: u64,
    end: u64,
    next_offset: u64,
) -> io::Result<bool> {
    let walked = Walked {
        end,
        next_offset,
        ..Walked::default()
    };
    is_rotten(&mut Window::new(file), group, file.len()?, &walked)
}

/// Whether what stands behind the good batches is one that was written in full and changed later. Then it may have been
/// acknowledged, other than a write that was never finished.
///
/// How can one tell? The place of a batch holds zeros until it is written. A power cut leaves each sector as it was before or as
/// it was written, a killed process leaves whole pages. So where every sector holds something, and the end too, all of it was there;
/// and so it was where all messages are whole that the header counts, whatever length it says. What begins with neither zeros nor a
/// batch of this log was changed, too. What has zeros in it anyway may be taken for unfinished, never the other way round.
fn is_rotten(
    window: &mut Window<'_>,
    group: u64,
    file_len: u64,
    walked: &Walked,
) -> io::Result<bool> {
    let pos = walked.end;
    let front = window.get(pos, HEADER_LEN, HEADER_LEN)?;
    let Ok(header) = BatchHeader::decode(front) else {
        return Ok(false);
    };
    // One of the two still tells that it was a batch of this log in this place.
    let is_own = header.partition_id == group || header.base_offset == walked.next_offset;
    let (len, has_length) = match BatchHeader::decode_checked(front) {
        Ok(header) => (header.batch_length.min(file_len - pos), true),
        Err(_) => (HEADER_FIELDS, false),
    };
    let bytes = window.get(pos, usize::try_from(len).map_err(io::Error::other)?, 0)?;
    // Whole, but not in its place: an old one, or another partition's.
    let is_whole = StampedBatch::verify(Bytes::copy_from_slice(bytes), header.partition_id).is_ok();
    if has_length && is_own && !is_whole {
        let blob = bytes.get(HEADER_LEN..).unwrap_or_default();
        if whole_frames(blob, header.message_count).is_some() {
            return Ok(true);
        }
        if header.batch_length > file_len - pos {
            return Ok(false);
        }
    }
    let bytes = match is_own {
        true => bytes,
        false => &bytes[..bytes.len().min(HEADER_FIELDS as usize)],
    };
    let end = &bytes[bytes.len().saturating_sub(ZEROS_AT_END)..];
    let has_end = end.iter().any(|byte| *byte != 0);
    Ok(!is_whole && has_end && holds_something_everywhere(bytes, pos))
}

/// Whether no sector of these bytes, which lie at `pos` of their file, is all zeros.
fn holds_something_everywhere(bytes: &[u8], pos: u64) -> bool {
    let first = usize::try_from(SECTOR - pos % SECTOR).unwrap_or(0);
    let (first, others) = bytes.split_at(first.min(bytes.len()));
    let mut sectors = std::iter::once(first).chain(others.chunks(SECTOR as usize));
    sectors.all(|sector| sector.iter().any(|byte| *byte != 0))
}

/// End of the last byte at or behind `pos` that is not zero.
pub fn last_nonzero(window: &mut Window<'_>, pos: u64, file_len: u64) -> io::Result<Option<u64>> {
    let mut at = pos;
    let mut last = None;
    while at < file_len {
        let bytes = window.get(
            at,
            WINDOW.min(usize::try_from(file_len - at).unwrap_or(WINDOW)),
            WINDOW,
        )?;
        if bytes.is_empty() {
            break;
        }
        let behind = bytes.iter().rposition(|byte| *byte != 0);
        last = behind.map_or(last, |n| Some(at + n as u64 + 1));
        at += bytes.len() as u64;
    }
    Ok(last)
}
