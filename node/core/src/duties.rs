//! The current failures of this node's background duties, for requests, health and metrics. They are in memory.

mod deletion_log;
pub(crate) mod erasures;
mod quarantine;
mod unconfirmed;

pub(crate) use deletion_log::Deletion;

use imprint_node_base::finding::Finding;
use imprint_proto::ids::GroupId;
use parking_lot::Mutex;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Claim,
    Release,
    Upload,
    Evict,
    Sweep,
    Compress,
    Compact,
    Erase,
}

impl Work {
    /// The work that needs the bucket.
    pub const TIERING: [Self; 5] = [
        Self::Claim,
        Self::Release,
        Self::Upload,
        Self::Evict,
        Self::Sweep,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Release => "release",
            Self::Upload => "upload",
            Self::Evict => "evict",
            Self::Sweep => "delete",
            Self::Compress => "compress",
            Self::Compact => "compact",
            Self::Erase => "erase",
        }
    }

    /// Completes "cannot".
    pub fn verb(self) -> &'static str {
        match self {
            Self::Claim => "prove that this cluster owns its objects",
            Self::Release => "delete older claims",
            Self::Upload => "upload",
            Self::Evict => "drop local copies of uploaded files",
            Self::Sweep => "delete unneeded objects",
            Self::Compress => "compress closed segments",
            Self::Compact => "compact",
            Self::Erase => "erase a key",
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Board {
    /// Why the last attempt failed, until one succeeds. Work for the whole cluster has the controller's id.
    failures: Mutex<BTreeMap<(GroupId, Work), String>>,
    /// Why promoted mirrors keep more than their limits on a low disk, as of the last look.
    pub excess: Mutex<Vec<Finding>>,
    pub unconfirmed: unconfirmed::Unconfirmed,
    pub deleted: deletion_log::DeletionLog,
    pub quarantine: quarantine::KeptEntries,
    pub erasures: erasures::Waits,
}

impl Board {
    pub fn note(&self, work: Work, group: GroupId, failure: Option<String>) {
        let mut failures = self.failures.lock();
        match failure {
            Some(failure) => _ = failures.insert((group, work), failure),
            None => _ = failures.remove(&(group, work)),
        }
    }

    pub fn failure(&self, work: Work, group: GroupId) -> Option<String> {
        self.failures.lock().get(&(group, work)).cloned()
    }

    /// The end of a sentence about the first work with the bucket that fails for this Raft group.
    pub fn tiering_failure(&self, group: GroupId) -> Option<String> {
        Work::TIERING.into_iter().find_map(|work| {
            let why = self.failure(work, group)?;
            Some(format!("cannot {}: {why}", work.verb()))
        })
    }

    pub fn fails(&self, work: Work, group: GroupId) -> bool {
        self.failures.lock().contains_key(&(group, work))
    }

    /// The first Raft group for which the work fails, and why.
    pub fn first_failure(&self, work: Work) -> Option<(GroupId, String)> {
        let failures = self.failures.lock();
        let ((group, _), why) = failures.iter().find(|(key, _)| key.1 == work)?;
        Some((*group, why.clone()))
    }

    pub fn failing(&self, work: Work) -> usize {
        self.failures
            .lock()
            .keys()
            .filter(|key| key.1 == work)
            .count()
    }
}
