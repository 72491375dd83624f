//! Turns the data directory of a stopped node into a new cluster of one, after the majority is lost for good.
//!
//! The identity gets the new cluster id first and the formation record last. A node refuses to start while they differ,
//! so an interrupted recovery never meets the former members, and can be repeated.

mod decisions;
mod fence;
mod give_up;
mod groups;
mod outcome;
mod transactions;

pub use give_up::{Effect, GiveUp};
pub use outcome::Outcome;
pub use transactions::Orphan;
pub(crate) use transactions::Settlement;

use super::boot::CONTROLLER_SEGMENT_BYTES;
use crate::{
    consumer_groups::rewind::Rewind,
    controller::{
        Command, ControllerMachine, ControllerState, MoveVersion, TopicRecord, batch_of,
        members::RecoverFrom, mutation::Mutation,
    },
    formation::{FormationRecord, FoundingMember, cluster_id},
    version::{FEATURES, LATEST, mark},
};
use bytes::Bytes;
use imprint_node_core::CONTROLLER;
use imprint_proto::{envelope, ids::GroupId};
use imprint_raft::{
    causes::with_causes,
    consensus::{NoMachine, ReplicaNode, Survivor},
    datadir::{
        identity::{self, Identity},
        restored,
        version_mark::{self, Mark},
    },
    disk::{DirLock, Disk, Io, replace_file},
    journal::{JournalConfig, RollSettings},
    seams::Entropy,
    statelog::{Presence, StateLog},
};
use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

const CONTROLLER_ROLL: RollSettings = RollSettings {
    segment_bytes: CONTROLLER_SEGMENT_BYTES,
    segment_span_us: None,
};

/// What the directory has of one partition.
pub struct Remains {
    pub topic: Arc<TopicRecord>,
    pub index: usize,
    /// `None`: no replica.
    pub offsets: Option<Range<u64>>,
    /// The history files that the replica lacks, with their offsets.
    pub missing_files: Vec<(Range<u64>, String)>,
    /// Whether nothing is missing: there was no other replica, and the node has no sign of lost entries.
    pub is_complete: bool,
    has_transactions: bool,
}

impl Remains {
    pub fn group(&self) -> GroupId {
        GroupId(self.topic.partitions[self.index].partition_id)
    }
}

/// A locked and inspected data directory. Its methods block.
pub struct Recovery {
    pub identity: Identity,
    pub state: Arc<ControllerState>,
    pub partitions: Vec<Remains>,
    pub transactions: Settlement,
    /// The consumer groups that go back.
    pub rewinds: Vec<Rewind>,
    rewind_commands: BTreeMap<usize, Vec<Bytes>>,
    io: Io,
    dir: PathBuf,
    log: Arc<StateLog>,
    _lock: Box<dyn DirLock>,
}

fn failed(error: impl std::error::Error + 'static) -> io::Error {
    io::Error::other(with_causes(&error))
}

impl Recovery {
    /// Opens every log as a start would, and changes nothing else.
    pub async fn inspect(io: Io, dir: &Path) -> io::Result<Self> {
        let disk = io.disk.as_ref();
        let no_member = || io::Error::other("not the data directory of a cluster member");
        let identity = identity::load(disk, dir)
            .map_err(failed)?
            .ok_or_else(no_member)?;
        io.has_joined(identity.cluster_id.ok_or_else(no_member)?);
        mark::check(
            version_mark::load(disk, dir).map_err(failed)?,
            dir,
            LATEST,
            LATEST,
        )
        .map_err(failed)?;
        let lock = identity::lock(disk, dir).map_err(failed)?;
        let log = StateLog::open_with(io.clone(), &dir.join("state"), Presence::MustExist)
            .map_err(failed)?;
        let (machine, view) = ControllerMachine::new();
        let controller = Survivor::open(&io, dir, &log, CONTROLLER.0, CONTROLLER_ROLL)?;
        controller.replay(Box::new(machine)).await?;
        controller.close().await?;
        let state = Arc::clone(&view.borrow());
        let volume = identity.storage_id.0;
        if state.volumes.is_retired(volume)
            || state
                .nodes
                .get(&identity.node_id)
                .is_none_or(|node| node.storage_id != volume)
        {
            return Err(io::Error::other(
                "this node had not finished joining, or was removed: use another directory",
            ));
        }
        let mut recovery = Self {
            identity,
            state: Arc::clone(&state),
            partitions: Vec::new(),
            transactions: Settlement::default(),
            rewinds: Vec::new(),
            rewind_commands: BTreeMap::new(),
            io,
            dir: dir.to_owned(),
            log,
            _lock: lock,
        };
        let mut unreadable = Vec::new();
        for topic in state.topics.values() {
            for index in 0..topic.partitions.len() {
                match recovery.remains(topic, index).await {
                    Ok(remains) => recovery.partitions.push(remains),
                    Err(error) => unreadable.push(format!("{}/{index}: {error}", topic.name)),
                }
            }
        }
        if !unreadable.is_empty() {
            return Err(io::Error::other(format!(
                "{}; see `imprint log check`, and repair these with `imprint log repair --from` or `--give-up` first",
                unreadable.join("; ")
            )));
        }
        recovery.transactions = recovery.find_orphans().await?;
        (recovery.rewinds, recovery.rewind_commands) = recovery.plan_rewinds().await?;
        Ok(recovery)
    }

