//! Why reading a partition stops.

use crate::error::ClientError;
use imprint_proto::batch::BatchError;
use std::sync::Arc;
use thiserror::Error;

/// An error from reading a partition.
#[derive(Debug, Clone, Error)]
pub enum ConsumeError {
    /// A call to the cluster failed, for example with `OFFSET_OUT_OF_RANGE` or `PERMISSION_DENIED`.
    #[error(transparent)]
    Call(#[from] ClientError),
    /// The topic has no such partition, or the consumer does not read it.
    #[error("partition {partition} of topic {topic} does not exist")]
    UnknownPartition {
        /// The topic's name.
        topic: String,
        /// The requested partition.
        partition: u32,
    },
    /// A reply contains a batch that is malformed, fails a checksum or can't be expanded.
    #[error("partition {partition}, offset {offset}, from {server}: damaged reply")]
    Damaged {
        /// The partition being read.
        partition: u32,
        /// The requested offset.
        offset: u64,
        /// The address or id of the node that replied.
        server: String,
        /// The check that failed.
        #[source]
        error: Arc<BatchError>,
    },
    /// The reply skips or repeats offsets.
    #[error("partition {partition}, from {server}: expected offset {expected}, got {got}")]
    Gap {
        /// The partition being read.
        partition: u32,
        /// The address of the node that replied.
        server: String,
        /// The offset that should have come next.
        expected: u64,
        /// The first offset of the batch that came instead.
        got: u64,
    },
    /// The topic was deleted and re-created since reading began, so its offsets now refer to different messages.
    #[error("topic {topic} was deleted and re-created while it was read")]
    Replaced {
        /// The topic's name.
        topic: String,
    },
    /// Messages that were already read are no longer in the log. It was truncated after a majority of replicas lost data, or
    /// restored from an older backup, and those offsets may now hold other messages. The caller must decide what to do about
    /// the messages it processed. Seek to `from` to read the current contents.
    #[error(
        "partition {partition}: what was read at offsets {from}..{read_to} in epoch {epoch} is no longer in the log, which was truncated or restored"
    )]
    Truncated {
        /// The partition being read.
        partition: u32,
        /// The first offset whose message is gone or was replaced.
        from: u64,
        /// The offset after the last one that was read.
        read_to: u64,
        /// The leader epoch of the last message read; 0 if unknown.
        epoch: u64,
    },
}

impl ConsumeError {
    /// Whether a retry from the same position may succeed.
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
