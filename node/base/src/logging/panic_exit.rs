//! Ends the process when a task of the node panics. tokio would end only that task, and leave a node that looks healthy.

use crate::logging;
use imprint_raft::panics;
use std::{
    backtrace::{Backtrace, BacktraceStatus},
    panic::{self, PanicHookInfo},
    sync::{Arc, Weak},
};

const EXIT_PANIC: i32 = 14;

/// Panics end the process while this lives. Drop it before the runtime, whose shutdown can make a late task panic.
#[must_use]
pub struct ExitOnPanic {
    _armed: Arc<()>,
}

impl ExitOnPanic {
    /// Replaces the panic hook, whose default would also block on a stalled standard error.
    pub fn install() -> Self {
        let armed = Arc::new(());
        let watched = Arc::downgrade(&armed);
        panic::set_hook(Box::new(move |panic| report(panic, &watched)));
        Self { _armed: armed }
    }
}

fn report(panic: &PanicHookInfo<'_>, armed: &Weak<()>) {
    let trace = Backtrace::capture();
    let backtrace = (trace.status() == BacktraceStatus::Captured).then(|| trace.to_string());
    // The threads outside the runtime are sled's, and everything that it stores can be rebuilt.
    let is_needed = tokio::runtime::Handle::try_current().is_ok() && !panics::is_contained();
    if is_needed && armed.strong_count() > 0 {
        tracing::error!(error = %panic, backtrace, "the node is exiting");
        logging::exit(EXIT_PANIC);
    }
    tracing::error!(error = %panic, backtrace, "the node continues after a panic");
}
