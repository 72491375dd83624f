//! Which followers are in sync, and how often leaders change.
//!
//! A follower always trails under load. It is in sync if its node is up and it has what was committed at the sample before the
//! last, which is one to two [`SAMPLE_EVERY`] ago.

use super::survey::LedGroup;
use crate::{CONTROLLER, local::LocalNode};
use imprint_node_base::support::btree;
use imprint_node_state::backend::{Replica, ReplicationProgress};
use imprint_proto::{
    envelope,
    ids::{GroupId, NodeId},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

pub(crate) const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// Requests run between so many, since thousands take milliseconds.
const SAMPLES_AT_A_TIME: usize = 128;

#[derive(Clone, Copy)]
struct Sample {
    epoch: u64,
    committed: u64,
    committed_before: u64,
}

envelope! {
    /// The Raft groups that a node leads and that have a learner or a lagging voter.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct SyncReport: version 0, compat 0 {
        /// By Raft group, the nodes of the followers and learners that keep up.
        in_sync: BTreeMap<u64, BTreeSet<u64>>,
    }
}

/// The nodes that have `target` entries, unless those are just the other voters.
fn unusual_followers(progress: &ReplicationProgress, target: u64) -> Option<BTreeSet<u64>> {
    let is_voter = |node| progress.voter_sets.iter().any(|set| set.contains(node));
    let all = || progress.matched.iter();
    let is_usual = all().all(|(node, matched)| *matched >= target && is_voter(node));
    let in_sync = all().filter(|(_, matched)| **matched >= target);
    (!is_usual).then(|| btree::set(in_sync.map(|(node, _)| node.0)))
}

/// Samples the local replicas.
pub(crate) struct Tracker {
    node: Arc<LocalNode>,
    samples: Mutex<BTreeMap<GroupId, Sample>>,
    sync_report: Mutex<Arc<SyncReport>>,
    elections: AtomicU64,
}

impl Tracker {
    pub(super) fn new(node: &Arc<LocalNode>) -> Self {
        Self {
            node: Arc::clone(node),
            samples: Mutex::default(),
            sync_report: Mutex::default(),
            elections: AtomicU64::new(0),
        }
    }

    pub(crate) async fn sample(&self) {
        let mut groups = self.node.replicas.open_groups();
        groups.push(CONTROLLER);
        groups.sort_unstable();
        self.samples
            .lock()
            .retain(|group, _| groups.binary_search(group).is_ok());
        let mut report = SyncReport::default();
        for (index, some) in groups.chunks(SAMPLES_AT_A_TIME).enumerate() {
            if index > 0 {
                tokio::task::yield_now().await;
            }
            self.sample_each(some, &mut report);
        }
        *self.sync_report.lock() = Arc::new(report);
    }

    /// As of the last sample.
    pub(crate) fn sync_report(&self) -> Arc<SyncReport> {
        Arc::clone(&self.sync_report.lock())
    }

    fn sample_each(&self, groups: &[GroupId], report: &mut SyncReport) {
        let mut samples = self.samples.lock();
        for &group in groups {
            let Some(replica) = self.node.replica(group) else {
                samples.remove(&group);
                continue;
            };
            let progress = replica.replication_progress();
            let (epoch, committed) = (replica.epoch(), progress.committed);
            let mut sample = Sample {
                epoch,
                committed,
                committed_before: committed,
            };
            // A replica that has just opened learns of earlier terms and entries, which are no news.
            if let Some(last) = samples.get(&group).filter(|last| last.committed > 0) {
                sample.committed_before = last.committed;
                // A new leader has yet to hear from its followers.
                if epoch == last.epoch
                    && let Some(nodes) = unusual_followers(&progress, last.committed)
                {
                    report.in_sync.insert(group.0, nodes);
                }
                self.elections
                    .fetch_add(epoch.saturating_sub(last.epoch), Ordering::Relaxed);
            }
            samples.insert(group, sample);
        }
    }

    /// The terms that began in the local replicas' Raft groups.
    pub(crate) fn elections(&self) -> u64 {
        self.elections.load(Ordering::Relaxed)
    }

    /// `None` unless the replica leads and reaches a quorum.
    pub(crate) fn led(&self, group: GroupId, replica: &dyn Replica) -> Option<LedGroup> {
        if !replica.is_leader() {
            return None;
        }
        let progress = replica.replication_progress();
        let sample = self.samples.lock().get(&group).copied();
        let target = sample
            .map_or(progress.committed, |sample| sample.committed_before)
            .max(1);
        let own = self.node.node_id();
        let in_sync = |node: &&NodeId| {
            **node == own
                || (self.node.is_alive(**node) && progress.matched.get(*node) >= Some(&target))
        };
        let sets = || progress.voter_sets.iter();
        let led = LedGroup {
            leader: own.0,
            epoch: replica.epoch(),
            voter_sets: sets()
                .map(|set| set.iter().map(|node| node.0).collect())
                .collect(),
            in_sync: sets()
                .flatten()
                .filter(in_sync)
                .map(|node| node.0)
                .collect(),
        };
        led.has_quorum(|node| self.node.is_alive(NodeId(node)))
            .then_some(led)
    }
}
