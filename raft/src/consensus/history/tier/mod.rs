//! Tiered storage: copies of history files in a bucket, so that replicas need not keep theirs.
//!
//! | module | job |
//! |---|---|
//! | `store` | the calls to the bucket, each with a timeout |
//! | `upload` | the leader's manifest change: Prepare, put, read back, Commit |
//! | `evict` | each replica drops its copies of uploaded history files |
//! | `read`, `cache` | reads of evicted files, from a peer or the bucket |
//! | `repair` | finds missing and altered objects, and restores their files and damaged local copies |
//! | `sweep` | deletes the objects that no manifest names |
//! | `status` | local and remote bytes |
//!
//! Invariants:
//! * The manifest names an object only after the object was read back with the right hash.
//! * An uploaded history file is complete without a local copy. A replica therefore stores no record of its evictions.
//! * Only an upload waits for the bucket while it holds a lock that others need, and that is its partition's `change_lock`.

mod cache;
mod evict;
mod read;
mod repair;
mod status;
mod store;
mod sweep;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

pub use evict::LocalRetention;
pub use status::TierStatus;
pub use sweep::Swept;

pub(super) use repair::run as repair;

use super::{History, StepError};
use crate::bucket::{Bucket, BucketError};
use crate::consensus::Groups;
use crate::journal::LogPos;
use crate::journal::history::FileHash;
use store::Store;

/// The most uploads of a node at once. Each holds a few ranges in memory.
const MAX_CONCURRENT_UPLOADS: usize = 4;
/// The most uploaded history files that a node repairs at once.
const MAX_CONCURRENT_REPAIRS: usize = 2;

/// How a node uses its bucket.
#[derive(Debug, Clone)]
pub struct TierConfig {
    /// The most memory for remote reads, loads in flight included.
    pub cache_bytes: u64,
    /// The length of one request and one entry of the cache, before it is extended to the end of a batch. At most a quarter of the cache counts.
    pub range_bytes: u64,
    /// 0 is no limit.
    pub upload_bytes_per_second: u64,
    /// How long a call may take; for a put, how long without progress.
    pub timeout: Duration,
}

impl Default for TierConfig {
    fn default() -> Self {
        Self {
            cache_bytes: 128 << 20,
            range_bytes: 1 << 20,
            upload_bytes_per_second: 0,
            timeout: Duration::from_secs(30),
        }
    }
}

/// A node's counters since its start, and the size of its cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TierCounts {
    pub uploaded_bytes: u64,
    /// Includes the bytes that uploads and checks read back.
    pub downloaded_bytes: u64,
    pub evicted_bytes: u64,
    pub deleted_objects: u64,
    /// The calls that were refused, failed or timed out.
    pub failed_calls: u64,
    pub cache_hits: u64,
    /// The ranges that were loaded, for a reader or ahead of one.
    pub cache_misses: u64,
    pub cached_bytes: u64,
    /// The bytes that were loaded, and dropped before anybody read them.
    pub unread_bytes: u64,
    /// The ranges that wait for their load.
    pub queued_ranges: u64,
}

/// Why work with the bucket failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    #[error("this node has no bucket")]
    NoBucket,
    #[error("object {object}: {cause}")]
    Bucket { object: String, cause: BucketError },
    #[error("object {object}: it is not the file that was uploaded")]
    Altered { object: String },
    /// Its name has a log id that the partition's log never had.
    #[error("object {object} was uploaded by another cluster")]
    Foreign { object: String },
    #[error(transparent)]
    Step(#[from] StepError),
    /// This replica's own files.
    #[error("{0}")]
    Local(String),
}

impl From<std::io::Error> for TierError {
    fn from(error: std::io::Error) -> Self {
        Self::Local(error.to_string())
    }
}

/// The bucket and the limits that a node's replicas share.
pub(super) struct NodeTier {
    store: RwLock<Arc<Store>>,
    upload_permits: Semaphore,
    repair_permits: Semaphore,
    /// The directories of deleted partitions.
    garbage: sweep::Garbage,
}

impl Default for NodeTier {
    fn default() -> Self {
        let store = Store::new(None, &TierConfig::default(), Arc::default());
        Self {
            store: RwLock::new(Arc::new(store)),
            upload_permits: Semaphore::new(MAX_CONCURRENT_UPLOADS),
            repair_permits: Semaphore::new(MAX_CONCURRENT_REPAIRS),
            garbage: sweep::Garbage::default(),
        }
    }
}

impl NodeTier {
    fn store(&self) -> Arc<Store> {
        Arc::clone(&self.store.read())
    }
}

/// One replica's findings about objects and peers since it opened.
#[derive(Default)]
pub(super) struct ReplicaTier {
    /// By file and upload.
    faults: Mutex<BTreeMap<(FileHash, LogPos), repair::Fault>>,
    /// The files whose objects a peer has asked to be checked.
    to_check: Mutex<BTreeSet<FileHash>>,
    /// The files whose objects have turned out bad, or good again, and of which the peers have not been told.
    unreported: Mutex<BTreeSet<FileHash>>,
    pub repair_wake: Arc<Notify>,
    /// Why the last repair failed; empty if it did not.
    pub repair_error: Mutex<String>,
    /// Why the last load from the bucket failed, and when.
    read_failure: Mutex<Option<(String, Instant)>>,
    skipped_peers: read::SkippedPeers,
    /// The log's end at this replica's first sweep. No entry of an earlier term comes after it.
    first_swept_at: OnceLock<LogPos>,
    garbage: sweep::Garbage,
}

impl Groups {
    /// Gives this node's replicas their bucket, with an empty cache.
    pub fn set_bucket(&self, bucket: Arc<dyn Bucket>, config: TierConfig) {
        let mut store = self.history.tier.store.write();
        *store = Arc::new(Store::new(Some(bucket), &config, Arc::clone(&store.counts)));
    }

    pub fn tier_counts(&self) -> TierCounts {
        let store = self.history.tier.store();
        let (cached_bytes, queued_ranges) = store.cache.usage();
        let counts = *store.counts.lock();
        TierCounts {
            cached_bytes,
            queued_ranges,
            ..counts
        }
    }
}

impl History<'_> {
    /// What the whole node has read from buckets.
    pub fn downloaded_bytes(&self) -> u64 {
        self.tier_store().counts.lock().downloaded_bytes
    }

    fn tier_store(&self) -> Arc<Store> {
        self.state.node.tier.store()
    }
}
