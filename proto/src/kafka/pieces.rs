//! The expansion of a packed record batch, and where it is cut.

use super::import::{Record, RecordBatch};
use super::stream::RecordStream;
use super::{RecordError, wire::Reader};
use crate::batch::assemble::{Assembler, FrameSink};
use crate::batch::producer::{self, ProducerRecord};
use crate::batch::{
    BatchHeader, HEADER_LEN, PRODUCER_HEADER_KEY, Packed, PackedError, StampedBatch, sequence_after,
};
use crate::envelope;
use crate::limits::{CEILING_MAX_BATCH_BYTES, DEFAULT_MAX_BATCH_BYTES};

const MAX_PIECE_BYTES: u64 = DEFAULT_MAX_BATCH_BYTES;
const _: () = assert!(
    MAX_PIECE_BYTES == 4_190_208,
    "stored plain lengths depend on where expansions are cut"
);

/// Measures an expansion. Packing and expanding both cut with it, so they agree.
#[derive(Clone, Copy)]
pub(super) struct Cuts {
    /// `None` while it is unknown: each record is then measured as if its time were near the origin.
    origin_us: Option<u64>,
    log_append_time: bool,
    /// The batch header and the producer header.
    piece_overhead: u64,
    /// Bytes of the last piece so far.
    pub piece: u64,
    /// Bytes of all pieces so far.
    pub total: u64,
}

impl Cuts {
    pub fn new(batch: &RecordBatch, origin_us: Option<u64>, log_append_time: bool) -> Self {
        let producer = batch.producer.map_or(0, |_| producer::header_len());
        Self {
            origin_us,
            log_append_time,
            piece_overhead: (HEADER_LEN + producer) as u64,
            piece: 0,
            total: 0,
        }
    }

    /// Adds a record. True if it begins a piece.
    #[inline]
    pub fn add(&mut self, record: &Record<'_>) -> Result<bool, RecordError> {
        let origin_us = self.origin_us.or(record.time_us()).unwrap_or(0);
        if self.piece > 0 {
            let frame = record.frame_len(origin_us, false)?;
            if self.piece + frame <= MAX_PIECE_BYTES {
                self.piece += frame;
                self.total += frame;
                return Ok(false);
            }
        }
        self.piece = self.piece_overhead + record.frame_len(origin_us, self.log_append_time)?;
        self.total += self.piece;
        Ok(true)
    }
}

pub(crate) struct Pieces {
    stored: BatchHeader,
    plain_length: u64,
    batch: RecordBatch,
    stream: RecordStream,
    cuts: Cuts,
    /// Of the next record.
    index: u32,
}

impl Pieces {
    pub fn new(stored: &StampedBatch, packed: &Packed) -> Result<Self, PackedError> {
        let batch = RecordBatch::parse(packed.payload()).map_err(PackedError::payload)?;
        if batch.count != packed.records() {
            return Err(PackedError::Mismatch("record count"));
        }
        if batch.codec() != Ok(packed.codec()) {
            return Err(PackedError::Mismatch("codec"));
        }
        if batch.producer() != stored.producer() {
            return Err(PackedError::Mismatch("producer"));
        }
        // A frame is longer than its record, so the plain length bounds the inflated one.
        let (plain_length, records) = (packed.plain_length(), batch.records.clone());
        let stream = RecordStream::new(
            packed.codec(),
            records,
            plain_length,
            CEILING_MAX_BATCH_BYTES,
        );
        let origin_us = Some(stored.header().origin_timestamp);
        Ok(Self {
            stored: *stored.header(),
            plain_length,
            stream: stream.map_err(PackedError::payload)?,
            cuts: Cuts::new(&batch, origin_us, packed.log_append_time()),
            batch,
            index: 0,
        })
    }

    pub fn is_done(&self) -> bool {
        self.index == self.batch.count
    }

    pub fn next_piece(&mut self) -> Result<StampedBatch, PackedError> {
        assert!(!self.is_done(), "no piece follows the last record");
        let first = self.index;
        let expected = (self.plain_length - self.cuts.total).min(MAX_PIECE_BYTES);
        let mut out = Assembler::with_capacity(self.batch.count - first, expected as usize);
        while !self.is_done() && self.add_record(&mut out, first)? {}
        if self.is_done() && self.cuts.total != self.plain_length {
            return Err(PackedError::Mismatch("plain length"));
        }
        let stored = &self.stored;
        out.finish(stored.partition_id, stored.origin_timestamp)
            .map_err(PackedError::payload)?
            .stamp(stored.base_offset + u64::from(first), stored.base_timestamp)
            .map_err(|(error, _)| PackedError::payload(error))
    }

    /// Adds the next record to the piece that begins with record `first`. False if it belongs to the next piece.
    #[inline]
    fn add_record(&mut self, out: &mut Assembler, first: u32) -> Result<bool, PackedError> {
        let unread = self.stream.peek().map_err(PackedError::payload)?;
        let (mut rest, mut cuts) = (Reader(unread), self.cuts);
        let record = self.batch.next_record(&mut rest, self.index);
        let record = record.map_err(PackedError::payload)?;
        let begins = cuts.add(&record).map_err(PackedError::payload)?;
        if begins && self.index > first {
            return Ok(false);
        }
        if cuts.total > self.plain_length || cuts.piece > CEILING_MAX_BATCH_BYTES {
            return Err(PackedError::Mismatch("plain length"));
        }
        let (origin_us, flagged) = (self.stored.origin_timestamp, begins && cuts.log_append_time);
        record
            .write(out, origin_us, flagged, u64::MAX)
            .map_err(PackedError::payload)?;
        if begins && let Some(producer) = self.batch.producer {
            let producer = ProducerRecord {
                first_sequence: sequence_after(producer.first_sequence, first),
                ..producer
            };
            out.add_header(PRODUCER_HEADER_KEY.as_bytes(), &envelope::encode(&producer));
        }
        out.end_frame();
        let read = unread.len() - rest.0.len();
        self.stream.advance(read);
        (self.cuts, self.index) = (cuts, self.index + 1);
        Ok(true)
    }
}
