//! The packed batch: one frame that stands for a span of offsets, and holds their records as they were sent or compressed.
//!
//! The frame's id is [`PACKED_MESSAGE_ID`], and its `offset_delta` is the span less one. Its user headers are the producer
//! header, if there is a producer, and [`PACKED_HEADER_KEY`], which describes the payload. So replication, recovery and
//! deduplication never decompress.
//!
//! | encoding | payload | made by |
//! |---|---|---|
//! | Kafka | the producer's record batch | [`RecordBatch::pack`](crate::kafka::RecordBatch::pack) |
//! | frames | a native batch's frames with their checksums zeroed, compressed | [`AdmittedBatch::compress`] |
//! | empty | none | [`empty_batches`] |
//!
//! After [compaction](crate::compaction) a batch may have fewer records than offsets. The first record is then `skip` offsets
//! into the span, the offset deltas in the payload count from it and have gaps, and the last record ends the span.
//!
//! Invariant: every packed batch can be expanded, with [`StampedBatch::expand`], to the messages that a plain batch would hold.

mod codec;
mod empty;
pub(crate) mod frames;
mod inflate;
pub(crate) mod runs;

pub use codec::Codec;
pub use empty::{bare_batch_like, empty_batch_like, empty_batches};
pub(crate) use inflate::{InflateError, Inflater};

use super::assemble::{Assembler, FrameSink, header_len};
use super::{
    AdmittedBatch, FRAME_HEADER_LEN, HEADER_LEN, PACKED_MESSAGE_ID, PRODUCER_HEADER_KEY,
    ProducerHeaderError, StampedBatch, user_headers,
};
use crate::envelope::{self, EnvelopeError};
use crate::limits::{CEILING_MAX_BATCH_BYTES, DEFAULT_MAX_BATCH_BYTES, KAFKA_HEADER_LEN};
use bytes::Bytes;

/// The key of the user header that describes a packed frame.
pub const PACKED_HEADER_KEY: &str = "imprint.packed";

crate::envelope! {
    /// The value of the packed header.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub(crate) struct PackedRecord: version 0, compat 0 {
        /// An [`Encoding`].
        encoding: u8,
        /// Kafka's number of a [`Codec`], or 0 for none.
        codec: u8,
        records: u32,
        /// Removed offsets before the first record. The whole span if there is none.
        skip: u32,
        /// Bytes of all pieces of the expansion.
        plain_length: u64,
        /// The highest of the records' own timestamps.
        max_timestamp_ms: i64,
        /// Every record's time is the batch's server time.
        log_append_time: bool,
        /// The batch checksum that a native producer sent, until compaction rewrites the batch.
        plain_checksum: Option<u64>,
    }
}

/// The format of a packed frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Encoding {
    /// A Kafka record batch.
    Kafka = 1,
    /// Native frames. Only compaction leaves them uncompressed.
    Frames = 2,
    /// Nothing: every record of the span was removed.
    Empty = 3,
}

impl Encoding {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Frames => "frames",
            Self::Empty => "empty",
        }
    }
}

/// Why a packed batch can't be read: a later release wrote it, or it is corrupt despite its checksums.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PackedError {
    #[error("{PACKED_HEADER_KEY} can't be read")]
    Envelope(#[source] EnvelopeError),
    #[error("the packed batch has {field} {value}, which this release can't read")]
    Unsupported { field: &'static str, value: u64 },
    #[error("the packed batch does not match its {0}")]
    Mismatch(&'static str),
    #[error("the packed batch's payload can't be read: {0}")]
    Payload(String),
}

impl PackedError {
    pub(crate) fn payload(error: impl ToString) -> Self {
        Self::Payload(error.to_string())
    }
}

/// The description and the payload of a packed batch.
#[derive(Clone)]
pub struct Packed {
    record: PackedRecord,
    encoding: Encoding,
    codec: Option<Codec>,
    payload: Bytes,
}

/// Omits the payload, which must not end up in log output.
impl std::fmt::Debug for Packed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.record.fmt(f)
    }
}

impl Packed {
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// `None` if the payload is not compressed.
    pub fn codec(&self) -> Option<Codec> {
        self.codec
    }

    pub fn records(&self) -> u32 {
        self.record.records
    }

    /// Removed offsets before the first record. The whole span if there is none.
    pub fn skip(&self) -> u32 {
        self.record.skip
    }

    /// Bytes of all pieces of the expansion.
    pub fn plain_length(&self) -> u64 {
        self.record.plain_length
    }

    /// The whole Kafka record batch, or the frames.
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// The batch checksum that a native producer sent, until compaction rewrites the batch.
    pub fn plain_checksum(&self) -> Option<u64> {
        self.record.plain_checksum
    }

    /// The approximate memory that an [`Expansion`](crate::packing::Expansion) needs in addition to the piece that it yields.
    pub fn working_memory(&self) -> u64 {
        let (Some(codec), plain) = (self.codec, self.plain_length()) else {
            return 0;
        };
        match self.encoding {
            Encoding::Empty => 0,
            Encoding::Frames => {
                // A rewritten batch's pieces are copied from its inflated frames.
                let inflated = self.plain_checksum().map_or(plain, |_| 0);
                Inflater::memory(codec, &self.payload, plain) + inflated
            }
            Encoding::Kafka => {
                let records = &self.payload[KAFKA_HEADER_LEN..];
                Inflater::memory(codec, records, plain) + plain.min(DEFAULT_MAX_BATCH_BYTES)
            }
        }
    }

    pub(crate) fn into_payload(self) -> Bytes {
        self.payload
    }

    pub(crate) fn max_timestamp_ms(&self) -> i64 {
        self.record.max_timestamp_ms
    }

