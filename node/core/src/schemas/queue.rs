//! The order in which requests parse and compare schemas, so that one subject's cannot hold up the others.

use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard, Semaphore};

/// For small schemas, and again for large ones. A large one may take a second and tens of megabytes.
const PARSES_AT_A_TIME: usize = 2;
const SMALL_BYTES: usize = 64 << 10;

/// A lock for each subject that has a request in flight.
#[derive(Default)]
pub(super) struct SubjectLocks(Mutex<BTreeMap<String, Weak<AsyncMutex<()>>>>);

impl SubjectLocks {
    pub async fn lock(&self, subject: &str) -> OwnedMutexGuard<()> {
        self.mutex_of(subject).lock_owned().await
    }

    fn mutex_of(&self, subject: &str) -> Arc<AsyncMutex<()>> {
        let mut all = self.0.lock();
        all.retain(|_, mutex| mutex.strong_count() > 0);
        let mutex = all.get(subject).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(subject.to_owned(), Arc::downgrade(&mutex));
        mutex
    }
}

pub(super) struct ParseQueue {
    subjects: SubjectLocks,
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl ParseQueue {
    pub fn new() -> Self {
        let permits = || Arc::new(Semaphore::new(PARSES_AT_A_TIME));
        Self {
            subjects: SubjectLocks::default(),
            small: permits(),
            large: permits(),
        }
    }

    /// Waits for a permit to work on `bytes` of schemas. A subject has or awaits one permit at a time.
    pub async fn admit(&self, subject: &str, bytes: usize) -> impl Send + use<> {
        let lock = self.subjects.lock(subject).await;
        let permits = if bytes <= SMALL_BYTES {
            &self.small
        } else {
            &self.large
        };
        (Arc::clone(permits).acquire_owned().await, lock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn neither_a_busy_subject_nor_large_schemas_hold_up_another_subject() {
        let queue = ParseQueue::new();
        let admit = |subject, bytes| queue.admit(subject, bytes).now_or_never();
        let running = [admit("a", 1 << 20), admit("b", 1 << 20), admit("c", 1)];
        assert!(running.iter().all(Option::is_some));
        let mut waiting = Box::pin(queue.admit("c", 1));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(admit("d", 1 << 20).is_none());
        assert!(admit("d", 1).is_some());
        drop(running);
        assert!(waiting.now_or_never().is_some());
    }
}
