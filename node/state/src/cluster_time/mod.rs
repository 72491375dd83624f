//! Cluster time: the median of the nodes' wall clocks.
//!
//! A node wraps its machine's clock in a [`ClusterClock`] at start-up, so that everything it stamps or expires uses cluster
//! time. Pings carry the sender's clock. The receiver advances the last reading by its own monotonic clock, so a peer that
//! is down still counts, and a step of the local clock is outvoted at once.
//!
//! | known | timestamps | expiry |
//! |---|---|---|
//! | the median, from readings here or from a peer that has enough of them | the median | the median |
//! | too few readings, or too few that agree | [`estimate::best_guess`] | paused |
//! | no ping from a majority since start-up | writes wait | paused |
//!
//! Expiry follows the median through a [`SteadyClock`]. Pings carry that too, so a node that was down for long believes its peers.

mod estimate;
mod report;

pub use report::ClockCollector;

use crate::retention::{Now, SteadyClock};
use imprint_proto::ids::NodeId;
use imprint_raft::seams::Clock;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};
use tokio::time::Instant;

/// What a ping says about time, in microseconds since the Unix epoch. Empty from a release that does not compare clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Reading {
    /// The sender's machine's clock.
    pub local_us: Option<u64>,
    /// The median of the readings that the sender has itself; never one it was told, so no value circulates.
    pub median_us: Option<u64>,
    /// How far the time by which the sender expires data has come; 0 if it has none yet.
    pub expiry_us: Option<u64>,
}

#[derive(Debug)]
pub struct ClusterClock {
    node: NodeId,
    members: AtomicUsize,
    local: Arc<dyn Clock>,
    /// The last reading of each node in the peer table, and when it arrived.
    peers: RwLock<BTreeMap<NodeId, (Reading, Instant)>>,
    /// The newest timestamp in the logs that were opened here.
    newest_stamp_us: AtomicU64,
    /// The time by which data expires.
    pub steady: Arc<Mutex<SteadyClock>>,
}

/// All known clocks at one moment.
struct View {
    local: u64,
    readings: Vec<u64>,
    median: Option<u64>,
    /// `median`, or else the one that a peer sent last.
    agreed: Option<u64>,
}

impl ClusterClock {
    pub fn new(node: NodeId, members: usize, local: Arc<dyn Clock>) -> Self {
        Self {
            node,
            members: members.into(),
            local,
            peers: RwLock::default(),
            newest_stamp_us: AtomicU64::new(0),
            steady: Arc::new(Mutex::new(SteadyClock::starting())),
        }
    }

    /// Follows a change of members. The clock of a removed node no longer counts.
    pub fn set_members(&self, members: &[NodeId]) {
        let mut peers = self.peers.write();
        peers.retain(|node, _| members.contains(node));
        self.members.store(members.len(), Ordering::Relaxed);
    }

    /// What to send with a ping or its answer.
    pub fn reading(&self) -> Reading {
        let view = self.view();
        Reading {
            local_us: Some(view.local),
            median_us: view.median,
            expiry_us: Some(self.steady.lock().reached_us()),
        }
    }

    pub fn record(&self, from: NodeId, reading: Reading) {
        // An earlier release expires by the median. This comes first, since the reading may complete a majority.
        if let Some(us) = reading.expiry_us.or(reading.median_us) {
            self.steady.lock().vouch(us);
        }
        self.peers.write().insert(from, (reading, Instant::now()));
    }

    /// Believes that the time `us` has come, and returns the outcome. `None` while no majority agrees on a time.
    pub fn accept(&self, us: u64) -> Option<Now> {
        let agreed = self.expiry_micros()?;
        let mut steady = self.steady.lock();
        steady.vouch(us);
        Some(steady.look(agreed, Instant::now())).filter(|now| *now != Now::UNKNOWN)
    }

