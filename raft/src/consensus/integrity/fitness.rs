//! Whether a replica may lead. One with a damaged range in its log, or whose disk may have lost the log's tail, serves
//! what it can but must not campaign.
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
pub(crate) enum Unfit {
    /// Its log has a damaged range, and another replica may be able to lead.
    DamagedRange = 1,
    /// A write or sync failed in an earlier run, or its log was reset, so it may lack acknowledged entries.
    Suspect = 2,
    /// Its volume replaced a lost one, and it has not caught up yet.
    ReplacedVolume = 4,
    /// Its node is shutting down.
    Stopping = 8,
}

/// The [`Unfit`] reasons that currently apply, as a bit set.
#[derive(Debug, Default)]
pub(crate) struct Fitness(AtomicU8);

impl Fitness {
    /// Sets or clears a reason. Returns true if no reason is left.
    fn set(&self, reason: Unfit, holds: bool) -> bool {
        let bit = reason as u8;
        let before = if holds {
            self.0.fetch_or(bit, Ordering::AcqRel) | bit
        } else {
            self.0.fetch_and(!bit, Ordering::AcqRel) & !bit
        };
        before == 0
    }

    fn has(&self, reason: Unfit) -> bool {
        self.0.load(Ordering::Acquire) & reason as u8 != 0
    }

    fn is_fit_except(&self, reason: Unfit) -> bool {
        self.0.load(Ordering::Acquire) & !(reason as u8) == 0
    }

    fn is_fit(&self) -> bool {
        self.0.load(Ordering::Acquire) == 0
    }
}

impl Group {
    /// Sets or clears a reason not to lead, and enables elections only if none is left.
    pub(crate) fn set_unfit(&self, reason: Unfit, holds: bool) {
        let fit = self.fitness.set(reason, holds);
        self.raft.runtime_config().elect(fit);
    }

    /// For shutdown: this replica no longer campaigns, and no leader chooses it as successor. It still votes and replicates.
    pub fn decline_leadership(&self) {
        self.set_unfit(Unfit::Stopping, true);
    }

    /// Whether this replica accepts a leadership transfer that has already begun. A stopping replica does, and then transfers
    /// again: the old leader already rejects writes, so a refusal would stall the group for one lease.
    pub(crate) fn completes_transfer(&self) -> bool {
        self.fitness.is_fit_except(Unfit::Stopping) && !self.journal.is_damaged()
    }

    pub(crate) fn is_unfit(&self, reason: Unfit) -> bool {
        self.fitness.has(reason)
    }

    /// Whether this replica may campaign.
    pub fn may_lead(&self) -> bool {
        self.fitness.is_fit()
    }

    /// Candidates for a leadership transfer: the other voters on live nodes, each with its match index, highest first.
    pub fn successors(&self, peers: &PeerTable) -> Vec<(NodeId, u64)> {
        let metrics = self.raft.metrics();
        let replication = metrics.borrow_watched().replication.clone();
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
    /// campaign when there is no leader.
    pub(crate) fn should_lead(&self) -> bool {
        self.may_lead() && !self.journal.is_damaged()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stopping_hides_no_other_reason() {
        let fitness = Fitness::default();
        assert!(!fitness.set(Unfit::Stopping, true));
        assert!(fitness.is_fit_except(Unfit::Stopping));
        assert!(!fitness.set(Unfit::DamagedRange, true));
        assert!(!fitness.is_fit_except(Unfit::Stopping));
    }

    #[test]
    fn fit_again_when_the_last_reason_is_gone() {
        let fitness = Fitness::default();
        assert!(fitness.is_fit());
        assert!(!fitness.set(Unfit::DamagedRange, true));
        assert!(!fitness.set(Unfit::Suspect, true));
        assert!(!fitness.set(Unfit::DamagedRange, false));
        assert!(fitness.has(Unfit::Suspect) && !fitness.has(Unfit::DamagedRange));
        assert!(fitness.set(Unfit::Suspect, false));
        assert!(fitness.is_fit());
    }
}
