//! Marks the files that a start must find: the manifest of a Raft group with history, and the write-ahead log of logical version 8.
//!
//! A mark is a record of its own kind that decodes to a no-op, and the marks are kept beside the state. A Raft group's lasts until it is dropped.

use std::collections::BTreeSet;

use super::{Record, StateLog};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FileMarks {
    /// The ids of the Raft groups that have history.
    pub groups: BTreeSet<u64>,
    pub has_wal_of_version_8: bool,
}

impl FileMarks {
    pub(super) fn add(&mut self, other: &Self) {
        self.groups.extend(&other.groups);
        self.has_wal_of_version_8 |= other.has_wal_of_version_8;
    }

    /// Removes the mark of a Raft group that `record` drops.
    pub(super) fn forget_if_dropped(&mut self, record: &Record) {
        if let Record::Dropped { group } = record {
            self.groups.remove(group);
        }
    }
}

impl StateLog {
    /// Lets the journals append changes to their manifests. Binaries before logical version 7 can't read those.
    pub fn append_to_manifests(&self) {
        let _ = self.manifest_changes.set(());
    }

    pub(crate) fn appends_to_manifests(&self) -> bool {
        self.manifest_changes.get().is_some()
    }

    /// Whether the Raft group is durably marked as having history.
    pub(crate) fn has_history(&self, group: u64) -> bool {
        self.inner.lock().file_marks.groups.contains(&group)
    }

    pub(super) fn has_wal_of_version_8(&self) -> bool {
        self.inner.lock().file_marks.has_wal_of_version_8
    }

    /// Adds a mark to the next flush. False if it is durable already.
    pub(crate) fn queue_history_mark(&self, group: u64) -> bool {
        let mut inner = self.inner.lock();
        let is_new = !inner.file_marks.groups.contains(&group);
        if is_new {
            inner.queued_file_marks.groups.insert(group);
        }
        is_new
    }
}
