//! Replication progress, for status, metrics and the choice of a new leader. Reading it does not wake the group.

use std::collections::BTreeMap;

use imprint_proto::ids::NodeId;

use crate::consensus::Group;

/// One replica's view of its Raft group. Positions count entries: the last index plus one.
#[derive(Debug, Clone, Default)]
pub struct ReplicationProgress {
    /// The number of committed entries.
    pub committed: u64,
    /// Entries that each other member has acknowledged in this term. Empty on a follower.
    pub matched: BTreeMap<NodeId, u64>,
    /// The sets of voters that each need a majority: two during a membership change.
    pub voter_sets: Vec<Vec<NodeId>>,
    /// Whether this replica may campaign.
    pub may_lead: bool,
}

impl Group {
    pub fn replication_progress(&self) -> ReplicationProgress {
        self.with_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            let node = |replica: &u64| membership.get_node(replica).map(|at| NodeId(at.node_id));
            let members = metrics.replication.iter().flatten();
            let matched = members
                .filter(|(replica, _)| **replica != self.replica)
                .filter_map(|(replica, id)| {
                    Some((node(replica)?, id.as_ref().map_or(0, |id| id.index + 1)))
                });
            let sets = membership.get_joint_config().iter();
            ReplicationProgress {
                committed: metrics
                    .cluster_committed
                    .as_ref()
                    .map_or(0, |id| id.index + 1),
                matched: matched.collect(),
                voter_sets: sets
                    .map(|set| set.iter().filter_map(node).collect())
                    .collect(),
                may_lead: self.may_lead(),
            }
        })
    }
}
