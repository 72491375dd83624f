//! Disk calls that hang, and how a loop over replicas gets past them.
//!
//! A blocking call can't be cancelled, so its job goes on. The loop only stops waiting for it, and leaves that replica out until the
//! call has returned.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::timeout;

use super::{Io, PendingChange, offloaded};

/// A call hangs once it has been in flight for this long.
const HANGS_AFTER: Duration = Duration::from_secs(5);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// With more replicas than this hanging, it is the whole disk that does, and further jobs would only use up the threads.
pub const MAX_HANGING_REPLICAS: usize = 32;

impl Io {
    /// The calls that hang.
    pub(crate) fn hanging_calls(&self) -> Vec<PendingChange> {
        self.watch.pending_for(HANGS_AFTER)
    }

    /// A call on `dir`, or on anything in it, that hangs.
    pub(crate) fn hanging_call_in(&self, dir: &Path) -> Option<PendingChange> {
        let mut calls = self.hanging_calls().into_iter();
        calls.find(|call| call.path.starts_with(dir))
    }
}

impl PendingChange {
    /// For operators, after the replica's name.
    pub(crate) fn hang(&self) -> String {
        let (seconds, what, path) = (self.pending.as_secs(), self.what, self.path.display());
        format!("has waited {seconds} s for a disk call ({what} of {path})")
    }
}

/// Waits for `work`, unless `hangs` says that one of its replica's calls does, now or later.
pub async fn unless_hanging<T>(
    hangs: impl Fn() -> bool,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut work = std::pin::pin!(work);
    while !hangs() {
        if let Ok(done) = timeout(CHECK_INTERVAL, &mut work).await {
            return Some(done);
        }
    }
    None
}

/// Gives each item to `visit`, which may block. One job does that, and another takes over the rest whenever it takes long. So the
/// last visits may still run when this returns.
pub(crate) async fn visit_each<T: Send + 'static>(
    io: &Io,
    items: Vec<T>,
    visit: impl Fn(T) + Send + Sync + 'static,
) {
    let shared = Arc::new((Mutex::new(VecDeque::from(items)), visit));
    let left = || shared.0.lock().len();
    let hanging_dirs = || {
        let calls = io.hanging_calls();
        BTreeSet::from_iter(calls.iter().map(|call| call.path.parent())).len()
    };
    while left() > 0 && hanging_dirs() <= MAX_HANGING_REPLICAS {
        let own = Arc::clone(&shared);
        let job = offloaded(io, move || {
            let next = || own.0.lock().pop_front();
            std::iter::from_fn(next).for_each(&own.1);
        });
        let (mut job, mut before) = (std::pin::pin!(job), usize::MAX);
        while std::mem::replace(&mut before, left()) != before {
            if timeout(CHECK_INTERVAL, &mut job).await.is_ok() {
                return;
            }
        }
    }
}
