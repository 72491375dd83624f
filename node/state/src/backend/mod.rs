//! The interface to replication, as traits: the local replicas and the other nodes.
//!
//! The core and the tasks are written against these, so that they can be tested with a fake; `node::replication`
//! implements them over the Raft groups. Each error says whether the request may have taken effect, which alone decides
//! whether it can be retried.

mod history;
pub mod lane;

use crate::controller::ControllerState;
pub use crate::controller::RollSettings;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
pub use history::{History, IsWanted};
use imprint_proto::{
    batch::{AdmittedBatch, StampedBatch, Ticket},
    ids::{GroupId, NodeId, ReplicaId},
    v1::AbortedTransaction,
};
use imprint_raft::consensus::{
    Machine,
    history::{ErasurePass, ErasureProof},
};
pub use imprint_raft::consensus::{Proposed, ReplicationProgress};
pub use imprint_raft::journal::ProducerRefusal;
use imprint_raft::journal::{StampedRead, TransactionRefusal};
use imprint_raft::throttle::Throttle;
use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};
use tokio::{sync::watch, time::Instant};

/// Where a replica's log stands; offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOffsets {
    /// First kept.
    pub start: u64,
    /// First that isn't committed, as this replica knows.
    pub commit: u64,
    /// First unwritten.
    pub end: u64,
    /// First that isn't synced here.
    pub synced: u64,
}

/// Why a proposal has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was appended.
    #[error("this replica is not the leader")]
    NotLeader { leader: Option<NodeId> },
    /// Nothing was appended.
    #[error("expected the next offset to be {expected}, it is {next}")]
    OffsetMismatch { expected: u64, next: u64 },
    /// Nothing was appended: the batch's producer may not store it.
    #[error(transparent)]
    Producer(ProducerRefusal),
    /// Nothing was appended.
    #[error(transparent)]
    Transaction(TransactionRefusal),
    /// Nothing was appended.
    #[error("the append refused the batch: {0}")]
    Refused(String),
    /// Nothing was appended: this node's disk has no room for data.
    #[error("this node is out of disk space")]
    NoRoom,
    /// It may or may not be in the log; `deadline` when the deadline came first.
    #[error("{detail}")]
    Unknown { detail: String, deadline: bool },
}

/// Why leadership could not be confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LinearizeError {
    #[error("this replica is not the leader")]
    NotLeader { leader: Option<NodeId> },
    #[error("{0}")]
    NotConfirmed(String),
}

/// Why stored batches could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("offset {offset} is below the log start offset {start}")]
    BelowStart { offset: u64, start: u64 },
    #[error("stored data is corrupt: {0}")]
    Corrupt(String),
    #[error("the log can't be read: {0}")]
    Io(String),
}

/// The bytes of the batches, back to back, without a copy.
pub fn pieces_of(batches: &[StampedBatch]) -> Vec<Bytes> {
    let parts = batches.iter().map(StampedBatch::parts);
    parts
        .flat_map(|(header, blob)| [header.clone(), blob.clone()])
        .collect()
}

/// A digest of one segment, or of a part of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentDigest {
    pub base_offset: u64,
    pub end_offset: u64,
    /// 0 where only a part of it was hashed.
    pub bytes: u64,
    pub digest: u64,
    pub sealed: bool,
}

/// A digest of a replica's bytes from its start up to an offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogDigest {
    pub start_offset: u64,
    /// Of the segments that were hashed as a whole.
    pub bytes: u64,
    pub digest: u64,
    pub segments: Vec<SegmentDigest>,
}

/// One segment of a replica's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentSummary {
    pub base_offset: u64,
    /// Behind its last message.
    pub end_offset: u64,
    pub bytes: u64,
    /// No longer written.
    pub sealed: bool,
}

/// What came of a batch that was submitted; at the latest by its deadline.
pub type Outcome = BoxFuture<'static, Result<Proposed, ProposeError>>;

