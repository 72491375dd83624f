//! History: immutable files below the Raft log, named by SHA-256 in a replicated manifest.
//!
//! The journal finds Raft indexes by counting batches, so it is never rewritten. A compacted, compressed or tiered partition first *adopts*
//! its closed segments as history files; compaction and compression then replace those, or tiering uploads them. The leader changes the
//! manifest one [`Step`] at a time, with two control entries: Prepare names the files, and Commit swaps the rows once a majority has them.
//!
//! ```text
//!  log start                   history end
//!      ▼                            ▼
//!   [ row ][    row    ][    row    ]
//!                       [  segment  ][ segment ][ active segment
//!                       ▲
//!               the journal's start
//! ```
//!
//! Clients see the manifest's log start. The journal's start follows the history end, once this replica has the files.
//!
//! `manifest` and `catalog` are the state, `step` the entries that change it, and `store` keeps it on disk, in `copy_format`. `file`
//! and `index` are a row's two files, `blocks` is the compressed form of the first, `reindex` makes the second again, and `read`
//! serves clients from them or from the journal, with what `recent` remembers. `object` names them in the bucket, and `remote` is
//! how a reader gets them from there.
//! This module must not know consensus.

mod blocks;
mod catalog;
mod copy_format;
mod file;
mod hasher;
pub(crate) mod index;
mod lost_mark;
mod manifest;
mod object;
mod read;
mod recent;
mod reindex;
mod remote;
mod sample;
mod step;
mod store;
#[cfg(test)]
mod tests;

pub use catalog::Catalog;
pub(super) use file::HashedFiles;
pub use file::{Built, FileBuilder, RowReader};
pub(crate) use hasher::FileHasher;
pub use index::TransactionalBatches;
pub use manifest::{FileHash, FileRef, MAX_ROWS, Manifest, ManifestError, Pending, Row};
pub use object::{MAX_PREFIX_BYTES, ObjectId};
pub use read::{FileCopies, LogReader};
pub use remote::{RemoteBytes, RemoteFiles};
pub use sample::{MIN_SAVING_PERCENT, Sample};
pub use step::{MAX_STEP_ROWS, Step, StepFault};
pub use store::{DIR_NAME, is_manifest_file};

pub(crate) use blocks::{
    BLOCK_HEADER_LEN, CompressedBuilder, MAGIC as BLOCK_MAGIC, StoredBlock, prove_expansion,
};
pub(crate) use catalog::Expansions;
pub(crate) use copy_format::{ManifestChange, ManifestHead, ManifestRecord, StoredManifest};
pub(crate) use lost_mark::LostMark;
pub(crate) use object::object_dir;
pub(crate) use reindex::IndexDraft;
pub(crate) use step::{Commit, CompressedStep, HistoryEntry, HistoryVoid};
pub(crate) use store::{
    FoundCopy, ManifestCopies, ManifestStore, Replace, newest_copy, store_for_next_start,
};

/// The file in a Raft group's directory in which a node keeps what its segments and history files would take in Kafka.
pub const KAFKA_BYTES_FILE: &str = "kafka-bytes";
