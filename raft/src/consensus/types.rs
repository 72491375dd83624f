//! The types that openraft is instantiated with, and their translation to the journal's.
//!
//! A normal entry exists in memory as one of [`AppRecord`]'s variants. `Admitted` exists only from a
//! proposal until the journal's append; only the other variants can be encoded for a peer,
//! so an unstamped batch can't leave the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, StampedBatch};
use imprint_proto::envelope;
use openraft::entry::RaftEntry;
use openraft::vote::RaftLeaderId;
use openraft::{EntryPayload, Membership, RaftTypeConfig, impls};

use super::runtime::SeamRuntime;
use crate::journal::history::Manifest;
use crate::journal::{ControlKind, LogPos, NewEntry, RollSettings, Sequence, StoredEntry};

/// One type configuration for every group, the controller's included.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub struct TypeConfig {}

impl RaftTypeConfig for TypeConfig {
    type D = AppRecord;
    type R = Applied;
    type NodeId = u64;
    type Node = ReplicaNode;
    type Term = u64;
    type LeaderId = impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = impls::Vote<Self::LeaderId>;
    type Membership = GroupMembership;
    type MembershipEdit = openraft::ChangeMembers<u64, ReplicaNode>;
    type Payload = EntryPayload<AppRecord, GroupMembership>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type Responder<T: Send + 'static> = impls::ProgressResponder<Self, T>;
    /// Not openraft's inline batch, which would enlarge each of the thousands of slots in a replica's command queue.
    type Batch<T: Send + 'static> = Vec<T>;
    type AsyncRuntime = SeamRuntime;
    type ErrorSource = impls::BoxedErrorSource;
}

pub(crate) type LogId = openraft::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::alias::EntryOf<TypeConfig>;
pub(crate) type CommittedLeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type GroupMembership = Membership<u64, ReplicaNode>;

/// The node that hosts a replica, as recorded in the Raft membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaNode {
    pub node_id: u64,
    /// The node's internal RPC address when the membership was written. A hint: the peer table
    /// knows the current one.
    pub address: String,
}

impl fmt::Display for ReplicaNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} at {}", self.node_id, self.address)
    }
}

/// The payload of a Raft entry that is neither blank nor a membership.
pub enum AppRecord {
    /// A validated batch. The leader's append assigns its offset and timestamp.
    Admitted {
        batch: AdmittedBatch,
        expected_offset: Option<u64>,
        turn: Option<Sequence>,
    },
    /// A batch as it is stored, replicated and polled.
    Stamped(StampedBatch),
    /// A placeholder for a batch that the leader cannot serve. It lets a follower that already has the entry confirm the
    /// match. Never appended.
    Damaged,
    /// A placeholder for committed entries with these indexes, on their way to the state machine; see [`super::backlog`].
    Unread(Range<u64>),
    /// A proposal that the append refused, replaced by its encoded outcome. Also carries changes of the producer limit and
    /// of the manifest.
    Void(Bytes),
    /// Everything below this offset may be deleted.
    Trim { upto: u64 },
    /// New segment roll settings, which apply to later batches.
    Settings(RollSettings),
}

impl fmt::Display for AppRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AppRecord::Admitted { batch, .. } => {
                write!(f, "admitted batch of {} bytes", batch.batch_length())
            }
            AppRecord::Stamped(batch) => write!(
                f,
                "batch at offset {} of {} messages",
                batch.base_offset(),
                batch.span()
            ),
            AppRecord::Damaged => f.write_str("damaged batch"),
            AppRecord::Unread(indexes) => write!(f, "unread entries {indexes:?}"),
            AppRecord::Void(outcome) => write!(f, "void, {} bytes", outcome.len()),
            AppRecord::Trim { upto } => write!(f, "trim below offset {upto}"),
            AppRecord::Settings(settings) => write!(f, "{settings:?}"),
        }
    }
}

impl fmt::Debug for AppRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The result of applying an entry, as returned to its proposer.
#[derive(Debug)]
pub enum Applied {
    /// A control entry without an answer.
    None,
    /// The batch is committed at these offsets.
    Batch {
        base_offset: u64,
        next_offset: u64,
        base_timestamp_us: u64,
        /// The state machine's answer; empty for plain data.
        reply: Bytes,
    },
    /// The payload of a void entry. For a batch that the append refused, it says why.
    Voided(Bytes),
    /// The log's start offset after a trim, which is durable on this replica.
    Trimmed { start_offset: u64 },
    /// A Prepare or Commit entry, and the durable manifest after it.
    History {
        pos: LogPos,
        manifest: Arc<Manifest>,
    },
}

impl fmt::Display for Applied {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Applied::None => f.write_str("control entry"),
            Applied::Batch {
                base_offset,
                next_offset,
                ..
            } => write!(f, "offsets {base_offset}..{next_offset}"),
            Applied::Voided(_) => f.write_str("void"),
            Applied::Trimmed { start_offset } => write!(f, "the log starts at {start_offset}"),
            Applied::History { pos, .. } => write!(f, "history entry {pos}"),
        }
    }
}

