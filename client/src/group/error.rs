//! Why a group consumer stops, and what to do about it.

use crate::consumer::ConsumeError;
use crate::error::ClientError;
use crate::partition::TopicPartition;
use crate::producer::ProduceError;
use std::sync::Arc;
use thiserror::Error;

/// Why reading in a group stopped, or what hinders it.
#[derive(Debug, Clone, Error)]
pub enum GroupError {
    /// The servers refused or did not answer.
    #[error(transparent)]
    Call(#[from] ClientError),
    /// A partition can't be read.
    #[error("{partition}")]
    Read {
        /// Which one.
        partition: TopicPartition,
        /// Why.
        #[source]
        error: ConsumeError,
    },
    /// Another member joined under the same static name and took this one's place.
    #[error(
        "fenced: another process joined as {static_name:?}; each needs a static name of its own"
    )]
    Fenced {
        /// The name.
        static_name: String,
    },
    /// A commit was refused, usually because the partition was reassigned. Its new owner starts at the last committed
    /// offset.
    #[error("{partition}: offset {next_offset} was not committed: {message} (reason {reason})")]
    NotCommitted {
        /// Which one.
        partition: TopicPartition,
        /// What was to be committed.
        next_offset: u64,
        /// The stable reason.
        reason: String,
        /// A human-readable message.
        message: String,
    },
    /// A message that is given up could not be put into the dead-letter topic. It stays the next one.
    #[error("dead-letter topic {topic}")]
    DeadLetter {
        /// The topic.
        topic: Arc<str>,
        /// Why.
        #[source]
        error: ProduceError,
    },
    /// The options contradict each other.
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
            GroupError::Fenced { .. }
            | GroupError::NotCommitted { .. }
            | GroupError::CountsNeedCommits => false,
        }
    }
}
