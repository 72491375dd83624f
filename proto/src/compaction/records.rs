//! The records of a stored batch, in any encoding.

use crate::batch::{
    Encoding, FrameView, HeaderKind, PRODUCER_HEADER_KEY, PackedError, StampedBatch,
    UserHeaderView, user_headers,
};
use crate::kafka::extra::KafkaExtra;
use crate::kafka::{self, EXTRA_HEADER, KEY_HEADER, StoredRecords, extra_of, has_log_append_time};
use bytes::BufMut;
use xxhash_rust::xxh3::xxh3_64;

/// The fields by which compaction keeps or removes a record.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record<'a> {
    pub offset: u64,
    /// The key as a Kafka consumer sees it. An empty key is not null.
    pub key: Option<&'a [u8]>,
    /// The value is null, which is not the same as empty.
    pub is_tombstone: bool,
    headers: Headers<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Headers<'a> {
    Kafka(&'a [u8]),
    Frame(&'a [u8]),
}

/// Omits the key, which must not end up in log output.
impl std::fmt::Debug for Record<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Record");
        fields.field("offset", &self.offset).finish_non_exhaustive()
    }
}

impl<'a> Record<'a> {
    pub(super) fn of_kafka(offset: u64, record: &kafka::Record<'a>) -> Self {
        Self {
            offset,
            key: record.key(),
            is_tombstone: record.is_tombstone(),
            headers: Headers::Kafka(record.header_bytes()),
        }
    }

    pub(super) fn of_frame(offset: u64, frame: &FrameView<'a>, extra: Option<&KafkaExtra>) -> Self {
        let key = user_headers::find(frame.user_headers, KEY_HEADER).map(|header| header.value);
        Self {
            offset,
            key: key.or(extra.filter(|extra| extra.empty_key).map(|_| &[][..])),
            is_tombstone: extra.is_some_and(|extra| extra.nulls(frame.payload)),
            headers: Headers::Frame(frame.user_headers),
        }
    }

    /// The value of the first header with this name.
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        match self.headers {
            Headers::Kafka(bytes) => kafka::Record::find_header(bytes, name),
            Headers::Frame(block) => user_headers::find(block, name).map(|header| header.value),
        }
    }
}

/// Visits the records of `batch` in order. A marker has none.
///
/// # Errors
/// A packed batch can't be read. Earlier records may have been visited.
pub fn for_each_record(
    batch: &StampedBatch,
    mut visit: impl FnMut(Record<'_>),
) -> Result<(), PackedError> {
    let packed = batch.packed()?;
    let Some(packed) = packed.filter(|packed| packed.encoding() == Encoding::Kafka) else {
        return for_each_frame(batch, |piece, frame| {
            let offset = frame.offset(piece.batch.base_offset());
            visit(Record::of_frame(offset, frame, extra_of(frame).as_ref()));
        });
    };
    let mut records = StoredRecords::new(batch, &packed)?;
    while !records.is_done() {
        records.offer(|offset, record| {
            visit(Record::of_kafka(offset, record));
            Ok(true)
        })?;
    }
    Ok(())
}

/// Visits each record's offset, with a digest of all that a rewrite must keep: offset, times, id, key, value and headers. It is
/// computed from the expansion, so it checks a rewrite by the code that readers use.
///
/// # Errors
/// As [`for_each_record`].
pub fn for_each_digest(
    batch: &StampedBatch,
    mut visit: impl FnMut(u64, u64),
) -> Result<(), PackedError> {
    let mut input = Vec::new();
    for_each_frame(batch, |piece, frame| {
        let (header, extra) = (piece.batch.header(), extra_of(frame));
        let offset = frame.offset(header.base_offset);
        input.clear();
        input.put_u64(offset);
        input.put_u64(header.base_timestamp);
        input.put_u64(frame.origin_timestamp(header.origin_timestamp));
        input.put_u128(frame.id);
        input.put_u64(xxh3_64(frame.payload));
        for own in own_headers(frame, extra.is_some()) {
            input.put_slice(&[own.key_kind.0, own.value_kind.0]);
            input.put_u64(own.key.len() as u64);
            input.put_slice(own.key);
            input.put_u64(xxh3_64(own.value));
        }
        let extra = extra.unwrap_or_default();
        let has_time = extra.timestamp_ms.is_some();
        let flags = [
            piece.log_append_time,
            extra.null_value,
            extra.empty_key,
            has_time,
        ];
        input.put_slice(&flags.map(u8::from));
        input.put_i64(extra.timestamp_ms.unwrap_or(0));
        input.put_slice(&extra.headers);
        visit(offset, xxh3_64(&input));
    })
}

/// A piece of an expansion.
struct Piece {
    batch: StampedBatch,
    log_append_time: bool,
}

fn for_each_frame(
    batch: &StampedBatch,
    mut visit: impl FnMut(&Piece, &FrameView<'_>),
) -> Result<(), PackedError> {
    if batch.marker().is_some() {
        return Ok(());
    }
    for batch in batch.expand(0) {
        let batch = batch?;
        let piece = Piece {
            log_append_time: has_log_append_time(batch.frames()),
            batch,
        };
        piece.batch.frames().for_each(|frame| visit(&piece, &frame));
    }
    Ok(())
}

/// A frame's user headers, except any named like the producer header, and except the extra if `without_extra`. Admission looks for
/// the producer header only on the first frame, but after a rewrite any frame may be first.
pub(super) fn own_headers<'a>(
    frame: &FrameView<'a>,
    mut without_extra: bool,
) -> impl Iterator<Item = UserHeaderView<'a>> + use<'a> {
    frame.headers().flatten().filter(move |header| {
        let is =
            |name: &str| header.key_kind == HeaderKind::STRING && header.key == name.as_bytes();
        let is_extra = is(EXTRA_HEADER) && std::mem::take(&mut without_extra);
        !is_extra && !is(PRODUCER_HEADER_KEY)
    })
}
