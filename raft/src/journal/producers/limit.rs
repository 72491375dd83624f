//! The bound on a producer table.
//!
//! Every replica must evict the same producers, so the bound changes only through a *limit entry* in the partition's log: a void
//! entry of its own kind. Until the first one, the bound of logical versions 2 and 3 applies.

use std::num::NonZeroU32;

use bytes::Bytes;
use imprint_proto::envelope;
use imprint_proto::limits::{DEFAULT_MAX_FRAME_BYTES, MAX_PRODUCER_TABLE_BYTES};

use crate::journal::ControlKind;
use crate::journal::void::{PRODUCER_LIMIT_KIND, VoidBody};

/// The table's size limit after a limit entry: enough for 170,000 producers of up to four batches, or 42,000 of 32.
const MAX_TABLE_BYTES: usize = 48 << 20;

/// Below this many producers no limit entry is needed: the table is within [`MAX_PRODUCER_TABLE_BYTES`], even with batches in
/// flight.
const MIN_PRODUCERS_FOR_LIMIT_ENTRY: usize = 256;

// A snapshot travels in one frame, and a saved table is at most an eighth larger than the size that is counted.
const _: () = assert!(MAX_TABLE_BYTES + MAX_TABLE_BYTES / 8 < DEFAULT_MAX_FRAME_BYTES as usize);

/// The maximum number of producers without an open transaction; `None` before the first limit entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ProducerLimit(pub Option<NonZeroU32>);

impl ProducerLimit {
    /// `None` if this is not a limit entry.
    pub fn of_entry(kind: &ControlKind) -> Option<Self> {
        let ControlKind::Void(bytes) = kind else {
            return None;
        };
        let body: VoidBody = envelope::decode(bytes.clone()).ok()?;
        let max = u32::try_from(body.first).ok().and_then(NonZeroU32::new);
        (body.kind == PRODUCER_LIMIT_KIND).then_some(Self(max))
    }

    /// The content of the entry that sets `wanted`; `None` if that would make no difference to a table of `producers` yet.
    pub fn entry_for(self, wanted: NonZeroU32, producers: usize) -> Option<Bytes> {
        let is_due = match self.0 {
            Some(max) => max != wanted,
            None => producers >= MIN_PRODUCERS_FOR_LIMIT_ENTRY.min(wanted.get() as usize),
        };
        is_due.then(|| {
            envelope::encode(&VoidBody {
                kind: PRODUCER_LIMIT_KIND,
                first: wanted.get().into(),
                second: 0,
            })
        })
    }

    pub fn is_exceeded(self, producers: usize, bytes: usize) -> bool {
        match self.0 {
            Some(max) => producers > max.get() as usize || bytes > MAX_TABLE_BYTES,
            None => bytes > MAX_PRODUCER_TABLE_BYTES,
        }
    }
}
