//! Follows a cut of a partition of `@groups`. Its members may have been told later generations, and other partitions.

use super::GroupsState;
use crate::{controller::command::encode_command, replicated::StateMachine};
use bytes::Bytes;
use imprint_proto::envelope;

pub(super) const KIND: u32 = 44;
/// More rebalances than a log holds between two snapshots.
const SKIPPED_GENERATIONS: i32 = 1 << 24;

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct FenceGroups: version 0, compat 0 {}
}

pub fn command() -> Bytes {
    encode_command(KIND, &FenceGroups {})
}

impl GroupsState {
    /// Removes all members and skips generations. Drops the pending offsets, whose markers may be lost.
    pub(super) fn fence_all(&mut self, stamp_us: u64) {
        let expiries = Vec::from_iter(self.groups_with_members().map(|(name, group)| {
            let members = group.membership().sessions().into_iter();
            group
                .membership()
                .expiry(name, members.map(|(id, _)| id.clone()).collect())
        }));
        for expiry in expiries {
            _ = self.apply_command(expiry, stamp_us);
        }
        let skip = |generation: &mut i32| {
            // Zero stands for a protocol that the group does not use.
            if *generation != 0 {
                *generation = generation.checked_add(SKIPPED_GENERATIONS).unwrap_or(1);
            }
        };
        let skipped = SKIPPED_GENERATIONS.unsigned_abs().into();
        for name in Vec::from_iter(self.groups().keys().cloned()) {
            self.change(&name, |group| {
                group.generation = group.generation.saturating_add(skipped);
                skip(&mut group.classic.generation);
                skip(&mut group.consumer.epoch);
            });
        }
        self.forgotten_generation = self.forgotten_generation.saturating_add(skipped);
        self.pending.commits.clear();
        self.pending.bytes = 0;
    }
}
