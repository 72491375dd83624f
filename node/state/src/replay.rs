//! Keeps a published state from going back.
//!
//! A replica that is reopened, as after a repair, replays its log into a new state machine. Each state on the way was true once,
//! and may hold a revoked password or a retention limit that has long been raised. So the new machine publishes nothing until it
//! has reached the last entry that an earlier one published.
//!
//! Entries are compared by term, then by index. If a majority has lost its data and the log was cut, the first entry of the new
//! leader therefore ends the wait.

use imprint_raft::{journal::LogPos, planted::Bug};
use parking_lot::Mutex;
use std::sync::Arc;

/// Decides whether one state machine may publish its state.
#[derive(Debug, Default)]
pub(crate) struct ReplayGate {
    /// The last entry of the published state. All machines of one replica share it.
    published: Arc<Mutex<Option<LogPos>>>,
    has_caught_up: bool,
}

impl ReplayGate {
    /// The gate of a new machine with the same observers.
    pub fn fresh(&self) -> Self {
        Self {
            published: Arc::clone(&self.published),
            has_caught_up: false,
        }
    }

    pub fn is_open(&self) -> bool {
        self.has_caught_up || self.published.lock().is_none() || Bug::StateGoesBack.is_planted()
    }

    /// Notes the machine's position. True if it has just caught up, and must publish its state.
    pub fn reach(&mut self, pos: LogPos) -> bool {
        let mut published = self.published.lock();
        if !self.has_caught_up && Some(pos) < *published {
            return false;
        }
        *published = Some(pos);
        !std::mem::replace(&mut self.has_caught_up, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> LogPos {
        LogPos { term, index }
    }

    #[test]
    fn a_replay_is_hidden_until_the_published_entry_or_a_later_term() {
        let mut first = ReplayGate::default();
        // Made before anything is published, as the one that a replica keeps for its next open.
        let mut second = first.fresh();
        assert!(first.is_open() && first.reach(at(1, 1)) && !first.reach(at(2, 9)));
        assert!(!second.reach(at(2, 8)) && !second.is_open());
        assert!(second.reach(at(2, 9)) && second.is_open());
        let mut after_a_cut = second.fresh();
        assert!(!after_a_cut.reach(at(1, 4)) && after_a_cut.reach(at(3, 5)));
    }
}
