//! Byte budgets, which bound the data in flight before anything is queued.
//!
//! A permit for a batch's size is acquired before the proposal and released with its outcome, even if the caller has
//! disconnected. Budgets nest: the connection's and the partition's within the node's. A unary request that does not
//! fit is rejected, so overload shows at once and at the edge. A stream waits, which applies backpressure to its
//! client.
//!
//! A budget that all connections share keeps a reserve for small claims, so that large ones cannot lock them out.

use crate::failure::{Failure, Reason};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};

/// The largest claim that may use a reserve.
const SMALL_CLAIM_BYTES: u64 = 64 << 10;

/// A number of bytes of which some are in use.
#[derive(Debug)]
pub struct Budget {
    limit: u64,
    used: AtomicU64,
    largest_excess: AtomicU64,
    freed: Notify,
    /// What large claims leave free.
    reserve: u64,
    /// The sum of the claims that wait.
    awaited: watch::Sender<u64>,
}

impl Budget {
    pub fn new(limit: u64) -> Arc<Self> {
        Self::with_reserve(limit, 0)
    }

    /// A budget for all connections.
    pub fn shared(limit: u64) -> Arc<Self> {
        Self::with_reserve(limit, limit / 16)
    }

    fn with_reserve(limit: u64, reserve: u64) -> Arc<Self> {
        Arc::new(Self {
            limit,
            reserve,
            awaited: watch::Sender::new(0),
            used: AtomicU64::new(0),
            largest_excess: AtomicU64::new(0),
            freed: Notify::new(),
        })
    }

    pub fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    pub fn limit(&self) -> u64 {
        self.limit
    }

    /// Whether a claim of `bytes` fits now.
    pub fn has_room(&self, bytes: u64) -> bool {
        self.used().saturating_add(self.room_for(bytes)) <= self.limit
    }

    /// What must be free for a claim.
    fn room_for(&self, bytes: u64) -> u64 {
        bytes.saturating_add(if bytes > SMALL_CLAIM_BYTES {
            self.reserve
        } else {
            0
        })
    }

    fn room_for_work(&self, bytes: u64) -> u64 {
        self.room_for(bytes).min(self.limit.div_ceil(2))
    }

    /// Completes once claims wait that what is free does not cover, and over half is in use. Safe to cancel.
    pub async fn until_exhausted(&self) {
        let mut awaited = self.awaited.subscribe();
        let is_short = |bytes: &u64| {
            *bytes > 0
                && self.used() > self.limit / 2
                && self.used() + self.reserve + bytes > self.limit
        };
        drop(awaited.wait_for(is_short).await);
    }

    /// How large a reply should become that holds `own` bytes of this budget, if its size is free to choose.
    ///
    /// Each takes a quarter of what the others leave of the first half. So replies shrink as readers are added, and the second half is
    /// reached only when they are all small.
    pub fn reply_bytes(&self, own: u64) -> u64 {
        let others = self.used().saturating_sub(own);
        ((self.limit / 2).saturating_sub(others) / 4).max(self.limit / 512)
    }

    /// Takes `bytes` if they fit, or if half of the budget is free. Replies leave about half, so a larger claim might never fit.
    /// At most one permit for more than half is granted at a time.
    pub fn take_for_work(self: &Arc<Self>, bytes: u64) -> Option<Permit> {
        let room = self.room_for_work(bytes);
        let permit = self.take_if_free(bytes, room)?;
        if bytes > room {
            self.largest_excess
                .fetch_max(bytes - room, Ordering::Relaxed);
        }
        Some(permit)
    }

    /// As [`Budget::take_for_work`], waiting until it is granted. Safe to cancel.
    pub async fn take_for_work_when_free(self: &Arc<Self>, bytes: u64) -> Permit {
        self.wait_for(bytes, |budget| budget.take_for_work(bytes))
            .await
    }

