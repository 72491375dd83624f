//! Replica placement.
//!
//! A new replica goes to the best node by these criteria, in order: it is up, it is not drained, its rack has the fewest replicas of
//! the partition, it has the fewest of the topic, it has the fewest in total. Preferred leaders are spread in the same way.
//!
//! Placement runs inside the state machine, so every binary must decide alike. Before the `placement` feature only the total counts.

use super::{
    ControllerState, PartitionRecord, ReplicaRecord, maintenance::PlacementRecord, state::take,
};
use crate::version::PLACEMENT;
use std::{collections::BTreeMap, sync::Arc};

/// Ordered by the topic's count first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Count {
    of_topic: u64,
    total: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Load {
    replicas: Count,
    leaders: Count,
}

/// Chooses nodes for replicas, and counts its choices.
#[derive(Debug, Clone)]
pub struct Placer {
    /// The eligible nodes.
    loads: BTreeMap<u64, Load>,
    placement: Arc<PlacementRecord>,
}

impl Placer {
    pub fn new(state: &ControllerState, eligible: impl IntoIterator<Item = u64>) -> Self {
        let loads = eligible.into_iter().map(|node| (node, Load::default()));
        let mut placer = Self {
            loads: loads.collect(),
            placement: Arc::clone(&state.sections.placement),
        };
        for (_, partition) in state.partitions() {
            placer.count(&nodes_of(partition), |count| count.total += 1);
        }
        placer
    }

    /// Grows or shrinks the nodes of an existing partition to `replication`, or as far as the eligible nodes allow.
    pub fn resize(&mut self, keep: &[u64], replication: usize) -> Vec<u64> {
        let mut nodes = keep.to_vec();
        while nodes.len() < replication
            && let Some(best) = self
                .others(&nodes)
                .into_iter()
                .min_by_key(|node| self.rank(*node, &nodes))
        {
            self.loads.entry(best).or_default().replicas.total += 1;
            nodes.push(best);
        }
        while nodes.len() > replication
            && let Some(worst) = nodes
                .iter()
                .copied()
                .max_by_key(|node| (!self.loads.contains_key(node), self.rank(*node, &nodes)))
        {
            if let Some(load) = self.loads.get_mut(&worst) {
                load.replicas.total = load.replicas.total.saturating_sub(1);
            }
            nodes.retain(|node| *node != worst);
        }
        nodes
    }

    /// The nodes of a new partition, the preferred leader first.
    fn choose(&self, replication: usize) -> Vec<u64> {
        let PlacementRecord { down, drained, .. } = &*self.placement;
        let mut nodes: Vec<u64> = Vec::new();
        for _ in 0..replication {
            let others = self.others(&nodes).into_iter();
            let best = others.min_by_key(|node| (down.contains(node), self.rank(*node, &nodes)));
            nodes.extend(best);
        }
        nodes.sort_by_key(|node| {
            (
                down.contains(node),
                drained.contains(node),
                self.loads[node].leaders,
                *node,
            )
        });
        nodes
    }

    fn others(&self, nodes: &[u64]) -> Vec<u64> {
        let all = self.loads.keys().copied();
        all.filter(|node| !nodes.contains(node)).collect()
    }

    /// Lower is better.
    fn rank(&self, node: u64, replicas: &[u64]) -> (bool, usize, Count, u64) {
        let load = self.loads.get(&node).copied().unwrap_or_default();
        let rack_mates = rack_mates(&self.placement.racks, node, replicas);
        (
            self.placement.drained.contains(&node),
            rack_mates,
            load.replicas,
            node,
        )
    }

    fn count(&mut self, nodes: &[u64], add: fn(&mut Count)) {
        for (index, node) in nodes.iter().enumerate() {
            if let Some(load) = self.loads.get_mut(node) {
                add(&mut load.replicas);
                if index == 0 {
                    add(&mut load.leaders);
                }
            }
        }
    }
}

/// How many other `nodes` are in the rack of `node`. A node without a rack shares it with none.
pub fn rack_mates(racks: &BTreeMap<u64, String>, node: u64, nodes: &[u64]) -> usize {
    let rack = racks.get(&node);
    let shares = |other: &&u64| **other != node && rack.is_some() && racks.get(*other) == rack;
    nodes.iter().filter(shares).count()
}

/// The nodes of a partition's replicas, the preferred leader first.
pub fn nodes_of(partition: &PartitionRecord) -> Vec<u64> {
    let replicas = partition.replicas.iter();
    replicas.map(|replica| replica.node_id).collect()
}

impl ControllerState {
    /// The nodes that may receive replicas.
    pub fn placeable_nodes(&self) -> Vec<u64> {
        self.staying_nodes().map(|node| node.0).collect()
    }

    /// Places `count` more partitions of a topic that has `existing` ones, and gives them ids.
    pub(super) fn place_partitions(
        &mut self,
        existing: &[PartitionRecord],
        count: u32,
        replication: usize,
    ) -> Vec<PartitionRecord> {
        let mut placer = Placer::new(self, self.placeable_nodes());
        for partition in existing {
            placer.count(&nodes_of(partition), |count| count.of_topic += 1);
        }
        let mut partitions = Vec::new();
        for _ in 0..count {
            let nodes = placer.choose(replication);
            placer.count(&nodes, |count| count.total += 1);
            if self.versions.is_on(PLACEMENT) {
                placer.count(&nodes, |count| count.of_topic += 1);
            }
            let replicas = nodes.into_iter().map(|node_id| ReplicaRecord {
                replica_id: take(&mut self.next_replica_id),
                node_id,
            });
            let replicas = replicas.collect();
            partitions.push(PartitionRecord {
                partition_id: take(&mut self.next_partition_id),
                replicas,
            });
        }
        partitions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn place(placer: &mut Placer, replication: usize) -> Vec<u64> {
        let nodes = placer.choose(replication);
        placer.count(&nodes, |count| count.total += 1);
        nodes
    }

    #[test]
    fn replicas_and_leaders_are_spread_evenly() {
        for (nodes, replication, partitions) in [(3, 3, 12), (5, 3, 50), (4, 2, 30), (1, 1, 4)] {
            let mut placer = Placer::new(&ControllerState::default(), 1..=nodes);
            for _ in 0..partitions {
                let distinct = BTreeSet::from_iter(place(&mut placer, replication));
                assert_eq!(distinct.len(), replication);
            }
            let spread = |read: fn(&Load) -> u64| {
                let values = || placer.loads.values().map(read);
                values().max().expect("some") - values().min().expect("some")
            };
            assert!(spread(|load| load.replicas.total) <= 1, "{placer:?}");
            assert!(spread(|load| load.leaders.total) <= 2, "{placer:?}");
        }
    }

    #[test]
    fn racks_come_before_load_and_nodes_that_are_down_come_last() {
        let mut placer = Placer::new(&ControllerState::default(), 1..=4);
        let racks = (1..).zip(["a", "a", "a", "b"].map(String::from));
        Arc::make_mut(&mut placer.placement).racks = racks.collect();
        for _ in 0..6 {
            assert!(place(&mut placer, 2).contains(&4));
        }
        assert_eq!(placer.resize(&[1], 2), [1, 4]);
        assert!(placer.resize(&[1, 2, 4], 2).contains(&4));
        Arc::make_mut(&mut placer.placement).down.insert(4);
        assert!(!place(&mut placer, 3).contains(&4));
        assert_eq!(place(&mut placer, 4)[3], 4);
    }
}
