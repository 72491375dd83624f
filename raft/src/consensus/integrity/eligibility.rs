//! Whether a replica may lead. One with a damaged range in its log, or whose disk may have lost the log's tail, serves
//! what it can and does not campaign, unless the Raft group would otherwise have no leader.
//!
//! The reasons are independent; the replica campaigns again when none is left. If it is already the leader, the code
//! that found the reason transfers leadership.

use std::cmp::Reverse;
use std::sync::atomic::{AtomicU8, Ordering};

use imprint_proto::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;

use crate::consensus::group::Group;
use crate::rpc::PeerTable;

/// Why a replica must not lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum IneligibleReason {
    /// Its log has a damaged range, and another replica may be able to lead.
    DamagedRange = 1,
    /// A write or sync failed in an earlier run, or its log was reset, so it may lack acknowledged entries.
    MayHaveLostEntries = 2,
    /// Its volume replaced a lost one, and it has not caught up yet.
    ReplacedVolume = 4,
    /// Its node is shutting down.
    Stopping = 8,
    /// It is suspect, and another voter has a better log. It may still vote.
    AwaitsWholeLog = 16,
}

/// The [`IneligibleReason`] reasons that currently apply, as a bit set.
#[derive(Debug, Default)]
pub(crate) struct LeaderEligibility(AtomicU8);

impl LeaderEligibility {
    fn set(&self, reason: IneligibleReason, holds: bool) {
        match holds {
            true => self.0.fetch_or(reason as u8, Ordering::AcqRel),
            false => self.0.fetch_and(!(reason as u8), Ordering::AcqRel),
        };
    }

    fn has(&self, reason: IneligibleReason) -> bool {
        self.0.load(Ordering::Acquire) & reason as u8 != 0
    }

    fn is_eligible_ignoring(&self, reason: IneligibleReason) -> bool {
        self.0.load(Ordering::Acquire) & !(reason as u8) == 0
    }

    fn is_eligible(&self) -> bool {
        self.0.load(Ordering::Acquire) == 0
    }
}

impl Group {
    /// Sets or clears a reason not to lead, and enables elections only if none is left.
    pub(crate) fn set_ineligible(&self, reason: IneligibleReason, holds: bool) {
        self.leader_eligibility.set(reason, holds);
        self.review_election_timer();
    }

    /// For shutdown: this replica no longer campaigns, and no leader chooses it as successor. It still votes and replicates.
    pub fn decline_leadership(&self) {
        self.set_ineligible(IneligibleReason::Stopping, true);
    }

    /// Whether this replica accepts a leadership transfer that has already begun. A stopping replica does, and then transfers
    /// again: the old leader already rejects writes, so a refusal would stall the group for one lease.
    pub(crate) fn accepts_started_transfer(&self) -> bool {
        self.leader_eligibility
            .is_eligible_ignoring(IneligibleReason::Stopping)
            && !self.journal.is_damaged()
    }

    pub(crate) fn is_ineligible(&self, reason: IneligibleReason) -> bool {
        self.leader_eligibility.has(reason)
    }

    /// Whether this replica may campaign.
    pub fn may_lead(&self) -> bool {
        self.leader_eligibility.is_eligible()
    }

    /// Candidates for a leadership transfer: the other voters on live nodes, each with its match index, highest first.
    pub fn successors(&self, peers: &PeerTable) -> Vec<(NodeId, u64)> {
        let replication = self.metrics.borrow_watched().replication.clone();
        let reached = |replica: u64| {
            let at = replication.as_ref()?.get(&replica)?.as_ref()?;
            Some(at.index)
        };
        let members = self.members().into_iter();
        let others = members.filter(|(replica, node, voter)| {
            *replica != self.replica && *voter && peers.is_alive(*node)
        });
        let mut others: Vec<(NodeId, u64)> = others
            .map(|(replica, node, _)| (node, reached(replica).unwrap_or(0)))
            .collect();
        others.sort_by_key(|(_, reached)| Reverse(*reached));
        others
    }

    /// Whether this replica is a good target for a leadership transfer. One with a damaged log is not, although it may
    /// campaign when there is no leader. Nor is one that cut links keep from a quorum.
    pub(crate) fn is_good_transfer_target(&self) -> bool {
        let is_cut_off =
            self.peers.knows_cut_link() && !self.with_metrics(|m| self.reaches_quorum(m));
        self.may_lead() && !self.journal.is_damaged() && !is_cut_off
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopping_hides_no_other_reason() {
        let fitness = LeaderEligibility::default();
        fitness.set(IneligibleReason::Stopping, true);
        assert!(!fitness.is_eligible());
        assert!(fitness.is_eligible_ignoring(IneligibleReason::Stopping));
        fitness.set(IneligibleReason::DamagedRange, true);
        assert!(!fitness.is_eligible());
        assert!(!fitness.is_eligible_ignoring(IneligibleReason::Stopping));
    }

    #[test]
    fn fit_again_when_the_last_reason_is_gone() {
        let fitness = LeaderEligibility::default();
        assert!(fitness.is_eligible());
        fitness.set(IneligibleReason::DamagedRange, true);
        assert!(!fitness.is_eligible());
        fitness.set(IneligibleReason::MayHaveLostEntries, true);
        assert!(!fitness.is_eligible());
        fitness.set(IneligibleReason::DamagedRange, false);
        assert!(!fitness.is_eligible());
        assert!(
            fitness.has(IneligibleReason::MayHaveLostEntries)
                && !fitness.has(IneligibleReason::DamagedRange)
        );
        fitness.set(IneligibleReason::MayHaveLostEntries, false);
        assert!(fitness.is_eligible());
    }
}
