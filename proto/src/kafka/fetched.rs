//! The record batches of a Fetch response, and how a mirror stores them at their own offsets.
//!
//! Unlike a producer's batch, a fetched one may be a marker, have gaps, or have no records left. A stored batch needs a record at
//! both of its ends, and takes its times from its records. Most batches are stored with the same compressed bytes. Any other is
//! first encoded again.

use super::import::Record;
use super::pieces::Cuts;
use super::stored::rewritten_header;
use super::stream::RecordStream;
use super::wire::Reader;
use super::{
    CODEC, CONTROL, CRC_COVERS, LENGTH_COVERS, LOG_APPEND_TIME, MAGIC, RECORDS_AT, RecordError,
    TRANSACTIONAL,
};
use crate::batch::packed::empty_batches;
use crate::batch::packed::{PackedRecord, Wrapper};
use crate::batch::{BatchHeader, Codec, Encoding, MAX_SPAN, StampedBatch};
use crate::limits::DEFAULT_MAX_MESSAGES;
use crate::limits::MAX_SURVIVOR_BYTES;
use bytes::{Buf, BufMut, Bytes};
use std::ops::Range;

/// Positions in a record batch.
const MAGIC_AT: usize = 16;
const BASE_TIMESTAMP_AT: usize = 27;
/// Leaves the log space to go on within Kafka's signed offsets.
const MAX_OFFSET: u64 = 1 << 62;

/// The limits on one fetched batch.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct FetchedLimits {
    /// Of the stored batch, and of each record.
    pub max_batch_bytes: u64,
    pub max_inflated_bytes: u64,
}

impl FetchedLimits {
    pub fn new(max_batch_bytes: u64, max_inflated_bytes: u64) -> Self {
        Self {
            max_batch_bytes,
            max_inflated_bytes,
        }
    }
}

/// A record as a consumer gets it.
#[derive(Clone, Copy)]
#[non_exhaustive]
pub struct FetchedRecord<'a> {
    pub offset: u64,
    pub key: Option<&'a [u8]>,
    pub is_tombstone: bool,
    /// Of the timestamp, key, value and headers.
    pub digest: u64,
}

/// A record batch with a valid header and CRC. Its records have not been read.
#[derive(Clone)]
pub struct FetchedBatch {
    header: [u8; RECORDS_AT],
    offsets: Range<u64>,
    attributes: i16,
    base_timestamp: i64,
    max_timestamp: i64,
    producer_id: i64,
    codec: Option<Codec>,
    count: u32,
    records: Bytes,
}

/// The result of a pass over a batch's records.
struct Survey {
    /// From the first record to after the last.
    offsets: Range<u64>,
    plain_length: u64,
    max_timestamp_ms: i64,
    /// The earliest and the latest time that a frame can express.
    times_us: Option<(u64, u64)>,
    has_time_deltas: bool,
}

/// Splits a partition's records. A partial last batch is left out, and the iterator ends after an error.
pub fn fetched_batches(
    mut records: Bytes,
) -> impl Iterator<Item = Result<FetchedBatch, RecordError>> {
    std::iter::from_fn(move || {
        let (magic, length) = (
            *records.get(MAGIC_AT)?,
            (&records[size_of::<u64>()..]).get_u32(),
        );
        let length = LENGTH_COVERS + length as usize;
        let batch = match magic {
            MAGIC if length > records.len() => return None,
            MAGIC => FetchedBatch::parse(records.split_to(length)),
            other => Err(RecordError::Magic(other)),
        };
        Some(batch.inspect_err(|_| records.clear()))
    })
}

impl FetchedBatch {
    fn parse(bytes: Bytes) -> Result<Self, RecordError> {
        let header: [u8; RECORDS_AT] = *bytes.first_chunk().ok_or(RecordError::Truncated)?;
        let (base_offset, mut fields) = ((&header[..]).get_u64(), &header[MAGIC_AT + 1..]);
        let (stored, computed) = (fields.get_u32(), crc32c::crc32c(&bytes[CRC_COVERS..]));
        if stored != computed {
            return Err(RecordError::Crc { stored, computed });
        }
        let (attributes, last_offset_delta) = (fields.get_i16(), fields.get_u32());
        let (base_timestamp, max_timestamp) = (fields.get_i64(), fields.get_i64());
        let (producer_id, _epoch, _sequence) =
            (fields.get_i64(), fields.get_i16(), fields.get_i32());
        let (count, limit) = (fields.get_u32(), DEFAULT_MAX_MESSAGES);
        if base_offset > MAX_OFFSET || last_offset_delta >= MAX_SPAN {
            return Err(RecordError::Invalid("its offsets are out of range"));
        }
        if count > limit {
            return Err(RecordError::TooManyRecords { count, limit });
        }
        let codec = Codec::from_number((attributes & CODEC) as u8);
        if codec.is_none() && attributes & CODEC != 0 {
            return Err(RecordError::Codec(attributes & CODEC));
        }
        Ok(Self {
            header,
            offsets: base_offset..base_offset + u64::from(last_offset_delta) + 1,
            attributes,
            base_timestamp: match attributes & LOG_APPEND_TIME {
                0 => base_timestamp,
                _ => max_timestamp,
            },
            max_timestamp,
            producer_id,
            codec,
            count,
            records: bytes.slice(RECORDS_AT..),
        })
    }

