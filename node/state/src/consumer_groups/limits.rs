//! The configurable limits of a partition of `@groups`, and the rules by which it applies commands.
//!
//! Commands are refused by them, so they change only through a command: the coordinator proposes its node's settings, from
//! logical version 4. Until the first such command [`BOUNDS`] applies, and every partition of a group's topics is charged.

use super::{BOUNDS, Bounds, consumer::MigrationPolicy};
use crate::{
    config::{Settings, keys},
    controller::command::encode_command,
};
use bytes::Bytes;
use imprint_proto::{envelope, limits::DEFAULT_MAX_FRAME_BYTES};

pub(super) const KIND: u32 = 30;

/// Existing groups may grow the state to this size, whatever the limit for new ones.
const CEILING_BYTES: u64 = 56 << 20;
// A snapshot travels in one frame, together with the pending offsets.
const _: () =
    assert!(CEILING_BYTES + super::pending::MAX_PENDING_BYTES < DEFAULT_MAX_FRAME_BYTES as u64);

envelope! {
    /// Both the command and its record in a snapshot.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct GroupLimits: version 2, compat 0 {
        /// New groups are refused above this size of the state.
        state_bytes: u64,
        /// Of one group.
        members: u64,
        partitions: u64,
        /// Later commands apply by the rules of the feature `kafka-parity`. False until that is active, and never unset.
        #[since(1)]
        kafka_parity: bool = false,
        /// The default until that feature is active.
        #[since(1)]
        migration: MigrationPolicy = MigrationPolicy::Bidirectional,
        /// Groups keep their `known_partitions`. False until the feature `reader-safeguards` is active, and never unset.
        #[since(2)]
        notes_partitions: bool = false,
    }
}

impl GroupLimits {
    pub fn of(settings: &Settings) -> Self {
        Self {
            state_bytes: settings.get(keys::GROUPS_MAX_STATE_BYTES),
            members: settings.get(keys::GROUPS_MAX_MEMBERS),
            partitions: settings.get(keys::GROUPS_MAX_PARTITIONS),
            kafka_parity: false,
            notes_partitions: false,
            migration: MigrationPolicy::Bidirectional,
        }
    }

    pub fn encode(&self) -> Bytes {
        encode_command(KIND, self)
    }

    /// The bounds for existing groups.
    pub(super) fn bounds(self) -> Bounds {
        let partitions = usize::try_from(self.partitions).unwrap_or(BOUNDS.partitions);
        Bounds {
            groups: usize::MAX,
            members: usize::try_from(self.members).unwrap_or(BOUNDS.members),
            subscriptions: partitions,
            partitions,
            bytes: CEILING_BYTES,
        }
    }
}
