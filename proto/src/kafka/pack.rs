//! From a producer's record batch to a packed batch that holds it verbatim.
//!
//! One pass decompresses and checks every record, keeps none, and measures the expansion. Consumers get the producer's bytes, so
//! a batch that some of them would misread is stored plain instead.

use super::import::{ImportOptions, RecordBatch, RecordChecks};
use super::pieces::Cuts;
use super::stream::RecordStream;
use super::verbatim::amend;
use super::wire::Reader;
use super::{CODEC, RecordError, TRANSACTIONAL};
use crate::batch::packed::{Inflater, PackedRecord, Wrapper};
use crate::batch::{AdmittedBatch, Codec, Encoding};
use crate::envelope;
use crate::limits::{BatchLimits, DEFAULT_MAX_INFLATED_BYTES};

/// An upper bound on the bytes that packing adds to a record batch.
const WRAPPER_RESERVE: u64 = 512;

/// How [`RecordBatch::pack`] treats compression.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct PackOptions {
    /// Bytes that a batch's records may decompress to.
    pub max_inflated_bytes: u64,
    /// Compresses the records that arrive uncompressed.
    pub codec: Option<Codec>,
}

impl Default for PackOptions {
    fn default() -> Self {
        Self {
            max_inflated_bytes: DEFAULT_MAX_INFLATED_BYTES,
            codec: None,
        }
    }
}

/// The result of a pass over the records.
struct Survey {
    plain_length: u64,
    max_timestamp_ms: i64,
    /// The earliest and the latest time that a frame can express.
    times_us: Option<(u64, u64)>,
}

impl RecordBatch {
    /// The bytes to reserve before [`RecordBatch::pack`]. They include the decoder's window, which the producer chooses, up to
    /// `max_inflated_bytes`.
    pub fn pack_reservation(&self, limits: &BatchLimits, packing: &PackOptions) -> u64 {
        let working = match (self.codec().ok().flatten(), packing.codec) {
            (Some(codec), _) => Inflater::memory(codec, &self.records, packing.max_inflated_bytes),
            (None, Some(_)) => self.sent_bytes(),
            (None, None) => 0,
        };
        self.reservation(limits) + WRAPPER_RESERVE + working
    }

    /// Checks the records and packs them. The result is that of [`RecordBatch::admit`] if some consumers would misread the
    /// batch, or if it is uncompressed and plain is no larger.
    ///
    /// The limit of `options` applies to the stored batch and to each single record, not to the expansion.
    ///
    /// # Errors
    /// The first fault of a record, or the limit that the batch exceeds.
    pub fn pack(
        &self,
        options: &ImportOptions,
        packing: &PackOptions,
    ) -> Result<AdmittedBatch, RecordError> {
        let Some(survey) = self.measure(options, packing)? else {
            return self.admit(options);
        };
        let compressor = packing.codec.filter(|_| !self.is_compressed());
        let compressed = compressor.and_then(|codec| Some((codec, codec.compress(&self.records)?)));
        let (codec, records) = match &compressed {
            Some((codec, records)) => (*codec as u8, &records[..]),
            None => ((self.attributes & CODEC) as u8, &self.records[..]),
        };
        let producer = self.producer.as_ref().map(envelope::encode);
        let wrapper = Wrapper {
            record: PackedRecord {
                encoding: Encoding::Kafka as u8,
                codec,
                records: self.count,
                skip: 0,
                plain_length: survey.plain_length,
                max_timestamp_ms: survey.max_timestamp_ms,
                log_append_time: options.log_append_time,
                plain_checksum: None,
            },
            producer: producer.as_deref(),
            partition_id: options.partition_id,
            origin_timestamp: survey.times_us.map_or(0, |(earliest, _)| earliest),
        };
        let (mut header, limit) = (self.header, options.limits.batch_bytes());
        let length = wrapper.batch_length(header.len() + records.len());
        if !self.is_compressed() && survey.plain_length <= length {
            return self.admit(options);
        }
        if length > limit {
            return Err(RecordError::TooLarge { limit });
        }
        let attributes = self.attributes | i16::from(codec);
        amend(&mut header, attributes, survey.max_timestamp_ms, records);
        wrapper
            .wrap(&[&header, records])
            .map_err(RecordError::Producer)
    }

    /// Checks the records and measures their expansion. `None` if the batch must be stored plain.
    fn measure(
        &self,
        options: &ImportOptions,
        packing: &PackOptions,
    ) -> Result<Option<Survey>, RecordError> {
        if self.attributes & !(CODEC | TRANSACTIONAL) != 0 {
            return Ok(None);
        }
        let survey = self.scan(options, packing, None)?;
        match survey.as_ref().and_then(|survey| survey.times_us) {
            // A record too long after the origin needs an extra, and only now is the origin known.
            Some((earliest, latest)) if latest - earliest > u64::from(u32::MAX) => {
                self.scan(options, packing, Some(earliest))
            }
            _ => Ok(survey),
        }
    }

    fn scan(
        &self,
        options: &ImportOptions,
        packing: &PackOptions,
        origin_us: Option<u64>,
    ) -> Result<Option<Survey>, RecordError> {
        let (limit, records) = (options.limits.batch_bytes(), self.records.clone());
        let mut stream =
            RecordStream::new(self.codec()?, records, packing.max_inflated_bytes, limit)?;
        let mut cuts = Cuts::new(self, origin_us, options.log_append_time);
        let (mut checks, mut max_timestamp_ms) = (RecordChecks::new(self, options), i64::MIN);
        for index in 0..self.count {
            if !stream.is_regular() {
                return Ok(None);
            }
            let unread = stream.peek()?;
            let mut rest = Reader(unread);
            let record = self.next_record(&mut rest, index)?;
            let read = unread.len() - rest.0.len();
            checks.add(&record)?;
            if read as u64 > limit || cuts.add(&record)? && cuts.piece > limit {
                return Err(RecordError::TooLarge { limit });
            }
            if check_regular(Reader(unread), index).is_none() {
                return Ok(None);
            }
            max_timestamp_ms = max_timestamp_ms.max(record.timestamp_ms);
            stream.advance(read);
        }
        let times_us = checks.finish(stream.is_at_end()?)?;
        Ok(stream.is_regular().then_some(Survey {
            plain_length: cuts.total,
            max_timestamp_ms,
            times_us,
        }))
    }
}

/// `None` if a well-formed record has attributes, an offset delta other than its index, or an overlong varint.
#[inline]
fn check_regular(mut record: Reader<'_>, index: u32) -> Option<()> {
    let skip_bytes = |record: &mut Reader<'_>| {
        let len = record.shortest_varint()?;
        record.take(len.max(0) as usize).map(drop)
    };
    let _length = record.shortest_varint()?;
    record.u8().filter(|attributes| *attributes == 0)?;
    let _timestamp_delta = record.shortest_varint()?;
    record
        .shortest_varint()
        .filter(|offset_delta| *offset_delta == i64::from(index))?;
    skip_bytes(&mut record)?;
    skip_bytes(&mut record)?;
    let header_fields = 2 * record.shortest_varint()?;
    (0..header_fields).try_for_each(|_| skip_bytes(&mut record))
}
