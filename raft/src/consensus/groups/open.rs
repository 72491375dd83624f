//! Opens one replica: its journal, its state machine and its Raft instance.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::BoxFuture;
use imprint_proto::ids::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, Raft};
use tokio::sync::{Semaphore, watch};

use super::{Groups, SlotGuard};
use crate::causes::with_causes;
use crate::consensus::catchup::QuorumMonitor;
use crate::consensus::freshness::Freshness;
use crate::consensus::group::Group;
use crate::consensus::history::ReplicaHistory;
use crate::consensus::inbound::MAX_PENDING_HEARTBEATS;
use crate::consensus::integrity::eligibility::LeaderEligibility;
use crate::consensus::leadership::Quiescence;
use crate::consensus::learner_throttle::LearnerThrottle;
use crate::consensus::machine::{GroupMachine, Machine, ResumeError, SnapshotThreshold};
use crate::consensus::membership::bootstrap::Bootstrap;
use crate::consensus::network::{Followers, GroupNetwork};
use crate::consensus::outbound::Pacing;
use crate::consensus::repair::cut::pending_fence;
use crate::consensus::repair::gaps::{NewGaps, load_new_gaps};
use crate::consensus::repair::{DamagedLog, DownGroup, OfflineReplica};
use crate::consensus::snapshot::{SnapshotOwner, forget_outdated_producers, producer_tables};
use crate::consensus::snapshot_task;
use crate::consensus::store::{DamagedReadPolicy, LogStore, SnapshotInstallLock};
use crate::consensus::times::KnownTimes;
use crate::disk::offloaded;
use crate::journal::{BadRange, Journal, JournalConfig, OpenError, Rescue, set_aside_leftovers};
use crate::owner::ReplicaOwner;
use crate::statelog::Record;

/// The parameters for opening one replica.
pub struct GroupSpec {
    pub group_id: u64,
    pub replica_id: u64,
    /// Node id and address by replica id. Used to find the other replicas, and as the initial membership of a new Raft group.
    pub members: BTreeMap<u64, (NodeId, String)>,
    /// How long to wait before bootstrapping. The replica then writes the initial membership once a majority of the members
    /// are open, unless it has a log or a vote by then. Use zero for the preferred leader, and a few seconds for the others in
    /// case that one is down; all write the same entry. `None` for a replica that joins an existing group.
    pub bootstrap_delay: Option<Duration>,
    pub machine: Box<dyn Machine>,
    /// A segment rolls before the batch that would take it past this many bytes.
    pub segment_bytes: u64,
    /// A segment rolls before a batch stamped this many microseconds after its first one. This and `segment_bytes` apply until
    /// [`Group::change_roll`] replaces them, so both must be equal on all replicas and at every start.
    pub segment_span_us: Option<u64>,
}

impl GroupSpec {
    /// A copy of this spec with a fresh state machine, for reopening the replica.
    pub(in crate::consensus) fn for_reopen(&self) -> GroupSpec {
        GroupSpec {
            members: self.members.clone(),
            machine: self.machine.fresh(),
            ..*self
        }
    }
}

/// Why a replica didn't open.
#[derive(Debug, thiserror::Error)]
pub enum OpenGroupError {
    #[error("group {group}: {source}")]
    Journal { group: u64, source: OpenError },
    /// The replica opens automatically once the damaged data has been fetched from other replicas.
    #[error("group {group}: {reason}; it waits for its repair")]
    Damaged { group: u64, reason: String },
    #[error(
        "group {group}: this directory belongs to replica {found}, not to replica {expected}; \
         a replica id is never given to another disk. Put back this node's own directory, or its own `state/` if only that was replaced"
    )]
    ForeignReplica {
        group: u64,
        found: u64,
        expected: u64,
    },
    #[error("group {group}: {reason}")]
    Snapshot { group: u64, reason: String },
    /// The volume was replaced. The replica opens automatically once the other voters have reported their terms.
    #[error("group {group}: {reason}")]
    Renewing { group: u64, reason: String },
    #[error("group {group}: Raft did not start: {reason}")]
    Raft { group: u64, reason: String },
    #[error("group {group}: {source}")]
    Io { group: u64, source: std::io::Error },
}

