//! What a replica still appends when its disk is short of space.
//!
//! | free space | refused |
//! |---|---|
//! | below the soft floor | old messages for a learner, so that a move pauses before it harms the node's other replicas |
//! | below the hard floor | messages, except those that a leader cannot commit otherwise |
//! | exhausted | also those, and the commands of consumer groups and transactions |
//!
//! Control entries, the controller's commands and whatever ends a transaction are never refused: deleting depends on them.
//!
//! # Why does a full disk accept uncommitted messages?
//!
//! A leader learns of full followers only with a ping. What it has appended until then would never commit, and nor would the
//! trim after it. The amount is bounded, because a leader refuses new writes once a majority is short of space.

use imprint_proto::batch::{FrameIter, Marker};
use imprint_proto::ids::NodeId;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use super::group::{Group, RESERVE_COMMAND_ID};
use super::types::{AppRecord, Entry, TypeConfig};
use crate::disk::SpaceLevel;

impl Group {
    /// Whether this replica refuses ordinary batches for lack of disk space.
    pub(crate) fn is_out_of_space(&self) -> bool {
        let gate = &self.journal.io().space;
        match self.has_state_machine {
            _ if self.id == 0 => false,
            true => gate.is_exhausted(),
            false => gate.is_full(),
        }
    }

    /// Whether a batch is accepted even on a full disk. Batches that end a transaction are, because a trim cannot pass an open
    /// one.
    pub(super) fn may_use_reserved_space(
        &self,
        marker: Option<Marker>,
        mut frames: FrameIter<'_>,
    ) -> bool {
        marker.is_some()
            || self.has_state_machine && frames.all(|frame| frame.id == RESERVE_COMMAND_ID)
    }

    /// Why this follower rejects an append for lack of disk space, if it does. The leader treats the follower as unreachable,
    /// and retries.
    pub(super) fn disk_space_rejection(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> Option<&'static str> {
        let gate = &self.journal.io().space;
        if gate.level() == SpaceLevel::Enough {
            return None;
        }
        // Ignore batches that are already in the log: a new leader resends them to find the match index.
        let is_new = |entry: &&Entry| self.needs_space(entry) && !self.log_contains(&entry.log_id);
        let first = request.entries.iter().find(is_new)?.log_id.index;
        let is_committed = request.leader_commit.is_some_and(|id| first <= id.index);
        if self.is_out_of_space() {
            let is_needed = !is_committed && !gate.is_exhausted() && self.quorum_lacks_space();
            return (!is_needed).then_some("the disk is full");
        }
        // Never pause on a membership entry: it may promote this learner to a voter.
        let is_membership = |entry: &Entry| matches!(entry.payload, EntryPayload::Membership(_));
        let pauses = is_committed
            && !self.has_state_machine
            && !request.entries.iter().any(is_membership)
            && self.voters().all(|(id, _)| id != self.replica);
        pauses.then_some("the disk is low on space")
    }

    fn needs_space(&self, entry: &Entry) -> bool {
        match &entry.payload {
            EntryPayload::Normal(AppRecord::Stamped(batch)) => {
                !self.may_use_reserved_space(batch.marker(), batch.frames())
            }
            _ => false,
        }
    }

    fn voters(&self) -> impl Iterator<Item = (u64, NodeId)> + use<> {
        let members = self.members().into_iter();
        members.filter_map(|(id, node, votes)| votes.then_some((id, node)))
    }

    /// Whether the other voters that are alive and have enough disk space fall short of a majority.
    fn quorum_lacks_space(&self) -> bool {
        let gate = &self.journal.io().space;
        let (with_space, without): (Vec<_>, Vec<_>) = self.voters().partition(|(id, node)| {
            *id != self.replica && self.peers.is_alive(*node) && !gate.is_node_low_on_space(*node)
        });
        !without.is_empty() && with_space.len() <= without.len()
    }
}
