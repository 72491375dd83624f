//! The batch: the one format in which messages are sent, replicated and stored.
//!
//! ```text
//! batch = [header: 256 bytes][blob: frames back to back]
//! frame = [frame header: 48 bytes][payload][user headers]
//! ```
//!
//! The same format is the body of a send, the replicated entry, the segment record and the reply to a poll. A batch passes
//! through three types, each consumed by the next step. To *stamp* a batch is to assign its offset and append timestamp.
//!
//! | type | made by | promises |
//! |---|---|---|
//! | [`ProducerBatch`] | [`BatchBuilder::build`] | well formed, and within the builder's limits |
//! | [`AdmittedBatch`] | [`AdmittedBatch::admit`] | every admission rule holds; partition known |
//! | [`StampedBatch`] | [`AdmittedBatch::stamp`], [`StampedBatch::verify`] | offset and time are final, bytes never change again |
//!
//! # What does each checksum cover?
//!
//! Both are XXH3-64 with seed 0. A frame's checksum covers its bytes from position 8 to its end, so one call over one slice
//! verifies it. The batch checksum covers six header fields (44 bytes), then the frames' checksums. So stamping never reads the
//! blob, and a changed payload is still detected.
//!
//! # What is not here?
//!
//! Where batches are stored, in which order, and who may append them. This module handles one batch at a time; only
//! [`StampedBatch::verify_chain`] compares a batch with the previous one.

mod admit;
pub(crate) mod assemble;
mod build;
mod frame;
mod header;
pub(crate) mod marker;
pub(crate) mod packed;
mod part;
mod pieces;
mod prefix;
pub(crate) mod producer;
mod stamp;
mod stand_in;
pub mod user_headers;

pub use admit::{AdmissionError, AdmittedBatch, StampError};
pub use build::{BatchBuilder, BuildError, Message, ProducerBatch};
pub use frame::{FrameIter, FrameView, TilingError, whole_frames};
pub use header::BatchHeader;
pub use marker::{Marker, Ticket, TransactionFilter};
pub use packed::{Codec, Encoding, PACKED_HEADER_KEY, Packed, PackedError};
pub use part::{BatchPart, IndexedBatch};
pub use pieces::batches_in;
pub use prefix::{BatchPrefix, MAX_SPAN, PACKED_MESSAGE_ID, PREFIX_LEN};
pub use producer::{
    MAX_PRODUCER_EPOCH, MAX_SEQUENCE, ProducerHeaderError, ProducerStamp, sequence_after,
    sequence_distance,
};
pub use stamp::{BatchError, SplitBatches, StampedBatch, peek_length, split_batches};
pub use stand_in::{DOUBT_ORIGIN_US, STAND_IN_ORIGIN_US};
pub use user_headers::{HeaderKind, HeaderValue, HeadersError, UserHeader, UserHeaderView};

/// Bytes of the batch header.
pub const HEADER_LEN: usize = crate::limits::HEADER_LEN;

/// Bytes of a frame header.
pub const FRAME_HEADER_LEN: usize = crate::limits::FRAME_HEADER_LEN;

/// The key of the producer header: the user header on a batch's first frame that identifies an idempotent producer. Producers
/// must not use this key for anything else.
pub const PRODUCER_HEADER_KEY: &str = "imprint.producer";
