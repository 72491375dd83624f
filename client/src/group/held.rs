//! The consumer's state for one assigned partition.

use super::tries::{CommitMetadata, DeliveryCounter};
use crate::client::Position;
use tokio::time::Instant;

/// Whether a partition is being read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Reading,
    /// A handler or a read failed; reading resumes at this time.
    WaitsUntil(Instant),
    Paused,
}

/// A partition that a member owns.
#[derive(Debug)]
pub(super) struct OwnedPartition {
    /// Changes when the topic is re-created under the same name.
    pub topic_id: u64,
    pub partition_id: u64,
    /// Where reading begins while `next` is not known.
    pub start: Position,
    /// The next offset to deliver; `None` until `start` has been resolved to an offset.
    pub next: Option<u64>,
    /// The offset after the last delivered message, while that message is not finished.
    pub delivered_to: Option<u64>,
    pub state: State,
    pub tries: DeliveryCounter,
    /// The handler's error for the message at `next`, used as its dead-letter reason.
    pub failure_reason: Option<String>,
}

impl OwnedPartition {
    /// `ids` is the topic id and the partition id. `found` is the metadata of the committed offset.
    pub fn new(
        ids: (u64, u64),
        start: Position,
        next: Option<u64>,
        found: CommitMetadata,
    ) -> OwnedPartition {
        OwnedPartition {
            topic_id: ids.0,
            partition_id: ids.1,
            start,
            next,
            delivered_to: None,
            state: State::Reading,
            tries: DeliveryCounter::taken_over(next.unwrap_or(0), found),
            failure_reason: None,
        }
    }

    /// When reading resumes, if the partition is backing off.
    pub fn due(&self) -> Option<Instant> {
        match self.state {
            State::WaitsUntil(due) => Some(due),
            State::Reading | State::Paused => None,
        }
    }
}