    /// The offsets that it was written with. Compaction may have removed the records of any of them.
    pub fn offsets(&self) -> Range<u64> {
        self.offsets.clone()
    }

    pub fn record_count(&self) -> u32 {
        self.count
    }

    pub fn max_timestamp_ms(&self) -> i64 {
        self.max_timestamp
    }

    /// The producer id, if the batch belongs to a transaction.
    pub fn transactional_producer(&self) -> Option<i64> {
        (self.attributes & TRANSACTIONAL != 0).then_some(self.producer_id)
    }

    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    /// Whether this control batch is an abort marker.
    ///
    /// # Errors
    /// As [`FetchedBatch::for_each_record`].
    pub fn aborts(&self, limits: FetchedLimits) -> Result<bool, RecordError> {
        let mut aborts = false;
        self.for_each_record(limits, |record| {
            aborts = matches!(record.key, Some([_, _, 0, 0, ..]));
        })?;
        Ok(aborts)
    }

    /// Visits the records in order. Returns their size, decompressed.
    ///
    /// # Errors
    /// The first fault of a record, or the limit that the batch exceeds.
    pub fn for_each_record(
        &self,
        limits: FetchedLimits,
        mut visit: impl FnMut(FetchedRecord<'_>),
    ) -> Result<u64, RecordError> {
        let visit = |offset, record: Record<'_>| {
            let record = self.with_append_time(record);
            visit(FetchedRecord {
                offset,
                key: record.key(),
                is_tombstone: record.is_tombstone(),
                digest: record.digest()?,
            });
            Ok(())
        };
        self.scan(limits, visit)
    }

    /// Stored batches without a producer that span from `next` to after the last record; none if that is before `next`. Their
    /// partition id and server time are 0.
    ///
    /// # Errors
    /// As [`FetchedBatch::for_each_record`].
    pub fn store(
        &self,
        mut next: u64,
        limits: FetchedLimits,
    ) -> Result<Vec<StampedBatch>, RecordError> {
        let survey = self.survey(limits)?;
        if survey.offsets.end <= next {
            return Ok(Vec::new());
        }
        if survey.offsets == self.offsets && next <= self.offsets.start && !survey.has_time_deltas {
            return self.wrap(&survey, next, limits);
        }
        let mut stored = Vec::new();
        for part in self.encode_again(next, limits)? {
            stored.extend(part.wrap(&part.survey(limits)?, next, limits)?);
            next = part.offsets.end;
        }
        Ok(stored)
    }

    fn has_append_time(&self) -> bool {
        self.attributes & LOG_APPEND_TIME != 0
    }

