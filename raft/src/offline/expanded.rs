//! Shows a compressed history file as the plain file that it stands for, to the readers of segments.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::disk::{DiskFile, FileId};
use crate::journal::history::{BLOCK_HEADER_LEN, BLOCK_MAGIC, StoredBlock};

/// What a damaged block reads as. Zeros could pass for preallocated space.
const DAMAGED: u8 = 0xff;
const SEARCH_BYTES: usize = 64 << 10;

/// A good block, or the bytes between two.
#[derive(Debug)]
struct Part {
    stored: Range<u64>,
    plain: Range<u64>,
}

/// A file that can only be read.
#[derive(Debug)]
struct ExpandedFile {
    file: Arc<dyn DiskFile>,
    parts: Vec<Part>,
    /// The number and content of the part that was read last.
    last: Mutex<Option<(usize, Option<Vec<u8>>)>>,
}

/// The batches of a compressed history file, with bytes that are no batch in place of each damaged block. `None` if `file` is not
/// compressed. Reads the whole file once.
pub fn expanded(file: &Arc<dyn DiskFile>) -> io::Result<Option<Arc<dyn DiskFile>>> {
    if file.read_to_vec(BLOCK_MAGIC.len(), 0)? != BLOCK_MAGIC {
        return Ok(None);
    }
    let (mut parts, mut pos, mut plain_pos, len) = (Vec::new(), 0, 0, file.len()?);
    while pos < len {
        let header = file.read_to_vec(BLOCK_HEADER_LEN, pos)?;
        let length = StoredBlock::length_in(&header)
            .ok()
            .filter(|length| pos + length <= len);
        let stored = file.read_to_vec(length.unwrap_or(0) as usize, pos)?;
        let (end, plain_bytes) = match StoredBlock::take(&mut &stored[..]) {
            Ok(block) => (pos + stored.len() as u64, block.plain_bytes),
            Err(_) => next_header(file.as_ref(), pos + 1).map(|end| (end, end - pos))?,
        };
        parts.push(Part {
            stored: pos..end,
            plain: plain_pos..plain_pos + plain_bytes,
        });
        (pos, plain_pos) = (end, plain_pos + plain_bytes);
    }
    let (file, last) = (Arc::clone(file), Mutex::default());
    Ok(Some(Arc::new(ExpandedFile { file, parts, last })))
}

/// The position of the next block's magic number, or the file's end.
fn next_header(file: &dyn DiskFile, mut pos: u64) -> io::Result<u64> {
    loop {
        let bytes = file.read_to_vec(SEARCH_BYTES + BLOCK_MAGIC.len() - 1, pos)?;
        match bytes
            .windows(BLOCK_MAGIC.len())
            .position(|front| front == BLOCK_MAGIC)
        {
            Some(at) => return Ok(pos + at as u64),
            None if bytes.len() <= SEARCH_BYTES => return Ok(pos + bytes.len() as u64),
            None => pos += SEARCH_BYTES as u64,
        }
    }
}

impl ExpandedFile {
    /// `None` if the part is damaged.
    fn expand(&self, part: &Part) -> io::Result<Option<Vec<u8>>> {
        let length =
            StoredBlock::length_in(&self.file.read_to_vec(BLOCK_HEADER_LEN, part.stored.start)?);
        let Some(length) = length
            .ok()
            .filter(|length| part.stored.start + length == part.stored.end)
        else {
            return Ok(None);
        };
        let stored = self.file.read_to_vec(length as usize, part.stored.start)?;
        Ok(StoredBlock::take(&mut &stored[..])
            .and_then(StoredBlock::expand)
            .ok())
    }
}

pub(super) fn read_only() -> io::Result<()> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl DiskFile for ExpandedFile {
    fn read_at(&self, buf: &mut [u8], pos: u64) -> io::Result<usize> {
        let (mut last, mut got) = (self.last.lock(), 0);
        let first = self.parts.partition_point(|part| part.plain.end <= pos);
        for (n, part) in self.parts.iter().enumerate().skip(first) {
            let at = (pos + got as u64 - part.plain.start) as usize;
            let length = ((part.plain.end - part.plain.start) as usize - at).min(buf.len() - got);
            let plain = match last.take() {
                Some((known, plain)) if known == n => plain,
                _ => self.expand(part)?,
            };
            match plain.as_ref().and_then(|plain| plain.get(at..at + length)) {
                Some(plain) => buf[got..got + length].copy_from_slice(plain),
                None => buf[got..got + length].fill(DAMAGED),
            }
            (*last, got) = (Some((n, plain)), got + length);
            if got == buf.len() {
                break;
            }
        }
        Ok(got)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.parts.last().map_or(0, |part| part.plain.end))
    }

    fn id(&self) -> io::Result<FileId> {
        self.file.id()
    }

    fn write_all_at(&self, _: &[&[u8]], _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn sync_all(&self) -> io::Result<()> {
        read_only()
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only()
    }
}
