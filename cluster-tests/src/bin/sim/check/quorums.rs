//! Which clients must be served while links are cut (I43). This uses the faults and the placement, and no node's view of its peers.

use std::collections::{BTreeMap, BTreeSet};

use imprint_node_state::consumer_groups::partition_of;
use imprint_node_state::controller::ControllerState;

use crate::world::{Host, Millis, World};

/// A Raft group that an operation needs.
#[derive(Debug, Clone, Copy)]
pub enum Need {
    Controller,
    /// The partition of a topic that holds this key. Until the topic exists, it needs the controller.
    Partition {
        topic: &'static str,
        key: &'static str,
    },
}

#[derive(Default)]
pub struct Quorums {
    pub nodes: Vec<Host>,
    /// Each in both directions.
    pub cuts: BTreeSet<(Host, Host)>,
    pub down: Option<Host>,
    /// When the last fault began.
    pub changed_at: Millis,
    /// Since when each probe has waited for its current operation.
    pub waiting: BTreeMap<&'static str, Millis>,
    /// By client, when it last got a retriable error.
    pub refused_at: BTreeMap<usize, Millis>,
    /// By Kafka client, the broker whose Metadata it goes by, and since when.
    pub informants: BTreeMap<usize, (Host, Millis)>,
}

fn has_most(set: &[Host], all: &[Host]) -> bool {
    all.iter().filter(|one| set.contains(one)).count() > all.len() / 2
}

impl Quorums {
    fn has_link(&self, a: Host, b: Host) -> bool {
        !self.cuts.contains(&(a, b)) && self.down.is_none_or(|down| down != a && down != b)
    }

    /// A set of mutually connected nodes that has `known`, and a majority of each of the `voters`.
    pub fn serving_set(&self, known: Host, voters: &[Vec<Host>]) -> Option<Vec<Host>> {
        let mut sets = (0..1_u32 << self.nodes.len()).map(|bits| {
            let nodes = self.nodes.iter().copied();
            Vec::from_iter(nodes.filter(|node| (bits >> (node.0 - 1)) & 1 == 1))
        });
        sets.find(|set| {
            set.contains(&known)
                && voters.iter().all(|all| has_most(set, all))
                && set
                    .iter()
                    .all(|a| set.iter().all(|b| self.has_link(*a, *b)))
        })
    }

    /// The node that a client knows, and since when. A Kafka client forgets its bootstrap server's side once it has Metadata
    /// from the majority beyond a complete split.
    pub fn known_to(&self, client: usize, bootstrap: Host, controller: &[Host]) -> (Host, Millis) {
        let has_left = |(informant, _): &(Host, Millis)| {
            let side = self.side_of(*informant);
            !side.contains(&bootstrap)
                && (has_most(&side, &self.nodes) || has_most(&side, controller))
        };
        self.informants
            .get(&client)
            .copied()
            .filter(has_left)
            .unwrap_or((bootstrap, 0))
    }

    /// The nodes to which some chain of links leads from `known`.
    fn side_of(&self, known: Host) -> Vec<Host> {
        let mut side = vec![known];
        while let Some(next) = self.nodes.iter().find(|node| {
            !side.contains(node) && side.iter().any(|near| self.has_link(*near, **node))
        }) {
            side.push(*next);
        }
        side
    }
}

impl Need {
    /// The Raft group's id and voters, as the node with the latest state has them.
    pub fn resolve(self, world: &World) -> (u64, Vec<Host>) {
        let nodes = world
            .started()
            .filter_map(|(_, node)| Some((node.groups.get(0)?, node)));
        let latest = nodes.max_by_key(|(controller, _)| controller.commit_offset());
        let (controller, node) = latest.expect("at most one node is down");
        self.partition_in(&node.core.controller())
            .unwrap_or_else(|| {
                let voters = controller
                    .members()
                    .into_iter()
                    .filter(|(.., votes)| *votes);
                (0, voters.map(|(_, node, _)| Host(node.0)).collect())
            })
    }

    pub fn partition_in(self, state: &ControllerState) -> Option<(u64, Vec<Host>)> {
        let Self::Partition { topic, key } = self else {
            return None;
        };
        let partitions = &state.topics.get(topic)?.partitions;
        let partition = &partitions[partition_of(key, partitions.len())];
        let hosts = partition.replicas.iter().map(|one| Host(one.node_id));
        Some((partition.partition_id, hosts.collect()))
    }
}
