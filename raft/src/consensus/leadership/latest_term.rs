//! The latest term that a replica has heard of, and its leader.
//!
//! openraft's core syncs a vote before it publishes its metrics. With a hanging disk, a deposed leader would still call itself the
//! leader and hold its clients' requests. So terms are also noted outside the core. This only routes requests: votes and
//! acknowledgements still wait for the disk.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Metrics;
use crate::consensus::types::Vote;
use crate::planted::Bug;

/// Ordered by term. Within one, a known leader is later than none.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leadership {
    pub term: u64,
    /// A replica id.
    pub leader: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct LatestTerm {
    latest: Mutex<Leadership>,
    /// The term that may have ended unheard ([`super::cut_links`]), or 0.
    doubted: AtomicU64,
    changed: Notify,
}

impl LatestTerm {
    /// Notes the term of a vote that is about to be saved.
    pub(crate) fn note_term(&self, term: u64) {
        self.note(Leadership { term, leader: None });
    }

    pub(crate) fn note_leader(&self, vote: &Vote) {
        let (term, leader) = (vote.leader_id.term, Some(vote.leader_id.voted_for));
        if vote.committed {
            self.note(Leadership { term, leader });
        }
    }

    fn note(&self, heard: Leadership) {
        let mut latest = self.latest.lock();
        if heard > *latest && !Bug::DeposedLeaderWaitsForDisk.is_planted() {
            *latest = heard;
            drop(latest);
            self.changed.notify_waiters();
        }
    }

    /// Sets the term whose leader is in doubt. True if that is a change.
    pub(super) fn doubt(&self, term: Option<u64>) -> bool {
        let term = term.unwrap_or(0);
        let is_change = self.doubted.swap(term, SeqCst) != term;
        if is_change {
            self.changed.notify_waiters();
        }
        is_change
    }

    fn is_doubted(&self, term: u64) -> bool {
        term != 0 && self.doubted.load(SeqCst) == term
    }

    /// What was heard, if the metrics don't show it yet. A term that is in doubt has no leader.
    pub(crate) fn ahead_of(&self, metrics: &Metrics) -> Option<Leadership> {
        let (latest, term) = (*self.latest.lock(), metrics.current_term);
        if latest.term <= term && self.is_doubted(term) {
            return Some(Leadership { term, leader: None });
        }
        let names_leader = latest.leader.is_some() && !metrics.vote.committed;
        (latest.term > term || latest.term == term && names_leader).then_some(latest)
    }

    /// Completes at the next change, counted from this call.
    pub(crate) fn changed(&self) -> impl Future<Output = ()> {
        self.changed.notified()
    }

    /// Completes once a term after `term` was heard of, or `term` is in doubt.
    pub(crate) async fn passes(&self, term: u64) {
        loop {
            let changed = self.changed();
            if self.latest.lock().term > term || self.is_doubted(term) {
                return;
            }
            changed.await;
        }
    }
}
