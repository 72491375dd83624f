//! From a plain batch to an uncompressed record batch.
//!
//! Any plain batch can be rendered. A native producer may have written any header, so nothing about the extra is assumed.

use super::extra::{EXTRA_HEADER, KafkaExtra};
use super::wire::{Reader, nullable_len, put_nullable, put_varint, varint_len};
use super::{
    CONTROL, CRC_COVERS, KEY_HEADER, LENGTH_COVERS, LOG_APPEND_TIME, MAGIC, RECORDS_AT,
    TRANSACTIONAL,
};
use crate::batch::producer::{CONTROL_FLAG, StampWithFlags, TRANSACTIONAL_FLAG};
use crate::batch::{
    BatchPart, FrameIter, FrameView, Marker, PRODUCER_HEADER_KEY, ProducerStamp, StampedBatch,
    sequence_after,
};
use bytes::BufMut;

/// Appends a plain `batch` to `out` as a record batch. For a packed one, see [`verbatim`](super::verbatim()).
pub fn render(batch: &StampedBatch, leader_epoch: i32, out: &mut Vec<u8>) {
    render_frames(batch, batch.frames(), 0, leader_epoch, out);
}

/// As [`render`], for a part of a plain batch. Its records have the offsets, times, producer and sequences that they have in the whole.
pub fn render_part(part: &BatchPart, leader_epoch: i32, out: &mut Vec<u8>) {
    let skipped = (part.offsets().start - part.batch().base_offset()) as u32;
    render_frames(part.batch(), part.frames(), skipped, leader_epoch, out);
}

/// `frames` follow the first `skipped` of the batch.
fn render_frames(
    batch: &StampedBatch,
    frames: FrameIter<'_>,
    skipped: u32,
    leader_epoch: i32,
    out: &mut Vec<u8>,
) {
    let (start, count) = (out.len(), frames.len() as u32);
    out.resize(start + RECORDS_AT, 0);
    let (mut first_time, mut max_time, mut append_time) = (None, i64::MIN, None);
    let (mut headers, mut producer, mut marker) = (Headers::default(), None, None);
    for frame in frames {
        let reserved = Reserved::of(&frame);
        let extra = reserved.extra.as_ref();
        if first_time.is_none() {
            // The batch's first frame has what applies to all.
            let first = (skipped > 0).then(|| batch.frames().next()).flatten();
            let first = first.as_ref().map(Reserved::of);
            let first = first.as_ref().unwrap_or(&reserved);
            producer = first.producer;
            marker = producer
                .filter(|(_, flags)| flags & CONTROL_FLAG != 0)
                .and_then(|_| batch.marker());
            append_time = (first.extra.as_ref())
                .filter(|extra| extra.log_append_time)
                .map(|_| server_time(batch));
        }
        let time = create_time(batch.header().origin_timestamp, &frame, extra);
        let time_delta = time.wrapping_sub(*first_time.get_or_insert(time));
        max_time = max_time.max(time);
        if let Some(marker) = &marker {
            put_control_record(out, marker);
            continue;
        }
        headers.collect(&frame, &reserved);
        let key = reserved
            .key
            .or(extra.filter(|extra| extra.empty_key).map(|_| &[][..]));
        let is_null = extra.is_some_and(|extra| extra.nulls(frame.payload));
        let value = (!is_null).then_some(frame.payload);
        put_record(
            out,
            time_delta,
            i64::from(frame.offset_delta) - i64::from(skipped),
            key,
            value,
            &headers,
        );
    }

    let mut header = &mut out[start + CRC_COVERS..];
    let transactional = producer
        .filter(|(_, flags)| *flags != 0)
        .map_or(0, |_| TRANSACTIONAL);
    let producer = producer.map(|(stamp, _)| stamp);
    header.put_i16(
        append_time.map_or(0, |_| LOG_APPEND_TIME) | transactional | marker.map_or(0, |_| CONTROL),
    );
    header.put_u32(count - 1);
    header.put_i64(first_time.unwrap_or(-1));
    header.put_i64(append_time.unwrap_or(max_time));
    header.put_i64(producer.map_or(-1, |stamp| stamp.producer_id as i64));
    header.put_i16(producer.map_or(-1, |stamp| stamp.epoch as i16));
    let sequenced = producer.filter(|_| marker.is_none());
    let sequence = sequenced.map(|stamp| sequence_after(stamp.first_sequence, skipped));
    header.put_i32(sequence.map_or(-1, |sequence| sequence as i32));
    header.put_u32(count);
    let base_offset = batch.base_offset() + u64::from(skipped);
    finish_header(&mut out[start..], base_offset, leader_epoch);
}

