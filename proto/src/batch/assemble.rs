//! Assembles batches frame by frame: from Kafka records or other frames, and around the payload of a packed batch.
//!
//! The frames are written here and are valid by construction, so they are hashed once and not inspected again.

use super::frame::{
    CHECKSUMMED_FROM, ID_POS, OFFSET_DELTA_POS, PAYLOAD_LENGTH_POS, TIMESTAMP_DELTA_POS,
    USER_HEADERS_LENGTH_POS,
};
use super::header::{BatchHeader, ChecksumInput};
use super::{
    AdmittedBatch, FRAME_HEADER_LEN, FrameView, HEADER_LEN, HeaderKind, ProducerHeaderError,
    StampedBatch,
};
use crate::wire::wire_len;
use crate::xxh3::xxh3_64;

/// Receives the parts of frames, to write them or only to count their bytes.
pub(crate) trait FrameSink {
    /// The bytes so far. An [`Assembler`] includes the batch header.
    fn length(&self) -> u64;

    fn begin_frame(&mut self, timestamp_delta: u32, payload: &[u8]);

    /// Adds a header with a string name and a raw value. Neither may be empty.
    fn add_header(&mut self, name: &[u8], value: &[u8]);
}

/// Builds a batch frame by frame: for each, call `begin_frame`, `add_header` any number of times, then `end_frame`. The caller
/// enforces the size limits.
pub(crate) struct Assembler {
    blob: Vec<u8>,
    checksum_input: ChecksumInput,
    frame_count: u32,
    frame_start: usize,
    headers_start: usize,
}

impl Assembler {
    pub fn with_capacity(messages: u32, bytes: usize) -> Self {
        Self {
            blob: Vec::with_capacity(bytes),
            checksum_input: ChecksumInput::for_frames(messages, bytes),
            frame_count: 0,
            frame_start: 0,
            headers_start: 0,
        }
    }

    /// As [`FrameSink::begin_frame`], with every field of the frame, and the payload in parts.
    #[inline]
    pub fn begin_frame_with(
        &mut self,
        id: u128,
        offset_delta: u32,
        timestamp_delta: u32,
        payload: &[&[u8]],
    ) {
        self.frame_start = self.blob.len();
        begin_frame(&mut self.blob, id, offset_delta, timestamp_delta, payload);
        self.headers_start = self.blob.len();
    }

    /// Adds a whole frame, with its position here as its offset delta.
    pub fn copy_frame(&mut self, frame: &FrameView<'_>) {
        let (index, payload) = (self.frame_count, [frame.payload]);
        self.begin_frame_with(frame.id, index, frame.timestamp_delta, &payload);
        self.blob.extend_from_slice(frame.user_headers);
        self.end_frame();
    }

    pub fn end_frame(&mut self) {
        let headers = wire_len(self.blob.len() - self.headers_start);
        let frame = &mut self.blob[self.frame_start..];
        put_u32(frame, USER_HEADERS_LENGTH_POS, headers);
        let checksum = xxh3_64(&frame[CHECKSUMMED_FROM..]);
        frame[..CHECKSUMMED_FROM].copy_from_slice(&checksum.to_le_bytes());
        self.checksum_input.push(checksum);
        self.frame_count += 1;
    }

    pub fn finish(
        mut self,
        partition_id: u64,
        origin_timestamp: u64,
    ) -> Result<AdmittedBatch, ProducerHeaderError> {
        let header = self.close(BatchHeader {
            partition_id,
            origin_timestamp,
            ..BatchHeader::default()
        });
        AdmittedBatch::from_assembled(header, self.blob.into(), self.checksum_input)
    }

    /// The batch at `base_offset`, with the partition and both timestamps of `like`. The caller knows that its offsets don't
    /// overflow.
    pub fn finish_at(mut self, like: &BatchHeader, base_offset: u64) -> StampedBatch {
        let mut header = self.close(BatchHeader {
            base_offset,
            ..*like
        });
        header.batch_checksum = self.checksum_input.checksum(&header);
        StampedBatch::from_stamped(header, self.blob.into())
    }

