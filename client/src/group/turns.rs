//! The replies that are being delivered: one of each partition at most, in turns.
//!
//! A reply may hold thousands of messages, and handling one may take long. So a partition is delivered for
//! a moment, and then the next one that has something, each in its own order.

use super::received::{Pending, Received};
use crate::partition::TopicPartition;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How long a partition has its turn: long beside what changing costs, short beside a caller's patience.
const TURN: Duration = Duration::from_millis(100);

/// See the module's text.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The first one has its turn.
    replies: VecDeque<Pending>,
    /// Since when; `None`: since nobody has asked.
    since: Option<Instant>,
}

impl Turns {
    pub fn add(&mut self, reply: Pending) {
        self.replies.push_back(reply);
    }

    /// The next message, left where it is.
    pub fn peek(&mut self) -> Option<&Received> {
        while self.replies.front_mut()?.peek().is_none() {
            self.replies.pop_front();
            self.since = None;
        }
        self.replies.front_mut()?.peek()
    }

    /// The next message of the partition whose turn it is, if there is one.
    pub fn pop(&mut self) -> Option<Received> {
        self.replies.front_mut()?.pop()
    }

    /// Drops what there is of a partition.
    pub fn forget(&mut self, partition: &TopicPartition) {
        self.replies.retain(|reply| reply.partition != *partition);
    }

    /// Whether the partition whose turn it is has had its time.
    pub fn is_over(&mut self) -> bool {
        !self.replies.is_empty() && self.since.get_or_insert_with(Instant::now).elapsed() >= TURN
    }

    /// The next one's turn begins.
    pub fn pass_on(&mut self) {
        self.since = None;
        if !self.replies.is_empty() {
            self.replies.rotate_left(1);
        }
    }
}
