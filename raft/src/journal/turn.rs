//! Keeps pipelined proposals in order: once one is rejected, so are all after it.
//!
//! Otherwise a proposer with several batches in flight could retry a rejected one only after its successors. The appending task
//! enforces the rule when it assigns offsets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A sequencer: numbers the proposals of one pipeline.
#[derive(Debug, Default)]
pub struct Sequencer {
    issued_count: u64,
    appended_count: Arc<AtomicU64>,
}

impl Sequencer {
    /// Assigns the next proposal its sequence number.
    pub fn next_turn(&mut self) -> Sequence {
        let number = self.issued_count;
        self.issued_count += 1;
        Sequence {
            sequence: number,
            appended_count: Arc::clone(&self.appended_count),
        }
    }
}

/// A proposal's sequence number in its pipeline, from a [`Sequencer`].
#[derive(Debug, Clone)]
pub struct Sequence {
    sequence: u64,
    appended_count: Arc<AtomicU64>,
}

impl Sequence {
    /// Whether all earlier proposals of the pipeline are in the log.
    pub(super) fn is_next_in_order(&self) -> bool {
        self.appended_count.load(Ordering::Relaxed) == self.sequence
    }

    /// Records that the proposal is in the log, either just appended or as a duplicate of a stored batch.
    pub(super) fn mark_appended(&self) {
        self.appended_count
            .store(self.sequence + 1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_that_was_passed_over_ends_the_row() {
        let mut row = Sequencer::default();
        let turns: Vec<Sequence> = (0..4).map(|_| row.next_turn()).collect();
        assert!(turns[0].is_next_in_order() && !turns[1].is_next_in_order());
        turns[0].mark_appended();
        assert!(turns[1].is_next_in_order());
        assert!(!turns[2].is_next_in_order(), "the second was never taken");
        assert!(!turns[3].is_next_in_order() && !row.next_turn().is_next_in_order());
    }
}
