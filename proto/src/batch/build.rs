//! Builds a batch from messages, on the producer's side.
//!
//! # Why are checksums computed at the end?
//!
//! A frame stores its timestamp as a delta from the batch's earliest message, which is only known after the last push, and the
//! frame's checksum covers that delta. So a push copies the message to its final position, and building fills in deltas and
//! checksums in one pass.

use super::frame::{
    CHECKSUM_POS, CHECKSUMMED_FROM, FrameIter, ID_POS, OFFSET_DELTA_POS, PAYLOAD_LENGTH_POS,
    TIMESTAMP_DELTA_POS, USER_HEADERS_LENGTH_POS,
};
use super::header::{BatchHeader, ChecksumInput};
use super::producer::{self, ProducerStamp};
use super::user_headers::{self, HeadersError, UserHeader};
use super::{FRAME_HEADER_LEN, HEADER_LEN};
use crate::limits::BatchLimits;
use crate::xxh3::xxh3_64;
use bytes::Bytes;

/// A message to put into a batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Message<'a> {
    /// The message id, chosen by the producer. Zero is allowed.
    pub id: u128,
    /// The producer's timestamp, in microseconds.
    pub origin_timestamp_us: u64,
    /// May be empty.
    pub payload: &'a [u8],
    pub headers: &'a [UserHeader<'a>],
}

/// Why a message can't be added, or the batch can't be built. A failed push leaves the builder unchanged. If
/// [`BuildError::is_full`], build the batch so far and start another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    #[error("batch would have {bytes} bytes, limit {limit}")]
    BatchFull { bytes: u64, limit: u64 },
    #[error("batch has {limit} messages, the limit")]
    TooManyMessages { limit: u32 },
    #[error("malformed user headers")]
    UserHeaders(#[source] HeadersError),
    #[error(
        "messages would be {span_us} microseconds apart, a batch spans at most {}",
        u32::MAX
    )]
    TimeSpan { span_us: u64 },
    #[error("a batch needs at least one message")]
    NoMessages,
    #[error("the batch is an idempotent producer's and needs a producer id, epoch and sequence")]
    NoStamp,
    #[error("the batch has no producer header to hold a producer id, epoch and sequence")]
    NoPlaceForStamp,
}

impl BuildError {
    /// Whether the batch hit a limit on bytes, messages or time span, so that the message may fit in a new batch.
    pub const fn is_full(&self) -> bool {
        matches!(
            self,
            Self::BatchFull { .. } | Self::TooManyMessages { .. } | Self::TimeSpan { .. }
        )
    }
}

/// An encoded batch, ready to send. It is well formed and within the limits that it was built with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerBatch(Bytes);

impl ProducerBatch {
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    pub fn frames(&self) -> FrameIter<'_> {
        FrameIter::new(&self.0[HEADER_LEN..], self.header().message_count)
    }

    /// The producer's timestamp of the earliest message, in microseconds.
    pub fn origin_timestamp(&self) -> u64 {
        self.header().origin_timestamp
    }

    fn header(&self) -> BatchHeader {
        // The builder always writes a whole header.
        BatchHeader::decode(&self.0).unwrap_or_default()
    }

    /// A copy of the batch with another producer id, epoch or first sequence. The log does not treat the copy as a duplicate:
    /// if both are sent, both may be stored.
    ///
    /// # Errors
    /// [`BuildError::NoPlaceForStamp`] if the batch has no producer header.
    pub fn restamped(&self, stamp: ProducerStamp) -> Result<Self, BuildError> {
        let (mut header, mut frames) = (self.header(), self.frames());
        let first = frames.next().ok_or(BuildError::NoMessages)?;
        let headers_at = HEADER_LEN + FRAME_HEADER_LEN + first.payload.len();
        let value =
            producer::value_position(first.user_headers).ok_or(BuildError::NoPlaceForStamp)?;
        let mut bytes = self.0.to_vec();
        let flags = first.user_headers[value + producer::VALUE_LEN - 1];
        write_at(
            &mut bytes,
            headers_at + value,
            &stamp.encode_with_flags(flags),
        );
        let end = headers_at + first.user_headers.len();
        let checksum = xxh3_64(&bytes[HEADER_LEN + CHECKSUMMED_FROM..end]);
        write_at(
            &mut bytes,
            HEADER_LEN + CHECKSUM_POS,
            &checksum.to_le_bytes(),
        );
        let mut checksum_input = ChecksumInput::for_frames(header.message_count, bytes.len());
        checksum_input.push(checksum);
        frames.for_each(|frame| checksum_input.push(frame.checksum));
        header.batch_checksum = checksum_input.checksum(&header);
        write_at(&mut bytes, 0, &header.encode());
        Ok(Self(Bytes::from(bytes)))
    }
}

