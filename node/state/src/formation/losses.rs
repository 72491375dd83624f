//! Tracks the members that answer without their data, and tells the operator what to do about them.
//!
//! Such a member says nothing about this node, which may have the last copy. So this node stays up, and repeats its finding
//! in its log, in its readiness, and to the empty nodes that it refuses.

use super::answers::{Answer, Unanswered};
use super::{Formation, FormationRecord, cluster_id, hex};
use imprint_proto::ids::NodeId;
use imprint_raft::{rpc::Refusal, timers};
use parking_lot::Mutex;
use std::{collections::BTreeMap, convert::Infallible, time::Duration};

/// Precedes the storage id that a refusing node expects. Earlier releases use the same words.
pub(super) const KNOWN_WITH: &str = "is known here with storage id";
/// Follows the id of a node that is refused as an older copy, also in earlier releases.
pub(super) const ON_OLDER_COPY: &str = "runs on an older copy of its data directory";

const ASSESS_INTERVAL: Duration = Duration::from_millis(500);

/// What a member was found with in place of its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    EmptyVolume,
    RetiredVolume,
    OlderCopy,
    /// Its record is from before this node's volume joined. A member that was only down soon adopts a newer one.
    OlderRecord,
    OtherCluster([u8; 16]),
}

impl Loss {
    fn describe(self, node: u64) -> String {
        match self {
            Self::EmptyVolume => format!("node {node} has an empty volume"),
            Self::RetiredVolume => format!("node {node}'s volume was retired"),
            Self::OlderCopy | Self::OlderRecord => {
                format!("node {node} has an older copy of its data directory")
            }
            Self::OtherCluster(id) => format!(
                "node {node} has the data of cluster {}, perhaps its only copy",
                hex(&id)
            ),
        }
    }
}

/// The losses, and the advice that follows from them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    pub text: String,
    /// The controller's other voters are no majority, so `member replace` cannot work.
    pub is_majority_lost: bool,
}

#[derive(Default)]
pub(super) struct Losses {
    /// By member, until it is alive again.
    seen: Mutex<BTreeMap<u64, Loss>>,
    finding: Mutex<Option<Finding>>,
    /// The members that refused this node as an older copy when they were last asked.
    newer: Mutex<Vec<NodeId>>,
}

impl Losses {
    pub(super) fn note(&self, node: u64, loss: Loss) {
        self.seen.lock().insert(node, loss);
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        self.finding.lock().clone()
    }
}

/// `intact` are the members that are known to have their data.
fn assess(lost: &BTreeMap<u64, Loss>, intact: &[u64], voters: &[NodeId]) -> Finding {
    let facts = Vec::from_iter(lost.iter().map(|(node, loss)| loss.describe(*node))).join(", ");
    let lost_voters = voters.iter().filter(|node| lost.contains_key(&node.0));
    let is_majority_lost = lost_voters.count() * 2 >= voters.len();
    let holders = Vec::from_iter(intact.iter().map(|node| format!("node {node}"))).join(" and ");
    let text = match is_majority_lost {
        true => format!(
            "{facts}. This cluster's data is on {holders}: do not erase it. Mount the right volumes. If they are lost for good, \
             stop all nodes and run `imprint cluster recover` on that data, which can lose acknowledged messages"
        ),
        false => format!(
            "{facts}. Mount the right volume. If it is lost for good, see `imprint member replace`"
        ),
    };
    Finding {
        text,
        is_majority_lost,
    }
}

impl Formation {
    /// Decides whether a failed handshake with `address` counts against this node. It does not if this node was the one to
    /// refuse, if an unrelated cluster has taken a member's place, or if the member's record is older than this node's volume.
    pub(super) fn weigh_refusal(&self, address: &str, refusal: Refusal) -> Unanswered {
        if refusal.is_by_caller() {
            return Unanswered::Silent(refusal.0);
        }
        let Some((node, loss)) = self.loss_behind(address, &refusal) else {
            return Unanswered::Refused(refusal.0);
        };
        self.losses.note(node, loss);
        Unanswered::Silent(refusal.0)
    }

