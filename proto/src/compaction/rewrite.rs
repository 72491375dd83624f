//! Rewrites consecutive batches to their survivors.
//!
//! Kafka records stay Kafka records, and frames stay frames. A survivor's bytes are copied, with an offset delta that counts from
//! the first survivor. Survivors are collected up to the default batch size and then written, so a batch that inflates to more
//! becomes several, and no rewrite makes a batch too large for its readers.

use super::records::{Record, own_headers};
use crate::batch::assemble::{Assembler, put_frame, put_header};
use crate::batch::packed::{PackedRecord, Wrapper, empty_batches};
use crate::batch::{
    BatchHeader, Encoding, FrameView, HEADER_LEN, HeaderKind, MAX_SPAN, Packed, PackedError,
    StampedBatch,
};
use crate::envelope;
use crate::kafka::extra::KafkaExtra;
use crate::kafka::{
    Cuts, EXTRA_HEADER, StoredRecords, create_time, extra_of, has_append_time_bit,
    has_log_append_time, rewritten_header,
};
use crate::limits::{DEFAULT_MAX_BATCH_BYTES, KAFKA_HEADER_LEN, MAX_SURVIVOR_BYTES};
use std::ops::Range;

/// Takes consecutive batches of a partition, and writes batches that tile the same offsets.
///
/// Keeping every record of its own output gives the same bytes again. After an error it must be discarded.
#[derive(Debug)]
pub struct Rewriter {
    partition_id: u64,
    /// The offsets from the end of the output to the end of the input.
    removed: Range<u64>,
    /// The server time of the last input.
    timestamp_us: u64,
}

/// The batch that is being filtered.
struct Source<'a> {
    batch: &'a StampedBatch,
    packed: Option<Packed>,
    log_append_time: bool,
}

/// Survivors of one batch that are not written yet.
#[derive(Default)]
struct Survivors {
    /// Kafka records or frames, uncompressed.
    bytes: Vec<u8>,
    /// From the first survivor's offset to the offset after the last.
    offsets: Range<u64>,
    count: u32,
    plain_length: u64,
    max_timestamp_ms: i64,
}

impl Rewriter {
    /// `first_offset` is the base offset of the first input.
    pub fn new(partition_id: u64, first_offset: u64) -> Self {
        Self {
            partition_id,
            removed: first_offset..first_offset,
            timestamp_us: 0,
        }
    }

    /// For the one input `batch`, with output from `next` on. That may lie within the batch, if no record before it is kept.
    ///
    /// # Panics
    /// If `next` is not within the batch's span.
    pub fn within(batch: &StampedBatch, next: u64) -> Self {
        assert!((batch.base_offset()..batch.next_offset()).contains(&next));
        Self {
            partition_id: batch.partition_id(),
            removed: next..batch.base_offset(),
            timestamp_us: 0,
        }
    }

