//! The stored state of membership changes and replica moves.

use super::{
    ControllerState, PartitionRecord,
    configs::{FOLLOWER_RATE, LEADER_RATE},
};
use crate::support::btree;
use imprint_proto::{envelope, ids::NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Bytes per second that a node sends to new replicas, unless an operator sets another limit.
const DEFAULT_THROTTLE: u64 = 32 << 20;
/// At this rate a batch of 1 MiB already takes 16 seconds.
pub const MIN_THROTTLE: u64 = 64 << 10;

envelope! {
    /// How the members differ from the founders.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct RosterRecord: version 0, compat 0 {
        /// Whether a member was ever added or removed.
        changed: bool,
        /// Members that are not founders, by node id, whether or not they have registered.
        added: BTreeMap<u64, AddedMember>,
        /// Members that are removed once they hold no replica and no vote.
        leaving: BTreeSet<u64>,
        /// By node id: the first replica id that was allocated after its volume was lost.
        replaced_at: BTreeMap<u64, u64>,
    }
}

envelope! {
    #[derive(Debug, Clone, PartialEq)]
    pub struct AddedMember: version 0, compat 0 {
        peer_address: String,
        /// Its replica of the controller.
        replica_id: u64,
    }
}

envelope! {
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct MovesRecord: version 0, compat 0 {
        /// Rises whenever a move starts, changes its target or ends.
        revision: u64,
        /// By partition id.
        active: BTreeMap<u64, MoveRecord>,
        /// Partitions that have completed a move. Their Raft groups exist, and must never be initialized again.
        moved: BTreeSet<u64>,
        /// Bytes per second; 0 is no limit, and `None` the default.
        throttle: Option<u64>,
    }
}

envelope! {
    /// A move in progress. The partition's record lists the original replicas, then the added ones.
    #[derive(Debug, Clone, PartialEq)]
    pub struct MoveRecord: version 0, compat 0 {
        /// The revision at which the target was set.
        revision: u64,
        /// Node ids, the preferred leader first.
        target: Vec<u64>,
        /// Ids of the replicas that the move has added.
        adding: Vec<u64>,
    }
}

impl ControllerState {
    pub fn is_leaving(&self, node: NodeId) -> bool {
        self.sections.roster.leaving.contains(&node.0)
    }

    /// Whether all `founders` have registered. They had before the first change of members.
    pub fn is_founded(&self, founders: usize) -> bool {
        self.sections.roster.changed || self.nodes.len() >= founders
    }

    /// The registered nodes that are not leaving.
    pub fn staying_nodes(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.nodes.keys().copied();
        nodes.filter(|node| !self.is_leaving(*node))
    }

    pub fn move_of(&self, partition_id: u64) -> Option<&MoveRecord> {
        self.sections.moves.active.get(&partition_id)
    }

    /// The throttle to show: the lowest of Kafka's tools, until they clear it or a native call sets another.
    pub fn move_throttle(&self) -> u64 {
        self.or_native_throttle(self.kafka_throttle().map(|rate| rate.max(1)))
    }

    /// The limit on all that `sender` reads from its disk for learners. [`Self::learner_throttles`] enforces a lower rate.
    pub fn move_throttle_of(&self, sender: NodeId) -> u64 {
        let kafka = self.kafka_rate(sender, &LEADER_RATE);
        self.or_native_throttle(kafka.map(|rate| rate.max(MIN_THROTTLE)))
    }

    fn or_native_throttle(&self, kafka: Option<u64>) -> u64 {
        kafka
            .or(self.sections.moves.throttle)
            .unwrap_or(DEFAULT_THROTTLE)
    }

    /// The limits that Kafka's tools have set on what `sender` sends to the learners on each node.
    pub fn learner_throttles(&self, sender: NodeId) -> BTreeMap<NodeId, u64> {
        let leader = self.kafka_rate(sender, &LEADER_RATE);
        btree::map(self.nodes.keys().filter_map(|node| {
            let follower = self.kafka_rate(*node, &FOLLOWER_RATE);
            Some((*node, leader.into_iter().chain(follower).min()?))
        }))
    }

    /// The partition's nodes once its move, if any, is complete.
    pub fn target_nodes(&self, partition: &PartitionRecord) -> Vec<u64> {
        match self.move_of(partition.partition_id) {
            Some(moving) => moving.target.clone(),
            None => self.origin_nodes(partition),
        }
    }

    /// The partition's nodes before its move, if any.
    pub fn origin_nodes(&self, partition: &PartitionRecord) -> Vec<u64> {
        let nodes = partition.replicas.iter().map(|replica| replica.node_id);
        nodes
            .filter(|node| !self.is_adding(partition, *node))
            .collect()
    }

    /// Whether a move in progress has added the partition's replica on `node`.
    pub fn is_adding(&self, partition: &PartitionRecord, node: u64) -> bool {
        let both = self
            .move_of(partition.partition_id)
            .zip(partition.replica_on(node));
        both.is_some_and(|(moving, replica)| moving.adding.contains(&replica.replica_id))
    }
}
