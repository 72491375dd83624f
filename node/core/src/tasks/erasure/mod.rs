//! Drives the running erasures while this node leads the controller, and rewrites the partitions that it leads. Without any, it
//! only watches the controller's state.

mod pass;

use super::patrol::patrol;
use crate::{CONTROLLER, Core};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// The pause between rounds is an eighth of the time since the last erasure began, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Runs until the node stops taking calls.
pub(crate) async fn run(core: Arc<Core>) {
    tokio::select! {
        biased;
        _ = core.node.stopped() => {}
        () = Box::pin(drive(&core)) => {}
        () = Box::pin(patrol::<pass::Erase>(&core)) => {}
    }
}

async fn drive(core: &Core) {
    let mut states = core.parts.controller.clone();
    let (mut last_id, mut since) = (0, Instant::now());
    loop {
        let state = core.controller();
        if state.sections.erasures.last_id != last_id {
            (last_id, since) = (state.sections.erasures.last_id, Instant::now());
        }
        let is_running = state.running_erasures().next().is_some();
        drop(state);
        if is_running && core.node.led_replica(CONTROLLER).is_some() {
            Box::pin(core.admin.advance_erasures()).await;
        } else {
            core.node.duties.erasures.set([]);
        }
        let another = async {
            let begun = states.wait_for(|state| state.sections.erasures.last_id != last_id);
            begun.await.is_ok()
        };
        let pause = (since.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX);
        let has_controller = match is_running {
            true => timeout(pause, another).await.unwrap_or(true),
            false => another.await,
        };
        if !has_controller {
            return;
        }
    }
}
