//! Keeps this node and the controller informed of each other's settings.
//!
//! After a start, the controller's state on a node can be of any age. So the node saves the cluster's settings before it puts them in
//! force, and goes by that file until its state is newer. If the controller itself has lost a change, the node gives it back.

use crate::{Core, LocalNode};
use futures_util::future::BoxFuture;
use imprint_node_base::{
    config::keys, request::CallContext, tls::FileSetting, version::CLUSTER_SETTINGS,
};
use imprint_node_state::controller::cluster_settings::{ClusterSettings, RestoreSettings};
use imprint_proto::envelope;
use imprint_raft::{
    datadir::SETTINGS,
    disk::{Disk, Io, offloaded, read_file},
    timers,
};
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64;

const ATTEMPT: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// A disk that hangs must not keep a change from taking effect.
const SAVE_WITHIN: Duration = Duration::from_millis(500);
const READ_FILES_EVERY: Duration = Duration::from_secs(5);

/// `None` if the file is missing or damaged. Blocks.
pub fn load(disk: &dyn Disk, data: &Path) -> Option<ClusterSettings> {
    envelope::decode_checked(read_file(disk, &data.join(SETTINGS)).ok()?.into()).ok()
}

/// Runs until it is dropped.
pub(super) async fn run(core: Arc<Core>, io: Io, data: PathBuf) {
    tokio::join!(
        follow(&core, &io, &data),
        report(&core),
        read_files(&core.node, &io)
    );
}

async fn follow(core: &Core, io: &Io, data: &Path) {
    let node = &core.node;
    let (mut states, mut confirmed) = (
        core.parts.controller.clone(),
        node.shared.is_confirmed.subscribe(),
    );
    let mut saved = node.cluster_settings();
    let mut saving = None;
    loop {
        let is_confirmed = *confirmed.borrow_and_update();
        let state = Arc::clone(&states.borrow_and_update());
        node.note_if_without_settings(&state);
        let latest = Arc::clone(&state.sections.cluster_settings);
        drop(state);
        let is_next = |than: &ClusterSettings| {
            latest.revision > than.revision
                || is_confirmed && latest.revision == than.revision && *latest != *than
        };
        // A node that replays the controller's log from its start passes through settings that are long gone.
        if is_next(&saved) && (is_confirmed || node.access.knows_settings()) {
            saved = Arc::clone(&latest);
            let mut save: BoxFuture<'_, ()> =
                Box::pin(save(io, data, Arc::clone(&latest), saving.take()));
            saving = timeout(SAVE_WITHIN, &mut save)
                .await
                .is_err()
                .then_some(save);
        }
        if is_next(&node.cluster_settings()) {
            node.put_in_force(latest);
        }
        tokio::select! {
            biased;
            changed = states.changed() => if changed.is_err() { return },
            _ = confirmed.changed() => {}
            Some(()) = async { saving.as_mut()?.await; Some(()) } => saving = None,
        }
    }
}

/// `earlier` is a save that has not ended.
async fn save(
    io: &Io,
    data: &Path,
    settings: Arc<ClusterSettings>,
    earlier: Option<BoxFuture<'_, ()>>,
) {
    if let Some(earlier) = earlier {
        earlier.await;
    }
    let (disk, path) = (io.clone(), data.join(SETTINGS));
    let bytes = envelope::encode_checked(&*settings);
    let saved = offloaded(io, move || disk.replace_file(None, &path, &[&bytes]));
    if let Err(error) = saved.await.flatten() {
        tracing::warn!(%error, "could not save the cluster's settings");
    }
}

async fn report(core: &Core) {
    let Some(report) = core.node.shared.report.get() else {
        return;
    };
    let mut states = core.parts.controller.clone();
    // Formed, and with a replica of the controller.
    if states
        .wait_for(|state| !state.nodes.is_empty())
        .await
        .is_err()
    {
        return;
    }
    while core
        .catch_up_with_controller(&CallContext::node(ATTEMPT))
        .await
        .is_err()
    {
        sleep(RETRY_AFTER).await;
    }
    let saved = core.node.cluster_settings();
    while saved.revision > core.controller().sections.cluster_settings.revision {
        let restore = RestoreSettings {
            saved: ClusterSettings::clone(&saved),
        };
        if core
            .control
            .mutate(restore, &CallContext::node(ATTEMPT))
            .await
            .is_err()
        {
            sleep(RETRY_AFTER).await;
        }
    }
    loop {
        let differs = states.wait_for(|state| {
            state.versions.is_on(CLUSTER_SETTINGS)
                && state.nodes.contains_key(&core.node_id())
                && !state.sections.cluster_settings.has_report(report)
        });
        if differs.await.is_err() {
            return;
        }
        if let Err(failure) = core
            .control
            .mutate(report.clone(), &CallContext::node(ATTEMPT))
            .await
        {
            tracing::debug!(%failure, "could not report this node's settings yet");
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Nodes are compared by what their files hold, wherever those are.
async fn read_files(node: &LocalNode, io: &Io) {
    let authorities =
        [keys::TLS_CA, keys::TLS_PEER_CA].map(|key| FileSetting::of(&node.settings, key));
    let sources = node.settings.get(keys::MIRROR_SOURCES_DIR);
    while sources.is_some() || authorities.iter().any(Option::is_some) {
        for file in authorities.iter().flatten() {
            // Health has its own words for a file that is unusable.
            if let Ok(Ok(all)) = file
                .read(io)
                .await
                .map(|pem| imprint_client::tls::certificates(&pem))
            {
                let digests = BTreeSet::from_iter(
                    all.iter()
                        .map(|der| format!("CA {:08x}", xxh3_64(der) >> 32)),
                );
                node.shared
                    .contents
                    .lock()
                    .insert(file.key, Vec::from_iter(digests).join(","));
            }
        }
        if let Some(dir) = sources.clone() {
            let disk = Arc::clone(&io.disk);
            let names = offloaded(io, move || disk.list(dir.as_ref()))
                .await
                .flatten();
            let files = names.map(|mut names| {
                names.retain(|name| name.ends_with(".toml"));
                names.join(",")
            });
            let files = files.unwrap_or_else(|_| "no readable directory".to_owned());
            node.shared
                .contents
                .lock()
                .insert(keys::MIRROR_SOURCES_DIR.path, files);
        }
        timers::pause(READ_FILES_EVERY).await;
    }
}
