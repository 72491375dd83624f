//! From a producer's record batch to an admitted batch.
//!
//! A first walk reads only the records' lengths and timestamps, to find the batch's origin and size. The second copies each value
//! to its final place and hashes it there.

use super::extra::{EXTRA_HEADER, KafkaExtra, RESERVED_PREFIX};
use super::wire::{Reader, put_nullable, put_varint, varint_len};
use super::{
    CODEC, CONTROL, CRC_COVERS, KEY_HEADER, LENGTH_COVERS, MAGIC, MAX_REPORTED_RECORDS, RECORDS_AT,
    RecordError, TRANSACTIONAL,
};
use crate::batch::{
    AdmittedBatch, Codec, FRAME_HEADER_LEN, HEADER_LEN, PRODUCER_HEADER_KEY, ProducerStamp,
    assemble::{Assembler, FrameSink, HEADER_OVERHEAD, Measure},
    packed::{InflateError, Inflater},
    producer::ProducerRecord,
};
use crate::{envelope, limits::BatchLimits};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Enough for the producer header and a small extra.
const FIRST_FRAME_RESERVE: usize = 128;

/// The partition's and topic's requirements on a batch.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ImportOptions {
    pub partition_id: u64,
    /// Only the batch's bytes and messages are limited, not its headers.
    pub limits: BatchLimits,
    /// Consumers get the server's time instead of the producer's.
    pub log_append_time: bool,
    pub require_keys: bool,
    /// The earliest and the latest timestamp that a record may have. -1, which is none, always passes.
    pub timestamps_ms: Option<(i64, i64)>,
    /// The size limit of each record of a compressed batch, without its length field.
    pub max_decompressed_record_bytes: Option<usize>,
}

impl ImportOptions {
    pub fn new(partition_id: u64, limits: BatchLimits) -> Self {
        Self {
            partition_id,
            limits,
            log_append_time: false,
            require_keys: false,
            timestamps_ms: None,
            max_decompressed_record_bytes: None,
        }
    }
}

/// A record batch with a valid header and CRC. Its records have not been read.
#[derive(Clone, Debug)]
pub struct RecordBatch {
    pub(super) header: [u8; RECORDS_AT],
    pub(super) attributes: i16,
    base_timestamp: i64,
    pub(super) producer: Option<ProducerRecord>,
    pub(super) count: u32,
    pub(super) records: Bytes,
}

impl RecordBatch {
    /// Reads the one batch that a Produce request has for a partition.
    ///
    /// # Errors
    /// The first fault of the header.
    pub fn parse(bytes: &Bytes) -> Result<Self, RecordError> {
        Self::parse_spanning(bytes, None)
    }

    /// As [`RecordBatch::parse`]. `offsets` is the number of offsets that the batch takes, which exceeds its records after compaction.
    pub(super) fn parse_spanning(bytes: &Bytes, offsets: Option<u32>) -> Result<Self, RecordError> {
        use RecordError::{Invalid, Truncated};
        let mut header = Reader(bytes);
        let _base_offset = header.i64();
        let length = header.i32().and_then(|len| usize::try_from(len).ok());
        let length = LENGTH_COVERS + length.ok_or(Truncated)?;
        let _leader_epoch = header.i32().ok_or(Truncated)?;
        match header.u8().ok_or(Truncated)? {
            MAGIC => {}
            other => return Err(RecordError::Magic(other)),
        }
        if length < RECORDS_AT || length > bytes.len() {
            return Err(Truncated);
        }
        if length < bytes.len() {
            return Err(Invalid("a request may hold only one batch per partition"));
        }
        let stored = header.i32().ok_or(Truncated)? as u32;
        let computed = crc32c::crc32c(&bytes[CRC_COVERS..]);
        if stored != computed {
            return Err(RecordError::Crc { stored, computed });
        }
        let attributes = header.i16().ok_or(Truncated)?;
        let last_offset_delta = header.i32().ok_or(Truncated)?;
        let base_timestamp = header.i64().ok_or(Truncated)?;
        let _max_timestamp = header.i64();
        let producer = read_producer(&mut header, attributes)?;
        let count = header.i32().ok_or(Truncated)?;
        if attributes & CONTROL != 0 {
            return Err(Invalid("clients may not write control batches"));
        }
        if count < 1 || last_offset_delta != offsets.map_or(count, |offsets| offsets as i32) - 1 {
            return Err(Invalid(
                "the record count must be positive and match the last offset delta",
            ));
        }
        Ok(Self {
            header: *bytes.first_chunk().ok_or(Truncated)?,
            attributes,
            base_timestamp,
            producer,
            count: count as u32,
            records: bytes.slice(RECORDS_AT..),
        })
    }

