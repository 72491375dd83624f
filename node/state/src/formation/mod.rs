//! Cluster bootstrap, exactly once, and peer discovery after a restart.
//!
//! All seeds have the same seed list. A node without a cluster requests each seed's identity. When all have responded,
//! none has a cluster and their lists agree, the node with the lowest id bootstraps: it generates a cluster id and
//! persists the *formation record* (the founding members and their storage ids). The others keep polling, find the
//! record at a seed, check that it names them, and persist it too.
//!
//! Why exactly once? Only one node may bootstrap, only after every seed has reported that it has no cluster, and its
//! record is durable before it is visible. A crash before that leaves no cluster; after it, the node restarts with the
//! record.
//!
//! | finding | action |
//! |---|---|
//! | own record on disk | uses it; asks the seeds only for their current addresses |
//! | own record on disk, with fewer founders than there are seeds | uses it, and reports why it will not become ready |
//! | no record; a seed's record names this node and storage id | adopts it |
//! | own record damaged or missing; the identity names a cluster | quarantines it and adopts that cluster's record from a seed; never bootstraps |
//! | the same, and no seed has a record | rebuilds it if the node has always been alone; otherwise fails, naming the file |
//! | no record; a seed's record names this node with another storage id | fails: wrong volume |
//! | no record; a seed's record awaits a volume for this node: it was added or replaced | registers the volume with the controller, then adopts the record |
//! | the volume was retired, or most seeds reject the running node for some seconds | exits: it was replaced |
//! | own record; members answer with empty volumes, older copies or another cluster | stays up and reports it: see `losses` |
//! | own record, founded alone; a node of another cluster dials this one | serves nothing while it has no topics: see `stray` |
//! | no record; most seeds reject this node for some seconds | fails with their reason: they know another volume |
//! | no record; a seed's record does not name this node | fails after some seconds: not a member |
//! | a seed has another seed list, or two seeds have one node id | waits and reports the conflict |
//! | a seed is unreachable or does not resolve | waits: bootstrap needs every seed once |
//!
//! Members and their volumes change in the record as the controller decides: see `members`. This module knows
//! nothing else of the controller's state.

mod answers;
pub mod cluster_id;
mod losses;
mod members;
mod moves;
mod processes;
mod record;
mod stray;
mod volumes;

use crate::support::fan_out::join_all;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::version::{VersionBoard, mark};
use bytes::Bytes;
use imprint_proto::envelope;
use imprint_proto::ids::NodeId;
use imprint_proto::pacing::Backoff;
use imprint_raft::datadir::identity::{self, Identity, IdentityError};
use imprint_raft::disk::{Io, is_no_space};
use imprint_raft::meta::MetaStore;
use imprint_raft::rpc::{CallOptions, Class, Hello, PeerTable, Refusal, RpcError, methods};
use imprint_raft::seams::Entropy;
use parking_lot::Mutex;
use tokio::sync::watch;

use answers::{Answer, Refusals, Unanswered, missing_answer, refused_by_most};
use losses::{KNOWN_WITH, Loss, Losses};
use processes::Processes;
pub use record::WhoIsReply;
pub use record::{FormationRecord, FoundingMember};
use record::{read_record, record_path};
pub use volumes::Access;
use volumes::Standing;

/// Between two rounds of asking while the cluster isn't formed.
const ROUND_WAIT: Backoff = Backoff::from_millis(10, 500);

