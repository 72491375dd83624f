//! Recovery: opens a journal from its files, or returns an error that names the damage. It never guesses.
//!
//! # Which recovery decision follows from what is found?
//!
//! A sealed segment was synced before the next one was created, and is verified when it is read. The active segment is verified
//! from a record of its index, which lies below the recorded synced offset, to the end of its file. In the table:
//!
//! * `E` is the offset after the active segment's valid batches.
//! * `B` means that bytes other than zeros follow them.
//! * `S` is the recovery point, below which all data must exist. It is the recorded synced offset or, if higher, the offset of
//!   the last control entry, since a control entry is synced after the data before it.
//!
//! | | found | decision |
//! |---|---|---|
//! | a | an interrupted truncation | finished first |
//! | b | no `B`, `E >= S` | good |
//! | c | `B`, `E >= S` | torn: the bytes go to `quarantine/`, and the segment is truncated at `E` |
//! | d | `B`, `E < S` | corrupt: nothing is changed, and the error names the range |
//! | e | no `B`, `E < S` | corrupt: synced data is missing |
//! | f | the last segment has no valid batch, and `S` requires none | it is removed, after any bytes are quarantined; the previous one becomes active, and must end at the removed one's base offset |
//! | g | no segment, `S` at or below where a log without segments begins | good, empty |
//! | h | no segment, `S` above that | corrupt: synced data is missing |
//! | i | the first segment begins above the log start offset | corrupt: a segment is missing |
//! | j | segment names out of order, or a control entry at a batch's index | inconsistent: nothing is changed |
//! | k | clean shutdown recorded, but the active segment is not as recorded | as without a clean shutdown |
//! | l | control entries above the last data, in order, at offset `E` | good: they are the log's end |
//! | m | indexes missing after the last data, all of them purged | good: the next batch opens a segment |
//! | n | the recorded commit position is after the last entry | lowered to the last entry |
//! | o | files that are not segments | left alone |
//! | p | segments that are both trimmed and purged | their deletion is finished |
//! | q | segments of a Raft group that is not in the state log | inconsistent: they are unusable without votes and control entries |
//! | r | zeros where the last batches were, `E >= S` | good: the log ends where they begin |
//! | s | a corrupt range, then valid batches up to `S` or beyond | corrupt, as d; a rescue fetches that range and keeps the rest |
//! | t | an older copy of the active segment | as e, because it ends below `S` |
//! | u | a sealed segment is damaged | good: the first read or check marks the range; the rest is served, and it is repaired online |
//! | v | a sealed segment's file is missing, but its digest exists | good: marked as missing at once |
//! | w | a sealed segment has valid batches, but is an older copy or another log's | good: loading its index marks the whole segment if length or timestamps differ from the digest; otherwise the next check does |
//! | x | another partition's batches | invalid bytes like any others: judged by `S` or as al in the active segment, as u in a sealed one |
//! | y | a digest is missing, unreadable, or another segment's | good: the segment is checked soon, and gets a new digest once other replicas confirm it; see [`super::integrity::unverified`] |
//! | z | a damage mark is missing or unreadable | good: the damage is found again, or the whole segment counts as damaged until a check |
//! | aa | the state log is ahead of the segments: its last control entry has an offset above `E` | corrupt, as e: data is synced before a control entry |
//! | ab | the state log is behind: a segment begins in a term that no earlier control entry, purge or segment has | inconsistent: a term's first entry is synced before its data |
//! | ac | a sealed segment is unreadable (an I/O or permission error) | good: its range is marked, and the log end offset is unchanged |
//! | ad | the last segment is unreadable | an error; nothing is changed, and the log is never shortened |
//! | ae | a temporary file of an unfinished repair or sidecar write | removed: the file that it would replace still exists |
//! | af | a repaired segment still has its damage mark, after a power loss | good; the next check removes the mark |
//! | ag | the active segment has a damage mark | verified in full, whatever its index says; the marked range was synced, so it raises `S`; if all is valid, the mark is removed |
//! | ah | the file `producers` is behind the log | good: the later entries are replayed, or only those after `producers.recent` if that is newer and the log has its last entry |
//! | ai | idempotent producers wrote, and the file `producers` is missing, unreadable, another Raft group's, or ends before the first entry | good: the table comes from a snapshot, or else from the whole retained log |
//! | aj | the file `producers` is ahead of the log | good: the entries that it covers are committed, and are skipped when they arrive again |
//! | ak | idempotent producers wrote, and the entries to replay are damaged | good, but their batches are refused until the journal is repaired and reopened |
//! | al | `B`, `E >= S`, but `B` was written in full and changed later, or can't result from an unfinished write | as d: it may have been acknowledged before the synced offset was recorded; such a batch also extends an earlier corrupt range |
//! | am | a foreign file has a segment's name: renamed, copied, empty inside another segment's range, put back after the log's end, another log's, a directory, a dangling link | quarantined, if names or digests reveal it or the journal doesn't open with it; the other rows then apply to any missing data |
//! | an | the active segment is valid but has another batch in place of the last synced one: an older copy, or another log's | quarantined, as am; its offsets are then missing, and are fetched |
//! | ao | a committed trim entry above the log start offset | the log start offset rises to it, durably |
//! | ap | the recorded synced offset is below `E` | good: it is raised to `E`, so that later damage can't pass for a torn tail |
//! | aq | the active segment is damaged before the record at which its scan began | good: the first read or the scrub marks the range, and the replica is reopened, as ag |
//! | ar | the active segment's index is missing, damaged, stale or foreign | the scan begins at an earlier record, or at the first batch |
//! | as | as d, and the file ends inside its last batch, which verifies once zeros are added | the zeros are added first |
//! | at | a digest has no segment, and begins inside an intact one; or it reaches into the intact segment after its own | good: the digest is wrong, and is dropped |
//!
//! [`verdict`] decides the rows about the active segment, for `log check` too. `history::store` has the table for the manifest.
//!
//! A test checks that every row has a test named after its letter. Other tests cut the power before each disk operation of
//! appends, truncations, purges, trims, repairs and rescues.

