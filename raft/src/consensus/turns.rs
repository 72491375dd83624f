//! Locks for opening, closing and dropping replicas: one per Raft group, and an exclusive one for shutdown.
//!
//! One lock for the node would be too slow: after a crash every open syncs its files, and a node may have thousands of
//! replicas.

use tokio::sync::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Groups share this many turns, so that ids that come and go leave nothing behind.
const TURNS: u64 = 64;

/// See the module's text.
#[derive(Debug)]
pub(super) struct Turns {
    all: RwLock<()>,
    shared: Vec<Mutex<()>>,
}

/// Held while a replica changes.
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
    /// The turn to change the replica of one group.
    pub async fn of(&self, group: u64) -> Turn<'_> {
        let all = self.all.read().await;
        // Below the number of turns, which fits.
        let shared = &self.shared[(group % TURNS) as usize];
        (all, shared.lock().await)
    }

    /// The turn to stop all of them.
    pub async fn of_all(&self) -> RwLockWriteGuard<'_, ()> {
        self.all.write().await
    }
}
