//! Reassembles batches from the buffers that a read returns.

use super::frame::Frames;
use super::{BatchError, BatchHeader, BatchPrefix, HEADER_LEN, StampedBatch};
use bytes::Bytes;

/// Parses already verified batches from the concatenation of `pieces`. Copies only a header or blob that spans several pieces.
///
/// # Errors
/// The first structural fault; checksums are not compared.
pub fn batches_in(pieces: &[Bytes]) -> Result<Vec<StampedBatch>, BatchError> {
    let mut rest: Vec<Bytes> = pieces.iter().rev().cloned().collect();
    rest.retain(|piece| !piece.is_empty());
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let header = BatchHeader::decode_checked(&take_bytes(&mut rest, HEADER_LEN))?;
        let blob = take_bytes(&mut rest, header.blob_length() as usize);
        if blob.len() as u64 != header.blob_length() {
            return Err(BatchError::LengthMismatch {
                batch_length: header.batch_length,
                given: (HEADER_LEN + blob.len()) as u64,
            });
        }
        for frame in Frames::new(&blob, header.message_count) {
            frame?;
        }
        BatchPrefix::of(header, &blob).checked()?;
        batches.push(StampedBatch::from_stamped(header, blob));
    }
    Ok(batches)
}

/// Takes up to `len` bytes from a stack of pieces.
fn take_bytes(stack: &mut Vec<Bytes>, len: usize) -> Bytes {
    let mut joined = Vec::new();
    while joined.len() < len
        && let Some(mut piece) = stack.pop()
    {
        let part = piece.split_to(piece.len().min(len - joined.len()));
        if !piece.is_empty() {
            stack.push(piece);
        }
        if part.len() == len {
            return part;
        }
        joined.extend_from_slice(&part);
    }
    joined.into()
}