/// Batches of one proposer, many of them under way, stored in the order submitted. None is stored behind one that failed, and
/// all belong to one leadership.
#[async_trait]
pub trait ProposalPipeline: Send + Sync {
    /// Whether that leadership goes on, as far as is known.
    fn is_open(&self) -> bool;
    /// Hands a batch over without waiting for its outcome. An error means that nothing was appended.
    async fn submit(
        &mut self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Outcome, ProposeError>;
}

/// One replica on this node.
#[async_trait]
pub trait Replica: Send + Sync {
    fn replica_id(&self) -> ReplicaId;
    /// The node of the leader that this replica knows of.
    fn leader(&self) -> Option<NodeId>;
    fn is_leader(&self) -> bool;
    fn epoch(&self) -> u64;
    fn offsets(&self) -> LogOffsets;
    /// Bytes and number of segments on this node's disk.
    fn size(&self) -> (u64, u32);
    /// Producers whose last batches are remembered here.
    fn producers(&self) -> u64;
    /// Whether the log knows already what becomes of a batch: that it was stored before, or never will be.
    fn has_judged(&self, batch: &AdmittedBatch) -> bool;
    /// Follows the commit point, an offset.
    fn watch_commit(&self) -> watch::Receiver<u64>;
    async fn wait_leader(&self, deadline: Instant) -> Option<NodeId>;
    /// Appends and waits until committed.
    async fn propose(
        &self,
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError>;
    /// Begins to append in order, without waiting in between. An error means that this replica doesn't lead.
    fn lane(&self) -> Result<Box<dyn ProposalPipeline>, ProposeError>;
    /// Confirms that this replica leads and sees everything acknowledged before.
    async fn linearize(&self, deadline: Instant) -> Result<(), LinearizeError>;
    /// Batches from the one that holds `offset`, below `below`, at least one if there is one.
    async fn read(&self, offset: u64, below: u64, max_bytes: u64)
    -> Result<StampedRead, ReadError>;
    /// As [`Replica::try_batches`], but only from the tail cache, which needs no copy and no check.
    fn tail_batches(&self, offsets: Range<u64>, max_bytes: u64) -> Option<StampedRead>;
    /// As [`Replica::read`], if that needs no waiting.
    fn try_batches(&self, offsets: Range<u64>, max_bytes: u64) -> Option<StampedRead>;
    /// As [`Replica::read`], unless the first batch is larger than `max_bytes`: then the inner error is its size.
    async fn batches_at_most(
        &self,
        offsets: Range<u64>,
        max_bytes: u64,
    ) -> Result<Result<StampedRead, u64>, ReadError>;
    /// The last epoch not above the given one, and the first offset of a later one or the log's end. Epoch 0: none known.
    fn end_of_epoch(&self, epoch: u64) -> (u64, u64);
    /// How long ago it last knew that it was up to date. Zero only on a leader; `None`: not since it was opened.
    fn staleness(&self) -> Option<Duration>;
    /// First offset stamped at or after that time, microseconds; the end if there is none.
    async fn offset_for_time(&self, timestamp_us: u64) -> Result<u64, ReadError>;
    /// Advances a search of committed offsets by record time; `None` where the log has no index for it.
    async fn step_by_record_time(
        &self,
        offsets: Range<u64>,
        target_ms: Option<i64>,
        max_bytes: u64,
    ) -> Option<imprint_raft::journal::TimeStep>;
    /// The segments that are stored, in order, with history files as sealed ones. A trimmed one may still be among them.
    fn segments(&self) -> Vec<SegmentSummary>;
    /// The first `max` of those that end after `offset`, and the bytes of the ones that follow them.
    fn oldest_segments(&self, offset: u64, max: usize) -> (Vec<SegmentSummary>, u64);
    /// First offset of the segment that is written; `None` before the first message.
    fn active_segment(&self) -> Option<u64>;
    /// Server time of the batch that holds this offset, microseconds; `None` if it isn't there. An estimate inside a file that
    /// is only in the bucket.
    async fn stamp_at(&self, offset: u64) -> Result<Option<u64>, ReadError>;
    /// Where segments end, at the log's end.
    fn roll_settings(&self) -> RollSettings;
    /// Has all replicas forget what is below `upto`, an offset at or below the commit point. Answers
    /// with the first kept offset once that is committed. A second time changes nothing.
    async fn trim(&self, upto: u64, deadline: Instant) -> Result<u64, ProposeError>;
    /// Changes where segments end, from here on in the log. A second time changes nothing.
    async fn change_roll(&self, roll: RollSettings, deadline: Instant) -> Result<(), ProposeError>;
    /// Digest of the bytes from the start up to `upto`, an offset that ends a batch. Reads for as long and as fast as `throttle` allows.
    async fn digest(&self, upto: u64, throttle: Arc<dyn Throttle>) -> Result<LogDigest, ReadError>;
    /// What of the log is damaged here; it is being fetched from other replicas.
    fn damage(&self) -> Vec<DamagedRange>;
    /// Why that failed when it was tried last, or why its leader can't bring the replica on; empty if nothing of the kind is known.
    fn unrepaired(&self) -> String;
    /// First offsets of segments of which the replicas hold different bytes while no majority agrees.
    fn disputed(&self) -> Vec<u64>;
    /// Whether it has stopped by itself, and waits to be opened again.
    fn has_stopped(&self) -> bool;
    /// Hands leadership to some other replica's node; true if it was asked to take over.
    async fn step_down(&self) -> bool;
    /// Hands leadership to the replica on `node`; true if it was asked to take over.
    async fn step_down_to(&self, node: NodeId) -> bool;
    /// The nodes of the replicas that vote.
    fn voter_nodes(&self) -> Vec<NodeId>;
    /// Whether the log has, or had, a transactional batch.
    fn has_transactions(&self) -> bool;
    /// The last stable offset at that commit point; `None` until the replica has caught up enough to tell.
    fn stable_offset(&self, commit: u64) -> Option<u64>;
    /// The aborted transactions that overlap offsets below the last stable offset.
    async fn aborted(&self, offsets: Range<u64>) -> Result<Vec<AbortedTransaction>, ReadError>;
    /// The ticket to take before asking the transaction coordinator about a batch; `None` if it need not be asked.
    fn ticket_for(&self, batch: &AdmittedBatch) -> Option<Ticket>;
    /// Whether an append of this producer would still accept the ticket.
    fn ticket_holds(&self, producer_id: u64, ticket: Ticket) -> bool;
    /// Whether the producer has a transaction open in the log, in this epoch.
    fn has_open_transaction(&self, stamp: imprint_proto::batch::ProducerStamp) -> bool;
    /// The producers that the log remembers.
    fn producer_states(&self) -> Vec<imprint_raft::journal::ProducerState>;
    /// How many transactions are open in the log, and how many may be.
    fn open_transactions(&self) -> Option<(usize, usize)>;
    /// Producers that the log evicted before they expired, since this replica was opened.
    fn producers_evicted(&self) -> u64;
    /// Sets how many producers the log remembers, through an entry in it.
    async fn limit_producers(
        &self,
        max: std::num::NonZeroU32,
        deadline: Instant,
    ) -> Result<(), ProposeError>;
    /// Forgets the producers of a restored log that ends at offset `end`, through an entry in it.
    async fn forget_producers(&self, end: u64, deadline: Instant) -> Result<(), ProposeError>;
    /// Whether the log remembers a producer.
    fn knows_producer(&self, producer_id: u64) -> bool;
    /// How far the Raft log is committed and replicated.
    fn replication_progress(&self) -> ReplicationProgress;
    /// `None` if this kind of replica cannot have history.
    fn history(&self) -> Option<&dyn History>;
}

/// Offsets of which this node's bytes are bad or missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedRange {
    pub from_offset: u64,
    /// The offset after the last.
    pub to_offset: u64,
    /// The file, and what was found in it.
    pub found: String,
}

impl std::fmt::Display for DamagedRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "offsets {}..{}: {}",
            self.from_offset, self.to_offset, self.found
        )
    }
}

