//! The result of looking up a partition.

use imprint_node_base::failure::{Failure, Reason};
use imprint_node_state::controller::{ControllerState, PartitionRecord, TopicRecord};
use imprint_proto::ids::{GroupId, NodeId};
use std::sync::Arc;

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