    async fn remains(&self, topic: &Arc<TopicRecord>, index: usize) -> io::Result<Remains> {
        let partition = &topic.partitions[index];
        let replica = self.log.replica_marker(partition.partition_id);
        let (mut offsets, mut has_transactions) = (None, false);
        let mut missing_files = Vec::new();
        if replica.is_some() {
            let survivor = self.open(topic, index)?;
            survivor.replay(Box::new(NoMachine)).await?;
            offsets = survivor.offsets();
            missing_files = survivor.missing_history()?;
            has_transactions = survivor.stable_offset().is_some();
            survivor.close().await?;
        }
        let is_complete = partition
            .replicas
            .iter()
            .all(|one| Some(one.replica_id) == replica)
            && !Survivor::has_suspects(&self.io, &self.dir)?;
        Ok(Remains {
            topic: Arc::clone(topic),
            index,
            offsets,
            missing_files,
            is_complete,
            has_transactions,
        })
    }

    fn open(&self, topic: &TopicRecord, index: usize) -> io::Result<Survivor> {
        let first = topic.first_roll(JournalConfig::default().segment_bytes);
        let roll = RollSettings {
            segment_bytes: first.segment_bytes,
            segment_span_us: first.segment_span_us,
        };
        Survivor::open(
            &self.io,
            &self.dir,
            &self.log,
            topic.partitions[index].partition_id,
            roll,
        )
    }

    /// Returns the new cluster id.
    pub async fn apply(&self, entropy: &dyn Entropy) -> io::Result<[u8; 16]> {
        let (disk, dir) = (self.io.disk.as_ref(), &self.dir);
        let write = |name: &str, bytes: &[u8]| replace_file(disk, &dir.join(name), &[bytes]);
        let cluster_id = cluster_id::renew(entropy, self.identity.cluster_id.unwrap_or_default());
        mark_latest_version(disk, dir, LATEST)?;
        let identity = Identity {
            cluster_id: Some(cluster_id),
            ..self.identity.clone()
        };
        identity::store(disk, dir, &identity).map_err(failed)?;
        let (node_id, address) = (
            identity.node_id.0,
            self.state.nodes[&identity.node_id].peer_address.clone(),
        );
        let replica_id = self
            .take_over(ReplicaNode {
                node_id,
                address: address.clone(),
            })
            .await?;
        self.settle().await?;
        self.rewind_groups().await?;
        Survivor::abandon_renewal(&self.io, dir)?;
        // The lost part of the controller's log may have given out producer ids.
        write(restored::FILE_NAME, &[])?;
        let storage_id = identity.storage_id.0;
        let alone = FoundingMember {
            node_id,
            storage_id,
            address,
            replica_id,
            awaits_volume: false,
            lost_below: 0,
        };
        let record = FormationRecord {
            cluster_id,
            members: vec![alone],
            revision: self.state.volumes.revision() + 1,
            retired: Vec::new(),
        };
        write("formation", &envelope::encode_checked(&record))?;
        Ok(cluster_id)
    }

    /// Makes every replica its group's only voter. Returns the id of the controller's.
    async fn take_over(&self, node: ReplicaNode) -> io::Result<u64> {
        let id_of = |group| {
            self.log
                .replica_marker(group)
                .ok_or_else(|| io::Error::other(format!("Raft group {group} has no replica id")))
        };
        let mut replicas = BTreeMap::new();
        for kept in self.partitions.iter().filter(|one| one.offsets.is_some()) {
            let group = kept.group().0;
            let survivor = self.open(&kept.topic, kept.index)?;
            survivor
                .take_over(id_of(group)?, node.clone(), None)
                .await?;
            survivor.close().await?;
            replicas.insert(group, id_of(group)?);
        }
        let stored = self.log.groups();
        let recover = RecoverFrom {
            node_id: node.node_id,
            replicas,
            last_replica_id: stored
                .iter()
                .filter_map(|group| id_of(*group).ok())
                .max()
                .unwrap_or(0),
            last_partition_id: stored.into_iter().max().unwrap_or(0),
        };
        let mut commands: Vec<Bytes> = (self.state.versions.active()..LATEST)
            .map(upgrade_from)
            .collect();
        commands.push(recover.to_command());
        let batch = batch_of(CONTROLLER, &commands, self.io.clock.now_micros()).map_err(failed)?;
        let controller = Survivor::open(
            &self.io,
            &self.dir,
            &self.log,
            CONTROLLER.0,
            CONTROLLER_ROLL,
        )?;
        controller
            .take_over(id_of(CONTROLLER.0)?, node, Some(batch))
            .await?;
        controller.close().await?;
        self.log.flush_lazy();
        id_of(CONTROLLER.0)
    }
}

/// Keeps earlier releases from starting on a directory whose controller is about to be upgraded.
fn mark_latest_version(disk: &dyn Disk, dir: &Path, active: u32) -> io::Result<()> {
    let mark = version_mark::encode(Mark {
        active,
        noted: LATEST,
    });
    replace_file(disk, &dir.join(version_mark::FILE_NAME), &[&mark])
}

fn upgrade_from(from: u32) -> Bytes {
    let to = from + 1;
    let features = FEATURES
        .iter()
        .filter(|feature| feature.always && feature.since == to);
    let features = features.map(|feature| feature.name.to_owned()).collect();
    Command::ActivateVersion(MoveVersion { from, to, features }).encode()
}
