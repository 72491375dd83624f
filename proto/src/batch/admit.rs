//! Admission: the one full validation of a producer's batch, and stamping it with its offset and timestamp.
//!
//! # In which order are the rules applied?
//!
//! By number, each with its own error kind ([`AdmissionError::rule`]):
//!
//! | rule | holds when |
//! |---:|---|
//! | 1 | there are at least 256 bytes |
//! | 2 | `batch_length` is at least 256 and equals the bytes given |
//! | 3 | `batch_length` is within the limit |
//! | 4 | the header's reserved bytes are zero |
//! | 5 | there is at least one message, and no more than the limit |
//! | 6 | the frames fill the bytes after the header (the blob) exactly |
//! | 7 | each `offset_delta` is the frame's index, and no frame has the id that marks a packed batch |
//! | 8 | each frame's checksum is right |
//! | 9 | some frame has `timestamp_delta` 0 |
//! | 10 | user headers are well formed and within the limits |
//! | 11 | the batch checksum is right |
//! | 12 | `partition_id`, `base_offset` and `base_timestamp` are zero |
//! | 13 | the producer header on the first frame, if there is one, is well formed |
//!
//! Rule 12 comes after the checksums, since only a valid checksum tells a batch that was already stamped (and is being retried
//! by mistake) from a corrupt one.
//!
//! # How is that done in one pass?
//!
//! One loop applies rules 6, 7, 8 and 10 to each frame. After a violation it continues, in case a later frame breaks a
//! lower-numbered rule. It keeps the lowest-numbered violation, and skips the checks that could only find a higher one.

use super::frame::{FrameIter, FrameView, Frames};
use super::header::{BatchHeader, ChecksumInput, first_nonzero_reserved_byte};
use super::marker::{Marker, Ticket};
use super::producer::{ProducerHeaderError, ProducerStamp, StampWithFlags, TRANSACTIONAL_FLAG};
use super::user_headers::{self, HeadersError};
use super::{BatchError, BatchPrefix, HEADER_LEN, PACKED_MESSAGE_ID, StampedBatch, TilingError};
use crate::limits::BatchLimits;
use bytes::Bytes;

/// Why a producer's batch was refused. The batch itself is at fault, so a retry would be refused too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    #[error("{len} bytes are fewer than a batch header's 256")]
    TooShort { len: u64 },
    #[error("batch_length {batch_length} is less than a batch header's 256")]
    LengthBelowHeader { batch_length: u64 },
    #[error("batch_length is {batch_length}, {given} bytes were given")]
    LengthMismatch { batch_length: u64, given: u64 },
    #[error("batch of {batch_length} bytes, limit {limit}")]
    TooLarge { batch_length: u64, limit: u64 },
    #[error("reserved header byte {at} is {value:#04x}, not zero")]
    Reserved { at: usize, value: u8 },
    #[error("message_count is zero")]
    NoMessages,
    #[error("{message_count} messages, limit {limit}")]
    TooManyMessages { message_count: u32, limit: u32 },
    #[error(transparent)]
    Tiling(#[from] TilingError),
    /// If `found` equals `index`, the frame has [`PACKED_MESSAGE_ID`], which would make its `offset_delta` a span.
    #[error("frame {index}: {}", describe_offset_delta(*.index, *.found))]
    OffsetDelta { index: u32, found: u32 },
    #[error("frame {index}: stored checksum {stored:#018x}, computed {computed:#018x}")]
    FrameChecksum {
        index: u32,
        stored: u64,
        computed: u64,
    },
    #[error("no frame has timestamp_delta 0, the least is {least}")]
    NoEarliest { least: u32 },
    #[error("frame {index}: malformed user headers")]
    UserHeaders {
        index: u32,
        #[source]
        source: HeadersError,
    },
    #[error("stored batch checksum {stored:#018x}, computed {computed:#018x}")]
    BatchChecksum { stored: u64, computed: u64 },
    #[error(
        "already stamped: partition_id {partition_id}, base_offset {base_offset}, base_timestamp {base_timestamp}"
    )]
    AlreadyStamped {
        partition_id: u64,
        base_offset: u64,
        base_timestamp: u64,
    },
    #[error("frame 0: malformed producer")]
    Producer(#[source] ProducerHeaderError),
}