/// A record batch without records, which moves a consumer's position past the span of an empty batch.
pub(super) fn empty_record_batch(batch: &StampedBatch, leader_epoch: i32) -> [u8; RECORDS_AT] {
    // No timestamps and no producer.
    let mut out = [0xff; RECORDS_AT];
    let mut header = &mut out[CRC_COVERS..];
    header.put_i16(0);
    header.put_u32(batch.span() - 1);
    (&mut out[RECORDS_AT - size_of::<u32>()..]).put_u32(0);
    finish_header(&mut out, batch.base_offset(), leader_epoch);
    out
}

/// The offset of each record of a plain batch, and its timestamp as a Kafka consumer sees it.
pub fn timestamps(batch: &StampedBatch) -> impl Iterator<Item = (u64, i64)> + '_ {
    let (append_time, origin_us) = (log_append_time(batch), batch.header().origin_timestamp);
    batch.frames().map(move |frame| {
        let time = append_time
            .unwrap_or_else(|| create_time(origin_us, &frame, extra_of(&frame).as_ref()));
        (frame.offset(batch.base_offset()), time)
    })
}

/// The highest of the frames' own timestamps, and whether consumers get the server's time instead.
pub(crate) fn highest_time(frames: FrameIter<'_>, origin_us: u64) -> (i64, bool) {
    let flagged = has_log_append_time(frames.clone());
    let times = frames.map(|frame| create_time(origin_us, &frame, extra_of(&frame).as_ref()));
    (times.max().unwrap_or(-1), flagged)
}

pub(super) fn server_time(batch: &StampedBatch) -> i64 {
    (batch.base_timestamp() / 1000) as i64
}

/// Fills in the fields up to the CRC.
fn finish_header(batch: &mut [u8], base_offset: u64, leader_epoch: i32) {
    let (length, crc) = (
        batch.len() - LENGTH_COVERS,
        crc32c::crc32c(&batch[CRC_COVERS..]),
    );
    let mut header = batch;
    header.put_u64(base_offset);
    header.put_u32(length as u32);
    header.put_i32(leader_epoch);
    header.put_u8(MAGIC);
    header.put_u32(crc);
}

#[inline]
fn put_record(
    out: &mut Vec<u8>,
    time_delta: i64,
    offset_delta: i64,
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    headers: &Headers,
) {
    let numbers = 1 + varint_len(time_delta) + varint_len(offset_delta) + varint_len(headers.count);
    let length = numbers + nullable_len(key) + nullable_len(value) + headers.bytes.len();
    put_varint(out, length as i64);
    out.push(0);
    put_varint(out, time_delta);
    put_varint(out, offset_delta);
    put_nullable(out, key);
    put_nullable(out, value);
    put_varint(out, headers.count);
    out.extend_from_slice(&headers.bytes);
}

/// The key is a version and the outcome; the value is a version and the coordinator's epoch.
fn put_control_record(out: &mut Vec<u8>, marker: &Marker) {
    let key = [0, 0, 0, u8::from(marker.committed)];
    let mut value = vec![0, 0];
    value.put_i32(marker.coordinator_term.try_into().unwrap_or(i32::MAX));
    put_record(out, 0, 0, Some(&key), Some(&value), &Headers::default());
}

pub(crate) fn extra_of(frame: &FrameView<'_>) -> Option<KafkaExtra> {
    KafkaExtra::find(frame.user_headers)
}