pub(crate) mod active;
pub(crate) mod foreign;
mod last_entry;
mod rescue;
mod sealed;
mod sidecars;
mod truncation;
pub(crate) mod verdict;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use rescue::{Rescue, RescueError, StartCut};

use imprint_proto::ids::Offset;
use tokio::sync::Notify;

use super::config::{JournalConfig, OpenError};
use super::history::{ManifestCopies, ManifestStore};
use super::integrity::damage::DamageMap;
use super::integrity::unverified::UnverifiedSegments;
use super::locks::Ordered;
use super::log_metadata::LogMetadata;
use super::pointers::LogPointers;
use super::position_resolver::PositionResolver;
use super::producers::{PersistState, ProducerTable, SpareTables};
use super::quarantine::{Quarantine, QuarantineReason};
use super::tail_cache::TailCache;
use super::writer::{Work, WriteQueue};
use super::{Journal, JournalState, RollSettings};
use crate::disk::{ClusterMark, Disk, Io};
use crate::journal::recovery::active::TailSegment;
use crate::journal::scan::valid_prefix::{ScanDepth, hash_of_header};
use crate::journal::segment::Segment;
use crate::owner::ReplicaOwner;
use crate::statelog::{CleanStop, GroupState, Record, StateLog};

/// One Raft group's files, and what the state log says about them.
pub(crate) struct Recovery<'a> {
    pub disk: &'a dyn Disk,
    pub dir: &'a Path,
    pub group: u64,
    pub group_state: &'a GroupState,
    clean_shutdown: Option<CleanStop>,
    damage: &'a DamageMap,
    cluster: ClusterMark,
    /// How thoroughly an offline tool scans segments; `None` in a running node.
    offline_scan_depth: Option<ScanDepth>,
}

/// The result of recovering a journal's files.
struct Recovered {
    metadata: LogMetadata,
    /// Whether the active segment has a batch of an idempotent producer.
    has_idempotent_batch: bool,
    /// The hash of the last batch's header, if the log has a batch.
    last_header: Option<u64>,
    /// The offsets in the active segment that were not read.
    unverified_range: Option<Range<u64>>,
    /// Base offsets of the sealed segments without a digest.
    unverified_segments: BTreeSet<u64>,
}

impl Journal {
    /// Opens and recovers the journal in `dir`, or creates an empty one. Truncates a torn tail, and fails if synced data at the
    /// start or end of the log is missing or corrupt. Blocks.
    pub fn open(
        io: Io,
        dir: PathBuf,
        state: Arc<StateLog>,
        group: u64,
        cfg: JournalConfig,
    ) -> Result<Arc<Self>, OpenError> {
        Self::open_with(io, dir, state, group, cfg, &Vec::new)
    }

    /// As [`Journal::open`]. `spare` supplies producer tables from snapshots, in case the journal's own file is unusable.
    pub fn open_with(
        io: Io,
        dir: PathBuf,
        state: Arc<StateLog>,
        group: u64,
        cfg: JournalConfig,
        spare: SpareTables<'_>,
    ) -> Result<Arc<Self>, OpenError> {
        Self::open_owned(ReplicaOwner::of_stored(&io, state, group), dir, cfg, spare)
    }

