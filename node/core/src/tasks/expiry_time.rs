//! Saves the time by which data expires, so that the next start can see a jump of the clock.

use crate::Core;
use imprint_raft::{
    datadir::expiry_time,
    disk::{Io, offloaded},
    timers,
};
use std::{path::PathBuf, sync::Arc, time::Duration};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The time is saved whenever it has moved this far.
const STEP_US: u64 = 60_000_000;

/// Runs until it is dropped.
pub(super) async fn run(core: Arc<Core>, io: Io, data: PathBuf) {
    let Some(clock) = core.parts.room.clock() else {
        return;
    };
    let mut saved_us = 0;
    loop {
        timers::pause(LOOK_EVERY).await;
        let now = clock.steady.lock().last();
        let Some(now) = now.filter(|now| now.us.abs_diff(saved_us) >= STEP_US) else {
            continue;
        };
        saved_us = now.us;
        let (disk, data) = (Arc::clone(&io.disk), data.clone());
        let saved = offloaded(&io, move || expiry_time::save(disk.as_ref(), &data, now.us));
        // An older time only makes the next start doubt more.
        if let Err(error) = saved.await.and_then(|saved| saved) {
            tracing::warn!(%error, "could not save the time by which data expires");
        }
    }
}
