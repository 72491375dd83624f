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

pub(crate) use command::{
    AbortOpen, Action, AddParticipants, Complete, End, Expire, Init, Participant, ProducerEpoch,
    TransactionCommand,
};
pub(crate) use machine::Shard;
pub(crate) use state::{Phase, Transaction, TransactionsRecord, TransactionsState, not_found};

/// Of `@transactions`.
pub(crate) const PARTITIONS: u32 = 8;
