//! `NAME.seg.idx`: one index for each segment, which answers searches by offset, Raft index, append time and record time, and for
//! aborted transactions.
//!
//! The segment is divided into blocks of about [`INDEX_STEP`](super::segment::INDEX_STEP) bytes. The file has one record of a fixed
//! size for each, and is searched on disk. So a sealed segment keeps only the number of its records in memory, and the active one
//! also those that are not saved yet.
//!
//! The writer adds batches once they are synced. It appends to the file every MiB, at a checkpoint, a seal and a close, and
//! never syncs it: what is lost is derived again. Recovery starts its scan after a saved record.
//!
//! An index may cover only the start of its segment, and the caller then scans the rest. One that is missing, damaged, stale or
//! foreign is rebuilt by the first search that notices, or by the scrub.

mod earlier;
mod file;
mod indexer;
mod record;

pub(crate) use earlier::TimeSummary;
pub(super) use file::{IndexFile, IndexReader, NoAnswer, has_header, term_in};
pub(crate) use indexer::{IndexSlot, Indexer};
pub(crate) use record::{IndexRecord, SegmentIndex};
