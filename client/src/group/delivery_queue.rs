//! Round-robin delivery across partitions, each with at most one buffered reply.
//!
//! A reply may hold thousands of messages, and handlers may be slow. So each partition gets a time slice, after which the next
//! partition with messages is served. Order within a partition is kept.

use super::received::{BufferedReply, Received};
use crate::partition::TopicPartition;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// A partition's time slice: long enough to make switching cheap, short enough not to starve other partitions.
const TIME_SLICE: Duration = Duration::from_millis(100);

/// The queue of replies being delivered.
#[derive(Debug, Default)]
pub(super) struct DeliveryQueue {
    /// Messages are delivered from the front reply.
    replies: VecDeque<BufferedReply>,
    /// When the current time slice began; `None` until `slice_expired` starts it.
    slice_started_at: Option<Instant>,
}

impl DeliveryQueue {
    pub fn add(&mut self, reply: BufferedReply) {
        self.replies.push_back(reply);
    }

    /// The next message, without removing it. Discards exhausted replies first.
    pub fn peek(&mut self) -> Option<&Received> {
        while self.replies.front_mut()?.peek().is_none() {
            self.replies.pop_front();
            self.slice_started_at = None;
        }
        self.replies.front_mut()?.peek()
    }

    /// Takes the next message of the front reply. Never moves on to another partition.
    pub fn pop(&mut self) -> Option<Received> {
        self.replies.front_mut()?.pop()
    }

    /// Drops a partition's buffered reply.
    pub fn forget(&mut self, partition: &TopicPartition) {
        self.replies.retain(|reply| reply.partition != *partition);
    }

    /// Whether the current time slice has ended. The first call in a slice starts its clock.
    pub fn slice_expired(&mut self) -> bool {
        !self.replies.is_empty()
            && self
                .slice_started_at
                .get_or_insert_with(Instant::now)
                .elapsed()
                >= TIME_SLICE
    }

    /// Moves the front reply to the back of the queue and begins a new time slice.
    pub fn rotate(&mut self) {
        self.slice_started_at = None;
        if !self.replies.is_empty() {
            self.replies.rotate_left(1);
        }
    }
}
