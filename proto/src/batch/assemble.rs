//! Batches that the server assembles from another protocol's records.
//!
//! The frames are written here and are valid by construction, so they are hashed once and not inspected again.

use super::frame::{
    CHECKSUMMED_FROM, OFFSET_DELTA, PAYLOAD_LENGTH, TIMESTAMP_DELTA, USER_HEADERS_LENGTH,
};
use super::header::{BatchHeader, ChecksumInput};
use super::{AdmittedBatch, FRAME_HEADER_LEN, HEADER_LEN, HeaderKind, ProducerHeaderError};
use crate::wire::wire_len;
use xxhash_rust::xxh3::xxh3_64;

/// Builds a batch frame by frame: for each, call `begin`, `header` any number of times, then `end`. The caller enforces the
/// size limits.
pub(crate) struct Assembler {
    blob: Vec<u8>,
    seal: ChecksumInput,
    count: u32,
    frame_at: usize,
    headers_at: usize,
}

impl Assembler {
    pub fn with_capacity(messages: u32, bytes: usize) -> Self {
        Self {
            blob: Vec::with_capacity(bytes),
            seal: ChecksumInput::for_frames(messages, bytes),
            count: 0,
            frame_at: 0,
            headers_at: 0,
        }
    }

    /// Bytes of the batch so far, including its header.
    pub fn batch_length(&self) -> u64 {
        (HEADER_LEN + self.blob.len()) as u64
    }

    pub fn begin(&mut self, timestamp_delta: u32, payload: &[u8]) {
        let mut head = [0; FRAME_HEADER_LEN];
        put(&mut head, OFFSET_DELTA, self.count);
        put(&mut head, TIMESTAMP_DELTA, timestamp_delta);
        put(&mut head, PAYLOAD_LENGTH, wire_len(payload.len()));
        self.frame_at = self.blob.len();
        self.blob.extend_from_slice(&head);
        self.blob.extend_from_slice(payload);
        self.headers_at = self.blob.len();
    }

    /// Adds a header with a string name and a raw value. Neither may be empty.
    pub fn header(&mut self, name: &[u8], value: &[u8]) {
        for (kind, data) in [(HeaderKind::STRING, name), (HeaderKind::RAW, value)] {
            debug_assert!(!data.is_empty(), "readers stop at an empty field");
            self.blob.push(kind.0);
            self.blob
                .extend_from_slice(&wire_len(data.len()).to_le_bytes());
            self.blob.extend_from_slice(data);
        }
    }

    pub fn end(&mut self) {
        let headers = wire_len(self.blob.len() - self.headers_at);
        let frame = &mut self.blob[self.frame_at..];
        put(frame, USER_HEADERS_LENGTH, headers);
        let checksum = xxh3_64(&frame[CHECKSUMMED_FROM..]);
        frame[..CHECKSUMMED_FROM].copy_from_slice(&checksum.to_le_bytes());
        self.seal.push(checksum);
        self.count += 1;
    }

    pub fn finish(
        mut self,
        partition_id: u64,
        origin_timestamp: u64,
    ) -> Result<AdmittedBatch, ProducerHeaderError> {
        assert!(self.count > 0, "a batch has at least one message");
        let header = BatchHeader {
            partition_id,
            origin_timestamp,
            batch_length: self.batch_length(),
            message_count: self.count,
            ..BatchHeader::default()
        };
        // Caches count a batch by its length, so don't let it keep much unused capacity.
        if self.blob.capacity() - self.blob.len() > HEADER_LEN + self.blob.len() / 8 {
            self.blob.shrink_to_fit();
        }
        AdmittedBatch::assembled(header, self.blob.into(), self.seal)
    }
}

fn put(frame: &mut [u8], at: usize, value: u32) {
    frame[at..at + 4].copy_from_slice(&value.to_le_bytes());
}
