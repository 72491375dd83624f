//! The journal's settings and errors.

use std::io;
use std::path::PathBuf;

use imprint_proto::batch::BatchError;

use super::integrity::damage::BadRange;
use super::{LogPos, RollSettings};

/// Settings of one group's journal. Those marked *initial* decide where segments end until a settings entry of the log says
/// otherwise; they have to be equal on all replicas, at every start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalConfig {
    /// A batch that would take a segment past this many bytes opens a new one. Initial. Default 256 MiB.
    pub segment_bytes: u64,
    /// A batch stamped this many microseconds or more after its segment's first batch opens a new one. Initial. Default none.
    pub segment_span_us: Option<u64>,
    /// Bytes of the newest committed entries kept in memory for followers and readers at the tail. Default 4 MiB.
    pub tail_cache_bytes: u64,
    /// Appended bytes that may wait for their sync before [`super::Journal::wait_for_room`] waits. Default 8 MiB.
    pub max_unsynced_bytes: u64,
    /// Bytes written between two syncs at most, unless one batch is larger. Default 8 MiB.
    pub sync_group_bytes: u64,
}

impl JournalConfig {
    /// The settings in force before any settings entry.
    pub fn initial_roll(&self) -> RollSettings {
        RollSettings {
            segment_bytes: self.segment_bytes,
            segment_span_us: self.segment_span_us,
        }
    }
}

impl Default for JournalConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 256 << 20,
            segment_span_us: None,
            tail_cache_bytes: 4 << 20,
            max_unsynced_bytes: 8 << 20,
            sync_group_bytes: 8 << 20,
        }
    }
}

/// Why a journal can't be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Synced data is missing or corrupt. No file was changed, and the replica stays offline until the range is fetched from a
    /// peer.
    #[error(
        "{}: corrupt from byte {}: offsets {}..{} were synced; {}",
        .0.path.display(), .0.from_byte, .0.from_offset, .0.to_offset, .0.found
    )]
    Corrupt(BadRange),
    /// Segments and control entries contradict each other.
    #[error("{}: {found}", path.display())]
    Inconsistent {
        /// The directory or file.
        path: PathBuf,
        /// The contradiction.
        found: String,
    },
    /// An I/O error.
    #[error("{}", path.display())]
    Io {
        /// The replica's directory.
        path: PathBuf,
        source: io::Error,
    },
}

impl OpenError {
    /// Whether the disk was full, so that opening may succeed once space is freed.
    pub fn is_no_space(&self) -> bool {
        matches!(self, Self::Io { source, .. } if crate::disk::is_no_space(source))
    }
}

/// Why an append was refused. None of its entries was appended.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// An entry's index is not the next one, or its term is lower than the last. Means a bug or a broken peer, and stops the
    /// replica.
    #[error("entry {found} does not follow {last:?}")]
    NotNext {
        /// The log's last entry.
        last: Option<LogPos>,
        /// The refused entry.
        found: LogPos,
    },
    /// A batch has a term that no control entry has started. A retry would fail again, so this stops the replica.
    #[error("data entry {found} is not of the log's current term {term}")]
    TermNotBegun {
        /// The log's current term.
        term: u64,
        /// The refused entry.
        found: LogPos,
    },
    /// A replicated batch's offset or timestamp does not continue the log. A retry would fail again, so this stops the replica.
    #[error("batch of entry {pos}")]
    Batch {
        /// The refused entry.
        pos: LogPos,
        source: BatchError,
    },
    /// The batch needs a sequence check, but the producer table is incomplete: see [`super::Journal::lacks_producers`].
    #[error("the producer state can't be rebuilt: the log is damaged")]
    ProducersUnknown,
    /// An earlier write or sync failed. The journal accepts no more appends.
    #[error("the journal has failed: {0}")]
    Failed(String),
    /// The journal was closed or dropped.
    #[error("the journal is closed")]
    Closed,
}

impl AppendError {
    /// The reason of a failed or closed journal, for the callbacks of refused work.
    pub(super) fn reason(&self) -> String {
        match self {
            Self::Failed(reason) => reason.clone(),
            _ => "closed".to_owned(),
        }
    }
}

/// Why a client's read can't be served.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is below the log start offset.
    #[error("offset {offset} is below the log, which has {start}..{end}")]
    BelowStart {
        /// The requested offset.
        offset: u64,
        /// Log start offset.
        start: u64,
        /// Log end offset.
        end: u64,
    },
    /// The offset is above the log end offset.
    #[error("offset {offset} is above the log, which has {start}..{end}")]
    AboveEnd {
        /// The requested offset.
        offset: u64,
        /// Log start offset.
        start: u64,
        /// Log end offset.
        end: u64,
    },
    /// The bytes on disk are not those that were written. They are never returned; the range must come from another replica.
    #[error(
        "{}: corrupt from byte {}, offset {}: {}", .0.path.display(), .0.from_byte, .0.from_offset, .0.found
    )]
    Corrupt(BadRange),
    /// An I/O error, which a concurrent trim of the segment can also cause.
    #[error("reading the journal")]
    Io(#[from] io::Error),
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Io(error) => error,
            ReadError::Corrupt(_) => Self::new(io::ErrorKind::InvalidData, error),
            ReadError::BelowStart { .. } | ReadError::AboveEnd { .. } => {
                Self::new(io::ErrorKind::NotFound, error)
            }
        }
    }
}
