//! What a consumer group or a queue still needs of a partition.
//!
//! Lag, the count of removed work, trims, resets, deletions and the switch of a link all ask here.

use crate::queues::Queue;
use std::ops::Range;

/// How far a reader has come.
#[derive(Clone, Copy)]
pub enum Progress<'a> {
    /// It needs all from this offset on: a group's committed one, or the log's start when a queue was given the topic.
    From(u64),
    /// Also needs what is delayed, in flight, waiting for a retry or a dead letter, or kept.
    Queue(&'a Queue),
}

impl Progress<'_> {
    pub fn first_needed(self) -> u64 {
        match self {
            Self::From(offset) => offset,
            Self::Queue(queue) => queue.first_needed(),
        }
    }

    /// How many of these offsets it needs.
    pub fn needs(self, offsets: Range<u64>) -> u64 {
        match self {
            Self::From(first) => offsets.end.saturating_sub(first.max(offsets.start)),
            Self::Queue(queue) => queue.needs(offsets),
        }
    }

    /// How many finished offsets a move to `offset` replays, and how many needed ones it skips.
    pub fn effect_of_move(self, offset: u64, log_start: u64) -> (u64, u64) {
        let rest = offset..u64::MAX;
        (
            rest.end - rest.start - self.needs(rest),
            self.needs(log_start..offset),
        )
    }
}
