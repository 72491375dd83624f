//! The journal: one Raft group's log. Batches are stored in segments, control entries in the node's state log.
//!
//! One task appends. It assigns indexes, offsets and timestamps under a short lock, and the entries are readable from memory at
//! once. One job at a time per journal makes what is queued durable with one sync, and calls back. Appends that arrive meanwhile
//! share the next sync (group commit). That is mostly a sync of the node's write-ahead log, which all journals share, and the
//! segment is written later; see `writer`.
//!
//! Writes reach the disk in this order, each step synced before the next:
//! 1. the data before a control entry, the control entry, the data after it;
//! 2. a vote, then anything appended after it;
//! 3. a truncation's intent, the truncated files, its completion, the first new append;
//! 4. a sealed segment's final length, the next segment's name, its first batch.
//!
//! A failed write or sync is final: every pending and later callback gets the error, and `Io::fatal` is called once. A write
//! that finds the disk full waits instead; see `writer`.
//!
//! `pointers` and `log_metadata` are the log in memory. `scan` reads segments, `recovery` judges them at start-up, `integrity` detects
//! corruption later, `repair` replaces it with another replica's bytes, `gap` stands in for those that no replica has, `producers` deduplicates batches,
//! `index` finds them, and `history` holds a compacted partition's offsets below the first segment.
//!
//! `locks` has the order of all locks. The journal must not know openraft, gRPC, or what messages mean apart from their times.

mod append;
mod checkpoint;
mod config;
mod files;
pub(crate) mod gap;
pub mod history;
pub(crate) mod index;
pub(crate) mod integrity;
mod locks;
mod log_metadata;
mod lookup;
mod page_cache;
mod pointers;
pub(crate) mod position_resolver;
pub(crate) mod producers;
pub(crate) mod quarantine;
mod read;
mod read_ends;
pub(crate) mod recovery;
pub(crate) mod repair;
mod roll;
pub(crate) mod scan;
pub(crate) mod segment;
mod server_time;
mod sizes;
mod snapshot;
mod tail_cache;
pub(crate) mod time_index;
pub(crate) mod transactions;
mod truncate_and_trim;
mod turn;
mod unknown_groups;
mod unlinked_files;
pub(crate) mod void;
mod writer;

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use imprint_proto::batch::{AdmittedBatch, StampedBatch};
use tokio::sync::Notify;

pub use config::{AppendError, JournalConfig, OpenError, ReadError};
pub use integrity::check::{CheckError, Checked, KeptDigests};
pub use integrity::damage::{BadRange, DamageKind};
pub use integrity::hash::{GroupDigest, SegmentDigest};
pub use producers::transactions::{ProducerState, TransactionRefusal};
pub use producers::{Judgement, ProducerRefusal, SpareTables, StoredBefore};
pub use read::{ReadBatches, StampedRead};
pub(crate) use recovery::foreign::{FileOrigin, misnamed_segments, names_in_order};
pub use recovery::{Rescue, RescueError, StartCut};
pub(crate) use repair::IntactBatch;
pub use repair::{Mend, MendError, Mended, OfferError, RepairBatch, Wanted};
pub use scan::survey::{GoodRun, Pace, Piece};
pub use segment::SegmentName;
pub use sizes::SegmentTotals;
pub use snapshot::SnapshotPoint;
pub use time_index::TimeStep;
pub use transactions::AbortedRange;
pub use turn::{Sequence, Sequencer};
pub(crate) use unknown_groups::set_aside_leftovers;
pub(crate) use unknown_groups::set_aside_orphan;
pub use unknown_groups::{group_dir, set_aside_unknown_groups};
pub use void::VoidOutcome;

pub use crate::statelog::{ControlKind, Done, LogPos, RollSettings, StateLog, VoteRecord};

use crate::disk::Io;
use crate::owner::ReplicaOwner;
use integrity::damage::DamageMap;
use integrity::unverified::UnverifiedSegments;
use locks::{LEAF, Ordered, PRODUCER_FILE, STATE};
use log_metadata::LogMetadata;
use producers::{PersistState, ProducerTable};
use tail_cache::TailCache;
use writer::WriteQueue;

