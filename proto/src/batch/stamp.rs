//! Stamped batches, whose offset and timestamp are assigned and whose bytes are final.
//!
//! A follower and a recovering replica run the same full check, [`StampedBatch::verify`]: header, frame structure, frame and
//! batch checksums, and partition. Configured limits are not checked, only the hard maximum size: an operator may have lowered
//! them since, and committed batches must stay readable.

use super::frame::{FrameIter, Frames};
use super::header::{BatchHeader, ChecksumInput};
use super::marker::Marker;
use super::producer::{CONTROL_FLAG, ProducerStamp, StampWithFlags, TRANSACTIONAL_FLAG};
use super::{BatchPrefix, HEADER_LEN, TilingError};
use bytes::Bytes;

/// Why bytes are not a valid stamped batch.
///
/// The same bytes always give the same error. On a follower it means a broken peer; in recovery, a corrupt or torn file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    #[error("{len} bytes are fewer than a batch header's 256")]
    TooShort { len: usize },
    #[error("batch_length {batch_length} is less than a batch header's 256")]
    LengthBelowHeader { batch_length: u64 },
    #[error("batch_length is {batch_length}, {given} bytes are there")]
    LengthMismatch { batch_length: u64, given: u64 },
    #[error("batch of {batch_length} bytes, no batch is longer than {ceiling}")]
    TooLarge { batch_length: u64, ceiling: u64 },
    #[error("reserved header byte {at} is {value:#04x}, not zero")]
    Reserved { at: usize, value: u8 },
    #[error("message_count is zero")]
    NoMessages,
    #[error("{message_count} messages from offset {base_offset} would overflow the offset range")]
    OffsetOverflow {
        base_offset: u64,
        message_count: u32,
    },
    #[error(transparent)]
    Tiling(#[from] TilingError),
    #[error("frame {index}: offset_delta is {found}, not the frame's index")]
    OffsetDelta { index: u32, found: u32 },
    #[error("frame {index}: stored checksum {stored:#018x}, computed {computed:#018x}")]
    FrameChecksum {
        index: u32,
        stored: u64,
        computed: u64,
    },
    #[error("stored batch checksum {stored:#018x}, computed {computed:#018x}")]
    BatchChecksum { stored: u64, computed: u64 },
    #[error("batch of partition {found}, expected {expected}")]
    WrongPartition { expected: u64, found: u64 },
    #[error("base_offset is {found}, expected {expected}")]
    WrongOffset { expected: u64, found: u64 },
    #[error("base_timestamp {found} is before the last one, {last}")]
    TimeBackwards { last: u64, found: u64 },
}

/// An immutable batch with its offset and append timestamp assigned. Cheap to clone.
///
/// The header and the frames (the blob) are separate buffers, so that stamping need not copy the frames out of the receive
/// buffer; a vectored write joins them. The frames always fill the blob exactly.
#[derive(Clone)]
pub struct StampedBatch {
    prefix: BatchPrefix,
    header_bytes: Bytes,
    blob: Bytes,
    /// Header and blob as one buffer, if they arrived that way.
    contiguous_bytes: Option<Bytes>,
}

impl PartialEq for StampedBatch {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for StampedBatch {}

/// Prints only the header: payloads may be large, and must not end up in log output.
impl std::fmt::Debug for StampedBatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("StampedBatch").field(self.header()).finish()
    }
}

impl StampedBatch {
    /// Joins a final header with a blob whose structure is already validated.
    pub(super) fn from_stamped(header: BatchHeader, blob: Bytes) -> Self {
        Self {
            prefix: BatchPrefix::of(header, &blob),
            header_bytes: Bytes::copy_from_slice(&header.encode()),
            blob,
            contiguous_bytes: None,
        }
    }

    /// Fully verifies one batch of the given partition, from a peer or a file. The caller checks that it continues the previous
    /// batch, with [`StampedBatch::verify_chain`].
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify(bytes: Bytes, partition_id: u64) -> Result<Self, BatchError> {
        let batch = Self::verify_unbound(bytes)?;
        let found = batch.header().partition_id;
        if found != partition_id {
            return Err(BatchError::WrongPartition {
                expected: partition_id,
                found,
            });
        }
        Ok(batch)
    }

    /// As [`StampedBatch::verify`], but accepts any partition id.
    ///
    /// # Errors
    /// The first check that fails.
    #[inline]
    pub fn verify_unbound(bytes: Bytes) -> Result<Self, BatchError> {
        let prefix = decode_prefix_and_check_length(&bytes)?;
        let (header, blob) = (prefix.header(), &bytes[HEADER_LEN..]);
        if header.message_count == 1 {
            let mut of_frame = 0;
            verify_frames(&prefix, blob, |checksum| of_frame = checksum)?;
            compare_checksum(header, header.checksum_with(of_frame))?;
        } else {
            verify_blob(&prefix, blob)?;
        }
        Ok(Self::from_checked(prefix, bytes))
    }

