//! How fast this node reads old log for replicas that lag, all groups together.
//!
//! Replication near the end of a log is never held up: a producer may wait for it, and the system has the pages in memory. Reads
//! from far behind go to the disk that appends share; they are paid for here. A reader waits before it reads, so a lagging
//! follower holds no memory while it waits, and pays afterwards for what it really got. Several readers that wait for the same
//! moment overdraw by one read each; the debt is worked off before the next.
//!
//! The limit is lifted for a Raft group whose quorum needs a lagging replica ([`QuorumMonitor`]): its writes wait for that catch-up.
//! Reads for the learners of a partition are charged to the move throttle instead. Neither is charged for the writes that arrive
//! meanwhile: see [`super::credit`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use imprint_proto::ids::NodeId;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::Groups;
use super::types::TypeConfig;
use crate::journal::Journal;
use crate::rpc::PeerTable;

/// How often a throttled read checks whether the quorum needs it.
pub(super) const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How far a sender that pays ahead may run before its rate, so that the time between its requests is not lost.
const BURST: Duration = Duration::from_millis(100);
/// An entry that stays uncommitted for this long shows that the in-sync replicas are not enough.
const COMMIT_STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// So many reads of a backlog, of up to 1 MiB or one batch, may be in memory on their way to followers, and as many more
/// where a quorum waits for them.
const READS_IN_MEMORY: usize = 16;

/// A byte rate limit that the catch-up reads of a node share.
#[derive(Debug)]
pub(crate) struct CatchUpLimit {
    /// 0: no limit.
    bytes_per_second: AtomicU64,
    /// When the bytes charged so far will have been worked off at the configured rate.
    next_read_at: Mutex<Option<Instant>>,
    /// Orders those who pay ahead, so that small requests cannot starve a large one.
    queue: tokio::sync::Mutex<()>,
    /// These two apply even where the rate does not.
    pub(super) reads_in_memory: Arc<Semaphore>,
    pub(super) reads_for_quorum: Arc<Semaphore>,
}

impl CatchUpLimit {
    pub(crate) fn new(bytes_per_second: u64) -> Arc<Self> {
        Arc::new(CatchUpLimit {
            bytes_per_second: bytes_per_second.into(),
            next_read_at: Mutex::new(None),
            queue: tokio::sync::Mutex::new(()),
            reads_in_memory: Arc::new(Semaphore::new(READS_IN_MEMORY)),
            reads_for_quorum: Arc::new(Semaphore::new(READS_IN_MEMORY)),
        })
    }

    pub(super) fn rate(&self) -> u64 {
        self.bytes_per_second.load(Ordering::Relaxed)
    }

    /// Waits for the time that `bytes` take at the rate. A cancelled call costs nothing.
    pub(super) async fn pay_ahead(&self, bytes: u64) {
        let _first = self.queue.lock().await;
        let cost = imprint_proto::pacing::transfer_time(bytes, self.rate()).unwrap_or_default();
        let now = Instant::now();
        let paid_at = self.next_read_at.lock().map_or(now, |at| at.max(now)) + cost;
        if paid_at > now + BURST {
            tokio::time::sleep_until(paid_at - BURST).await;
        }
        let mut next = self.next_read_at.lock();
        *next = Option::max(*next, Some(paid_at));
    }

    pub(crate) async fn wait_until_allowed(&self) {
        loop {
            let paid_at = *self.next_read_at.lock();
            match paid_at {
                Some(at) if at > Instant::now() => tokio::time::sleep_until(at).await,
                _ => return,
            }
        }
    }

    /// How much of `max_bytes` to read at once: about 8 ms of the rate, and at least 32 KiB. Other groups' appends queue after a
    /// request on the link and the disk, so small ones delay them less.
    pub(crate) fn read_chunk_bytes(&self, max_bytes: u64) -> u64 {
        match self.rate() {
            0 => max_bytes,
            rate => (rate / 128).max(32 << 10).min(max_bytes),
        }
    }

    /// Charges a completed read against the limit, which delays the next read.
    pub(crate) fn charge(&self, bytes: u64) {
        let Some(cost) = imprint_proto::pacing::transfer_time(bytes, self.rate()) else {
            return;
        };
        let mut paid_at = self.next_read_at.lock();
        let now = Instant::now();
        let from = paid_at.map_or(now, |at| at.max(now));
        // Overflows only with an absurdly low rate. The charge is then dropped.
        *paid_at = from.checked_add(cost).or(Some(from));
    }
}

impl Groups {
    /// Limits the bytes per second that this node sends to the learners of all partitions; 0 is no limit.
    pub fn set_move_throttle(&self, bytes_per_second: u64) {
        let limit = &self.move_throttle;
        if limit
            .bytes_per_second
            .swap(bytes_per_second, Ordering::Relaxed)
            != bytes_per_second
        {
            *limit.next_read_at.lock() = None;
        }
    }
}

/// Tells a leader whether it can commit without its lagging replicas.
pub(crate) struct QuorumMonitor {
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    peers: Arc<PeerTable>,
    /// `None` for the controller, whose learners serve requests.
    move_throttle: Option<Arc<CatchUpLimit>>,
    /// The index of an uncommitted entry, and when it was first seen.
    oldest_seen_uncommitted: Mutex<Option<(u64, Instant)>>,
}

impl QuorumMonitor {
    pub(crate) fn new(
        metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
        groups: &Groups,
        group: u64,
    ) -> Self {
        Self {
            metrics,
            peers: Arc::clone(&groups.peers),
            move_throttle: (group != 0).then(|| Arc::clone(&groups.move_throttle)),
            oldest_seen_uncommitted: Mutex::new(None),
        }
    }