/// Why this node can't belong to the cluster that it found. Final: an operator has to decide.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    #[error(
        "node {node} already belongs to cluster {cluster} with another disk (storage id {known}, \
         here {own}): this data directory is new or a copy. Restore the old one; if it is lost for \
         good, `imprint member replace {node}` lets this node come back on an empty one"
    )]
    ForeignStorage {
        node: u64,
        cluster: String,
        known: String,
        own: String,
    },
    #[error(
        "the volume of node {node} (storage id {storage}) was retired by an operator and can never be used again. Start the \
             node on an empty data directory"
    )]
    Retired { node: u64, storage: String },
    #[error("most seeds refuse this node; {seed} says: {reason}")]
    Refused { seed: String, reason: String },
    #[error(
        "node {node} is not a member of cluster {cluster}: it was removed, or never added. To join, run `imprint member add {node} \
         PEER_ADDRESS` and start it on an empty data directory"
    )]
    NotAMember { node: u64, cluster: String },
    #[error("the data directory belongs to cluster {own}, the seed {seed} to cluster {found}")]
    OtherCluster {
        seed: String,
        own: String,
        found: String,
    },
    #[error(
        "{path}: {source}; restore the file, or start with an empty directory after `imprint member replace`"
    )]
    Damaged {
        path: String,
        source: std::io::Error,
    },
    #[error("can't write {path}: {source}")]
    Write {
        path: String,
        source: std::io::Error,
    },
}

/// What formation needs of the node.
pub struct FormationParts {
    pub identity: Identity,
    pub seeds: Vec<String>,
    /// This node's advertised internal RPC address.
    pub address: String,
    pub peers: Arc<PeerTable>,
    pub io: Io,
    pub data_dir: PathBuf,
    pub entropy: Arc<dyn Entropy>,
    /// Remembers where members were last met. Losing it costs the time to ask the seeds.
    pub meta: Arc<dyn MetaStore>,
    /// The version in force, which every peer has to run.
    pub versions: Arc<VersionBoard>,
}

/// The state of formation on this node.
pub struct Formation {
    parts: FormationParts,
    record: watch::Sender<Option<FormationRecord>>,
    /// The record's revision once nothing of the one before is in use any more.
    settled: AtomicU64,
    /// A newer record that has no place for this node.
    excluded_by: watch::Sender<Option<FormationRecord>>,
    adopting: tokio::sync::Mutex<()>,
    /// The address of the last node that claimed to be in this cluster, but is not in the record.
    unknown_member: Mutex<Option<String>>,
    waiting_for: Mutex<String>,
    processes: Processes,
    losses: Losses,
    seeker: stray::Seeker,
}

impl std::fmt::Debug for Formation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Formation").finish_non_exhaustive()
    }
}

impl Formation {
    /// Reads the record, if the node has one.
    pub fn open(mut parts: FormationParts) -> Result<Arc<Self>, FormationError> {
        let record = read_record(&parts)?;
        // A crash may have come after the record was written and before the identity was.
        if let Some(record) = &record
            && parts.identity.cluster_id.is_none()
        {
            let (io, dir) = (&parts.io, &parts.data_dir);
            join(io, dir, &mut parts.identity, record.cluster_id).map_err(|source| {
                let path = dir.display().to_string();
                FormationError::Write { path, source }
            })?;
        }
        let revision = record.as_ref().map_or(0, |record| record.revision);
        Ok(Arc::new(Formation {
            record: watch::Sender::new(record),
            settled: AtomicU64::new(revision),
            excluded_by: watch::Sender::new(None),
            adopting: tokio::sync::Mutex::default(),
            unknown_member: Mutex::default(),
            waiting_for: Mutex::new("the seeds have not been contacted yet".to_string()),
            processes: Processes::default(),
            losses: Losses::default(),
            seeker: stray::Seeker::default(),
            parts,
        }))
    }

    /// The record, once there is one.
    pub fn record(&self) -> Option<FormationRecord> {
        self.record.borrow().clone()
    }

    /// The cluster's id, once there is one.
    pub fn cluster_id(&self) -> Option<[u8; 16]> {
        self.record
            .borrow()
            .as_ref()
            .map(|record| record.cluster_id)
    }

    /// What formation waits for, as a sentence; empty when it's done, unless the seeds or members contradict the record.
    pub fn waiting_for(&self) -> String {
        let advice = self.loss_advice();
        advice.unwrap_or_else(|| self.waiting_for.lock().clone())
    }

