//! What the model knows of damaged copies, and how it follows a forced recovery (I51, I52).

use std::collections::BTreeMap;

use bytes::Bytes;
use imprint_proto::batch::StampedBatch;
use imprint_raft::disk::SimDisk;

use super::Log;
use crate::check::Invariant::{IntactIsReadable, NoRecordSkipped};
use crate::check::MessageId;
use crate::check::disks::{StateRecords, StoredBatch};
use crate::history::{note, require};
use crate::world::Host;

impl Log {
    /// A new message with this payload. It must be sent with its [label](MessageId::label).
    pub(crate) fn new_labelled_message(
        &mut self,
        payload: Bytes,
        ordered_by: Option<usize>,
    ) -> MessageId {
        self.messages.add(payload, ordered_by, self.seen)
    }

    /// The node's copy of a batch, if it is intact both for the running process and after a power loss.
    pub(crate) fn intact_copy(&self, host: Host, batch: &StampedBatch) -> Option<StoredBatch> {
        let stored = self.intact_on_disk(host, batch)?;
        let file = self.voters[&host].contents(&stored.file).ok()?;
        let is_intact = file.get(stored.position..)?.starts_with(&stored.bytes);
        is_intact.then_some(stored)
    }

    /// The synced offset in the node's state log. Damage above it can't be told from a torn write.
    pub(crate) fn recorded_offset(&self, host: Host) -> u64 {
        let mut records = StateRecords::default();
        let groups = &records.synced(host, &self.voters[&host]).groups;
        let state = groups.get(&self.partition.id);
        state.map_or(0, |state| state.marks.synced_offset)
    }

    /// The end of the committed batches that the node has synced, without a gap from offset 0.
    pub(crate) fn end_on(&self, host: Host) -> u64 {
        let batches = self.batches.iter();
        let held = batches.take_while(|batch| self.intact_on_disk(host, batch).is_some());
        held.last().map_or(0, StampedBatch::next_offset)
    }

    /// A member of the consumer group is about to handle this offset.
    pub(crate) fn require_none_skipped(&self, offset: u64) {
        let missing = self.first_undelivered();
        require!(
            NoRecordSkipped,
            offset <= missing,
            "{}: the group receives offset {offset}, but never received {missing}",
            self.partition
        );
    }

    /// Makes the survivor's log the reference, up to `end`. It must keep the batches below `held`, and may have uncommitted ones.
    /// Whatever clients knew of the offsets after the common part no longer counts.
    pub(crate) fn continue_on(&mut self, survivor: (Host, SimDisk), held: u64, end: u64) {
        let former = std::mem::take(&mut self.batches);
        (self.voters, self.quorum) = (BTreeMap::from([survivor]), 1);
        self.positions = BTreeMap::from([(0, 0)]);
        self.messages.forget_offsets();
        self.acknowledged_somewhere.clear();
        self.claim_committed(end, IntactIsReadable);
        let same = former.iter().zip(&self.batches);
        let last = same.take_while(|(old, new)| old == new).last();
        let common = last.map_or(0, |(batch, _)| batch.next_offset());
        let partition = &self.partition;
        note!("{partition} keeps its offsets below {common}, and continues at {end}");
        require!(
            IntactIsReadable,
            common >= held,
            "{partition}: the survivor had the offsets below {held}, and keeps those below {common}"
        );
        self.seen = self.seen.min(common);
        self.acknowledged_at.retain(|offset, _| *offset < common);
        self.delivered.retain(|offset| *offset < common);
    }
}
