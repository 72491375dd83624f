//! Kafka's consumer protocol (KIP-848), in which the coordinator assigns and each member catches up by itself.
//!
//! ```text
//! members, subscriptions or topics change ─▶ group epoch + 1, new targets ─▶ each member, in its own heartbeats:
//!     revoke what is not in its target ─▶ acknowledge ─▶ member epoch = group epoch ─▶ get each partition once it is free
//! ```
//!
//! A heartbeat is a command in `@groups` only if it changes the member, so a stable group writes nothing. A new coordinator
//! has every epoch and assignment, and starts only the timers anew.
//!
//! The first such member converts a classic group of consumers (`convert`). Its classic members stay, and catch up by
//! rejoining (`mixed`). The group turns classic again when only they are left. A `policy` can forbid either change.
//!
//! Share groups (`share`) have the same members, epochs and heartbeats.
//!
//! Invariants:
//! * A partition is assigned to, or being revoked from, one member at most, except in a share group.
//! * The targets are those of the group epoch, except from a departure to the next heartbeat. No member's epoch is above theirs.
//! * A member at the group epoch is assigned only partitions of its target.

mod assignors;
mod command;
mod convert;
mod group;
mod heartbeat;
mod mixed;
mod policy;
mod protocol;
mod share;
#[cfg(test)]
mod tests;

pub use assignors::ASSIGNORS;
pub(crate) use assignors::DEFAULT_ASSIGNOR;
pub(crate) use command::KINDS;
pub use command::{ConsumerHeartbeat, JOIN, LEAVE, RevocationTimeout, STATIC_LEAVE};
pub use group::{ConsumerGroup, ConsumerMember, Partition, Subscription};
pub use policy::MigrationPolicy;
pub use share::MakeShareGroup;
