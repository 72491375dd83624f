//! The producer's side: messages in, one batch out.
//!
//! # Why are checksums computed at the end?
//!
//! A frame stores its time as a distance from the earliest message of the batch, which is only
//! known when the last one is in, and the frame's checksum covers that distance. So a push copies
//! the message to its final place, and building fills in distances and checksums in one walk.

use super::frame::{
    CHECKSUM, COVERED, FrameIter, ID, OFFSET_DELTA, PAYLOAD_LENGTH, TIMESTAMP_DELTA,
    USER_HEADERS_LENGTH,
};
use super::header::{BatchHeader, Seal};
use super::producer::{self, ProducerStamp};
use super::user_headers::{self, HeadersError, UserHeader};
use super::{FRAME_HEADER_LEN, HEADER_LEN};
use crate::limits::BatchLimits;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// A message to put into a batch.
#[derive(Clone, Copy, Debug, Default)]
pub struct Message<'a> {
    /// Chosen by the producer; zero is allowed.
    pub id: u128,
    /// The producer's time, in microseconds.
    pub origin_timestamp_us: u64,
    /// May be empty.
    pub payload: &'a [u8],
    pub headers: &'a [UserHeader<'a>],
}

/// Why a message does not go into the batch, or the batch can't be built. The builder is unchanged:
/// after [`BuildError::BatchFull`] or [`BuildError::TimeSpan`] the caller builds what there is and
/// begins another batch.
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
    #[error("the batch was begun for a producer and needs its stamp")]
    NoStamp,
    #[error("the batch was not begun for a producer and has no place for a stamp")]
    NoPlaceForStamp,
}

impl BuildError {
    /// Whether the message may go into another batch.
    pub const fn is_full(&self) -> bool {
        matches!(
            self,
            Self::BatchFull { .. } | Self::TooManyMessages { .. } | Self::TimeSpan { .. }
        )
    }
}

/// A batch as a producer sends it: it passes admission under the limits it was built with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerBatch(Bytes);

impl ProducerBatch {
    /// The batch's bytes.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The batch's bytes, for sending.
    pub fn into_bytes(self) -> Bytes {
        self.0
    }

    /// The batch's messages.
    pub fn frames(&self) -> FrameIter<'_> {
        FrameIter::new(&self.0[HEADER_LEN..], self.header().message_count)
    }

    /// Producer time of the earliest message, in microseconds.
    pub fn origin_timestamp(&self) -> u64 {
        self.header().origin_timestamp
    }

    fn header(&self) -> BatchHeader {
        // The builder always writes a whole header.
        BatchHeader::decode(&self.0).unwrap_or_default()
    }

    /// The same messages under another stamp of a producer. To a log that is another batch: it stores both, if
    /// both are sent.
    ///
    /// # Errors
    /// [`BuildError::NoPlaceForStamp`] if the batch names no producer.
    pub fn restamped(&self, stamp: ProducerStamp) -> Result<Self, BuildError> {
        let (mut header, mut frames) = (self.header(), self.frames());
        let first = frames.next().ok_or(BuildError::NoMessages)?;
        let headers_at = HEADER_LEN + FRAME_HEADER_LEN + first.payload.len();
        let value = producer::place_in(first.user_headers).ok_or(BuildError::NoPlaceForStamp)?;
        let mut bytes = self.0.to_vec();
        let flags = first.user_headers[value + producer::VALUE_LEN - 1];
        put(&mut bytes, headers_at + value, &stamp.encode_flags(flags));
        let end = headers_at + first.user_headers.len();
        let checksum = xxh3_64(&bytes[HEADER_LEN + COVERED..end]);
        put(&mut bytes, HEADER_LEN + CHECKSUM, &checksum.to_le_bytes());
        let mut seal = Seal::for_frames(header.message_count, bytes.len());
        seal.push(checksum);
        frames.for_each(|frame| seal.push(frame.checksum));
        header.batch_checksum = seal.checksum(&header);
        put(&mut bytes, 0, &header.encode());
        Ok(Self(Bytes::from(bytes)))
    }
}

