//! Where the controller has placed the replicas of each local Raft group.
//!
//! A replica's own log may have no membership, or an outdated one: it is new, damaged or on a replaced volume. It then
//! finds its peers here.

use std::collections::BTreeMap;

use imprint_proto::ids::NodeId;
use parking_lot::RwLock;

use crate::consensus::{GroupSpec, Groups};

/// Replica assignments by Raft group id, each kept from the first attempt to open the local replica until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct ReplicaAssignments(RwLock<BTreeMap<u64, Assignment>>);

#[derive(Debug)]
struct Assignment {
    own_replica_id: u64,
    node_by_replica: BTreeMap<u64, NodeId>,
}

impl ReplicaAssignments {
    pub(crate) fn insert(&self, spec: &GroupSpec) {
        let nodes = spec
            .members
            .iter()
            .map(|(id, (node, _))| (*id, *node))
            .collect();
        let own = spec.replica_id;
        self.0.write().insert(
            spec.group_id,
            Assignment {
                own_replica_id: own,
                node_by_replica: nodes,
            },
        );
    }

    pub(crate) fn remove(&self, group: u64) {
        self.0.write().remove(&group);
    }

    pub(crate) fn is_only_replica(&self, group: u64) -> bool {
        self.own_replica_id(group).is_some() && self.other_nodes(group).is_empty()
    }

    pub(crate) fn own_replica_id(&self, group: u64) -> Option<u64> {
        Some(self.0.read().get(&group)?.own_replica_id)
    }

    pub(crate) fn node_of(&self, group: u64, replica: u64) -> Option<NodeId> {
        self.0
            .read()
            .get(&group)?
            .node_by_replica
            .get(&replica)
            .copied()
    }

    pub(crate) fn other_nodes(&self, group: u64) -> Vec<NodeId> {
        let groups = self.0.read();
        let Some(Assignment {
            own_replica_id: own,
            node_by_replica: nodes,
        }) = groups.get(&group)
        else {
            return Vec::new();
        };
        let others = nodes.iter().filter(|(id, _)| *id != own);
        others.map(|(_, node)| *node).collect()
    }
}

impl Groups {
    /// Updates the nodes of a local group's replicas, by replica id. The Raft membership does not change.
    pub fn reassign(&self, group: u64, nodes: BTreeMap<u64, NodeId>) {
        if let Some(assignment) = self.assignments.0.write().get_mut(&group) {
            assignment.node_by_replica = nodes;
        }
    }

    /// By group id, the id of each replica that is stored here or waits to be opened.
    pub fn replica_ids(&self) -> BTreeMap<u64, u64> {
        let mut ids: BTreeMap<u64, u64> = self
            .assignments
            .0
            .read()
            .iter()
            .map(|(group, assigned)| (*group, assigned.own_replica_id))
            .collect();
        let stored = self.state_log.groups().into_iter();
        ids.extend(stored.filter_map(|group| Some((group, self.state_log.replica_marker(group)?))));
        ids
    }
}
