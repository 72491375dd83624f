//! The result of looking up a partition.

use imprint_node_base::failure::{Failure, Reason};
use imprint_node_state::controller::{ControllerState, PartitionRecord, TopicRecord};
use imprint_proto::ids::{GroupId, NodeId};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

/// A partition that exists, with its topic.
#[derive(Debug, Clone)]
pub struct Found {
    pub topic: Arc<TopicRecord>,
    pub index: u32,
}

impl Found {
    pub fn partition(&self) -> &PartitionRecord {
        // The lookups only make indices that are there.
        &self.topic.partitions[self.index as usize]
    }

    pub fn group(&self) -> GroupId {
        GroupId(self.partition().partition_id)
    }

    /// The nodes that have a replica, the preferred leader first.
    pub fn nodes(&self) -> Vec<NodeId> {
        let replicas = self.partition().replicas.iter();
        replicas.map(|replica| NodeId(replica.node_id)).collect()
    }

    /// The same partition in a later state; `None` if its topic was deleted.
    pub fn current<'a>(&self, state: &'a ControllerState) -> Option<&'a PartitionRecord> {
        let partition = state
            .topics
            .get(&self.topic.name)?
            .partitions
            .get(self.index as usize)?;
        (partition.partition_id == self.group().0).then_some(partition)
    }

    /// Whether the partition has no replica on `node` in a later state.
    pub fn has_left(&self, state: &ControllerState, node: NodeId) -> bool {
        self.current(state)
            .is_some_and(|partition| partition.replica_on(node.0).is_none())
    }

    /// Refuses a node that has no replica.
    pub fn check_replica_at(&self, node: NodeId) -> Result<(), Failure> {
        let nodes = self.nodes();
        if nodes.contains(&node) {
            return Ok(());
        }
        let there: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        let message = format!(
            "node {node} has no replica of {}/{}; there is one on nodes {}",
            self.topic.name,
            self.index,
            there.join(", ")
        );
        Err(Failure::new(Reason::NotAReplica, message))
    }
}

/// Finds a partition by its Raft group without a pass over all. Each entry is checked against the caller's state, so none is ever
/// invalidated.
#[derive(Default)]
pub(crate) struct PartitionIndex(Mutex<BTreeMap<GroupId, Found>>);

impl PartitionIndex {
    /// The partition's topic in `state`, and its index there.
    pub fn find<'a>(
        &self,
        state: &'a ControllerState,
        group: GroupId,
    ) -> Option<(&'a TopicRecord, u32)> {
        if let Some(found) = self.0.lock().get(&group)
            && found.current(state).is_some()
        {
            let topic = state.topics.get(&found.topic.name)?;
            return Some((&**topic, found.index));
        }
        let mut partitions = state.indexed_partitions();
        let (topic, index, _) = partitions.find(|(.., one)| one.partition_id == group.0)?;
        self.add(state, state.topics.get(&topic.name)?);
        Some((topic, index))
    }

    /// Also drops the partitions of deleted topics, once they outnumber the others.
    fn add(&self, state: &ControllerState, topic: &Arc<TopicRecord>) {
        let live: usize = state.topics.values().map(|one| one.partitions.len()).sum();
        let mut known = self.0.lock();
        for (index, partition) in (0..).zip(&topic.partitions) {
            let topic = Arc::clone(topic);
            known.insert(GroupId(partition.partition_id), Found { topic, index });
        }
        if known.len() > 2 * live {
            known.retain(|_, found| found.current(state).is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::with_topic;
    use imprint_node_state::controller::{Command, CreateTopic};

    #[test]
    fn the_index_answers_by_the_given_state() {
        let (index, mut state) = (PartitionIndex::default(), with_topic(3, 1));
        let find = |state: &ControllerState, group| {
            let found = index.find(state, GroupId(group));
            found.map(|(topic, index)| (topic.replication, index))
        };
        assert_eq!(find(&state, 3), Some((1, 2)));
        assert_eq!(find(&state, 1), Some((1, 0)));
        assert_eq!(find(&state, 4), None);
        assert_eq!(find(&with_topic(4, 2), 1), Some((2, 0)));
        assert_eq!(find(&with_topic(4, 2), 4), Some((2, 3)));
        state.apply(Command::DeleteTopic { name: "t".into() });
        assert_eq!(find(&state, 1), None);
    }

    #[test]
    fn the_index_adds_one_topic_at_a_time_and_forgets_deleted_ones() {
        let (index, mut state) = (PartitionIndex::default(), with_topic(3, 1));
        for round in 1..=10 {
            let group = GroupId(state.next_partition_id());
            state.apply(Command::CreateTopic(CreateTopic {
                name: "u".into(),
                partitions: 2,
                replication: 1,
                settings: BTreeMap::new(),
                token: [round; 16],
            }));
            assert!(index.find(&state, group).is_some());
            let known = index.0.lock();
            assert!(known.len() <= 2 * (3 + 2));
            assert!(known.values().all(|found| found.topic.name == "u"));
            state.apply(Command::DeleteTopic { name: "u".into() });
        }
    }
}
