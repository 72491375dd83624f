//! What the tiering task shares with requests and metrics. It is in memory.

use super::store::ObjectBucket;
use crate::config::Settings;
use imprint_proto::ids::GroupId;
use imprint_raft::bucket::Bucket;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};
use tokio::time::Instant;

/// The uploads of a partition that this node leads.
#[derive(Debug, Clone, Default)]
pub(crate) struct Uploads {
    /// Since when closed segments have waited without any being uploaded.
    pub waiting_since: Option<Instant>,
    /// Why the last attempt failed, until one succeeds.
    pub failure: Option<String>,
}

#[derive(Debug, Default)]
pub(crate) struct Board {
    /// A simulation's bucket, which stands for every URL.
    simulated: OnceLock<Arc<dyn Bucket>>,
    is_held: AtomicBool,
    uploads: Mutex<BTreeMap<GroupId, Uploads>>,
}

impl Board {
    pub fn simulate(&self, bucket: Arc<dyn Bucket>) {
        self.simulated.get_or_init(|| bucket);
    }

    /// A client of the bucket. It reads the credentials and connects at its first request.
    pub fn open(&self, url: &str, settings: &Settings) -> Arc<dyn Bucket> {
        match self.simulated.get() {
            Some(bucket) => Arc::clone(bucket),
            None => Arc::new(ObjectBucket::new(url, settings)),
        }
    }

    /// Whether this node was restored from a copy, and the controller may not have paused tiering yet.
    pub fn is_held(&self) -> bool {
        self.is_held.load(SeqCst)
    }

    pub fn set_held(&self, is_held: bool) {
        self.is_held.store(is_held, SeqCst);
    }

    pub fn update(&self, group: GroupId, change: impl FnOnce(&mut Uploads)) {
        change(self.uploads.lock().entry(group).or_default());
    }

    pub fn uploads(&self, group: GroupId) -> Uploads {
        self.uploads.lock().get(&group).cloned().unwrap_or_default()
    }

    pub fn forget(&self, group: GroupId) {
        self.uploads.lock().remove(&group);
    }
}