pub(crate) fn log_id(pos: LogPos) -> LogId {
    LogId::new(CommittedLeaderId { term: pos.term }, pos.index)
}

pub(crate) fn log_pos(id: &LogId) -> LogPos {
    LogPos {
        term: id.leader_id.term,
        index: id.index,
    }
}

imprint_proto::envelope! {
    /// A Raft membership as encoded in the state log and in AppendEntries.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct MembershipRecord: version 0, compat 0 {
        configs: Vec<Vec<u64>>,
        nodes: BTreeMap<u64, MemberRecord>,
    }
}

imprint_proto::envelope! {
    /// One member: voter or learner.
    #[derive(Clone, Debug, PartialEq)]
    pub(crate) struct MemberRecord: version 0, compat 0 {
        node_id: u64,
        address: String,
    }
}

pub(crate) fn encode_membership(membership: &GroupMembership) -> Bytes {
    let configs = membership
        .get_joint_config()
        .iter()
        .map(|config| config.iter().copied().collect())
        .collect();
    let nodes = membership
        .nodes()
        .map(|(id, node)| {
            let record = MemberRecord {
                node_id: node.node_id,
                address: node.address.clone(),
            };
            (*id, record)
        })
        .collect();
    envelope::encode(&MembershipRecord { configs, nodes })
}

/// Why a membership record is invalid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MembershipError {
    #[error("the membership record can't be decoded: {0}")]
    Decode(#[from] envelope::EnvelopeError),
    #[error("the membership record contradicts itself: {0}")]
    Inconsistent(String),
}

pub(crate) fn decode_membership(bytes: Bytes) -> Result<GroupMembership, MembershipError> {
    let record: MembershipRecord = envelope::decode(bytes)?;
    if record.configs.is_empty() && record.nodes.is_empty() {
        return Ok(Membership::default());
    }
    let configs: Vec<BTreeSet<u64>> = record
        .configs
        .into_iter()
        .map(|config| config.into_iter().collect())
        .collect();
    let nodes: BTreeMap<u64, ReplicaNode> = record
        .nodes
        .into_iter()
        .map(|(id, member)| {
            let node = ReplicaNode {
                node_id: member.node_id,
                address: member.address,
            };
            (id, node)
        })
        .collect();
    Membership::new(configs, nodes).map_err(|e| MembershipError::Inconsistent(e.to_string()))
}

/// An attempt to append an [`AppRecord::Damaged`] placeholder.
#[derive(Debug, thiserror::Error)]
#[error("entry {0} came without its batch, which is damaged at the leader")]
pub(crate) struct PlaceholderAppendError(LogPos);

pub(crate) fn to_journal(entry: Entry) -> Result<NewEntry, PlaceholderAppendError> {
    let pos = log_pos(&entry.log_id());
    Ok(match entry.payload {
        EntryPayload::Blank => control_entry(pos, ControlKind::Blank),
        EntryPayload::Membership(m) => {
            control_entry(pos, ControlKind::Membership(encode_membership(&m)))
        }
        EntryPayload::Normal(AppRecord::Admitted {
            batch,
            expected_offset,
            turn,
        }) => NewEntry::Admit {
            pos,
            batch,
            expected_offset,
            turn,
        },
        EntryPayload::Normal(AppRecord::Stamped(batch)) => NewEntry::Data { pos, batch },
        EntryPayload::Normal(AppRecord::Damaged | AppRecord::Unread(_)) => {
            return Err(PlaceholderAppendError(pos));
        }
        EntryPayload::Normal(AppRecord::Void(outcome)) => {
            control_entry(pos, ControlKind::Void(outcome))
        }
        EntryPayload::Normal(AppRecord::Trim { upto }) => {
            control_entry(pos, ControlKind::Trim { upto })
        }
        EntryPayload::Normal(AppRecord::Settings(settings)) => {
            control_entry(pos, ControlKind::Settings(settings))
        }
    })
}

fn control_entry(pos: LogPos, kind: ControlKind) -> NewEntry {
    NewEntry::Control { pos, kind }
}

pub(crate) fn from_journal(stored: StoredEntry) -> Result<Entry, MembershipError> {
    let (pos, payload) = match stored {
        StoredEntry::Data { pos, batch } => (pos, EntryPayload::Normal(AppRecord::Stamped(batch))),
        StoredEntry::Control { pos, kind } => (pos, control_payload(kind)?),
    };
    Ok(Entry::new(log_id(pos), payload))
}

type Payload = openraft::alias::PayloadOf<TypeConfig>;

fn control_payload(kind: ControlKind) -> Result<Payload, MembershipError> {
    Ok(match kind {
        ControlKind::Blank => EntryPayload::Blank,
        ControlKind::Membership(bytes) => EntryPayload::Membership(decode_membership(bytes)?),
        ControlKind::Trim { upto } => EntryPayload::Normal(AppRecord::Trim { upto }),
        ControlKind::Void(outcome) => EntryPayload::Normal(AppRecord::Void(outcome)),
        ControlKind::Settings(settings) => EntryPayload::Normal(AppRecord::Settings(settings)),
    })
}
