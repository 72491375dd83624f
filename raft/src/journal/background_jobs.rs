//! Tracks preallocation and the saving of digests and indexes, which change a journal's files beside its writer.
//!
//! They must end before the directory is opened again or deleted. A late one would write zeros over the next journal's batches,
//! or rename a file during its recovery.

use std::sync::Arc;

use super::Journal;

impl Journal {
    pub(super) fn spawn_background_job(
        self: &Arc<Self>,
        job: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) {
        let (journal, unfinished) = (Arc::clone(self), self.background_jobs.subscribe());
        self.io.offload.run(Box::new(move || {
            job(&journal);
            drop(unfinished);
        }));
    }

    /// Refuses further work, and waits for the writer and the background jobs. Records no clean shutdown.
    pub(crate) async fn finish_work(self: &Arc<Self>) {
        self.inner.lock().closed = true;
        // A failed journal's writer has ended too.
        let _ = self.drain().await;
        self.background_jobs.closed().await;
    }
}
