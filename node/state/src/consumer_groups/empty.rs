//! The groups that have neither members nor offsets.
//!
//! From logical version 6 they stay until the coordinator's sweep, as in Kafka. They only borrow free space: no limit counts
//! them, and the oldest are deleted as soon as another group needs their bytes.

use std::{collections::BTreeSet, time::Duration};

/// The interval of Kafka's sweep.
pub const KEEP_EMPTY_FOR: Duration = Duration::from_secs(600);

/// An index, which no snapshot stores.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct EmptyGroups {
    /// The stamp of each group's last use, and its name.
    by_age: BTreeSet<(u64, String)>,
    bytes: u64,
}

impl EmptyGroups {
    pub fn insert(&mut self, name: &str, active_us: u64, bytes: u64) {
        self.by_age.insert((active_us, name.to_owned()));
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub fn remove(&mut self, name: &str, active_us: u64, bytes: u64) {
        self.by_age.remove(&(active_us, name.to_owned()));
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// The oldest group, unless all fit in `free_bytes`.
    pub fn next_to_evict(&self, free_bytes: u64) -> Option<String> {
        let oldest = self.by_age.first().filter(|_| self.bytes > free_bytes);
        oldest.map(|(_, name)| name.clone())
    }
}