    /// Answers a seed that asks who this node is (method FORM).
    pub fn who_is(&self) -> Bytes {
        envelope::encode(&WhoIsReply {
            node_id: self.parts.identity.node_id.0,
            storage_id: self.parts.identity.storage_id.0,
            address: self.parts.address.clone(),
            seeds: self.parts.seeds.clone(),
            record: self.record(),
            active_version: self.parts.versions.active(),
            latest_version: self.parts.versions.own().latest,
        })
    }

    /// Waits until the node belongs to a cluster, or could if the controller took its volume. Fills the peer table on the way.
    pub async fn form(&self) -> Result<Formed, FormationError> {
        let mut wait = ROUND_WAIT;
        let mut refusals = Refusals::default();
        loop {
            if let Some(record) = self.record() {
                *self.waiting_for.lock() = self.check_seeds(&record).unwrap_or_default();
                self.add_members(&record);
                return Ok(Formed::Member(record));
            }
            let answers = self.ask_all(self.parts.seeds.clone()).await;
            if let Err(reason) = self.note_version(&answers).await {
                self.note_waiting(reason);
                tokio::time::sleep(ROUND_WAIT.max).await;
                continue;
            }
            let step = self.decide(&answers);
            let is_refused = matches!(
                step,
                Step::Refuse(FormationError::Refused { .. } | FormationError::NotAMember { .. })
            );
            let is_final = refusals.last_long(is_refused);
            match step {
                Step::Wait(reason) => {
                    self.note_waiting(reason);
                    tokio::time::sleep(wait.advance()).await;
                }
                // Nobody was heard as a member before there was a record.
                Step::Write(record) => {
                    match self.write_record(record).await.map(|()| self.settle()) {
                        Err(FormationError::Write { source, path }) if is_no_space(&source) => {
                            self.note_waiting(format!("no disk space for {path}"));
                            tokio::time::sleep(ROUND_WAIT.max).await;
                        }
                        written => written?,
                    }
                }
                Step::Claim => {
                    self.note_waiting(
                        "the controller has yet to accept this node's new volume".into(),
                    );
                    return Ok(Formed::Awaited);
                }
                Step::Refuse(refused) if is_refused && !is_final => {
                    self.note_waiting(refused.to_string());
                    tokio::time::sleep(ROUND_WAIT.max).await;
                }
                Step::Refuse(error) => return Err(error),
            }
        }
    }

    /// Before this node hears anything of a cluster, its disk is marked with the version that the cluster runs.
    async fn note_version(&self, answers: &BTreeMap<String, Answer>) -> Result<(), String> {
        let members = answers
            .values()
            .flatten()
            .filter(|answer| answer.record.is_some());
        let active = members.map(|answer| answer.active_version).max();
        let Some(active) = active else {
            return Ok(());
        };
        let FormationParts {
            io,
            data_dir,
            versions,
            ..
        } = &self.parts;
        mark::note(io, data_dir, versions, active, active).await
    }

    /// The record in use is the only one that anything is judged by.
    fn settle(&self) {
        let revision = self.record().map_or(0, |record| record.revision);
        self.settled.store(revision, Ordering::Release);
    }

    fn note_waiting(&self, reason: String) {
        let mut waiting = self.waiting_for.lock();
        if *waiting != reason {
            tracing::info!(reason = %reason, "the cluster isn't formed yet");
            *waiting = reason;
        }
    }

    /// Asks every address; an answer also puts the node into the peer table at its address.
    async fn ask_all(&self, addresses: Vec<String>) -> BTreeMap<String, Answer> {
        let asks = addresses.iter().map(|seed| async {
            let answer = self.ask(seed).await;
            if let Ok(reply) = &answer {
                self.learn(seed, reply);
            }
            (seed.clone(), answer)
        });
        join_all(asks).await.into_iter().collect()
    }