impl OpenGroupError {
    /// Whether the registry keeps the spec and opens the replica later without another call.
    pub(in crate::consensus) fn is_retried_automatically(&self) -> bool {
        matches!(self, Self::Damaged { .. } | Self::Renewing { .. })
    }

    /// Whether the open failed for lack of disk space, so that a retry may succeed.
    pub fn is_no_space(&self) -> bool {
        match self {
            Self::Journal { source, .. } => source.is_no_space(),
            Self::Io { source, .. } => crate::disk::is_no_space(source),
            _ => false,
        }
    }
}

impl Groups {
    /// Makes a newly created replica of `group` start its log at `offset` instead of 0. Call this before each
    /// [`Groups::open_group`], with the same offset on every node.
    pub fn set_first_offset(&self, group: u64, offset: u64) {
        self.first_offsets.write().insert(group, offset);
    }

    /// Replaces the configured number for the replicas that open from now on, so that a short simulation takes snapshots.
    pub fn set_snapshot_after_entries(&self, entries: u64) {
        *self.snapshot_after_entries.write() = Some(entries);
    }

    /// Opens a replica; an open one is returned as it is.
    ///
    /// # Errors
    /// With [`OpenGroupError::Damaged`] the replica is repaired in the background and then opened; with
    /// [`OpenGroupError::Renewing`] it is opened once the other voters have answered.
    pub async fn open_group(&self, spec: GroupSpec) -> Result<Arc<Group>, OpenGroupError> {
        let mut slot = self.lock_to_open(spec.group_id).await?;
        self.assignments.insert(&spec);
        self.open_locked(&mut slot, spec).await
    }

