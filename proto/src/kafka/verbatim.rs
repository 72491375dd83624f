//! Serves a packed batch to Kafka consumers: its record batch, and its timestamps.

use super::render::{empty_record_batch, highest_time, server_time, timestamps};
use super::{CRC_COVERS, LENGTH_COVERS, LOG_APPEND_TIME, RECORDS_AT};
use crate::batch::{Codec, Encoding, Packed, PackedError, StampedBatch};
use bytes::{Buf, BufMut, Bytes};

/// The first version of Fetch whose clients read zstd.
const ZSTD_FETCH: i16 = 10;
/// Positions in a record batch.
const LENGTH_AT: usize = 8;
const CRC_AT: usize = 17;
const MAX_TIMESTAMP_AT: usize = 35;

/// A record batch for a Fetch response, in two parts to write one after the other.
#[derive(Clone)]
#[non_exhaustive]
pub struct Verbatim {
    pub header: [u8; RECORDS_AT],
    /// Shares the stored batch's memory.
    pub records: Bytes,
}

/// The record batch that `batch` holds, with its offset and leader epoch. `None` if it holds none that a client of
/// `fetch_version` can read: then [`render`](super::render()) each piece of [`StampedBatch::expand`]. An empty
/// batch gives a record batch without records.
///
/// # Errors
/// As [`StampedBatch::packed`].
pub fn verbatim(
    batch: &StampedBatch,
    leader_epoch: i32,
    fetch_version: i16,
) -> Result<Option<Verbatim>, PackedError> {
    let Some(packed) = batch.packed()? else {
        return Ok(None);
    };
    if packed.encoding() == Encoding::Empty {
        let (header, records) = (empty_record_batch(batch, leader_epoch), Bytes::new());
        return Ok(Some(Verbatim { header, records }));
    }
    if !is_readable(&packed, fetch_version) {
        return Ok(None);
    }
    let (skip, log_append_time) = (packed.skip(), packed.log_append_time());
    let (mut header, mut records) = ([0; RECORDS_AT], packed.into_payload());
    records.copy_to_slice(&mut header);
    (&mut header[..]).put_u64(batch.base_offset() + u64::from(skip));
    (&mut header[LENGTH_COVERS..]).put_i32(leader_epoch);
    if log_append_time {
        let attributes = (&header[CRC_COVERS..]).get_i16() | LOG_APPEND_TIME;
        amend(&mut header, attributes, server_time(batch), &records);
    }
    Ok(Some(Verbatim { header, records }))
}

/// Whether [`verbatim`] gives a record batch that has records. Reads none of them.
pub fn has_verbatim_records(batch: &StampedBatch, fetch_version: i16) -> bool {
    let packed = batch.packed().ok().flatten();
    packed.is_some_and(|it| is_readable(&it, fetch_version) && it.payload().len() > RECORDS_AT)
}

fn is_readable(packed: &Packed, fetch_version: i16) -> bool {
    packed.encoding() == Encoding::Kafka
        && (packed.codec() != Some(Codec::Zstd) || fetch_version >= ZSTD_FETCH)
}

/// The highest timestamp that a Kafka consumer sees in a plain or packed batch, or -1 in an empty one. Does not decompress.
///
/// # Errors
/// As [`StampedBatch::packed`].
pub fn max_timestamp(batch: &StampedBatch) -> Result<i64, PackedError> {
    let (highest, log_append_time) = match batch.packed()? {
        Some(packed) => (packed.max_timestamp_ms(), packed.log_append_time()),
        None => highest_time(batch.frames(), batch.header().origin_timestamp),
    };
    Ok(match log_append_time {
        true => server_time(batch),
        false => highest,
    })
}

/// As [`timestamps`], for a plain or packed batch. Ends after an error.
pub fn record_times(
    batch: &StampedBatch,
) -> impl Iterator<Item = Result<(u64, i64), PackedError>> + use<> {
    batch.expand(0).flat_map(|piece| {
        let times: Vec<_> = piece.iter().flat_map(timestamps).collect();
        times.into_iter().map(Ok).chain(piece.err().map(Err))
    })
}

/// Sets the attributes and highest timestamp in a record batch's header, and recomputes its length and CRC for `records`.
pub(super) fn amend(
    header: &mut [u8; RECORDS_AT],
    attributes: i16,
    max_timestamp_ms: i64,
    records: &[u8],
) {
    (&mut header[LENGTH_AT..]).put_u32((RECORDS_AT - LENGTH_COVERS + records.len()) as u32);
    (&mut header[CRC_COVERS..]).put_i16(attributes);
    (&mut header[MAX_TIMESTAMP_AT..]).put_i64(max_timestamp_ms);
    let crc = crc32c::crc32c_append(crc32c::crc32c(&header[CRC_COVERS..]), records);
    (&mut header[CRC_AT..]).put_u32(crc);
}
