//! Where blocking disk work runs.
//!
//! Callers of [`Offload::run`] must hold no lock: an offload may run the job before it returns.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::Io;

/// Runs blocking jobs away from the caller's task.
pub trait Offload: Send + Sync + 'static {
    /// Runs `job`, possibly before this returns. Jobs may run concurrently.
    fn run(&self, job: Box<dyn FnOnce() + Send>);

    /// Runs `job` after the tasks that are ready now, so that it finds the work of all of them.
    fn run_after_ready_tasks(&self, job: Box<dyn FnOnce() + Send>) {
        self.run(job);
    }

    /// Sleeps inside a job, to throttle background reads. Does nothing where jobs run inline.
    fn pause(&self, _time: Duration) {}

    /// Called before a thread blocks until another job has run. A single-threaded offload runs its queued jobs here.
    fn before_blocking(&self) {}
}

/// tokio's pool of blocking threads.
#[derive(Debug, Clone)]
pub struct RealOffload {
    runtime: tokio::runtime::Handle,
}

impl RealOffload {
    /// Uses the blocking threads of `runtime`.
    pub fn new(runtime: tokio::runtime::Handle) -> Self {
        Self { runtime }
    }
}

impl Offload for RealOffload {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        drop(self.runtime.spawn_blocking(job));
    }

    fn run_after_ready_tasks(&self, job: Box<dyn FnOnce() + Send>) {
        drop(self.runtime.spawn(async {
            tokio::task::yield_now().await;
            drop(tokio::task::spawn_blocking(job));
        }));
    }

    fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

/// Runs every job on the calling thread, for simulations whose order of events must depend only on the seed.
#[derive(Debug, Default, Clone, Copy)]
pub struct InlineOffload;

impl Offload for InlineOffload {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }
}

/// Runs `work` as a blocking job and returns its result. Fails if the job panics or is dropped, as a closed replica's is.
pub async fn offloaded<T: Send + 'static>(
    io: &Io,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    offloaded_on(io.offload.as_ref(), work).await
}

pub(crate) async fn offloaded_on<T: Send + 'static>(
    offload: &dyn Offload,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (tell, told) = tokio::sync::oneshot::channel();
    // The receiver is only gone when its task was cancelled.
    offload.run(Box::new(move || drop(tell.send(work()))));
    told.await
        .map_err(|_| io::Error::other("the blocking work did not finish"))
}

impl<T: Offload + ?Sized> Offload for Arc<T> {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        (**self).run(job);
    }

    fn run_after_ready_tasks(&self, job: Box<dyn FnOnce() + Send>) {
        (**self).run_after_ready_tasks(job);
    }

    fn pause(&self, time: Duration) {
        (**self).pause(time);
    }

    fn before_blocking(&self) {
        (**self).before_blocking();
    }
}