    /// `None` unless the producer is idempotent.
    pub fn producer(&self) -> Option<ProducerStamp> {
        self.producer.map(|producer| ProducerStamp {
            producer_id: producer.producer_id,
            epoch: producer.epoch,
            first_sequence: producer.first_sequence,
        })
    }

    /// The batch's size as the producer sent it, which is what Kafka's `max.message.bytes` limits.
    pub fn sent_bytes(&self) -> u64 {
        (RECORDS_AT + self.records.len()) as u64
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    pub fn is_compressed(&self) -> bool {
        self.attributes & CODEC != 0
    }

    pub(super) fn codec(&self) -> Result<Option<Codec>, RecordError> {
        match self.attributes & CODEC {
            0 => Ok(None),
            number => Codec::from_number(number as u8)
                .map(Some)
                .ok_or(RecordError::Codec(number)),
        }
    }

    /// The bytes to reserve before [`RecordBatch::admit`]: about the stored size, or the limit where that is unknown.
    pub fn reservation(&self, limits: &BatchLimits) -> u64 {
        if self.is_compressed() {
            return limits.batch_bytes();
        }
        let frames = u64::from(self.count) * FRAME_HEADER_LEN as u64;
        limits
            .batch_bytes()
            .min((HEADER_LEN + self.records.len()) as u64 + frames)
    }

    /// Decompresses and checks the records, and maps them to frames.
    ///
    /// # Errors
    /// The first fault of a record, or the limit that the mapped batch exceeds.
    pub fn admit(&self, options: &ImportOptions) -> Result<AdmittedBatch, RecordError> {
        let limit = options.limits.batch_bytes();
        // A frame is longer than its record, so records beyond the limit need not be decompressed.
        let records = match self.codec()? {
            None => self.records.clone(),
            Some(codec) => Inflater::new(codec, self.records.clone(), limit)
                .and_then(|inflater| inflater.read_all(0))
                .map_err(|error| match error {
                    InflateError::TooLarge { limit } => RecordError::TooLarge { limit },
                    other => other.into(),
                })?
                .into(),
        };
        let (origin_us, bytes) = self.survey(&records, options)?;
        let mut out = Assembler::with_capacity(self.count, bytes.min(limit as usize));
        let mut rest = Reader(&records);
        for index in 0..self.count {
            let record = self.next_record(&mut rest, index)?;
            record.write(
                &mut out,
                origin_us,
                index == 0 && options.log_append_time,
                limit,
            )?;
            if index == 0
                && let Some(producer) = &self.producer
            {
                out.add_header(PRODUCER_HEADER_KEY.as_bytes(), &envelope::encode(producer));
            }
            check_fits(&out, 0, limit)?;
            out.end_frame();
        }
        out.finish(options.partition_id, origin_us)
            .map_err(RecordError::Producer)
    }

    /// Checks that the records fill their bytes. Returns the earliest representable time, and an estimate of the frames' bytes.
    fn survey(&self, records: &[u8], options: &ImportOptions) -> Result<(u64, usize), RecordError> {
        let (mut rest, mut bytes) = (Reader(records), FIRST_FRAME_RESERVE);
        let mut checks = RecordChecks::new(self, options);
        for index in 0..self.count {
            let record = self.next_record(&mut rest, index)?;
            checks.add(&record)?;
            bytes += record.frame_estimate();
        }
        let times_us = checks.finish(rest.0.is_empty())?;
        Ok((times_us.map_or(0, |(earliest, _)| earliest), bytes))
    }

    #[inline]
    pub(super) fn next_record<'a>(
        &self,
        rest: &mut Reader<'a>,
        index: u32,
    ) -> Result<Record<'a>, RecordError> {
        Record::read(rest, index, self.base_timestamp).ok_or(RecordError::Record { index })
    }
}

/// The checks of a batch's records that plain and packed storage share.
pub(super) struct RecordChecks<'a> {
    options: &'a ImportOptions,
    count: u32,
    max_record_bytes: Option<usize>,
    keyless: Vec<u32>,
    untimely: Vec<u32>,
    times_us: Option<(u64, u64)>,
}

impl<'a> RecordChecks<'a> {
    pub fn new(batch: &RecordBatch, options: &'a ImportOptions) -> Self {
        Self {
            options,
            count: batch.count,
            max_record_bytes: options
                .max_decompressed_record_bytes
                .filter(|_| batch.is_compressed()),
            keyless: Vec::new(),
            untimely: Vec::new(),
            times_us: None,
        }
    }

