//! Moves leadership away from a sick node ([`crate::rpc::Sickness`]), wherever the fit voters are a quorum.
//!
//! The sick leader first transfers its leaderships, which fails no write. It may be unable to, because its Raft core waits for the
//! disk or its messages are lost. So its followers then fail over as if it were dead, whether they sleep or still hear from it.

use std::collections::BTreeMap;
use std::sync::Arc;

use imprint_proto::ids::NodeId;

use super::{Metrics, cut_links::may_have_link, is_quorum};
use crate::consensus::{Group, Groups};
use crate::planted::Bug;
use crate::rpc::{PeerTable, Sickness};

/// The number of checks in a row at which each node was sick. Checks are counted instead of time, so that a node that was paused
/// suspects nobody.
#[derive(Default)]
pub(crate) struct SickChecks(BTreeMap<NodeId, u32>);

/// Whether a sick leader transfers at this check. The first passes, so that nodes that are equally slow have all reported it. Its
/// followers act later: by two checks with a slow disk, since those transfers usually succeed, and otherwise by one.
fn is_due(check: u32) -> bool {
    check == 7 || check % 16 == 2
}

impl Groups {
    /// Called twice per minimum election timeout.
    pub(crate) fn replace_sick_leaders(&self, checks: &mut SickChecks) {
        let before = std::mem::take(&mut checks.0);
        for node in self.peers.nodes().into_iter().chain([self.node_id]) {
            let Some(sickness) = self.peers.sickness(node) else {
                continue;
            };
            let check = before.get(&node).map_or(1, |count| count.wrapping_add(1));
            checks.0.insert(node, check);
            let has_slow_disk = sickness == Sickness::SlowDisk;
            if node == self.node_id {
                if is_due(check) {
                    self.transfer_all_leaderships();
                }
            } else if is_due(check.wrapping_sub(if has_slow_disk { 2 } else { 1 }))
                && !(has_slow_disk && Bug::BlockedLeaderIsVouchedFor.is_planted())
            {
                if sickness == Sickness::CannotDial {
                    // A leader that sleeps here would never hear that it has been replaced.
                    self.resume_replication_to(node);
                }
                // A replica that no longer hears its leader is already campaigning.
                self.fail_over_where(node, |group| {
                    group.relies_on_leader() && has_replaceable_leader(group)
                });
            }
        }
    }

    /// The Raft groups take turns in choosing a target, which spreads them.
    fn transfer_all_leaderships(&self) {
        let mut led = self.all();
        led.retain(|group| group.is_leader() && has_replaceable_leader(group));
        for (turn, group) in led.into_iter().enumerate() {
            let voters = group.members().into_iter().filter(|(.., votes)| *votes);
            let mut targets = Vec::from_iter(voters.map(|(_, node, _)| node));
            targets.retain(|node| self.peers.sickness(*node).is_none());
            targets.sort_unstable();
            let first = turn % targets.len().max(1);
            targets.rotate_left(first);
            group
                .owner()
                .spawn(transfer_to_any(Arc::clone(&group), targets));
        }
    }
}

async fn transfer_to_any(group: Arc<Group>, targets: Vec<NodeId>) {
    for node in targets {
        // The timeout ends the wait for a blocked core.
        let transfer =
            tokio::time::timeout(group.lease_duration() * 2, group.transfer_leader(node));
        if !group.is_leader() || transfer.await == Ok(true) {
            return;
        }
    }
}

fn has_replaceable_leader(group: &Group) -> bool {
    group.with_metrics(|m| should_replace_leader(m, &group.peers))
}

/// Whether a replica's node is alive and not sick.
pub(super) fn is_fit(metrics: &Metrics, peers: &PeerTable, replica: u64) -> bool {
    let node = metrics.membership_config.membership().get_node(&replica);
    node.is_some_and(|node| peers.sickness(NodeId(node.node_id)).is_none())
}

/// Whether the leader is sick, and a fit voter reaches a quorum of fit voters.
pub(super) fn should_replace_leader(metrics: &Metrics, peers: &PeerTable) -> bool {
    let is_fit = |replica| is_fit(metrics, peers, replica);
    let could_lead = |from| {
        is_fit(from)
            && is_quorum(metrics, |to| {
                is_fit(to) && may_have_link(metrics, peers, from, to)
            })
    };
    metrics.current_leader.is_some_and(|leader| !is_fit(leader))
        && metrics
            .membership_config
            .membership()
            .voter_ids()
            .any(could_lead)
}
