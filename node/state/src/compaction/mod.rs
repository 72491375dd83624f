//! Compaction of a partition's history files, which its leader does for all replicas.
//!
//! ```text
//! Backlog ─▶ Scan ─▶ Fates ─▶ for each group of files, oldest first: Survey ─▶ Rewrite ─▶ step ─▶ raise the clean end
//! ```
//!
//! `tasks::compaction` runs these stages and replicates their results. Nothing here changes a file that the manifest names.
//!
//! Invariants:
//! * An aborted record supersedes nothing.
//! * Files are replaced oldest first, so a key's old values go before its tombstone, and aborted data before its marker.
//! * A tombstone's retention starts when the pass that removed the older values has ended.

mod backlog;
mod board;
mod fates;
mod inputs;
mod key_map;
mod rewrite;

pub use backlog::{Backlog, DuePass, bytes_of};
pub use board::{Board, IN_BUCKET, Progress};
pub use fates::{Fates, Scan, Survey};
pub use inputs::{Inputs, Job, Slice};
pub use key_map::KeyMap;
pub use rewrite::Rewrite;

use crate::{
    controller::{ControllerState, TopicRecord, settings::TopicSettings},
    version::COMPACTION,
};
use imprint_proto::batch::PackedError;
use imprint_raft::{consensus::history::StepError, disk::is_no_space, journal::history::Row};
use std::io;

/// Why a pass ended early. Its finished steps stay, and the inputs of the failed one are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum PassError {
    #[error("the history file at offset {} can't be read: {error}", row.from)]
    Input { row: Box<Row>, error: io::Error },
    #[error("the batch at offset {offset} can't be decoded: {error}")]
    Batch { offset: u64, error: PackedError },
    #[error("the self-check failed: the rewrite of the batch at offset {offset} {problem}")]
    SelfCheck { offset: u64, problem: String },
    #[error("the disk is full, and a pass needs room for one compacted file: {0}")]
    DiskFull(io::Error),
    #[error("the compacted file can't be written: {0}")]
    Output(io::Error),
    #[error(transparent)]
    Step(#[from] StepError),
}

impl From<io::Error> for PassError {
    fn from(error: io::Error) -> Self {
        match is_no_space(&error) {
            true => Self::DiskFull(error),
            false => Self::Output(error),
        }
    }
}

/// Why no step may run on the topic's partitions now, if none may.
pub fn why_paused(
    state: &ControllerState,
    topic: &TopicRecord,
    board: &Board,
) -> Option<&'static str> {
    if topic.is_internal() || !TopicSettings::of(&topic.settings).is_compacted() {
        Some("the topic is not compacted")
    } else if !state.versions.is_on(COMPACTION) {
        Some("the feature compaction is disabled")
    } else if state.sections.restore.is_filling(topic) {
        Some("the topic is being restored")
    } else if state.awaits_cleanup_policy(topic) {
        Some("the source has changed its cleanup policy; see `imprint mirror accept`")
    } else {
        board.why_held()
    }
}
