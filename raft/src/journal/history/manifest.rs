//! The manifest: which files hold a partition's offsets below the journal. Does no I/O.
//!
//! It is a function of the committed log, so manifests with the same [`Manifest::last`] are equal on all replicas.

use std::fmt;
use std::ops::Range;

use imprint_proto::envelope::{EnvelopeError, Field, Scope, Specimens};

use super::{ObjectId, Step};
use crate::statelog::LogPos;

/// Adoption stops at this many rows. The manifest must fit in a snapshot, beside the producer table.
pub const MAX_ROWS: usize = 32_768;

/// The SHA-256 of a history file.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileHash(pub [u8; 32]);

impl fmt::Display for FileHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for FileHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FileHash {
    fn from_halves((first, second): ([u8; 16], [u8; 16])) -> Self {
        let mut hash = [0; 32];
        hash[..16].copy_from_slice(&first);
        hash[16..].copy_from_slice(&second);
        Self(hash)
    }
}

impl Field for FileHash {
    const MIN_LEN: usize = 32;

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn get(scope: &mut Scope<'_>) -> Result<Self, EnvelopeError> {
        Field::get(scope).map(Self::from_halves)
    }

    fn specimen(of: &mut Specimens) -> Self {
        Self::from_halves(Field::specimen(of))
    }
}

imprint_proto::envelope! {
    /// A file's hash and length.
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    pub struct FileRef: version 0, compat 0 {
        hash: FileHash,
        bytes: u64,
    }
}

imprint_proto::envelope! {
    /// One range of offsets, and the two files that hold it.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct Row: version 1, compat 0 {
        from: u64,
        /// The offset after the last one.
        to: u64,
        /// The records in the file; fewer than its offsets after a compaction.
        records: u64,
        segment: FileRef,
        index: FileRef,
        /// The server time of the first batch.
        first_stamp_us: u64,
        /// The server time of the last batch.
        last_stamp_us: u64,
        /// The highest record time.
        max_time_ms: i64,
        /// The Prepare entry of the compaction that wrote the batches; `None` for those of an adopted segment. Commit sets it.
        generation: Option<LogPos>,
        /// Where the files are in the bucket; `None` until they are uploaded.
        #[since(1)]
        object: Option<ObjectId> = None,
    }
}

impl Row {
    /// Whether the bucket has the files. No replica needs a copy then.
    pub fn is_uploaded(&self) -> bool {
        self.object.is_some()
    }

    pub fn offsets(&self) -> Range<u64> {
        self.from..self.to
    }

    /// The name of the file of batches.
    pub fn segment_name(&self) -> String {
        format!("{:020}-{}.seg", self.from, self.segment.hash)
    }

    pub fn index_name(&self) -> String {
        format!("{:020}-{}.idx", self.from, self.index.hash)
    }

    /// Both files, with their names.
    pub fn files(&self) -> [(String, FileRef); 2] {
        [
            (self.segment_name(), self.segment),
            (self.index_name(), self.index),
        ]
    }
}

/// The offsets that `rows` cover, or `None` unless there are any, none is empty, and each begins where the previous one ends.
pub(super) fn tiled_offsets(rows: &[Row]) -> Option<Range<u64>> {
    let from = rows.first()?.from;
    let extend = |end, row: &Row| (row.from == end && row.to > end).then_some(row.to);
    Some(from..rows.iter().try_fold(from, extend)?)
}

imprint_proto::envelope! {
    /// A step that is prepared, and neither committed nor cancelled.
    #[derive(Debug, Clone, PartialEq, Eq)]
    pub struct Pending: version 0, compat 0 {
        /// Its Prepare entry.
        id: LogPos,
        step: Step,
    }
}

