//! The frames encoding: a native batch, compressed.
//!
//! Until compaction rewrites the batch (see `runs`), it expands to one piece: the plain batch that was admitted within its topic's limit.

use super::{Codec, Encoding, Inflater, Packed, PackedError, PackedRecord, Wrapper};
use crate::batch::frame::{CHECKSUMMED_FROM, Frames};
use crate::batch::header::ChecksumInput;
use crate::batch::{
    AdmittedBatch, BatchHeader, HEADER_LEN, PACKED_MESSAGE_ID, PRODUCER_HEADER_KEY, StampedBatch,
    user_headers,
};
use crate::limits::DEFAULT_MAX_BATCH_BYTES;

impl AdmittedBatch {
    /// The packed form of this batch; `None` if that is no smaller, or the batch is not a native producer's.
    pub(crate) fn compressed(
        &self,
        codec: Codec,
        (max_timestamp_ms, log_append_time): (i64, bool),
    ) -> Option<Self> {
        if self.is_packed() || self.marker().is_some() || self.restored_timestamp().is_some() {
            return None;
        }
        let (first, origin_timestamp) = (self.frames().next()?, self.header().origin_timestamp);
        let producer = user_headers::find(first.user_headers, PRODUCER_HEADER_KEY);
        let wrapper = Wrapper {
            record: PackedRecord {
                encoding: Encoding::Frames as u8,
                codec: codec as u8,
                records: self.message_count(),
                skip: 0,
                plain_length: self.batch_length(),
                max_timestamp_ms,
                log_append_time,
                plain_checksum: Some(self.sent_checksum()?),
            },
            producer: producer.map(|header| header.value),
            partition_id: self.partition_id(),
            origin_timestamp,
        };
        let mut frames = Vec::with_capacity(self.header().blob_length() as usize);
        for frame in self.frames() {
            // Checksums do not compress.
            frames.extend_from_slice(&[0; CHECKSUMMED_FROM]);
            frames.extend_from_slice(frame.checksummed_bytes);
        }
        let payload = codec.compress(&frames)?;
        drop(frames);
        (wrapper.batch_length(payload.len()) < self.batch_length())
            .then(|| wrapper.wrap(&[&payload]).ok())?
    }
}

pub(crate) fn expand(batch: &StampedBatch, packed: &Packed) -> Result<StampedBatch, PackedError> {
    let codec = packed.codec.ok_or(PackedError::Mismatch("codec"))?;
    let length = packed.plain_length() - HEADER_LEN as u64;
    let mut blob = Inflater::new(codec, packed.payload.clone(), length)
        .and_then(|inflater| inflater.read_all(length.min(DEFAULT_MAX_BATCH_BYTES) as usize))
        .map_err(PackedError::payload)?;
    blob.shrink_to_fit();
    let mut checksum_input = restore_checksums(&mut blob, packed.records())?;
    if blob.len() as u64 != length {
        return Err(PackedError::Mismatch("plain length"));
    }
    let sent = BatchHeader {
        origin_timestamp: batch.header().origin_timestamp,
        batch_length: packed.plain_length(),
        message_count: packed.records(),
        ..BatchHeader::default()
    };
    if packed.plain_checksum() != Some(checksum_input.checksum(&sent)) {
        return Err(PackedError::Mismatch("plain checksum"));
    }
    let header = BatchHeader {
        partition_id: batch.partition_id(),
        ..sent
    };
    AdmittedBatch::from_assembled(header, blob.into(), checksum_input)
        .map_err(PackedError::payload)?
        .stamp(batch.base_offset(), batch.base_timestamp())
        .map_err(|(error, _)| PackedError::payload(error))
}

/// Recomputes the zeroed frame checksums, and checks that `count` plain frames fill the blob.
fn restore_checksums(blob: &mut [u8], count: u32) -> Result<ChecksumInput, PackedError> {
    let (mut checksum_input, mut at) = (ChecksumInput::for_frames(count, blob.len()), 0);
    for index in 0..count {
        let frame = Frames::new(&blob[at..], 1).next().and_then(Result::ok);
        let frame = frame
            .filter(|frame| frame.offset_delta == index)
            .filter(|frame| index > 0 || frame.id != PACKED_MESSAGE_ID)
            .ok_or_else(|| PackedError::payload(format_args!("frame {index} is malformed")))?;
        let (checksum, len) = (frame.computed_checksum(), frame.len_bytes());
        blob[at..at + CHECKSUMMED_FROM].copy_from_slice(&checksum.to_le_bytes());
        checksum_input.push(checksum);
        at += len;
    }
    (at == blob.len())
        .then_some(checksum_input)
        .ok_or(PackedError::Mismatch("record count"))
}
