//! The rate limits that keep a node's jobs over whole logs from taking its disk from the clients.

use imprint_node_base::{
    access::rate::{Bucket, Rate},
    config::{Settings, keys},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// A limit that was unused admits this many seconds' worth at once, so that small jobs never wait.
const BURST_SECONDS: u64 = 2;

pub(crate) struct ReadLimits {
    /// All verifications share it, of replicas and of mirrors.
    pub verify: Arc<ReadLimit>,
    /// Adoption is as slow as the work that it prepares: compaction and compression, or else uploads.
    pub adoption_to_compact: ReadLimit,
    pub adoption_to_upload: ReadLimit,
}

impl ReadLimits {
    pub fn new(settings: &Settings) -> Self {
        let limit = |key| ReadLimit::new(settings.get(key));
        Self {
            verify: Arc::new(limit(keys::STORAGE_VERIFY_BYTES_PER_SECOND)),
            adoption_to_compact: limit(keys::COMPACTION_BYTES_PER_SECOND),
            adoption_to_upload: limit(keys::TIER_UPLOAD_BYTES_PER_SECOND),
        }
    }
}

pub(crate) struct ReadLimit {
    /// `None`: no limit.
    rate: Option<Rate>,
    bucket: Mutex<Bucket>,
}

impl ReadLimit {
    /// 0 sets no limit.
    pub fn new(per_second: u64) -> Self {
        let burst = per_second.saturating_mul(BURST_SECONDS);
        Self {
            rate: (per_second > 0).then_some(Rate { per_second, burst }),
            bucket: Mutex::default(),
        }
    }

    /// Counts a read, and returns how long to pause before the next one.
    pub fn charge(&self, bytes: u64) -> Option<Duration> {
        let (rate, mut bucket) = (self.rate?, self.bucket.lock());
        let now = Instant::now();
        bucket.charge(bytes, rate, now);
        bucket.delay(rate, now)
    }

    /// How long until the next read may begin; `None` if it may now.
    pub fn delay(&self) -> Option<Duration> {
        self.charge(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_free_and_then_all_readers_share_the_rate() {
        let (limit, began) = (ReadLimit::new(1000), Instant::now());
        assert_eq!(limit.charge(1999), None);
        let read = async || {
            for _ in 0..10 {
                tokio::time::sleep(limit.charge(500).unwrap_or_default()).await;
            }
        };
        tokio::join!(read(), read());
        assert_eq!(began.elapsed().as_secs(), 10);
        assert_eq!(ReadLimit::new(0).charge(u64::MAX), None);
    }
}