/// Collects messages into a batch.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    limits: BatchLimits,
    /// Space for the header, then the frames. Timestamp deltas and checksums stay zero until the batch is built.
    bytes: Vec<u8>,
    /// For each message, its frame's position in `bytes` and its timestamp in microseconds.
    frames: Vec<(usize, u64)>,
    min_timestamp_us: u64,
    max_timestamp_us: u64,
    /// Where the producer header goes; `None` for a batch without one.
    producer_header_slot: Option<ProducerHeaderSlot>,
    /// The producer header's flags.
    producer_flags: u8,
}

#[derive(Clone, Copy, Debug)]
enum ProducerHeaderSlot {
    /// Not yet: the first push adds it to the first frame.
    Unreserved,
    /// The header's value begins at this byte of the batch.
    ReservedAt(usize),
}

impl BatchBuilder {
    pub fn new(limits: BatchLimits) -> Self {
        Self {
            limits,
            bytes: vec![0; HEADER_LEN],
            frames: Vec::new(),
            min_timestamp_us: u64::MAX,
            max_timestamp_us: 0,
            producer_header_slot: None,
            producer_flags: 0,
        }
    }

    /// A builder that reserves space for an idempotent producer's header. [`BatchBuilder::build_stamped`] fills it in, because
    /// epoch and sequence may change while messages accumulate.
    pub fn for_producer(limits: BatchLimits) -> Self {
        Self::with_flags(limits, 0)
    }

    /// As [`BatchBuilder::for_producer`], for a batch that is part of a transaction.
    pub fn for_transaction(limits: BatchLimits) -> Self {
        Self::with_flags(limits, producer::TRANSACTIONAL_FLAG)
    }

    pub(super) fn with_flags(limits: BatchLimits, producer_flags: u8) -> Self {
        Self {
            producer_flags,
            producer_header_slot: Some(ProducerHeaderSlot::Unreserved),
            ..Self::new(limits)
        }
    }

    /// Reuses the allocation of `buffer` for the batch. Has no effect after the first message.
    #[must_use]
    pub fn in_memory_of(mut self, mut buffer: Vec<u8>) -> Self {
        if self.is_empty() {
            buffer.clear();
            buffer.extend_from_slice(&self.bytes);
            self.bytes = buffer;
        }
        self
    }

    /// Preallocates for this many bytes and messages, up to the limits. Otherwise a growing batch is copied several times.
    #[must_use]
    pub fn expecting(mut self, bytes: u64, messages: u32) -> Self {
        let bytes = bytes.min(self.limits.batch_bytes());
        let bytes = usize::try_from(bytes).unwrap_or(0);
        self.bytes.reserve(bytes.saturating_sub(self.bytes.len()));
        let messages = messages.min(self.limits.max_messages);
        self.frames.reserve(messages as usize);
        self
    }

    /// The batch's current size, including its header.
    pub fn len_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// The number of messages so far.
    pub fn count(&self) -> u32 {
        // This always fits, because `push` enforces a `u32` limit.
        u32::try_from(self.frames.len()).unwrap_or(u32::MAX)
    }

    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Adds a message.
    ///
    /// # Errors
    /// The limit that the message would exceed, or the fault in its headers. The builder is then unchanged.
    pub fn push(&mut self, message: Message<'_>) -> Result<(), BuildError> {
        let time = message.origin_timestamp_us;
        let (earliest, latest) = (
            self.min_timestamp_us.min(time),
            self.max_timestamp_us.max(time),
        );
        self.check_limits(&message, latest - earliest)?;
        let start = self.bytes.len();
        match self.put_frame(&message, start) {
            Ok(()) => {
                self.frames.push((start, time));
                (self.min_timestamp_us, self.max_timestamp_us) = (earliest, latest);
                Ok(())
            }
            Err(error) => {
                self.bytes.truncate(start);
                Err(error)
            }
        }
    }

    /// Checks the limits that can be checked before the message is copied.
    fn check_limits(&self, message: &Message<'_>, span_us: u64) -> Result<(), BuildError> {
        if self.count() >= self.limits.max_messages {
            return Err(BuildError::TooManyMessages {
                limit: self.limits.max_messages,
            });
        }
        if span_us > u64::from(u32::MAX) {
            return Err(BuildError::TimeSpan { span_us });
        }
        let least = (self.bytes.len() + FRAME_HEADER_LEN).saturating_add(message.payload.len());
        // Include the headers in the reported size, as `put_frame` does when only they exceed the limit.
        self.check_batch_size(least).map_err(|full| match full {
            BuildError::BatchFull { bytes, limit } => BuildError::BatchFull {
                bytes: bytes.saturating_add(self.headers_len(message) as u64),
                limit,
            },
            other => other,
        })
    }

    fn headers_len(&self, message: &Message<'_>) -> usize {
        let own: usize = message.headers.iter().map(UserHeader::encoded_len).sum();
        match self.producer_header_slot {
            Some(ProducerHeaderSlot::Unreserved) => own + producer::header_len(),
            _ => own,
        }
    }

