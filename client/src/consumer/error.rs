//! Why reading a partition stops.

use crate::error::ClientError;
use imprint_proto::batch::BatchError;
use std::sync::Arc;
use thiserror::Error;

/// Why reading stopped.
#[derive(Debug, Clone, Error)]
pub enum ConsumeError {
    /// The servers refused or did not answer.
    #[error(transparent)]
    Call(#[from] ClientError),
    /// The topic has no such partition.
    #[error("partition {partition} of topic {topic} does not exist")]
    UnknownPartition {
        /// The topic.
        topic: String,
        /// What was asked for.
        partition: u32,
    },
    /// What came back is not what was stored: it breaks the layout or a checksum.
    #[error("partition {partition}, offset {offset}, from {server}: damaged reply")]
    Damaged {
        /// The partition.
        partition: u32,
        /// The offset that was asked for.
        offset: u64,
        /// Who sent it.
        server: String,
        /// What is wrong.
        #[source]
        error: Arc<BatchError>,
    },
    /// The reply skips or repeats offsets.
    #[error("partition {partition}, from {server}: expected offset {expected}, got {got}")]
    Gap {
        /// The partition.
        partition: u32,
        /// Who sent it.
        server: String,
        /// The offset that had to come.
        expected: u64,
        /// The offset that came.
        got: u64,
    },
    /// The topic was deleted and re-created since reading began: the same offsets are those of other messages.
    #[error("topic {topic} was deleted and re-created while it was read")]
    Replaced {
        /// The topic.
        topic: String,
    },
    /// Messages that were read are no longer in the log: it was truncated after a loss that no majority
    /// survived, or restored from an older backup, and may have other messages at those offsets. What was done with them is
    /// the caller's to judge; seeking to `from` reads what is there now.
    #[error(
        "partition {partition}: what was read at offsets {from}..{read_to} in epoch {epoch} is no longer in the log, which was truncated or restored"
    )]
    Truncated {
        /// The partition.
        partition: u32,
        /// The first offset that holds something else now, or nothing.
        from: u64,
        /// The offset after the last one that was read.
        read_to: u64,
        /// The leader epoch it was read in.
        epoch: u64,
    },
}

impl ConsumeError {
    /// Whether reading may continue later from the same place.
    pub fn is_transient(&self) -> bool {
        match self {
            ConsumeError::Call(error) => error.is_transient(),
            ConsumeError::UnknownPartition { .. }
            | ConsumeError::Damaged { .. }
            | ConsumeError::Gap { .. }
            | ConsumeError::Replaced { .. }
            | ConsumeError::Truncated { .. } => false,
        }
    }
}