/// A replica that is closed until it was repaired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DownReplica {
    pub group: GroupId,
    pub damage: Vec<DamagedRange>,
    /// What is being done about it, or why nothing helps yet.
    pub state: String,
}

/// What it takes to open a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenReplica {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// Every member of the group: where it lives and that node's internal address.
    pub members: BTreeMap<ReplicaId, (NodeId, String)>,
    /// This replica is the preferred leader and stands for election at once.
    pub preferred: bool,
    /// Where the log's segments end until an entry of the log says otherwise.
    pub roll: RollSettings,
    pub state: LogState,
}

/// What a log's entries mean beside being kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogState {
    /// Nothing: they are messages.
    Messages,
    /// They are the commands of an internal topic's state machine, whose snapshots keep the log short.
    Groups,
}

/// A replica that didn't open or close.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ReplicaError(pub String);

/// The replicas of this node.
#[async_trait]
pub trait Replicas: Send + Sync {
    fn get(&self, group: GroupId) -> Option<Arc<dyn Replica>>;
    /// The groups that are open here, without the controller's.
    fn open_groups(&self) -> Vec<GroupId>;
    /// The groups that have something stored here, open or not, without the controller's.
    fn stored_groups(&self) -> Vec<GroupId>;
    /// The replicas that are closed until they were repaired, the controller's among them.
    fn down(&self) -> Vec<DownReplica>;
    /// Opens a replica, and initializes its Raft group if that is new.
    async fn open(
        &self,
        replica: OpenReplica,
        machine: Box<dyn Machine>,
    ) -> Result<(), ReplicaError>;
    /// Opens a replica of a Raft group that exists, so it never initializes one.
    async fn join(
        &self,
        replica: OpenReplica,
        machine: Box<dyn Machine>,
    ) -> Result<(), ReplicaError>;
    /// Declares that the log of the replica about to be opened begins at `offset`, as a restored partition's may.
    fn set_first_offset(&self, group: GroupId, offset: u64);
    /// Declares that the replica about to be opened was never on a lost volume of this node.
    async fn skip_renewal(&self, group: GroupId) -> Result<(), ReplicaError>;
    /// By group id, the id of each replica that is stored here or waits to be opened.
    fn replica_ids(&self) -> BTreeMap<u64, u64>;
    /// Tells a local replica the nodes of its partition's replicas, by replica id.
    fn reassign(&self, group: GroupId, nodes: BTreeMap<u64, NodeId>);
    /// For operators, if one of the replica's disk calls hangs. The replica need not be open.
    fn hanging_call(&self, group: GroupId) -> Option<String>;
    /// The Raft groups that have no leader because a suspect replica here waits, each with the nodes that it waits for.
    fn awaited_voters(&self) -> BTreeMap<u64, std::collections::BTreeSet<NodeId>>;
    /// Lets that replica elect a leader without these nodes.
    fn waive_voters(&self, group: GroupId, nodes: &std::collections::BTreeSet<NodeId>);
    /// Closes a replica, if it is open, and removes what it stored.
    /// With `keep`, its files go to quarantine.
    async fn remove(&self, group: GroupId, keep: bool) -> Result<(), ReplicaError>;
    /// See [`imprint_raft::consensus::history::confirm_erasure`].
    async fn confirm_erasure(
        &self,
        passes: &BTreeMap<u64, ErasurePass>,
        replicas: &BTreeMap<u64, u64>,
    ) -> std::io::Result<ErasureProof>;
}