    pub(in crate::consensus) async fn lock_to_open(
        &self,
        group: u64,
    ) -> Result<SlotGuard<'_>, OpenGroupError> {
        let locked = self.slots.lock_unless_slow(group).await;
        locked.map_err(|slow| OpenGroupError::Io {
            group,
            source: std::io::Error::other(slow),
        })
    }

    pub(in crate::consensus) async fn open_locked(
        &self,
        slot: &mut SlotGuard<'_>,
        spec: GroupSpec,
    ) -> Result<Arc<Group>, OpenGroupError> {
        if let Some(group) = self.get(spec.group_id) {
            return Ok(group);
        }
        if let Some(down) = self.offline_replica(spec.group_id) {
            let DownGroup { group, state, .. } = down.describe();
            return Err(OpenGroupError::Damaged {
                group,
                reason: state,
            });
        }
        let spec = self.defer_open_until_terms_known(spec)?;
        let id = spec.group_id;
        let owner = ReplicaOwner::new(&self.io, Arc::clone(&self.state_log), id, spec.replica_id);
        let assignments = Arc::clone(&self.assignments);
        owner.ask_if_only_replica(move || assignments.is_only_replica(id));
        slot.hand_over(&owner).await;
        let started = self.start_boxed(&owner, spec).await;
        match &started {
            Err(error) if !matches!(error, OpenGroupError::Damaged { .. }) => {
                self.open_errors.write().insert(id, with_causes(error));
                slot.close_owner().await;
            }
            _ => drop(self.open_errors.write().remove(&id)),
        }
        let group = started?;
        self.open_replicas
            .write()
            .insert(group.id, Arc::clone(&group));
        self.crowd.add(group.id);
        self.open_counter.send_modify(|count| *count += 1);
        Ok(group)
    }

    /// An `async fn` is compiled in the crate that awaits it. This plain function keeps openraft's core in this crate.
    #[inline(never)]
    fn start_boxed<'a>(
        &'a self,
        owner: &'a Arc<ReplicaOwner>,
        spec: GroupSpec,
    ) -> BoxFuture<'a, Result<Arc<Group>, OpenGroupError>> {
        Box::pin(async move {
            let group = spec.group_id;
            let started = owner.run(self.start_replica(owner, spec)).await;
            started.map_err(|closed| OpenGroupError::Io {
                group,
                source: closed.into(),
            })?
        })
    }

    async fn start_replica(
        &self,
        owner: &Arc<ReplicaOwner>,
        spec: GroupSpec,
    ) -> Result<Arc<Group>, OpenGroupError> {
        let id = spec.group_id;
        let again = spec.for_reopen();
        self.check_replica_id(owner).await?;
        let journal = match self.open_journal(owner, &spec).await {
            Err(OpenGroupError::Journal {
                source: OpenError::Corrupt(bad),
                ..
            }) => return Err(self.take_offline(owner, spec, bad).await),
            opened => opened?,
        };
        if journal.lacks_manifest() {
            let reason = "both copies of its manifest are lost or damaged".to_owned();
            return Err(self.register_offline(owner, again, DamagedLog::Opened(journal), reason));
        }
        let taken = self.save_fencing_vote(&journal).await;
        taken.map_err(|source| OpenGroupError::Io { group: id, source })?;
        let (commit_tx, commit) = watch::channel(0);
        let followers_may_lag = spec.machine.followers_may_lag();
        let machine = match self
            .restore_state_machine(&journal, spec.machine, commit_tx)
            .await
        {
            // The position at which the state machine resumes lies in a damaged range.
            Err(OpenGroupError::Io { source, .. }) if journal.is_damaged() => {
                let reason = source.to_string();
                return Err(self.register_offline(
                    owner,
                    again,
                    DamagedLog::Opened(journal),
                    reason,
                ));
            }
            resumed => resumed?,
        };
        if journal.lacks_producers() {
            let reason = "its producer state depends on a damaged range of its log".to_owned();
            return Err(self.register_offline(owner, again, DamagedLog::Opened(journal), reason));
        }
        let keeps_state = machine.has_state_machine();
        if keeps_state {
            let log = Arc::clone(&journal);
            let fence = offloaded(owner.io(), move || pending_fence(&log))
                .await
                .flatten();
            if fence
                .map_err(|source| OpenGroupError::Io { group: id, source })?
                .is_some()
            {
                let reason =
                    "its last entries were given up, and it asks the other replicas for them"
                        .to_owned();
                return Err(self.register_offline(
                    owner,
                    again,
                    DamagedLog::Opened(journal),
                    reason,
                ));
            }
        }
        let log = Arc::clone(&journal);
        let load = move || load_new_gaps(log.io().disk.as_ref(), log.dir());
        let new_gaps = offloaded(owner.io(), load).await;
        let followers = Followers::new(Pacing::new(self));
        let network = GroupNetwork {
            followers: Arc::clone(&followers),
            pre_vote_permits: Arc::clone(&self.pre_vote_permits),
            group: id,
            peers: Arc::clone(&self.peers),
        };
        let on_damage = watch::Sender::new(DamagedReadPolicy::Fail);
        let installing = SnapshotInstallLock::default();
        let limit = Arc::clone(&self.catch_up_limit);
        let mut store = LogStore::new(
            Arc::clone(&journal),
            on_damage.subscribe(),
            limit,
            installing.clone(),
        );
        if !keeps_state {
            store = store.without_replay();
        }
        machine.read_backlogs_from(&store);
        let config = self.raft_config_for(id);
        let history = ReplicaHistory::open(&self.history, &journal).await;
        let raft = Raft::new(
            spec.replica_id,
            config,
            network,
            store.clone(),
            machine.clone(),
        )
        .await;
        let raft = match raft {
            Ok(raft) => raft,
            // An entry that openraft reads at start-up lies in a damaged range.
            Err(error) if journal.is_damaged() => {
                let reason = error.to_string();
                return Err(self.register_offline(
                    owner,
                    again,
                    DamagedLog::Opened(journal),
                    reason,
                ));
            }
            Err(error) => {
                return Err(OpenGroupError::Raft {
                    group: id,
                    reason: error.to_string(),
                });
            }
        };
        store.finish_startup();
        store.set_quorum_monitor(QuorumMonitor::new(raft.metrics(), self, id));
        if id != 0 {
            followers.learner_throttle.get_or_init(|| LearnerThrottle {
                limits: Arc::clone(&self.learner_limits),
                journal: Arc::clone(&journal),
                metrics: raft.metrics(),
            });
        }
        on_damage.send_replace(DamagedReadPolicy::WaitForRepair);
        // Until the core first publishes its metrics the membership looks empty, so a caller that queries all members would
        // query none. A core that has already stopped also ends this wait.
        let _ = raft.metrics().changed().await;
        snapshot_task::spawn(raft.clone(), &machine);
        let group = Arc::new_cyclic(|group| Group {
            id,
            replica: spec.replica_id,
            metrics: raft.metrics(),
            raft,
            journal,
            high_watermark: commit,
            quiescence: Quiescence::new(),
            latest_term: Arc::clone(&store.latest_term),
            followers,
            crowd: Arc::clone(&self.crowd),
            peers: Arc::clone(&self.peers),
            heartbeat_permits: Arc::new(Semaphore::new(MAX_PENDING_HEARTBEATS)),
            freshness_tracker: Freshness::default(),
            install_lock: installing,
            has_state_machine: keeps_state,
            followers_may_lag,
            assignments: Arc::clone(&self.assignments),
            machine,
            history: history.owned_by(group),
            known_times: KnownTimes::default(),
            leader_eligibility: LeaderEligibility::default(),
            election: Default::default(),
            has_diverged: AtomicBool::new(false),
            repair_error: parking_lot::Mutex::default(),
            replication_blocked_reason: parking_lot::Mutex::default(),
            disputed_segments: parking_lot::Mutex::default(),
            new_gaps: NewGaps::of(new_gaps.unwrap_or_default()).into(),
            damaged_read_policy: on_damage,
            reopen_spec: again,
        });
        self.restrict_if_suspect(&group);
        self.restrict_if_replaced(&group);
        group.limit_startup_lease();
        group.history().start_copier();
        // A replica on a replaced volume never bootstraps its Raft group; the other members do, if that is still needed.
        let founds = spec.bootstrap_delay.filter(|_| !group.is_renewing());
        if let Some(delay) = founds {
            self.bootstrap_limit.wait_for_slot(&group).await;
            let bootstrap = Bootstrap {
                group: Arc::clone(&group),
                members: spec.members,
                peers: Arc::clone(&self.peers),
                own_node: self.node_id,
                stranded: Arc::clone(&self.stranded),
            };
            owner.spawn(bootstrap.run(delay));
        }
        Ok(group)
    }

    /// The openraft configuration for `group`. Elections start disabled for a replica that is suspect or on a replaced volume.
    fn raft_config_for(&self, group: u64) -> Arc<Config> {
        if !self.suspect_replicas.is_suspect(group)
            && !self.volume_replacement.is_pending_for(group)
        {
            return Arc::clone(&self.raft_config);
        }
        Arc::new(Config {
            enable_elect: false,
            ..Config::clone(&self.raft_config)
        })
    }

    /// Registers a replica whose journal is too damaged to open for repair, and returns the error to report.
    async fn take_offline(
        &self,
        owner: &Arc<ReplicaOwner>,
        spec: GroupSpec,
        bad: BadRange,
    ) -> OpenGroupError {
        let group = spec.group_id;
        let reason = OpenError::Corrupt(bad).to_string();
        let (own, dir) = (Arc::clone(owner), self.group_dir(group));
        let rescue = offloaded(owner.io(), move || Rescue::open_owned(own, dir)).await;
        match rescue {
            Ok(Ok(rescue)) => {
                self.register_offline(owner, spec, DamagedLog::Unopened(Arc::new(rescue)), reason)
            }
            Ok(Err(source)) => OpenGroupError::Journal { group, source },
            Err(source) => OpenGroupError::Io { group, source },
        }
    }

    fn register_offline(
        &self,
        owner: &Arc<ReplicaOwner>,
        spec: GroupSpec,
        patient: DamagedLog,
        reason: String,
    ) -> OpenGroupError {
        let group = spec.group_id;
        tracing::error!(group, %reason, "a damaged group stays down until it is repaired");
        let down = OfflineReplica::new(Arc::clone(owner), spec, patient);
        self.offline_replicas.write().insert(group, down);
        OpenGroupError::Damaged { group, reason }
    }

    async fn restore_state_machine(
        &self,
        journal: &Arc<Journal>,
        machine: Box<dyn Machine>,
        commit: watch::Sender<u64>,
    ) -> Result<GroupMachine, OpenGroupError> {
        let group = journal.group();
        let entries = *self.snapshot_after_entries.read();
        let every = SnapshotThreshold {
            bytes: self.config.snapshot_after_bytes,
            entries: entries.unwrap_or(self.config.snapshot_after_entries),
        };
        let opened = GroupMachine::open(journal, machine, every, commit).await;
        opened.map_err(|error| match error {
            ResumeError::Io(source) => OpenGroupError::Io { group, source },
            other => OpenGroupError::Snapshot {
                group,
                reason: other.to_string(),
            },
        })
    }

    /// Checks that the stored replica id is the owner's. For a new replica, stores the id and the first offset.
    async fn check_replica_id(&self, owner: &ReplicaOwner) -> Result<(), OpenGroupError> {
        let (group, replica) = (owner.group(), owner.replica_id());
        match self.state_log.replica_marker(group) {
            Some(found) if found != replica => Err(OpenGroupError::ForeignReplica {
                group,
                found,
                expected: replica,
            }),
            Some(_) => Ok(()),
            None => {
                let first_offset = self.first_offsets.read().get(&group).copied();
                let mut records = Vec::from_iter(first_offset.map(|offset| Record::Base {
                    group,
                    purged: None,
                    start_offset: offset,
                    empty_end: offset,
                    cut: None,
                }));
                // The marker comes last, so a crash cannot leave a replica without its first offset.
                records.push(Record::Replica { group, replica });
                let written = owner.record_synced(records).await;
                written.map_err(|source| OpenGroupError::Io { group, source })
            }
        }
    }

    async fn open_journal(
        &self,
        owner: &Arc<ReplicaOwner>,
        spec: &GroupSpec,
    ) -> Result<Arc<Journal>, OpenGroupError> {
        let group = spec.group_id;
        let config = JournalConfig {
            segment_bytes: spec.segment_bytes,
            segment_span_us: spec.segment_span_us,
            tail_cache_bytes: self.config.tail_cache_bytes,
            ..JournalConfig::default()
        };
        let dir = self.group_dir(group);
        let joins = spec.bootstrap_delay.is_none();
        let (own, data_dir) = (Arc::clone(owner), self.data_dir.clone());
        offloaded(owner.io(), move || {
            let (io, cluster) = (own.io(), own.io().cluster());
            let tables =
                || producer_tables(io.disk.as_ref(), &dir, SnapshotOwner { group, cluster });
            let open = || {
                let wrap = |source| OpenError::Io {
                    path: dir.clone(),
                    source,
                };
                // A replica that may bootstrap is the first on its node. Any files are its own.
                if joins {
                    set_aside_leftovers(&own, &data_dir).map_err(wrap)?;
                }
                forget_outdated_producers(io.disk.as_ref(), &dir).map_err(wrap)?;
                Journal::open_owned(Arc::clone(&own), dir.clone(), config, &tables)
            };
            match open() {
                // Recovery needs disk space to quarantine damaged data. Retry after freeing the reserve file.
                Err(error) if error.is_no_space() && io.space.hit(io.disk.as_ref()) => open(),
                other => other,
            }
        })
        .await
        .map_err(|source| OpenGroupError::Io { group, source })?
        .map_err(|source| OpenGroupError::Journal { group, source })
    }
}
