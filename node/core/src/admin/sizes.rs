//! The size of topics, for their list and before a deletion. The list needs no leader, since full disks may leave a partition without one.

use super::{Admin, history::may_have_history};
use crate::routing::{
    lookup::{Found, all_partitions},
    query::ask_each,
};
use imprint_node_base::{
    access::{Resource, Right},
    request::CallContext,
};
use imprint_node_state::{controller::TopicRecord, forward::calls::Op};
use imprint_proto::{
    ids::NodeId,
    v1::{Figure, Missing},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout_at;

/// The list does not wait longer for other nodes.
const SIZES_WITHIN: Duration = Duration::from_secs(2);
/// Nor does a deletion, which may be what frees a full disk.
const STORED_WITHIN: Duration = Duration::from_secs(3);

/// What one replica of each partition holds.
pub(crate) struct Stored {
    /// Offsets stand for messages.
    pub messages: Figure,
    /// The same with those that were deleted, so it changes only by writes.
    pub written: Figure,
    pub disk_bytes: Figure,
    pub bucket_bytes: Figure,
}

impl Admin {
    /// As the partitions' leaders report it.
    pub(crate) async fn stored(&self, topic: &Arc<TopicRecord>, context: &CallContext) -> Stored {
        let (access, partitions) = (&self.node.access, all_partitions(topic));
        let brief = context.within(STORED_WITHIN.min(context.left() / 3));
        let (mut each, mut missing) = (vec![None], Missing::Hidden);
        if access.may(context, Right::Describe, Resource::Topic(&topic.name)) {
            each = ask_each(partitions.iter().map(|found| self.stored_in(found, &brief))).await;
            missing = Missing::Unavailable;
        }
        let sum = |at: usize| -> Figure {
            let values = each.iter().map(|one| one.map(|all: [u64; 4]| all[at]));
            values.map(|value| Figure::or_unknown(value, missing)).sum()
        };
        Stored {
            messages: sum(0),
            written: sum(1),
            disk_bytes: sum(2),
            bucket_bytes: sum(3),
        }
    }

    /// The fields of [`Stored`] for one partition, unless it does not answer in time.
    async fn stored_in(&self, found: &Found, context: &CallContext) -> Option<[u64; 4]> {
        // Waiting for such a partition's leader would use up the time of the others.
        if !self
            .node
            .reaches_majority_of(&self.node.controller(), found.partition())
        {
            return None;
        }
        let (router, nodes) = (&self.router, found.nodes());
        let log = router.describe_at_leader(found.group(), &nodes, context, Op::Describe);
        let log = timeout_at(context.deadline, log).await.ok()?.ok()?;
        let mut bucket_bytes = 0;
        if may_have_history(found) {
            let history = self.history_at(found, NodeId(log.leader), context).await;
            bucket_bytes = history.ok()?.map_or(0, |history| history.remote_bytes);
        }
        let messages = log.commit.saturating_sub(log.start);
        Some([messages, log.commit, log.bytes, bucket_bytes])
    }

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
