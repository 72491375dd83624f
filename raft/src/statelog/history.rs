//! Marks the Raft groups that have history, so that a start takes a missing manifest for damage.
//!
//! [`Record`] and `GroupState` are released and can't grow, so a mark is a record of its own kind that decodes to a no-op, and the
//! marks are kept beside the state. A mark lasts until its Raft group is dropped.

use std::collections::BTreeSet;

use super::{Record, StateLog};

/// The ids of the Raft groups that have history, and possibly [`WAL_OF_VERSION_8`].
pub(crate) type HistoryMarks = BTreeSet<u64>;

/// The node's own mark, which is kept in the same way: its write-ahead log has the format of logical version 8. No Raft group has this id.
pub(super) const WAL_OF_VERSION_8: u64 = u64::MAX;

/// Removes the mark of a Raft group that `record` drops.
pub(super) fn forget_if_dropped(marks: &mut HistoryMarks, record: &Record) {
    if let Record::Dropped { group } = record {
        marks.remove(group);
    }
}

impl StateLog {
    /// Lets the journals append changes to their manifests. Binaries before logical version 7 can't read those.
    #[doc(hidden)]
    pub fn append_to_manifests(&self) {
        let _ = self.manifest_changes.set(());
    }

    pub(crate) fn appends_to_manifests(&self) -> bool {
        self.manifest_changes.get().is_some()
    }

    /// Whether the Raft group is durably marked as having history.
    pub(crate) fn has_history(&self, group: u64) -> bool {
        self.inner.lock().history_marks.contains(&group)
    }

    pub(super) fn has_wal_of_version_8(&self) -> bool {
        self.inner.lock().history_marks.contains(&WAL_OF_VERSION_8)
    }

    /// Adds a mark to the next flush. False if it is durable already.
    pub(crate) fn queue_history_mark(&self, group: u64) -> bool {
        let mut inner = self.inner.lock();
        let is_new = !inner.history_marks.contains(&group);
        if is_new {
            inner.queued_history_marks.insert(group);
        }
        is_new
    }
}
