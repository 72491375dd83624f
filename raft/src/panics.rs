//! Marks the code whose panics a node survives.
//!
//! A node's process ends on a panic, since a node that has lost one of its tasks may look healthy and do nothing. Two kinds of code
//! are exempt: calls into a library whose panic is handled as an error, and work for one client, who must not be able to stop
//! every node with the same request.

use std::panic::{UnwindSafe, catch_unwind};

tokio::task_local! {
    static CONTAINED: ();
}

/// A panic in `work` ends only the task that polls it. Tasks that it spawns are not covered.
pub fn contain<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CONTAINED.scope((), work)
}

/// [`catch_unwind`] for a panic that must not end the process.
pub fn catch<T>(work: impl FnOnce() -> T + UnwindSafe) -> std::thread::Result<T> {
    CONTAINED.sync_scope((), || catch_unwind(work))
}

/// Whether the caller runs inside [`contain`] or [`catch`]. A panic hook runs where the panic began, so it can ask.
pub fn is_contained() -> bool {
    CONTAINED.try_with(|_| ()).is_ok()
}