    pub(crate) fn log_append_time(&self) -> bool {
        self.record.log_append_time
    }

    fn new(record: PackedRecord, payload: Bytes, span: u32) -> Result<Self, PackedError> {
        let unsupported = |field, value| PackedError::Unsupported { field, value };
        let encoding = [Encoding::Kafka, Encoding::Frames, Encoding::Empty]
            .into_iter()
            .find(|encoding| *encoding as u8 == record.encoding)
            .ok_or(unsupported("encoding", record.encoding.into()))?;
        let codec = Codec::from_number(record.codec);
        if codec.is_none() && record.codec != 0 {
            return Err(unsupported("codec", record.codec.into()));
        }
        let records = u64::from(record.records);
        let most_records = span.checked_sub(record.skip).map(u64::from);
        let fits_span = match encoding {
            Encoding::Empty => most_records == Some(0) && records == 0,
            _ if record.plain_checksum.is_some() => record.skip == 0 && record.records == span,
            _ => most_records.is_some_and(|most| (1..=most).contains(&records)),
        };
        if !fits_span {
            return Err(PackedError::Mismatch("record count"));
        }
        let fits_payload = match encoding {
            Encoding::Kafka => payload.len() >= KAFKA_HEADER_LEN,
            Encoding::Frames => true,
            Encoding::Empty => payload.is_empty() && codec.is_none(),
        };
        if !fits_payload {
            return Err(PackedError::Mismatch("encoding"));
        }
        let least = HEADER_LEN as u64 + records * FRAME_HEADER_LEN as u64;
        let plain_lengths = match encoding {
            Encoding::Kafka => least..=records * CEILING_MAX_BATCH_BYTES,
            Encoding::Frames => least..=CEILING_MAX_BATCH_BYTES,
            Encoding::Empty => 0..=0,
        };
        if !plain_lengths.contains(&record.plain_length) {
            return Err(PackedError::Mismatch("plain length"));
        }
        Ok(Self {
            record,
            encoding,
            codec,
            payload,
        })
    }
}

impl StampedBatch {
    /// Reads the packed header, without decompressing. `None` for a plain batch.
    ///
    /// # Errors
    /// The packed header is missing, or describes something that this release can't read.
    pub fn packed(&self) -> Result<Option<Packed>, PackedError> {
        let Some(frame) = self.is_packed().then(|| self.frames().next()).flatten() else {
            return Ok(None);
        };
        if self.is_bare() {
            return Packed::new(PackedRecord::empty(self.span()), Bytes::new(), self.span())
                .map(Some);
        }
        let header = user_headers::find(frame.user_headers, PACKED_HEADER_KEY)
            .ok_or(PackedError::Mismatch("message id"))?;
        let (_, blob) = self.parts();
        let record =
            envelope::decode(blob.slice_ref(header.value)).map_err(PackedError::Envelope)?;
        Packed::new(record, blob.slice_ref(frame.payload), self.span()).map(Some)
    }

    /// Bytes of all pieces of [`StampedBatch::expand`], without decompressing. The batch's own length if it is plain or can't
    /// be read.
    pub fn plain_length(&self) -> u64 {
        let packed = self.packed().ok().flatten();
        packed.map_or(self.len(), |packed| packed.plain_length())
    }

    /// The records in the batch, without decompressing: fewer than its span after compaction, and 0 in an empty batch. Its
    /// span if it can't be read.
    pub fn record_count(&self) -> u32 {
        let packed = self.packed().ok().flatten();
        packed.map_or(self.span(), |packed| packed.records())
    }

    /// The offset of the first record, without decompressing. [`StampedBatch::next_offset`] for an empty batch, and the base
    /// offset for one that can't be read.
    pub fn first_record_offset(&self) -> u64 {
        let packed = self.packed().ok().flatten();
        self.base_offset() + u64::from(packed.map_or(0, |packed| packed.skip()))
    }
}

/// The fields of a packed batch other than its payload.
pub(crate) struct Wrapper<'a> {
    pub record: PackedRecord,
    /// The value of the producer header.
    pub producer: Option<&'a [u8]>,
    pub partition_id: u64,
    /// The plain batch's origin timestamp.
    pub origin_timestamp: u64,
}

impl Wrapper<'_> {
    pub fn batch_length(&self, payload: usize) -> u64 {
        let producer = self
            .producer
            .map_or(0, |value| header_len(PRODUCER_HEADER_KEY.as_bytes(), value));
        let packed = header_len(
            PACKED_HEADER_KEY.as_bytes(),
            &envelope::encode(&self.record),
        );
        (HEADER_LEN + FRAME_HEADER_LEN + payload + producer + packed) as u64
    }

    /// Builds the packed batch. Copies the payload, so that the batch does not keep a request's buffer alive.
    pub fn wrap(&self, payload: &[&[u8]]) -> Result<AdmittedBatch, ProducerHeaderError> {
        self.assemble(self.record.records, payload)
            .finish(self.partition_id, self.origin_timestamp)
    }

    /// The one frame of a batch that takes `span` offsets.
    pub fn assemble(&self, span: u32, payload: &[&[u8]]) -> Assembler {
        let length = self.batch_length(payload.iter().map(|part| part.len()).sum());
        let mut out = Assembler::with_capacity(1, length as usize - HEADER_LEN);
        out.begin_frame_with(PACKED_MESSAGE_ID, span - 1, 0, payload);
        if let Some(producer) = self.producer {
            out.add_header(PRODUCER_HEADER_KEY.as_bytes(), producer);
        }
        out.add_header(
            PACKED_HEADER_KEY.as_bytes(),
            &envelope::encode(&self.record),
        );
        out.end_frame();
        out
    }
}
