//! What the compaction task shares with requests and metrics. It is in memory, and only for partitions that this node leads.

use crate::config::{Settings, keys};
use imprint_proto::ids::GroupId;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::atomic::AtomicU64, time::Duration};
use tokio::time::Instant;

pub const IN_BUCKET: &str =
    "the partition has segments in the bucket; retention or a trim must delete them first";

/// The bytes that a pass has read, and an estimate of all that it will read.
#[derive(Debug, Clone, Copy, Default)]
pub struct Progress {
    pub done: u64,
    pub total: u64,
}

/// The compaction of one partition.
#[derive(Debug, Clone, Default)]
pub struct Status {
    /// An operator wants the offsets below this compacted, whatever the dirty ratio.
    pub requested: u64,
    /// Since when a pass has been waiting or running.
    pub due_since: Option<Instant>,
    /// A pass is due, and cannot run because of [`IN_BUCKET`].
    pub is_blocked: bool,
    pub pass: Option<Progress>,
}

#[derive(Debug, Default)]
pub struct Board {
    partitions: Mutex<BTreeMap<GroupId, Status>>,
    /// Until then a backup pauses compaction on this node.
    paused_until: Mutex<Option<Instant>>,
    /// The node runs with `storage.pause_cleanup`.
    is_held: bool,
    pub passes: AtomicU64,
    pub failures: AtomicU64,
    pub read_bytes: AtomicU64,
    pub removed_records: AtomicU64,
    pub compression_saved_bytes: AtomicU64,
}

impl Board {
    pub fn new(settings: &Settings) -> Self {
        Self {
            is_held: settings.get(keys::STORAGE_PAUSE_CLEANUP),
            ..Self::default()
        }
    }

    /// Replaces any earlier pause.
    pub fn pause_for(&self, pause: Duration) {
        *self.paused_until.lock() = Some(Instant::now() + pause);
    }

    pub fn is_paused(&self) -> bool {
        let until = *self.paused_until.lock();
        until.is_some_and(|until| Instant::now() < until)
    }

    /// Why this node rewrites no files now, if it does not.
    pub fn why_held(&self) -> Option<&'static str> {
        match self.is_held {
            true => Some("the node has storage.pause_cleanup"),
            false => self.is_paused().then_some("a backup is running"),
        }
    }

    pub fn update<T>(&self, group: GroupId, change: impl FnOnce(&mut Status) -> T) -> T {
        change(self.partitions.lock().entry(group).or_default())
    }

    /// Whether a pass over the partition is running, or will once it has its turn.
    pub fn awaits_pass(&self, group: GroupId) -> bool {
        let partitions = self.partitions.lock();
        partitions
            .get(&group)
            .is_some_and(|status| status.due_since.is_some() && !status.is_blocked)
    }

    pub fn all(&self) -> BTreeMap<GroupId, Status> {
        self.partitions.lock().clone()
    }

    pub fn retain(&self, keep: impl Fn(GroupId) -> bool) {
        self.partitions.lock().retain(|group, _| keep(*group));
    }
}