    /// As [`Journal::open_with`], for the replica of `owner`.
    pub(crate) fn open_owned(
        owner: Arc<ReplicaOwner>,
        dir: PathBuf,
        cfg: JournalConfig,
        spare: SpareTables<'_>,
    ) -> Result<Arc<Self>, OpenError> {
        let (io, group) = (owner.io().clone(), owner.group());
        let wrap = |source| OpenError::Io {
            path: dir.clone(),
            source,
        };
        owner.wal().checkpoint_group(group).map_err(wrap)?;
        let known = owner.state();
        let is_known = known.is_some();
        let kept = known.unwrap_or_default();
        let disk = Arc::clone(&io.disk);
        let clean = owner.take_clean_stop();
        let damage = DamageMap::default();
        let opening = Recovery {
            disk: disk.as_ref(),
            dir: &dir,
            group,
            group_state: &kept,
            clean_shutdown: clean,
            damage: &damage,
            cluster: io.cluster(),
            offline_scan_depth: None,
        };
        if disk.is_file(&dir).map_err(wrap)? {
            let quarantine = Quarantine::of(disk.as_ref(), &dir, group);
            let aside =
                quarantine.and_then(|aside| aside.move_file(QuarantineReason::Foreign, &dir));
            aside.map_err(wrap)?;
        }
        disk.create_dir_all(&dir).map_err(wrap)?;
        if let Some(cut) = kept.cut {
            opening.finish_truncation(cut)?;
            owner
                .record_blocking(vec![Record::CutDone { group }])
                .map_err(wrap)?;
        }
        if !is_known && !opening.list_segments()?.is_empty() {
            let found = "these segments' Raft group is not in the state log".to_owned();
            return Err(opening.inconsistency_error(&dir, found));
        }
        if kept.clean.is_some() {
            // The journal was closed earlier in this process. Cancel that clean shutdown record, or the next start would trust
            // it.
            owner.record_blocking(vec![Record::Opened]).map_err(wrap)?;
        }
        if opening.suspects_foreign_files().map_err(wrap)? {
            opening.quarantine_foreign_files().map_err(wrap)?;
        }
        let Recovered {
            metadata: mut shape,
            has_idempotent_batch: names_producer,
            last_header,
            unverified_range: unread,
            unverified_segments: unproved,
        } = match opening.recover(&io, cfg.initial_roll()) {
            Err(OpenError::Corrupt(_) | OpenError::Inconsistent { .. })
                if opening.quarantine_foreign_files().map_err(wrap)? =>
            {
                opening.recover(&io, cfg.initial_roll())?
            }
            recovered => recovered?,
        };
        if kept.marks.synced_offset < shape.next_offset() && last_header.is_some() {
            owner.note_synced(shape.next_offset(), last_header);
        }
        let copies = ManifestCopies::of(&io, &dir, group);
        let committed = shape.trims_and_voids(shape.pointers.committed());
        let manifest_store = ManifestStore::open(&copies, &owner, &committed).map_err(wrap)?;
        if shape.apply_committed_trims(shape.pointers.committed()) {
            let start_offset = shape.start_offset();
            let start = Record::Start {
                group,
                start_offset,
            };
            owner.record_blocking(vec![start]).map_err(wrap)?;
        }
        let inner = JournalState {
            metadata: shape,
            producers: ProducerTable::default(),
            producer_persistence: PersistState::default(),
            checkpoints: Default::default(),
            tail_cache: TailCache::new(Arc::clone(&io.tail_cache_budget)),
            write_queue: WriteQueue::default(),
            vote: kept.vote,
            failure_reason: None,
            unverified_range: unread,
        };
        let inner = Ordered::new(inner);
        let journal = Arc::new(Self {
            io,
            dir: dir.into(),
            group,
            cfg,
            owner,
            inner,
            damage,
            unverified_segments: UnverifiedSegments::new(unproved),
            history_indexes: Default::default(),
            hashed_files: Default::default(),
            read_ends: Default::default(),
            running_hash: Ordered::default(),
            producer_file: Ordered::default(),
            unsynced_bytes_freed: Notify::new(),
            manifest_store,
        });
        let opened = Arc::downgrade(&journal);
        journal.owner.release_with(move || {
            if let Some(journal) = opened.upgrade() {
                journal.release_files_and_caches();
            }
        });
        journal.finish_trim()?;
        journal.indexer().save_active(false);
        journal.restore_producers(kept.producers, names_producer, spare)?;
        Ok(journal)
    }

    /// Finishes deleting the segments that are both trimmed and purged (recovery row p).
    fn finish_trim(&self) -> Result<(), OpenError> {
        for work in self.plan_due_deletion() {
            let done = match work {
                Work::AppendToStateLog(records) => self.owner.record_blocking(records),
                // The write-ahead log has no writes of a journal that is being opened.
                Work::FileOp(act) | Work::AfterCheckpoint(act) => act(self),
                _ => Ok(()),
            };
            done.map_err(|source| OpenError::Io {
                path: self.dir.to_path_buf(),
                source,
            })?;
        }
        Ok(())
    }
}

