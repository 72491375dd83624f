//! The consumer's state for one assigned partition.

use super::delivery_count::{CommitMetadata, DeliveryCounter};
use crate::client::Position;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadState {
    Reading,
    /// A handler or a read failed; reading resumes at this time.
    BackingOffUntil(Instant),
    Paused,
}

#[derive(Debug)]
pub(super) struct OwnedPartition {
    /// Changes when the topic is re-created under the same name.
    pub topic_id: u64,
    pub partition_id: u64,
    /// Where reading begins while `next_offset` is not known.
    pub start_position: Position,
    /// The next offset to deliver; `None` until `start_position` has been resolved to an offset.
    pub next_offset: Option<u64>,
    /// The offset to commit once the delivered messages are finished; `None` if all of them are.
    pub delivered_end_offset: Option<u64>,
    pub state: ReadState,
    pub delivery_counter: DeliveryCounter,
    /// The handler's error for the message at `next_offset`, used as its dead-letter reason.
    pub failure_reason: Option<String>,
    /// When the group began to read the partition, for the reader's check of tombstones. `None`: it begins with the next reply.
    pub since_us: Option<u64>,
}

impl OwnedPartition {
    /// `ids` is the topic id and the partition id. `found` is the metadata of the committed offset.
    pub fn new(
        ids: (u64, u64),
        start_position: Position,
        next_offset: Option<u64>,
        found: CommitMetadata,
    ) -> OwnedPartition {
        OwnedPartition {
            topic_id: ids.0,
            partition_id: ids.1,
            start_position,
            next_offset,
            delivered_end_offset: None,
            state: ReadState::Reading,
            delivery_counter: DeliveryCounter::taken_over(next_offset.unwrap_or(0), found),
            failure_reason: None,
            since_us: None,
        }
    }

    /// When reading resumes, if the partition is backing off.
    pub fn resumes_at(&self) -> Option<Instant> {
        match self.state {
            ReadState::BackingOffUntil(due) => Some(due),
            ReadState::Reading | ReadState::Paused => None,
        }
    }
}
