//! Work that no client requests: the background loops, and the collection of gauges.
//!
//! Tasks use [`crate`]; the core never uses a task. They leave this crate boxed, since the crate that polls a future compiles it.

mod adoption;
pub mod cluster_settings;
pub mod collect;
mod compaction;
mod compression;
pub mod disk_monitor;
mod excess;
mod expiry_time;
mod leadership;
mod membership;
mod patrol;
mod quarantine;
pub mod reconciler;
pub mod retention;
mod tenants;
pub mod tiering;
pub mod version;

use crate::{Core, replicated::INTERNAL_TOPICS, stalls};
use disk_monitor::Monitor;
use futures_util::future::{BoxFuture, join_all};
use imprint_node_base::config::NodeConfig;
use imprint_node_state::formation::Formation;
use imprint_raft::consensus::Groups;
use std::sync::Arc;

/// The tasks that need no formed cluster, each to be spawned.
pub fn of_node(monitor: Monitor, groups: &Arc<Groups>) -> Vec<BoxFuture<'static, ()>> {
    let core = Arc::clone(&monitor.core);
    let (io, dir) = (monitor.io.clone(), monitor.dir.clone());
    vec![
        Box::pin(monitor.run()),
        Box::pin(stalls::watch(Arc::clone(&core))),
        once_served(&core, leadership::run(Arc::clone(&core))),
        Box::pin(cluster_settings::run(
            Arc::clone(&core),
            io.clone(),
            dir.clone(),
        )),
        Box::pin(quarantine::run(Arc::clone(&core), io.clone(), dir.clone())),
        Box::pin(expiry_time::run(Arc::clone(&core), io.clone(), dir.clone())),
        once_served(
            &core,
            tiering::run(Arc::clone(&core), Arc::clone(groups), io, dir),
        ),
        Box::pin(compression::run(Arc::clone(&core))),
        once_served(&core, Arc::clone(&core.mirrors).run()),
        once_served(&core, tenants::run(Arc::clone(&core))),
        Box::pin(Arc::clone(&core.logins).keep_users_fresh()),
    ]
}

/// For a task that changes the controller's state or the bucket. Those that work on partitions find none open before.
fn once_served(
    core: &Core,
    task: impl Future<Output = ()> + Send + 'static,
) -> BoxFuture<'static, ()> {
    let (node, task) = (Arc::clone(&core.node), Box::pin(task));
    Box::pin(async move {
        node.until_served().await;
        task.await
    })
}

/// Runs the tasks of a node whose replica of the controller is open.
pub fn of_member<'a>(
    core: &'a Arc<Core>,
    groups: &'a Arc<Groups>,
    formation: &'a Arc<Formation>,
    config: &'a NodeConfig,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let driver = membership::Driver {
            core,
            groups,
            formation,
        };
        tokio::join!(
            Box::pin(driver.run()),
            reconciler::run(Arc::clone(core), config.storage.segment_bytes),
            retention::run(Arc::clone(core), config.storage.retention_check),
            Box::pin(compaction::run(Arc::clone(core))),
            version::run(Arc::clone(core)),
            join_all(INTERNAL_TOPICS.map(|topic| (topic.driver)(core))),
        );
    })
}
