//! Which clients must be served while links are cut (I43). This uses the faults and the placement, and no node's view of its peers.

use std::collections::{BTreeMap, BTreeSet};

use imprint_node::consumer_groups::partition_of;
use imprint_node::controller::ControllerState;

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
    /// By Kafka client, the brokers that it knows: those of its last Metadata response.
    pub brokers: BTreeMap<usize, Vec<Host>>,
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
            let holds = |all: &Vec<Host>| {
                all.iter().filter(|one| set.contains(one)).count() > all.len() / 2
            };
            set.contains(&known)
                && voters.iter().all(holds)
                && set
                    .iter()
                    .all(|a| set.iter().all(|b| self.has_link(*a, *b)))
        })
    }

    /// Whether a Kafka client has asked beyond a complete split, and so knows no node on the side of its bootstrap server any more.
    pub fn has_left(&self, client: usize, bootstrap: Host) -> bool {
        let (side, brokers) = (self.side_of(bootstrap), self.brokers.get(&client));
        brokers.is_some_and(|brokers| !brokers.iter().any(|node| side.contains(node)))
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
