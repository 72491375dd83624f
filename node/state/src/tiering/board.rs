//! What the tiering task shares with requests and metrics. It is in memory.

use super::{ownership::Ownership, store::ObjectBucket};
use crate::config::Settings;
use imprint_proto::ids::GroupId;
use imprint_raft::bucket::Bucket;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
};
use tokio::time::Instant;

/// The requests to buckets since the node's start, without the retries of `object_store`.
#[derive(Debug, Default)]
pub struct Requests {
    pub get: AtomicU64,
    pub put: AtomicU64,
    pub list: AtomicU64,
    pub delete: AtomicU64,
}

#[derive(Debug, Default)]
pub struct Board {
    pub ownership: Arc<Ownership>,
    pub requests: Arc<Requests>,
    /// A simulation's bucket, which stands for every URL.
    simulated: OnceLock<Arc<dyn Bucket>>,
    is_held: AtomicBool,
    /// Since when the closed segments of a partition that this node leads have waited without any being uploaded.
    waiting_since: Mutex<BTreeMap<GroupId, Instant>>,
}

impl Board {
    pub fn simulate(&self, bucket: Arc<dyn Bucket>) {
        self.simulated.get_or_init(|| bucket);
    }

    /// A client of the bucket. It reads the credentials and connects at its first request.
    pub fn open(&self, url: &str, settings: &Settings) -> Arc<dyn Bucket> {
        match self.simulated.get() {
            Some(bucket) => Arc::clone(bucket),
            None => Arc::new(ObjectBucket::new(url, settings, Arc::clone(&self.requests))),
        }
    }

    /// Whether this node was restored from a copy, and the controller may not have paused tiering yet.
    pub fn is_held(&self) -> bool {
        self.is_held.load(SeqCst)
    }

    pub fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, SeqCst);
    }

    /// Replaces the set of partitions that wait for an upload. One that was already waiting keeps its time.
    pub fn set_waiting(&self, groups: &[GroupId]) {
        let mut since = self.waiting_since.lock();
        let before = std::mem::take(&mut *since);
        for group in groups {
            since.insert(
                *group,
                before.get(group).copied().unwrap_or_else(Instant::now),
            );
        }
    }

    pub fn note_upload(&self, group: GroupId) {
        self.waiting_since.lock().remove(&group);
    }

    pub fn waiting_since(&self, group: GroupId) -> Option<Instant> {
        self.waiting_since.lock().get(&group).copied()
    }
}
