//! The delivery state of share groups (KIP-932): the state machine of `@queues`.
//!
//! A [`Queue`] is what Kafka calls a share-partition: one group's progress in one partition. Each offset from its start offset
//! on is in one [`Phase`]:
//!
//! ```text
//!                claim              accept
//! Available ───────────────▶ Held ─────────────────────────────────▶ Done
//!     ▲                      │  │   reject, or the last release        ▲
//!     └──────────────────────┘  └──────▶ Rejected, Exhausted ──────────┘
//!       release, lock timeout                           dead letter written
//! ```
//!
//! With a backoff, a release or a lock timeout leads through `Waiting`. A delay needs no state: `core::queues` does not claim a
//! message before it is due. With key order, the offsets that a claim passes over stay `Available`: see `order`.
//! Without a dead-letter topic, an exhausted message is `Done` here, and waits in `kept`.
//!
//! Unlike in Kafka, locks are replicated too: a message is delivered only after its claim is committed. So a deposed leader
//! delivers nothing, and locks and delivery counts survive a failover. The machine never sees the log of messages; a claim
//! says which offsets hold deliverable ones. `core::queues` makes the claims.

mod blockage;
mod command;
mod export;
mod kept;
mod machine;
mod order;
mod queue;
mod state;
#[cfg(test)]
mod tests;

pub use command::*;

pub use blockage::{Blockage, Hold, Report};
pub use kept::{Kept, KeptSet};
pub use machine::{LogExtent, Outlook, Standstill};
pub use queue::{Phase, Queue, Span};
pub use state::{GroupQueues, LastExchange, QueuesRecord, QueuesState};

use std::ops::Range;

/// One verdict on consecutive offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    pub offsets: Range<u64>,
    pub kind: AckKind,
}

/// Consecutive messages that a member has locked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acquired {
    pub offsets: Range<u64>,
    /// 1 on the first delivery.
    pub deliveries: u16,
}

/// Stands for a member id in the state, so that every span has the same size.
pub fn holder_of(member: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(member.as_bytes())
}
