//! The record batch inside a packed batch: its records with their offsets, and its header after compaction.

use super::PRODUCER_AT;
use super::import::{Record, RecordBatch};
use super::stream::RecordStream;
use super::verbatim::amend;
use super::{CRC_COVERS, LOG_APPEND_TIME, RECORDS_AT, wire::Reader};
use crate::batch::packed::PackedRecord;
use crate::batch::{Packed, PackedError, StampedBatch};
use crate::limits::CEILING_MAX_BATCH_BYTES;
use bytes::{Buf, BufMut};

/// A position in a record batch.
const LAST_OFFSET_DELTA_AT: usize = 23;

/// Decompresses records one at a time, and checks that their offsets rise from the first after `skip` to the last of the span.
pub(crate) struct StoredRecords {
    pub(super) batch: RecordBatch,
    stream: RecordStream,
    first_offset: u64,
    /// The offsets that the remaining records may have.
    unread: std::ops::Range<u64>,
    pub(super) index: u32,
}

impl StoredRecords {
    pub fn new(stored: &StampedBatch, packed: &Packed) -> Result<Self, PackedError> {
        let offsets = stored.span() - packed.skip();
        let batch = RecordBatch::parse_spanning(packed.payload(), Some(offsets));
        let batch = batch.map_err(PackedError::payload)?;
        if batch.count != packed.records() {
            return Err(PackedError::Mismatch("record count"));
        }
        if batch.codec() != Ok(packed.codec()) {
            return Err(PackedError::Mismatch("codec"));
        }
        if batch.producer() != stored.producer() {
            return Err(PackedError::Mismatch("producer"));
        }
        // A frame is longer than its record, so the plain length bounds the inflated one.
        let stream = RecordStream::new(
            packed.codec(),
            batch.records.clone(),
            packed.plain_length(),
            CEILING_MAX_BATCH_BYTES,
        );
        let first_offset = stored.base_offset() + u64::from(packed.skip());
        Ok(Self {
            batch,
            stream: stream.map_err(PackedError::payload)?,
            first_offset,
            unread: first_offset..stored.next_offset(),
            index: 0,
        })
    }

    pub fn is_done(&self) -> bool {
        self.index == self.batch.count
    }

    /// Calls `take` with the next record and its offset, and advances if it returns true.
    #[inline]
    pub fn offer(
        &mut self,
        take: impl FnOnce(u64, &Record<'_>) -> Result<bool, PackedError>,
    ) -> Result<bool, PackedError> {
        let unread = self.stream.peek().map_err(PackedError::payload)?;
        let mut rest = Reader(unread);
        let record = self.batch.next_record(&mut rest, self.index);
        let record = record.map_err(PackedError::payload)?;
        let offset = self.first_offset.wrapping_add_signed(record.offset_delta);
        let is_placed = self.unread.contains(&offset)
            && (self.index > 0 || offset == self.first_offset)
            && (self.index + 1 < self.batch.count || offset + 1 == self.unread.end);
        if !is_placed {
            return Err(PackedError::Mismatch("offsets"));
        }
        let is_taken = take(offset, &record)?;
        if is_taken {
            let read = unread.len() - rest.0.len();
            self.stream.advance(read);
            (self.unread.start, self.index) = (offset + 1, self.index + 1);
        }
        Ok(is_taken)
    }
}

/// Whether a stored record batch has the timestamp type LogAppendTime, as only a mirror's can. All its records have that time.
pub(crate) fn has_append_time_bit(batch: &[u8]) -> bool {
    (&batch[CRC_COVERS..]).get_i16() & LOG_APPEND_TIME != 0
}

/// Rewrites the header of the record batch `original` for the surviving `records`, which `packed` describes. Clears the producer.
pub(crate) fn rewritten_header(
    original: &[u8],
    packed: &PackedRecord,
    span: u32,
    records: &[u8],
) -> [u8; RECORDS_AT] {
    let mut header = [0; RECORDS_AT];
    header.copy_from_slice(&original[..RECORDS_AT]);
    (&mut header[LAST_OFFSET_DELTA_AT..]).put_u32(span - packed.skip - 1);
    let mut producer = &mut header[PRODUCER_AT..];
    producer.put_i64(-1);
    producer.put_i16(-1);
    producer.put_i32(-1);
    producer.put_u32(packed.records);
    let attributes =
        i16::from(packed.codec) | (i16::from(has_append_time_bit(original)) * LOG_APPEND_TIME);
    amend(&mut header, attributes, packed.max_timestamp_ms, records);
    header
}