    async fn ask(&self, seed: &str) -> Answer {
        if seed == self.parts.address {
            return envelope::decode(self.who_is()).map_err(|e| Unanswered::Silent(e.to_string()));
        }
        let options = CallOptions {
            timeout: self.parts.peers.config().liveness_timeout,
            class: Class::Urgent,
            compress: false,
        };
        let reply = self
            .parts
            .peers
            .call_address(seed, methods::FORM, Vec::new().into(), options)
            .await
            .map_err(|error| match error {
                RpcError::Refused { reason, .. } => self.weigh_refusal(seed, Refusal(reason)),
                other => Unanswered::Silent(other.to_string()),
            })?;
        envelope::decode(reply).map_err(|e| Unanswered::Silent(e.to_string()))
    }

    /// A stranger on a seed's address is not taken for the member that lived there.
    fn learn(&self, seed: &str, reply: &WhoIsReply) {
        let own = self.parts.identity.node_id.0;
        let stranger = self.record().is_some_and(|record| {
            let standing = record.standing(reply.node_id, reply.storage_id);
            !matches!(standing, Standing::Named | Standing::Awaited)
        });
        if reply.node_id != own && !stranger {
            self.parts.peers.add(NodeId(reply.node_id), seed.to_owned());
            self.remember(reply.node_id, seed);
        }
    }

    fn remember(&self, node: u64, address: &str) {
        if self.remembered(node).as_deref() == Some(address) {
            return;
        }
        let meta = Arc::clone(&self.parts.meta);
        let (key, address) = (address_key(node), address.to_owned());
        self.parts.io.offload.run(Box::new(move || {
            if let Err(error) = meta.put(&key, address.as_bytes()) {
                tracing::warn!(node, %error, "could not persist the member's address");
            }
        }));
    }

    /// Where a member was last met; what can't be read counts as forgotten.
    fn remembered(&self, node: u64) -> Option<String> {
        let stored = self.parts.meta.get(&address_key(node)).ok()??;
        String::from_utf8(stored.to_vec()).ok()
    }

    fn add_members(&self, record: &FormationRecord) {
        // A seed may have been removed.
        for node in self.parts.peers.nodes() {
            if record.member(node.0).is_none() {
                self.parts.peers.remove(node);
            }
        }
        for member in record.joined() {
            if member.node_id != self.parts.identity.node_id.0 {
                let node = NodeId(member.node_id);
                if self.parts.peers.get(node).is_none() {
                    let last_met = self.remembered(member.node_id);
                    let address = last_met.unwrap_or_else(|| member.address.clone());
                    self.parts.peers.add(node, address);
                }
            }
        }
    }

    async fn write_record(&self, record: FormationRecord) -> Result<(), FormationError> {
        let path = record_path(&self.parts);
        let shown = path.display().to_string();
        let io = self.parts.io.clone();
        let bytes = envelope::encode_checked(&record);
        let mut identity = self.parts.identity.clone();
        let (dir, cluster) = (self.parts.data_dir.clone(), record.cluster_id);
        let write = move || {
            io.replace_file(None, &path, &[&bytes])?;
            join(&io, &dir, &mut identity, cluster)
        };
        let failed = |source| FormationError::Write {
            path: shown.clone(),
            source,
        };
        imprint_raft::disk::offloaded(&self.parts.io, write)
            .await
            .map_err(failed)?
            .map_err(failed)?;
        let (members, revision) = (record.members.len(), record.revision);
        tracing::info!(cluster = %hex(&record.cluster_id), members, revision, "the cluster is formed");
        self.record.send_replace(Some(record));
        Ok(())
    }

