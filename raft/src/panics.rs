//! Marks the code whose panics a node survives.
//!
//! A node's process ends on a panic, since a node that has lost one of its tasks may look healthy and do nothing. Two kinds of code
//! are exempt: calls into a library whose panic is handled as an error, and work for one client, who must not be able to stop
//! every node with the same request.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, UnwindSafe, catch_unwind},
    task::Poll,
};

tokio::task_local! {
    static CONTAINED: ();
}

/// A panic in `work` ends only the task that polls it. Tasks that it spawns are not covered.
pub fn contain<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CONTAINED.scope((), work)
}

/// [`contain`] for a job of the blocking pool: a panic in `work` ends only that job.
pub fn contain_blocking<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    move || CONTAINED.sync_scope((), work)
}

/// [`contain`] for a task that must still answer or clean up: `None` if `work` panicked.
pub fn catch_async<F: Future>(work: F) -> impl Future<Output = Option<F::Output>> {
    let mut work = Box::pin(work);
    poll_fn(move |context| {
        let polled = catch(AssertUnwindSafe(|| work.as_mut().poll(context)));
        polled.map_or(Poll::Ready(None), |poll| poll.map(Some))
    })
}

/// [`catch_unwind`] for a panic that must not end the process.
pub fn catch<T>(work: impl FnOnce() -> T + UnwindSafe) -> std::thread::Result<T> {
    CONTAINED.sync_scope((), || catch_unwind(work))
}

/// Whether the caller runs inside one of the functions above. A panic hook runs where the panic began, so it can ask.
pub fn is_contained() -> bool {
    CONTAINED.try_with(|_| ()).is_ok()
}