    /// Returns `header` with the batch's length and frame count.
    fn close(&mut self, header: BatchHeader) -> BatchHeader {
        assert!(self.frame_count > 0, "a batch has at least one message");
        // Caches count a batch by its length, so don't let it keep much unused capacity.
        if self.blob.capacity() - self.blob.len() > HEADER_LEN + self.blob.len() / 8 {
            self.blob.shrink_to_fit();
        }
        BatchHeader {
            batch_length: self.length(),
            message_count: self.frame_count,
            ..header
        }
    }
}

impl FrameSink for Assembler {
    fn length(&self) -> u64 {
        (HEADER_LEN + self.blob.len()) as u64
    }

    fn begin_frame(&mut self, timestamp_delta: u32, payload: &[u8]) {
        self.begin_frame_with(0, self.frame_count, timestamp_delta, &[payload]);
    }

    fn add_header(&mut self, name: &[u8], value: &[u8]) {
        put_header(
            &mut self.blob,
            (HeaderKind::STRING, name),
            (HeaderKind::RAW, value),
        );
    }
}

/// Appends a frame's header and payload. Its checksum and the length of its user headers are zero.
#[inline]
fn begin_frame(
    out: &mut Vec<u8>,
    id: u128,
    offset_delta: u32,
    timestamp_delta: u32,
    payload: &[&[u8]],
) {
    let mut head = [0; FRAME_HEADER_LEN];
    head[ID_POS..OFFSET_DELTA_POS].copy_from_slice(&id.to_le_bytes());
    put_u32(&mut head, OFFSET_DELTA_POS, offset_delta);
    put_u32(&mut head, TIMESTAMP_DELTA_POS, timestamp_delta);
    let length = payload.iter().map(|part| part.len()).sum();
    put_u32(&mut head, PAYLOAD_LENGTH_POS, wire_len(length));
    out.extend_from_slice(&head);
    for part in payload {
        out.extend_from_slice(part);
    }
}

/// Appends `frame` with a zero checksum, another offset delta, and the user headers that `put_headers` appends.
pub(crate) fn put_frame(
    out: &mut Vec<u8>,
    frame: &FrameView<'_>,
    offset_delta: u32,
    put_headers: impl FnOnce(&mut Vec<u8>),
) {
    let frame_start = out.len();
    begin_frame(
        out,
        frame.id,
        offset_delta,
        frame.timestamp_delta,
        &[frame.payload],
    );
    let headers_start = out.len();
    put_headers(out);
    let headers = wire_len(out.len() - headers_start);
    put_u32(&mut out[frame_start..], USER_HEADERS_LENGTH_POS, headers);
}

#[inline]
pub(crate) fn put_header(out: &mut Vec<u8>, key: (HeaderKind, &[u8]), value: (HeaderKind, &[u8])) {
    for (kind, data) in [key, value] {
        debug_assert!(!data.is_empty(), "readers stop at an empty field");
        out.push(kind.0);
        out.extend_from_slice(&wire_len(data.len()).to_le_bytes());
        out.extend_from_slice(data);
    }
}

/// Counts the bytes that an [`Assembler`] would write.
#[derive(Default)]
pub(crate) struct Measure(usize);

impl FrameSink for Measure {
    #[inline]
    fn length(&self) -> u64 {
        self.0 as u64
    }

    #[inline]
    fn begin_frame(&mut self, _timestamp_delta: u32, payload: &[u8]) {
        self.0 += FRAME_HEADER_LEN + payload.len();
    }

    #[inline]
    fn add_header(&mut self, name: &[u8], value: &[u8]) {
        self.0 += header_len(name, value);
    }
}

/// Stored bytes of a user header in addition to its name and value.
pub(crate) const HEADER_OVERHEAD: usize = 10;

#[inline]
pub(crate) fn header_len(name: &[u8], value: &[u8]) -> usize {
    HEADER_OVERHEAD + name.len() + value.len()
}

fn put_u32(frame: &mut [u8], at: usize, value: u32) {
    frame[at..at + 4].copy_from_slice(&value.to_le_bytes());
}
