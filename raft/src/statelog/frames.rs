//! The state log scanner: reads one copy frame by frame, and finds the next valid frame after corrupt bytes.

use std::io;

use bytes::Bytes;

use super::record::{self, FRAME_HEADER_LEN, MAGIC, Record};
use crate::disk::{DiskFile, ReadAheadBuffer, SCAN_CHUNK_BYTES};

/// A valid record, or a range of other bytes, in a state log file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frame {
    /// A record with a valid checksum.
    Record {
        /// Byte position in the file.
        pos: u64,
        /// Length in bytes, including the frame header.
        len: u64,
        /// The decoded record, or why this release can't decode it.
        record: Result<Record, String>,
    },
    /// Corrupt bytes, up to the next valid frame or the end of the file.
    Bad {
        /// First byte.
        from: u64,
        /// End of the range, exclusive.
        to: u64,
        /// A description of the fault.
        found: String,
    },
    /// Zeros to the end of the file.
    Zeros {
        /// First byte.
        from: u64,
        /// End of the file.
        to: u64,
    },
}

/// Reads frames in order, and continues after corrupt bytes.
#[derive(Debug)]
pub struct FrameReader<'a> {
    window: ReadAheadBuffer<'a>,
    file_len: u64,
    pos: u64,
}

impl<'a> FrameReader<'a> {
    /// A reader that starts at byte 0.
    pub fn new(file: &'a dyn DiskFile) -> io::Result<Self> {
        Ok(Self {
            window: ReadAheadBuffer::new(file),
            file_len: file.len()?,
            pos: 0,
        })
    }

    /// A reader of a copy in memory. It returns no I/O errors.
    pub(super) fn in_memory(copy: &[u8]) -> Self {
        Self {
            window: ReadAheadBuffer::in_memory(copy.to_vec()),
            file_len: copy.len() as u64,
            pos: 0,
        }
    }

    /// Moves to byte `pos`. If no frame begins there, the bytes up to the next one are reported as [`Frame::Bad`].
    pub fn start_at(&mut self, pos: u64) {
        self.pos = pos.min(self.file_len);
    }

    /// The next frame, or `None` at the end of the file.
    pub fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        if self.pos >= self.file_len {
            return Ok(None);
        }
        let from = self.pos;
        let found = match self.frame_at(from)? {
            Ok(payload) => {
                let len = (FRAME_HEADER_LEN + payload.len()) as u64;
                self.pos += len;
                let record = record::decode(payload).map_err(|error| error.to_string());
                return Ok(Some(Frame::Record {
                    pos: from,
                    len,
                    record,
                }));
            }
            Err(found) => found,
        };
        if self.window.is_zero(from, self.file_len)? {
            self.pos = self.file_len;
            let to = self.file_len;
            return Ok(Some(Frame::Zeros { from, to }));
        }
        let to = self.next_valid_frame(from + 1)?;
        self.pos = to;
        Ok(Some(Frame::Bad { from, to, found }))
    }

    /// The payload of the frame at `pos`, or what is wrong with it.
    pub(super) fn frame_at(&mut self, pos: u64) -> io::Result<Result<Bytes, String>> {
        let left = self.file_len.saturating_sub(pos);
        let front: Vec<u8> = self
            .window
            .get(pos, FRAME_HEADER_LEN, SCAN_CHUNK_BYTES)?
            .to_vec();
        if front.len() < FRAME_HEADER_LEN {
            return Ok(Err(format!("{left} bytes are too few for a record header")));
        }
        let Some(len) = record::payload_len(&front) else {
            return Ok(Err("no record begins here".to_owned()));
        };
        let behind = left.saturating_sub(FRAME_HEADER_LEN as u64);
        if len as u64 > behind {
            return Ok(Err(format!(
                "a record of {len} bytes, the file ends after {behind} of them"
            )));
        }
        let payload = self
            .window
            .get(pos + FRAME_HEADER_LEN as u64, len, SCAN_CHUNK_BYTES)?;
        if !record::is_intact(&front, payload) {
            return Ok(Err(format!("wrong checksum of a record of {len} bytes")));
        }
        Ok(Ok(Bytes::copy_from_slice(payload)))
    }

    fn next_valid_frame(&mut self, from: u64) -> io::Result<u64> {
        let mut at = from;
        while let Some(pos) = self.window.find(at, MAGIC.len(), |bytes| bytes == MAGIC)? {
            if self.frame_at(pos)?.is_ok() {
                return Ok(pos);
            }
            at = pos + 1;
        }
        Ok(self.file_len)
    }
}