    /// Keeps the records that `keep` accepts, which sees each once and in order. They lose their producer id and
    /// transactional flag, so an aborted batch must be removed or copied instead. A marker is copied.
    ///
    /// # Errors
    /// A packed batch can't be read.
    ///
    /// # Panics
    /// If `batch` does not follow the previous input.
    pub fn filter(
        &mut self,
        batch: &StampedBatch,
        keep: impl FnMut(Record<'_>) -> bool,
        out: &mut Vec<StampedBatch>,
    ) -> Result<(), PackedError> {
        if batch.marker().is_some() {
            self.copy(batch, out);
            return Ok(());
        }
        let packed = batch.packed()?;
        let source = Source {
            batch,
            log_append_time: packed.as_ref().map_or_else(
                || has_log_append_time(batch.frames()),
                Packed::log_append_time,
            ),
            packed,
        };
        self.remove(batch);
        let rest = match source.kafka() {
            Some(packed) => self.filter_records(&source, packed, keep, out)?,
            None => self.filter_frames(&source, keep, out)?,
        };
        self.write(&source, rest, out)
    }

    /// Keeps `batch` byte for byte.
    ///
    /// # Panics
    /// If `batch` does not follow the previous input.
    pub fn copy(&mut self, batch: &StampedBatch, out: &mut Vec<StampedBatch>) {
        self.write_empty(self.removed.end, out);
        self.remove(batch);
        self.write_as_is(batch.clone(), out);
    }

    /// Removes all of `batch`.
    ///
    /// # Panics
    /// If `batch` does not follow the previous input.
    pub fn remove(&mut self, batch: &StampedBatch) {
        assert_eq!(
            (batch.partition_id(), batch.base_offset()),
            (self.partition_id, self.removed.end),
            "batches are rewritten in order"
        );
        (self.removed.end, self.timestamp_us) = (batch.next_offset(), batch.base_timestamp());
    }

    /// Writes empty batches for the offsets that were removed after the last survivor.
    pub fn finish(mut self, out: &mut Vec<StampedBatch>) {
        self.write_empty(self.removed.end, out);
    }

    fn filter_records(
        &mut self,
        source: &Source<'_>,
        packed: &Packed,
        mut keep: impl FnMut(Record<'_>) -> bool,
        out: &mut Vec<StampedBatch>,
    ) -> Result<Survivors, PackedError> {
        let origin_us = source.batch.header().origin_timestamp;
        let unused = Cuts::without_producer(Some(origin_us), source.log_append_time);
        let (mut survivors, mut cuts) = (Survivors::default(), unused);
        let mut records = StoredRecords::new(source.batch, packed)?;
        while !records.is_done() {
            records.offer(|offset, record| {
                if !keep(Record::of_kafka(offset, record)) {
                    return Ok(true);
                }
                if survivors.is_full_for(record.max_len()) {
                    self.write(source, std::mem::take(&mut survivors), out)?;
                    cuts = unused;
                }
                if survivors.begins_run(offset) {
                    cuts.end_piece();
                }
                cuts.add(record).map_err(PackedError::payload)?;
                survivors.plain_length = cuts.total;
                let offset_delta = survivors.add(offset, record.timestamp_ms);
                record.put(&mut survivors.bytes, offset_delta);
                Ok(true)
            })?;
        }
        Ok(survivors)
    }

    fn filter_frames(
        &mut self,
        source: &Source<'_>,
        mut keep: impl FnMut(Record<'_>) -> bool,
        out: &mut Vec<StampedBatch>,
    ) -> Result<Survivors, PackedError> {
        let mut survivors = Survivors::default();
        for piece in source.batch.expand(0) {
            let piece = piece?;
            let log_append_time = has_log_append_time(piece.frames());
            for frame in piece.frames() {
                let (offset, extra) = (frame.offset(piece.base_offset()), extra_of(&frame));
                if !keep(Record::of_frame(offset, &frame, extra.as_ref())) {
                    continue;
                }
                if survivors.is_full_for(frame.len_bytes()) {
                    self.write(source, std::mem::take(&mut survivors), out)?;
                }
                survivors.add_frame(&piece, log_append_time, &frame, extra);
            }
        }
        Ok(survivors)
    }

    fn write(
        &mut self,
        source: &Source<'_>,
        survivors: Survivors,
        out: &mut Vec<StampedBatch>,
    ) -> Result<(), PackedError> {
        let (batch, offsets) = (source.batch, survivors.offsets.clone());
        if survivors.count == 0 {
            return Ok(());
        }
        let is_whole = survivors.count == batch.record_count();
        if is_whole && batch.producer().is_none() && self.removed.start == batch.base_offset() {
            self.write_as_is(batch.clone(), out);
            return Ok(());
        }
        if offsets.end - self.removed.start > u64::from(MAX_SPAN) {
            self.write_empty(offsets.start, out);
        }
        let packed = survivors.pack(source, self.removed.start);
        // Survivors without a gap can be stored plain. That is smaller for a single record, which may be near a size limit.
        let is_dense = offsets.end - offsets.start == u64::from(survivors.count);
        let may_be_plain =
            self.removed.start == offsets.start || packed.len() > DEFAULT_MAX_BATCH_BYTES;
        let needs_header = source
            .kafka()
            .is_some_and(|packed| has_append_time_bit(packed.payload()));
        if needs_header || !(is_dense && may_be_plain && survivors.plain_length <= packed.len()) {
            self.write_as_is(packed, out);
            return Ok(());
        }
        self.write_empty(offsets.start, out);
        for piece in packed.expand(0) {
            self.write_as_is(piece?, out);
        }
        Ok(())
    }

    fn write_as_is(&mut self, batch: StampedBatch, out: &mut Vec<StampedBatch>) {
        assert_eq!(batch.base_offset(), self.removed.start, "spans tile");
        self.removed.start = batch.next_offset();
        out.push(batch);
    }

    fn write_empty(&mut self, until: u64, out: &mut Vec<StampedBatch>) {
        let offsets = std::mem::replace(&mut self.removed.start, until)..until;
        out.extend(empty_batches(self.partition_id, offsets, self.timestamp_us));
    }
}

impl Source<'_> {
    /// `None` unless the batch holds Kafka records.
    fn kafka(&self) -> Option<&Packed> {
        let packed = self.packed.as_ref();
        packed.filter(|packed| packed.encoding() == Encoding::Kafka)
    }
}

impl Survivors {
    fn is_full_for(&self, bytes: usize) -> bool {
        self.count > 0 && self.bytes.len() + bytes > MAX_SURVIVOR_BYTES
    }

    /// Whether a survivor at `offset` would begin a piece of the expansion.
    fn begins_run(&self, offset: u64) -> bool {
        self.count == 0 || offset != self.offsets.end
    }

    /// Counts a survivor, and returns its offset delta.
    fn add(&mut self, offset: u64, timestamp_ms: i64) -> u32 {
        if self.count == 0 {
            (self.offsets.start, self.max_timestamp_ms) = (offset, timestamp_ms);
        }
        self.max_timestamp_ms = self.max_timestamp_ms.max(timestamp_ms);
        (self.offsets.end, self.count) = (offset + 1, self.count + 1);
        (offset - self.offsets.start) as u32
    }

    fn add_frame(
        &mut self,
        piece: &StampedBatch,
        log_append_time: bool,
        frame: &FrameView<'_>,
        extra: Option<KafkaExtra>,
    ) {
        let offset = frame.offset(piece.base_offset());
        let (begins_run, before) = (self.begins_run(offset), self.bytes.len());
        let origin_us = piece.header().origin_timestamp;
        let offset_delta = self.add(offset, create_time(origin_us, frame, extra.as_ref()));
        // The first frame of each piece carries the LogAppendTime flag for all of its records.
        let (had_extra, mut extra) = (extra.is_some(), extra.unwrap_or_default());
        let changes_extra = begins_run && extra.log_append_time != log_append_time;
        put_frame(&mut self.bytes, frame, offset_delta, |headers| {
            if changes_extra {
                extra.log_append_time = log_append_time;
                let value = envelope::encode_checked(&extra);
                let name = (HeaderKind::STRING, EXTRA_HEADER.as_bytes());
                put_header(headers, name, (HeaderKind::RAW, &value));
            }
            for own in own_headers(frame, changes_extra && had_extra) {
                put_header(
                    headers,
                    (own.key_kind, own.key),
                    (own.value_kind, own.value),
                );
            }
        });
        self.plain_length +=
            (self.bytes.len() - before + usize::from(begins_run) * HEADER_LEN) as u64;
    }

    /// The packed batch that spans from `base_offset` to the last survivor.
    fn pack(&self, source: &Source<'_>, base_offset: u64) -> StampedBatch {
        let codec = source.packed.as_ref().and_then(Packed::codec);
        let compressed;
        let (codec, body) = match source.kafka() {
            // The offset deltas are unchanged, so the records need not be compressed again.
            Some(packed) if packed.records() == self.count => {
                (codec, &packed.payload()[KAFKA_HEADER_LEN..])
            }
            _ => {
                compressed = codec.and_then(|codec| codec.compress(&self.bytes));
                let body = compressed.as_ref().unwrap_or(&self.bytes);
                (codec.filter(|_| compressed.is_some()), &body[..])
            }
        };
        let record = PackedRecord {
            encoding: source.kafka().map_or(Encoding::Frames, |_| Encoding::Kafka) as u8,
            codec: codec.map_or(0, |codec| codec as u8),
            records: self.count,
            skip: (self.offsets.start - base_offset) as u32,
            plain_length: self.plain_length,
            max_timestamp_ms: self.max_timestamp_ms,
            log_append_time: source.log_append_time,
            plain_checksum: None,
        };
        let span = (self.offsets.end - base_offset) as u32;
        let header = source
            .kafka()
            .map(|packed| rewritten_header(packed.payload(), &record, span, body));
        let header = header.as_ref().map_or(&[][..], |header| &header[..]);
        let like = source.batch.header();
        wrap(like, record, span, &[header, body]).finish_at(like, base_offset)
    }
}

fn wrap(like: &BatchHeader, record: PackedRecord, span: u32, payload: &[&[u8]]) -> Assembler {
    let wrapper = Wrapper {
        record,
        producer: None,
        partition_id: like.partition_id,
        origin_timestamp: like.origin_timestamp,
    };
    wrapper.assemble(span, payload)
}