fn describe_offset_delta(index: u32, found: u32) -> String {
    match found == index {
        true => format!("message id {PACKED_MESSAGE_ID:#034x} is reserved for packed batches"),
        false => format!("offset_delta is {found}, not the frame's index"),
    }
}

impl AdmissionError {
    /// The number of the admission rule that the batch breaks, from 1 to 13. If it breaks several, the lowest is reported.
    pub const fn rule(&self) -> u8 {
        match self {
            Self::TooShort { .. } => 1,
            Self::LengthBelowHeader { .. } | Self::LengthMismatch { .. } => 2,
            Self::TooLarge { .. } => 3,
            Self::Reserved { .. } => 4,
            Self::NoMessages | Self::TooManyMessages { .. } => 5,
            Self::Tiling(_) => 6,
            Self::OffsetDelta { .. } => 7,
            Self::FrameChecksum { .. } => 8,
            Self::NoEarliest { .. } => 9,
            Self::UserHeaders { .. } => 10,
            Self::BatchChecksum { .. } => 11,
            Self::AlreadyStamped { .. } => 12,
            Self::Producer(_) => 13,
        }
    }
}

/// Why a batch can't be stamped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StampError {
    /// The batch's offsets would overflow `u64`.
    #[error("{message_count} messages from offset {base_offset} would overflow the offset range")]
    OffsetOverflow {
        base_offset: u64,
        message_count: u32,
    },
}

/// A producer's batch that passed validation and is bound to a partition, but has no offset or append timestamp yet.
///
/// It keeps a contiguous copy of the frames' 8-byte checksums, so that stamping can recompute the batch checksum without
/// reading the frames again. That copy is at most a sixth of the batch, and is freed by stamping. Cloning copies it and shares
/// the frames.
#[derive(Clone, Debug)]
pub struct AdmittedBatch {
    header: BatchHeader,
    blob: Bytes,
    checksum_input: ChecksumInput,
    /// The header and checksum input of the plain batch that this one was packed from, if any.
    plain: Option<Box<(BatchHeader, ChecksumInput)>>,
    producer: Option<StampWithFlags>,
    ticket: Option<Ticket>,
    dedups_by_sequence_only: bool,
    allows_any_first_sequence: bool,
    must_match_contents: bool,
}

impl AdmittedBatch {
    /// Checks `bytes` against every rule and binds them to a partition.
    ///
    /// # Errors
    /// The lowest-numbered rule that the batch breaks, together with `bytes`.
    pub fn admit(
        bytes: Bytes,
        partition_id: u64,
        limits: &BatchLimits,
    ) -> Result<Self, (AdmissionError, Bytes)> {
        Self::admit_with_flags(bytes, partition_id, limits, 0)
    }

    /// As [`AdmittedBatch::admit`], but the batch may be part of a transaction.
    ///
    /// # Errors
    /// As [`AdmittedBatch::admit`].
    pub fn admit_transactional(
        bytes: Bytes,
        partition_id: u64,
        limits: &BatchLimits,
    ) -> Result<Self, (AdmissionError, Bytes)> {
        Self::admit_with_flags(bytes, partition_id, limits, TRANSACTIONAL_FLAG)
    }

    pub(super) fn admit_with_flags(
        bytes: Bytes,
        partition_id: u64,
        limits: &BatchLimits,
        allowed: u8,
    ) -> Result<Self, (AdmissionError, Bytes)> {
        match validate_batch(&bytes, limits, allowed) {
            Ok((header, checksum_input, producer)) => {
                let blob = bytes.slice(HEADER_LEN..);
                Ok(Self {
                    producer,
                    ..Self::rebound(header, blob, checksum_input, partition_id)
                })
            }
            Err(error) => Err((error, bytes)),
        }
    }

    /// Verifies a stamped batch from a backup, and binds it to a partition. Its header keeps the original offset and timestamp.
    /// [`AdmittedBatch::producer`] returns `None` for it, because the log that first stored it has already checked its sequence
    /// and transaction.
    ///
    /// # Errors
    /// As [`StampedBatch::verify_unbound`].
    pub fn restored(bytes: Bytes, partition_id: u64) -> Result<Self, BatchError> {
        let (header, checksum_input) = super::stamp::verify_batch(&bytes)?;
        let blob = bytes.slice(HEADER_LEN..);
        Ok(Self::rebound(header, blob, checksum_input, partition_id))
    }