    /// The most that [`Budget::take_for_work`] has granted beyond half of the budget.
    pub fn largest_excess(&self) -> u64 {
        self.largest_excess.load(Ordering::Relaxed)
    }

    /// Takes `bytes` if they fit. More than the whole budget fits only when nothing is in use, so
    /// that one large request is slow rather than impossible.
    pub fn take(self: &Arc<Self>, bytes: u64) -> Option<Permit> {
        self.take_if_free(bytes, self.room_for(bytes))
    }

    fn take_if_free(self: &Arc<Self>, bytes: u64, room: u64) -> Option<Permit> {
        let fits = |used: u64| {
            let after = used.checked_add(bytes)?;
            (used + room <= self.limit || used == 0).then_some(after)
        };
        self.used
            .try_update(Ordering::Relaxed, Ordering::Relaxed, fits)
            .ok()?;
        Some(Permit {
            budget: Arc::clone(self),
            bytes,
        })
    }

    /// Accounts for bytes that are there already, whether they fit or not.
    pub fn take_anyway(self: &Arc<Self>, bytes: u64) -> Permit {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Permit {
            budget: Arc::clone(self),
            bytes,
        }
    }

    /// As [`Budget::take`], waiting until it fits. Safe to cancel.
    pub async fn take_when_free(self: &Arc<Self>, bytes: u64) -> Permit {
        self.wait_for(bytes, |budget| budget.take(bytes)).await
    }

    /// Waits until some of it is free.
    pub async fn wait_below_limit(self: &Arc<Self>) {
        self.wait_for(1, |budget| (budget.used() < budget.limit).then_some(()))
            .await
    }

    /// Waits until nothing of it is in use.
    pub async fn wait_unused(self: &Arc<Self>) {
        self.wait_for(0, |budget| (budget.used() == 0).then_some(()))
            .await
    }

    async fn wait_for<T>(
        self: &Arc<Self>,
        bytes: u64,
        look: impl Fn(&Arc<Self>) -> Option<T>,
    ) -> T {
        loop {
            // Told of what is freed from here on, so nothing is missed between looking and waiting.
            let freed = self.freed.notified();
            if let Some(found) = look(self) {
                return found;
            }
            let _claim = WaitingClaim::new(self, bytes);
            freed.await;
        }
    }

    fn give_back(&self, bytes: u64) {
        if bytes > 0 {
            self.used.fetch_sub(bytes, Ordering::Relaxed);
            self.freed.notify_waiters();
        }
    }
}

/// Counts in [`Budget::awaited`] until it is dropped.
struct WaitingClaim<'a>(&'a Budget, u64);

impl<'a> WaitingClaim<'a> {
    fn new(budget: &'a Budget, bytes: u64) -> Self {
        budget.awaited.send_modify(|awaited| *awaited += bytes);
        Self(budget, bytes)
    }
}

impl Drop for WaitingClaim<'_> {
    fn drop(&mut self) {
        self.0.awaited.send_modify(|awaited| *awaited -= self.1);
    }
}

/// Bytes of a budget, given back when dropped.
#[derive(Debug)]
pub struct Permit {
    budget: Arc<Budget>,
    bytes: u64,
}

impl Permit {
    /// Makes it fit what came of it: gives back what isn't needed, accounts for what is more.
    pub fn settle(&mut self, bytes: u64) {
        match self.bytes.checked_sub(bytes) {
            Some(surplus) => self.budget.give_back(surplus),
            None => {
                let more = bytes - self.bytes;
                self.budget.used.fetch_add(more, Ordering::Relaxed);
            }
        }
        self.bytes = bytes;
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Keeps this permit for as long as `bytes`, a part of the buffer that it stands for, are in use.
    pub fn lend(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Lent {
            bytes,
            _loan: Arc::clone(self),
        })
    }
}

struct Lent {
    bytes: Bytes,
    _loan: Arc<Permit>,
}

impl AsRef<[u8]> for Lent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.give_back(self.bytes);
    }
}

