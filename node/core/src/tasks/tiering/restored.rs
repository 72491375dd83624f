//! Pauses tiering in a cluster that was restored from copies or recovered by force. The original may still use the same objects.
//!
//! A start removes the file `restored` long before the controller has a leader. So it leaves another file, which keeps this node
//! from uploading and deleting until the controller has the pause.

use super::{CONTROLLER_TIMEOUT, VISIT_EVERY, catch_up};
use crate::Core;
use imprint_node_base::{
    request::CallContext,
    version::{self, TIERING},
};
use imprint_node_state::{controller::tiering::PauseTiering, tiering::PAUSED};
use imprint_raft::{
    datadir::{restored::TIERING_HOLD, version_mark},
    disk::{Disk, Io, offloaded, remove_if_there, replace_file},
};
use std::{io, path::Path};

/// Called before the file `restored` is removed. Returns whether the hold exists, also from an earlier start. Blocks.
pub fn hold_if_restored(disk: &dyn Disk, data_dir: &Path, is_restored: bool) -> io::Result<bool> {
    let path = data_dir.join(TIERING_HOLD);
    if is_restored {
        let mark = version_mark::load(disk, data_dir).map_err(io::Error::other)?;
        if version::feature(TIERING).is_some_and(|feature| mark.noted >= feature.since) {
            replace_file(disk, &path, &[])?;
        }
    }
    disk.exists(&path)
}

/// Returns once this node has no hold.
pub(super) async fn pause_tiering(core: &Core, io: &Io, data_dir: &Path) {
    while core.node.tiering.is_held() {
        catch_up(core).await;
        let state = core.controller();
        let tiering = &state.sections.tiering;
        let result = if tiering.url.is_some() && !tiering.is_paused {
            tracing::warn!("{PAUSED}");
            let pause = PauseTiering {
                prefix: tiering.prefix.clone(),
            };
            let paused = core
                .control
                .mutate(pause, &CallContext::node(CONTROLLER_TIMEOUT))
                .await;
            paused.map(drop).map_err(|failure| failure.to_string())
        } else {
            let (disk, dir) = (io.disk.clone(), data_dir.to_owned());
            let remove = move || {
                remove_if_there(disk.as_ref(), &dir.join(TIERING_HOLD))
                    .and_then(|_| disk.sync_dir(&dir))
            };
            let removed = offloaded(io, remove).await.and_then(|removed| removed);
            core.node.tiering.set_held(removed.is_err());
            removed.map_err(|error| error.to_string())
        };
        if let Err(error) = result {
            tracing::warn!(error, "could not pause tiering after a restore; retrying");
            tokio::time::sleep(VISIT_EVERY).await;
        }
    }
}
