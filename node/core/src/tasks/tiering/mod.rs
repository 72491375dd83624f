//! The tiering loops. Leaders upload and sweep, every replica evicts, and the controller's leader sweeps deleted partitions.
//!
//! Each loop waits for the bucket by itself, and no other task waits for them. Without a bucket they only watch the controller.

mod claims;
mod duties;
mod moving;
mod restored;

pub use restored::hold_if_restored;

use super::patrol::{RETRY_AFTER_MAX, VISIT_EVERY, patrol};
use crate::{CONTROLLER, Core, duties::Work};
use duties::{Evict, Sweep, Upload};
use imprint_node_base::{config::keys, request::CallContext};
use imprint_node_state::tiering::{self, Guarded, probe, writable_prefix};
use imprint_proto::ids::GroupId;
use imprint_raft::{
    bucket::{Bucket, BucketError},
    consensus::Groups,
    disk::Io,
    planted::Bug,
};
use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);
/// The oldest proof of ownership that allows a delete, unless sweeps are more frequent.
const DELETE_WITHIN: Duration = Duration::from_secs(10);
/// No proof of access takes this long.
const PROBE_ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Runs until the node stops taking calls.
pub(crate) async fn run(core: Arc<Core>, groups: Arc<Groups>, io: Io, data_dir: PathBuf) {
    let (core, mut stopping) = (core.as_ref(), core.stopping());
    let writes = async {
        restored::pause_tiering(core, &io, &data_dir).await;
        let mut states = core.parts.controller.clone();
        let _ = states
            .wait_for(|state| state.sections.tiering.url.is_some())
            .await
            .map(drop);
        // A node that is still replaying the controller's log may see a prefix that now belongs to another cluster.
        catch_up(core).await;
        tokio::join!(
            claims::run(core),
            moving::run(core),
            patrol::<Upload>(core),
            patrol::<Sweep>(core),
            sweep_deleted(core, &groups)
        )
    };
    let all = async { tokio::join!(follow_url(core, &groups), patrol::<Evict>(core), writes) };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => {}
        _ = Box::pin(all) => {}
    }
}

async fn catch_up(core: &Core) {
    while core
        .catch_up_with_controller(&CallContext::node(CONTROLLER_TIMEOUT))
        .await
        .is_err()
    {
        sleep(VISIT_EVERY).await;
    }
}

/// Gives the Raft groups the bucket that the controller names.
async fn follow_url(core: &Core, groups: &Groups) {
    let (settings, mut states, mut url) =
        (&core.node.settings, core.parts.controller.clone(), None);
    loop {
        let changed = states.wait_for(|state| state.sections.tiering.url != url);
        let Ok(new) = changed
            .await
            .map(|state| state.sections.tiering.url.clone())
        else {
            return;
        };
        url = new;
        if let Some(url) = &url {
            let guarded = Guarded {
                bucket: core.node.tiering.open(url, settings),
                url: url.clone(),
                ownership: Arc::clone(&core.node.tiering.ownership),
                delete_within: claims::period(core).min(DELETE_WITHIN),
            };
            groups.set_bucket(Arc::new(guarded), tiering::config(settings));
        }
    }
}

/// While this node leads the controller, deletes the objects of deleted partitions and of failed proofs of access.
async fn sweep_deleted(core: &Core, groups: &Groups) {
    let (settings, board) = (&core.node.settings, &core.node.duties);
    let (interval, mut probes) = (settings.get(keys::TIER_SWEEP_INTERVAL), BTreeMap::new());
    loop {
        let state = core.controller();
        let prefix = writable_prefix(&state, &core.node.tiering).ok();
        let (Some(prefix), Some(_)) = (prefix, core.node.led_replica(CONTROLLER)) else {
            board.note(Work::Sweep, CONTROLLER, None);
            sleep(VISIT_EVERY).await;
            continue;
        };
        let (was_deleted, highest) = (state.deleted_groups(), AtomicU64::new(0));
        let is_deleted = |group| {
            highest.fetch_max(group, Relaxed);
            was_deleted(GroupId(group)) && !state.sections.lost_ids.has_partition(group)
        };
        let swept = groups.sweep_deleted(prefix, interval, is_deleted).await;
        check_was_created(core, prefix, highest.into_inner()).await;
        board.note(
            Work::Sweep,
            CONTROLLER,
            swept.as_ref().err().map(ToString::to_string),
        );
        let mut pause = interval;
        if let Err(error) = swept {
            tracing::warn!(%error, "could not delete the objects of deleted partitions; retrying");
            pause = pause.min(RETRY_AFTER_MAX);
        } else if let Some(url) = &state.sections.tiering.url {
            let bucket = core.node.tiering.open(url, settings);
            let cluster = hex::encode(core.parts.cluster.cluster_id().unwrap_or_default());
            // The next sweep tries again.
            let _ = timeout(
                settings.get(keys::TIER_TIMEOUT),
                sweep_probes(bucket.as_ref(), &cluster, &mut probes),
            )
            .await;
        }
        sleep(pause).await;
    }
}

/// The objects of a partition that this cluster never had are those of a copy.
async fn check_was_created(core: &Core, prefix: &str, group: u64) {
    let is_unknown = || group >= core.controller().next_partition_id();
    if is_unknown() && !Bug::SweepWithoutProof.is_planted() {
        catch_up(core).await;
        if is_unknown() {
            let sign = format!("{prefix}/{group} was written by another cluster");
            core.node.tiering.ownership.note_sign(prefix, sign);
        }
    }
}

/// `found` has the time at which each probe was first listed.
async fn sweep_probes(
    bucket: &dyn Bucket,
    cluster: &str,
    found: &mut BTreeMap<String, Instant>,
) -> Result<(), BucketError> {
    let names = bucket.list(probe::DIRECTORY).await?;
    found.retain(|name, _| names.contains(name));
    for name in names.into_iter().filter(|name| name.starts_with(cluster)) {
        let path = probe::path(&name);
        if found.entry(name).or_insert_with(Instant::now).elapsed() >= PROBE_ABANDONED_AFTER {
            bucket.delete(&path).await?;
        }
    }
    Ok(())
}
