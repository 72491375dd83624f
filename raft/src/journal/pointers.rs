//! The journal's log pointers. They change only through the methods here, which assert their order in debug builds.
//!
//! ```text
//! entries:  purged <= last,  synced <= last
//! offsets:  synced_offset <= next_offset
//! ```
//!
//! Two pointers record what the Raft group decided, and may be ahead of this replica's log. `committed` is ahead while the replica
//! lags. `start_offset` never moves back, so it is ahead after a diverged replica is truncated below a trim.

use std::ops::Range;

use imprint_proto::ids::{LogIndex, Offset};

use crate::statelog::{GroupState, LogPos};

/// Where the log starts and ends, and how much of it is synced and committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogPointers {
    purged: Option<LogPos>,
    committed: Option<LogPos>,
    synced: Option<LogPos>,
    last: Option<LogPos>,
    start_offset: Offset,
    synced_offset: Offset,
    next_offset: Offset,
}

fn index(pos: Option<LogPos>) -> Option<LogIndex> {
    pos.map(|pos| LogIndex(pos.index))
}

impl LogPointers {
    /// The pointers after recovery: everything in the log is synced, and nothing after it counts as committed.
    pub fn recovered(kept: &GroupState, last: Option<LogPos>, offsets: Range<Offset>) -> Self {
        let pointers = Self {
            purged: kept.purged,
            committed: kept.marks.committed.max(kept.purged).min(last),
            synced: last,
            last,
            start_offset: offsets.start,
            synced_offset: offsets.end,
            next_offset: offsets.end,
        };
        pointers.validate();
        pointers
    }

    /// The last entry that Raft no longer needs.
    pub fn purged(&self) -> Option<LogPos> {
        self.purged
    }

    /// The last entry known to be committed.
    pub fn committed(&self) -> Option<LogPos> {
        self.committed
    }

    /// The last entry that is durable here.
    pub fn synced(&self) -> Option<LogPos> {
        self.synced
    }

    /// The last entry, or `purged` if the log is empty.
    pub fn last(&self) -> Option<LogPos> {
        self.last
    }

    pub fn start_offset(&self) -> Offset {
        self.start_offset
    }

    /// All data below this offset is durable here.
    pub fn synced_offset(&self) -> Offset {
        self.synced_offset
    }

    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Adds an entry that ends at `next_offset`.
    pub fn append(&mut self, pos: LogPos, next_offset: Offset) {
        let follows = |last: LogPos| last.index + 1 == pos.index && last.term <= pos.term;
        debug_assert!(
            self.last.is_none_or(follows),
            "{pos} does not follow {self:?}"
        );
        debug_assert!(
            self.next_offset <= next_offset,
            "{next_offset} is inside {self:?}"
        );
        (self.last, self.next_offset) = (Some(pos), next_offset);
    }

    /// Notes a completed sync.
    pub fn sync(&mut self, upto: Option<LogPos>, offset: Offset) {
        self.synced = self.synced.max(upto);
        self.synced_offset = self.synced_offset.max(offset);
        self.validate();
    }

    /// Returns whether the commit pointer advanced.
    pub fn commit(&mut self, pos: LogPos) -> bool {
        let before = self.committed;
        self.committed = before.max(Some(pos));
        self.committed > before
    }

    /// Raises the start offset, at most to the end of the log. Returns whether it advanced.
    pub fn trim(&mut self, upto: Offset) -> bool {
        let before = self.start_offset;
        self.start_offset = before.max(upto.min(self.next_offset));
        self.start_offset > before
    }

    /// Raises the purged position. Returns whether it passed the end of the log, which then moves with it.
    pub fn purge(&mut self, upto: LogPos) -> bool {
        let upto = Some(upto);
        debug_assert!(
            index(self.purged) < index(upto),
            "{upto:?} is purged in {self:?}"
        );
        self.purged = upto;
        let passes_end = index(self.last) < index(upto);
        if passes_end {
            (self.last, self.synced) = (upto, self.synced.max(upto));
        }
        self.validate();
        passes_end
    }

    /// Removes everything after `keep`, which ends at `end`.
    pub fn truncate(&mut self, keep: Option<LogPos>, end: Offset) {
        (self.last, self.synced) = (keep, self.synced.min(keep));
        (self.next_offset, self.synced_offset) = (end, self.synced_offset.min(end));
        self.validate();
    }

    /// Starts an empty log at `offset`, for a snapshot.
    pub fn reset(&mut self, offset: Offset) {
        (self.purged, self.synced, self.last) = (None, None, None);
        (self.start_offset, self.synced_offset, self.next_offset) = (offset, offset, offset);
    }

    fn validate(&self) {
        debug_assert!(
            index(self.purged) <= index(self.last),
            "purged after the end: {self:?}"
        );
        debug_assert!(
            index(self.synced) <= index(self.last) && self.synced_offset <= self.next_offset,
            "synced after the end: {self:?}"
        );
    }
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    const FIRST: LogPos = LogPos { term: 1, index: 1 };

    #[test]
    #[should_panic(expected = "synced after the end")]
    fn a_sync_of_truncated_data_is_caught() {
        let mut pointers = LogPointers::default();
        pointers.append(FIRST, Offset(5));
        pointers.truncate(None, Offset(0));
        pointers.sync(None, Offset(5));
    }

    #[test]
    #[should_panic(expected = "purged after the end")]
    fn a_truncation_of_purged_entries_is_caught() {
        let mut pointers = LogPointers::default();
        pointers.purge(FIRST);
        pointers.truncate(None, Offset(0));
    }
}