    #[inline]
    pub fn add(&mut self, record: &Record<'_>) -> Result<(), RecordError> {
        let (count, limit) = (self.count, self.options.limits.max_messages);
        if record.index == limit {
            return Err(RecordError::TooManyRecords { count, limit });
        }
        let lacks_key = self.options.require_keys && record.key.is_none();
        if lacks_key && self.keyless.len() < MAX_REPORTED_RECORDS {
            self.keyless.push(record.index);
        }
        if let Some((earliest, latest)) = self.options.timestamps_ms
            && !(earliest..=latest).contains(&record.timestamp_ms)
            && record.timestamp_ms != -1
            && self.untimely.len() < MAX_REPORTED_RECORDS
        {
            self.untimely.push(record.index);
        }
        if let Some(limit) = self.max_record_bytes
            && record.body_len() > limit
        {
            let (index, bytes) = (record.index, record.body_len());
            return Err(RecordError::RecordTooLarge {
                index,
                bytes,
                limit,
            });
        }
        if let Some(time) = record.time_us() {
            let (earliest, latest) = self.times_us.unwrap_or((time, time));
            self.times_us = Some((earliest.min(time), latest.max(time)));
        }
        Ok(())
    }

    /// Returns the earliest and the latest time that a frame can express.
    pub fn finish(self, is_at_end: bool) -> Result<Option<(u64, u64)>, RecordError> {
        if !is_at_end {
            return Err(RecordError::Invalid("bytes follow the last record"));
        }
        if let Some((earliest, latest)) = self.options.timestamps_ms
            && !self.untimely.is_empty()
        {
            let records = self.untimely;
            return Err(RecordError::Timestamps {
                records,
                earliest,
                latest,
            });
        }
        if !self.keyless.is_empty() {
            return Err(RecordError::MissingKeys(self.keyless));
        }
        Ok(self.times_us)
    }
}

fn read_producer(
    header: &mut Reader<'_>,
    attributes: i16,
) -> Result<Option<ProducerRecord>, RecordError> {
    let (Some(id), Some(epoch), Some(sequence)) = (header.i64(), header.i16(), header.i32()) else {
        return Err(RecordError::Truncated);
    };
    let transactional = attributes & TRANSACTIONAL != 0;
    match (
        u64::try_from(id),
        u16::try_from(epoch),
        u32::try_from(sequence),
    ) {
        (Err(_), ..) if !transactional => Ok(None),
        (Ok(producer_id), Ok(epoch), Ok(first_sequence)) => Ok(Some(ProducerRecord {
            producer_id,
            epoch,
            first_sequence,
            flags: u8::from(transactional),
        })),
        _ => Err(RecordError::Invalid(
            "the producer id, epoch or sequence is negative",
        )),
    }
}

fn check_fits(out: &impl FrameSink, more: usize, limit: u64) -> Result<(), RecordError> {
    if out.length() + more as u64 > limit {
        return Err(RecordError::TooLarge { limit });
    }
    Ok(())
}

/// A record whose headers have not been read.
pub(crate) struct Record<'a> {
    index: u32,
    pub timestamp_ms: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    header_count: usize,
    headers: Reader<'a>,
    /// Ignored at admission: the record's position in a producer's batch decides the offset.
    pub offset_delta: i64,
    /// The record's bytes between its length and its offset delta, and after that.
    around_offset_delta: [&'a [u8]; 2],
}

impl<'a> Record<'a> {
    #[inline]
    pub(super) fn read(rest: &mut Reader<'a>, index: u32, base_timestamp: i64) -> Option<Self> {
        let mut record = Reader(rest.nullable()??);
        let whole = record.0;
        let _attributes = record.u8()?;
        let timestamp_ms = base_timestamp.wrapping_add(record.varint()?);
        let before = &whole[..whole.len() - record.0.len()];
        let offset_delta = record.varint()?;
        let around_offset_delta = [before, record.0];
        let (key, value) = (record.nullable()?, record.nullable()?);
        let header_count = usize::try_from(record.varint()?).ok()?;
        (header_count <= record.0.len()).then_some(Self {
            index,
            timestamp_ms,
            key,
            value,
            header_count,
            headers: record,
            offset_delta,
            around_offset_delta,
        })
    }

