//! Paces the syncs of a node's journals under a sustained load of full batches.
//!
//! A sync that extends a file costs the device 8 to 24 KiB besides the data, and up to three operations. A journal that expects more
//! batches therefore waits here, and leaves as soon as it has them. For those that don't get them, a job releases the oldest few
//! once per sync time. So waits are short on a fast device, and grow with the number of journals, whose commits then grow too.
//!
//! The journal's writer decides who waits. Nothing here knows what is written.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::Io;

/// A batch of this size counts as full: its producer is after throughput. Kafka's Java client fills them to 16 KiB.
pub(crate) const FULL_BATCH_BYTES: u64 = 8 << 10;

/// A load is sustained once it has exceeded this rate by [`BURST_BYTES`], and for at most a second after it falls silent.
const SUSTAINED_BYTES_PER_SECOND: u64 = 4 << 20;
const BURST_BYTES: u64 = SUSTAINED_BYTES_PER_SECOND;

/// The waiters that are released per sync time.
const RELEASES_PER_SYNC_TIME: usize = 2;
/// The measured sync time counts within these limits. A saturated device is slow because of its queue, which must not be fed
/// ever more slowly.
const MIN_SYNC_MICROS: u64 = 100;
const MAX_SYNC_MICROS: u64 = 4_000;
/// From this many waiters on they are a crowd, which is released in fewer and larger groups: syncs that start together share a
/// commit of the file system's journal.
const CROWD: usize = 32;
/// More waiters than this do not make the pauses longer.
const LARGEST_CROWD: usize = 7 * CROWD;
/// Nobody waits much longer than this.
const MAX_WAIT_MICROS: u64 = 200_000;

/// A waiter's place in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(u64);

/// One for all journals of a node.
#[derive(Default)]
pub(crate) struct SyncPacer(Mutex<State>);

#[derive(Default)]
struct State {
    /// A leaky bucket of the bytes written, and when it was last drained.
    excess_bytes: u64,
    drained_at_us: u64,
    /// A moving average.
    sync_micros: u64,
    waiters: BTreeMap<Ticket, Waiter>,
    tickets_issued: u64,
    job_running: bool,
}

struct Waiter {
    since_us: u64,
    release: Box<dyn FnOnce() + Send>,
}

impl SyncPacer {
    /// Counts bytes of full batches that have become durable.
    pub fn count_bytes(&self, bytes: u64, now_us: u64) {
        let mut state = self.0.lock();
        state.drain(now_us);
        state.excess_bytes = (state.excess_bytes + bytes).min(2 * BURST_BYTES);
    }

    /// Records how long a segment's sync took.
    pub fn count_sync(&self, micros: u64) {
        let mut state = self.0.lock();
        state.sync_micros = (state.sync_micros * 7 + micros.min(MAX_SYNC_MICROS)) / 8;
    }

    pub fn is_load_sustained(&self, now_us: u64) -> bool {
        let mut state = self.0.lock();
        state.drain(now_us);
        state.excess_bytes > BURST_BYTES
    }

    pub fn is_crowded(&self) -> bool {
        self.0.lock().waiters.len() >= CROWD
    }

    /// Queues `release`, which is called without any lock. The caller must then call [`Io::start_pacer`].
    pub fn enter(&self, now_us: u64, release: Box<dyn FnOnce() + Send>) -> Ticket {
        let mut state = self.0.lock();
        let ticket = Ticket(state.tickets_issued);
        state.tickets_issued += 1;
        let waiter = Waiter {
            since_us: now_us,
            release,
        };
        state.waiters.insert(ticket, waiter);
        ticket
    }

    /// Ends a wait early. Returns false if that is too late, because the waiter is being released.
    pub fn leave(&self, ticket: Ticket) -> bool {
        let waiter = self.0.lock().waiters.remove(&ticket);
        waiter.is_some()
    }
}

/// One pause of the job, and whom it releases afterwards.
struct Round {
    pause: Duration,
    releases: usize,
    /// This and later tickets were issued during the pause, and wait for the next round.
    first_late_ticket: Ticket,
}

impl State {
    fn drain(&mut self, now_us: u64) {
        let elapsed_us = now_us.saturating_sub(self.drained_at_us);
        let drained = elapsed_us.saturating_mul(SUSTAINED_BYTES_PER_SECOND) / 1_000_000;
        self.excess_bytes = self.excess_bytes.saturating_sub(drained);
        self.drained_at_us += elapsed_us;
    }

    /// `None` ends the job.
    fn next_round(&mut self) -> Option<Round> {
        self.job_running = !self.waiters.is_empty();
        let sync_times = 1 + self.waiters.len().min(LARGEST_CROWD) / CROWD;
        self.job_running.then(|| Round {
            pause: Duration::from_micros(self.sync_micros.max(MIN_SYNC_MICROS) * sync_times as u64),
            releases: RELEASES_PER_SYNC_TIME * sync_times,
            first_late_ticket: Ticket(self.tickets_issued),
        })
    }

    fn take_due(&mut self, round: &Round, now_us: u64) -> Vec<Waiter> {
        let mut due = Vec::new();
        while let Some(oldest) = self.waiters.first_entry() {
            let has_turn = due.len() < round.releases && *oldest.key() < round.first_late_ticket;
            let is_overdue = now_us.saturating_sub(oldest.get().since_us) >= MAX_WAIT_MICROS;
            if !has_turn && !is_overdue {
                break;
            }
            due.push(oldest.remove());
        }
        due
    }
}

impl Io {
    /// Starts the job that releases the pacer's waiters, unless it is running. The caller must hold no lock.
    pub(crate) fn start_pacer(&self) {
        if std::mem::replace(&mut self.pacer.0.lock().job_running, true) {
            return;
        }
        let io = self.clone();
        self.node_offload().run(Box::new(move || io.run_pacer()));
    }

    fn run_pacer(&self) {
        let next_round = || self.pacer.0.lock().next_round();
        while let Some(round) = next_round() {
            self.node_offload().pause(round.pause);
            let now_us = self.clock.steady_micros();
            let due = self.pacer.0.lock().take_due(&round, now_us);
            due.into_iter().for_each(|waiter| (waiter.release)());
        }
    }
}