    /// Parses bytes that were verified earlier, such as cached ones. Checks the header and the frame structure, but no
    /// checksum.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn from_contiguous(bytes: Bytes) -> Result<Self, BatchError> {
        let prefix = decode_prefix_and_check_length(&bytes)?;
        for frame in Frames::new(&bytes[HEADER_LEN..], prefix.header().message_count) {
            frame?;
        }
        Ok(Self::from_checked(prefix, bytes))
    }

    #[inline]
    fn from_checked(prefix: BatchPrefix, bytes: Bytes) -> Self {
        Self {
            prefix,
            header_bytes: bytes.slice(..HEADER_LEN),
            blob: bytes.slice(HEADER_LEN..),
            contiguous_bytes: Some(bytes),
        }
    }

    /// Checks that this batch continues the log: it begins at `expected_offset`, and its timestamp is not before
    /// `last_timestamp`.
    ///
    /// # Errors
    /// [`BatchError::WrongOffset`] or [`BatchError::TimeBackwards`].
    pub fn verify_chain(
        &self,
        expected_offset: u64,
        last_timestamp: u64,
    ) -> Result<(), BatchError> {
        self.header().verify_chain(expected_offset, last_timestamp)
    }

    pub fn header(&self) -> &BatchHeader {
        self.prefix.header()
    }

    /// The header and the span.
    pub fn prefix(&self) -> &BatchPrefix {
        &self.prefix
    }

    /// Header bytes and blob, to write one after the other.
    pub fn parts(&self) -> (&Bytes, &Bytes) {
        (&self.header_bytes, &self.blob)
    }

    /// Bytes of the batch, header included.
    #[expect(clippy::len_without_is_empty, reason = "a batch has at least a header")]
    pub fn len(&self) -> u64 {
        self.header().batch_length
    }

    pub fn partition_id(&self) -> u64 {
        self.header().partition_id
    }

    /// The first offset of the batch's span.
    pub fn base_offset(&self) -> u64 {
        self.header().base_offset
    }

    /// The offset after the batch's span.
    pub fn next_offset(&self) -> u64 {
        self.prefix.next_offset()
    }

    /// The number of offsets that the batch takes, at least 1.
    pub fn span(&self) -> u32 {
        self.prefix.span()
    }

    /// Whether the batch is one frame that stands for all of its messages.
    pub fn is_packed(&self) -> bool {
        self.prefix.is_packed()
    }

    /// The checksum by which [`AdmittedBatch::is_retry_of`](super::AdmittedBatch::is_retry_of) recognizes a retry of this batch.
    pub fn retry_checksum(&self) -> u64 {
        let packed = self.packed().ok().flatten();
        let sent = packed.and_then(|packed| packed.plain_checksum());
        sent.unwrap_or(self.header().batch_checksum)
    }

    /// The append timestamp that the leader assigned, in microseconds.
    pub fn base_timestamp(&self) -> u64 {
        self.header().base_timestamp
    }

    /// Frames in the batch, at least 1. To count offsets, use [`StampedBatch::span`].
    pub fn message_count(&self) -> u32 {
        self.header().message_count
    }

    /// Iterates over the messages of a plain batch, or yields the one frame of a packed batch.
    pub fn frames(&self) -> FrameIter<'_> {
        FrameIter::new(&self.blob, self.header().message_count)
    }

    /// The idempotent producer's id, epoch and first sequence; `None` if the batch has no producer header that this release can
    /// decode.
    pub fn producer(&self) -> Option<ProducerStamp> {
        self.producer_header().map(|(stamp, _)| stamp)
    }

    /// Whether the batch belongs to a transaction, as data or as its marker. Also true for a filler.
    pub fn is_transactional(&self) -> bool {
        self.producer_header().is_some_and(|(_, flags)| flags != 0)
    }

    /// The transaction marker, if this is a control batch. Applications must not see those.
    pub fn marker(&self) -> Option<Marker> {
        Marker::from_frames(self.frames())
    }

    pub(crate) fn producer_header(&self) -> Option<StampWithFlags> {
        ProducerStamp::from_frames(self.frames(), TRANSACTIONAL_FLAG | CONTROL_FLAG).ok()?
    }

    /// The batch in one buffer. Copies if header and blob are separate, as after stamping; otherwise shares the bytes.
    pub fn to_contiguous(&self) -> Bytes {
        if let Some(whole) = &self.contiguous_bytes {
            return whole.clone();
        }
        let mut out = Vec::with_capacity(HEADER_LEN + self.blob.len());
        out.extend_from_slice(&self.header_bytes);
        out.extend_from_slice(&self.blob);
        Bytes::from(out)
    }
}