impl<'a> Recovery<'a> {
    /// For the offline tools, which use only the methods that change no file.
    pub(crate) fn for_offline_tool(
        disk: &'a dyn Disk,
        dir: &'a Path,
        group: u64,
        group_state: &'a GroupState,
        damage: &'a DamageMap,
        check: ScanDepth,
    ) -> Self {
        Self {
            disk,
            dir,
            group,
            group_state,
            clean_shutdown: group_state.clean,
            damage,
            cluster: ClusterMark::default(),
            offline_scan_depth: Some(check),
        }
    }

    fn io_error(&self, source: io::Error) -> OpenError {
        OpenError::Io {
            path: self.dir.to_owned(),
            source,
        }
    }

    fn inconsistency_error(&self, path: &Path, found: String) -> OpenError {
        OpenError::Inconsistent {
            path: path.to_owned(),
            found,
        }
    }

    /// Recovers the log by the table at the top of this module. An interrupted truncation must be finished first. Apart from
    /// row as, no file changes until all checks have passed.
    fn recover(&self, io: &Io, initial_roll: RollSettings) -> Result<Recovered, OpenError> {
        let wrap = |error| self.io_error(error);
        let segments = self.list_segments()?;
        self.check_names(&segments)?;
        self.load_damaged_ranges(&segments).map_err(wrap)?;
        let synced = self.recovery_point(&segments);
        if let Some(range) = self.missing_leading_range(&segments, synced) {
            return Err(OpenError::Corrupt(range));
        }
        let mut tail = self
            .examine_tail_segments(&segments, synced)
            .map_err(wrap)?;
        if let Some(last) = tail.first()
            && self.restore_last_zeros(last).map_err(wrap)?
        {
            tail = self
                .examine_tail_segments(&segments, synced)
                .map_err(wrap)?;
        }
        if let Some(error) = tail.iter_mut().find_map(|found| found.read_error.take()) {
            return Err(wrap(error));
        }
        let shape = self.build_metadata(&segments, &tail, initial_roll)?;
        let active = tail
            .last()
            .filter(|found| found.valid_prefix.last.is_some());
        let names_producer =
            active.is_some_and(|active| active.valid_prefix.index.last.has_producer);
        let last_header = active.and_then(|active| active.valid_prefix.last_header);
        let unread = active.map(|active| active.segment.name.base_offset..active.scanned_from);
        let unread = unread.filter(|offsets| !offsets.is_empty());
        for found in tail {
            self.apply_tail_verdict(io, found).map_err(wrap)?;
        }
        self.load_sealed_lengths(&shape).map_err(wrap)?;
        let unproved = self.remove_stale_sidecars(&shape).map_err(wrap)?;
        Ok(Recovered {
            metadata: shape,
            has_idempotent_batch: names_producer,
            last_header: last_header.map(|header| hash_of_header(&header.encode())),
            unverified_range: unread,
            unverified_segments: unproved,
        })
    }

    /// Builds the log's metadata from its segments and the verdicts on its tail, or returns why it can't be opened. Does no
    /// I/O.
    pub(crate) fn build_metadata(
        &self,
        segments: &[Arc<Segment>],
        tail: &[TailSegment],
        initial_roll: RollSettings,
    ) -> Result<LogMetadata, OpenError> {
        if let Some(range) = tail.iter().find_map(TailSegment::damage) {
            return Err(OpenError::Corrupt(range));
        }
        let first_base = segments.first().map_or(0, |first| first.name.base_offset);
        let end = tail.last().map_or(self.group_state.empty_end, |found| {
            found.valid_prefix.next_offset
        });
        let last_batch = tail.last().and_then(|found| found.valid_prefix.last);
        let empty = tail
            .iter()
            .filter(|found| found.valid_prefix.last.is_none());
        let segments = &segments[..segments.len() - empty.count()];
        let names: Vec<_> = segments.iter().map(|segment| segment.name).collect();
        let PositionResolver { controls, terms } =
            PositionResolver::new(self.group_state, &names, end);
        let mut shape = LogMetadata {
            controls,
            terms,
            last_timestamp_us: last_batch.map_or(0, |spot| spot.timestamp_us),
            segments: segments.iter().cloned().collect(),
            ..LogMetadata::new(initial_roll)
        };
        shape.refresh_roll_settings();
        let last = self.find_last_entry(&mut shape, last_batch.map(|spot| spot.index), end)?;
        let start = self.group_state.start_offset.max(first_base);
        shape.pointers = LogPointers::recovered(self.group_state, last, Offset(start)..Offset(end));
        Ok(shape)
    }
}
