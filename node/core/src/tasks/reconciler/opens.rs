//! Opens replicas, a few at a time. An open that waits for a hanging disk call goes on in a task of its own, so it holds up only that
//! partition.

use crate::LocalNode;
use futures_util::{StreamExt, stream};
use imprint_node_state::backend::OpenReplica;
use imprint_proto::ids::GroupId;
use imprint_raft::disk::MAX_HANGING_REPLICAS;
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::task::{self, JoinSet};

/// Each reads the tail of its log.
const OPENS_AT_A_TIME: usize = 8;

#[derive(Default)]
pub(super) struct Opens {
    hanging: JoinSet<bool>,
    groups: HashMap<task::Id, GroupId>,
}

impl Opens {
    /// Returns whether all of them are open now.
    pub async fn open_all<F: Future<Output = bool> + Send + 'static>(
        &mut self,
        node: &LocalNode,
        mut replicas: Vec<OpenReplica>,
        open: impl Fn(OpenReplica) -> F,
    ) -> bool {
        replicas.retain(|replica| self.groups.values().all(|group| *group != replica.group));
        let hanging = &AtomicUsize::new(self.groups.len());
        let turns = Vec::from_iter(replicas.into_iter().map(|replica| {
            let (group, open) = (replica.group, open(replica));
            async move {
                let mut open = Box::pin(open);
                let Some(opened) = node.unless_hanging(group, &mut open).await else {
                    let count = |hanging| (hanging < MAX_HANGING_REPLICAS).then_some(hanging + 1);
                    return match hanging.try_update(Relaxed, Relaxed, count) {
                        Ok(_) => Err((group, open)),
                        Err(_) => Ok(open.await),
                    };
                };
                Ok(opened)
            }
        }));
        let (mut turns, mut all_opened) =
            (stream::iter(turns).buffer_unordered(OPENS_AT_A_TIME), true);
        while let Some(turn) = turns.next().await {
            match turn {
                Ok(opened) => all_opened &= opened,
                Err((group, open)) => _ = self.groups.insert(self.hanging.spawn(open).id(), group),
            }
        }
        all_opened && self.groups.is_empty()
    }

    /// Waits until an open that hung has ended.
    pub async fn late_end(&mut self) {
        let Some(ended) = self.hanging.join_next_with_id().await else {
            return std::future::pending().await;
        };
        self.groups
            .remove(&ended.map_or_else(|panic| panic.id(), |(task, _)| task));
    }
}