/// An entry to append.
#[derive(Debug, Clone)]
pub enum NewEntry {
    /// A control entry. It is stored in the state log, not in a segment.
    Control { pos: LogPos, kind: ControlKind },
    /// A batch replicated from the leader. Its offset and timestamp must continue the log; its bytes are stored unchanged.
    Data {
        pos: LogPos,
        /// The caller has verified its checksums.
        batch: StampedBatch,
    },
    /// A batch proposed on this leader. The append assigns its offset and timestamp, or rejects it and stores a void entry.
    Admit {
        pos: LogPos,
        batch: AdmittedBatch,
        /// If set, the batch is rejected unless it would get this base offset.
        expected_offset: Option<u64>,
        /// Position in a pipeline. The batch is rejected unless all earlier ones are in the log.
        turn: Option<Sequence>,
    },
}

impl NewEntry {
    /// The entry's term and index.
    pub fn pos(&self) -> LogPos {
        match self {
            Self::Control { pos, .. } | Self::Data { pos, .. } | Self::Admit { pos, .. } => *pos,
        }
    }

    /// Whether this is a proposed batch of an idempotent producer, which needs the sequence check.
    fn has_producer(&self) -> bool {
        matches!(self, Self::Admit { batch, .. } if batch.producer().is_some())
    }
}

/// An entry in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredEntry {
    /// A control entry, from the state log.
    Control { pos: LogPos, kind: ControlKind },
    /// A batch of messages.
    Data { pos: LogPos, batch: StampedBatch },
}

impl StoredEntry {
    /// The entry's term and index.
    pub fn pos(&self) -> LogPos {
        match self {
            Self::Control { pos, .. } | Self::Data { pos, .. } => *pos,
        }
    }
}

/// A segment's offsets, size and path, for describe requests and checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentInfo {
    pub base_offset: u64,
    /// The offset after the last message.
    pub end_offset: u64,
    /// Total size of the batches, without any zeros after them.
    pub bytes: u64,
    /// Whether the segment is closed to writes.
    pub sealed: bool,
    pub path: PathBuf,
}

/// One replica's Raft log: batches in segment files, and votes and control entries in the node's [`StateLog`].
pub struct Journal {
    io: Io,
    dir: Arc<Path>,
    group: u64,
    cfg: JournalConfig,
    owner: Arc<ReplicaOwner>,
    inner: Ordered<STATE, JournalState>,
    damage: DamageMap,
    unverified_segments: UnverifiedSegments,
    history_indexes: history::index::IndexCache,
    hashed_files: history::HashedFiles,
    read_ends: read_ends::ReadEnds,
    running_hash: Ordered<LEAF, Option<integrity::sealing::RunningHash>>,
    /// Held while the producer table is saved.
    producer_file: Ordered<PRODUCER_FILE, ()>,
    unsynced_bytes_freed: Notify,
    manifest_store: history::ManifestStore,
}

struct JournalState {
    metadata: LogMetadata,
    producers: ProducerTable,
    producer_persistence: PersistState,
    checkpoints: checkpoint::CheckpointSchedule,
    tail_cache: TailCache,
    write_queue: WriteQueue,
    vote: Option<VoteRecord>,

    failure_reason: Option<Arc<str>>,
    /// Offsets in the active segment that recovery did not read, because the index covers them.
    unverified_range: Option<Range<u64>>,
}

fn journal_failed_error(reason: &str) -> io::Error {
    io::Error::other(format!("the journal has failed: {reason}"))
}

impl Journal {
    /// The last entry, or the purged position if there is none.
    pub fn last(&self) -> Option<LogPos> {
        self.inner.lock().metadata.pointers.last()
    }

    /// The last entry that Raft has purged.
    pub fn purged(&self) -> Option<LogPos> {
        self.inner.lock().metadata.pointers.purged()
    }

    /// The last entry that is durable on this node, along with all entries before it.
    pub fn synced(&self) -> Option<LogPos> {
        self.inner.lock().metadata.pointers.synced()
    }

    /// The last vote that was saved.
    pub fn vote(&self) -> Option<VoteRecord> {
        self.inner.lock().vote
    }

    /// The highest position known to be committed. Recovery lowers it to the last entry if the log ends earlier.
    pub fn committed(&self) -> Option<LogPos> {
        self.inner.lock().metadata.pointers.committed()
    }

    /// Advances the commit position. It is saved in the background, with a later sync of the state log.
    pub fn note_committed(self: &Arc<Self>, pos: LogPos) {
        let save = {
            let mut inner = self.inner.lock();
            if !inner.metadata.pointers.commit(pos) {
                return;
            }
            inner.commit_producers(pos)
        };
        self.owner.note_committed(pos);
        if save {
            self.queue_producer_save();
        }
    }

