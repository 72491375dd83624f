//! Locks for opening, closing and dropping replicas: one per Raft group, and an exclusive one for shutdown.
//!
//! One lock for the node would be too slow: after a crash every open syncs its files, and a node may have thousands of
//! replicas.

use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The number of lock stripes. Raft groups share them, so that deleted groups leave no locks to clean up.
const LOCK_STRIPES: u64 = 64;

/// Striped locks that serialize opening, closing and dropping each replica.
#[derive(Debug)]
pub(super) struct ReplicaLocks {
    global: RwLock<()>,
    stripes: Vec<Mutex<()>>,
}

/// Held while a replica is opened, closed or dropped.
pub(super) type ReplicaGuard<'a> = (RwLockReadGuard<'a, ()>, MutexGuard<'a, ()>);

impl Default for ReplicaLocks {
    fn default() -> Self {
        Self {
            global: RwLock::default(),
            stripes: (0..LOCK_STRIPES).map(|_| Mutex::default()).collect(),
        }
    }
}

impl ReplicaLocks {
    pub async fn lock_replica(&self, group: u64) -> ReplicaGuard<'_> {
        let all = self.global.read().await;
        // The remainder is below `LOCK_STRIPES`, so the cast is lossless.
        let shared = &self.stripes[(group % LOCK_STRIPES) as usize];
        (all, shared.lock().await)
    }

    /// Locks all replicas, for shutdown.
    pub async fn lock_all(&self) -> RwLockWriteGuard<'_, ()> {
        self.global.write().await
    }
}