    fn with_append_time<'a>(&self, record: Record<'a>) -> Record<'a> {
        match self.has_append_time() {
            true => record.at_base_time(self.base_timestamp),
            false => record,
        }
    }

    /// Checks that the offsets rise within the batch's. Returns the size of the records, decompressed.
    fn scan(
        &self,
        limits: FetchedLimits,
        mut visit: impl FnMut(u64, Record<'_>) -> Result<(), RecordError>,
    ) -> Result<u64, RecordError> {
        if self.count == 0 {
            return Ok(0);
        }
        let (records, max_record_bytes) = (self.records.clone(), limits.max_batch_bytes);
        let mut stream = RecordStream::new(
            self.codec,
            records,
            limits.max_inflated_bytes,
            max_record_bytes,
        )?;
        let (mut unread_offsets, mut bytes) = (self.offsets(), 0);
        for index in 0..self.count {
            let unread = stream.peek()?;
            let mut rest = Reader(unread);
            let record = Record::read(&mut rest, index, self.base_timestamp);
            let record = record.ok_or(RecordError::Record { index })?;
            let offset = self.offsets.start.wrapping_add_signed(record.offset_delta);
            if !unread_offsets.contains(&offset) {
                return Err(RecordError::Invalid("the records' offsets do not rise"));
            }
            visit(offset, record)?;
            let read = unread.len() - rest.0.len();
            stream.advance(read);
            (unread_offsets.start, bytes) = (offset + 1, bytes + read as u64);
        }
        match stream.is_at_end()? {
            true => Ok(bytes),
            false => Err(RecordError::Invalid("bytes follow the last record")),
        }
    }

    fn survey(&self, limits: FetchedLimits) -> Result<Survey, RecordError> {
        let survey = self.survey_from(None, limits)?;
        match survey.times_us {
            // A record too long after the origin needs an extra, and only now is the origin known.
            Some((earliest, latest)) if latest - earliest > u64::from(u32::MAX) => {
                self.survey_from(Some(earliest), limits)
            }
            _ => Ok(survey),
        }
    }

    fn survey_from(
        &self,
        origin_us: Option<u64>,
        limits: FetchedLimits,
    ) -> Result<Survey, RecordError> {
        let mut cuts = Cuts::without_producer(origin_us, false);
        let (mut offsets, mut max_timestamp_ms) = (0..0, i64::MIN);
        let (mut times_us, mut has_time_deltas) = (None, false);
        let bytes = self.scan(limits, |offset, record| {
            has_time_deltas |= self.has_append_time() && record.timestamp_ms != self.base_timestamp;
            if offset != offsets.end {
                cuts.end_piece();
            }
            let limit = limits.max_batch_bytes;
            if cuts.add(&record)? && cuts.piece > limit {
                return Err(RecordError::TooLarge { limit });
            }
            offsets = if offsets.is_empty() {
                offset
            } else {
                offsets.start
            }..offset + 1;
            max_timestamp_ms = max_timestamp_ms.max(record.timestamp_ms);
            if let Some(time) = record.time_us() {
                let (earliest, latest) = times_us.unwrap_or((time, time));
                times_us = Some((time.min(earliest), time.max(latest)));
            }
            Ok(())
        })?;
        // Readers inflate no more than the plain length.
        if bytes > cuts.total {
            return Err(RecordError::Invalid("its varints are padded"));
        }
        Ok(Survey {
            offsets,
            plain_length: cuts.total,
            max_timestamp_ms,
            times_us,
            has_time_deltas,
        })
    }

    /// The records from offset `from` on, in batches that can be wrapped. Each stays within the default size unless it has only one.
    fn encode_again(&self, from: u64, limits: FetchedLimits) -> Result<Vec<Self>, RecordError> {
        let (mut parts, mut records, mut offsets, mut count) = (Vec::new(), Vec::new(), 0..0, 0);
        let part = |records: Vec<u8>, offsets, count| {
            let compressed = self.codec.and_then(|codec| codec.compress(&records));
            Self {
                offsets,
                codec: self.codec.filter(|_| compressed.is_some()),
                count,
                records: compressed.unwrap_or(records).into(),
                ..self.clone()
            }
        };
        self.scan(limits, |offset, record| {
            if offset < from {
                return Ok(());
            }
            if count > 0 && records.len() + record.max_len() > MAX_SURVIVOR_BYTES {
                parts.push(part(std::mem::take(&mut records), offsets.clone(), count));
                count = 0;
            }
            offsets = if count == 0 { offset } else { offsets.start }..offset + 1;
            count += 1;
            let offset_delta = (offset - offsets.start) as u32;
            self.with_append_time(record)
                .put(&mut records, offset_delta);
            Ok(())
        })?;
        parts.push(part(records, offsets, count));
        Ok(parts)
    }

    fn wrap(
        &self,
        survey: &Survey,
        mut next: u64,
        limits: FetchedLimits,
    ) -> Result<Vec<StampedBatch>, RecordError> {
        let Range { start, end } = self.offsets;
        let mut stored = Vec::new();
        if end - next > u64::from(MAX_SPAN) {
            stored.extend(empty_batches(0, next..start, 0));
            next = start;
        }
        let (span, origin_timestamp) = (
            (end - next) as u32,
            survey.times_us.map_or(0, |(earliest, _)| earliest),
        );
        let wrapper = Wrapper {
            record: PackedRecord {
                encoding: Encoding::Kafka as u8,
                codec: self.codec.map_or(0, |codec| codec as u8),
                records: self.count,
                skip: (start - next) as u32,
                plain_length: survey.plain_length,
                max_timestamp_ms: survey.max_timestamp_ms,
                log_append_time: false,
                plain_checksum: None,
            },
            producer: None,
            partition_id: 0,
            origin_timestamp,
        };
        let (length, limit) = (
            wrapper.batch_length(RECORDS_AT + self.records.len()),
            limits.max_batch_bytes,
        );
        if length > limit {
            return Err(RecordError::TooLarge { limit });
        }
        let mut header = self.header;
        (&mut header[BASE_TIMESTAMP_AT..]).put_i64(self.base_timestamp);
        let header = rewritten_header(&header, &wrapper.record, span, &self.records);
        let like = BatchHeader {
            origin_timestamp,
            ..BatchHeader::default()
        };
        let packed = (wrapper.assemble(span, &[&header, &self.records])).finish_at(&like, next);
        // Only a packed batch keeps the timestamp type.
        let may_be_plain = self.count == span && !self.has_append_time();
        match may_be_plain && survey.plain_length <= length {
            true => stored.extend(
                packed
                    .expand(0)
                    .map(|piece| piece.expect("it was surveyed")),
            ),
            false => stored.push(packed),
        }
        Ok(stored)
    }
}