/// What an append holds until it is answered.
#[derive(Debug)]
pub struct AppendPermit {
    node: Permit,
    partition: Permit,
    connection: Option<Permit>,
}

impl AppendPermit {
    /// Replaces an estimate by the batch's real size.
    pub fn settle(&mut self, bytes: u64) {
        self.node.settle(bytes);
        self.partition.settle(bytes);
        if let Some(connection) = &mut self.connection {
            connection.settle(bytes);
        }
    }
}

/// What an append asks for.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    pub partition_id: u64,
    pub bytes: u64,
    pub connection: Option<&'a Arc<Budget>>,
}

/// The budgets for appends through this node.
#[derive(Debug)]
pub struct AppendBudgets {
    node: Arc<Budget>,
    partition_limit: u64,
    partitions: Mutex<HashMap<u64, Arc<Budget>>>,
}

impl AppendBudgets {
    pub fn new(node_bytes: u64, partition_bytes: u64) -> Self {
        Self {
            node: Budget::shared(node_bytes),
            partition_limit: partition_bytes,
            partitions: Mutex::new(HashMap::new()),
        }
    }

    /// Bytes of batches in flight on this node.
    pub fn used(&self) -> u64 {
        self.node.used()
    }

    pub fn take(&self, wanted: Wanted<'_>) -> Result<AppendPermit, Failure> {
        let Wanted {
            partition_id,
            bytes,
            connection,
        } = wanted;
        let take = |budget: &Arc<Budget>, whose: &dyn Fn() -> String| {
            let permit = budget.take(bytes);
            permit.ok_or_else(|| refusal(bytes, budget.limit(), &whose()))
        };
        let this_connection = || "this connection".to_string();
        Ok(AppendPermit {
            connection: connection
                .map(|budget| take(budget, &this_connection))
                .transpose()?,
            partition: take(&self.partition(partition_id), &|| {
                format!("partition {partition_id}")
            })?,
            node: take(&self.node, &|| "this node".to_string())?,
        })
    }

    /// As [`AppendBudgets::take`], waiting until there is room or the deadline has come. Safe to cancel.
    pub async fn take_when_free(
        &self,
        wanted: Wanted<'_>,
        deadline: Instant,
    ) -> Result<AppendPermit, Failure> {
        let bytes = wanted.bytes;
        let waited = async {
            // From the narrowest to the widest, so that nobody sits on the node's bytes while it waits for its own.
            let connection = match wanted.connection {
                Some(budget) => Some(budget.take_when_free(bytes).await),
                None => None,
            };
            let partition = self.partition(wanted.partition_id);
            AppendPermit {
                connection,
                partition: partition.take_when_free(bytes).await,
                node: self.node.take_when_free(bytes).await,
            }
        };
        match tokio::time::timeout_at(deadline, waited).await {
            Ok(permit) => Ok(permit),
            // Says which of them is full.
            Err(_) => self.take(wanted),
        }
    }

    fn partition(&self, id: u64) -> Arc<Budget> {
        let mut partitions = self.partitions.lock();
        let fresh = || Budget::new(self.partition_limit);
        Arc::clone(partitions.entry(id).or_insert_with(fresh))
    }

    pub fn retain(&self, keep: impl Fn(u64) -> bool) {
        self.partitions.lock().retain(|id, _| keep(*id));
    }

    /// Forgets a partition that is no more.
    pub fn forget(&self, partition_id: u64) {
        self.partitions.lock().remove(&partition_id);
    }
}

