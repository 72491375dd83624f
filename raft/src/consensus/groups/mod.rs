//! The registry of the replicas that this node holds.
//!
//! Invariants:
//! * A directory opens only under the replica id that its marker names. A replica on an empty disk
//!   takes an old id only through volume replacement, which decides when it may vote again.
//! * At most one replica of a group lives on a node.
//! * A replica's owner has closed before its files are deleted or opened again.

mod close;
mod open;
mod slots;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use imprint_proto::ids::NodeId;
use openraft::Config;
use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::catchup::CatchUpLimit;
use super::group::Group;
use super::history::NodeHistory;
use super::integrity::reopen::ReopenRetries;
use super::integrity::suspect::SuspectReplicas;
use super::leadership::{Crowd, MAX_PRE_VOTES_IN_FLIGHT};
use super::learner_throttle::LearnerLimits;
use super::membership::assignments::ReplicaAssignments;
use super::membership::bootstrap::{BootstrapLimit, Stranded};
use super::membership::volume_replacement::VolumeReplacement;
use super::repair::{
    DownGroup, MAX_CONCURRENT_REPAIR_READS, OfflineReplica, RepairCounts, RepairStats,
};
use super::settings::{GroupsConfig, raft_config};
use crate::disk::Io;
use crate::rpc::PeerTable;
use crate::statelog::StateLog;
use crate::timers;

pub use open::{GroupSpec, OpenGroupError};
pub(super) use slots::SlotGuard;

use slots::ReplicaSlots;

/// Replicas that are deleted at a time. They share syncs of the state log.
const MAX_CONCURRENT_DELETIONS: usize = 8;

/// Why [`Groups::new`] failed.
#[derive(Debug, thiserror::Error)]
pub enum NewGroupsError {
    #[error("the Raft timing is contradictory: {0}")]
    Timing(String),
    #[error(
        "{}: {source}; put the file back, or begin with an empty directory and `imprint member replace`", path.display()
    )]
    Marker {
        path: PathBuf,
        source: std::io::Error,
    },
}

/// All replicas of this node.
pub struct Groups {
    pub(crate) node_id: NodeId,
    pub(crate) config: GroupsConfig,
    pub(crate) peers: Arc<PeerTable>,
    pub(crate) io: Io,
    pub(super) data_dir: PathBuf,
    pub(crate) state_log: Arc<StateLog>,
    pub(crate) suspect_replicas: Arc<SuspectReplicas>,
    pub(super) volume_replacement: Arc<VolumeReplacement>,
    raft_config: Arc<Config>,
    pub(super) catch_up_limit: Arc<CatchUpLimit>,
    pub(super) history: Arc<NodeHistory>,
    pub(super) crowd: Arc<Crowd>,
    pub(super) created_at: Instant,
    bootstrap_limit: BootstrapLimit,
    pub(super) stranded: Stranded,
    pre_vote_permits: Arc<Semaphore>,
    pub(super) move_throttle: Arc<CatchUpLimit>,
    pub(super) learner_limits: Arc<LearnerLimits>,
    pub(super) assignments: Arc<ReplicaAssignments>,
    pub(super) open_replicas: RwLock<BTreeMap<u64, Arc<Group>>>,
    /// Replicas that are too damaged to open and await repair.
    offline_replicas: RwLock<BTreeMap<u64, Arc<OfflineReplica>>>,
    /// The last error of each replica that failed to open for a reason other than damage. Retrying is up to the caller.
    open_errors: RwLock<BTreeMap<u64, String>>,
    pub(super) reopen_retries: ReopenRetries,
    /// See [`Groups::set_first_offset`].
    first_offsets: RwLock<BTreeMap<u64, u64>>,
    /// See [`Groups::set_snapshot_after_entries`].
    snapshot_after_entries: RwLock<Option<u64>>,
    /// Incremented whenever a replica opens, to wake [`Groups::wait_open`].
    open_counter: watch::Sender<u64>,
    /// Limits how many repair requests from other nodes are served at once.
    pub(crate) repair_permits: Semaphore,
    pub(crate) repair_stats: Arc<RepairStats>,
    pub(super) slots: ReplicaSlots,
    deletion_permits: Semaphore,
}

impl std::fmt::Debug for Groups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Groups")
            .field("node_id", &self.node_id)
            .field("open", &self.open_replicas.read().len())
            .finish_non_exhaustive()
    }
}

impl Groups {
    /// Creates an empty registry. The caller must spawn [`Groups::run`].
    pub fn new(
        node_id: NodeId,
        config: GroupsConfig,
        peers: Arc<PeerTable>,
        io: Io,
        data_dir: PathBuf,
        state: Arc<StateLog>,
    ) -> Result<Arc<Self>, NewGroupsError> {
        let raft_config = raft_config(&config)
            .validate()
            .map_err(|e| NewGroupsError::Timing(e.to_string()))?;
        let suspects = SuspectReplicas::load(&io, &data_dir, || state.groups());
        let renewal =
            VolumeReplacement::load(&io, &data_dir).map_err(|source| NewGroupsError::Marker {
                path: VolumeReplacement::path(&data_dir),
                source,
            })?;
        let catch_up = CatchUpLimit::new(config.catch_up_bytes_per_second);
        let repair_stats = Arc::<RepairStats>::default();
        let groups = Arc::new(Groups {
            catch_up_limit: catch_up,
            crowd: Arc::new(Crowd::new(&config)),
            created_at: timers::latest_tick(),
            bootstrap_limit: BootstrapLimit::new(),
            stranded: Stranded::default(),
            pre_vote_permits: Arc::new(Semaphore::new(MAX_PRE_VOTES_IN_FLIGHT)),
            move_throttle: CatchUpLimit::new(0),
            learner_limits: Arc::default(),
            assignments: Arc::default(),
            node_id,
            config,
            peers,
            io,
            data_dir,
            state_log: state,
            suspect_replicas: Arc::new(suspects),
            volume_replacement: Arc::new(renewal),
            raft_config: Arc::new(raft_config),
            open_replicas: RwLock::new(BTreeMap::new()),
            offline_replicas: RwLock::new(BTreeMap::new()),
            open_errors: RwLock::new(BTreeMap::new()),
            reopen_retries: ReopenRetries::default(),
            first_offsets: RwLock::default(),
            snapshot_after_entries: RwLock::default(),
            open_counter: watch::Sender::new(0),
            repair_permits: Semaphore::new(MAX_CONCURRENT_REPAIR_READS),
            history: Arc::new(NodeHistory::new(Arc::clone(&repair_stats))),
            repair_stats,
            slots: ReplicaSlots::default(),
            deletion_permits: Semaphore::new(MAX_CONCURRENT_DELETIONS),
        });
        let weak = Arc::downgrade(&groups);
        groups.io.set_fatal_hook(move |group, failed| {
            if let Some(groups) = weak.upgrade() {
                groups.mark_suspect(group, failed);
            }
        });
        Ok(groups)
    }

