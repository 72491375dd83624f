//! Time and randomness as functions of the seed.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use imprint_client::Ambient;
use imprint_raft::consensus::seed_this_thread;
use imprint_raft::seams::{Clock, Entropy};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng as _, RngExt as _, SeedableRng};

/// Simulated milliseconds: a duration, or a time since the start of the run.
pub type Millis = u64;

/// Where wall clocks start, in microseconds since the Unix epoch.
pub const EPOCH_US: u64 = 1_700_000_000_000_000;

static NOW: AtomicU64 = AtomicU64::new(0);

pub fn now() -> Millis {
    NOW.load(Relaxed)
}

pub(super) fn set_now(time: Millis) {
    NOW.store(time, Relaxed);
}

/// Seeds everything that libraries draw from the process or the thread.
pub fn make_deterministic(seed: u64) {
    mad_turmoil::rand::set_rng(rand::SeedableRng::seed_from_u64(seed));
    seed_this_thread(Some(seed));
}

/// A node's wall clock.
#[derive(Debug, Default)]
pub struct SimClock {
    skew_ms: AtomicI64,
}

impl SimClock {
    pub fn set_skew(&self, ms: i64) {
        self.skew_ms.store(ms, Relaxed);
    }
}

impl Clock for SimClock {
    fn now_micros(&self) -> u64 {
        (EPOCH_US + self.steady_micros()).saturating_add_signed(self.skew_ms.load(Relaxed) * 1000)
    }

    fn steady_micros(&self) -> u64 {
        now() * 1000
    }
}

/// A seeded generator. Clones share one sequence.
#[derive(Debug, Clone)]
pub struct Rng(Arc<Mutex<SmallRng>>);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(SmallRng::seed_from_u64(seed))))
    }

    /// An independent sequence, so that one part's draws do not shift another's.
    pub fn fork(&self) -> Self {
        Self::new(self.next_u64())
    }

    pub fn within(&self, range: Range<u64>) -> u64 {
        self.0.lock().random_range(range)
    }

    pub fn index(&self, len: usize) -> usize {
        self.0.lock().random_range(0..len)
    }

    pub fn one_in(&self, n: u64) -> bool {
        self.within(0..n) == 0
    }

    pub fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.index(choices.len())].clone()
    }
}

impl Entropy for Rng {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().fill_bytes(bytes);
    }
}

impl Ambient for Rng {
    fn random_u64(&self) -> u64 {
        self.next_u64()
    }

    fn wall_micros(&self) -> u64 {
        SimClock::default().now_micros()
    }
}
