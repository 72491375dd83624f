//! The errors of a group consumer.

use crate::consumer::ConsumeError;
use crate::error::ClientError;
use crate::partition::TopicPartition;
use crate::producer::ProduceError;
use std::sync::Arc;
use thiserror::Error;

/// An error from joining a consumer group, or from reading or committing in one.
#[derive(Debug, Clone, Error)]
pub enum GroupError {
    /// A call to the cluster failed.
    #[error(transparent)]
    Call(#[from] ClientError),
    /// A partition cannot be read, or is not assigned to this member.
    #[error("{partition}")]
    Read {
        /// The affected partition.
        partition: TopicPartition,
        /// The cause.
        #[source]
        error: ConsumeError,
    },
    /// Another member joined under the same static name and replaced this one.
    #[error(
        "fenced: another process joined as {static_name:?}; each needs a static name of its own"
    )]
    Fenced {
        /// The static name that both use.
        static_name: String,
    },
    /// A commit was refused, usually because the partition was reassigned. Its new owner starts at the last committed
    /// offset.
    #[error("{partition}: offset {next_offset} was not committed: {message} (reason {reason})")]
    NotCommitted {
        /// The affected partition.
        partition: TopicPartition,
        /// The offset that was refused.
        next_offset: u64,
        /// The stable reason, such as `NOT_OWNER` or `STALE_GENERATION`.
        reason: String,
        /// A human-readable message.
        message: String,
    },
    /// The dead-letter topic cannot be opened or written to. The message to be dead-lettered remains the next in its
    /// partition.
    #[error("dead-letter topic {topic}")]
    DeadLetter {
        /// The dead-letter topic's name.
        topic: Arc<str>,
        /// The cause.
        #[source]
        error: ProduceError,
    },
    /// [`dead_letters`](crate::GroupOptions::dead_letters) is set, but [`commit_every`](crate::GroupOptions::commit_every) is
    /// off.
    #[error("dead letters count deliveries in the commits, so commit_every must be set")]
    CountsNeedCommits,
}

impl GroupError {
    /// Whether the error is transient. A consumer retries after such an error and only reports it to
    /// [`GroupEvents::trouble`](crate::GroupEvents::trouble).
    pub fn is_transient(&self) -> bool {
        match self {
            GroupError::Call(error) => error.is_transient(),
            GroupError::Read { error, .. } => error.is_transient(),
            GroupError::DeadLetter { error, .. } => match error {
                ProduceError::Call(error) => {
                    error.is_transient() || error.outcome() == crate::Outcome::Unknown
                }
                _ => false,
            },
            // The coordinator checks an offset with its partition's leader.
            GroupError::NotCommitted { reason, .. } => matches!(
                reason.as_str(),
                "NO_LEADER"
                    | "NOT_LEADER"
                    | "LEADERSHIP_NOT_CONFIRMED"
                    | "NOT_READY"
                    | "REPLICA_NOT_OPEN"
                    | "SHUTTING_DOWN"
                    | "PEER_UNREACHABLE"
                    | "DEADLINE_EXCEEDED"
                    | "OUTCOME_UNKNOWN"
            ),
            GroupError::Fenced { .. } | GroupError::CountsNeedCommits => false,
        }
    }
}
