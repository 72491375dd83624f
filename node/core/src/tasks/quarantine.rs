//! Lists the entries of the quarantine that never expire, for health, and removes the others when they have.

use crate::Core;
use imprint_raft::{
    datadir::quarantine::{self, KEEP_DAYS},
    disk::{Io, offloaded},
    timers,
};
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::time::Instant;

const LIST_EVERY: Duration = Duration::from_secs(10);
/// A machine that has booted with a wrong clock gets this long to set it.
const FIRST_SWEEP_AFTER: Duration = Duration::from_secs(60);
const SWEEP_EVERY: Duration = Duration::from_secs(24 * 60 * 60);
const KEEP_US: u64 = KEEP_DAYS * 86_400_000_000;

/// Runs until it is dropped.
pub(super) async fn run(core: Arc<Core>, io: Io, data: PathBuf) {
    let board = &core.node.duties.quarantine;
    board.open(&io, &data);
    let mut sweep_at = Instant::now() + FIRST_SWEEP_AFTER;
    loop {
        if let Err(error) = board.remove_and_list(Vec::new()).await {
            tracing::debug!(%error, "could not list the quarantine");
        }
        // A replica that awaits its repair may need what was set aside, such as a segment that was taken for foreign.
        if Instant::now() >= sweep_at
            && core.readiness().is_ok()
            && core.health.damage_for_metrics() == (0, 0)
        {
            sweep_at = Instant::now() + SWEEP_EVERY;
            let now_us = core.retention.now(io.clock.as_ref()).for_age(KEEP_US);
            let (own_io, data) = (io.clone(), data.clone());
            let swept = offloaded(&io, move || quarantine::look_after(&own_io, &data, now_us));
            if let Err(error) = swept.await {
                tracing::warn!(%error, "could not scan the quarantine");
            }
        }
        timers::pause(LIST_EVERY).await;
    }
}
