//! Keeps the record of what tenants store up to date. Without tenants it sleeps.

use crate::Core;
use imprint_raft::timers;
use std::{sync::Arc, time::Duration};

/// The manual's bound on how far `max_bytes` can be overshot rests on this.
const MEASURE_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn run(core: Arc<Core>) {
    let (mut states, mut has_failed) = (core.parts.controller.clone(), false);
    loop {
        let has_tenants = states.wait_for(|state| !state.sections.tenants.by_prefix.is_empty());
        if has_tenants.await.is_err() {
            return;
        }
        let failure = core.admin.record_usage().await.err();
        if let Some(error) = failure.as_ref().filter(|_| !has_failed) {
            tracing::warn!(%error, "could not record what tenants store; retrying");
        }
        has_failed = failure.is_some();
        core.admin.note_overruns().await;
        timers::pause(MEASURE_EVERY).await;
    }
}
