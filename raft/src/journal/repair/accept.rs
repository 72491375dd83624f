//! The rule for accepting a batch from another replica, over the network or from a copy of its directory.
//!
//! A batch is accepted if it verifies and its index, term and offset are those that this log's control entries expect next. By
//! Raft's log matching property it is then the same entry, whichever replica it comes from. No I/O happens here.

use std::ops::Range;
use std::sync::Arc;

use imprint_proto::batch::StampedBatch;

use super::{Ending, MendError, OfferError, RepairBatch};
use crate::journal::LogPos;
use crate::journal::position_resolver::PositionResolver;

/// Tracks the repair of an offset range, and checks that each offered batch is the next one.
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub group: u64,
    /// The range's first offset.
    pub base: u64,
    /// The repair is complete at this offset.
    pub end: u64,
    pub ending: Ending,
    places: Arc<PositionResolver>,
    /// The next batch's offset.
    pub offset: u64,
    /// The lowest Raft index that the next batch may have; `None` if the local log can't tell.
    next_index: Option<u64>,
    /// The previous batch's timestamp.
    pub stamp: u64,
}

impl Acceptor {
    pub fn new(
        group: u64,
        offsets: Range<u64>,
        first_index: Option<u64>,
        ending: Ending,
        places: PositionResolver,
    ) -> Self {
        Self {
            group,
            base: offsets.start,
            end: offsets.end,
            ending,
            places: Arc::new(places),
            offset: offsets.start,
            next_index: first_index,
            stamp: 0,
        }
    }

    /// Checks that `offered` is valid and is exactly the next batch.
    pub fn check(&self, offered: &RepairBatch) -> Result<(), OfferError> {
        self.check_place(offered)?;
        self.check_segment(offered)?;
        let pos = offered.pos;
        StampedBatch::verify(offered.batch.to_contiguous(), self.group)
            .and_then(|batch| batch.verify_chain(self.offset, self.stamp))
            .map_err(|source| OfferError::Batch { pos, source })
    }

    /// Moves past a batch that was accepted.
    pub fn advance(&mut self, pos: LogPos, batch: &StampedBatch) {
        debug_assert_eq!(batch.base_offset(), self.offset);
        (self.offset, self.stamp) = (batch.next_offset(), batch.base_timestamp());
        self.next_index = Some(pos.index + 1);
    }

    /// The next batch's term and index; `None` if unknown, an error if the control entries contradict it.
    pub fn expected(&self) -> Option<Result<LogPos, String>> {
        let next = self.next_index?;
        Some(self.places.of(next, self.offset))
    }

    fn check_place(&self, offered: &RepairBatch) -> Result<(), OfferError> {
        let (found, offset) = (offered.pos, offered.batch.base_offset());
        let wrong = |expected: String| OfferError::WrongPlace {
            expected,
            found,
            offset,
        };
        if offset != self.offset {
            return Err(wrong(format!("offset {}", self.offset)));
        }
        let places = &self.places;
        // If the index is unknown, accept the offered one as long as no control entry contradicts it.
        let expected = match self.expected() {
            Some(expected) => expected,
            None => places.of(found.index, offset),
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
        let too_long = self.ending != Ending::Log && to_offset > self.end;
        if segment_base <= from_offset && !too_long {
            return Ok(());
        }
        Err(OfferError::WrongSegment {
            from_offset,
            to_offset,
            segment_base,
            base: self.base,
            end: self.end,
        })
    }

    /// Checks that the repaired range ends right before the next segment's first Raft index.
    pub fn check_meets_next_segment(&self) -> Result<(), MendError> {
        let Ending::Segment {
            first_index: expected,
        } = self.ending
        else {
            return Ok(());
        };
        let found = self.expected().and_then(Result::ok).map(|pos| pos.index);
        if found == Some(expected) {
            return Ok(());
        }
        Err(MendError::Junction { expected, found })
    }
}
