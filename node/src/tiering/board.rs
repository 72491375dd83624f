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

/// What a node does for tiered storage, and the compression that precedes an upload or stands alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    Claim,
    Release,
    Upload,
    Evict,
    Sweep,
    Compress,
}

impl Work {
    /// The work that needs the bucket.
    pub const ALL: [Self; 5] = [
        Self::Claim,
        Self::Release,
        Self::Upload,
        Self::Evict,
        Self::Sweep,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Release => "release",
            Self::Upload => "upload",
            Self::Evict => "evict",
            Self::Sweep => "delete",
            Self::Compress => "compress",
        }
    }

    /// Completes "cannot".
    pub fn verb(self) -> &'static str {
        match self {
            Self::Claim => "prove that this cluster owns its objects",
            Self::Release => "delete older claims",
            Self::Upload => "upload",
            Self::Evict => "drop local copies of uploaded files",
            Self::Sweep => "delete unneeded objects",
            Self::Compress => "compress closed segments",
        }
    }
}

/// The requests to buckets since the node's start, without the retries of `object_store`.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub get: AtomicU64,
    pub put: AtomicU64,
    pub list: AtomicU64,
    pub delete: AtomicU64,
}

#[derive(Debug, Default)]
pub(crate) struct Board {
    pub ownership: Arc<Ownership>,
    pub requests: Arc<Requests>,
    /// A simulation's bucket, which stands for every URL.
    simulated: OnceLock<Arc<dyn Bucket>>,
    is_held: AtomicBool,
    /// Since when the closed segments of a partition that this node leads have waited without any being uploaded.
    waiting_since: Mutex<BTreeMap<GroupId, Instant>>,
    /// Why the last attempt failed, until one succeeds. Work for the whole cluster has the controller's id.
    failures: Mutex<BTreeMap<(GroupId, Work), String>>,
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

    pub fn set_waiting(&self, group: GroupId, is_waiting: bool) {
        let mut since = self.waiting_since.lock();
        match is_waiting {
            true => _ = since.entry(group).or_insert_with(Instant::now),
            false => _ = since.remove(&group),
        }
    }

    pub fn waiting_since(&self, group: GroupId) -> Option<Instant> {
        self.waiting_since.lock().get(&group).copied()
    }

    pub fn note(&self, work: Work, group: GroupId, failure: Option<String>) {
        let mut failures = self.failures.lock();
        match failure {
            Some(failure) => _ = failures.insert((group, work), failure),
            None => _ = failures.remove(&(group, work)),
        }
    }

    /// The end of a sentence about the first work with the bucket that fails for this group.
    pub fn failure(&self, group: GroupId) -> Option<String> {
        let failures = self.failures.lock();
        let ((_, work), why) = failures
            .range((group, Work::Claim)..=(group, Work::Sweep))
            .next()?;
        Some(format!("cannot {}: {why}", work.verb()))
    }

    pub fn fails(&self, work: Work, group: GroupId) -> bool {
        self.failures.lock().contains_key(&(group, work))
    }

    /// The first group for which the work fails, and why.
    pub fn first_failure(&self, work: Work) -> Option<(GroupId, String)> {
        let failures = self.failures.lock();
        let ((group, _), why) = failures.iter().find(|(key, _)| key.1 == work)?;
        Some((*group, why.clone()))
    }

    /// For how many groups the work fails.
    pub fn failing(&self, work: Work) -> usize {
        self.failures
            .lock()
            .keys()
            .filter(|key| key.1 == work)
            .count()
    }

    /// For a partition that this node no longer has.
    pub fn forget(&self, work: Work, group: GroupId) {
        self.note(work, group, None);
        if work == Work::Upload {
            self.set_waiting(group, false);
        }
    }
}
