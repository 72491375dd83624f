//! Appends an erasure's tombstone at an exact offset, and holds back a partition's producers for it.

use super::{Produce, append::Target};
use crate::routing::lookup::Found;
use bytes::Bytes;
use imprint_node_base::{failure::Failure, request::CallContext};
use imprint_node_state::backend::{Proposed, Replica};
use imprint_proto::ids::GroupId;
use std::{sync::Arc, time::Duration};
use tokio::{sync::watch, time::timeout};

/// A hold takes about two commits. No batch waits longer than this for it.
const HELD_AT_MOST: Duration = Duration::from_millis(250);

/// Holds back a partition's producers until it is dropped.
pub(crate) struct Hold<'a> {
    held: &'a watch::Sender<Vec<GroupId>>,
    group: GroupId,
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.held.send_modify(|held| {
            if let Some(at) = held.iter().position(|group| *group == self.group) {
                held.swap_remove(at);
            }
        });
    }
}

impl Produce {
    pub(crate) fn hold(&self, group: GroupId) -> Hold<'_> {
        let held = &self.held;
        held.send_modify(|held| held.push(group));
        Hold { held, group }
    }

    pub(super) async fn await_release(&self, group: GroupId) {
        let mut held = self.held.subscribe();
        _ = timeout(HELD_AT_MOST, held.wait_for(|held| !held.contains(&group))).await;
    }

    /// On the leader. Fails with `OFFSET_MISMATCH` unless the log ends at `offset`.
    pub(crate) async fn append_tombstone(
        &self,
        batch: &Bytes,
        found: &Found,
        replica: Arc<dyn Replica>,
        offset: u64,
        context: &CallContext,
    ) -> Result<Proposed, Failure> {
        let topic = (found.topic.name.as_str(), found.topic.topic_id);
        let (found, limits) = self.find_for(batch, topic, found.index, context).await?;
        let batch = self.admit(batch, &found, &limits, context).await?;
        let target = Target {
            found: &found,
            replica,
            lane: None,
            expected_offset: Some(offset),
            confirmation: None,
            is_erasure: true,
        };
        let pending = self.append(batch, target, context).await;
        pending.map_err(|refused| refused.failure)?.outcome().await
    }
}
