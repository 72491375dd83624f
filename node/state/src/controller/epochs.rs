//! Keeps Kafka's leader epochs rising when a partition gets a new log under an old name.
//!
//! Kafka clients remember the highest epoch of a topic name and partition index, and ignore metadata with a lower one. A new log
//! starts at Raft term 1, so a leader epoch is a base plus the term. The controller does not know terms: it raises the base by a
//! fixed step when a topic is re-created, or when a forced recovery restarts a partition.

use super::{ControllerState, TopicRecord};
use crate::version::EPOCH_BASES;
use imprint_proto::envelope;
use std::{collections::BTreeMap, sync::Arc};
use xxhash_rust::xxh3::xxh3_64;

/// More elections than one log is expected to have.
const STEP: u32 = 100_000;
/// Epochs are signed 32-bit numbers. After this base the next is 0, where Kafka starts every new topic.
const LAST_BASE: u32 = 2_000_000_000;
/// Deleted names are remembered by hash, which bounds the state. A collision only raises a base needlessly.
const NAME_SLOTS: u64 = 1024;

envelope! {
    /// A section of the controller's state. A base that is not listed is 0.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct EpochBases: version 0, compat 0 {
        /// By the slot of its name, the base of the next new topic.
        next: BTreeMap<u64, u32>,
        /// By topic id.
        topics: BTreeMap<u64, u32>,
        /// By topic id and index, for partitions that were restarted. It overrides the topic's.
        restarted: BTreeMap<(u64, u32), u32>,
    }
}

fn slot(name: &str) -> u64 {
    xxh3_64(name.as_bytes()) % NAME_SLOTS
}

fn raised(base: u32) -> u32 {
    if base < LAST_BASE { base + STEP } else { 0 }
}

impl ControllerState {
    /// What Kafka clients see added to the Raft terms of a partition.
    pub fn epoch_base(&self, topic_id: u64, index: u32) -> u32 {
        let bases = &self.sections.epochs;
        let own = bases.restarted.get(&(topic_id, index));
        own.or(bases.topics.get(&topic_id)).copied().unwrap_or(0)
    }

    fn change_epoch_bases(&mut self, change: impl FnOnce(&mut EpochBases)) {
        if self.versions.is_on(EPOCH_BASES) {
            change(Arc::make_mut(&mut self.sections.epochs));
        }
    }

    /// For a new topic.
    pub(super) fn begin_epochs(&mut self, topic: &TopicRecord) {
        if let Some(&base) = self.sections.epochs.next.get(&slot(&topic.name)) {
            self.change_epoch_bases(|bases| _ = bases.topics.insert(topic.topic_id, base));
        }
    }

    /// For a new mirror, whose clients may know the source's epochs. Beyond the last base, they have to restart.
    pub(super) fn begin_epochs_above(&mut self, topic: &TopicRecord, epoch: u32) {
        let base = raised(epoch).max(self.epoch_base(topic.topic_id, 0));
        self.change_epoch_bases(|bases| _ = bases.topics.insert(topic.topic_id, base));
    }

    pub fn highest_epoch_base(&self, topic: &TopicRecord) -> u32 {
        let indexes = (0..).take(topic.partitions.len());
        indexes.fold(0, |base, index| {
            base.max(self.epoch_base(topic.topic_id, index))
        })
    }

    /// For a deleted topic.
    pub(super) fn end_epochs(&mut self, topic: &TopicRecord) {
        let highest = self.highest_epoch_base(topic);
        self.change_epoch_bases(|bases| {
            let next = bases.next.entry(slot(&topic.name)).or_default();
            *next = match raised(highest) {
                0 => 0,
                base => base.max(*next),
            };
            bases.topics.remove(&topic.topic_id);
            bases.restarted.retain(|(id, _), _| *id != topic.topic_id);
        });
    }

    /// For all new topics, since a lost one may have had their name.
    pub(super) fn raise_new_epochs(&mut self) {
        self.change_epoch_bases(|bases| {
            for slot in 0..NAME_SLOTS {
                let next = bases.next.entry(slot).or_default();
                *next = raised(*next);
            }
        });
    }

    /// For the partitions that get an empty log in a forced recovery, chosen by partition id.
    pub(super) fn restart_epochs(&mut self, restarts: impl Fn(u64) -> bool) {
        let mut restarted = Vec::new();
        for (topic, index, partition) in self.indexed_partitions() {
            if restarts(partition.partition_id) {
                let base = raised(self.epoch_base(topic.topic_id, index));
                restarted.push(((topic.topic_id, index), base));
            }
        }
        self.change_epoch_bases(|bases| bases.restarted.extend(restarted));
    }
}