    fn check_batch_size(&self, bytes: usize) -> Result<(), BuildError> {
        let (bytes, limit) = (bytes as u64, self.limits.batch_bytes());
        if bytes > limit {
            return Err(BuildError::BatchFull { bytes, limit });
        }
        Ok(())
    }

    /// Appends the message's frame, leaving its timestamp delta and checksum zero.
    fn put_frame(&mut self, message: &Message<'_>, start: usize) -> Result<(), BuildError> {
        self.bytes.extend_from_slice(&[0; FRAME_HEADER_LEN]);
        self.bytes.extend_from_slice(message.payload);
        let headers_at = self.bytes.len();
        user_headers::encode_into(message.headers, &mut self.bytes);
        let value_at = match self.producer_header_slot {
            Some(ProducerHeaderSlot::Unreserved) => {
                Some(producer::reserve_producer_header(&mut self.bytes))
            }
            _ => None,
        };
        let block = &self.bytes[headers_at..];
        user_headers::check(block, &self.limits).map_err(BuildError::UserHeaders)?;
        let block_len = block.len();
        self.check_batch_size(headers_at + block_len)?;
        let index = self.count();
        let frame = &mut self.bytes[start..];
        write_at(frame, ID_POS, &message.id.to_le_bytes());
        write_at(frame, OFFSET_DELTA_POS, &index.to_le_bytes());
        write_at(
            frame,
            USER_HEADERS_LENGTH_POS,
            &(block_len as u32).to_le_bytes(),
        );
        write_at(
            frame,
            PAYLOAD_LENGTH_POS,
            &(message.payload.len() as u32).to_le_bytes(),
        );
        if let Some(at) = value_at {
            self.producer_header_slot = Some(ProducerHeaderSlot::ReservedAt(at));
        }
        Ok(())
    }

    /// Finishes a batch that has no producer header.
    ///
    /// # Errors
    /// [`BuildError::NoMessages`] if it is empty, [`BuildError::NoStamp`] if the builder reserved a producer header.
    pub fn build(self) -> Result<ProducerBatch, BuildError> {
        match self.producer_header_slot {
            None => self.finish_batch(),
            Some(_) => Err(BuildError::NoStamp),
        }
    }

    /// Finishes a batch from [`BatchBuilder::for_producer`] or [`BatchBuilder::for_transaction`], and fills in its producer
    /// header.
    ///
    /// # Errors
    /// [`BuildError::NoMessages`] if it is empty, [`BuildError::NoPlaceForStamp`] if the builder reserved no producer header.
    pub fn build_stamped(mut self, stamp: ProducerStamp) -> Result<ProducerBatch, BuildError> {
        match self.producer_header_slot {
            None => Err(BuildError::NoPlaceForStamp),
            Some(ProducerHeaderSlot::Unreserved) => Err(BuildError::NoMessages),
            Some(ProducerHeaderSlot::ReservedAt(at)) => {
                write_at(
                    &mut self.bytes,
                    at,
                    &stamp.encode_with_flags(self.producer_flags),
                );
                self.finish_batch()
            }
        }
    }

    fn finish_batch(mut self) -> Result<ProducerBatch, BuildError> {
        if self.frames.is_empty() {
            return Err(BuildError::NoMessages);
        }
        let mut checksum_input = self.finish_frames();
        let mut header = BatchHeader {
            origin_timestamp: self.min_timestamp_us,
            batch_length: self.len_bytes(),
            message_count: self.count(),
            ..BatchHeader::default()
        };
        header.batch_checksum = checksum_input.checksum(&header);
        write_at(&mut self.bytes, 0, &header.encode());
        Ok(ProducerBatch(Bytes::from(self.bytes)))
    }

    /// Fills in each frame's timestamp delta and checksum.
    fn finish_frames(&mut self) -> ChecksumInput {
        let mut checksum_input = ChecksumInput::for_frames(self.count(), self.bytes.len());
        for (at, &(start, time)) in self.frames.iter().enumerate() {
            let end = self
                .frames
                .get(at + 1)
                .map_or(self.bytes.len(), |next| next.0);
            let frame = &mut self.bytes[start..end];
            // This always fits, because `push` refuses a longer time span.
            let distance = (time - self.min_timestamp_us) as u32;
            write_at(frame, TIMESTAMP_DELTA_POS, &distance.to_le_bytes());
            let checksum = xxh3_64(&frame[CHECKSUMMED_FROM..]);
            write_at(frame, CHECKSUM_POS, &checksum.to_le_bytes());
            checksum_input.push(checksum);
        }
        checksum_input
    }
}

fn write_at(out: &mut [u8], at: usize, field: &[u8]) {
    out[at..at + field.len()].copy_from_slice(field);
}