    /// As [`AdmittedBatch::restored`], for a batch that is verified already. If its server time is 0, the append assigns one.
    pub fn copied(batch: &StampedBatch, partition_id: u64) -> Self {
        let blob = batch.parts().1.clone();
        let mut checksum_input = ChecksumInput::for_frames(batch.message_count(), blob.len());
        for frame in batch.frames() {
            checksum_input.push(frame.checksum);
        }
        Self::rebound(*batch.header(), blob, checksum_input, partition_id)
    }

    fn rebound(
        header: BatchHeader,
        blob: Bytes,
        checksum_input: ChecksumInput,
        partition_id: u64,
    ) -> Self {
        Self {
            header: BatchHeader {
                partition_id,
                ..header
            },
            blob,
            checksum_input,
            producer: None,
            plain: None,
            ticket: None,
            dedups_by_sequence_only: false,
            allows_any_first_sequence: false,
            must_match_contents: false,
        }
    }

    /// The original append timestamp of a batch from [`AdmittedBatch::restored`]; `None` for any other batch.
    pub fn restored_timestamp(&self) -> Option<u64> {
        Some(self.header.base_timestamp).filter(|time| *time != 0)
    }

    /// A batch whose frames this crate wrote: from a Kafka producer's records, or by packing or expanding.
    pub(super) fn from_assembled(
        header: BatchHeader,
        blob: Bytes,
        checksum_input: ChecksumInput,
    ) -> Result<Self, ProducerHeaderError> {
        let frames = FrameIter::new(&blob, header.message_count);
        let producer = ProducerStamp::from_frames(frames, TRANSACTIONAL_FLAG)?;
        Ok(Self {
            producer,
            dedups_by_sequence_only: true,
            ..Self::rebound(header, blob, checksum_input, header.partition_id)
        })
    }

    /// Marks this batch as the packed form of `plain`, so that append checks and deduplicates both alike.
    #[must_use]
    pub fn packed_from(self, plain: Self) -> Self {
        assert!(self.is_packed() && !plain.is_packed());
        assert_eq!((self.span(), self.producer), (plain.span(), plain.producer));
        Self {
            plain: Some(Box::new((plain.header, plain.checksum_input))),
            ticket: plain.ticket,
            dedups_by_sequence_only: plain.dedups_by_sequence_only,
            allows_any_first_sequence: plain.allows_any_first_sequence,
            ..self
        }
    }

    /// The batch checksum that a native producer sent; `None` for a Kafka producer's batch.
    pub fn sent_checksum(&self) -> Option<u64> {
        let header = self.plain.as_ref().map_or(&self.header, |plain| &plain.0);
        (!self.dedups_by_sequence_only).then_some(header.batch_checksum)
    }

    /// Whether this batch has the same messages as the one that is stored at this offset and timestamp with this
    /// [`StampedBatch::retry_checksum`]. For a native producer it does not matter whether or how either was packed.
    pub fn is_retry_of(&self, base_offset: u64, base_timestamp: u64, retry_checksum: u64) -> bool {
        let as_plain = |(header, checksum_input): &(BatchHeader, ChecksumInput)| {
            checksum_input.checksum_of_copy(&BatchHeader {
                base_offset,
                base_timestamp,
                ..*header
            })
        };
        self.checksum_at(base_offset, base_timestamp) == retry_checksum
            || self.sent_checksum() == Some(retry_checksum)
            || self.plain.as_deref().map(as_plain) == Some(retry_checksum)
    }

    /// Whether a recent batch with the same sequence range makes this one a duplicate, even if their bytes differ. True for
    /// Kafka producers, some of which give a retry new timestamps.
    pub fn matches_by_sequence(&self) -> bool {
        self.dedups_by_sequence_only
    }

    /// Makes this a duplicate only of a batch with the same messages. For a producer id that another cluster may have issued too.
    #[must_use]
    pub fn matching_contents(mut self) -> Self {
        self.must_match_contents = true;
        self
    }

    /// Whether [`AdmittedBatch::matching_contents`] overrides [`AdmittedBatch::matches_by_sequence`].
    pub fn must_match_contents(&self) -> bool {
        self.must_match_contents
    }

    /// Lets a partition that does not know the producer accept this batch at any sequence. Only safe if the producer has no
    /// earlier batch to retry.
    #[must_use]
    pub fn starting_anywhere(mut self) -> Self {
        self.allows_any_first_sequence = true;
        self
    }

