//! Counts the work that one replica has in flight, and refuses more once the replica closes.
//!
//! | phase | admits |
//! |---|---|
//! | open | everything |
//! | stopped | [`Work::Log`] and [`Work::Step`] |
//! | closing | [`Work::Step`], while other work is in flight |
//!
//! A gate that is closing and has nothing in flight is closed. It admits nothing, so it stays closed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinHandle};

use crate::planted::Bug;

/// The kinds of work, in the order in which a close refuses them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    /// A task or a disk job.
    Background,
    /// Work for the journal's writer.
    Log,
    /// A part of work that was admitted earlier, such as a disk call or a state record.
    Step,
}

/// The flags in a gate's state. The bits below them count the work in flight.
const STOPPED: u64 = 1 << 62;
const CLOSING: u64 = 1 << 63;
const IN_FLIGHT: u64 = STOPPED - 1;

#[derive(Debug, Default)]
pub(crate) struct Gate {
    state: AtomicU64,
    tasks: Mutex<Tasks>,
    /// Notified when the last work of a stopped or closing gate ends, and when the gate stops.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Tasks {
    next_id: u64,
    /// `None` while the task is being spawned.
    by_id: BTreeMap<u64, Option<AbortHandle>>,
}

/// Work in flight. The gate does not close while this exists.
#[derive(Debug)]
pub(crate) struct Admission {
    gate: Arc<Gate>,
    task_id: Option<u64>,
}

/// The error for work that came too late.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the replica is closed")]
pub(crate) struct Closed;

impl From<Closed> for io::Error {
    fn from(closed: Closed) -> Self {
        Self::other(closed)
    }
}

tokio::task_local! {
    /// Set in the tasks of a gate, so that the tasks which a library spawns from them belong to it too.
    static TASK: Option<Admission>;
}

impl Gate {
    pub fn admit(self: &Arc<Self>, work: Work) -> Result<Admission, Closed> {
        let admit = |state: u64| {
            let is_refused = match work {
                Work::Background => state & STOPPED != 0,
                Work::Log => state & CLOSING != 0,
                Work::Step => is_closed(state),
            };
            (!is_refused || Bug::WorkOutlivesReplica.is_planted()).then_some(state + 1)
        };
        match self.state.try_update(SeqCst, SeqCst, admit) {
            Ok(_) => Ok(Admission {
                gate: Arc::clone(self),
                task_id: None,
            }),
            Err(_) => Err(Closed),
        }
    }

    /// Refuses further tasks and disk jobs, and cancels the tasks.
    pub fn stop(&self) {
        self.state.fetch_or(STOPPED, SeqCst);
        self.changed.notify_waiters();
        self.cancel_tasks();
    }

    /// As [`Gate::stop`], and also refuses work for the writer.
    pub fn close(&self) {
        // Both flags at once, or a gate that counts as closed could still admit a task.
        self.state.fetch_or(STOPPED | CLOSING, SeqCst);
        self.stop();
    }

    pub fn cancel_tasks(&self) {
        let tasks = std::mem::take(&mut self.tasks.lock().by_id);
        tasks.into_values().flatten().for_each(|task| task.abort());
    }

    /// Whether somebody waits for the work in flight to end. Long jobs ask this, and give up.
    pub fn is_draining(&self) -> bool {
        let state = self.state.load(SeqCst);
        state & STOPPED != 0 && state & IN_FLIGHT > 0
    }

    pub fn is_closed(&self) -> bool {
        is_closed(self.state.load(SeqCst))
    }

    /// Waits until the gate has stopped and nothing is in flight.
    pub async fn drained(&self) {
        let skips = Bug::WorkOutlivesReplica.is_planted();
        self.until(|state| skips || state & (STOPPED | IN_FLIGHT) == STOPPED)
            .await;
    }

