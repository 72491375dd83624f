//! The size of topics on disk, for their list. It needs no leader, since full disks may leave a partition without one.

use super::Admin;
use crate::routing::{
    lookup::{Found, all_partitions},
    query::ask_each,
};
use imprint_node_base::request::CallContext;
use imprint_node_state::controller::TopicRecord;
use imprint_proto::ids::NodeId;
use std::{sync::Arc, time::Duration};

/// The list does not wait longer for other nodes.
const SIZES_WITHIN: Duration = Duration::from_secs(2);

impl Admin {
    /// The bytes of one replica of each partition, by topic; `None` where a partition's are unknown.
    pub(super) async fn sizes(
        &self,
        topics: &[&Arc<TopicRecord>],
        context: &CallContext,
    ) -> Vec<Option<u64>> {
        let context = context.within(SIZES_WITHIN.min(context.left() / 2));
        let partitions = Vec::from_iter(topics.iter().flat_map(|topic| all_partitions(topic)));
        let sizes = ask_each(partitions.iter().map(|found| self.size_of(found, &context))).await;
        let mut rest = sizes.as_slice();
        let sum = |topic: &&Arc<TopicRecord>| {
            let own = rest.split_off(..topic.partitions.len())?;
            own.iter().copied().sum()
        };
        topics.iter().map(sum).collect()
    }

    /// Prefers the local replica. One that a move is still filling does not count.
    async fn size_of(&self, found: &Found, context: &CallContext) -> Option<u64> {
        let origins = self.node.controller().origin_nodes(found.partition());
        let mut nodes = Vec::from_iter(origins.into_iter().map(NodeId));
        nodes.retain(|node| self.node.reaches(*node));
        nodes.sort_by_key(|node| *node != self.node.node_id());
        for node in nodes {
            if let Ok(state) = self.router.state_at(found, node, context).await {
                return Some(state.bytes);
            }
        }
        None
    }
}
