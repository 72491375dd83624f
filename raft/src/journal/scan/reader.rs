//! The segment scanner: yields batches, corrupt ranges, and preallocated zeros.
//!
//! A batch is valid if its checksums match, it belongs to the partition, and its offset and timestamp continue the previous batch.
//! After corrupt bytes the scanner resumes at the next batch that verifies and could come later in this segment.

use std::io;
use std::ops::Range;

use imprint_proto::batch::{BatchHeader, BatchPrefix, HEADER_LEN, PREFIX_LEN, StampedBatch};

use crate::disk::{DiskFile, ReadAheadBuffer, SCAN_CHUNK_BYTES, scan_len};
use crate::journal::SegmentName;
use crate::journal::index::IndexRecord;

/// A part of a segment file.
#[derive(Debug, Clone)]
pub enum Piece {
    /// A valid batch that continues the previous one.
    Batch {
        /// Byte position in the file.
        pos: u64,
        batch: StampedBatch,
    },
    /// Corrupt bytes. The byte range is empty if batches are missing between two valid ones.
    Damage(Damage),
    /// Preallocated zeros, up to the end of the file.
    Zeros {
        /// First byte.
        from: u64,
        /// End of the file.
        to: u64,
    },
}

/// A corrupt range of a segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// First bad byte.
    pub from_byte: u64,
    /// The byte where the next valid batch begins; if there is none, the end of the nonzero bytes.
    pub to_byte: u64,
    /// First offset that is not readable, if it is known.
    pub from_offset: Option<u64>,
    /// The base offset of the next valid batch, if there is one.
    pub to_offset: Option<u64>,
    /// Timestamp of the last valid batch before the range, in microseconds.
    pub stamp_before: u64,
    /// A description of the fault.
    pub found: String,
    /// The batch header at `from_byte`, if it decodes.
    pub header: Option<BatchHeader>,
}

/// Where a [`SegmentReader`] starts reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// At the file's first byte.
    Front,
    /// At the first valid batch at or after this byte, or at the byte if there is none.
    Byte(u64),
    /// At the batch that holds this offset, or at the first one after it if the offset is in a corrupt range.
    Offset(u64),
}

/// The conditions that the next batch must meet. A field that is `None` is learned from the first valid batch.
#[derive(Debug, Clone, Copy)]
struct ExpectedBatch {
    group: Option<u64>,
    offset: Option<u64>,
    min_timestamp_us: u64,
    /// No batch reaches past this offset.
    end_offset: u64,
}

impl ExpectedBatch {
    fn check_header(&self, header: &BatchHeader) -> Result<(), String> {
        if let Some(group) = self.group.filter(|group| *group != header.partition_id) {
            let found = header.partition_id;
            return Err(format!("batch of partition {found}, expected {group}"));
        }
        let chained = header.verify_chain(
            self.offset.unwrap_or(header.base_offset),
            self.min_timestamp_us,
        );
        chained.map_err(|error| error.to_string())
    }

    fn check(&self, prefix: &BatchPrefix) -> Result<(), String> {
        self.check_header(prefix.header())?;
        let (next, end) = (prefix.next_offset(), self.end_offset);
        if next > end {
            return Err(format!(
                "a batch ends at offset {next}, the segment at {end}"
            ));
        }
        Ok(())
    }

    /// Whether these bytes could be the prefix of a later batch.
    fn could_be_later_header(&self, bytes: &[u8]) -> bool {
        // Runs for every byte of a corrupt range, so a cheap test comes first: the padding is zero, the message count is not.
        bytes[HEADER_LEN - 1] == 0
            && !matches!(bytes[48..52], [0, 0, 0, 0])
            && BatchPrefix::decode_checked(bytes).is_ok_and(|prefix| {
                let offset = self.offset.max(Some(prefix.header().base_offset));
                Self { offset, ..*self }.check(&prefix).is_ok()
            })
    }
}

