//! A simulated process: a tokio runtime whose clock moves only when it is stepped.

use std::time::Duration;

use imprint_raft::timers;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::{Host, Millis, now};

/// Shared with the threads of disk jobs.
static RUNNING: Mutex<Option<Host>> = Mutex::new(Some(Host::CLIENTS));

/// Whose code is running. `None` while a process that has crashed is wound up.
pub fn running_host() -> Option<Host> {
    *RUNNING.lock()
}

pub(super) fn set_running_host(host: Option<Host>) {
    *RUNNING.lock() = host;
}

pub struct Process {
    pub tasks: LocalSet,
    pub runtime: Runtime,
    /// What the runtime's clock shows at simulated time zero.
    zero: Instant,
}

impl Drop for Process {
    fn drop(&mut self) {
        // Destructors may spawn tasks or read the clock.
        let _runtime = self.runtime.enter();
        drop(std::mem::take(&mut self.tasks));
    }
}

impl Process {
    /// Its clock is `ahead` of the simulated time. A node's periodic timers fire on the ticks of that clock, so this sets their phase.
    pub fn new(ahead: Millis) -> Self {
        // The system clock stands still, so the first tick is where the clock of every runtime starts.
        timers::start_ticks();
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O needs no resources");
        let zero = runtime.block_on(async { Instant::now() }) + Duration::from_millis(ahead);
        let process = Self {
            tasks: LocalSet::new(),
            runtime,
            zero,
        };
        process.skip_to_now();
        process
    }

    /// Moves the clock over a time in which the process did not run.
    pub fn skip_to_now(&self) {
        self.runtime.block_on(async {
            tokio::time::advance(self.instant(now()) - Instant::now()).await;
        });
    }

    /// Runs tasks and timers up to `time`.
    pub fn run_until(&self, time: Millis) {
        let step = async { tokio::time::sleep_until(self.instant(time)).await };
        self.tasks.block_on(&self.runtime, step);
    }

    fn instant(&self, time: Millis) -> Instant {
        self.zero + Duration::from_millis(time)
    }
}
