//! The compact form of a consumer group without members: only its committed offsets take memory.
//!
//! A group with members needs a [`Slot`] for every partition of its topics. Without members most of them may be blank, and
//! such groups pile up. So from logical version 4 the state packs them between commands: [`Topic::slots`] is
//! then empty. Read a group through the methods here, which serve both forms.

use super::{Group, Slot, Topic};

static BLANK: Slot = Slot {
    owner: None,
    since: 0,
    next: None,
    committed: None,
};

#[derive(Debug, Clone, PartialEq)]
pub(super) struct PackedTopic {
    pub topic_id: u64,
    pub partitions: u32,
    /// Those with a committed offset, sorted by partition.
    pub slots: Vec<(u32, Slot)>,
}

impl PackedTopic {
    fn slot(&self, partition: u32) -> Option<&Slot> {
        match self.slots.binary_search_by_key(&partition, |(at, _)| *at) {
            Ok(found) => Some(&self.slots[found].1),
            Err(_) => (partition < self.partitions).then_some(&BLANK),
        }
    }
}

impl Group {
    /// All partitions, by topic.
    pub fn slots(&self) -> impl Iterator<Item = (&str, &Topic, u32, &Slot)> {
        self.topics.iter().flat_map(move |(name, topic)| {
            let slots = self.slots_of(topic);
            slots.map(move |(partition, slot)| (name.as_str(), topic, partition, slot))
        })
    }

    /// All partitions of one of this group's topics.
    pub fn slots_of<'a>(&'a self, topic: &'a Topic) -> impl Iterator<Item = (u32, &'a Slot)> {
        let packed = self.packed_topic(topic).into_iter().flat_map(|packed| {
            (0..packed.partitions).filter_map(move |partition| packed.slot(partition))
        });
        (0..).zip(topic.slots.iter().chain(packed))
    }

    pub fn slot(&self, topic: &str, partition: u32) -> Option<&Slot> {
        let topic = self.topics.get(topic)?;
        match self.packed_topic(topic) {
            Some(packed) => packed.slot(partition),
            None => topic.slots.get(partition as usize),
        }
    }

    pub fn partitions_of(&self, topic: &Topic) -> usize {
        let packed = self.packed_topic(topic);
        packed.map_or(topic.slots.len(), |packed| packed.partitions as usize)
    }

    fn packed_topic(&self, topic: &Topic) -> Option<&PackedTopic> {
        let id = |packed: &PackedTopic| packed.topic_id;
        let found = self.packed.binary_search_by_key(&topic.topic_id, id);
        self.packed.get(found.ok()?)
    }

    /// Does nothing while the group has members.
    pub(super) fn pack(&mut self) {
        if self.member_count() > 0 || !self.packed.is_empty() {
            return;
        }
        let mut epochs = std::mem::take(&mut self.leader_epochs);
        self.packed.reserve_exact(self.topics.len());
        for topic in self.topics.values_mut() {
            let partitions = topic.slots.len() as u32;
            let slots = (0..).zip(std::mem::take(&mut topic.slots));
            let mut slots: Vec<(u32, Slot)> =
                slots.filter(|(_, slot)| slot.committed.is_some()).collect();
            slots.shrink_to_fit();
            let keys = slots.iter().map(|(at, _)| (topic.topic_id, *at));
            self.leader_epochs
                .extend(keys.filter_map(|key| epochs.remove_entry(&key)));
            self.packed.push(PackedTopic {
                topic_id: topic.topic_id,
                partitions,
                slots,
            });
        }
        self.packed.sort_by_key(|packed| packed.topic_id);
        // An emptied map keeps its root node.
        self.members.clear();
        self.ids.clear();
    }

    /// Every change starts with this.
    pub(super) fn unpack(&mut self) {
        let packed = std::mem::take(&mut self.packed);
        for topic in self.topics.values_mut() {
            if let Ok(found) = packed.binary_search_by_key(&topic.topic_id, |one| one.topic_id) {
                let slots = (0..packed[found].partitions).filter_map(|at| packed[found].slot(at));
                topic.slots = slots.cloned().collect();
            }
        }
    }
}