    pub fn key(&self) -> Option<&'a [u8]> {
        self.key
    }

    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    pub fn header_bytes(&self) -> &'a [u8] {
        self.headers.0
    }

    /// The value of the first header with this name, in the result of [`Record::header_bytes`].
    pub fn find_header(bytes: &'a [u8], name: &str) -> Option<&'a [u8]> {
        let mut headers = Reader(bytes);
        std::iter::from_fn(|| Some((headers.nullable()?, headers.nullable()?)))
            .find(|(found, _)| *found == Some(name.as_bytes()))?
            .1
    }

    /// The record with a timestamp delta of 0, in a batch with this base timestamp.
    pub(super) fn at_base_time(self, timestamp_ms: i64) -> Self {
        Self {
            timestamp_ms,
            around_offset_delta: [&[0, 0], self.around_offset_delta[1]],
            ..self
        }
    }

    /// A hash of the timestamp, key, value and headers, however their lengths are encoded.
    pub(super) fn digest(&self) -> Result<u64, RecordError> {
        let add = |digest: u64, field: Option<&[u8]>| match field {
            Some(bytes) => xxh3_64_with_seed(bytes, digest),
            None => xxh3_64_with_seed(&[], !digest),
        };
        let (mut headers, index) = (self.headers, self.index);
        let mut digest = add(add(self.timestamp_ms.cast_unsigned(), self.key), self.value);
        for _ in 0..2 * self.header_count {
            digest = add(
                digest,
                headers.nullable().ok_or(RecordError::Record { index })?,
            );
        }
        Ok(digest)
    }

    fn body_len(&self) -> usize {
        let [before, after] = self.around_offset_delta;
        before.len() + varint_len(self.offset_delta) + after.len()
    }

    /// The most bytes that [`Record::put`] appends.
    pub fn max_len(&self) -> usize {
        let [before, after] = self.around_offset_delta;
        before.len() + after.len() + 2 * varint_len(u32::MAX.into())
    }

    /// Appends the record with another offset delta.
    #[inline]
    pub fn put(&self, out: &mut Vec<u8>, offset_delta: u32) {
        let ([before, after], offset_delta) = (self.around_offset_delta, offset_delta.into());
        put_varint(
            out,
            (before.len() + varint_len(offset_delta) + after.len()) as i64,
        );
        out.extend_from_slice(before);
        put_varint(out, offset_delta);
        out.extend_from_slice(after);
    }

    #[inline]
    pub fn time_us(&self) -> Option<u64> {
        u64::try_from(self.timestamp_ms).ok()?.checked_mul(1000)
    }

    fn frame_estimate(&self) -> usize {
        let key = self
            .key
            .map_or(0, |key| HEADER_OVERHEAD + KEY_HEADER.len() + key.len());
        let headers = self.headers.0.len() + self.header_count * HEADER_OVERHEAD;
        FRAME_HEADER_LEN + self.value.map_or(0, <[u8]>::len) + key + headers
    }

    /// Bytes of the frame that [`Record::write`] writes. Checks the headers as that does.
    #[inline]
    pub fn frame_len(&self, origin_us: u64, log_append_time: bool) -> Result<u64, RecordError> {
        let mut measure = Measure::default();
        self.write(&mut measure, origin_us, log_append_time, u64::MAX)?;
        Ok(measure.length())
    }

    /// Begins the record's frame and adds its headers.
    pub fn write(
        &self,
        out: &mut impl FrameSink,
        origin_us: u64,
        log_append_time: bool,
        limit: u64,
    ) -> Result<(), RecordError> {
        let (delta, timestamp_ms) = match self
            .time_us()
            .map(|time| u32::try_from(time.wrapping_sub(origin_us)))
        {
            Some(Ok(delta)) => (delta, None),
            Some(Err(_)) => (u32::MAX, Some(self.timestamp_ms)),
            None => (0, Some(self.timestamp_ms)),
        };
        let (key, value) = (self.key.unwrap_or_default(), self.value.unwrap_or_default());
        check_fits(out, key.len() + value.len() + self.headers.0.len(), limit)?;
        out.begin_frame(delta, value);
        if !key.is_empty() {
            out.add_header(KEY_HEADER.as_bytes(), key);
        }
        let displaced = self.write_headers(out, limit)?;
        let (null_value, empty_key) = (self.value.is_none(), self.key.is_some() && key.is_empty());
        if null_value
            || empty_key
            || log_append_time
            || timestamp_ms.is_some()
            || !displaced.is_empty()
        {
            let extra = KafkaExtra {
                null_value,
                empty_key,
                log_append_time,
                timestamp_ms,
                headers: displaced.into(),
            };
            out.add_header(EXTRA_HEADER.as_bytes(), &envelope::encode_checked(&extra));
        }
        Ok(())
    }

    /// Adds the headers that a frame can hold, and returns the others, encoded for the extra.
    fn write_headers(&self, out: &mut impl FrameSink, limit: u64) -> Result<Vec<u8>, RecordError> {
        let malformed = || RecordError::Record { index: self.index };
        let (mut headers, mut displaced) = (self.headers, Vec::new());
        for position in 0..self.header_count {
            let name = headers.nullable().flatten().ok_or_else(malformed)?;
            let value = headers.nullable().ok_or_else(malformed)?;
            let plain_name = !name.is_empty()
                && !name.starts_with(RESERVED_PREFIX)
                && str::from_utf8(name).is_ok();
            match value {
                Some(value) if plain_name && !value.is_empty() => out.add_header(name, value),
                _ => {
                    put_varint(&mut displaced, position as i64);
                    put_nullable(&mut displaced, Some(name));
                    put_nullable(&mut displaced, value);
                }
            }
            check_fits(out, displaced.len(), limit)?;
        }
        headers
            .0
            .is_empty()
            .then_some(displaced)
            .ok_or_else(malformed)
    }
}
