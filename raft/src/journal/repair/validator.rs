//! The rule for accepting a batch from another replica, over the network or from a copy of its directory.
//!
//! A batch is accepted if it verifies and its index, term and offset are those that this log's control entries expect next. By
//! Raft's log matching property it is then the same entry, whichever replica it comes from. No I/O happens here.

use std::ops::Range;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::{MendError, OfferError, RangeEnd, RepairBatch};
use crate::journal::LogPos;
use crate::journal::position_resolver::PositionResolver;

/// Tracks the repair of an offset range, and checks that each offered batch is the next one.
#[derive(Clone)]
pub(crate) struct RepairValidator {
    pub group: u64,
    pub start_offset: u64,
    /// The repair is complete at this offset.
    pub end_offset: u64,
    pub range_end: RangeEnd,
    position_resolver: Arc<PositionResolver>,
    pub next_offset: u64,
    /// The lowest Raft index that the next batch may have; `None` if the local log can't tell.
    next_index: Option<u64>,
    /// The previous batch's timestamp.
    pub last_timestamp_us: u64,
}

impl RepairValidator {
    pub fn new(
        group: u64,
        offsets: Range<u64>,
        first_index: Option<u64>,
        range_end: RangeEnd,
        places: PositionResolver,
    ) -> Self {
        Self {
            group,
            start_offset: offsets.start,
            end_offset: offsets.end,
            range_end,
            position_resolver: Arc::new(places),
            next_offset: offsets.start,
            next_index: first_index,
            last_timestamp_us: 0,
        }
    }

    /// Checks that `offered` is valid and is exactly the next batch.
    pub fn check(&self, offered: &RepairBatch) -> Result<(), OfferError> {
        self.check_term_and_index(offered)?;
        self.check_segment(offered)?;
        let pos = offered.pos;
        StampedBatch::verify(offered.batch.to_contiguous(), self.group)
            .and_then(|batch| batch.verify_chain(self.next_offset, self.last_timestamp_us))
            .map_err(|source| OfferError::Batch { pos, source })
    }

    /// Moves past a batch that was accepted.
    pub fn advance(&mut self, pos: LogPos, batch: &StampedBatch) {
        debug_assert_eq!(batch.base_offset(), self.next_offset);
        (self.next_offset, self.last_timestamp_us) = (batch.next_offset(), batch.base_timestamp());
        self.next_index = Some(pos.index + 1);
    }

    /// The next batch's term and index; `None` if unknown, an error if the control entries contradict it.
    pub fn expected_position(&self) -> Option<Result<LogPos, String>> {
        let next = self.next_index?;
        Some(self.position_resolver.position_of(next, self.next_offset))
    }

    fn check_term_and_index(&self, offered: &RepairBatch) -> Result<(), OfferError> {
        let (found, offset) = (offered.pos, offered.batch.base_offset());
        let wrong = |expected: String| OfferError::WrongPlace {
            expected,
            found,
            offset,
        };
        if offset != self.next_offset {
            return Err(wrong(format!("offset {}", self.next_offset)));
        }
        let places = &self.position_resolver;
        // If the index is unknown, accept the offered one as long as no control entry contradicts it.
        let expected = match self.expected_position() {
            Some(expected) => expected,
            None => places.position_of(found.index, offset),
        };
        let known_term = places.knows_term(found.index) || self.next_index.is_some();
        match expected {
            Ok(expected) if expected.index == found.index => {
                if known_term && expected.term != found.term {
                    return Err(wrong(format!("entry {expected}")));
                }
                Ok(())
            }
            Ok(expected) => Err(wrong(format!("entry {expected}"))),
            Err(contradiction) => Err(wrong(contradiction)),
        }
    }

    fn check_segment(&self, offered: &RepairBatch) -> Result<(), OfferError> {
        let (from_offset, to_offset) = (offered.batch.base_offset(), offered.batch.next_offset());
        let segment_base = offered.segment_base;
        let too_long = self.range_end != RangeEnd::EndOfLog && to_offset > self.end_offset;
        if segment_base <= from_offset && !too_long {
            return Ok(());
        }
        Err(OfferError::WrongSegment {
            from_offset,
            to_offset,
            segment_base,
            base: self.start_offset,
            end: self.end_offset,
        })
    }

    /// Checks that the repaired range ends right before the next segment's first Raft index.
    pub fn check_meets_next_segment(&self) -> Result<(), MendError> {
        let RangeEnd::NextSegment {
            first_index: expected,
        } = self.range_end
        else {
            return Ok(());
        };
        let found = self
            .expected_position()
            .and_then(Result::ok)
            .map(|pos| pos.index);
        if found == Some(expected) {
            return Ok(());
        }
        Err(MendError::Junction { expected, found })
    }
}