/// The outer error is an I/O error. The inner one describes invalid bytes.
pub(crate) type ScanResult<T> = io::Result<Result<T, String>>;

/// Reads a segment's pieces in order.
#[derive(Debug)]
pub struct SegmentReader<'a> {
    pub(super) window: ReadAheadBuffer<'a>,
    file_len: u64,
    pos: u64,
    expected: ExpectedBatch,
    read_ahead: usize,
}

/// Where the data from byte `from` on ends; `None` if there are only zeros. A valid batch counts in full, though it may end in zeros.
pub(crate) fn end_of_data(file: &dyn DiskFile, from: u64) -> io::Result<Option<u64>> {
    let (mut reader, mut end) = (SegmentReader::new(file, None, None)?, None);
    reader.pos = from;
    while let Some(Piece::Batch { .. } | Piece::Damage(_)) = reader.next_piece()? {
        end = Some(reader.pos);
    }
    Ok(end)
}

/// The bytes of the batch after byte `from` inside which `file` ends, if only zeros are missing of it.
pub(crate) fn cut_short_batch(file: &dyn DiskFile, from: u64) -> io::Result<Option<Range<u64>>> {
    let mut reader = SegmentReader::new(file, None, None)?;
    (reader.pos, reader.window.skips_unreadable) = (from, true);
    let (file_len, mut last) = (reader.file_len, None);
    while let Some(piece) = reader.next_piece()? {
        if let Piece::Damage(damage) = piece {
            last = Some(damage.from_byte);
        }
    }
    // Damaged batches may come just before it.
    while let Some(pos) = last.filter(|pos| *pos < file_len) {
        let Ok(header) = BatchHeader::decode_checked(reader.bytes_at(pos, HEADER_LEN)?) else {
            let is_header = |bytes: &[u8]| BatchPrefix::decode_checked(bytes).is_ok();
            last = reader.window.find(pos + 1, PREFIX_LEN, is_header)?;
            continue;
        };
        let end = pos + header.batch_length;
        if end > file_len {
            let mut bytes = reader.bytes_at(pos, (file_len - pos) as usize)?.to_vec();
            bytes.resize(header.batch_length as usize, 0);
            return Ok(StampedBatch::verify_unbound(bytes.into())
                .ok()
                .map(|_| pos..end));
        }
        last = Some(end);
    }
    Ok(None)
}

/// Bytes read at a time while seeking to an offset.
const SEEK_READ_AHEAD_BYTES: usize = 4 << 10;

impl<'a> SegmentReader<'a> {
    /// A reader of `file`. `name` gives the first offset and `group` the partition; where unknown, the first valid batch does.
    pub fn new(
        file: &'a dyn DiskFile,
        name: Option<SegmentName>,
        group: Option<u64>,
    ) -> io::Result<Self> {
        Ok(Self {
            window: ReadAheadBuffer::new(file),
            file_len: file.len()?,
            pos: 0,
            expected: ExpectedBatch {
                group,
                offset: name.map(|name| name.base_offset),
                min_timestamp_us: 0,
                end_offset: u64::MAX,
            },
            read_ahead: SCAN_CHUNK_BYTES,
        })
    }

    /// A reader of the batches after those that `known` describes.
    pub(crate) fn after(
        file: &'a dyn DiskFile,
        group: u64,
        known: &IndexRecord,
    ) -> io::Result<Self> {
        let mut reader = Self::new(file, None, Some(group))?;
        (reader.pos, reader.expected.offset) = (known.end_pos, Some(known.end_offset));
        reader.expected.min_timestamp_us = known.last_timestamp_us;
        Ok(reader)
    }

    /// Reads nothing from byte `end` on.
    pub(crate) fn end_at(&mut self, end: u64) {
        self.file_len = self.file_len.min(end);
    }

