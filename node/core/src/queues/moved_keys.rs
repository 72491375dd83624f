//! Finds what breaks when a topic's keys map to other partitions, since it gains some or gets another partitioner.
//!
//! Compaction and key order both work within a partition. They rely on all messages of a key being in the same one.

use super::{Queues, admin::ASK_WITHIN, partition_of_queue, waits::MAX_WARNINGS};
use crate::{Found, ask_each, routing::lookup::partitions_of};
use imprint_client::records_of;
use imprint_node_base::{
    access::{Resource, Right},
    request::CallContext,
};
use imprint_node_state::controller::{QUEUES_TOPIC, TopicRecord, settings::TopicSettings};
use imprint_proto::{
    batch::batches_in,
    v1::{self, position::At},
};
use std::{collections::BTreeSet, ops::Range};
use tokio::time::timeout_at;

/// Of one read in search of a key.
const READ_BYTES: u32 = 1 << 20;
/// How long such a read waits for a replica that is behind its leader.
const READ_WAIT_MS: u32 = 100;

/// What relies on each key's partition.
enum Reliance {
    Compaction,
    OrderedQueue(String),
    /// Some queue has key order, and a coordinator has not told which topics its queues read.
    Unknown,
}

impl Reliance {
    /// `cause` is followed by the topic.
    fn warning(
        &self,
        cause: &str,
        topic: &str,
        may: impl Fn(Right, Resource<'_>) -> bool,
    ) -> String {
        let effect = match self {
            Self::Compaction if may(Right::DescribeConfigs, Resource::Topic(topic)) => {
                "compaction then keeps their old values, even after a tombstone".to_owned()
            }
            Self::OrderedQueue(queue) if may(Right::Describe, Resource::Group(queue)) => {
                format!(
                    "in queue {queue:?} a key's new messages can then overtake its unfinished ones"
                )
            }
            Self::Unknown => "it is unknown whether a queue with key order reads it".to_owned(),
            _ => "something that you may not describe relies on their places".to_owned(),
        };
        format!("{cause} topic {topic:?} moves its keys, and {effect}")
    }
}

impl Queues {
    /// A sentence for each thing that breaks if the keys of `topic` move, with whether that is compaction. None for a topic without keys.
    pub(crate) async fn broken_by(
        &self,
        cause: &str,
        topic: &TopicRecord,
        context: &CallContext,
    ) -> Vec<(bool, String)> {
        let as_node = || CallContext::node(ASK_WITHIN.min(context.left() / 3));
        let reliances = self.reliances(topic, &as_node()).await;
        if reliances.is_empty() || self.is_known_keyless(&topic.name, &as_node()).await {
            return Vec::new();
        }
        let may = |right, resource: Resource<'_>| self.node.access.may(context, right, resource);
        let broken = reliances.iter().take(MAX_WARNINGS);
        let mut all = Vec::from_iter(broken.map(|one| {
            (
                matches!(one, Reliance::Compaction),
                one.warning(cause, &topic.name, may),
            )
        }));
        all.dedup();
        all
    }

    async fn reliances(&self, topic: &TopicRecord, context: &CallContext) -> Vec<Reliance> {
        let state = self.node.controller();
        let mut ordered = BTreeSet::new();
        for (group, name) in state.named_topics() {
            if name == topic.name && self.wants_order(group) {
                ordered.insert(group.to_owned());
            }
        }
        let places = partitions_of(&state, QUEUES_TOPIC);
        let asks = Vec::from_iter(
            places
                .iter()
                .map(|place| self.inspect(place, None, context)),
        );
        let replies = ask_each(asks).await;
        for (group, queues) in replies.iter().flatten().flat_map(|reply| &reply.groups) {
            let orders_topic = queues.iter().any(|(id, queue)| {
                queue.topic == topic.name
                    && partition_of_queue(&state, *id, queue).is_some()
                    && (queue.is_ordered || self.wants_order(group))
            });
            ordered.extend(orders_topic.then(|| group.clone()));
        }
        let mut configured = state.sections.configs.groups.keys();
        let is_unknown =
            replies.iter().any(Result::is_err) && configured.any(|group| self.wants_order(group));
        let compacts = TopicSettings::of(&topic.settings).cleanup_policy.compacts();
        let mut all = Vec::from_iter(compacts.then_some(Reliance::Compaction));
        all.extend(is_unknown.then_some(Reliance::Unknown));
        all.extend(ordered.into_iter().map(Reliance::OrderedQueue));
        all
    }

    /// Whether all stored messages could be read in time, and none has a key. The first key ends the search.
    async fn is_known_keyless(&self, topic: &str, context: &CallContext) -> bool {
        let partitions = partitions_of(&self.node.controller(), topic);
        let asks = Vec::from_iter(
            partitions
                .iter()
                .map(|found| self.log_bounds(found, context)),
        );
        for (found, log) in partitions.iter().zip(ask_each(asks).await) {
            let Some((start, end)) = log else {
                return false;
            };
            let search = Box::pin(self.has_key(found, start..end, context));
            if timeout_at(context.deadline, search).await != Ok(Some(false)) {
                return false;
            }
        }
        true
    }

    /// `None` if the messages cannot be read.
    async fn has_key(
        &self,
        found: &Found,
        mut offsets: Range<u64>,
        context: &CallContext,
    ) -> Option<bool> {
        while !offsets.is_empty() {
            let at = Some(At::Offset(offsets.start));
            let request = v1::PollRequest {
                topic: found.topic.name.clone(),
                partition: found.index,
                position: Some(v1::Position { at }),
                isolation: v1::Isolation::Uncommitted.into(),
                max_bytes: READ_BYTES,
                max_wait_ms: READ_WAIT_MS,
                gaps: true,
                ..Default::default()
            };
            let polled = self.fetch.poll_in_pieces(request, context).await.ok()?;
            let batches = batches_in(&polled.batches).ok()?;
            let records = batches.iter().filter(|batch| batch.marker().is_none());
            if records.flat_map(records_of).any(|one| one.key().is_some()) {
                return Some(true);
            }
            offsets.start = polled.head.next_offset;
            // Reads from memory never wait, and the deadline has to be noticed.
            if context.left().is_zero() && !offsets.is_empty() {
                return None;
            }
        }
        Some(false)
    }
}