    /// If only learners need the entry at `index`, waits for the move throttle and returns it to be charged.
    pub(crate) async fn throttle_learners(&self, index: u64) -> Option<&CatchUpLimit> {
        let throttle = self.move_throttle.as_deref()?;
        while self.only_learners_need(index) {
            if tokio::time::timeout(QUORUM_CHECK_INTERVAL, throttle.wait_until_allowed())
                .await
                .is_ok()
            {
                return Some(throttle);
            }
        }
        None
    }

    /// Whether this is a partition with a learner.
    pub(super) fn is_moving(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let mut learners = metrics.membership_config.membership().non_write_voter_ids();
        self.move_throttle.is_some() && learners.next().is_some()
    }

    /// Whether a live learner, and no live voter, lacks the entry at `index`. openraft does not say which replica a read is
    /// for.
    fn only_learners_need(&self, index: u64) -> bool {
        let metrics = self.metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let needs = |id: u64| {
            let matched = metrics.replication.as_ref().and_then(|all| *all.get(&id)?);
            let is_alive = || {
                membership
                    .get_node(&id)
                    .is_some_and(|node| self.peers.is_alive(NodeId(node.node_id)))
            };
            matched.is_none_or(|matched| matched.index < index) && is_alive()
        };
        membership.non_write_voter_ids().any(needs) && !membership.voter_ids().any(needs)
    }

    pub(crate) async fn wait_until_lagging_replica_needed(&self, journal: &Journal) {
        loop {
            let metrics = self.metrics.borrow_watched().clone();
            if !self.has_quorum_in_sync(&metrics, journal) || self.is_commit_stalled(&metrics) {
                return;
            }
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    /// Completes when the read of entry `index` may be for a stream that openraft has closed. It purges nothing until that read
    /// ends, and appends queue behind the purge.
    pub(crate) async fn wait_until_maybe_unwanted(&self, index: u64) {
        let members = || *self.metrics.borrow_watched().membership_config.log_id();
        let is_wanted = || {
            let metrics = self.metrics.borrow_watched();
            let mut matched = metrics.replication.iter().flat_map(|all| all.values());
            matched.any(|matched| matched.is_none_or(|matched| matched.index < index))
        };
        let at_first = members();
        loop {
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
            if members() != at_first || !is_wanted() {
                return;
            }
        }
    }

    /// Whether a majority of each voter set is alive and near the end of the log.
    fn has_quorum_in_sync(&self, metrics: &RaftMetrics<TypeConfig>, journal: &Journal) -> bool {
        let membership = metrics.membership_config.membership();
        let in_sync = |id: &u64| {
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?.index;
            let near_end =
                Some(matched) >= metrics.last_log_index || journal.is_near_end(matched + 1);
            Some(
                near_end
                    && self
                        .peers
                        .is_alive(NodeId(membership.get_node(id)?.node_id)),
            )
        };
        membership.get_joint_config().iter().all(|voters| {
            let usable = voters
                .iter()
                .filter(|id| **id == metrics.id || in_sync(id) == Some(true));
            usable.count() > voters.len() / 2
        })
    }

    /// Whether an entry has stayed uncommitted for [`COMMIT_STALL_TIMEOUT`]. A replica can be in sync on a live node and still
    /// acknowledge nothing, because it is closed or its disk is full.
    fn is_commit_stalled(&self, metrics: &RaftMetrics<TypeConfig>) -> bool {
        let committed = metrics.local_committed.as_ref().map(|id| id.index);
        let is_pending = |(index, _): &(u64, Instant)| Some(*index) > committed;
        let last = metrics.last_log_index.map(|index| (index, Instant::now()));
        let mut uncommitted = self.oldest_seen_uncommitted.lock();
        *uncommitted = uncommitted.filter(is_pending).or(last.filter(is_pending));
        uncommitted.is_some_and(|(_, since)| since.elapsed() >= COMMIT_STALL_TIMEOUT)
    }
}

impl std::fmt::Debug for QuorumMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QuorumWatch").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn time_of(limit: &CatchUpLimit, reads: u64, bytes: u64) -> Duration {
        let begin = Instant::now();
        for _ in 0..reads {
            limit.wait_until_allowed().await;
            limit.charge(bytes);
        }
        limit.wait_until_allowed().await;
        begin.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn reads_take_the_time_that_the_rate_says() {
        let limit = CatchUpLimit::new(1 << 20);
        let took = time_of(&limit, 10, 1 << 20).await;
        let expected = Duration::from_secs(10);
        assert!(took >= expected && took < expected * 2, "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn two_readers_share_the_rate() {
        let limit = CatchUpLimit::new(1 << 20);
        let begin = Instant::now();
        tokio::join!(time_of(&limit, 5, 1 << 20), time_of(&limit, 5, 1 << 20));
        assert!(begin.elapsed() >= Duration::from_secs(10));
    }

    #[tokio::test(start_paused = true)]
    async fn paying_ahead_delays_the_first_request_and_a_cancelled_one_is_free() {
        let (limit, second) = (CatchUpLimit::new(100), Duration::from_secs(1));
        let cancelled = tokio::time::timeout(second, limit.pay_ahead(1000)).await;
        assert!(cancelled.is_err());
        let begin = Instant::now();
        tokio::join!(limit.pay_ahead(100), limit.pay_ahead(200));
        assert_eq!((begin.elapsed() + BURST).as_secs(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn zero_is_no_limit() {
        let limit = CatchUpLimit::new(0);
        assert_eq!(time_of(&limit, 1000, u64::MAX).await, Duration::ZERO);
    }
}
