//! The client listeners that some nodes have and others lack.

use super::ControllerState;
use imprint_proto::ids::NodeId;
use std::collections::BTreeSet;

/// Starts the name under which a node registers a Kafka listener. No gRPC listener's name has a colon.
pub const KAFKA_PREFIX: &str = "kafka:";

impl ControllerState {
    /// Each such listener's name, and the nodes that lack it.
    pub fn missing_listeners(&self) -> impl Iterator<Item = (&str, Vec<NodeId>)> {
        let names = self.nodes.values().flat_map(|node| node.listeners.keys());
        BTreeSet::from_iter(names).into_iter().filter_map(|name| {
            let lacking = self
                .nodes
                .iter()
                .filter(|(_, node)| !node.listeners.contains_key(name));
            let lacking = Vec::from_iter(lacking.map(|(id, _)| *id));
            (!lacking.is_empty()).then_some((name.as_str(), lacking))
        })
    }

    /// Kafka's clients write only to a leader, so a node should lead nothing while they cannot reach it. A listener that few nodes
    /// have does not count, or those few would lead everything.
    pub fn is_hidden_from_kafka(&self, node: NodeId) -> bool {
        self.missing_listeners().any(|(name, lacking)| {
            name.starts_with(KAFKA_PREFIX)
                && lacking.contains(&node)
                && lacking.len() * 2 <= self.nodes.len()
        })
    }
}