/// Collects messages into a batch.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    limits: BatchLimits,
    /// A place for the header, then the frames; distances and checksums are still zero.
    bytes: Vec<u8>,
    /// Of each message: where its frame begins, and its time in microseconds.
    frames: Vec<(usize, u64)>,
    earliest: u64,
    latest: u64,
    /// Where the producer's stamp will stand, in a batch that has one.
    producer: Option<ProducerPlace>,
    /// Of the producer header.
    flags: u8,
}

/// See [`BatchBuilder::for_producer`].
#[derive(Clone, Copy, Debug)]
enum ProducerPlace {
    /// In the first frame, once there is one.
    Wanted,
    /// Its first byte.
    At(usize),
}

impl BatchBuilder {
    pub fn new(limits: BatchLimits) -> Self {
        Self {
            limits,
            bytes: vec![0; HEADER_LEN],
            frames: Vec::new(),
            earliest: u64::MAX,
            latest: 0,
            producer: None,
            flags: 0,
        }
    }

    /// A batch with room for a producer's stamp, which [`BatchBuilder::build_stamped`] fills in: epoch and sequence may change
    /// while messages gather.
    pub fn for_producer(limits: BatchLimits) -> Self {
        Self::with_flags(limits, 0)
    }

    /// As [`BatchBuilder::for_producer`], for a batch that is part of a transaction.
    pub fn for_transaction(limits: BatchLimits) -> Self {
        Self::with_flags(limits, producer::TRANSACTIONAL)
    }

    pub(super) fn with_flags(limits: BatchLimits, flags: u8) -> Self {
        Self {
            flags,
            producer: Some(ProducerPlace::Wanted),
            ..Self::new(limits)
        }
    }

    /// Gathers in memory that was used before, before the first message.
    #[must_use]
    pub fn in_memory_of(mut self, mut buffer: Vec<u8>) -> Self {
        if self.is_empty() {
            buffer.clear();
            buffer.extend_from_slice(&self.bytes);
            self.bytes = buffer;
        }
        self
    }

    /// Makes room for so many bytes and messages ahead, as far as the limits go: a batch that grows by itself is copied several
    /// times.
    #[must_use]
    pub fn expecting(mut self, bytes: u64, messages: u32) -> Self {
        let bytes = bytes.min(self.limits.batch_bytes());
        let bytes = usize::try_from(bytes).unwrap_or(0);
        self.bytes.reserve(bytes.saturating_sub(self.bytes.len()));
        let messages = messages.min(self.limits.max_messages);
        self.frames.reserve(messages as usize);
        self
    }

    /// Bytes that the batch would have now.
    pub fn len_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Messages so far.
    pub fn count(&self) -> u32 {
        // Fits: a push beyond a limit that is a u32 is refused.
        u32::try_from(self.frames.len()).unwrap_or(u32::MAX)
    }

    /// Whether there is no message yet.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Adds a message.
    ///
    /// # Errors
    /// The limit that the message would break; nothing has changed then.
    pub fn push(&mut self, message: Message<'_>) -> Result<(), BuildError> {
        let time = message.origin_timestamp_us;
        let (earliest, latest) = (self.earliest.min(time), self.latest.max(time));
        self.check_room(&message, latest - earliest)?;
        let start = self.bytes.len();
        match self.put_frame(&message, start) {
            Ok(()) => {
                self.frames.push((start, time));
                (self.earliest, self.latest) = (earliest, latest);
                Ok(())
            }
            Err(error) => {
                self.bytes.truncate(start);
                Err(error)
            }
        }
    }

    /// What can be said before anything is copied.
    fn check_room(&self, message: &Message<'_>, span_us: u64) -> Result<(), BuildError> {
        if self.count() >= self.limits.max_messages {
            return Err(BuildError::TooManyMessages {
                limit: self.limits.max_messages,
            });
        }
        if span_us > u64::from(u32::MAX) {
            return Err(BuildError::TimeSpan { span_us });
        }
        let least = (self.bytes.len() + FRAME_HEADER_LEN).saturating_add(message.payload.len());
        // The same number as is found for one that just fits without its headers.
        self.check_bytes(least).map_err(|full| match full {
            BuildError::BatchFull { bytes, limit } => BuildError::BatchFull {
                bytes: bytes.saturating_add(self.headers_len(message) as u64),
                limit,
            },
            other => other,
        })
    }

    fn headers_len(&self, message: &Message<'_>) -> usize {
        let own: usize = message.headers.iter().map(UserHeader::encoded_len).sum();
        match self.producer {
            Some(ProducerPlace::Wanted) => own + producer::header_len(),
            _ => own,
        }
    }