    fn loss_behind(&self, address: &str, refusal: &Refusal) -> Option<(u64, Loss)> {
        let record = self.record()?;
        let loss = match refusal.other_cluster() {
            Some(other) if !cluster_id::have_one_origin(other, record.cluster_id) => {
                Loss::OtherCluster(other)
            }
            // A newer record would call this volume retired.
            None if record.revision > 0 && refusal.0.contains(KNOWN_WITH) => Loss::OlderRecord,
            _ => return None,
        };
        Some((self.member_at(address)?.0, loss))
    }

    fn member_at(&self, address: &str) -> Option<NodeId> {
        let peers = &self.parts.peers;
        let is_there = |node: &NodeId| peers.get(*node).is_some_and(|it| it.address() == address);
        peers.nodes().into_iter().find(is_there)
    }

    /// Older copies that are a majority keep running, so they must not take the member with the current data for a dead one.
    pub(super) fn note_newer_members(&self, answers: &BTreeMap<String, Answer>) {
        let newer = answers.iter().filter_map(|(address, answer)| match answer {
            Err(Unanswered::Refused(why)) if why.contains(ON_OLDER_COPY) => self.member_at(address),
            _ => None,
        });
        *self.losses.newer.lock() = newer.collect();
    }

    /// The running members that refuse this node as an older copy.
    pub fn newer_members(&self) -> Vec<NodeId> {
        let mut newer = self.losses.newer.lock().clone();
        newer.retain(|node| !self.parts.peers.is_alive(*node));
        newer
    }

    /// What an operator must know about lost data, if any is.
    pub(super) fn loss_advice(&self) -> Option<String> {
        let Some(newer) = self.newer_members().first().copied() else {
            return self.losses.finding().map(|found| found.text);
        };
        let own = self.parts.identity.node_id;
        Some(format!(
            "node {own} {ON_OLDER_COPY}. Newer data is on node {newer}, which is running: do not erase it. Stop the nodes on \
             older copies, and see `imprint cluster health` on node {newer}"
        ))
    }

    /// Keeps the finding current, and logs each new one, forever. `voters` gives the controller's.
    pub async fn follow_losses(&self, voters: impl Fn() -> Vec<NodeId>) -> Infallible {
        loop {
            timers::pause(ASSESS_INTERVAL).await;
            let found = self.record().and_then(|record| self.find(&record, &voters));
            let before = std::mem::replace(&mut *self.losses.finding.lock(), found.clone());
            if let Some(found) = found.filter(|found| Some(found) != before.as_ref()) {
                match found.is_majority_lost {
                    true => tracing::error!("the majority is lost: {}", found.text),
                    false => tracing::warn!("{}", found.text),
                }
            }
        }
    }

    fn find(&self, record: &FormationRecord, voters: impl Fn() -> Vec<NodeId>) -> Option<Finding> {
        let own = self.parts.identity.node_id.0;
        let is_alive = |node| node == own || self.parts.peers.is_alive(NodeId(node));
        let is_absent = |node| {
            let member = record.member(node);
            member.is_some_and(|member| !member.awaits_volume) && !is_alive(node)
        };
        let mut lost = {
            let mut seen = self.losses.seen.lock();
            seen.retain(|node, _| is_absent(*node));
            seen.clone()
        };
        if lost.is_empty() {
            return None;
        }
        let mut intact = Vec::new();
        for member in record.joined() {
            if member.awaits_volume {
                lost.insert(member.node_id, Loss::RetiredVolume);
            } else if is_alive(member.node_id) {
                intact.push(member.node_id);
            }
        }
        let found = assess(&lost, &intact, &voters());
        let is_certain = lost.values().any(|loss| *loss != Loss::OlderRecord);
        (is_certain || found.is_majority_lost).then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_is_advised_only_if_the_other_voters_are_no_majority() {
        for (erased, voters, advised) in [
            (&[1][..], 3, false),
            (&[1, 2], 3, true),
            (&[1], 2, true),
            (&[1, 2], 5, false),
            (&[1, 2, 3], 5, true),
            // Nodes 6 and 7 are learners.
            (&[1, 6, 7], 5, false),
        ] {
            let lost = BTreeMap::from_iter(erased.iter().map(|node| (*node, Loss::EmptyVolume)));
            let found = assess(&lost, &[9], &Vec::from_iter((1..=voters).map(NodeId)));
            assert_eq!(found.is_majority_lost, advised, "{erased:?} of {voters}");
            assert_eq!(found.text.contains("cluster recover"), advised);
            assert_eq!(found.text.contains("member replace"), !advised);
        }
    }
}
