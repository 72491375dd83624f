//! Which majorities this node reaches. A Raft leader that has lost its majority still calls itself leader, so every view that names
//! a leader checks here.

use super::{Found, local::LocalNode};
use crate::controller::{ControllerState, PartitionRecord};
use imprint_proto::ids::NodeId;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);

impl LocalNode {
    /// Whether most of a partition's voters are up.
    pub(crate) fn reaches_majority_of(
        &self,
        state: &ControllerState,
        partition: &PartitionRecord,
    ) -> bool {
        self.reaches_most(state.origin_nodes(partition).into_iter().map(NodeId))
    }

    /// Completes once a partition has had no majority at two checks in a row.
    pub(crate) async fn majority_lost(&self, found: &Found) {
        let mut misses = 0;
        while misses < 2 {
            tokio::time::sleep(CHECK_EVERY).await;
            let state = self.controller();
            let partition = found.current(&state).unwrap_or(found.partition());
            misses = match self.reaches_majority_of(&state, partition) {
                true => 0,
                false => misses + 1,
            };
        }
    }

    /// Whether the cluster may be working without this node. It then cannot tell which nodes are up, nor who leads.
    pub(crate) fn is_in_minority(&self) -> bool {
        !self.reaches_most(self.controller().nodes.keys().copied())
            && !self.reaches_most(self.cluster.controller_nodes().into_iter())
    }

    fn reaches_most(&self, nodes: impl Iterator<Item = NodeId>) -> bool {
        let lead: i64 = nodes
            .map(|node| if self.is_alive(node) { 1 } else { -1 })
            .sum();
        lead > 0
    }
}
