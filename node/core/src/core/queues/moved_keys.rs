//! Finds what breaks when a topic gains partitions, so that its keys map to other ones.
//!
//! Compaction and key order both work within a partition. They rely on all messages of a key being in the same one.

use super::{
    Queues,
    admin::ASK_WITHIN,
    partition_of_queue,
    waits::{MAX_WARNINGS, named_topics},
};
use crate::{
    access::{Resource, Right},
    controller::{QUEUES_TOPIC, TopicRecord, settings::TopicSettings},
    core::{ask_each, routing::lookup::partitions_of},
    request::context::CallContext,
};
use std::collections::BTreeSet;

/// What relies on each key's partition.
enum Reliance {
    Compaction,
    OrderedQueue(String),
    /// Some queue has key order, and a coordinator has not told which topics its queues read.
    Unknown,
}

impl Reliance {
    fn warning(&self, topic: &str, may: impl Fn(Right, Resource<'_>) -> bool) -> String {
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
        format!("adding partitions to topic {topic:?} moves its keys, and {effect}")
    }
}

impl Queues {
    /// The warnings for a caller who grows a topic, which are also logged unless it is a dry run. It cannot fail, since the
    /// partitions may be added already.
    pub(in crate::core) async fn moved_key_warnings(
        &self,
        topic: &str,
        dry_run: bool,
        context: &CallContext,
    ) -> Vec<String> {
        let Some(record) = self.node.controller().topics.get(topic).cloned() else {
            return Vec::new();
        };
        let as_node = || CallContext::node(ASK_WITHIN.min(context.left() / 3));
        let reliances = self.reliances(&record, &as_node()).await;
        if reliances.is_empty() || self.is_known_empty(topic, &as_node()).await {
            return Vec::new();
        }
        let mut warnings = Vec::new();
        for reliance in reliances.iter().take(MAX_WARNINGS) {
            if !dry_run {
                tracing::warn!("{}", reliance.warning(topic, |_, _| true));
            }
            let access = &self.node.access;
            warnings.push(reliance.warning(topic, |right, resource| {
                access.may(context, right, resource)
            }));
        }
        warnings.dedup();
        warnings
    }

    async fn reliances(&self, topic: &TopicRecord, context: &CallContext) -> Vec<Reliance> {
        let state = self.node.controller();
        let mut ordered = BTreeSet::new();
        for (group, name) in named_topics(&state) {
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

    async fn is_known_empty(&self, topic: &str, context: &CallContext) -> bool {
        let partitions = partitions_of(&self.node.controller(), topic);
        let asks = Vec::from_iter(
            partitions
                .iter()
                .map(|found| self.log_bounds(found, context)),
        );
        let logs = ask_each(asks).await;
        logs.iter()
            .all(|log| log.is_some_and(|(start, end)| start >= end))
    }
}
