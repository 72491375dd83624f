//! Assembles batches frame by frame: from Kafka records, and around the payload of a packed batch.
//!
//! The frames are written here and are valid by construction, so they are hashed once and not inspected again.

use super::frame::{
    CHECKSUMMED_FROM, ID_POS, OFFSET_DELTA_POS, PAYLOAD_LENGTH_POS, TIMESTAMP_DELTA_POS,
    USER_HEADERS_LENGTH_POS,
};
use super::header::{BatchHeader, ChecksumInput};
use super::{AdmittedBatch, FRAME_HEADER_LEN, HEADER_LEN, HeaderKind, ProducerHeaderError};
use crate::wire::wire_len;
use xxhash_rust::xxh3::xxh3_64;

/// Takes the parts of frames, to store or only to measure them.
pub(crate) trait FrameSink {
    /// Bytes so far. Those of a batch include its header.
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
        let mut head = [0; FRAME_HEADER_LEN];
        head[ID_POS..OFFSET_DELTA_POS].copy_from_slice(&id.to_le_bytes());
        put_u32(&mut head, OFFSET_DELTA_POS, offset_delta);
        put_u32(&mut head, TIMESTAMP_DELTA_POS, timestamp_delta);
        let length = payload.iter().map(|part| part.len()).sum();
        put_u32(&mut head, PAYLOAD_LENGTH_POS, wire_len(length));
        self.frame_start = self.blob.len();
        self.blob.extend_from_slice(&head);
        for part in payload {
            self.blob.extend_from_slice(part);
        }
        self.headers_start = self.blob.len();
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
        assert!(self.frame_count > 0, "a batch has at least one message");
        let header = BatchHeader {
            partition_id,
            origin_timestamp,
            batch_length: self.length(),
            message_count: self.frame_count,
            ..BatchHeader::default()
        };
        // Caches count a batch by its length, so don't let it keep much unused capacity.
        if self.blob.capacity() - self.blob.len() > HEADER_LEN + self.blob.len() / 8 {
            self.blob.shrink_to_fit();
        }
        AdmittedBatch::from_assembled(header, self.blob.into(), self.checksum_input)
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
        for (kind, data) in [(HeaderKind::STRING, name), (HeaderKind::RAW, value)] {
            debug_assert!(!data.is_empty(), "readers stop at an empty field");
            self.blob.push(kind.0);
            self.blob
                .extend_from_slice(&wire_len(data.len()).to_le_bytes());
            self.blob.extend_from_slice(data);
        }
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

/// Stored bytes of a header beside its name and value.
pub(crate) const HEADER_OVERHEAD: usize = 10;

#[inline]
pub(crate) fn header_len(name: &[u8], value: &[u8]) -> usize {
    HEADER_OVERHEAD + name.len() + value.len()
}

fn put_u32(frame: &mut [u8], at: usize, value: u32) {
    frame[at..at + 4].copy_from_slice(&value.to_le_bytes());
}
