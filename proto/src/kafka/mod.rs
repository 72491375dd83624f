//! The Kafka protocol's bytes: a check in front of the request decoder, and the mapping between record batches and stored batches.
//!
//! ```text
//! Produce: RecordBatch::parse ─▶ RecordBatch::pack or admit ─▶ AdmittedBatch
//! Fetch:   StampedBatch ─▶ verbatim, or StampedBatch::expand ─▶ render
//! Mirror:  fetched_batches ─▶ FetchedBatch::store ─▶ StampedBatch
//! ```
//!
//! One record batch becomes exactly one stored batch, so it commits atomically. A packed batch holds it verbatim. A plain
//! batch has a frame per record and loses nothing but the compression: what a frame cannot express goes into one more header,
//! the *extra*. `docs/internals/on-disk.md` has the table.

pub(crate) mod extra;
mod fetched;
mod import;
mod pack;
mod pieces;
mod render;
pub mod requests;
pub mod responses;
mod stored;
mod stream;
mod verbatim;
mod wire;

pub use extra::{
    DisplacedHeader, EXTRA_HEADER, ExtraBuilder, displaced_headers, is_tombstone, producer_time_us,
    visit_headers,
};
pub use fetched::{FetchedBatch, FetchedLimits, FetchedRecord, fetched_batches};
pub(crate) use import::Record;
pub use import::{ImportOptions, RecordBatch};
pub use pack::PackOptions;
pub(crate) use pieces::{Cuts, Pieces};
pub(crate) use render::{create_time, extra_of, has_log_append_time, highest_time};
pub use render::{render, render_part, timestamps};
pub(crate) use stored::{StoredRecords, has_append_time_bit, rewritten_header};
pub use verbatim::{Verbatim, has_verbatim_records, max_timestamp, record_times, verbatim};

use crate::batch::ProducerHeaderError;

pub(crate) const KEY_HEADER: &str = "imprint.key";

/// The most invalid records that one error lists.
pub const MAX_REPORTED_RECORDS: usize = 1000;

/// The record batch format.
const MAGIC: u8 = 2;
/// Positions in a record batch.
const LENGTH_COVERS: usize = 12;
const CRC_COVERS: usize = 21;
/// The producer id, which the epoch follows.
pub const PRODUCER_AT: usize = 43;
const RECORDS_AT: usize = crate::limits::KAFKA_HEADER_LEN;

/// Bits of a record batch's attributes.
const CODEC: i16 = 0b111;
const LOG_APPEND_TIME: i16 = 1 << 3;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;

/// Why a record batch is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecordError {
    #[error("the record batch is truncated or has a false length")]
    Truncated,
    #[error("record format {0} is not supported, only format 2")]
    Magic(u8),
    #[error("the record batch has CRC {stored:#010x}, its bytes have {computed:#010x}")]
    Crc { stored: u32, computed: u32 },
    #[error("compression type {0} is unknown")]
    Codec(i16),
    #[error("the records can't be decompressed: {0}")]
    Decompression(String),
    #[error(
        "uncompressed and in its stored layout, the batch exceeds {limit} bytes (max_batch_bytes)"
    )]
    TooLarge { limit: u64 },
    #[error("decompressed, the records exceed {limit} bytes")]
    Inflated { limit: u64 },
    #[error("{count} records, the limit is {limit}")]
    TooManyRecords { count: u32, limit: u32 },
    #[error("invalid record batch: {0}")]
    Invalid(&'static str),
    #[error("record {index} is malformed or missing")]
    Record { index: u32 },
    /// The positions of the first [`MAX_REPORTED_RECORDS`] such records.
    #[error("a record has no key, which cleanup.policy=compact requires")]
    MissingKeys(Vec<u32>),
    /// `records` has the positions of the first [`MAX_REPORTED_RECORDS`] such records.
    #[error(
        "a record is not from {earliest} to {latest}, as message.timestamp.before.max.ms and message.timestamp.after.max.ms require"
    )]
    Timestamps {
        records: Vec<u32>,
        earliest: i64,
        latest: i64,
    },
    #[error(
        "record {index} has {bytes} bytes decompressed, the limit is {limit} (max.decompressed.message.bytes)"
    )]
    RecordTooLarge {
        index: u32,
        bytes: usize,
        limit: usize,
    },
    #[error(transparent)]
    Producer(ProducerHeaderError),
}
