//! A disk job on a thread of its own, so that it can pause between two disk calls while the simulation goes on.
//!
//! Either the simulation's thread or the job's runs, never both, so a seed still has one history.
//!
//! # What if a paused job holds a lock that the simulation wants?
//!
//! A real thread would wait for the job. parking_lot yields a few times before it sleeps on a lock, so this binary defines
//! `sched_yield`: it lets the paused job run on, or pauses the job if that is the one that waits.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak};

use tokio::runtime::Handle;

use super::process::{running_host, set_running_host};
use super::{Host, Millis, now};

/// Disk jobs nest.
const STACK_BYTES: usize = 16 << 20;

thread_local! {
    /// On a job's thread, that job.
    static OWN: RefCell<Option<Arc<JobThread>>> = const { RefCell::new(None) };
    /// On the simulation's thread, the jobs that it has started.
    static STARTED: RefCell<Vec<Weak<JobThread>>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Turn {
    Paused { until: Millis },
    Running { may_pause: bool },
    Ended,
}

/// The standard library's locks never yield.
pub struct JobThread {
    host: Option<Host>,
    turn: Mutex<Turn>,
    turn_changed: Condvar,
}

impl JobThread {
    /// The job begins paused, and is due at once.
    pub fn new(job: impl FnOnce() + Send + 'static) -> Arc<Self> {
        let thread = Arc::new(Self {
            host: running_host(),
            turn: Mutex::new(Turn::Paused { until: now() }),
            turn_changed: Condvar::new(),
        });
        let (own, runtime) = (Arc::clone(&thread), Handle::current());
        let run = move || {
            drop(own.wait_while(own.turn(), |turn| matches!(turn, Turn::Paused { .. })));
            OWN.set(Some(Arc::clone(&own)));
            {
                let _runtime = runtime.enter();
                // Only a job of a crashed process unwinds. Any other panic ends the run.
                let _ = catch_unwind(AssertUnwindSafe(job));
            }
            drop((OWN.take(), runtime));
            *own.turn() = Turn::Ended;
            own.turn_changed.notify_all();
        };
        let builder = std::thread::Builder::new().stack_size(STACK_BYTES);
        builder.spawn(run).expect("a thread for a disk job");
        STARTED.with_borrow_mut(|all| {
            all.retain(|job| {
                job.upgrade()
                    .is_some_and(|job| job.paused_until().is_some())
            });
            all.push(Arc::downgrade(&thread));
        });
        thread
    }

    /// The job that the caller is part of, if it has a thread.
    pub fn current() -> Option<Arc<Self>> {
        OWN.try_with(|own| own.borrow().clone()).ok().flatten()
    }

    /// `None` while the job runs, and once it has ended.
    pub fn paused_until(&self) -> Option<Millis> {
        match *self.turn() {
            Turn::Paused { until } => Some(until),
            Turn::Running { .. } | Turn::Ended => None,
        }
    }

    pub fn has_ended(&self) -> bool {
        *self.turn() == Turn::Ended
    }

    pub fn may_pause(&self) -> bool {
        *self.turn() == Turn::Running { may_pause: true }
    }

    /// Makes a paused job due at once.
    pub fn end_pause(&self) {
        if let Turn::Paused { until } = &mut *self.turn() {
            *until = now();
        }
    }

    /// Runs a paused job until it pauses again or ends.
    pub fn resume(&self, may_pause: bool) {
        let mut turn = self.turn();
        if let Turn::Paused { .. } = *turn {
            *turn = Turn::Running { may_pause };
            self.turn_changed.notify_all();
            drop(self.wait_while(turn, |turn| matches!(turn, Turn::Running { .. })));
        }
    }

    /// Called by the job. Returns when it is resumed.
    pub fn pause(&self, time: Millis) {
        let mut turn = self.turn();
        *turn = Turn::Paused {
            until: now() + time,
        };
        self.turn_changed.notify_all();
        drop(self.wait_while(turn, |turn| matches!(turn, Turn::Paused { .. })));
    }

    fn turn(&self) -> MutexGuard<'_, Turn> {
        self.turn.lock().expect("nothing panics under this lock")
    }

    fn wait_while<'a>(
        &self,
        turn: MutexGuard<'a, Turn>,
        waits: fn(&mut Turn) -> bool,
    ) -> MutexGuard<'a, Turn> {
        let waited = self.turn_changed.wait_while(turn, waits);
        waited.expect("nothing panics under this lock")
    }
}

#[allow(unsafe_code, reason = "it replaces the C library's function")]
#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> std::ffi::c_int {
    if let Some(job) = JobThread::current() {
        job.pause(0);
        return 0;
    }
    let started = STARTED.try_with(|all| all.borrow().clone());
    let waiter = running_host();
    for job in started.iter().flatten().filter_map(Weak::upgrade) {
        // The checks look into every node.
        if waiter == Some(Host::CLIENTS) {
            set_running_host(job.host);
            job.resume(false);
            set_running_host(waiter);
        } else if waiter.is_none() || waiter == job.host {
            job.resume(false);
        }
    }
    0
}