    async fn until(&self, holds: impl Fn(u64) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(self.state.load(SeqCst)) {
                return;
            }
            changed.await;
        }
    }

    /// Runs `work` in the caller's task as if it were one of the gate's tasks: a stop cancels it.
    pub async fn run<T>(self: &Arc<Self>, work: impl Future<Output = T>) -> Result<T, Closed> {
        let admission = self.admit(Work::Background)?;
        let is_stopped = |state| state & STOPPED != 0 && !Bug::WorkOutlivesReplica.is_planted();
        tokio::select! {
            biased;
            () = self.until(is_stopped) => Err(Closed),
            output = TASK.scope(Some(admission), work) => Ok(output),
        }
    }

    /// Spawns a task that a stop cancels. After a stop, the task is dropped.
    pub fn spawn(self: &Arc<Self>, task: impl Future<Output: Send> + Send + 'static) {
        if let Ok(admission) = self.admit(Work::Background) {
            drop(spawn_admitted(Some(admission), task));
        }
    }
}

fn is_closed(state: u64) -> bool {
    state & (CLOSING | IN_FLIGHT) == CLOSING
}

/// Spawns a task of the gate that the caller's task belongs to, or a free one if there is none.
pub(crate) fn spawn_sibling<T>(task: T) -> JoinHandle<T::Output>
where
    T: Future<Output: Send> + Send + 'static,
{
    let admit = |own: &Option<Admission>| own.as_ref()?.gate.admit(Work::Step).ok();
    spawn_admitted(TASK.try_with(admit).ok().flatten(), task)
}

fn spawn_admitted<T>(mut admission: Option<Admission>, task: T) -> JoinHandle<T::Output>
where
    T: Future<Output: Send> + Send + 'static,
{
    let listed = admission.as_mut().map(Admission::list_as_task);
    let task = tokio::spawn(TASK.scope(admission, task));
    if let Some((gate, id)) = listed {
        let mut tasks = gate.tasks.lock();
        match tasks.by_id.get_mut(&id) {
            Some(entry) if !gate.is_draining() => *entry = Some(task.abort_handle()),
            // The task has ended, or a stop came too early to cancel it.
            _ => {
                drop(tasks);
                task.abort();
            }
        }
    }
    task
}

impl Admission {
    fn list_as_task(&mut self) -> (Arc<Gate>, u64) {
        let mut tasks = self.gate.tasks.lock();
        let id = tasks.next_id;
        tasks.next_id += 1;
        tasks.by_id.insert(id, None);
        self.task_id = Some(id);
        (Arc::clone(&self.gate), id)
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        if let Some(id) = self.task_id {
            self.gate.tasks.lock().by_id.remove(&id);
        }
        let before = self.gate.state.fetch_sub(1, SeqCst);
        if before & (STOPPED | IN_FLIGHT) == STOPPED | 1 {
            self.gate.changed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn admitted(gate: &Arc<Gate>) -> [bool; 3] {
        [Work::Background, Work::Log, Work::Step].map(|work| gate.admit(work).is_ok())
    }

    #[test]
    fn each_phase_admits_less_and_a_close_waits_for_the_rest() {
        let gate = Arc::<Gate>::default();
        assert_eq!(admitted(&gate), [true; 3]);
        let job = gate.admit(Work::Background).expect("open");
        gate.stop();
        assert_eq!(admitted(&gate), [false, true, true]);
        gate.close();
        assert_eq!(admitted(&gate), [false, false, true]);
        assert!(gate.is_draining() && gate.drained().now_or_never().is_none());
        drop(job);
        assert!(gate.is_closed() && gate.drained().now_or_never().is_some());
        assert_eq!(admitted(&gate), [false; 3]);
    }

    #[tokio::test]
    async fn a_stop_cancels_tasks_and_those_that_they_spawned() {
        let (gate, held) = (Arc::<Gate>::default(), Arc::new(()));
        let (tell, told) = tokio::sync::oneshot::channel();
        let endless = || {
            let held = Arc::clone(&held);
            std::future::pending::<()>().map(move |()| drop(held))
        };
        let (child, parent) = (endless(), endless());
        gate.spawn(async move {
            drop(spawn_sibling(child));
            tell.send(()).expect("the test waits");
            parent.await;
        });
        let stop = async {
            told.await.expect("the task runs");
            gate.stop();
            gate.drained().await;
        };
        let (borrowed, ()) = tokio::join!(gate.run(endless()), stop);
        assert!(borrowed.is_err());
        gate.spawn(endless());
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