    /// Whether a partition that does not know the producer may accept this batch at any sequence.
    pub fn may_start_anywhere(&self) -> bool {
        self.allows_any_first_sequence
    }

    /// The header before stamping, with the partition id filled in. Its checksum is not final.
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// The number of offsets and sequence numbers that the batch takes, at least 1.
    pub fn span(&self) -> u32 {
        BatchPrefix::of(self.header, &self.blob).span()
    }

    /// Whether the batch is one frame that stands for all of its messages.
    pub fn is_packed(&self) -> bool {
        BatchPrefix::of(self.header, &self.blob).is_packed()
    }

    /// Frames in the batch, at least 1. To count offsets, use [`AdmittedBatch::span`].
    pub fn message_count(&self) -> u32 {
        self.header.message_count
    }

    /// Bytes of the batch, header included.
    pub fn batch_length(&self) -> u64 {
        self.header.batch_length
    }

    pub fn partition_id(&self) -> u64 {
        self.header.partition_id
    }

    /// Iterates over the messages of a plain batch, or yields the one frame of a packed batch.
    pub fn frames(&self) -> FrameIter<'_> {
        FrameIter::new(&self.blob, self.header.message_count)
    }

    /// The idempotent producer's id, epoch and first sequence; `None` if the batch has no producer header.
    pub fn producer(&self) -> Option<ProducerStamp> {
        self.producer.map(|(stamp, _)| stamp)
    }

    /// Whether the batch belongs to a transaction, as data or as its marker.
    pub fn is_transactional(&self) -> bool {
        self.producer.is_some_and(|(_, flags)| flags != 0)
    }

    /// The transaction marker, if this batch was built by [`Marker::batch`].
    pub fn marker(&self) -> Option<Marker> {
        self.is_transactional()
            .then(|| Marker::from_frames(self.frames()))?
    }

    /// Notes that the coordinator confirmed the batch's transaction after `ticket` was taken.
    #[must_use]
    pub fn with_ticket(mut self, ticket: Ticket) -> Self {
        self.ticket = Some(ticket);
        self
    }

    /// The ticket from [`AdmittedBatch::with_ticket`], if the coordinator confirmed the batch's transaction.
    pub fn ticket(&self) -> Option<Ticket> {
        self.ticket
    }

    /// The checksum that [`AdmittedBatch::stamp`] would give the batch at this offset and timestamp. To recognize a retry, use
    /// [`AdmittedBatch::is_retry_of`].
    pub fn checksum_at(&self, base_offset: u64, base_timestamp: u64) -> u64 {
        self.checksum_input.checksum_of_copy(&BatchHeader {
            base_offset,
            base_timestamp,
            ..self.header
        })
    }

    /// Assigns the batch its base offset and append timestamp (in microseconds), and recomputes the batch checksum.
    ///
    /// # Errors
    /// The offsets would overflow `u64`. The batch is returned unchanged.
    #[expect(clippy::result_large_err, reason = "the batch comes back by value")]
    pub fn stamp(
        self,
        base_offset: u64,
        base_timestamp: u64,
    ) -> Result<StampedBatch, (StampError, Self)> {
        let mut header = self.header;
        header.base_offset = base_offset;
        header.base_timestamp = base_timestamp;
        if BatchPrefix::of(header, &self.blob).checked().is_err() {
            let error = StampError::OffsetOverflow {
                base_offset,
                message_count: self.span(),
            };
            return Err((error, self));
        }
        let mut checksum_input = self.checksum_input;
        header.batch_checksum = checksum_input.checksum(&header);
        Ok(StampedBatch::from_stamped(header, self.blob))
    }
}

