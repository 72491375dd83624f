//! Expands a packed record batch to plain batches (pieces), and decides where each piece ends.

use super::import::{Record, RecordBatch};
use super::{RecordError, stored::StoredRecords};
use crate::batch::assemble::{Assembler, FrameSink};
use crate::batch::producer::{self, ProducerRecord};
use crate::batch::{
    BatchHeader, HEADER_LEN, PRODUCER_HEADER_KEY, Packed, PackedError, StampedBatch, sequence_after,
};
use crate::envelope;
use crate::limits::{CEILING_MAX_BATCH_BYTES, DEFAULT_MAX_BATCH_BYTES};
use std::ops::Range;

const MAX_PIECE_BYTES: u64 = DEFAULT_MAX_BATCH_BYTES;
const _: () = assert!(
    MAX_PIECE_BYTES == 4_190_208,
    "stored plain lengths depend on where expansions are cut"
);

/// Splits an expansion into pieces and counts their bytes. Packing, rewriting and expanding share it, so that they agree.
#[derive(Clone, Copy)]
pub(crate) struct Cuts {
    /// The batch's origin timestamp. `None` while unknown: each record is then measured as if its time were near the origin.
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
            piece_overhead: (HEADER_LEN + producer) as u64,
            ..Self::without_producer(origin_us, log_append_time)
        }
    }

    pub fn without_producer(origin_us: Option<u64>, log_append_time: bool) -> Self {
        Self {
            origin_us,
            log_append_time,
            piece_overhead: HEADER_LEN as u64,
            piece: 0,
            total: 0,
        }
    }

    /// Makes the next record begin a piece, because a gap precedes it.
    pub fn end_piece(&mut self) {
        self.piece = 0;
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
    /// The bytes to allocate for a piece, if that many remain.
    usual_length: u64,
    records: StoredRecords,
    cuts: Cuts,
}

impl Pieces {
    pub fn new(stored: &StampedBatch, packed: &Packed) -> Result<Self, PackedError> {
        let records = StoredRecords::new(stored, packed)?;
        let (origin_us, plain_length) = (stored.header().origin_timestamp, packed.plain_length());
        let removed = stored.span() - packed.skip() - packed.records();
        let most_runs = packed.records().min(removed + 1);
        Ok(Self {
            stored: *stored.header(),
            plain_length,
            usual_length: MAX_PIECE_BYTES.min(plain_length / u64::from(most_runs)),
            cuts: Cuts::new(&records.batch, Some(origin_us), packed.log_append_time()),
            records,
        })
    }

    pub fn is_done(&self) -> bool {
        self.records.is_done()
    }

    pub fn next_piece(&mut self) -> Result<StampedBatch, PackedError> {
        assert!(!self.is_done(), "no piece follows the last record");
        let expected = (self.plain_length - self.cuts.total).min(self.usual_length);
        let records_left = self.records.batch.count - self.records.index;
        let mut out = Assembler::with_capacity(records_left, expected as usize);
        let mut offsets = 0..0;
        self.cuts.end_piece();
        while !self.is_done() && self.add_record(&mut out, &mut offsets)? {}
        if self.is_done() && self.cuts.total != self.plain_length {
            return Err(PackedError::Mismatch("plain length"));
        }
        Ok(out.finish_at(&self.stored, offsets.start))
    }

    /// Adds the next record to the piece that has `offsets` so far. False if it belongs to the next piece.
    #[inline]
    fn add_record(
        &mut self,
        out: &mut Assembler,
        offsets: &mut Range<u64>,
    ) -> Result<bool, PackedError> {
        let (producer, index) = (self.records.batch.producer, self.records.index);
        self.records.offer(|offset, record| {
            let mut cuts = self.cuts;
            let begins = cuts.add(record).map_err(PackedError::payload)?;
            if !offsets.is_empty() && (begins || offset != offsets.end) {
                return Ok(false);
            }
            if cuts.total > self.plain_length || cuts.piece > CEILING_MAX_BATCH_BYTES {
                return Err(PackedError::Mismatch("plain length"));
            }
            let flagged = begins && cuts.log_append_time;
            record
                .write(out, self.stored.origin_timestamp, flagged, u64::MAX)
                .map_err(PackedError::payload)?;
            if begins && let Some(producer) = producer {
                let producer = ProducerRecord {
                    first_sequence: sequence_after(producer.first_sequence, index),
                    ..producer
                };
                out.add_header(PRODUCER_HEADER_KEY.as_bytes(), &envelope::encode(&producer));
            }
            out.end_frame();
            *offsets = if begins { offset } else { offsets.start }..offset + 1;
            self.cuts = cuts;
            Ok(true)
        })
    }
}
