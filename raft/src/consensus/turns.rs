//! Locks for opening, closing and dropping replicas: one per Raft group, and an exclusive one for shutdown.
//!
//! One lock for the node would be too slow: after a crash every open syncs its files, and a node may have thousands of
//! replicas.

use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The number of lock stripes. Raft groups share them, so that deleted groups leave no locks to clean up.
const TURNS: u64 = 64;

/// Striped locks that serialize opening, closing and dropping each replica.
#[derive(Debug)]
pub(super) struct Turns {
    all: RwLock<()>,
    shared: Vec<Mutex<()>>,
}

/// Held while a replica is opened, closed or dropped.
pub(super) type Turn<'a> = (RwLockReadGuard<'a, ()>, MutexGuard<'a, ()>);

impl Default for Turns {
    fn default() -> Self {
        Self {
            all: RwLock::default(),
            shared: (0..TURNS).map(|_| Mutex::default()).collect(),
        }
    }
}

impl Turns {
    /// Locks the replica of `group`.
    pub async fn of(&self, group: u64) -> Turn<'_> {
        let all = self.all.read().await;
        // The remainder is below `TURNS`, so the cast is lossless.
        let shared = &self.shared[(group % TURNS) as usize];
        (all, shared.lock().await)
    }

    /// Locks all replicas, for shutdown.
    pub async fn of_all(&self) -> RwLockWriteGuard<'_, ()> {
        self.all.write().await
    }
}
