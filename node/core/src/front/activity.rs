//! Gathers this node's activity from the services, and the cluster's from the nodes.

use crate::{
    Core, forwarded,
    operations::{
        activity::{NodeActivity, Snapshot, TopicActivity},
        survey::REPORT_TIMEOUT,
    },
};
use imprint_node_base::{
    access::{Resource, Right},
    request::CallContext,
    support::{btree, fan_out::join_all},
};
use imprint_proto::ids::{GroupId, NodeId};
use std::{collections::BTreeMap, sync::Arc};

/// The most topics in a snapshot, and the most lags that one node reports.
const MAX_LISTED: usize = 5000;

impl Core {
    /// The reply to [`forwarded::activity`].
    pub(crate) fn activity(&self) -> NodeActivity {
        let metrics = self.metrics();
        let mut topics = BTreeMap::new();
        for topic in self.controller().topics.values() {
            let traffic = metrics.traffic.of(topic.topic_id);
            let mut activity = TopicActivity {
                bytes_in: traffic.bytes_in.get(),
                bytes_out: traffic.bytes_out.get(),
                ..TopicActivity::default()
            };
            for partition in &topic.partitions {
                if let Some(leader) = self.node.led_replica(GroupId(partition.partition_id)) {
                    activity.stored_bytes += leader.size().0;
                    activity.stored_messages += leader.stored_records();
                }
            }
            topics.insert(topic.topic_id, activity);
        }
        let mut lags = BTreeMap::<_, u64>::new();
        for lag in self.parts.shards.lags().iter().flat_map(|lags| lags.iter()) {
            let key = (lag.group.to_string(), lag.topic.to_string());
            *lags.entry(key).or_default() += lag.messages;
        }
        for (group, status) in self.queues.coordinated_queues() {
            *lags.entry((group, status.topic)).or_default() += status.backlog.unwrap_or(0);
        }
        NodeActivity {
            bytes_in: metrics.append_bytes.get(),
            bytes_out: metrics.poll_bytes.get(),
            messages_in: metrics.append_messages.get(),
            commits: metrics.commits.counts(),
            syncs: metrics.syncs.counts(),
            problems: self.health.problems(),
            topics,
            lags: lags.into_iter().take(MAX_LISTED).collect(),
        }
    }

    async fn activity_of(
        &self,
        node: NodeId,
        context: &CallContext,
    ) -> Option<(NodeId, NodeActivity)> {
        if node == self.node_id() {
            return Some((node, self.activity()));
        }
        let (call, context) = (forwarded::activity(&()), context.within(REPORT_TIMEOUT));
        Some((node, self.router.query(node, call, &context).await.ok()?))
    }

    /// Asks every live node. Works without a controller leader, and wakes no Raft group.
    pub async fn snapshot(&self, context: &CallContext) -> Snapshot {
        let state = self.controller();
        let alive = state.nodes.keys().filter(|node| self.node.reaches(**node));
        let asked: Vec<_> = alive.map(|node| self.activity_of(*node, context)).collect();
        let mut nodes = btree::map(join_all(asked).await.into_iter().flatten());
        let visible = |resource: Resource<'_>| self.may(context, Right::Describe, resource);

        let mut lags = BTreeMap::new();
        for node in nodes.values_mut() {
            lags.append(&mut node.lags);
        }
        lags.retain(|(group, topic), _| {
            visible(Resource::Group(group)) && visible(Resource::Topic(topic))
        });
        let topics = state.topics.values();
        let topics = topics.filter(|topic| visible(Resource::Topic(&topic.name)));
        let topics = topics.take(MAX_LISTED).map(|topic| {
            let mut sum = TopicActivity::default();
            for part in nodes
                .values()
                .filter_map(|node| node.topics.get(&topic.topic_id))
            {
                sum.bytes_in += part.bytes_in;
                sum.bytes_out += part.bytes_out;
                sum.stored_bytes += part.stored_bytes;
                sum.stored_messages += part.stored_messages;
            }
            (Arc::clone(topic), sum)
        });
        Snapshot {
            topics: topics.collect(),
            reporting: nodes.keys().copied().collect(),
            nodes: visible(Resource::Cluster).then_some(nodes),
            lags,
        }
    }
}
