//! Removes replicas, each in a task of its own. A removal waits for the replica's disk jobs, and one that hangs must hold up only
//! that partition.

use crate::{Core, LocalNode};
use imprint_node_base::support::runtime::release_free_memory;
use imprint_proto::ids::GroupId;
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::task::{self, JoinSet};

/// The caller stops waiting once no removal has ended for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than idle replication streams and readers keep a deleted replica.
const RELEASE_MEMORY_AFTER: Duration = Duration::from_secs(15);

pub(super) struct Removals {
    core: Arc<Core>,
    tasks: JoinSet<bool>,
    in_flight: HashMap<task::Id, GroupId>,
    /// A removal has succeeded after [`Removals::remove`] returned it as in flight.
    has_late_success: bool,
}

impl Removals {
    pub fn new(core: &Arc<Core>) -> Self {
        Self {
            core: Arc::clone(core),
            tasks: JoinSet::new(),
            in_flight: HashMap::new(),
            has_late_success: false,
        }
    }

    /// Removes these Raft groups' replicas. Returns those that failed, and all whose removal is still in flight.
    pub async fn remove(&mut self, groups: Vec<GroupId>) -> BTreeSet<GroupId> {
        let earlier = BTreeSet::from_iter(self.in_flight.values().copied());
        let mut awaited = BTreeSet::from_iter(groups);
        awaited.retain(|group| !earlier.contains(group));
        for group in &awaited {
            let task = self.tasks.spawn(remove(Arc::clone(&self.core), *group));
            self.in_flight.insert(task.id(), *group);
        }
        let (mut left, mut has_freed_memory) = (BTreeSet::new(), false);
        while !awaited.is_empty()
            && let Ok((group, is_removed)) = tokio::time::timeout(STALL_TIMEOUT, self.next()).await
        {
            self.has_late_success |= !awaited.remove(&group) && is_removed;
            has_freed_memory |= is_removed;
            left.extend((!is_removed).then_some(group));
        }
        if has_freed_memory {
            tokio::spawn(release_memory(Arc::clone(&self.core.node)));
        }
        left.extend(self.in_flight.values());
        left
    }

    /// Waits until a removal that [`Removals::remove`] left in flight has succeeded.
    pub async fn late_success(&mut self) {
        while !std::mem::take(&mut self.has_late_success) {
            self.has_late_success = self.next().await.1;
        }
        tokio::spawn(release_memory(Arc::clone(&self.core.node)));
    }

    async fn next(&mut self) -> (GroupId, bool) {
        let Some(ended) = self.tasks.join_next_with_id().await else {
            return std::future::pending().await;
        };
        let (task, is_removed) = ended.unwrap_or_else(|panic| (panic.id(), false));
        let group = self.in_flight.remove(&task);
        (group.expect("every removal is listed"), is_removed)
    }
}

async fn remove(core: Arc<Core>, group: GroupId) -> bool {
    let (lost, replicas) = (
        Arc::clone(&core.controller().sections.lost_ids),
        &core.parts.replicas,
    );
    let is_lost = |replica: &u64| lost.has_replica(*replica);
    let keep = lost.was_cut()
        && (lost.has_partition(group.0)
            || replicas.replica_ids().get(&group.0).is_some_and(is_lost));
    match replicas.remove(group, keep).await {
        Ok(()) => {
            core.forget(group);
            tracing::info!(group = group.0, "removed a replica");
            true
        }
        Err(error) => {
            tracing::warn!(group = group.0, %error, "could not remove a replica");
            false
        }
    }
}

/// Gives the memory of deleted partitions back to the system, once their last readers have let go of it.
async fn release_memory(node: Arc<LocalNode>) {
    tokio::select! {
        biased;
        _ = node.stopped() => {}
        () = tokio::time::sleep(RELEASE_MEMORY_AFTER) => {
            _ = node.compute(u64::MAX, release_free_memory).await;
        }
    }
}