fn log_append_time(batch: &StampedBatch) -> Option<i64> {
    has_log_append_time(batch.frames()).then(|| server_time(batch))
}

pub(crate) fn has_log_append_time(mut frames: FrameIter<'_>) -> bool {
    let extra = frames.next().and_then(|first| extra_of(&first));
    extra.is_some_and(|extra| extra.log_append_time)
}

pub(crate) fn create_time(
    origin_us: u64,
    frame: &FrameView<'_>,
    extra: Option<&KafkaExtra>,
) -> i64 {
    let stored = frame.origin_timestamp(origin_us) / 1000;
    extra
        .and_then(|extra| extra.timestamp_ms)
        .unwrap_or(stored as i64)
}

/// The user headers that a consumer does not see as headers. Only the first of each name counts, and only if it is valid.
struct Reserved<'a> {
    key: Option<&'a [u8]>,
    extra: Option<KafkaExtra>,
    producer: Option<StampWithFlags>,
    /// Whether the frame has further headers.
    has_others: bool,
}

impl<'a> Reserved<'a> {
    #[inline]
    fn of(frame: &FrameView<'a>) -> Self {
        let (mut key, mut extra, mut producer, mut count) = (None, None, None, 0);
        for header in frame.headers().map_while(Result::ok) {
            count += 1;
            if header.has_key(KEY_HEADER) {
                key.get_or_insert(header.value);
            } else if header.has_key(EXTRA_HEADER) {
                extra.get_or_insert(header.value);
            } else if header.has_key(PRODUCER_HEADER_KEY) && frame.offset_delta == 0 {
                producer.get_or_insert(header);
            }
        }
        let extra = extra.and_then(KafkaExtra::decode);
        let producer = producer.and_then(|header| {
            ProducerStamp::from_header(header, TRANSACTIONAL_FLAG | CONTROL_FLAG).ok()
        });
        let has_others = count > key.iter().len() + extra.iter().len() + producer.iter().len();
        Self {
            key,
            extra,
            producer,
            has_others,
        }
    }
}

/// One record's headers in Kafka's encoding. The buffer is reused for the next record.
#[derive(Default)]
struct Headers {
    count: i64,
    bytes: Vec<u8>,
}

impl Headers {
    /// Encodes the headers that a consumer sees.
    #[inline]
    fn collect(&mut self, frame: &FrameView<'_>, reserved: &Reserved<'_>) {
        self.count = 0;
        self.bytes.clear();
        let extra = reserved.extra.as_ref();
        if !reserved.has_others && extra.is_none() {
            return;
        }
        let mut displaced = Reader(extra.map(|extra| &extra.headers[..]).unwrap_or_default());
        let mut hidden = [
            reserved.key.map(|_| KEY_HEADER),
            extra.map(|_| EXTRA_HEADER),
            reserved.producer.map(|_| PRODUCER_HEADER_KEY),
        ];
        for header in frame.headers().flatten() {
            if !hidden
                .iter_mut()
                .any(|name| name.take_if(|name| header.has_key(name)).is_some())
            {
                while self.restore(&mut displaced, self.count).is_some() {}
                // Some clients fail the whole fetch on a name that is not UTF-8.
                self.push(
                    String::from_utf8_lossy(header.key).as_bytes(),
                    Some(header.value),
                );
            }
        }
        while self.restore(&mut displaced, i64::MAX).is_some() {}
    }

    /// Adds the extra's next header, unless its position is after `upto`.
    fn restore(&mut self, displaced: &mut Reader<'_>, upto: i64) -> Option<()> {
        let mut next = *displaced;
        next.varint().filter(|position| *position <= upto)?;
        self.push(next.nullable()??, next.nullable()?);
        *displaced = next;
        Some(())
    }

    fn push(&mut self, name: &[u8], value: Option<&[u8]>) {
        put_nullable(&mut self.bytes, Some(name));
        put_nullable(&mut self.bytes, value);
        self.count += 1;
    }
}