    /// The last membership entry at or before index `upto`, even if it is purged.
    pub fn last_membership(&self, upto: u64) -> Option<(LogPos, Bytes)> {
        self.inner.lock().metadata.last_membership(upto)
    }

    /// The segment size and age limits that apply to the next batch.
    pub fn roll_settings(&self) -> RollSettings {
        self.inner.lock().metadata.roll_settings
    }

    /// The last settings entry at or before index `upto`, even if it is purged. `None` while the initial settings apply.
    pub fn last_settings(&self, upto: u64) -> Option<(LogPos, RollSettings)> {
        self.inner.lock().metadata.last_settings(upto)
    }

    /// The term of the entry at `index`. `None` after the last entry and before the purged position.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.inner.lock().metadata.term_at(index)
    }

    /// The leader epochs that cover `offsets`, each with its first known offset.
    pub(crate) fn leader_epochs(&self, offsets: Range<u64>) -> Vec<(u64, u64)> {
        let inner = self.inner.lock();
        inner.metadata.epochs(offsets.start, offsets.end)
    }

    /// The log end offset.
    pub fn next_offset(&self) -> u64 {
        self.inner.lock().metadata.next_offset()
    }

    /// The first offset that the segments serve. It is the log start offset, unless the partition has history.
    pub fn start_offset(&self) -> u64 {
        self.inner.lock().metadata.start_offset()
    }

    /// All messages below this offset are durable on this node.
    pub fn synced_offset(&self) -> u64 {
        self.inner.lock().metadata.pointers.synced_offset().get()
    }

    /// Bytes of batches that are appended but not yet synced.
    pub fn unsynced_bytes(&self) -> u64 {
        self.inner.lock().write_queue.unsynced_bytes
    }

    /// Backpressure for appends: waits until fewer than `max_unsynced_bytes` are unsynced, or the journal has failed.
    pub async fn wait_for_room(&self) {
        loop {
            let freed = self.unsynced_bytes_freed.notified();
            if self.has_room() {
                return;
            }
            freed.await;
        }
    }

    /// Whether [`Journal::wait_for_room`] would return at once.
    pub(crate) fn has_room(&self) -> bool {
        let inner = self.inner.lock();
        inner.failure_reason.is_some()
            || inner.write_queue.unsynced_bytes < self.cfg.max_unsynced_bytes
    }

    /// The offsets in the active segment that recovery did not read. Later calls return `None`.
    pub(crate) fn take_unverified_range(&self) -> Option<Range<u64>> {
        self.inner.lock().unverified_range.take()
    }

    /// Hands back what [`Journal::take_unverified_range`] gave out, as far as it could not be read.
    pub(crate) fn keep_unverified_range(&self, offsets: Range<u64>) {
        self.inner.lock().unverified_range = Some(offsets);
    }

    /// The first of `places` that conflicts with a committed entry here: same index, different term. `places` must be
    /// ascending.
    pub(crate) fn first_committed_conflict(
        &self,
        places: impl Iterator<Item = LogPos>,
    ) -> Option<LogPos> {
        let inner = self.inner.lock();
        let committed = inner.metadata.pointers.committed()?;
        let mut known = places.take_while(|pos| pos.index <= committed.index);
        known.find(|pos| {
            let term = inner.metadata.term_at(pos.index);
            term.is_some_and(|term| term != pos.term)
        })
    }

    /// First offset of the active segment, once there is one.
    pub fn active_segment(&self) -> Option<u64> {
        let inner = self.inner.lock();
        let active = inner.metadata.segments.back();
        active.map(|segment| segment.name.base_offset)
    }

    fn indexer(&self) -> index::Indexer<'_> {
        index::Indexer::of(self)
    }

    /// The Raft group id.
    pub fn group(&self) -> u64 {
        self.group
    }

    pub(crate) fn owner(&self) -> &Arc<ReplicaOwner> {
        &self.owner
    }

    /// The disk, clock and job runner that the journal uses. Once the journal is closed, they refuse jobs and changes.
    pub fn io(&self) -> &Io {
        &self.io
    }

    /// Whether one of this replica's disk calls hangs.
    pub(crate) fn hangs(&self) -> bool {
        self.io.hanging_call_in(&self.dir).is_some()
    }

    /// The directory that holds the segments.
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal")
            .field("group", &self.group)
            .field("dir", &self.dir)
            .finish_non_exhaustive()
    }
}
