//! Stand-ins: the empty batches and markers that take the place of batches which an operator has given up.
//!
//! Their origin timestamp tells them apart. No Kafka record has it, since it is no whole millisecond.

use super::{BatchHeader, StampedBatch};

/// The origin timestamp of a stand-in.
pub const STAND_IN_ORIGIN_US: u64 = 271;
/// That of a gap's last stand-in, if the transactions that are open across it must not commit. From logical version 9.
pub const DOUBT_ORIGIN_US: u64 = 272;

impl BatchHeader {
    /// As far as the header tells. A native client can choose the same time.
    #[doc(hidden)]
    pub fn may_be_stand_in(&self) -> bool {
        matches!(self.origin_timestamp, STAND_IN_ORIGIN_US | DOUBT_ORIGIN_US)
            && self.message_count == 1
    }
}

impl StampedBatch {
    /// Whether the batch took the place of a lost one. It then differs from what digests and copies of the log remember.
    #[doc(hidden)]
    pub fn is_stand_in(&self) -> bool {
        self.header().may_be_stand_in() && (self.record_count() == 0 || self.marker().is_some())
    }

    /// See [`DOUBT_ORIGIN_US`].
    #[doc(hidden)]
    pub fn casts_doubt(&self) -> bool {
        self.header().origin_timestamp == DOUBT_ORIGIN_US && self.is_stand_in()
    }
}