/// Why a call to another node has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// It never left this node, or the other one refused it unread.
    #[error("node {node} can't be reached: {detail}")]
    NotSent { node: NodeId, detail: String },
    /// It may have been carried out.
    #[error("node {node} did not answer: {detail}")]
    NoAnswer { node: NodeId, detail: String },
}

/// The other nodes.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Sends a forwarded call; the answer is that of the other node's `forward` handler.
    async fn forward(
        &self,
        node: NodeId,
        request: Vec<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, PeerError>;
    fn is_alive(&self, node: NodeId) -> bool;
    /// Whether batches are compressed on their way to other replicas.
    fn compress_replication(&self, on: bool);
    /// Whether `node` answers this node but cannot connect to it, so that it cannot replicate to it.
    fn cannot_dial_us(&self, node: NodeId) -> bool;
    /// Why a peer, or this node, is not fit to lead.
    fn sickness(&self, node: NodeId) -> Option<imprint_raft::rpc::Sickness>;
    /// Whether this node is sick while a majority of the nodes works without it.
    fn is_sidelined(&self) -> bool;
    /// Whether something is or just was wrong with this node or its links, so that it should get no leaders for a while.
    fn is_unsteady(&self) -> bool;
    /// The peer that relays calls to `node`, if `node` is up and this node's link to it is cut.
    fn relay_to(&self, node: NodeId) -> Option<NodeId>;
    /// Whether this node or one of its peers relays calls around a cut link.
    fn knows_cut_link(&self) -> bool;
    /// Whether one node is alive for another, if that is known here.
    fn has_link(&self, from: NodeId, to: NodeId) -> Option<bool>;
    /// How long a peer may be silent.
    fn liveness_timeout(&self) -> Duration;
    /// Has the pings say whether this node's disk is slow.
    fn set_slow_disk(&self, is_slow: bool);
    /// A sentence for each node whose link is too slow for the configured timeouts.
    fn slow_links(&self) -> Vec<(NodeId, String)>;
}

/// What is known of the cluster as a whole on this node.
#[async_trait]
pub trait ClusterView: Send + Sync {
    /// `None` until the cluster has formed.
    fn cluster_id(&self) -> Option<[u8; 16]>;
    /// The nodes of the controller's voters; empty until the cluster has formed.
    fn controller_nodes(&self) -> Vec<NodeId>;
    /// What formation waits for, as a sentence.
    fn waiting_for(&self) -> String;
    /// A node of another cluster that keeps dialling this one, which founded its cluster alone.
    fn sought_by(&self) -> Option<NodeId>;
    /// Whether a member is running, and refuses this node as an older copy. [`ClusterView::waiting_for`] then says so.
    fn has_newer_data(&self, node: NodeId) -> bool;
    /// Notes durably the members and the volumes that speak for them, and hears no other any more; the reason why not.
    async fn follow_members(&self, state: &ControllerState) -> Result<(), String>;
    /// Notes durably which logical version is in force and which one is agreed to; the reason why not.
    async fn note_versions(&self, active: u32, noted: u32) -> Result<(), String>;
}