imprint_proto::envelope! {
    /// A partition's history. The default is that of a partition without any.
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    pub struct Manifest: version 1, compat 0 {
        /// The last Prepare, Commit or trim entry that was applied; `None` before the first Prepare.
        last: Option<LogPos>,
        /// Trims before the first Prepare count only from the first Commit on. See [`Manifest::log_start_with`].
        log_start: u64,
        /// They tile the offsets up to the history end. The first one holds `log_start`.
        rows: Vec<Row>,
        pending: Option<Pending>,
        /// The Prepare entry of the last step that took effect.
        last_committed: Option<LogPos>,
        /// The leader epochs of the rows, each with its first offset, ascending.
        epochs: Vec<(u64, u64)>,
        /// Each pass's clean end, with the time of its Commit in microseconds, ascending.
        cleaned: Vec<(u64, u64)>,
        /// The lowest offset of a tombstone that the last pass kept. No other below the clean end expires before it.
        first_tombstone: Option<u64>,
        /// The highest offset of a tombstone that expired, and its [`Manifest::cleaned_at`]. `None` before logical version 9.
        #[since(1)]
        expired_tombstone: Option<(u64, u64)> = None,
    }
}

/// Why bytes are not a usable manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("the manifest can't be decoded: {0}")]
    Envelope(#[from] EnvelopeError),
    #[error("the manifest's rows do not tile the offsets from its log start {0}")]
    NotTiled(u64),
    #[error("the manifest's pending step does not fit its rows: {0}")]
    Pending(#[from] super::StepFault),
    #[error("the manifest belongs to another Raft group or cluster")]
    WrongOwner,
}

impl Manifest {
    /// The history end: the offset after the last row, or `log_start` if there is none.
    pub fn end(&self) -> u64 {
        self.rows.last().map_or(self.log_start, |row| row.to)
    }

    /// The log start offset that clients see, given the journal's start, which must have been read before this manifest.
    ///
    /// Adoption raises the journal's start at most to the history end. Only a trim takes it further, and that removes every row.
    pub fn log_start_with(&self, journal_start: u64) -> u64 {
        match journal_start > self.end() {
            true => journal_start,
            false => self.log_start,
        }
    }

    /// The row that holds `offset`.
    pub fn row_at(&self, offset: u64) -> Option<&Row> {
        let before = self.rows.partition_point(|row| row.to <= offset);
        self.rows.get(before).filter(|row| row.from <= offset)
    }

    /// The server time at `offset`, if that is retained and the first or last of a row.
    pub(crate) fn stamp_at(&self, offset: u64) -> Option<u64> {
        match self.row_at(offset).filter(|_| offset >= self.log_start)? {
            row if offset == row.from => Some(row.first_stamp_us),
            row => (offset == row.to - 1).then_some(row.last_stamp_us),
        }
    }

    /// The rows whose files a replica keeps: the manifest's own, then the pending step's outputs.
    pub fn named_rows(&self) -> impl Iterator<Item = &Row> {
        let pending = self.pending.iter();
        let outputs = pending.flat_map(|pending| &pending.step.outputs);
        self.rows.iter().chain(outputs)
    }

    /// The offset below which a pass has finished; 0 before the first one.
    pub fn clean_end(&self) -> u64 {
        self.cleaned.last().map_or(0, |(offset, _)| *offset)
    }

    /// The first offset in the files that no pass has reached; `None` without files. It is below the log start if a trim has cut
    /// into such a file.
    pub fn first_uncompacted(&self) -> Option<u64> {
        Some(self.rows.first()?.from.max(self.clean_end()))
    }

    /// When the clean end first passed `offset`, or a later time; `None` if it has not.
    pub fn cleaned_at(&self, offset: u64) -> Option<u64> {
        let before = self.cleaned.partition_point(|(end, _)| *end <= offset);
        self.cleaned.get(before).map(|(_, time_us)| *time_us)
    }

    /// The bytes by which replicas compare manifests: in the oldest version that holds this one, as an earlier release has them.
    pub fn comparable_bytes(&self) -> bytes::Bytes {
        imprint_proto::envelope::encode_as(self, self.expired_tombstone.is_some().into())
    }

    /// Validates a manifest that came from a file or a peer.
    pub fn check(&self) -> Result<(), ManifestError> {
        let holds_start = |first: &Row| first.offsets().contains(&self.log_start);
        let is_tiled = |first| holds_start(first) && tiled_offsets(&self.rows).is_some();
        if !self.rows.first().is_none_or(is_tiled) {
            return Err(ManifestError::NotTiled(self.log_start));
        }
        match &self.pending {
            Some(pending) => Ok(self.check_step(&pending.step)?),
            None => Ok(()),
        }
    }
}