    /// A reader of the batches with `offsets`, the first of which is at byte `pos` and not older than `stamp`. Unreadable
    /// blocks count as corrupt bytes.
    pub(crate) fn resume(
        file: &'a dyn DiskFile,
        group: u64,
        pos: u64,
        offsets: Range<u64>,
        stamp: u64,
    ) -> io::Result<Self> {
        let mut reader = Self::new(file, None, Some(group))?;
        reader.window.skips_unreadable = true;
        (reader.pos, reader.expected.min_timestamp_us) = (pos, stamp);
        (reader.expected.offset, reader.expected.end_offset) = (Some(offsets.start), offsets.end);
        Ok(reader)
    }

    /// The file's length when it was opened.
    pub fn file_len(&self) -> u64 {
        self.file_len
    }

    /// The byte at which the next piece begins.
    pub fn position(&self) -> u64 {
        self.pos
    }

    /// The offset that the next batch should have, if it is known.
    pub fn next_offset(&self) -> Option<u64> {
        self.expected.offset
    }

    /// Moves to where reading should begin. Only headers are checked on the way.
    pub fn start_at(&mut self, start: Start) -> io::Result<()> {
        match start {
            Start::Front => {}
            Start::Byte(pos) => {
                (self.pos, self.expected.offset) = (pos.min(self.file_len), None);
                self.pos = self
                    .find_next_valid_batch()?
                    .map_or(self.pos, |(pos, _)| pos);
            }
            Start::Offset(offset) => {
                self.read_ahead = SEEK_READ_AHEAD_BYTES;
                while self.skip_before(offset)? {}
                self.read_ahead = SCAN_CHUNK_BYTES;
            }
        }
        Ok(())
    }

    /// Skips one piece before `offset`. Returns whether there was one.
    fn skip_before(&mut self, offset: u64) -> io::Result<bool> {
        Ok(match self.header_at(self.pos, self.expected)? {
            Ok(prefix) => prefix.next_offset() <= offset && self.next_header()?.is_ok(),
            Err(_) => self.expected.offset <= Some(offset) && self.next_piece()?.is_some(),
        })
    }

    /// Steps over the next batch if its header is valid.
    pub(crate) fn next_header(&mut self) -> ScanResult<BatchPrefix> {
        let prefix = self.header_at(self.pos, self.expected)?;
        Ok(prefix.inspect(|prefix| self.advance_past(prefix)))
    }

    /// Steps over the next batch if all of it is valid.
    pub(crate) fn next_batch(&mut self) -> ScanResult<StampedBatch> {
        let batch = self.batch_at(self.pos, self.expected)?;
        Ok(batch.inspect(|batch| self.advance_past(batch.prefix())))
    }

    /// The next piece, or `None` at the end of the file.
    pub fn next_piece(&mut self) -> io::Result<Option<Piece>> {
        let (pos, to) = (self.pos, self.file_len);
        if pos >= to {
            return Ok(None);
        }
        Ok(Some(match self.next_batch()? {
            Ok(batch) => Piece::Batch { pos, batch },
            Err(_) if self.window.is_zero(pos, to)? => {
                self.pos = to;
                Piece::Zeros { from: pos, to }
            }
            Err(found) => Piece::Damage(self.skip_damage(found)?),
        }))
    }

    fn advance_past(&mut self, prefix: &BatchPrefix) {
        let header = prefix.header();
        self.pos += header.batch_length;
        debug_assert!(self.pos <= self.file_len);
        self.expected.group = Some(header.partition_id);
        self.expected.offset = Some(prefix.next_offset());
        self.expected.min_timestamp_us = header.base_timestamp;
    }

    fn bytes_at(&mut self, pos: u64, len: usize) -> io::Result<&[u8]> {
        self.window.get(pos, len, self.read_ahead_at(pos))
    }

    fn read_ahead_at(&self, pos: u64) -> usize {
        scan_len(pos, self.file_len).min(self.read_ahead)
    }

