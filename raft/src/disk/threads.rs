//! The few threads that write and sync the files of all replicas.
//!
//! More syncs at a time only queue at the device, in front of the write-ahead log's. A job that takes long stops counting, so a file
//! that hangs leaves the threads to the other replicas.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;

use super::Io;
use crate::seams::Clock;

const THREADS: usize = 6;
/// A job counts towards [`THREADS`] for this long.
const COUNTED_MICROS: u64 = 1_000_000;

type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct SegmentThreads(Mutex<State>);

#[derive(Default)]
struct State {
    waiting: VecDeque<Job>,
    /// When each running job began, by its number.
    began_us: BTreeMap<u64, u64>,
    jobs_begun: u64,
}

impl State {
    fn has_free_thread(&self, now_us: u64) -> bool {
        let counts = |began_us: &&u64| now_us.saturating_sub(**began_us) < COUNTED_MICROS;
        self.began_us.values().filter(counts).count() < THREADS
    }
}

impl SegmentThreads {
    /// Ends the job with the number `ended`, and begins the next if it may.
    fn next(&self, ended: Option<u64>, clock: &dyn Clock) -> Option<(u64, Job)> {
        let (now_us, mut state) = (clock.steady_micros(), self.0.lock());
        if let Some(number) = ended {
            state.began_us.remove(&number);
        }
        if !state.has_free_thread(now_us) {
            return None;
        }
        let (job, number) = (state.waiting.pop_front()?, state.jobs_begun);
        state.jobs_begun += 1;
        state.began_us.insert(number, now_us);
        Some((number, job))
    }
}

impl Io {
    /// Runs `job` on a segment thread, after those that wait. No gate applies. The caller must hold no lock, because the job may run
    /// inline.
    pub(crate) fn run_on_segment_thread(&self, job: impl FnOnce() + Send + 'static) {
        self.threads.0.lock().waiting.push_back(Box::new(job));
        self.start_segment_threads();
    }

    /// Whether a new job would begin at once.
    pub(crate) fn has_free_segment_thread(&self) -> bool {
        let (now_us, state) = (self.clock.steady_micros(), self.threads.0.lock());
        state.waiting.is_empty() && state.has_free_thread(now_us)
    }

    /// Begins the waiting jobs that may. The node also calls this by the clock, in case all running ones hang.
    pub(crate) fn start_segment_threads(&self) {
        while let Some(first) = self.threads.next(None, self.clock.as_ref()) {
            let (threads, clock) = (Arc::clone(&self.threads), Arc::clone(&self.clock));
            self.node_offload().run(Box::new(move || {
                let mut next = Some(first);
                while let Some((number, job)) = next {
                    job();
                    next = threads.next(Some(number), clock.as_ref());
                }
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

    use super::super::{Offload, SimDisk};
    use super::*;

    /// Its jobs never begin, as if they hung.
    #[derive(Debug, Default)]
    struct Hanging {
        threads: AtomicU64,
        now_us: AtomicU64,
    }

    impl Offload for Hanging {
        fn run(&self, _job: Job) {
            self.threads.fetch_add(1, SeqCst);
        }
    }

    impl Clock for Hanging {
        fn now_micros(&self) -> u64 {
            self.now_us.load(SeqCst)
        }
    }

    #[test]
    fn jobs_take_few_threads_until_those_hang() {
        let world = Arc::new(Hanging::default());
        let io = Io::new(
            Arc::new(SimDisk::new()),
            Arc::clone(&world) as _,
            Arc::clone(&world) as _,
        );
        assert!(io.has_free_segment_thread());
        (0..THREADS + 2).for_each(|_| io.run_on_segment_thread(|| {}));
        assert!(!io.has_free_segment_thread());
        for (now_us, threads) in [(COUNTED_MICROS - 1, THREADS), (COUNTED_MICROS, THREADS + 2)] {
            world.now_us.store(now_us, SeqCst);
            io.start_segment_threads();
            assert_eq!(world.threads.load(SeqCst), threads as u64);
        }
    }
}
