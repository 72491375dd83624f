//! Raft's persistent state as plain values: log positions, votes, control entries, and the state of one Raft group.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use imprint_proto::envelope::{self, EnvelopeError, Field, Scope, Specimens};

/// A Raft log id: an entry's term and index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct LogPos {
    /// The term of the leader that created the entry. Clients know it as the leader epoch.
    pub term: u64,
    /// Raft index.
    pub index: u64,
}

impl fmt::Display for LogPos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

impl Field for LogPos {
    const MIN_LEN: usize = 16;

    fn put(&self, out: &mut Vec<u8>) {
        (self.term, self.index).put(out);
    }

    fn get(scope: &mut Scope<'_>) -> Result<Self, EnvelopeError> {
        Field::get(scope).map(|(term, index)| Self { term, index })
    }

    fn specimen(of: &mut Specimens) -> Self {
        let (term, index) = Field::specimen(of);
        Self { term, index }
    }
}

/// A replica's persistent Raft vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VoteRecord {
    pub term: u64,
    /// The id of the replica that got the vote.
    pub voted_for: Option<u64>,
    /// Whether that replica is known to have won the election.
    pub committed: bool,
}

/// The limits at which a segment is rolled. They change only through log entries, so that segments end at the same offsets on
/// all replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RollSettings {
    /// A batch that would take a segment past this many bytes opens a new one.
    pub segment_bytes: u64,
    /// A batch stamped this many microseconds or more after its segment's first batch opens a new one.
    pub segment_span_us: Option<u64>,
}

imprint_proto::envelope! {
    /// The content of a settings entry.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub(crate) struct RollBody: version 0, compat 0 {
        segment_bytes: u64,
        segment_span_us: Option<u64>,
    }
}

impl RollSettings {
    /// Encodes the payload of a settings entry, as stored in the state log and sent to peers.
    pub fn encode(self) -> Bytes {
        envelope::encode(&RollBody {
            segment_bytes: self.segment_bytes,
            segment_span_us: self.segment_span_us,
        })
    }

    /// Decodes the payload of a settings entry.
    pub fn decode(bytes: Bytes) -> Result<Self, EnvelopeError> {
        let RollBody {
            segment_bytes,
            segment_span_us,
        } = envelope::decode(bytes)?;
        Ok(Self {
            segment_bytes,
            segment_span_us,
        })
    }
}

/// The kind and payload of a control entry, which is any Raft entry other than a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlKind {
    /// The no-op entry with which a leader starts its term.
    Blank,
    /// A membership change. The consensus layer defines the encoding.
    Membership(Bytes),
    /// Raises the log start offset, so that earlier messages can be deleted.
    Trim {
        /// The new log start offset.
        upto: u64,
    },
    /// A no-op in place of a batch that was refused at append, with an encoded `VoidOutcome`. Also carries changes of the
    /// producer limit and of the manifest.
    Void(Bytes),
    /// New roll settings, which apply to the batches after this entry.
    Settings(RollSettings),
}

/// A control entry, without its index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Control {
    /// The term of the leader that created the entry.
    pub term: u64,
    /// The log end offset when the entry was appended. All data below it was synced before the entry was.
    pub offset: u64,
    pub kind: ControlKind,
}

/// A Raft group's checkpoint: its synced offset and commit position. Saved in the background, so it may lag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Checkpoint {
    /// All data below this offset was synced here.
    pub synced_offset: u64,
    /// XXH3-64 of the header of the batch that ends at `synced_offset`. Detects an active segment that was replaced by an older
    /// copy or another log's. `None` after a truncation, and in records of earlier releases.
    pub last_header: Option<u64>,
    /// The highest position known to be committed; may be ahead of this node's log after a crash.
    pub committed: Option<LogPos>,
}

/// A pending truncation: recorded, but perhaps not yet done in the segment files. It is finished before any other change to the
/// log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingTruncation {
    /// The log end offset after the truncation.
    pub offset: u64,
    /// If set, all segments are deleted, and the log restarts empty at `offset`.
    pub whole: bool,
}

/// Where a log ended when it was closed cleanly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanStop {
    /// Base offset of the active segment.
    pub segment: u64,
    /// Total size of the batches in that segment.
    pub len: u64,
    /// The log end offset.
    pub next_offset: u64,
}

/// The persistent state of one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupState {
    /// The last vote.
    pub vote: Option<VoteRecord>,
    /// Control entries by index.
    pub controls: BTreeMap<u64, Control>,
    /// The last entry that Raft has purged. Its segment may still exist.
    pub purged: Option<LogPos>,
    /// The log start offset.
    pub start_offset: u64,
    /// The log end offset, if the log has no segment.
    pub empty_end: u64,
    /// The last saved checkpoint.
    pub marks: Checkpoint,
    /// A truncation that was begun and is not recorded as complete.
    pub cut: Option<PendingTruncation>,
    /// The id of this node's replica.
    pub replica: Option<u64>,
    /// Where the log ended, if it was closed cleanly and no log has been reopened since.
    pub clean: Option<CleanStop>,
    /// Whether an idempotent producer has ever written to this log.
    pub producers: bool,
}

impl GroupState {
    /// The recovery point: all data below this offset must exist. It is the synced offset or, if higher, the offset of the last
    /// control entry, which was synced after the data before it.
    pub fn recovery_point(&self) -> u64 {
        let by_controls = self.controls.values().next_back().map_or(0, |c| c.offset);
        by_controls.max(self.marks.synced_offset)
    }
}
