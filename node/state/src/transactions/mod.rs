//! The transaction coordinator's replicated state: a two-phase commit per transactional id.
//!
//! ```text
//!          Add            End, Init, timeout             every marker is committed
//! Empty ───────▶ Open ───────────────────────▶ Decided ────────────────────────────▶ Complete
//!                  ▲                                                                     │
//!                  └──────────────────────────────── Add ────────────────────────────────┘
//! ```
//!
//! Each id hashes to a partition of `@transactions`, whose leader is its coordinator. `core::transactions` serves the requests
//! and writes the markers.
//!
//! Invariants:
//! * A decision is final, and the next transaction opens only when the last is complete.
//! * A producer id modulo [`PARTITIONS`] is its coordinator's partition, so a batch need not name its transactional id.
//! * A refused command changes nothing.
//! * Only a finished id that had at most one transaction is evicted before it expires.

mod command;
mod eviction;
mod machine;
mod state;
#[cfg(test)]
mod tests;

pub use command::{
    AbortOpen, Action, AddParticipants, Complete, End, Expire, FenceProducers, Init, Participant,
    ProducerEpoch, TransactionCommand,
};
pub use machine::Shard;
pub use state::{Phase, Transaction, TransactionsRecord, TransactionsState, not_found};

use imprint_proto::batch::{MAX_PRODUCER_EPOCH, Marker};

/// Of `@transactions`.
pub const PARTITIONS: u32 = 8;

/// The number of a marker that no coordinator sent. It is above every real one, so a partition never takes the marker for a repeat.
pub const FORCED: u64 = u64::MAX;

/// Aborts a producer's transaction in one partition, and fences it there. The partition ignores its later markers, so the coordinator
/// must forget the producer id.
pub fn forced_abort(producer_id: u64, epoch: u16) -> Marker {
    let fencing = epoch.saturating_add(1).min(MAX_PRODUCER_EPOCH);
    Marker::abort(producer_id, fencing, FORCED)
}
