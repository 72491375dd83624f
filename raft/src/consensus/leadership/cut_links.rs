//! Makes a replica doubt its leader where cut links could hide a successor.
//!
//! With five nodes, a leader can lose its followers and still reach most of the cluster. It never hears of the next term, and would
//! attract requests for as long as the cut lasts. So it reports no leader, and so does a follower that is cut off with it or from it.
//! Their nodes then ask the other replicas. The controller needs none of this, since its log is relayed.

use imprint_proto::ids::NodeId;

use super::{Metrics, is_quorum};
use crate::consensus::{Group, Groups};
use crate::planted::Bug;
use crate::rpc::PeerTable;

impl Groups {
    /// Visits the replicas while a link is cut, and once more afterwards. `was_cut` is kept between calls.
    pub(crate) fn review_cut_links(&self, was_cut: &mut bool) {
        let mut peers = self.peers.nodes().into_iter();
        let is_cut = peers.any(|node| self.peers.relay_to(node).is_some())
            && !Bug::DeposedLeaderIsNamed.is_planted();
        if !std::mem::replace(was_cut, is_cut) && !is_cut {
            return;
        }
        for group in self.all().into_iter().filter(|group| group.id != 0) {
            if group.latest_term.doubt(doubtful_term(&group)) {
                group.wake();
                group.send_heartbeat();
            }
        }
    }
}

fn doubtful_term(group: &Group) -> Option<u64> {
    let (peers, hears_leader) = (&group.peers, group.relies_on_leader());
    group.with_metrics(|m| {
        let leader = m.current_leader?;
        let mut members = m.membership_config.membership().nodes();
        members.find_map(|(_, node)| peers.relay_to(NodeId(node.node_id)))?;
        let is_lost = !hears_leader && !group.is_reachable(m, leader);
        let has_quorum = is_quorum(m, |id| may_have_link(m, peers, leader, id));
        (is_lost || !has_quorum).then_some(m.current_term)
    })
}

/// False if the node of replica `from` is known not to reach that of replica `to`.
pub(super) fn may_have_link(metrics: &Metrics, peers: &PeerTable, from: u64, to: u64) -> bool {
    let membership = metrics.membership_config.membership();
    let node = |replica| Some(NodeId(membership.get_node(&replica)?.node_id));
    let ends = node(from).zip(node(to));
    ends.and_then(|(from, to)| peers.has_link(from, to)) != Some(false)
}