    /// The replica of a group on this node, if it is open.
    pub fn get(&self, group_id: u64) -> Option<Arc<Group>> {
        self.open_replicas.read().get(&group_id).cloned()
    }

    /// Waits until a replica is open.
    pub async fn wait_open(&self, group_id: u64) -> Arc<Group> {
        let mut opened = self.open_counter.subscribe();
        loop {
            if let Some(group) = self.get(group_id) {
                return group;
            }
            // Cannot fail: `self` owns the sender.
            if opened.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// All open replicas, by group id.
    pub fn all(&self) -> Vec<Arc<Group>> {
        self.open_replicas.read().values().cloned().collect()
    }

    /// The open replicas that `is_wanted` selects. With thousands, this costs less than to filter [`Groups::all`].
    pub(crate) fn select(&self, is_wanted: impl Fn(&Group) -> bool) -> Vec<Arc<Group>> {
        let open = self.open_replicas.read();
        open.values()
            .filter(|group| is_wanted(group))
            .cloned()
            .collect()
    }

    pub(crate) fn io(&self) -> &Io {
        &self.io
    }

    /// Repair and scrub counters since the node started.
    pub fn repair_counts(&self) -> RepairCounts {
        let mut counts = self.repair_stats.counts();
        let rewritten = &self.io().watch.rewritten_segments;
        counts.segments_repaired += rewritten.load(std::sync::atomic::Ordering::Relaxed);
        counts
    }

    /// The replica of `group_id`, if it is too damaged to open.
    pub(crate) fn offline_replica(&self, group_id: u64) -> Option<Arc<OfflineReplica>> {
        self.offline_replicas.read().get(&group_id).cloned()
    }

    pub(crate) fn all_offline(&self) -> Vec<Arc<OfflineReplica>> {
        self.offline_replicas.read().values().cloned().collect()
    }

    /// The replicas that are out of service: awaiting repair, recovering from a volume replacement, unable or slow to open, or slow to close.
    pub fn down_groups(&self) -> Vec<DownGroup> {
        let damaged = self.all_offline();
        let damaged = damaged.iter().map(|down| down.describe());
        let renewing = self.volume_replacement.waiting_statuses().into_iter();
        let renewing = renewing.map(|(group, state)| DownGroup {
            group,
            ranges: Vec::new(),
            state,
        });
        // Each request for a replica that is not open comes here, so the usual case visits no open one.
        let open = self.volume_replacement.has_happened().then(|| self.all());
        let brought_on = open
            .into_iter()
            .flatten()
            .filter(|group| group.is_renewing());
        let brought_on = brought_on.map(|group| DownGroup {
            group: group.id,
            ranges: Vec::new(),
            state: group.replacement_status(),
        });
        let refused = self.open_errors.read();
        let refused = refused.iter().map(|(group, reason)| DownGroup {
            group: *group,
            ranges: Vec::new(),
            state: reason.clone(),
        });
        let closing = self.slots.slow_closes().into_iter();
        let closing = closing
            .filter(|slow| slow.is_reported)
            .map(|slow| DownGroup {
                group: slow.group,
                ranges: Vec::new(),
                state: slow.to_string(),
            });
        closing
            .chain(damaged)
            .chain(self.hanging_opens())
            .chain(renewing)
            .chain(brought_on)
            .chain(refused)
            .collect()
    }

    /// For operators, if one of the replica's disk calls hangs. The replica need not be open.
    pub fn hanging_call(&self, group: u64) -> Option<String> {
        let mut calls = self.io.hanging_calls().into_iter();
        let own = calls.find(|call| call.path.starts_with(self.group_dir(group)));
        own.map(|call| call.hang())
    }

    /// The replicas whose open waits for a hanging call.
    fn hanging_opens(&self) -> Vec<DownGroup> {
        if self.io.hanging_calls().is_empty() {
            return Vec::new();
        }
        let mut unopened = self.slots.groups();
        unopened.retain(|group| self.get(*group).is_none());
        for slow in self.slots.slow_closes() {
            unopened.remove(&slow.group);
        }
        Vec::from_iter(unopened.into_iter().filter_map(|group| {
            Some(DownGroup {
                group,
                ranges: Vec::new(),
                state: format!("it {}", self.hanging_call(group)?),
            })
        }))
    }

    pub(crate) fn group_dir(&self, group: u64) -> PathBuf {
        crate::journal::group_dir(&self.data_dir, group)
    }

    pub(crate) fn flush_checkpoints(&self) {
        self.state_log.flush_lazy();
    }
}
