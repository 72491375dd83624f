//! Which followers are in sync, and how often leaders change.
//!
//! A follower always trails under load. It is in sync if its node is up and it has what was committed at the sample before the
//! last, which is one to two [`SAMPLE_EVERY`] ago.

use super::survey::LedGroup;
use crate::{
    backend::Replica,
    core::{CONTROLLER, local::LocalNode},
};
use imprint_proto::ids::{GroupId, NodeId};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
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

/// Samples the local replicas.
pub(crate) struct Tracker {
    node: Arc<LocalNode>,
    samples: Mutex<BTreeMap<GroupId, Sample>>,
    elections: AtomicU64,
}

impl Tracker {
    pub(super) fn new(node: &Arc<LocalNode>) -> Self {
        Self {
            node: Arc::clone(node),
            samples: Mutex::default(),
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
        for (index, some) in groups.chunks(SAMPLES_AT_A_TIME).enumerate() {
            if index > 0 {
                tokio::task::yield_now().await;
            }
            self.sample_each(some);
        }
    }

    fn sample_each(&self, groups: &[GroupId]) {
        let mut samples = self.samples.lock();
        for &group in groups {
            let Some(replica) = self.node.replica(group) else {
                samples.remove(&group);
                continue;
            };
            let (epoch, committed) = (replica.epoch(), replica.replication_progress().committed);
            let mut sample = Sample {
                epoch,
                committed,
                committed_before: committed,
            };
            // A replica that has just opened learns of earlier terms and entries, which are no news.
            if let Some(last) = samples.get(&group).filter(|last| last.committed > 0) {
                sample.committed_before = last.committed;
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