    /// Chooses the next bootstrap step from the seeds' replies, by the table at the top of this file.
    fn decide(&self, answers: &BTreeMap<String, Answer>) -> Step {
        let records = answers.values().flatten().filter_map(|a| a.record.as_ref());
        if let Some(newest) = records.max_by_key(|record| record.revision) {
            return self.decide_adoption(newest.clone());
        }
        if self.parts.identity.cluster_id.is_some() {
            return self.decide_lost(answers);
        }
        if let Some(refused) = refused_by_most(answers) {
            return Step::Refuse(refused);
        }
        if !answers.contains_key(&self.parts.address) {
            return Step::Wait(format!(
                "this node's advertised peer address {} is not among the seeds ({})",
                self.parts.address,
                self.parts.seeds.join(",")
            ));
        }
        if let Some(reason) = missing_answer(answers) {
            return Step::Wait(reason);
        }
        let mut by_node = BTreeMap::new();
        for (seed, answer) in answers {
            let Ok(answer) = answer else { continue };
            if answer.seeds != self.parts.seeds {
                return Step::Wait(format!(
                    "seed {seed} lists other seeds ({}) than this node ({})",
                    answer.seeds.join(","),
                    self.parts.seeds.join(",")
                ));
            }
            if let Some((other, _)) = by_node.insert(answer.node_id, (seed, answer)) {
                return Step::Wait(format!(
                    "seeds {other} and {seed} both have node id {}",
                    answer.node_id
                ));
            }
        }
        let own = self.parts.identity.node_id.0;
        match by_node.keys().next() {
            Some(lowest) if *lowest == own => Step::Write(self.found(&by_node)),
            _ => Step::Wait(
                "waiting for the node with the lowest id to bootstrap the cluster".into(),
            ),
        }
    }

    /// This node was part of a cluster and has lost the record of it: it may not found another.
    fn decide_lost(&self, answers: &BTreeMap<String, Answer>) -> Step {
        if let Some(refused) = refused_by_most(answers) {
            return Step::Refuse(refused);
        }
        let path = record_path(&self.parts).display().to_string();
        if answers.values().all(Result::is_ok) {
            if let Some(record) = self.record_of_lone_founder(answers) {
                tracing::warn!(path, "rebuilding the formation record of a cluster of one");
                return Step::Write(record);
            }
            let nobody = "the formation record is lost here and on every seed. If the other nodes are empty, keep this directory \
                          and see `imprint cluster recover`";
            let source = std::io::Error::new(std::io::ErrorKind::NotFound, nobody);
            return Step::Refuse(FormationError::Damaged { path, source });
        }
        Step::Wait(format!("{path} is lost; waiting for a seed that has it"))
    }

    /// The record that this node founded its cluster with, if it is its only seed and has never met another node.
    fn record_of_lone_founder(
        &self,
        answers: &BTreeMap<String, Answer>,
    ) -> Option<FormationRecord> {
        let (own, state) = (&self.parts.identity, self.processes.state.get()?);
        let [(seed, Ok(answer))] = Vec::from_iter(answers)[..] else {
            return None;
        };
        let record = FormationRecord {
            cluster_id: own.cluster_id?,
            ..self.found(&[(answer.node_id, (seed, answer))].into())
        };
        let is_alone = answer.storage_id == own.storage_id.0 && !state.knows_peers(own.node_id);
        (is_alone && state.replica_marker(0) == Some(record.members[0].replica_id))
            .then_some(record)
    }

    fn decide_adoption(&self, record: FormationRecord) -> Step {
        let own = &self.parts.identity;
        let cluster = hex(&record.cluster_id);
        if let Some(known) = own.cluster_id.filter(|known| *known != record.cluster_id) {
            return Step::Refuse(FormationError::OtherCluster {
                own: hex(&known),
                seed: self.parts.seeds.join(","),
                found: cluster,
            });
        }
        match record.standing(own.node_id.0, own.storage_id.0) {
            Standing::Named => Step::Write(record),
            Standing::Awaited => Step::Claim,
            Standing::Retired => Step::Refuse(self.own_retirement()),
            Standing::Other { known } => Step::Refuse(FormationError::ForeignStorage {
                node: own.node_id.0,
                cluster,
                known: hex(&known),
                own: hex(&own.storage_id.0),
            }),
            Standing::Stranger => Step::Refuse(FormationError::NotAMember {
                node: own.node_id.0,
                cluster,
            }),
        }
    }