impl BatchHeader {
    /// As [`StampedBatch::verify_chain`], for a scan that reads only headers.
    ///
    /// # Errors
    /// [`BatchError::WrongOffset`] or [`BatchError::TimeBackwards`].
    pub fn verify_chain(
        &self,
        expected_offset: u64,
        last_timestamp: u64,
    ) -> Result<(), BatchError> {
        if self.base_offset != expected_offset {
            return Err(BatchError::WrongOffset {
                expected: expected_offset,
                found: self.base_offset,
            });
        }
        if self.base_timestamp < last_timestamp {
            return Err(BatchError::TimeBackwards {
                last: last_timestamp,
                found: self.base_timestamp,
            });
        }
        Ok(())
    }
}

/// Decodes and validates the header and the span, and checks that `bytes` has exactly the batch's length.
#[inline]
fn decode_prefix_and_check_length(bytes: &[u8]) -> Result<BatchPrefix, BatchError> {
    let header = BatchHeader::decode_checked(bytes)?;
    let given = bytes.len() as u64;
    if header.batch_length != given {
        return Err(BatchError::LengthMismatch {
            batch_length: header.batch_length,
            given,
        });
    }
    BatchPrefix::of(header, &bytes[HEADER_LEN..]).checked()
}

/// Verifies the header, the frame structure, and the frame and batch checksums.
pub(super) fn verify_batch(bytes: &[u8]) -> Result<(BatchHeader, ChecksumInput), BatchError> {
    let prefix = decode_prefix_and_check_length(bytes)?;
    Ok((
        *prefix.header(),
        verify_blob(&prefix, &bytes[HEADER_LEN..])?,
    ))
}

fn verify_blob(prefix: &BatchPrefix, blob: &[u8]) -> Result<ChecksumInput, BatchError> {
    let header = prefix.header();
    let mut input = ChecksumInput::for_frames(header.message_count, blob.len());
    verify_frames(prefix, blob, |checksum| input.push(checksum))?;
    compare_checksum(header, input.checksum(header))?;
    Ok(input)
}

fn compare_checksum(header: &BatchHeader, computed: u64) -> Result<(), BatchError> {
    match header.batch_checksum {
        stored if stored == computed => Ok(()),
        stored => Err(BatchError::BatchChecksum { stored, computed }),
    }
}

/// Calls `verified` with each frame's checksum.
fn verify_frames(
    prefix: &BatchPrefix,
    blob: &[u8],
    mut verified: impl FnMut(u64),
) -> Result<(), BatchError> {
    for (index, frame) in (0..).zip(Frames::new(blob, prefix.header().message_count)) {
        let frame = frame?;
        if frame.offset_delta != index && !prefix.is_packed() {
            let found = frame.offset_delta;
            return Err(BatchError::OffsetDelta { index, found });
        }
        let (stored, computed) = (frame.checksum, frame.computed_checksum());
        if stored != computed {
            return Err(BatchError::FrameChecksum {
                index,
                stored,
                computed,
            });
        }
        verified(stored);
    }
    Ok(())
}

/// The length of the batch at the start of `bytes`, which must hold at least its header.
///
/// # Errors
/// As [`BatchHeader::decode_checked`].
pub fn peek_length(bytes: &[u8]) -> Result<u64, BatchError> {
    BatchHeader::decode_checked(bytes).map(|header| header.batch_length)
}

/// Splits concatenated batches by the lengths in their headers. Each item is one whole batch, not yet verified. The iterator
/// ends after the first error.
pub fn split_batches(bytes: Bytes) -> SplitBatches {
    SplitBatches { rest: bytes }
}

/// The iterator that [`split_batches`] returns.
#[derive(Clone, Debug)]
pub struct SplitBatches {
    rest: Bytes,
}

impl SplitBatches {
    /// The bytes that are not split off yet. Empty after an error.
    pub fn rest(&self) -> &Bytes {
        &self.rest
    }

    fn split_next_batch(&mut self) -> Result<Bytes, BatchError> {
        let batch_length = peek_length(&self.rest)?;
        match usize::try_from(batch_length) {
            Ok(length) if length <= self.rest.len() => Ok(self.rest.split_to(length)),
            _ => Err(BatchError::LengthMismatch {
                batch_length,
                given: self.rest.len() as u64,
            }),
        }
    }
}

impl Iterator for SplitBatches {
    type Item = Result<Bytes, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let item = self.split_next_batch();
        if item.is_err() {
            self.rest.clear();
        }
        Some(item)
    }
}