fn refusal(bytes: u64, limit: u64, whose: &str) -> Failure {
    let message =
        format!("{bytes} more bytes would exceed the {limit} that {whose} may have in flight");
    Failure::new(Reason::OverloadedBytes, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn wanted<'a>(partition_id: u64, bytes: u64) -> Wanted<'a> {
        Wanted {
            partition_id,
            bytes,
            connection: None,
        }
    }

    #[test]
    fn a_permit_comes_back_when_dropped() {
        let budgets = AppendBudgets::new(100, 60);
        let first = budgets.take(wanted(1, 60)).expect("fits");
        let refused = budgets
            .take(wanted(1, 1))
            .expect_err("the partition is full");
        assert_eq!(refused.reason, Reason::OverloadedBytes);
        assert!(refused.retry_after.is_some());
        let second = budgets.take(wanted(2, 40)).expect("another partition");
        assert!(budgets.take(wanted(3, 1)).is_err(), "the node is full");
        drop((first, second));
        assert_eq!(budgets.used(), 0);
        assert!(budgets.take(wanted(1, 60)).is_ok());
    }

    #[test]
    fn a_refused_partition_gives_the_nodes_share_back() {
        let budgets = AppendBudgets::new(1000, 10);
        let _held = budgets.take(wanted(1, 10)).expect("fits");
        assert!(budgets.take(wanted(1, 5)).is_err());
        assert_eq!(budgets.used(), 10);
    }

    #[test]
    fn one_oversized_request_passes_alone() {
        let budget = Budget::new(10);
        let mut alone = budget.take(50).expect("nothing else is in use");
        assert!(budget.take(1).is_none());
        alone.settle(4);
        assert_eq!(budget.used(), 4);
        alone.settle(12);
        assert_eq!(budget.used(), 12, "more than was asked for is there");
        drop(alone);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn large_work_passes_the_limit_by_one_excess_at_most() {
        let budget = Budget::new(100);
        let start = |bytes| budget.take_for_work(bytes);
        let replies = start(50).expect("fits");
        assert_eq!(budget.largest_excess(), 0);
        let _large = start(70).expect("replies do not starve it");
        assert_eq!((budget.used(), budget.largest_excess()), (120, 20));
        assert!(start(1).is_none());
        drop(replies);
        assert!(start(90).is_none(), "a second excess waits");
        assert_eq!(budget.largest_excess(), 20);
    }

    #[test]
    fn large_writes_leave_a_reserve_for_small_ones() {
        let budgets = AppendBudgets::new(16 << 20, 16 << 20);
        let large = (0..).map_while(|id| budgets.take(wanted(id, 1 << 20)).ok());
        let held = Vec::from_iter(large);
        assert_eq!(held.len(), 15);
        assert!(budgets.take(wanted(99, 1000)).is_ok());
    }

    #[test]
    fn one_connection_leaves_room_for_others() {
        let budgets = AppendBudgets::new(100, 100);
        let own = Budget::new(10);
        let mine = Wanted {
            connection: Some(&own),
            ..wanted(1, 8)
        };
        let _held = budgets.take(mine).expect("fits");
        let refused = budgets.take(mine).expect_err("its own share is used up");
        assert!(refused.message.contains("this connection"), "{refused}");
        assert_eq!(budgets.used(), 8, "nothing is kept of what was refused");
        assert!(budgets.take(wanted(1, 8)).is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_waits_for_room_until_its_deadline() {
        let budgets = Arc::new(AppendBudgets::new(100, 60));
        let held = budgets.take(wanted(1, 50)).expect("fits");
        let soon = Instant::now() + Duration::from_secs(1);
        let refused = budgets.take_when_free(wanted(1, 20), soon).await;
        assert_eq!(refused.expect_err("full").reason, Reason::OverloadedBytes);
        assert_eq!(Instant::now(), soon);
        let waiting = Arc::clone(&budgets);
        let waiting = tokio::spawn(async move {
            let later = soon + Duration::from_secs(9);
            waiting.take_when_free(wanted(1, 20), later).await.map(drop)
        });
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(!waiting.is_finished());
        drop(held);
        waiting.await.expect("task").expect("there is room now");
        assert_eq!(budgets.used(), 0);
        assert!(Instant::now() < soon + Duration::from_secs(2));
    }
}