    fn found(&self, by_node: &BTreeMap<u64, (&String, &WhoIsReply)>) -> FormationRecord {
        let cluster_id = cluster_id::generate(&*self.parts.entropy);
        let members = (1..)
            .zip(by_node.values())
            .map(|(replica_id, (_, answer))| FoundingMember {
                node_id: answer.node_id,
                storage_id: answer.storage_id,
                address: answer.address.clone(),
                replica_id,
                awaits_volume: false,
                lost_below: 0,
            })
            .collect();
        FormationRecord {
            cluster_id,
            members,
            revision: 0,
            retired: Vec::new(),
        }
    }

    /// Whether a node that says hello may talk to this one.
    pub fn check_hello(&self, hello: &Hello) -> Result<(), String> {
        let own = self.cluster_id();
        if let (Some(own), Some(theirs)) = (own, hello.cluster_id)
            && own != theirs
        {
            return Err(format!(
                "this node belongs to cluster {}, not to {}",
                hex(&own),
                hex(&theirs)
            ));
        }
        let (earliest, latest) = (hello.earliest_version, hello.latest_version);
        let versions = &self.parts.versions;
        versions.check_served(hello.node_id, latest)?;
        let Some(record) = self.record() else {
            return Ok(());
        };
        versions.check_range(hello.node_id, earliest, latest)?;
        let (node, storage) = (hello.node_id.0, hex(&hello.storage_id));
        match record.standing(node, hello.storage_id) {
            Standing::Named => self.check_process(hello),
            // It was removed, or this record is outdated. Each may ask for the other's.
            Standing::Awaited | Standing::Stranger if hello.cluster_id.is_some() => {
                *self.unknown_member.lock() = Some(hello.peer_address.clone());
                Ok(())
            }
            // One without a cluster finds out by asking: see `Access::Asking`.
            Standing::Awaited | Standing::Stranger => Ok(()),
            Standing::Retired => {
                self.losses.note(node, Loss::RetiredVolume);
                Err(format!(
                    "the volume {storage} of node {node} was retired and can never be used again"
                ))
            }
            Standing::Other { known } => {
                // An unknown volume that has joined this cluster is newer than the record.
                if hello.cluster_id.is_none() {
                    self.losses.note(node, Loss::EmptyVolume);
                }
                let advice = match self.losses.finding() {
                    Some(found) if found.is_majority_lost => {
                        format!("The majority is lost: {}", found.text)
                    }
                    _ => format!(
                        "If the old one is lost for good, `imprint member replace {node}` lets the node come back on an empty one"
                    ),
                };
                Err(format!(
                    "node {node} {KNOWN_WITH} {}, not {storage}: this is another disk. {advice}",
                    hex(&known)
                ))
            }
        }
    }
}

/// What came of asking for the cluster.
#[derive(Debug)]
pub enum Formed {
    /// The node is a member, and this is the record.
    Member(FormationRecord),
    /// The node's old volume was retired, and the controller has to take this one: register it, then ask again.
    Awaited,
}

enum Step {
    Claim,
    Wait(String),
    Write(FormationRecord),
    Refuse(FormationError),
}

/// Key of a member's last address in the meta store.
fn address_key(node: u64) -> Vec<u8> {
    format!("peer-address/{node}").into_bytes()
}

/// Lower-case hex, as identities are shown everywhere.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Records the node's cluster in its identity, and for the files that it writes from now on. Blocks.
fn join(io: &Io, dir: &Path, own: &mut Identity, cluster: [u8; 16]) -> std::io::Result<()> {
    let joined = identity::join_cluster(&*io.disk, dir, own, cluster);
    joined.map_err(|error| final_failure(io, error))?;
    io.has_joined(cluster);
    Ok(())
}

/// An identity that could not be written: final for the process unless it was for want of room.
fn final_failure(io: &Io, error: IdentityError) -> std::io::Error {
    match error {
        IdentityError::Io { source, .. } if is_no_space(&source) => source,
        IdentityError::Io { path, source } => {
            io.fatal(None, &format!("{}: {source}", path.display()));
            source
        }
        error => std::io::Error::other(error),
    }
}