fn validate_batch(
    bytes: &[u8],
    limits: &BatchLimits,
    allowed_flags: u8,
) -> Result<(BatchHeader, ChecksumInput, Option<StampWithFlags>), AdmissionError> {
    let header = validate_header(bytes, limits)?;
    let mut checksum_input = validate_frames(&header, &bytes[HEADER_LEN..], limits)?;
    let computed = checksum_input.checksum(&header);
    if computed != header.batch_checksum {
        return Err(AdmissionError::BatchChecksum {
            stored: header.batch_checksum,
            computed,
        });
    }
    if (
        header.partition_id,
        header.base_offset,
        header.base_timestamp,
    ) != (0, 0, 0)
    {
        return Err(AdmissionError::AlreadyStamped {
            partition_id: header.partition_id,
            base_offset: header.base_offset,
            base_timestamp: header.base_timestamp,
        });
    }
    let frames = FrameIter::new(&bytes[HEADER_LEN..], header.message_count);
    let producer =
        ProducerStamp::from_frames(frames, allowed_flags).map_err(AdmissionError::Producer)?;
    Ok((header, checksum_input, producer))
}

/// Checks admission rules 1 to 5.
fn validate_header(bytes: &[u8], limits: &BatchLimits) -> Result<BatchHeader, AdmissionError> {
    let given = bytes.len() as u64;
    let Ok(header) = BatchHeader::decode(bytes) else {
        return Err(AdmissionError::TooShort { len: given });
    };
    let (batch_length, message_count) = (header.batch_length, header.message_count);
    if batch_length < HEADER_LEN as u64 {
        return Err(AdmissionError::LengthBelowHeader { batch_length });
    }
    if batch_length != given {
        return Err(AdmissionError::LengthMismatch {
            batch_length,
            given,
        });
    }
    let limit = limits.batch_bytes();
    if batch_length > limit {
        return Err(AdmissionError::TooLarge {
            batch_length,
            limit,
        });
    }
    if let Some((at, value)) = first_nonzero_reserved_byte(bytes) {
        return Err(AdmissionError::Reserved { at, value });
    }
    if message_count == 0 {
        return Err(AdmissionError::NoMessages);
    }
    if message_count > limits.max_messages {
        return Err(AdmissionError::TooManyMessages {
            message_count,
            limit: limits.max_messages,
        });
    }
    Ok(header)
}

/// Checks admission rules 6 to 10, in one pass over the frames.
fn validate_frames(
    header: &BatchHeader,
    blob: &[u8],
    limits: &BatchLimits,
) -> Result<ChecksumInput, AdmissionError> {
    let mut checksum_input = ChecksumInput::for_frames(header.message_count, blob.len());
    let mut least_delta = u32::MAX;
    let mut fault = LowestRuleViolation::default();
    for (index, frame) in (0..).zip(Frames::new(blob, header.message_count)) {
        let frame = frame?;
        checksum_input.push(frame.checksum);
        least_delta = least_delta.min(frame.timestamp_delta);
        fault.check_frame(index, &frame, limits);
    }
    if least_delta != 0 && fault.is_lower_rule(9) {
        return Err(AdmissionError::NoEarliest { least: least_delta });
    }
    fault.0.map_or(Ok(checksum_input), Err)
}

/// The violation of the lowest-numbered rule so far. If several frames break that rule, the first frame's.
#[derive(Default)]
struct LowestRuleViolation(Option<AdmissionError>);

impl LowestRuleViolation {
    fn is_lower_rule(&self, rule: u8) -> bool {
        self.0.as_ref().is_none_or(|fault| rule < fault.rule())
    }

    #[inline]
    fn check_frame(&mut self, index: u32, frame: &FrameView<'_>, limits: &BatchLimits) {
        if let Some(found) = self.find_violation(index, frame, limits) {
            self.0 = Some(found);
        }
    }

    /// The lowest-numbered rule that the frame breaks, if below the one recorded.
    #[inline]
    fn find_violation(
        &self,
        index: u32,
        frame: &FrameView<'_>,
        limits: &BatchLimits,
    ) -> Option<AdmissionError> {
        let misplaced = frame.offset_delta != index || frame.id == PACKED_MESSAGE_ID;
        if misplaced && self.is_lower_rule(7) {
            let found = frame.offset_delta;
            return Some(AdmissionError::OffsetDelta { index, found });
        }
        if self.is_lower_rule(8) {
            let (stored, computed) = (frame.checksum, frame.computed_checksum());
            if stored != computed {
                return Some(AdmissionError::FrameChecksum {
                    index,
                    stored,
                    computed,
                });
            }
        }
        if !frame.user_headers.is_empty() && self.is_lower_rule(10) {
            let checked = user_headers::check(frame.user_headers, limits);
            return checked
                .err()
                .map(|source| AdmissionError::UserHeaders { index, source });
        }
        None
    }
}