    fn view(&self) -> View {
        let peers = self.peers.read();
        let (now, local) = (Instant::now(), self.local.now_micros());
        let clocks = peers.values();
        let clocks = clocks.filter_map(|(reading, at)| advance(reading.local_us, *at, now));
        let mut readings: Vec<u64> = clocks.chain([local]).collect();
        let median = estimate::median(&mut readings, self.members.load(Ordering::Relaxed));
        let relayed = || {
            let medians = peers.values();
            let medians = medians.filter(|(reading, _)| reading.median_us.is_some());
            let (reading, at) = medians.max_by_key(|(_, at)| *at)?;
            advance(reading.median_us, *at, now)
        };
        View {
            local,
            readings,
            median,
            agreed: median.or_else(relayed),
        }
    }
}

/// What a clock that showed `reading_us` at `then` shows `now`.
fn advance(reading_us: Option<u64>, then: Instant, now: Instant) -> Option<u64> {
    let elapsed = u64::try_from(now.saturating_duration_since(then).as_micros()).ok()?;
    Some(reading_us?.saturating_add(elapsed))
}

impl Clock for ClusterClock {
    fn now_micros(&self) -> u64 {
        let view = self.view();
        let newest_stamp = self.newest_stamp_us.load(Ordering::Relaxed);
        view.agreed
            .or_else(|| estimate::best_guess(&view.readings, newest_stamp))
            .map_or(view.local, |time| estimate::stamp(view.local, time))
    }

    fn steady_micros(&self) -> u64 {
        self.local.steady_micros()
    }

    fn expiry_micros(&self) -> Option<u64> {
        self.view().agreed
    }

    fn is_set(&self) -> bool {
        self.peers.read().len() + 1 >= estimate::quorum(self.members.load(Ordering::Relaxed))
    }

    fn observe_stamp(&self, stamp_us: u64) {
        self.newest_stamp_us.fetch_max(stamp_us, Ordering::Relaxed);
        self.steady.lock().observe_stamp(stamp_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const DAY: u64 = 86_400_000_000;

    #[derive(Debug)]
    struct Stopped(u64);

    impl Clock for Stopped {
        fn now_micros(&self) -> u64 {
            self.0
        }
    }

    fn one_of_three(local_us: u64) -> ClusterClock {
        ClusterClock::new(NodeId(1), 3, Arc::new(Stopped(local_us)))
    }

    #[tokio::test(start_paused = true)]
    async fn the_majority_follows_the_members() {
        let clock = one_of_three(100 * DAY);
        clock.record(NodeId(2), one_of_three(130 * DAY).reading());
        clock.set_members(&[NodeId(1)]);
        assert_eq!(clock.expiry_micros(), Some(100 * DAY));
        clock.set_members(&[1, 4, 5].map(NodeId));
        assert_eq!((clock.is_set(), clock.expiry_micros()), (false, None));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_peers_still_outvote_the_local_clock() {
        let clock = one_of_three(130 * DAY);
        clock.record(NodeId(2), one_of_three(100 * DAY).reading());
        clock.record(NodeId(3), one_of_three(100 * DAY).reading());
        tokio::time::advance(Duration::from_micros(DAY)).await;
        assert_eq!(clock.now_micros(), 101 * DAY);
        assert_eq!(clock.expiry_micros(), Some(101 * DAY));
    }

    #[tokio::test(start_paused = true)]
    async fn peers_of_an_older_release_allow_writes_but_no_expiry() {
        let clock = one_of_three(100 * DAY);
        assert!(!clock.is_set());
        clock.record(NodeId(2), Reading::default());
        clock.record(NodeId(3), Reading::default());
        assert!(clock.is_set());
        assert_eq!(clock.now_micros(), 100 * DAY);
        assert_eq!(clock.expiry_micros(), None);
        clock.record(NodeId(2), one_of_three(100 * DAY).reading());
        assert_eq!(clock.expiry_micros(), Some(100 * DAY));
    }
}