    fn header_at(&mut self, pos: u64, expected: ExpectedBatch) -> ScanResult<BatchPrefix> {
        let left = self.file_len.saturating_sub(pos);
        if left == 0 {
            return Ok(Err("the file ends early".to_owned()));
        }
        let bytes = self.bytes_at(pos, PREFIX_LEN)?;
        if bytes.iter().take(HEADER_LEN).all(|byte| *byte == 0) {
            return Ok(Err("zeros instead of a batch".to_owned()));
        }
        let prefix = BatchPrefix::decode_checked(bytes).map_err(|error| error.to_string());
        Ok(
            prefix.and_then(|prefix| match prefix.header().batch_length {
                len if len > left => Err(format!(
                    "a batch of {len} bytes, the file ends after {left} of them"
                )),
                _ => expected.check(&prefix).map(|()| prefix),
            }),
        )
    }

    fn batch_at(&mut self, pos: u64, expected: ExpectedBatch) -> ScanResult<StampedBatch> {
        let len = match self.header_at(pos, expected)? {
            Ok(prefix) => {
                usize::try_from(prefix.header().batch_length).map_err(io::Error::other)?
            }
            Err(found) => return Ok(Err(found)),
        };
        let bytes = self.window.share(pos, len, self.read_ahead_at(pos))?;
        Ok(StampedBatch::verify_unbound(bytes).map_err(|error| error.to_string()))
    }

    /// Moves past the corrupt bytes at the current position.
    pub(super) fn skip_damage(&mut self, found: String) -> io::Result<Damage> {
        let (from_byte, from_offset) = (self.pos, self.expected.offset);
        let header = BatchHeader::decode_checked(self.bytes_at(from_byte, HEADER_LEN)?).ok();
        let next = match self.batch_after_corrupt_one()? {
            None => self.find_next_valid_batch()?,
            next => next,
        };
        self.pos = match next {
            Some((pos, _)) => pos,
            None => self
                .window
                .nonzero_end(from_byte, self.file_len)?
                .unwrap_or(self.file_len),
        };
        let to_offset = next.map(|(_, offset)| offset);
        self.expected.offset = to_offset.or(from_offset);
        Ok(Damage {
            from_byte,
            to_byte: self.pos,
            from_offset,
            to_offset,
            stamp_before: self.expected.min_timestamp_us,
            found: self.window.first_skipped_error.take().unwrap_or(found),
            header,
        })
    }

    /// Position and offset of the batch that a corrupt batch's header points to, if that one is valid. Trying this first keeps a
    /// batch inside a message's payload from being taken for one of the log.
    fn batch_after_corrupt_one(&mut self) -> io::Result<Option<(u64, u64)>> {
        let bytes = self.bytes_at(self.pos, HEADER_LEN)?;
        let Ok(header) = BatchHeader::decode_checked(bytes) else {
            return Ok(None);
        };
        if self.expected.check_header(&header).is_err() {
            return Ok(None);
        }
        let next = self.probe_batch_at(self.pos + header.batch_length)?;
        // The span of a batch with one frame is in that frame, which may be the corrupt part.
        let frames = u64::from(header.message_count);
        Ok(
            next.filter(|(_, offset)| match offset.checked_sub(header.base_offset) {
                Some(span) => span == frames || frames == 1 && span > 1,
                None => false,
            }),
        )
    }

    /// Position and offset of the first valid batch at or after the current position.
    fn find_next_valid_batch(&mut self) -> io::Result<Option<(u64, u64)>> {
        let (mut from, expected) = (self.pos, self.expected);
        let is_header = |bytes: &[u8]| expected.could_be_later_header(bytes);
        while let Some(pos) = self.window.find(from, PREFIX_LEN, is_header)? {
            if let Some(found) = self.probe_batch_at(pos)? {
                return Ok(Some(found));
            }
            from = pos + 1;
        }
        Ok(None)
    }

    fn probe_batch_at(&mut self, pos: u64) -> io::Result<Option<(u64, u64)>> {
        let batch = self.batch_at(
            pos,
            ExpectedBatch {
                offset: None,
                ..self.expected
            },
        )?;
        Ok(batch.ok().map(|batch| (pos, batch.base_offset())))
    }
}