    fn check_bytes(&self, bytes: usize) -> Result<(), BuildError> {
        let (bytes, limit) = (bytes as u64, self.limits.batch_bytes());
        if bytes > limit {
            return Err(BuildError::BatchFull { bytes, limit });
        }
        Ok(())
    }

    /// Copies the message to its place, without distance and checksum.
    fn put_frame(&mut self, message: &Message<'_>, start: usize) -> Result<(), BuildError> {
        self.bytes.extend_from_slice(&[0; FRAME_HEADER_LEN]);
        self.bytes.extend_from_slice(message.payload);
        let headers_at = self.bytes.len();
        user_headers::encode_into(message.headers, &mut self.bytes);
        let place = match self.producer {
            Some(ProducerPlace::Wanted) => Some(producer::reserve(&mut self.bytes)),
            _ => None,
        };
        let block = &self.bytes[headers_at..];
        user_headers::check(block, &self.limits).map_err(BuildError::UserHeaders)?;
        let block_len = block.len();
        self.check_bytes(headers_at + block_len)?;
        let index = self.count();
        let frame = &mut self.bytes[start..];
        put(frame, ID, &message.id.to_le_bytes());
        put(frame, OFFSET_DELTA, &index.to_le_bytes());
        put(
            frame,
            USER_HEADERS_LENGTH,
            &(block_len as u32).to_le_bytes(),
        );
        put(
            frame,
            PAYLOAD_LENGTH,
            &(message.payload.len() as u32).to_le_bytes(),
        );
        if let Some(at) = place {
            self.producer = Some(ProducerPlace::At(at));
        }
        Ok(())
    }

    /// Closes the batch.
    ///
    /// # Errors
    /// [`BuildError::NoMessages`] without a message, [`BuildError::NoStamp`] if it was begun for a producer.
    pub fn build(self) -> Result<ProducerBatch, BuildError> {
        match self.producer {
            None => self.close(),
            Some(_) => Err(BuildError::NoStamp),
        }
    }

    /// Closes a batch that was begun with [`BatchBuilder::for_producer`].
    ///
    /// # Errors
    /// [`BuildError::NoMessages`] without a message, [`BuildError::NoPlaceForStamp`] if it was not begun for a producer.
    pub fn build_stamped(mut self, stamp: ProducerStamp) -> Result<ProducerBatch, BuildError> {
        match self.producer {
            None => Err(BuildError::NoPlaceForStamp),
            Some(ProducerPlace::Wanted) => Err(BuildError::NoMessages),
            Some(ProducerPlace::At(at)) => {
                put(&mut self.bytes, at, &stamp.encode_flags(self.flags));
                self.close()
            }
        }
    }

    fn close(mut self) -> Result<ProducerBatch, BuildError> {
        if self.frames.is_empty() {
            return Err(BuildError::NoMessages);
        }
        let mut seal = self.close_frames();
        let mut header = BatchHeader {
            origin_timestamp: self.earliest,
            batch_length: self.len_bytes(),
            message_count: self.count(),
            ..BatchHeader::default()
        };
        header.batch_checksum = seal.checksum(&header);
        put(&mut self.bytes, 0, &header.encode());
        Ok(ProducerBatch(Bytes::from(self.bytes)))
    }

    /// Fills in each frame's distance from the earliest message and its checksum.
    fn close_frames(&mut self) -> Seal {
        let mut seal = Seal::for_frames(self.count(), self.bytes.len());
        for (at, &(start, time)) in self.frames.iter().enumerate() {
            let end = self
                .frames
                .get(at + 1)
                .map_or(self.bytes.len(), |next| next.0);
            let frame = &mut self.bytes[start..end];
            // Fits: a push that spans more was refused.
            let distance = (time - self.earliest) as u32;
            put(frame, TIMESTAMP_DELTA, &distance.to_le_bytes());
            let checksum = xxh3_64(&frame[COVERED..]);
            put(frame, CHECKSUM, &checksum.to_le_bytes());
            seal.push(checksum);
        }
        seal
    }
}

fn put(out: &mut [u8], at: usize, field: &[u8]) {
    out[at..at + field.len()].copy_from_slice(field);
}
